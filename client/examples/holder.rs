//! Holds a lock as standard input tells it, and reports when the lock may be lost. Try it while you stop nodes:
//!
//!     cargo run -p carousel-client --example holder -- NAME TTL-MS MARGIN-MS
//!
//! The commands are `lock`, `write`, `release`, `join` and `view`. `tests/compat/coordination/test_lock_scenarios.py` drives this program.

mod support;

use std::time::Duration;

use carousel_client::coordination::{
    Batch, ConfigValue, Error, Group, LockGuard, Member, Mutex, Session, SessionOptions,
};
use support::Result;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, ttl_ms, margin_ms] = arguments.as_slice() else {
        return Err("give a lock's name, a ttl and a margin, both in milliseconds".into());
    };
    let options = SessionOptions::ttl(Duration::from_millis(ttl_ms.parse()?))
        .margin(Duration::from_millis(margin_ms.parse()?));
    let client = support::connect().await?;
    let session = Session::with_options(&client, options);

    let mut commands = input_lines();
    let mut waiters = JoinSet::<std::result::Result<LockGuard, Error>>::new();
    let mut guard = None;
    let mut is_held = false;
    let mut joined = None;
    println!("ready");
    loop {
        tokio::select! {
            Some(granted) = waiters.join_next() => {
                println!("held {}", guard.insert(granted??).token());
                is_held = true;
            }
            () = session.in_doubt(), if is_held => {
                println!("lost");
                is_held = false;
            }
            command = commands.recv() => match command.as_deref() {
                Some("lock") => {
                    let mutex = Mutex::new(&session, name);
                    waiters.spawn(async move { mutex.lock().await });
                }
                Some("write") => write(guard.as_ref().ok_or("take the lock first")?, name).await?,
                Some("release") => {
                    is_held = false;
                    guard.take().ok_or("take the lock first")?.unlock().await?;
                }
                Some("join") => {
                    let group = Group::new(&client, "{locks}api");
                    let registration = group.join(&session, name, "address").await?;
                    let config = ConfigValue::new(&client, "{locks}config").watch().await?;
                    joined = Some((registration, config, group.watch().await?));
                    println!("joined");
                }
                Some("view") => {
                    let (_, config, members) = joined.as_ref().ok_or("join first")?;
                    print_view(config.get(), members.get());
                }
                Some(_) => eprintln!("the commands are lock, write, release, join and view"),
                None => return Ok(session.close().await?),
            },
        }
    }
}

/// A fenced write. In a sharded database, `name` needs a hash tag so that the counter is in its slot.
async fn write(guard: &LockGuard, name: &str) -> Result {
    match guard.exec(Batch::new().command(["INCR", &format!("{name}:writes")])).await {
        Ok(outcome) => println!("written {}", outcome.replies()[0].as_integer().ok_or("INCR has failed")?),
        Err(Error::NotHeld { .. } | Error::SessionEnded) => println!("refused"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

fn print_view(config: Option<Vec<u8>>, members: Vec<Member>) {
    let mut ids: Vec<_> = members.into_iter().map(|member| member.id).collect();
    ids.sort();
    println!("view {} {}", String::from_utf8_lossy(config.as_deref().unwrap_or(b"-")), ids.join(" "));
}

fn input_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin()
            .lines()
            .map_while(std::io::Result::ok)
            .try_for_each(|line| sender.blocking_send(line))
    });
    receiver
}
