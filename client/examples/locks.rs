//! Sessions and locks. Start `cluster-admin playground`, or set `CAROUSEL_NODE`, and run:
//!
//!     cargo run -p carousel-client --example locks -- session|mutex|reentrant|rw-lock|semaphore

mod support;

use std::time::Duration;

use carousel_client::ClusterClient;
use carousel_client::coordination::{
    Batch, Mutex, ReentrantLock, RwLock, Semaphore, Session, SessionOptions,
};
use support::Result;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match std::env::args().nth(1).as_deref() {
        Some("session") => session(&support::connect().await?).await,
        Some("mutex") => mutex(&support::connect().await?).await,
        Some("reentrant") => reentrant(&support::connect().await?).await,
        Some("rw-lock") => rw_lock(&support::connect().await?).await,
        Some("semaphore") => semaphore(&support::connect().await?).await,
        _ => Err("name an example: session, mutex, reentrant, rw-lock or semaphore".into()),
    }
}

/// A session owns a key, and tells its owner when it is lost.
pub async fn session(client: &ClusterClient) -> Result {
    let session = Session::with_options(client, SessionOptions::ttl(Duration::from_secs(3)));
    let presence = session.put_ephemeral("example:presence", "online").await?;
    println!("the session is {:?}", session.state());

    // An operator ends the session from outside. The next heartbeat finds out.
    client.co_close(presence.key(), &session.id_for(presence.key()).await?).await?;
    session.ended().await;
    println!("the session is {:?}, and its key is {:?}", session.state(), client.get(presence.key()).await?);
    Ok(())
}

/// Three workers take turns. Their writes are fenced by the lock.
pub async fn mutex(client: &ClusterClient) -> Result {
    let session = Session::new(client);
    let mutex = Mutex::new(&session, "{example:account}lock");
    let deposit = async |worker: &str| -> Result {
        let guard = mutex.lock().await?;
        let outcome = guard.exec(Batch::new().command(["INCRBY", "{example:account}balance", "10"])).await?;
        println!("{worker} has token {}; the balance is {:?}", guard.token(), outcome.replies()[0]);
        Ok(guard.unlock().await?)
    };
    tokio::try_join!(deposit("a"), deposit("b"), deposit("c"))?;
    Ok(session.close().await?)
}

/// A function takes a lock that its caller holds.
pub async fn reentrant(client: &ClusterClient) -> Result {
    async fn add_line(lock: &ReentrantLock) -> Result {
        let guard = lock.lock().await?;
        println!("the inner call has token {}", guard.token());
        Ok(())
    }

    let session = Session::new(client);
    let lock = ReentrantLock::new(&session, "example:invoice");
    let guard = lock.lock().await?;
    println!("the outer call has token {}", guard.token());
    add_line(&lock).await?;
    guard.unlock().await?;
    Ok(session.close().await?)
}

/// Readers share a lock, and a writer waits for them.
pub async fn rw_lock(client: &ClusterClient) -> Result {
    let session = Session::new(client);
    let lock = RwLock::new(&session, "example:schema");
    let readers = (lock.read().await?, lock.read().await?);
    println!("two readers are in; a writer gets in: {}", lock.try_write().await?.is_some());
    drop(readers);
    let writer = lock.write().await?;
    println!("the writer has token {}", writer.token());
    Ok(session.close().await?)
}

/// At most two uploads run at a time.
pub async fn semaphore(client: &ClusterClient) -> Result {
    let session = Session::new(client);
    let uploads = Semaphore::new(&session, "example:uploads", 2);
    let upload = async |file: &str| -> Result {
        let permit = uploads.acquire().await?;
        println!("uploading {file}");
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(50)) => println!("uploaded {file}"),
            () = permit.in_doubt() => return Err("the permit may be lost".into()),
        }
        Ok(permit.unlock().await?)
    };
    tokio::try_join!(upload("a"), upload("b"), upload("c"), upload("d"))?;
    Ok(session.close().await?)
}
