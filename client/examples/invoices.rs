//! Reads order ids, one per line, and prints each order's invoice number.

use std::time::Duration;

use carousel_client::{Address, ClusterClient, Options};
use tokio::task::spawn_blocking;

const SCRIPT: &[u8] = b"
if redis.call('HEXISTS', KEYS[2], ARGV[1]) == 0 then
    redis.call('HSET', KEYS[2], ARGV[1], redis.call('INCR', KEYS[1]))
end
return tonumber(redis.call('HGET', KEYS[2], ARGV[1]))
";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes: Result<Vec<Address>, _> = std::env::args().skip(1).map(|node| node.parse()).collect();
    // The script is safe to repeat, so the client may send it again when a reply is lost.
    let mut options = Options::default().retry_unknown_writes();
    options.retry.deadline = Duration::from_secs(30);
    let client = ClusterClient::connect(nodes?, options).await?;

    while let Some(line) = spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let order = line?;
        let eval: [&[u8]; 6] = [b"EVAL", SCRIPT, b"2", b"{shop}:last", b"{shop}:invoices", order.as_bytes()];
        let number = client.command(&eval).await?.as_integer().ok_or("the script returned no number")?;
        println!("{order} has invoice {number}");
    }
    Ok(())
}
