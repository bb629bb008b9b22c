//! Which keys have changed and in what way, without the data. Keyspace events are derived from this.

use carousel_protocol::{Database, SlotId};

use super::{Effect, StreamChange};

/// Why a key has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Cause {
    #[default]
    Command,
    Expiry,
    Eviction,
}

/// The ways of changing a key that events tell apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Aspect {
    /// Contents were added, replaced or removed.
    Contents,
    Deleted,
    /// The key, or fields of its hash, got an expiry.
    ExpirySet,
    ExpiryRemoved,
    /// Fields of a hash or entries of a stream were removed.
    ItemsRemoved,
    ConsumerCreated,
    /// Anything else about a consumer group or a producer.
    Bookkeeping,
    /// The expiry of the key was changed apart from its value.
    Retimed,
}

/// Consecutive effects on one key.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) slot: SlotId,
    pub(crate) database: Database,
    pub(crate) key: Box<[u8]>,
    pub(crate) cause: Cause,
    /// How often the whole value was set. `MSET` may name a key twice.
    pub(crate) sets: u32,
    aspects: u8,
}

impl Change {
    pub(crate) fn has(&self, aspect: Aspect) -> bool {
        self.aspects & 1 << aspect as u8 != 0
    }
}

/// Adds what an effect changes to `changes`.
pub(super) fn note(
    changes: &mut Vec<Change>,
    slot: SlotId,
    database: Database,
    cause: Cause,
    effect: &Effect<'_>,
) {
    let Some(key) = effect.key() else { return };
    let mut add = |database, key: &[u8], aspect: Aspect| match changes.last_mut() {
        Some(last) if (last.database, &*last.key, last.cause) == (database, key, cause) => {
            last.aspects |= 1 << aspect as u8;
        }
        _ => changes.push(Change {
            slot,
            database,
            key: key.into(),
            cause,
            sets: 0,
            aspects: 1 << aspect as u8,
        }),
    };
    let expiry = |is_set| if is_set { Aspect::ExpirySet } else { Aspect::ExpiryRemoved };
    match *effect {
        Effect::Set { expire_at_ms: Some(_), .. } => {
            add(database, key, Aspect::Contents);
            add(database, key, Aspect::ExpirySet);
        }
        Effect::Delete { .. } => add(database, key, Aspect::Deleted),
        Effect::Expire { expire_at_ms, .. } => {
            add(database, key, expiry(expire_at_ms.is_some()));
            add(database, key, Aspect::Retimed);
        }
        Effect::HashExpire { pairs, .. } => {
            pairs.pairs().for_each(|(time, _)| add(database, key, expiry(time != [0; 8])));
        }
        Effect::HashRemove { .. } => add(database, key, Aspect::ItemsRemoved),
        Effect::Rename { database: into, to, .. } => {
            add(database, key, Aspect::Deleted);
            add(into, to, Aspect::Contents);
        }
        Effect::Stream { change, .. } => {
            let aspect = match change {
                StreamChange::Remove { .. } | StreamChange::Trim { .. } => Aspect::ItemsRemoved,
                StreamChange::Consumer { is_new: true, .. } => Aspect::ConsumerCreated,
                _ if change.is_bookkeeping() => Aspect::Bookkeeping,
                _ => Aspect::Contents,
            };
            add(database, key, aspect);
        }
        _ => add(database, key, Aspect::Contents),
    }
    if let (Effect::Set { .. }, Some(last)) = (effect, changes.last_mut()) {
        last.sets += 1;
    }
}
