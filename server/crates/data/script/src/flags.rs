//! What a script or function declares about itself.

use std::ops::BitOr;

/// The flags of a shebang line or of `redis.register_function`. The host enforces them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

/// In the order of their bits.
const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// The script only reads.
    pub const NO_WRITES: Self = Self(1);
    /// The script may run and write above `maxmemory`.
    pub const ALLOW_OOM: Self = Self(1 << 1);
    /// The script must not run in a cluster.
    pub const NO_CLUSTER: Self = Self(1 << 3);

    /// The flag called `name`, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        NAMES.iter().position(|known| name.eq_ignore_ascii_case(known.as_bytes())).map(|bit| Self(1 << bit))
    }

    /// Whether all of `other` are set.
    #[inline]
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// The names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        NAMES.into_iter().enumerate().filter(move |(bit, _)| self.0 & (1 << bit) != 0).map(|(_, name)| name)
    }

    /// The stored form. The meaning of a bit never changes.
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// The inverse of [`Self::bits`].
    pub const fn from_bits(bits: u8) -> Self {
        Self(bits)
    }
}

impl BitOr for Flags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
