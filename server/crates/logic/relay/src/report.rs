//! What a shard tells a client's node about the commands that it has executed. It is part of the peer protocol.

use carousel_protocol::SlotId;
use carousel_protocol::command_table::{EntryId, lookup};
use carousel_shard::command::OwnedCommand;
use carousel_shard::distributed::Blob;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

/// A report with so many bytes takes no further events.
const EVENT_BYTES_MAX: usize = 16 << 20;
/// The statistics need only the first word of an error.
const ERROR_BYTES_KEPT: usize = 40;

/// Which events the client's node wants.
#[derive(Default, Clone, Copy, Serialize, Deserialize)]
pub struct Wanted {
    /// All commands.
    pub is_monitored: bool,
    /// Those that take at least this long.
    pub long_ns: u64,
}

/// The commands of some requests, including those inside scripts and transactions.
#[derive(Default, Serialize, Deserialize)]
pub struct Report {
    /// For each command: its calls, and their nanoseconds together.
    pub totals: SmallVec<[(Named, u64, u64); 2]>,
    /// In the order in which they happened.
    pub events: Vec<Event>,
    /// Events have been dropped.
    pub is_incomplete: bool,
    #[serde(skip)]
    event_bytes: usize,
}

/// Something about one command.
#[derive(Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants' comments explain their fields")]
pub enum Event {
    /// Its reply was an error that begins like this.
    Failed(Named, Blob),
    /// It was not executed, and got such an error.
    Rejected(Option<Named>, Blob),
    /// For `MONITOR`.
    Shown { command: OwnedCommand, is_in_script: bool },
    /// For the slow log, with the arguments that this shows.
    Slow { entry: Named, args: Vec<Vec<u8>>, spent_ns: u64 },
    /// The user lacks the permission for it.
    DeniedInScript { user: String, command: OwnedCommand },
    /// A script has read a key that it has not declared.
    Read(SlotId, Blob),
    /// For the audit log.
    Audited { command: String, database: u16, outcome: String },
}

impl Event {
    /// See [`Self::Failed`].
    #[cold]
    pub fn failed(entry: EntryId, error: &[u8]) -> Self {
        Self::Failed(Named(entry), start_of(error))
    }

    /// See [`Self::Rejected`].
    pub fn rejected(entry: Option<EntryId>, error: &[u8]) -> Self {
        Self::Rejected(entry.map(Named), start_of(error))
    }
}

fn start_of(error: &[u8]) -> Blob {
    error[..error.len().min(ERROR_BYTES_KEPT)].into()
}

impl Report {
    /// Empties it, and keeps the memory of its totals.
    #[inline]
    pub fn clear(&mut self) {
        self.totals.clear();
        if self.event_bytes > 0 {
            (self.events, self.is_incomplete, self.event_bytes) = Default::default();
        }
    }

    /// Counts a call.
    pub fn count(&mut self, entry: EntryId, spent_ns: u64) {
        match self.totals.iter_mut().find(|(own, ..)| own.0 == entry) {
            Some((_, calls, total_ns)) => (*calls, *total_ns) = (*calls + 1, *total_ns + spent_ns),
            None => self.totals.push((Named(entry), 1, spent_ns)),
        }
    }

    /// Adds an event, unless the report is full.
    pub fn add(&mut self, event: Event) {
        self.is_incomplete = self.event_bytes > EVENT_BYTES_MAX;
        self.event_bytes += size_of::<Event>()
            + match &event {
                Event::Failed(_, bytes) | Event::Rejected(_, bytes) | Event::Read(_, bytes) => bytes.len(),
                Event::Shown { command, .. } | Event::DeniedInScript { command, .. } => {
                    command.memory_bytes()
                }
                Event::Audited { command, .. } => command.len(),
                Event::Slow { args, .. } => args.iter().map(|arg| size_of_val(arg) + arg.len()).sum(),
            };
        if !self.is_incomplete {
            self.events.push(event);
        }
    }
}

/// A command or subcommand. It is encoded by its name, because the numbers differ between versions.
pub struct Named(pub EntryId);

impl Serialize for Named {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let spec = self.0.spec();
        if self.0 == spec.entry() {
            serializer.serialize_str(spec.name)
        } else {
            serializer.serialize_str(&self.0.name())
        }
    }
}

impl<'de> Deserialize<'de> for Named {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Text and bytes have the same encoding.
        let name = <&[u8]>::deserialize(deserializer)?;
        let (command, subcommand) =
            name.split_at(name.iter().position(|byte| *byte == b'|').unwrap_or(name.len()));
        let spec = lookup(command).ok_or_else(|| D::Error::custom("unknown command"))?;
        Ok(Self(match subcommand {
            [] => spec.entry(),
            [_, subcommand @ ..] => {
                OwnedCommand::new(spec, carousel_protocol::Database::MAIN, &[command, subcommand]).entry()
            }
        }))
    }
}
