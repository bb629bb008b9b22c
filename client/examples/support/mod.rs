//! What the examples share.

use carousel_client::{ClusterClient, Options};

pub type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Connects to the node in `CAROUSEL_NODE`, or to the first node of `cluster-admin playground`.
pub async fn connect() -> Result<ClusterClient> {
    let node = std::env::var("CAROUSEL_NODE").unwrap_or_else(|_| "127.0.0.1:7000".to_owned());
    Ok(ClusterClient::connect(vec![node.parse()?], Options::default()).await?)
}
