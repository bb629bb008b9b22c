//! Sends a batch to the nodes that lead its slots, on one connection per node.

use anyhow::{Result, bail};
use carousel_client::{Address, Reply};
use carousel_protocol::resp::encode_request;
use futures::future::join_all;

use super::batch::Batch;
use super::destination::{Destination, Retry, is_temporary};
use super::routes::Product;
use crate::connect::wire::{BUFFER_KEPT_BYTES_MAX, Wire};

/// What became of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The reply was `OK`.
    Ok,
    /// Any other reply, errors included.
    Reply(Reply),
    /// The connection failed. The request may have been executed.
    Lost,
}

impl Outcome {
    /// The text of an error reply.
    pub fn error(&self) -> Option<&str> {
        if let Self::Reply(reply) = self { reply.as_error() } else { None }
    }

    /// Whether the request may succeed if it is sent again.
    pub fn is_temporary(&self) -> bool {
        *self == Self::Lost || self.error().is_some_and(is_temporary)
    }
}

/// Connections to the target. Requests on one slot are executed in the order of their batch.
pub struct Pipeline {
    pub(super) destination: Destination,
    links: Vec<Link>,
    /// The nodes answer as one server.
    is_relayed: bool,
    /// Why the last connection failed.
    fault: String,
}

struct Link {
    node: Address,
    session: Option<Session>,
    /// The id and address under which the node knows the last connection.
    client: Option<[String; 2]>,
    /// The requests of the current round: an index into the batch, and whether `ASKING` precedes it.
    queue: Vec<(usize, bool)>,
    out: Vec<u8>,
    /// The request that each reply belongs to. `None` for `SELECT` and `ASKING`.
    expected: Vec<Option<usize>>,
    outcomes: Vec<Outcome>,
}

struct Session {
    wire: Wire,
    database: u64,
    /// The node has accepted `SELECT` up to this database.
    database_max: u64,
}

enum LinkError {
    Broken(anyhow::Error),
    Fatal(String),
}

impl From<anyhow::Error> for LinkError {
    fn from(error: anyhow::Error) -> Self {
        Self::Broken(error)
    }
}

impl Pipeline {
    /// Connects when it has something to send.
    pub fn new(destination: &Destination) -> Self {
        Self { destination: destination.clone(), links: Vec::new(), is_relayed: false, fault: String::new() }
    }

    /// A pipeline on which each node answers for the whole cluster.
    pub(super) fn relayed(destination: &Destination) -> Self {
        Self { is_relayed: true, ..Self::new(destination) }
    }

    /// Sends each request once, and returns the outcomes in the order of the batch.
    ///
    /// # Errors
    /// The target lacks a database.
    pub async fn send_once(&mut self, batch: &Batch) -> Result<Vec<Outcome>> {
        let mut outcomes = vec![Outcome::Lost; batch.len()];
        self.round(batch, &(0..batch.len()).collect::<Vec<_>>(), &mut outcomes).await?;
        Ok(outcomes)
    }

    /// Sends each request until it has a final reply. The requests must be safe to repeat and to reorder.
    ///
    /// # Errors
    /// The target lacks a database, or stays unavailable.
    pub async fn send(&mut self, batch: &Batch) -> Result<Vec<Outcome>> {
        let mut outcomes = vec![Outcome::Lost; batch.len()];
        self.settle(batch, (0..batch.len()).collect(), &mut outcomes).await?;
        Ok(outcomes)
    }

    /// As [`Self::send`], for the requests in `open`. The outcomes are up to date after an error too.
    pub(super) async fn settle(
        &mut self,
        batch: &Batch,
        mut open: Vec<usize>,
        outcomes: &mut [Outcome],
    ) -> Result<()> {
        let destination = self.destination.clone();
        let mut retry = Retry::new(&destination);
        loop {
            self.round(batch, &open, outcomes).await?;
            let sent = open.len();
            open.retain(|index| outcomes[*index].is_temporary());
            let Some(first) = open.first() else { return Ok(()) };
            if open.len() < sent {
                retry = Retry::new(&destination);
            }
            retry.pause(self.fault_of(&outcomes[*first])).await?;
        }
    }

    pub(super) fn fault_of<'a>(&'a self, outcome: &'a Outcome) -> &'a str {
        outcome.error().unwrap_or(&self.fault)
    }

