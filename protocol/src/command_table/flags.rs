//! What a command does and when it is allowed, as bits.

use std::fmt;
use std::ops::BitOr;

/// A set of facts about a command. Those that Redis has too are named as in its `COMMAND` reply.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(u64);

impl Flags {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// May change data: needs a slot that takes writes, and its effects are recorded.
    pub const WRITE: Self = Self(1);
    /// Reads keys and never changes them.
    pub const READONLY: Self = Self(1 << 1);
    /// May use more memory: refused where that is used up.
    pub const DENYOOM: Self = Self(1 << 2);
    /// For operators.
    pub const ADMIN: Self = Self(1 << 3);
    /// Allowed before authentication.
    pub const NOAUTH: Self = Self(1 << 4);
    /// Allowed while the data is being loaded.
    pub const LOADING: Self = Self(1 << 5);
    /// Allowed where the data may be stale, or the cluster is down.
    pub const STALE: Self = Self(1 << 6);
    /// Takes constant or logarithmic time.
    pub const FAST: Self = Self(1 << 7);
    /// Not allowed inside MULTI.
    pub const NO_MULTI: Self = Self(1 << 8);
    /// Not allowed in scripts.
    pub const NOSCRIPT: Self = Self(1 << 9);
    /// Allowed while a script blocks the server.
    pub const ALLOW_BUSY: Self = Self(1 << 10);
    /// In the ACL category `@dangerous` without being for operators. No flag in the `COMMAND` reply.
    pub const DANGEROUS: Self = Self(1 << 11);

    /// May wait for another client.
    pub const BLOCKING: Self = Self(1 << 12);
    /// Not allowed where new data is loaded while the old is served.
    pub const NO_ASYNC_LOADING: Self = Self(1 << 13);
    /// Never in the slow log: what it executes is.
    pub const SKIP_SLOWLOG: Self = Self(1 << 14);
    /// In the ACL categories `@admin` and `@dangerous` without being for operators. No flag in the `COMMAND` reply.
    pub const ADMIN_CATEGORY: Self = Self(1 << 15);

    /// Executed on a slot that is on its way to this node, as behind ASKING.
    pub const ASKING: Self = Self(1 << 16);
    /// Belongs to publish and subscribe.
    pub const PUBSUB: Self = Self(1 << 17);
    /// Reports itself to monitors, before the commands that it runs.
    pub const SKIP_MONITOR: Self = Self(1 << 18);
    /// May be called with no keys, although it takes keys.
    pub const NO_MANDATORY_KEYS: Self = Self(1 << 19);

    // These say how a node treats a request. The `COMMAND` reply shows none of them.

    /// Runs a script or a function.
    pub const SCRIPT: Self = Self(1 << 20);
    /// Publishes a message.
    pub const PUBLISH: Self = Self(1 << 21);
    /// Begins or ends subscriptions. Its confirmations count as messages.
    pub const SUBSCRIPTION: Self = Self(1 << 22);
    /// Afterwards the connection may get messages that it has not asked for one by one.
    pub const STARTS_PUSHES: Self = Self(1 << 23);
    /// Names no key, and uses all keys of the selected database.
    pub const WHOLE_DATABASE: Self = Self(1 << 24);
    /// Names no key, and uses the keys of any database.
    pub const ALL_DATABASES: Self = Self(1 << 25);
    /// May use other keys than those that [`CommandSpec::keys`](super::CommandSpec::keys) names.
    pub const UNNAMED_KEYS: Self = Self(1 << 26);
    /// Executes at once, also after `MULTI`.
    pub const NEVER_QUEUED: Self = Self(1 << 27);
    /// Only starts work of the control thread, so a transaction may queue it.
    pub const BEGINS_LATER: Self = Self(1 << 28);
    /// Changes nothing that the other commands of a transaction can see.
    pub const NO_EFFECT: Self = Self(1 << 29);
    /// Need not wait for the replies to earlier requests, like the commands on the connection itself.
    pub const OVERTAKES: Self = Self(1 << 30);
    /// Uses the counters of all shards, which must publish them first.
    pub const COUNTERS: Self = Self(1 << 31);
    /// Waits until replicas have the connection's writes.
    pub const AWAITS_REPLICAS: Self = Self(1 << 32);
    /// Is no write, but `CLIENT PAUSE WRITE` holds it up, as in Redis.
    pub const MAY_REPLICATE: Self = Self(1 << 33);
    /// Runs during `CLIENT PAUSE ALL`.
    pub const IGNORES_PAUSE: Self = Self(1 << 34);
    /// Changes which slots the node that gets it has.
    pub const CHANGES_SLOTS: Self = Self(1 << 35);
    /// The client's node adds the client's address to the arguments.
    pub const TAKES_ADDRESS: Self = Self(1 << 36);

    const NAMES: [(Self, &'static str); 18] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::NO_ASYNC_LOADING, "no_async_loading"),
        (Self::STALE, "stale"),
        (Self::ASKING, "asking"),
        (Self::FAST, "fast"),
        (Self::NOAUTH, "no_auth"),
        (Self::NO_MULTI, "no_multi"),
        (Self::SKIP_MONITOR, "skip_monitor"),
        (Self::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Self::SKIP_SLOWLOG, "skip_slowlog"),
        (Self::ALLOW_BUSY, "allow_busy"),
    ];

    /// Whether all of `other` are in the set.
    #[inline]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names that `COMMAND` shows.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |&(flag, _)| self.contains(flag)).map(|(_, name)| name)
    }

    /// The ACL categories that follow from the flags. Source: `setImplicitACLCategories` of Redis' `server.c`.
    pub fn acl_categories(self) -> impl Iterator<Item = &'static str> {
        let admin = self.contains(Self::ADMIN) || self.contains(Self::ADMIN_CATEGORY);
        [
            (self.contains(Self::WRITE), "@write"),
            (self.contains(Self::READONLY), "@read"),
            (admin, "@admin"),
            (admin || self.contains(Self::DANGEROUS), "@dangerous"),
            (self.contains(Self::PUBSUB), "@pubsub"),
            (self.contains(Self::FAST), "@fast"),
            (!self.contains(Self::FAST), "@slow"),
            (self.contains(Self::BLOCKING), "@blocking"),
        ]
        .into_iter()
        .filter_map(|(is_in, name)| is_in.then_some(name))
    }

    /// The union of `list`, for the rows of the table: `|` cannot be used in constants.
    pub(super) const fn all_of(list: &[Self]) -> Self {
        let mut bits = 0;
        let mut i = 0;
        while i < list.len() {
            bits |= list[i].0;
            i += 1;
        }
        Self(bits)
    }
}

// The combinations that the rows of several groups use.
pub(super) const ALWAYS: &[Flags] = &[Flags::LOADING, Flags::STALE];
pub(super) const FAST_GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM, Flags::FAST];
pub(super) const FAST_READ: &[Flags] = &[Flags::READONLY, Flags::FAST];
pub(super) const FAST_WRITE: &[Flags] = &[Flags::WRITE, Flags::FAST];
pub(super) const GROWING: &[Flags] = &[Flags::WRITE, Flags::DENYOOM];
pub(super) const NOSCRIPT_ALWAYS: &[Flags] = &[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE];
pub(super) const READ: &[Flags] = &[Flags::READONLY];
pub(super) const WRITE: &[Flags] = &[Flags::WRITE];

impl BitOr for Flags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Debug for Flags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}
