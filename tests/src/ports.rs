//! Ports that belong to one test until it ends, also while its nodes are down.
//!
//! The range is divided into blocks. A test owns a block, and the peer ports above it, while it has a UDP socket on the block's first port.
//! `tests/compat/helpers/port_blocks.py` follows the same rule, so tests in any number of processes can run side by side.

use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;

use carousel_protocol::PEER_PORT_OFFSET;
use tokio::net::TcpSocket;

/// These and their peer ports lie below the range of outgoing connections.
const PORTS: Range<u16> = 11_000..21_000;
const BLOCK_PORTS: u16 = 25;

/// A playground's client ports, proxy ports of first and second choice, consoles, Sentinel ports and shard ports.
const PLAYGROUND_OFFSETS: [u16; 6] = [0, 200, 300, 400, 600, 1_000];

// Each test has a thread of its own.
thread_local! {
    static LOCKS: RefCell<Vec<UdpSocket>> = RefCell::default();
    static UNUSED: RefCell<Range<u16>> = RefCell::default();
}

/// A port that is free on 127.0.0.1 together with its peer port, and that no other test gets while this one runs.
pub fn free_port() -> u16 {
    free_ports(1)
}

/// The first of `count` ports in a row, each as that of [`free_port`].
///
/// # Panics
/// If they do not fit in a block, or no block is free.
pub fn free_ports(count: u16) -> u16 {
    assert!(count <= BLOCK_PORTS, "a block has {BLOCK_PORTS} ports");
    UNUSED.with_borrow_mut(|unused| {
        if unused.len() < usize::from(count) {
            let first = reserve(&[0]);
            *unused = first..first + BLOCK_PORTS;
        }
        unused.start += count;
        unused.start - count
    })
}

/// A `--port` for a playground. The test also owns the ports that the playground derives from it.
pub fn playground_port() -> u16 {
    reserve(&PLAYGROUND_OFFSETS)
}

/// Takes blocks at these distances from a port, and returns that port.
fn reserve(offsets: &[u16]) -> u16 {
    crate::open_files::raise_limit();
    let span = offsets.iter().max().expect("at least one block");
    let mut candidates: Vec<_> = (PORTS.start..PORTS.end - span).step_by(BLOCK_PORTS.into()).collect();
    // Not from the test's seed: a block should rest between two tests, in case a client of the first still dials it.
    let start = RandomState::new().hash_one(0) as usize % candidates.len();
    candidates.rotate_left(start);
    for first in candidates {
        match offsets.iter().map(|offset| lock_block(first + offset)).collect::<io::Result<Vec<_>>>() {
            Ok(locks) => {
                LOCKS.with_borrow_mut(|all| all.extend(locks));
                return first;
            }
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => panic!("cannot reserve ports from {first}: {error}"),
        }
    }
    panic!("too many of the ports {PORTS:?} are in use: stop other programs, or run fewer tests at a time");
}

/// Fails with `AddrInUse` if another test owns the block, or another program listens in it.
fn lock_block(first: u16) -> io::Result<UdpSocket> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first))?;
    for port in (first..first + BLOCK_PORTS).flat_map(|port| [port, port + PEER_PORT_OFFSET]) {
        // It must not listen. A child that another thread forks keeps the socket until its `exec`, and would block the port.
        let probe = TcpSocket::new_v4()?;
        probe.set_reuseaddr(true)?;
        probe.bind((Ipv4Addr::LOCALHOST, port).into())?;
    }
    Ok(lock)
}
