//! The socket in the bridge's directory. A connection carries one request and one reply, both in JSON.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

use super::Bridge;
use super::directory::Directory;
use super::fitness::Check;
use super::progress::Report;
use super::worker::Job;

const SOCKET: &str = "socket";
const REQUEST_BYTES_MAX: u64 = 1 << 20;
const POLL: Duration = Duration::from_millis(10);
/// A replica tries to connect once a second.
const RECONNECT_PATIENCE: Duration = Duration::from_secs(3);
/// How long a reply may take, beyond the waits that the request allows.
const REPLY_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub enum Request {
    Status,
    /// Succeeds when all followers have every write that was acknowledged before the request.
    CatchUp {
        patience: Duration,
        without: Vec<String>,
    },
    /// Ends the bridge for good. The connection closes without a reply, and the state file has the result.
    Finish {
        stopped_by: Option<u64>,
    },
    /// Replies with the cluster's size of each index that the followers get.
    IndexSizes,
    /// Replies with the longest value that the followers have.
    LongestValue {
        patience: Duration,
    },
    /// Replies with the findings at the target of `--to`.
    CheckTarget(Check),
}

/// The reply to an unknown request. Released bridges send this text, so it must not change.
#[derive(Debug, thiserror::Error)]
#[error("the running bridge is of another version")]
pub struct OtherVersion;

/// Sends a request to the bridge that runs in `directory`. The reply is a [`Report`], unless the request names another.
pub async fn ask<T: DeserializeOwned>(directory: &Path, request: &Request) -> Result<T> {
    let exchange = async {
        let connected = UnixStream::connect(directory.join(SOCKET)).await;
        let mut socket = connected
            .with_context(|| format!("cannot reach a running bridge with --dir {}", directory.display()))?;
        socket.write_all(&serde_json::to_vec(request)?).await?;
        socket.shutdown().await?;
        let mut reply = Vec::new();
        socket.read_to_end(&mut reply).await?;
        let reply: Result<T, String> =
            serde_json::from_slice(&reply).map_err(|_| anyhow!("the bridge has stopped: see its output"))?;
        reply.map_err(
            |text| if text == OtherVersion.to_string() { OtherVersion.into() } else { anyhow!(text) },
        )
    };
    let waits = match request {
        Request::CatchUp { patience, .. } | Request::LongestValue { patience } => *patience,
        _ => Duration::ZERO,
    };
    timeout(waits.saturating_add(REPLY_PATIENCE), exchange)
        .await
        .map_err(|_| anyhow!("the bridge does not answer"))?
}

pub fn bind(directory: &Directory) -> Result<UnixListener> {
    let path = directory.path().join(SOCKET);
    // An earlier bridge has left it. If it cannot be removed, the next step says so.
    let _ = std::fs::remove_file(&path);
    let failed = || format!("cannot create {}; try a shorter or a local --dir", path.display());
    let listener = UnixListener::bind(&path).with_context(failed)?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o600)).with_context(failed)?;
    Ok(listener)
}

pub(super) async fn serve(listener: UnixListener, bridge: Bridge) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(answer(socket, bridge.clone()))),
            Err(_) => sleep(POLL).await,
        }
    }
}

async fn answer(mut socket: UnixStream, bridge: Bridge) -> Result<()> {
    let mut request = Vec::new();
    (&mut socket).take(REQUEST_BYTES_MAX).read_to_end(&mut request).await?;
    let report = |keys_min| Report {
        keys_min,
        warnings: bridge.warnings.borrow().clone(),
        ..bridge.progress.borrow().report()
    };
    let reply = match serde_json::from_slice(&request) {
        Ok(Request::Status) => encode(Ok(report(None))),
        Ok(Request::CatchUp { patience, without }) => {
            encode(catch_up(&bridge, patience, &without).await.map(|keys_min| report(Some(keys_min))))
        }
        Ok(Request::Finish { stopped_by }) => {
            bridge.jobs.send(Job::Finish { stopped_by }).await?;
            std::future::pending().await
        }
        Ok(Request::IndexSizes) => encode(Ok(bridge.facts.index_sizes().await)),
        Ok(Request::LongestValue { .. }) => encode(bridge.ask_worker(Job::LongestValue).await),
        Ok(Request::CheckTarget(check)) => encode(bridge.facts.check_target(&check).await),
        Err(_) => encode::<()>(Err(OtherVersion.into())),
    }?;
    Ok(socket.write_all(&reply).await?)
}

fn encode<T: Serialize>(reply: Result<T>) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&reply.map_err(|error| format!("{error:#}")))
}

async fn catch_up(bridge: &Bridge, patience: Duration, without: &[String]) -> Result<u64> {
    let began = Instant::now();
    loop {
        let absence = bridge.progress.borrow().absence(without);
        let delay = bridge.progress.borrow().delay(began, without);
        match (absence, delay) {
            (None, None) => return bridge.ask_worker(Job::Check).await,
            (Some(why), _) if began.elapsed() > RECONNECT_PATIENCE => bail!(why),
            (_, Some(why)) if began.elapsed() > patience => bail!(why),
            _ => sleep(POLL).await,
        }
    }
}
