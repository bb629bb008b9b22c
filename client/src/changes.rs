//! The committed changes of all keys: at least once, in order for each key, and with every gap reported.
//!
//! ```no_run
//! # async fn example(client: carousel_client::ClusterClient) -> Result<(), Box<dyn std::error::Error>> {
//! use carousel_client::changes::Event;
//!
//! let mut feed = client.changes(b"order:*", None).await?;
//! loop {
//!     for event in feed.next().await? {
//!         match event {
//!             Event::Change(change) => println!("{} {:?}", change.operation, change.key),
//!             Event::Gap(slots) => println!("read {} slots again", slots.len()),
//!             _ => {}
//!         }
//!     }
//!     // Store this after the events are handled, and give it to `changes` after a restart.
//!     let cursor = feed.cursor().to_string();
//! }
//! # }
//! ```

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use carousel_protocol::feed::{self, Entry, Positions, take_bytes};
use carousel_protocol::{NodeId, Position, SlotId};

pub use crate::feed::FeedError;
use crate::feed::{Feed, FeedOptions};
use crate::{Address, ConnectOptions};

/// How long the nodes keep collecting changes for a reader that has stopped.
const KEEP: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(10);
/// How long a new feed waits for every slot to be served.
const START_PATIENCE: Duration = Duration::from_secs(30);
const CURSOR_PREFIX: &str = "c1.";

/// What happened.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Event {
    /// A committed change.
    Change(Change),
    /// Changes of these slots are missing, or earlier ones were undone. Read their keys again.
    Gap(Vec<SlotId>),
}

/// A committed change of one key, or of a database's keys in one slot.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The number of the database.
    pub database: u16,
    /// `None` for `flush` and `swap`.
    pub key: Option<Vec<u8>>,
    /// Such as `set` or `hdel`. It says what became of the key, not which command was sent. The manual lists all.
    pub operation: String,
    /// What follows the key in the command of that name.
    pub arguments: Vec<Vec<u8>>,
    /// The key's slot.
    pub slot: SlotId,
    /// It grows within a slot, and the changes of one command or transaction share it. So it shows repeats.
    pub position: Position,
}

/// Where a feed goes on. As text it has up to 100 KB, because it holds a position for each slot.
#[derive(Clone, PartialEq, Eq)]
pub struct Cursor {
    source: String,
    positions: Positions,
}

/// A text is not a [`Cursor`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("it is not a complete cursor of a change feed")]
pub struct CursorError;

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{CURSOR_PREFIX}{}.{}", self.source, self.positions.to_text())
    }
}

impl fmt::Debug for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cursor").field("source", &self.source).finish_non_exhaustive()
    }
}

impl FromStr for Cursor {
    type Err = CursorError;

    fn from_str(text: &str) -> Result<Self, CursorError> {
        let (source, positions) =
            text.strip_prefix(CURSOR_PREFIX).and_then(|rest| rest.split_once('.')).ok_or(CursorError)?;
        source.parse::<NodeId>().map_err(|_| CursorError)?;
        let positions = Positions::from_text(positions).filter(Positions::has_all).ok_or(CursorError)?;
        Ok(Self { source: source.into(), positions })
    }
}

/// See the module, and [`crate::ClusterClient::changes`].
pub struct ChangeFeed {
    feed: Feed,
    /// The database whose change of mode has ended the feed.
    relocated: Option<u16>,
    /// See [`Self::ignore_modes_except`].
    database: Option<u16>,
}

impl ChangeFeed {
    pub(crate) async fn open(
        seeds: Vec<Address>,
        connect: ConnectOptions,
        pattern: &[u8],
        cursor: Option<Cursor>,
    ) -> Result<Self, FeedError> {
        let after = cursor.map(|cursor| (cursor.source, cursor.positions));
        let options =
            FeedOptions { seeds, connect, after, pattern: Some(pattern.into()), keep: KEEP, poll: POLL };
        Box::pin(Feed::open(options, START_PATIENCE)).await.map(|feed| Self {
            feed,
            relocated: None,
            database: None,
        })
    }

    /// For a reader of one database: the feed goes on when another database changes its mode.
    pub fn ignore_modes_except(&mut self, database: u16) {
        self.database = Some(database);
    }

    /// Waits until the cursor advances, also through failovers and outages. The result is empty if only other keys have
    /// changed. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// The nodes refuse the user, another cluster answers at their addresses, or a database with keys changes its mode.
    pub async fn next(&mut self) -> Result<Vec<Event>, FeedError> {
        if let Some(database) = self.relocated {
            return Err(FeedError::ModeChanged(database));
        }
        while !self.feed.sequencer.has_events() {
            self.feed.step().await?;
        }
        let mut events = Vec::new();
        while let Some(event) = self.feed.sequencer.pop() {
            match (event, events.last_mut()) {
                (feed::Event::Gap(slot, _), Some(Event::Gap(slots))) => slots.push(slot),
                (feed::Event::Gap(slot, _), _) => events.push(Event::Gap(vec![slot])),
                (feed::Event::Record(entry), _) => {
                    let mut rest = &entry.payload[..];
                    while !rest.is_empty() {
                        let bytes = take_bytes(&mut rest);
                        if let Some(&[low, high]) = bytes {
                            let database = u16::from_le_bytes([low, high]);
                            if self.database.is_none_or(|wanted| wanted == database) {
                                return Err(FeedError::ModeChanged(*self.relocated.insert(database)));
                            }
                            continue;
                        }
                        let change = bytes.and_then(|bytes| decode(&entry, bytes));
                        events.push(change.map_or_else(|| Event::Gap(vec![entry.slot]), Event::Change));
                    }
                }
            }
        }
        Ok(events)
    }

    /// Why the changes of some slots do not arrive. It tells an outage from a source without writes, and is updated every few
    /// seconds while [`Self::next`] runs.
    pub fn outage(&self) -> Option<&str> {
        self.feed.outage()
    }

    /// The place after the events that [`Self::next`] has returned.
    pub fn cursor(&self) -> Cursor {
        Cursor { source: self.feed.sources().id.clone(), positions: self.feed.sequencer.delivered() }
    }
}

fn decode(entry: &Entry, mut bytes: &[u8]) -> Option<Change> {
    let &[low, high, has_key] = bytes.split_off(..3)? else { return None };
    let key = take_bytes(&mut bytes)?;
    Some(Change {
        database: u16::from_le_bytes([low, high]),
        key: (has_key == 1).then(|| key.into()),
        operation: str::from_utf8(take_bytes(&mut bytes)?).ok()?.into(),
        arguments: std::iter::from_fn(|| take_bytes(&mut bytes).map(Vec::from)).collect(),
        slot: entry.slot,
        position: entry.position,
    })
}
