//! Service discovery and group membership: one ephemeral key per member, `{name}m/<id>`.

use super::commands::Scope;
use super::entry::{Entry, Revision};
use super::ephemeral::EphemeralKey;
use super::error::Error;
use super::session::Session;
use super::watched::{Keys, Watched, by_name};
use super::watcher::read;
use super::wire::recipe_key;
use crate::{ClientError, ClusterClient};

/// The live instances of a service, or the members of any group. Readers need no session.
///
/// ```no_run
/// # use carousel_client::coordination::{Error, Group, Session};
/// # async fn example(client: carousel_client::ClusterClient) -> Result<(), Error> {
/// let api = Group::new(&client, "api");
/// let registration = api.join(&Session::new(&client), "api-1", "10.0.0.5:8080").await?;
///
/// let instances = api.watch().await?;
/// println!("{} instances", instances.get().len());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    client: ClusterClient,
    prefix: Vec<u8>,
}

/// A member of a [`Group`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The id under which it joined.
    pub id: String,
    /// What it published, such as its address.
    pub value: Vec<u8>,
    /// When it joined.
    pub joined: Revision,
}

impl Group {
    /// The group `name`.
    pub fn new(client: &ClusterClient, name: &str) -> Self {
        Self { client: client.clone(), prefix: recipe_key(name, "m/") }
    }

    /// Adds a member until the guard is dropped or the session ends. It replaces a member with the same id, so a
    /// restarted process need not wait for its old session to expire.
    ///
    /// # Errors
    /// As [`Session::put_ephemeral`].
    pub async fn join(
        &self,
        session: &Session,
        id: &str,
        value: impl AsRef<[u8]>,
    ) -> Result<EphemeralKey, Error> {
        session.put_ephemeral([&self.prefix, id.as_bytes()].concat(), value).await
    }

    /// Reads the members, the longest-standing first.
    pub async fn members(&self) -> Result<Vec<Member>, ClientError> {
        let snapshot = read(&self.client, &Scope::prefix(&self.prefix)).await?;
        Ok(members(&by_name(snapshot.entries), self.prefix.len()))
    }

    /// Reads the members, and keeps the list current in the background.
    pub async fn watch(&self) -> Result<Watched<Vec<Member>>, ClientError> {
        let prefix_len = self.prefix.len();
        Watched::start(&self.client, Scope::prefix(&self.prefix), move |keys| members(keys, prefix_len)).await
    }
}

fn members(keys: &Keys, prefix_len: usize) -> Vec<Member> {
    let member = |entry: &Entry| {
        let id = String::from_utf8_lossy(entry.key.get(prefix_len..)?).into_owned();
        Some(Member { id, value: entry.value.as_bytes()?.to_vec(), joined: entry.created? })
    };
    let mut members: Vec<_> = keys.values().filter_map(member).collect();
    members.sort_by_key(|member| member.joined);
    members
}
