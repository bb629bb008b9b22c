//! Which earlier requests of its client a request must wait for.
//!
//! Requests on one slot keep their order. Others may overtake each other, except where applications depend on it:
//!
//! * An application that spreads only some prefixes treats its other keys as those of one server. So in a partly sharded database, a
//!   request in the home and the spread requests around it each wait for the replies to the earlier ones.
//! * A producer stores a job and then pushes its name to a queue. So a push waits for the commit of earlier writes to other slots.
//! * A subscriber reads what a message is about. So a message waits for the execution of all earlier requests. While replicas
//!   hold read leases, it also waits for the commit of the earlier writes, because the subscriber may read at one of them.

use carousel_cluster::SlotMask;
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags};
use carousel_protocol::{Database, SlotId};

/// What a request uses. The driver executes all but those on one slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reach {
    /// One slot.
    Slot(SlotId),
    /// These slots.
    Slots(Box<[SlotId]>),
    /// Any slot.
    Any,
    /// No slot: it publishes.
    Message,
}

/// What decides when a request is sent, and whether again.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traits {
    /// It must not be executed twice.
    pub writes: bool,
    /// It writes something that a consumer may depend on.
    pub stores: bool,
    /// It can wake a consumer.
    pub pushes: bool,
    /// It may publish at its primary, and must not overtake earlier messages.
    pub publishes: bool,
    /// It has `PUBLISH` commands for its primary. If its reply comes from a receipt, it gets a sequel that sends them again.
    pub carries_messages: bool,
    /// It is a script that may turn out to need any slot, so requests on other slots wait for its execution.
    pub may_widen: bool,
    /// It names a script by its digest.
    pub needs_sources: bool,
    /// It is a blocking command, which is dropped once its client has left.
    pub needs_client: bool,
    /// After a refusal its caller decides what to do.
    pub is_sent_once: bool,
    /// Once it has its reply it goes on as a [`Reach::Message`], which makes the final one.
    pub has_sequel: bool,
    /// The number of an `EXEC`'s commands.
    pub queued: u32,
    /// Its reply waits for so many copies, in place of the cluster's W.
    pub write_quorum: Option<u8>,
    /// The home of its database, if that is partly sharded. The sender sets it.
    pub home: Option<SlotId>,
}

/// All that the order of a client's requests needs to know of one.
#[derive(Clone, Debug)]
pub struct Description {
    /// The slots that it uses.
    pub reach: Reach,
    /// When it may be sent.
    pub traits: Traits,
}

impl Description {
    /// The description of a data command on one slot.
    #[inline]
    pub fn on_slot(slot: SlotId, spec: &CommandSpec) -> Self {
        Self { reach: Reach::Slot(slot), traits: Traits::of(spec) }
    }
}

impl Traits {
    /// The traits of a data command.
    #[inline]
    pub fn of(spec: &CommandSpec) -> Self {
        let mut traits = Self::default();
        traits.add(spec);
        traits
    }

    /// Adds the traits of a `PUBLISH` that travels to a primary.
    #[must_use]
    pub fn with_message(self) -> Self {
        Self { pushes: true, publishes: true, carries_messages: true, ..self }
    }

    /// Adds the traits of a data command.
    #[inline]
    pub fn add(&mut self, spec: &CommandSpec) {
        use CommandId::{
            Expire, ExpireAt, LPush, LPushX, LTrim, PExpire, PExpireAt, RPush, RPushX, XAdd, XTrim, ZAdd,
        };
        let writes = spec.flags.contains(Flags::WRITE);
        self.writes |= writes;
        match spec.id {
            LPush | RPush | LPushX | RPushX | XAdd | ZAdd => self.pushes = true,
            // Upkeep often follows each push. Waiting for it would send the pushes one by one.
            Expire | PExpire | ExpireAt | PExpireAt | LTrim | XTrim => {}
            _ => self.stores |= writes,
        }
    }
}

/// The parts of a partly sharded database that some requests use.
#[derive(Clone, Copy, Default)]
pub(crate) struct Parts {
    home: bool,
    spread: bool,
}

