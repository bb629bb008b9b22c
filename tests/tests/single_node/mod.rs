//! One node on its own, as a stock client sees it: with one shard and with several, on both runtimes.

mod across_shards;
mod checkpoints;
mod commands;
mod connections;
mod coordination;
mod copies;
mod descriptors;
mod durability;
mod fred;
mod greedy;
mod groups;
mod health;
mod http;
mod keyspace;
mod listening;
mod load;
mod logging;
mod memory;
mod migrate;
mod prompt;
mod protocol;
mod refusals;
mod rounds;
mod service_manager;
mod tracking;
mod transactions;

use carousel_tests::Server;

/// A node of each kind.
async fn each_kind() -> Vec<Server> {
    let mut servers = with_a_log();
    // Its shards write on each other's state.
    servers.push(Server::new(&[("shards", "4"), ("appendonly", "no")]));
    Server::start_all(&mut servers).await;
    servers
}

/// A node of each kind that has a log: `auto` is io_uring where it works.
async fn each_with_a_log() -> Vec<Server> {
    let mut servers = with_a_log();
    Server::start_all(&mut servers).await;
    servers
}

fn with_a_log() -> Vec<Server> {
    let mut servers = Vec::new();
    for runtime in ["auto", "epoll"] {
        for shards in ["1", "4"] {
            servers.push(Server::new(&[("runtime", runtime), ("shards", shards)]));
        }
    }
    servers
}
