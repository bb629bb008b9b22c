//! A database's number, and where its keys are.

use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::rule::Rule;
use super::rules::Rules;
use super::{SlotId, key_slot};

/// Says that the next 15 bits are the index of [`Rules`].
const HAS_RULES: u64 = 1 << 31;
const RULES_MASK: u64 = 0x7fff << 16;

/// The number of a database, which `SELECT` chooses: part of a key's identity.
///
/// A request in a database that is not sharded also carries where its keys are: see [`Self::with_home`], [`Self::with_frontier`] and
/// [`Self::with_rules`].
// From the lowest bits on, 16 each: the number; the home + 1 if it is unsharded, or its rules; and otherwise the frontier and the home.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Database(u64);

impl Database {
    /// How many there can be; the setting `databases` says how many there are.
    pub const COUNT_MAX: u16 = 16_384;

    /// The database that a connection begins in.
    pub const MAIN: Self = Self(0);

    /// Where the server keeps a slot's coordination state. No client can select it, and [`Self::new`] never returns it.
    pub const RESERVED: Self = Self(Self::COUNT_MAX as u64);

    /// The database of that number, or `None` where it is not below [`Self::COUNT_MAX`].
    #[inline]
    pub const fn new(raw: u16) -> Option<Self> {
        if raw < Self::COUNT_MAX { Some(Self(raw as u64)) } else { None }
    }

    /// The number.
    #[inline]
    pub const fn get(self) -> u16 {
        self.0 as u16
    }

    /// The number as an index.
    #[inline]
    pub const fn index(self) -> usize {
        self.get() as usize
    }

    /// Whether it is the one that a connection begins in.
    #[inline]
    pub const fn is_main(self) -> bool {
        self.get() == 0
    }

    /// The one after it, or `None` after the last that there can be.
    #[inline]
    pub const fn next(self) -> Option<Self> {
        Self::new(self.get() + 1)
    }

    /// The same number, with the slot that has all its keys if it is unsharded. Values with different homes are not equal.
    #[must_use]
    #[inline]
    pub fn with_home(self, home: Option<SlotId>) -> Self {
        Self(u64::from(self.get()) | home.map_or(0, |slot| (u64::from(slot.get()) + 1) << 16))
    }

    /// What [`Self::with_home`] has set.
    #[inline]
    pub fn home(self) -> Option<SlotId> {
        SlotId::new(((self.0 >> 16) as u16).wrapping_sub(1))
    }

    /// The same number, with the layout that a change of mode has reached. Keys whose [`key_slot`] is below `frontier` are in that
    /// slot, and all others are in `home`. So 0 means unsharded and [`SlotId::COUNT`] sharded. In between, the database is *mixed*.
    #[must_use]
    pub fn with_frontier(self, home: SlotId, frontier: u16) -> Self {
        match frontier {
            0 => self.with_home(Some(home)),
            SlotId::COUNT.. => self.plain(),
            _ => Self(self.plain().0 | u64::from(frontier) << 32 | u64::from(home.get()) << 48),
        }
    }

    /// The home and the frontier of a mixed database. Its [`Self::home`] is `None`, because it has the rules of a sharded one.
    #[inline]
    pub fn mixed(self) -> Option<(SlotId, u16)> {
        let frontier = (self.0 >> 32) as u16;
        if frontier == 0 || self.0 & HAS_RULES != 0 {
            None
        } else {
            Some((SlotId::new((self.0 >> 48) as u16)?, frontier))
        }
    }

    /// As [`Self::with_frontier`], but the frontier applies only to the keys that the `rules` move. If prefixes then decide where
    /// a key is, the database is *partly sharded*, and has neither a [`Self::home`] nor a [`Self::mixed`].
    #[must_use]
    pub fn with_rules(self, home: SlotId, frontier: u16, rules: Rules) -> Self {
        if !rules.has_prefixes() {
            return self.with_frontier(home, frontier);
        }
        let (rules, frontier) = match (frontier, rules.ends()) {
            (SlotId::COUNT.., [_, wide]) => (wide, 0),
            (_, [narrow, wide]) if frontier == 0 || narrow == wide => (narrow, 0),
            _ => (rules, frontier),
        };
        match (rules.narrow(), rules.wide()) {
            (_, wide) if *wide == Rule::NONE => self.with_home(Some(home)),
            (narrow, _) if *narrow == Rule::ALL => self.plain(),
            _ => {
                let layout =
                    u64::from(rules.0) << 16 | u64::from(frontier) << 32 | u64::from(home.get()) << 48;
                Self(self.plain().0 | HAS_RULES | layout)
            }
        }
    }

