//! Value types beyond those of Redis' core: JSON and the probabilistic ones. `CONTRIBUTING.md` shows how to add one.
//!
//! Such a value is one run of bytes, which is the same in memory, in the log and on every copy. A command reads the bytes
//! and returns a new value or [edits](Edits) of it. So the store, replication, moves and backups need not know the type.

mod bloom;
mod call;
mod count_min;
mod cuckoo;
mod draft;
mod edits;
mod filter;
pub mod json;
mod t_digest;
#[cfg(test)]
mod tests;
mod top_k;

use std::borrow::Cow;

use carousel_protocol::command_table::{CommandId, Group};

pub use self::call::{Call, Error, Held, Write};
pub use self::edits::{Edits, EditsBuf};

/// All types.
pub static TYPES: [&dyn ValueType; 6] =
    [&json::Json, &bloom::Bloom, &cuckoo::Cuckoo, &count_min::CountMin, &top_k::TopK, &t_digest::TDigest];

/// The names and versions of Redis' modules whose commands exist here. Client libraries look for them.
pub const MODULES: [(&str, u32); 3] = [("ReJSON", 20_800), ("bf", 20_800), ("search", 21_000)];

/// The names of a type.
pub struct Names {
    /// The first byte of a stored value. It is part of the disk format, and at least 16.
    pub kind: u8,
    /// As `TYPE` says it.
    pub name: &'static str,
    /// The group of its commands in the command table.
    pub group: Group,
    /// The module type and the version of its RDB form.
    pub rdb: (&'static [u8; 9], u16),
}

/// A value type. Its memory, digest and copies are those of its bytes.
pub trait ValueType: Sync {
    /// How it is named and numbered.
    fn names(&self) -> &'static Names;

    /// Whether the commands can work on these bytes. Bytes from outside the process are checked with this.
    fn is_valid(&self, bytes: &[u8]) -> bool;

    /// Executes a command of its group. After an error nothing is changed.
    ///
    /// # Errors
    /// The reply.
    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error>;

    /// Whether Redis reads the RDB form, which is then text. `export` and `import` leave other types out.
    fn is_portable(&self) -> bool {
        false
    }

    /// The one string of the RDB form.
    fn save<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        bytes.into()
    }

    /// The reverse of [`Self::save`]. `None` if the string is damaged.
    fn load<'a>(&self, saved: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        self.is_valid(saved).then(|| saved.into())
    }
}

/// The type whose values begin with this byte.
#[inline]
pub fn type_of_kind(kind: u8) -> Option<&'static dyn ValueType> {
    TYPES.iter().copied().find(|one| one.names().kind == kind)
}

/// The type that has the commands of this group.
pub fn type_of_group(group: Group) -> Option<&'static dyn ValueType> {
    TYPES.iter().copied().find(|one| one.names().group == group)
}
