//! Times a lock and a watch, for `benches/libraries/measure`. Start `cluster-admin playground`, and run:
//!
//!     cargo run --release -p carousel-client --example cycles -- PORT OTHER_LOCKS VALUE_BYTES CYCLES

use std::time::Instant;

use carousel_client::coordination::{ConfigValue, Mutex, Session};
use carousel_client::{ClusterClient, Options};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

async fn median_us(cycles: usize, mut cycle: impl AsyncFnMut(usize) -> Result) -> Result<u128> {
    let mut times = Vec::new();
    for number in 0..cycles {
        let began = Instant::now();
        cycle(number).await?;
        times.push(began.elapsed());
    }
    times.sort();
    Ok(times.get(cycles / 2).ok_or("there must be a cycle")?.as_micros())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let numbers: Vec<usize> =
        std::env::args().skip(1).map(|word| word.parse()).collect::<std::result::Result<_, _>>()?;
    let [port, held_locks, value_bytes, cycles] = numbers[..] else { return Err("give four numbers".into()) };
    let client =
        ClusterClient::connect(vec![format!("127.0.0.1:{port}").parse()?], Options::default()).await?;
    let session = Session::new(&client);
    let mut held = Vec::new();
    for number in 0..held_locks {
        held.push(Mutex::new(&session, format!("held:{number}")).lock().await?);
    }
    let mutex = Mutex::new(&session, "rust:lock");
    let lock_us = median_us(cycles, async |_| Ok(mutex.lock().await?.unlock().await?)).await?;

    let value = ConfigValue::new(&client, "rust:value");
    let mut watched = value.watch().await?;
    let padding = "0".repeat(value_bytes);
    let change = async |number| {
        value.set(format!("{padding}{number}")).await?;
        watched.changed().await?;
        Ok(())
    };
    println!("{lock_us} {}", median_us(cycles, change).await?);
    Ok(session.close().await?)
}
