//! Delays `SENTINEL MASTER` while the master may have died unnoticed.
//!
//! A client asks as soon as its connection breaks, which is before the cluster suspects the node. node-redis would then reconnect
//! to the dead master for ever, and ignore the announcement of the next one.

use std::io;
use std::time::Duration;

use carousel_node::NodeView;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::directory::{Directory, Endpoint};

const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_millis(50);
/// After this the master is named anyway. Its proxy port may only be closed to other nodes.
const DELAY_MAX: Duration = Duration::from_millis(1500);

/// Returns when the master of this name answers, is known to be down, or is this node.
pub(super) async fn await_verdict(view: &NodeView, name: &[u8]) {
    let until = Instant::now() + DELAY_MAX;
    while Instant::now() < until {
        let directory = Directory::new(view, false);
        let Some(master) = directory.master(name).filter(|one| !one.is_down && one.node != directory.map.me)
        else {
            return;
        };
        if matches!(timeout(PROBE_TIMEOUT, ping(&master)).await, Ok(Ok(_))) {
            return;
        }
        sleep(PAUSE).await;
    }
}

/// Any reply will do, also one that asks for a password.
async fn ping(master: &Endpoint) -> io::Result<u8> {
    let mut stream = TcpStream::connect((master.host.as_str(), master.port)).await?;
    stream.write_all(b"PING\r\n").await?;
    stream.read_u8().await
}
