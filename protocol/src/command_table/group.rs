//! The groups of commands, as a type.

use super::CommandSpec;

macro_rules! groups {
    ($($variant:ident $name:literal)*) => {
        /// What a command is about. [`CommandSpec::group`](field@super::CommandSpec::group) has its name.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum Group {
            $(#[doc = concat!("`", $name, "`")] $variant,)*
        }

        const NAMES: &[(Group, &str)] = &[$((Group::$variant, $name)),*];
    };
}

groups! {
    Bloom "bf"
    Bitmap "bitmap"
    Cuckoo "cf"
    Cluster "cluster"
    CountMin "cms"
    Connection "connection"
    Coordination "coordination"
    Generic "generic"
    Geo "geo"
    Hash "hash"
    HyperLogLog "hyperloglog"
    Json "json"
    List "list"
    PubSub "pubsub"
    Scripting "scripting"
    Search "search"
    Server "server"
    Set "set"
    SortedSet "sorted-set"
    Stream "stream"
    String "string"
    TDigest "tdigest"
    TopK "topk"
    Transactions "transactions"
}

impl Group {
    /// The group of that name. A row of the table with an unknown group does not compile.
    pub(super) const fn named(name: &str) -> Self {
        let mut index = 0;
        while index < NAMES.len() {
            if NAMES[index].1.eq_ignore_ascii_case(name) {
                return NAMES[index].0;
            }
            index += 1;
        }
        panic!("a row names its group with `.group(...)`")
    }
}

impl CommandSpec {
    /// The command's group.
    #[inline]
    pub const fn group_id(&self) -> Group {
        self.group_id
    }
}