    /// The rules of a partly sharded database.
    #[inline]
    pub fn rules(self) -> Option<Rules> {
        (self.0 & HAS_RULES != 0).then_some(Rules(((self.0 & RULES_MASK) >> 16) as u16))
    }

    /// The home, the frontier and the rules that give this value. `None` if it is sharded.
    #[inline]
    pub fn layout(self) -> Option<(SlotId, u16, Rules)> {
        let home = self.home().or(SlotId::new((self.0 >> 48) as u16)).filter(|_| !self.is_sharded())?;
        Some((home, (self.0 >> 32) as u16, self.rules().unwrap_or_default()))
    }

    /// The home of an unsharded or partly sharded database, unless all keys are on their way to or from it. Requests that use only
    /// this slot behave as on one server.
    #[inline]
    pub fn lasting_home(self) -> Option<SlotId> {
        match self.rules() {
            None => self.home(),
            Some(rules) => SlotId::new((self.0 >> 48) as u16).filter(|_| !rules.moves_sessions()),
        }
    }

    /// Whether all keys that begin like this are in the [`Self::lasting_home`], and stay there.
    pub fn keeps_at_home(self, start: &[u8]) -> bool {
        self.rules().map_or(self.home().is_some(), |rules| !rules.wide().spreads_any(start))
    }

    /// Whether all its keys are in the slots of their names.
    #[inline]
    pub const fn is_sharded(self) -> bool {
        self.0 >> 16 == 0
    }

    /// The slot that has the keys whose [`key_slot`] is `natural`. In a partly sharded database, that holds only for sessions, locks
    /// and tracked keys.
    #[inline]
    pub fn place(self, natural: SlotId) -> SlotId {
        if self.is_sharded() {
            return natural;
        } else if let Some(home) = self.home() {
            return home;
        }
        match self.layout() {
            Some((home, frontier, rules)) if natural.get() >= frontier || !rules.moves_sessions() => home,
            _ => natural,
        }
    }

    /// The number alone, under which keys are stored.
    #[inline]
    #[must_use]
    pub const fn plain(self) -> Self {
        Self(self.get() as u64)
    }

    /// The slot of a key in this database.
    #[inline]
    pub fn slot_of(self, key: &[u8]) -> SlotId {
        match self.home() {
            Some(home) => home,
            None if self.is_sharded() => key_slot(key),
            None => self.slot_by_rules(key),
        }
    }

    fn slot_by_rules(self, key: &[u8]) -> SlotId {
        let Some((home, frontier, rules)) = self.layout() else { return key_slot(key) };
        if rules.narrow().spreads(key) {
            key_slot(key)
        } else if frontier > 0 && rules.wide().spreads(key) {
            Some(key_slot(key)).filter(|natural| natural.get() < frontier).unwrap_or(home)
        } else {
            home
        }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

/// A number. With rules it is a pair, because their index is valid only in this process.
impl Serialize for Database {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.rules() {
            None => serializer.serialize_u64(self.0),
            Some(rules) => (self.0 & !RULES_MASK, rules).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Database {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => deserializer.deserialize_any(NumberOrPair),
            false => deserializer.deserialize_tuple(2, NumberOrPair),
        }
    }
}

struct NumberOrPair;

impl<'de> Visitor<'de> for NumberOrPair {
    type Value = Database;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a database")
    }

    fn visit_u64<E: Error>(self, bits: u64) -> Result<Database, E> {
        if bits & HAS_RULES == 0 { Ok(Database(bits)) } else { Err(E::missing_field("rules")) }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pair: A) -> Result<Database, A::Error> {
        let bits: u64 = pair.next_element()?.ok_or_else(|| Error::missing_field("number"))?;
        match if bits & HAS_RULES == 0 { None } else { pair.next_element::<Rules>()? } {
            Some(rules) => Ok(Database(bits & !RULES_MASK | u64::from(rules.0) << 16)),
            None => self.visit_u64(bits),
        }
    }
}
