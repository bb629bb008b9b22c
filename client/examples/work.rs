//! Barriers, a work queue and exactly-once writes. Start `cluster-admin playground`, or set `CAROUSEL_NODE`, and run:
//!
//!     cargo run -p carousel-client --example work -- barrier|double-barrier|queue|exactly-once

mod support;

use carousel_client::ClusterClient;
use carousel_client::coordination::{Barrier, Batch, Queue, Session};
use support::Result;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match std::env::args().nth(1).as_deref() {
        Some("barrier") => barrier(&support::connect().await?).await,
        Some("double-barrier") => double_barrier(&support::connect().await?).await,
        Some("queue") => queue(&support::connect().await?).await,
        Some("exactly-once") => exactly_once(&support::connect().await?).await,
        _ => Err("name an example: barrier, double-barrier, queue or exactly-once".into()),
    }
}

/// No worker starts before all three are ready.
pub async fn barrier(client: &ClusterClient) -> Result {
    let session = Session::new(client);
    let barrier = Barrier::new(&session, "example:start", 3);
    let worker = async |name: &str| -> Result {
        println!("{name} is ready");
        barrier.wait(1).await?;
        println!("{name} starts");
        Ok(())
    };
    tokio::try_join!(worker("a"), worker("b"), worker("c"))?;
    barrier.clear(1).await?;
    Ok(session.close().await?)
}

/// Three workers start a phase together, and none goes on before all have finished it.
pub async fn double_barrier(client: &ClusterClient) -> Result {
    let session = Session::new(client);
    let barrier = Barrier::new(&session, "example:phase", 3);
    let worker = async |name: &str| -> Result {
        let inside = barrier.enter(1).await?;
        println!("{name} computes");
        inside.leave().await?;
        println!("{name} knows that all have finished");
        Ok(())
    };
    tokio::try_join!(worker("a"), worker("b"), worker("c"))?;
    barrier.clear(1).await?;
    Ok(session.close().await?)
}

/// A consumer takes jobs, and counts each in the same step that removes it.
pub async fn queue(client: &ClusterClient) -> Result {
    let queue = Queue::new(client, "example:mail");
    for mail in ["welcome", "receipt", "reminder"] {
        queue.push(mail).await?;
    }
    let session = Session::new(client);
    for _ in 0..3 {
        let job = queue.take(&session).await?;
        println!("sending the {}", job.value().escape_ascii());
        job.finish_with(Batch::new().command(["INCR", "{example:mail}sent"])).await?;
    }
    Ok(session.close().await?)
}

/// The counter is exact even if its primary is killed meanwhile.
pub async fn exactly_once(client: &ClusterClient) -> Result {
    let client = client.with_exactly_once();
    client.del(b"example:visits").await?;
    for _ in 0..100 {
        client.command(&[b"INCR", b"example:visits"]).await?;
    }
    println!("{} visits", client.get(b"example:visits").await?.unwrap_or_default().escape_ascii());
    Ok(())
}