impl Parts {
    /// The parts of a database that has this home.
    #[inline]
    pub(crate) fn of(reach: &Reach, home: Option<SlotId>) -> Self {
        let Some(home) = home else { return Self::default() };
        match reach {
            Reach::Slot(slot) => Self { home: *slot == home, spread: *slot != home },
            Reach::Slots(slots) => Self { home: slots.contains(&home), spread: true },
            Reach::Any => Self { home: true, spread: true },
            Reach::Message => Self::default(),
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, other: Self) {
        self.home |= other.home;
        self.spread |= other.spread;
    }

    /// Whether a request on these parts waits for earlier ones on those.
    #[inline]
    pub(crate) fn follows(self, earlier: Self) -> bool {
        self.home && earlier.spread || self.spread && earlier.home
    }
}

/// The home of a partly sharded database.
#[inline]
pub(crate) fn home_beside_spread_keys(database: Database) -> Option<SlotId> {
    database.rules().and(database.layout()).map(|(home, ..)| home)
}

/// How far a request without a reply has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Waiting,
    Started,
    Executed,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum SomeSlots {
    #[default]
    None,
    One(SlotId),
    Several,
}

impl SomeSlots {
    #[inline]
    fn add(&mut self, slot: SlotId) {
        *self = if self.is_within(Self::One(slot)) { Self::One(slot) } else { Self::Several };
    }

    #[inline]
    fn is_within(self, other: Self) -> bool {
        self == Self::None || self == other
    }
}

/// A summary of the earlier requests that have no reply yet. One that is outdated allows less, never more.
#[derive(Default)]
pub(crate) struct Earlier {
    /// Their slots, if any request needs to know them.
    used: Option<Box<SlotMask>>,
    /// The slots on which nothing may follow them yet.
    closed: Option<Box<SlotMask>>,
    are_all_closed: bool,
    /// The slots of those that [may widen](Traits::may_widen).
    widening: SomeSlots,
    stores: SomeSlots,
    /// The slots of those that [may publish](Traits::publishes). One slot keeps the order of its messages.
    publishing: SomeSlots,
    parts: Parts,
    has_any: bool,
    has_messages: bool,
    has_unexecuted: bool,
    has_writes: bool,
}

impl Earlier {
    /// Without `notes_slots`, it never allows a request on several slots.
    pub(crate) fn new(notes_slots: bool) -> Self {
        Self { used: notes_slots.then(Box::default), ..Self::default() }
    }

    #[inline]
    pub(crate) fn allows_nothing(&self) -> bool {
        self.are_all_closed || self.widening == SomeSlots::Several || self.parts.follows(self.parts)
    }

    #[inline]
    pub(crate) fn allows(&self, reach: &Reach, traits: Traits, has_lease_holders: bool) -> bool {
        let is_stored = |own: SomeSlots| !traits.pushes || self.stores.is_within(own);
        let follows_other_part = Parts::of(reach, traits.home).follows(self.parts);
        !(self.are_all_closed || follows_other_part || traits.publishes && self.has_messages)
            && match reach {
                Reach::Slot(slot) => {
                    self.closed.as_ref().is_none_or(|closed| !closed.contains(*slot))
                        && is_stored(SomeSlots::One(*slot))
                        && self.widening.is_within(SomeSlots::One(*slot))
                        && (!traits.publishes || self.publishing.is_within(SomeSlots::One(*slot)))
                }
                Reach::Slots(slots) => {
                    self.used.as_ref().is_some_and(|used| !slots.iter().any(|slot| used.contains(*slot)))
                        && is_stored(SomeSlots::None)
                        && self.widening == SomeSlots::None
                }
                Reach::Any => !self.has_any,
                Reach::Message => !(self.has_unexecuted || has_lease_holders && self.has_writes),
            }
    }

    #[inline]
    pub(crate) fn add(&mut self, reach: &Reach, traits: Traits, progress: Progress) {
        let (slots, closes) = match reach {
            Reach::Slot(slot) => (std::slice::from_ref(slot), progress == Progress::Waiting),
            Reach::Slots(slots) => (&slots[..], true),
            Reach::Any | Reach::Message => (&[][..], false),
        };
        for &slot in slots {
            self.used.iter_mut().for_each(|used| used.insert(slot));
            if closes {
                self.closed.get_or_insert_default().insert(slot);
            }
            if traits.publishes && progress != Progress::Executed {
                self.publishing.add(slot);
            }
            if traits.stores {
                self.stores.add(slot);
            }
            if traits.may_widen && progress != Progress::Executed {
                self.widening.add(slot);
            }
        }
        self.parts.add(Parts::of(reach, traits.home));
        self.has_any = true;
        self.has_writes |= traits.writes && *reach != Reach::Message;
        self.are_all_closed |= matches!(reach, Reach::Any);
        self.has_messages |= matches!(reach, Reach::Message) || traits.has_sequel && !traits.carries_messages;
        self.has_unexecuted |= progress != Progress::Executed || traits.has_sequel;
    }
}
