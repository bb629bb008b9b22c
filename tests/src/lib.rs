//! Real nodes for tests: processes on free ports with their own directories, which may be killed, stopped and started
//! again, and clients that know what they were promised.
//!
//! The tests are in `tests/`: `single_node`, `cluster`, `membership`, `crashes`, `bad_input`. A test that fails shows the end of the
//! log of every node it started.

mod binaries;
pub mod cluster;
pub mod collections;
mod death_signal;
mod dice;
mod generator;
pub mod keys;
pub mod load;
mod open_files;
mod ports;
pub mod raw;
mod screen;
pub mod server;
mod size;
mod skip;
pub mod wait;

pub use binaries::binary;
pub use cluster::{Cluster, await_admin};
pub use dice::Dice;
pub use generator::Generator;
pub use load::Load;
pub use ports::{free_port, free_ports, playground_port};
pub use raw::{Raw, bulk, encoded, items, ok};
pub use screen::Screen;
pub use server::{PRODUCT_LEASE, SHORT_LEASE, Server};
pub use size::size;
pub use skip::is_available;
pub use wait::{LIMIT, eventually, same, until, within};
