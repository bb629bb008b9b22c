//! The client's examples run as they are written.
#![allow(
    dead_code,
    clippy::duplicate_mod,
    reason = "each example is a program with its own `main` and `support`"
)]

#[path = "../../../../client/examples/locks.rs"]
mod locks;
#[path = "../../../../client/examples/orders.rs"]
pub(super) mod orders;
#[path = "../../../../client/examples/services.rs"]
mod services;
#[path = "../../../../client/examples/work.rs"]
mod work;

use carousel_tests::within;

#[tokio::test]
async fn every_example_runs_to_its_end() {
    let (_node, client) = super::lone_node().await;
    macro_rules! run {
        ($($example:path),*) => { $(within(stringify!($example), Box::pin($example(&client))).await.unwrap();)* };
    }
    run!(locks::session, locks::mutex, locks::reentrant, locks::rw_lock, locks::semaphore);
    run!(services::election, services::discovery, services::config, services::watch);
    run!(work::barrier, work::double_barrier, work::queue, work::exactly_once);
    run!(orders::saga, orders::tcc);
    for (key, value) in [
        ("{example:account}balance", "30"),
        ("{example:mail}sent", "3"),
        ("example:visits", "100"),
        ("{example:stock}free", "4"),
        ("{example:payment}used", "70"),
    ] {
        assert_eq!(client.get(key.as_bytes()).await.unwrap().unwrap(), value.as_bytes(), "{key}");
    }
}
