//! A setting that every process keeps current.

use super::batch::{Put, PutOutcome};
use super::commands::Scope;
use super::entry::Version;
use super::watched::Watched;
use crate::{ClientError, ClusterClient};

/// A string that processes read, watch and update without losing each other's changes.
///
/// Create it with [`Self::set`] or `CO.PUT`. After that, watchers see the writes of any command, such as `SET`.
/// A deletion ends that: watchers do not see a key that a plain `SET` creates.
#[derive(Clone, Debug)]
pub struct ConfigValue {
    client: ClusterClient,
    key: Vec<u8>,
}

impl ConfigValue {
    /// The value stored at `key`.
    pub fn new(client: &ClusterClient, key: impl AsRef<[u8]>) -> Self {
        Self { client: client.with_exactly_once(), key: key.as_ref().to_vec() }
    }

    /// Reads the value. Returns `None` if the key is absent or not a string.
    pub async fn get(&self) -> Result<Option<Vec<u8>>, ClientError> {
        let entry = self.client.co_get(&self.key).await?.entries.pop();
        Ok(entry.and_then(|entry| entry.value.as_bytes().map(<[u8]>::to_vec)))
    }

    /// Replaces the value.
    pub async fn set(&self, value: impl AsRef<[u8]>) -> Result<(), ClientError> {
        self.client.co_put(&Put::new(&self.key, value)).await.map(drop)
    }

    /// Replaces the value by what `change` makes of it, and returns the result. Calls `change` again if someone else
    /// wrote in between.
    pub async fn update<V: AsRef<[u8]>>(
        &self,
        mut change: impl FnMut(Option<&[u8]>) -> V,
    ) -> Result<V, ClientError> {
        loop {
            let entry = self.client.co_get(&self.key).await?.entries.pop();
            let version = entry.as_ref().map_or(Version::Absent, |entry| entry.version);
            if version == Version::Untracked {
                self.client.co_put(&Put::track(&self.key)).await?;
                continue;
            }
            let value = change(entry.as_ref().and_then(|entry| entry.value.as_bytes()));
            let put = Put::new(&self.key, &value).if_version(version);
            if let PutOutcome::Written { .. } = self.client.co_put(&put).await? {
                return Ok(value);
            }
        }
    }

    /// Reads the value, and keeps it current in the background. A key that `SET` created is made tracked first,
    /// which is a write.
    pub async fn watch(&self) -> Result<Watched<Option<Vec<u8>>>, ClientError> {
        let entry = self.client.co_get(&self.key).await?.entries.pop();
        if entry.is_some_and(|entry| entry.version == Version::Untracked) {
            self.client.co_put(&Put::track(&self.key)).await?;
        }
        Watched::start(&self.client, Scope::key(&self.key), |keys| {
            keys.values().next()?.value.as_bytes().map(<[u8]>::to_vec)
        })
        .await
    }
}
