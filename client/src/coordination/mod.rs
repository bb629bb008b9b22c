//! Locks, leader election, service discovery, watches, barriers, queues and sagas, built on Carousel's `CO.*` commands.
//!
//! | to do this | use | example |
//! |---|---|---|
//! | own locks and keys that go when the process dies | [`Session`] | `locks session` |
//! | let one holder in, or many readers, or a fixed number | [`Mutex`], [`RwLock`], [`Semaphore`] | `locks mutex`, `locks rw-lock`, `locks semaphore` |
//! | take a lock that the caller may already hold | [`ReentrantLock`] | `locks reentrant` |
//! | choose one leader | [`Election`] | `services election` |
//! | register and find services, or list a group's members | [`Group`] | `services discovery` |
//! | keep a setting current in every process | [`ConfigValue`] | `services config` |
//! | start and finish together | [`Barrier`] | `work barrier`, `work double-barrier` |
//! | hand out jobs | [`Queue`] | `work queue` |
//! | complete or undo steps in several systems | [`Workflows`], [`Marker`] | `orders saga`, `orders tcc` |
//! | see every change of a key or prefix | [`Watcher`] | `services watch` |
//!
//! Run an example with `cargo run -p carousel-client --example locks -- mutex`. The commands themselves are the
//! `co_*` methods of [`ClusterClient`](crate::ClusterClient).
//!
//! ```no_run
//! # async fn example(client: carousel_client::ClusterClient) -> Result<(), Box<dyn std::error::Error>> {
//! use carousel_client::coordination::{Batch, Mutex, Session};
//!
//! let session = Session::new(&client);
//! let guard = Mutex::new(&session, "{account:7}lock").lock().await?;
//! // Refused if the lock has passed on, however long this process was paused.
//! guard.exec(Batch::new().command(["DECRBY", "{account:7}balance", "10"])).await?;
//! guard.unlock().await?;
//! session.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Waiting and cancellation
//!
//! A call that waits for a lock, a barrier or a job keeps waiting through failovers and outages, until the session
//! ends. Bound it with [`tokio::time::timeout`]. Dropping its future, or the guard that it returned, releases what it
//! acquired in a background task.

mod barrier;
mod batch;
mod commands;
mod config;
mod election;
mod entry;
mod ephemeral;
mod error;
mod group;
mod guard;
mod keeper;
mod locks;
mod queue;
mod session;
mod watched;
mod watcher;
mod wire;
mod workflow;

pub use barrier::{Barrier, BarrierGuard};
pub use batch::{Batch, BatchOutcome, Put, PutOutcome};
pub use commands::{LockRequest, LockStatus, LockWait, Once, Scope};
pub use config::ConfigValue;
pub use election::{Election, Leader, Leadership};
pub use entry::{
    Entry, Event, EventKind, Events, Holder, LockMode, Revision, SessionId, Snapshot, Token, Value, Version,
};
pub use ephemeral::EphemeralKey;
pub use error::Error;
pub use group::{Group, Member};
pub use guard::LockGuard;
pub use keeper::SessionState;
pub use locks::{Mutex, ReentrantLock, RwLock, Semaphore};
pub use queue::{Job, Queue};
pub use session::{Session, SessionOptions};
pub use watched::Watched;
pub use watcher::{Update, Watcher};
pub use workflow::{
    Marker, MarkerOutcome, Outcome, Saga, SagaSteps, Step, StepError, StepOutcome, TccBranches,
    WorkflowError, Workflows,
};
