//! `--replace`: what the target holds, the checks before that is deleted, and the deletion.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, bail};
use carousel_client::{Address, Reply};

use super::Destination;
use super::routes::Product;
use crate::connect::code::Code;
use crate::human;
use crate::manage::locks;

/// Between two looks at the revoked locks.
const POLL_PAUSE: Duration = Duration::from_millis(250);

/// A sample of each request that emptying and loading a target needs.
const NEEDED: [&str; 4] = ["FLUSHALL", "FUNCTION FLUSH", "SET key value", "RESTORE key 0 value"];

/// The refusal of a target that has data, without `--replace`.
#[derive(Debug, thiserror::Error)]
#[error(
    "the target {node} is not empty: it has {held}. Nothing was written. Use --replace to delete its keys and function \
     libraries first, in all databases"
)]
pub struct NotEmpty {
    node: Address,
    held: Holdings,
}

/// What `--replace` would delete.
#[derive(Debug)]
pub struct Holdings {
    keys: u64,
    libraries: usize,
}

impl Holdings {
    /// Whether there is nothing to delete.
    pub fn is_empty(&self) -> bool {
        self.keys == 0 && self.libraries == 0
    }
}

impl fmt::Display for Holdings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = human::plural(self.keys, "key");
        match self.libraries {
            0 => write!(f, "{keys}"),
            1 => write!(f, "{keys} and 1 function library"),
            count => write!(f, "{keys} and {count} function libraries"),
        }
    }
}

impl Destination {
    /// Counts the keys and function libraries.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn holdings(&self) -> Result<Holdings> {
        Ok(Holdings {
            keys: self.databases().await?.values().sum(),
            libraries: self.library_names().await?.len(),
        })
    }

    /// Whether the target has neither keys nor function libraries. Deletes nothing.
    ///
    /// # Errors
    /// It has some, and `may_replace` is false or the target would refuse a step of the replacement.
    pub async fn check_empty(&self, may_replace: bool) -> Result<bool> {
        let held = self.holdings().await?;
        if held.is_empty() {
            return Ok(true);
        }
        if !may_replace {
            return Err(NotEmpty { node: self.seed().node.clone(), held }.into());
        }
        // Helm charts disable it by default. This check needs no `MULTI`.
        let flush = self.call(&[b"COMMAND", b"INFO", b"FLUSHALL"]).await?;
        if matches!(flush.as_array(), Some([Reply::Null])) {
            bail!(
                "--replace needs FLUSHALL, which rename-command has renamed or disabled on the target. Nothing was \
                 written or deleted. Remove that line, or use an empty target"
            );
        }
        self.check_allowed(&NEEDED).await.map(|()| false)
    }

    /// Finds out whether each primary allows the commands of these requests. It queues them in a transaction that it never
    /// executes, so it learns nothing for a user without `MULTI`.
    ///
    /// # Errors
    /// A command is disabled or forbidden, or a primary is unreachable.
    pub async fn check_allowed(&self, requests: &[&str]) -> Result<()> {
        for node in &self.routes().primaries {
            let mut wire = self.product().connect(&self.at(node)).await?;
            if wire.call(&[b"MULTI"]).await?.as_str() != Some("OK") {
                continue;
            }
            for request in requests {
                let words: Vec<_> = request.split(' ').map(str::as_bytes).collect();
                if let Reply::Error(text) = wire.call(&words).await?
                    && Code::forbids_command(&text)
                {
                    bail!(
                        "the target {node} refuses a command that --replace needs: {text}. Nothing was changed"
                    );
                }
            }
        }
        Ok(())
    }

    /// Deletes all keys and revokes all sessions. Their locks stay taken until they expire.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn flush_with_sessions(&self) -> Result<()> {
        match self.product() {
            Product::Carousel => self.on_each_primary(&[b"FLUSHALL", b"ENDSESSIONS"]).await.map(drop),
            Product::Redis => self.flush().await,
        }
    }

    /// The locks that revoked sessions hold. A user who may not list locks finds none.
    async fn revoked_locks(&self) -> u64 {
        let Ok(all) = locks::find_all(self.seed()).await else { return 0 };
        all.locks.iter().filter(|lock| lock.holders.iter().any(|holder| holder.is_revoked)).count() as u64
    }

    /// Waits until the holders of revoked locks have stopped, and deletes what they have written meanwhile. A key that is to be loaded
    /// may also have the name of such a lock.
    async fn outlast_holders(&self, announce: impl Fn(&str)) -> Result<()> {
        let count = if self.product() == Product::Carousel { self.revoked_locks().await } else { 0 };
        if count == 0 {
            return Ok(());
        }
        announce(&format!(
            "waiting for the ttl of {}, whose holders are told to stop",
            human::plural(count, "lock")
        ));
        while self.revoked_locks().await > 0 {
            tokio::time::sleep(POLL_PAUSE).await;
        }
        self.flush().await
    }

    /// Deletes all keys and function libraries. `announce` first gets a line that says how many.
    ///
    /// # Errors
    /// A node refuses, or stays unreachable.
    pub async fn clear(&self, announce: impl Fn(&str)) -> Result<()> {
        announce(&format!("deleting the target's {} (--replace)", self.holdings().await?));
        self.flush_with_sessions().await?;
        self.outlast_holders(announce).await?;
        match self.call(&[b"FUNCTION", b"FLUSH"]).await? {
            Reply::Error(text) => bail!("the target refuses FUNCTION FLUSH: {text}"),
            _ => Ok(()),
        }
    }
}
