//! Sends one follower its snapshot and the stream, and takes its acknowledgements.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout};

use super::Primary;
use super::backlog::TOO_FAR_BEHIND;
use super::handshake::SyncRequest;
use super::socket::{Reader, SILENCE_MAX, Writer};
use crate::data::bridge::progress::LinkId;
use crate::data::bridge::worker::Job;
use crate::{human, say};

const CHUNK_BYTES: usize = 128 << 10;
/// How often a link that waits looks for a reason to end.
const TICK: Duration = Duration::from_secs(1);
const STALLED: &str = "the cluster gives no new moment";

/// Serves the follower until its link ends, and says why it did.
pub(super) async fn run(primary: &Primary, request: &SyncRequest, mut reader: Reader, mut writer: Writer) {
    let progress = &primary.bridge.progress;
    let address = &request.address;
    let mut link = None;
    // Tools that only read the stream announce no port, and `--finish` does not wait for them.
    if request.has_offsets && request.wants_stream && !address.ends_with(":0") {
        progress.send_modify(|progress| link = Some(progress.add_replica(address)));
    }
    let serve = async {
        let offset = match request.resumes_at {
            Some(offset) => {
                say(format!("{address} continues from the backlog"));
                writer.send(b"+CONTINUE\r\n").await.map(|()| offset)?
            }
            None => send_snapshot(primary, request, &mut writer).await?,
        };
        if request.wants_stream {
            tokio::try_join!(
                send_stream(primary, offset, &mut writer),
                read_acks(primary, request, link, &mut reader)
            )?;
        }
        anyhow::Ok(())
    };
    if let Err(error) = serve.await {
        say(format!("{address} is dropped: {error:#}"));
    }
    if let Some(link) = link {
        progress.send_modify(|progress| progress.remove(link));
    }
}

/// Sends a snapshot that has all writes from before the request. Returns its offset.
async fn send_snapshot(primary: &Primary, request: &SyncRequest, writer: &mut Writer) -> Result<u64> {
    let bridge = &primary.bridge;
    let asked = Instant::now();
    let mut making = std::pin::pin!(async {
        let mut progress = bridge.progress.subscribe();
        progress
            .wait_for(|progress| progress.latest().is_some_and(|moment| moment.includes >= asked))
            .await?;
        let permit = primary.snapshots.acquire().await?;
        let is_for_replica = request.wants_stream;
        anyhow::Ok((bridge.ask_worker(|answer| Job::Snapshot { is_for_replica, answer }).await?, permit))
    });
    let (snapshot, _permit) = loop {
        if let Ok(made) = timeout(TICK, &mut making).await {
            break made?;
        }
        ensure!(!bridge.progress.borrow().is_stalled(), STALLED);
        writer.send(b"\n").await?;
    };
    let bytes = snapshot.file.metadata()?.len();
    say(format!("{} gets a snapshot of {}", request.address, human::bytes(bytes)));
    if request.has_offsets {
        let line = format!("+FULLRESYNC {} {}\r\n", bridge.progress.borrow().replication_id, snapshot.offset);
        writer.send(line.as_bytes()).await?;
    }
    writer.send(format!("${bytes}\r\n").as_bytes()).await?;
    let mut file = tokio::fs::File::from_std(snapshot.file);
    let mut buffer = vec![0; CHUNK_BYTES];
    while let len @ 1.. = file.read(&mut buffer).await? {
        writer.send(&buffer[..len]).await?;
    }
    Ok(snapshot.offset)
}

async fn send_stream(primary: &Primary, mut offset: u64, writer: &mut Writer) -> Result<Infallible> {
    let mut progress = primary.bridge.progress.subscribe();
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let len = primary.backlog.read(offset, &mut buffer)?;
        if len == 0 {
            // With an open link, the follower would take a stalled bridge for an idle primary.
            ensure!(!progress.borrow().is_stalled(), STALLED);
            let _ = timeout(TICK, progress.changed()).await;
            continue;
        }
        offset += len as u64;
        let mut sending = std::pin::pin!(writer.send(&buffer[..len]));
        loop {
            match timeout(TICK, &mut sending).await {
                Ok(sent) => break sent?,
                Err(_) => ensure!(primary.backlog.has(offset), TOO_FAR_BEHIND),
            }
        }
    }
}

async fn read_acks(
    primary: &Primary,
    request: &SyncRequest,
    link: Option<LinkId>,
    reader: &mut Reader,
) -> Result<Infallible> {
    let Some(link) = link else {
        loop {
            reader.request().await?;
        }
    };
    let mut is_loading = request.resumes_at.is_none();
    loop {
        let words = match timeout(SILENCE_MAX, reader.request()).await {
            Err(_) => Err(anyhow!("it has sent nothing for {} s", SILENCE_MAX.as_secs())),
            Ok(Err(error)) if is_loading => Err(anyhow!(
                "{error:#}, before it had loaded the snapshot. Read its log, and check that it is {} or later (--for)",
                primary.flavour
            )),
            Ok(words) => words,
        }?;
        if let [_, option, offset, ..] = &words[..]
            && option.eq_ignore_ascii_case("ACK")
        {
            let offset = offset.parse()?;
            primary.bridge.progress.send_modify(|progress| progress.acknowledge(link, offset));
            if std::mem::take(&mut is_loading) {
                say(format!("{} follows the cluster", request.address));
            }
        }
    }
}