    /// Sends the requests in `open` once. One whose last outcome was a redirection goes to the node named there.
    async fn round(&mut self, batch: &Batch, open: &[usize], outcomes: &mut [Outcome]) -> Result<()> {
        let routes = self.destination.routes();
        let link_of: Vec<usize> = routes.primaries.iter().map(|node| self.link(node)).collect();
        for &index in open {
            let (link, is_asking) = match outcomes[index].error().and_then(redirection) {
                Some((node, is_asking)) => (self.link(&node), is_asking),
                None => (link_of[routes.owner(batch.requests[index].slot)], false),
            };
            self.links[link].queue.push((index, is_asking));
            outcomes[index] = Outcome::Lost;
        }
        let destination = &self.destination;
        let runs = self.links.iter_mut().map(|link| link.run(destination, batch, self.is_relayed));
        let results = join_all(runs).await;
        let mut fatal = None;
        for (link, result) in self.links.iter_mut().zip(results) {
            let mut result = result;
            for (index, outcome) in link.expected.drain(..).zip(link.outcomes.drain(..)) {
                match (index, outcome.error()) {
                    (Some(index), _) => outcomes[index] = outcome,
                    (None, None) => {}
                    (None, Some(text)) => {
                        result = Err(LinkError::Fatal(format!("refuses SELECT or ASKING: {text}")))
                    }
                }
            }
            link.queue.clear();
            match result {
                Ok(()) => continue,
                Err(LinkError::Broken(error)) => self.fault = format!("{}: {error:#}", link.node),
                Err(LinkError::Fatal(text)) => fatal = Some(format!("{} {text}", link.node)),
            }
            link.session = None;
        }
        match fatal {
            Some(text) => bail!(text),
            None => Ok(()),
        }
    }

    fn link(&mut self, node: &Address) -> usize {
        self.links.iter().position(|link| link.node == *node).unwrap_or_else(|| {
            self.links.push(Link {
                node: node.clone(),
                session: None,
                client: None,
                queue: Vec::new(),
                out: Vec::new(),
                expected: Vec::new(),
                outcomes: Vec::new(),
            });
            self.links.len() - 1
        })
    }
}

/// The node that `MOVED` or `ASK` names, and whether it is `ASK`.
fn redirection(error: &str) -> Option<(Address, bool)> {
    match error.split(' ').collect::<Vec<_>>()[..] {
        [code @ ("MOVED" | "ASK"), _, node] => Some((node.parse().ok()?, code == "ASK")),
        _ => None,
    }
}

impl Link {
    async fn run(
        &mut self,
        destination: &Destination,
        batch: &Batch,
        is_relayed: bool,
    ) -> Result<(), LinkError> {
        let Some(database_max) = self.queue.iter().map(|(index, _)| batch.requests[*index].database).max()
        else {
            return Ok(());
        };
        if self.session.is_none() {
            let mut session = Box::pin(self.open(destination)).await?;
            if is_relayed {
                if let Reply::Error(text) = session.wire.call(&[b"CLIENT", b"FORWARD", b"ALL"]).await? {
                    return Err(LinkError::Fatal(format!("refuses CLIENT FORWARD ALL: {text}")));
                }
            } else if destination.product() == Product::Carousel {
                // Only unsharded databases need it, so a user may lack the right.
                session.wire.call(&[b"CLIENT", b"FORWARD", b"ON"]).await?;
            }
            self.session = Some(session);
        }
        let session = self.session.as_mut().expect("opened above");
        // If a SELECT failed inside the pipeline, the requests after it would write to the wrong database.
        if database_max > session.database_max {
            if let Reply::Error(text) =
                session.wire.call(&[b"SELECT", database_max.to_string().as_bytes()]).await?
            {
                return Err(LinkError::Fatal(format!(
                    "refuses database {database_max} ({text}). Set `databases` to at least {} on every node",
                    database_max.saturating_add(1)
                )));
            }
            session.database = database_max;
            session.database_max = database_max;
        }
        self.out.clear();
        for &(index, is_asking) in &self.queue {
            let database = batch.requests[index].database;
            if database != session.database {
                encode_request(&mut self.out, &[b"SELECT", database.to_string().as_bytes()]);
                self.expected.push(None);
                session.database = database;
            }
            if is_asking {
                encode_request(&mut self.out, &[b"ASKING"]);
                self.expected.push(None);
            }
            self.out.extend_from_slice(batch.encoded(index));
            self.expected.push(Some(index));
        }
        let outcomes = &mut self.outcomes;
        let take = |reply: Option<Reply>| outcomes.push(reply.map_or(Outcome::Ok, Outcome::Reply));
        let result = session.wire.exchange(&self.out, self.expected.len(), take).await;
        if self.out.capacity() > BUFFER_KEPT_BYTES_MAX {
            self.out = Vec::new();
        }
        Ok(result?)
    }

    async fn open(&mut self, destination: &Destination) -> Result<Session> {
        let mut wire = destination.product().connect(&destination.at(&self.node)).await?;
        // The node may still hold requests of the failed connection, which must not overwrite later ones.
        if let Some([id, address]) = &self.client {
            wire.call(&[b"CLIENT", b"KILL", b"ID", id.as_bytes(), b"ADDR", address.as_bytes()]).await?;
        }
        let info = wire.call(&[b"CLIENT", b"INFO"]).await?;
        let field =
            |name: &str| Some(info.as_str()?.split(' ').find_map(|pair| pair.strip_prefix(name))?.to_owned());
        self.client = field("id=").zip(field("addr=")).map(Into::into);
        Ok(Session { wire, database: 0, database_max: 0 })
    }
}
