//! Keeps long replies out of records.
//!
//! If a record leaves the keys of an earlier read alone, its receipt has only that read and a digest of its reply. To settle the
//! request, the next primary executes the read again. The reply counts only if it has the same digest. See decision 94.

use carousel_commands::{Effect, EffectIter, EffectSink};
use carousel_protocol::command_table::{self, CommandId, CommandSpec, Flags, Place, Tip};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, SlotId};
use rapidhash::v3::rapidhash_v3;
use serde::{Deserialize, Serialize};

use crate::command::{CommandRef, OwnedCommand};
use crate::distributed::Blob;
use crate::merge::items_of_aggregate;

/// A shorter reply goes into the record as it is.
const REPLY_BYTES_MIN: usize = 256;
/// A reference begins with this byte, as no reply does.
const REFERENCE: u8 = 0;

/// A read that gives the same reply for as long as its keys keep their values.
#[derive(Clone)]
pub struct LongRead {
    command: OwnedCommand,
    version: Version,
}

/// What a receipt has in the place of a reply.
#[derive(Serialize, Deserialize)]
struct Reference {
    digest: [u8; 8],
    is_resp3: bool,
    database: u16,
    args: Vec<Blob>,
}

fn has_tip(spec: &CommandSpec, tip: Tip) -> bool {
    spec.all_tips().any(|own| own == tip)
}

fn is_repeatable(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::READONLY)
        && spec.place == Place::Key
        && !has_tip(spec, Tip::NondeterministicOutput)
        && !spec.is_coordination()
        && spec.id != CommandId::SortRo
}

impl LongRead {
    /// The read that gives the reply of this command, if there is one and it is much shorter.
    #[inline]
    pub fn of(command: CommandRef<'_>, version: Version, reply_bytes: usize) -> Option<Self> {
        if reply_bytes < REPLY_BYTES_MIN { None } else { Self::of_long(command, version, reply_bytes) }
    }

    fn of_long(command: CommandRef<'_>, version: Version, reply_bytes: usize) -> Option<Self> {
        let CommandRef { spec, argv, database } = command;
        if 2 * argv.iter().map(<[u8]>::len).sum::<usize>() > reply_bytes {
            return None;
        }
        let command = match spec.id {
            CommandId::GetEx => OwnedCommand::command(database.plain(), &[b"GET", argv.get(1)]),
            _ if is_repeatable(spec) => OwnedCommand::of(spec, database.plain(), argv),
            _ => return None,
        };
        Some(Self { command, version })
    }

    pub(crate) fn command(&self) -> &OwnedCommand {
        &self.command
    }

    pub(crate) fn version(&self) -> Version {
        self.version
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let argv = self.command.argv();
        self.command.spec.key_indices(argv).map(move |index| argv.get(index))
    }

    /// Whether the slot's effects in `sink` change no more of its keys than their expiries.
    pub(super) fn outlives(&self, sink: &EffectSink, slot: SlotId) -> bool {
        let is_read = |(database, key): (Database, &[u8])| {
            database == self.command.database && self.keys().any(|own| own == key)
        };
        let changes_value = |(database, effect): (Database, Effect<'_>)| match effect {
            Effect::Expire { .. } => false,
            _ => effect.key().is_none() || effect.written_keys(database).any(is_read),
        };
        let payloads = sink.groups().filter(|(own, _)| *own == slot);
        !payloads.flat_map(|(_, payload)| EffectIter::new(payload).flatten()).any(changes_value)
    }

    /// What a receipt has in the place of this reply.
    pub(super) fn reference_to(&self, reply: &[u8]) -> Vec<u8> {
        let reference = Reference {
            digest: self.digest(reply),
            is_resp3: self.version == Version::Resp3,
            database: self.command.database.get(),
            args: self.command.argv().iter().map(Blob::from).collect(),
        };
        postcard::to_extend(&reference, vec![REFERENCE]).expect("a vector takes any length")
    }

    /// Gives what a receipt has for a request its final form. `execute` repeats a read. A reply that is lost becomes empty.
    pub(crate) fn resolve(kept: &mut Blob, execute: impl FnOnce(&Self) -> Option<Vec<u8>>) {
        let Some(encoded) = kept.strip_prefix(&[REFERENCE]) else { return };
        let reply = Self::decode(encoded)
            .and_then(|(read, digest)| execute(&read).filter(|reply| read.digest(reply) == digest));
        *kept = Blob(reply.unwrap_or_default());
    }

    fn decode(encoded: &[u8]) -> Option<(Self, [u8; 8])> {
        let Reference { digest, is_resp3, database, args } = postcard::from_bytes(encoded).ok()?;
        let args = Vec::from_iter(args.iter().map(|arg| &arg[..]));
        let spec = command_table::lookup(args.first()?)?;
        let is_valid = is_repeatable(spec) && spec.arity_ok(args.len());
        let command = OwnedCommand::new(spec, Database::new(database)?, &args);
        let version = if is_resp3 { Version::Resp3 } else { Version::Resp2 };
        is_valid.then_some((Self { command, version }, digest))
    }

    /// Each node has its own order of a set or a hash. Clients pair the replies of `HKEYS` and `HVALS`, so their order counts.
    fn digest(&self, reply: &[u8]) -> [u8; 8] {
        let spec = self.command.spec;
        let is_unordered = has_tip(spec, Tip::NondeterministicOrder)
            && !matches!(spec.id, CommandId::HKeys | CommandId::HVals);
        let items_together = if spec.id == CommandId::HGetAll { 2 } else { 1 };
        let Some(items) = items_of_aggregate(reply).filter(|_| is_unordered) else {
            return rapidhash_v3(reply).to_le_bytes();
        };
        let hashes = Vec::from_iter(items.map(|item| rapidhash_v3(item).to_le_bytes()));
        let of_groups = hashes.chunks(items_together).map(|group| rapidhash_v3(group.as_flattened()));
        of_groups.fold(0, u64::wrapping_add).to_le_bytes()
    }
}
