//! Which nodes a change of a setting reaches.

use super::{Settings, SettingsChange, foreign};

pub const SERVER_SCOPE: &str = "server-scope";
pub const COMPRESS_VALUES: &str = "compress-values";
pub const LIST_COMPRESS_DEPTH: &str = "list-compress-depth";
pub const APPENDFSYNC: &str = "appendfsync";
pub const LOCAL_READS: &str = "local-reads";
pub const REQUIREPASS: &str = "requirepass";
pub const MAXMEMORY: &str = "maxmemory";

/// Which nodes a change of a live setting reaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// The setting describes one node's addresses, files or credentials. Only that node's file keeps it.
    Node,
    /// The cluster stores the setting. `CONFIG SET` on a port that stands for one node overrides it there, until a restart.
    Cluster,
    /// The cluster stores the setting, on whichever port it is changed.
    Uniform,
}

impl Reach {
    /// `None` for a name that is no live setting's.
    pub fn of(name: &str) -> Option<Self> {
        const OWN_WORDS: [&str; 9] =
            ["port", "bind", "announce", "endpoint", "tls", "file", "zone", "rdma", "appendonly"];
        Some(match Settings::live_name(name)? {
            REQUIREPASS | APPENDFSYNC | COMPRESS_VALUES | LIST_COMPRESS_DEPTH | LOCAL_READS
            | SERVER_SCOPE => Self::Uniform,
            name if foreign::is_secret(name.as_bytes()) => Self::Node,
            name if name.split('-').any(|word| OWN_WORDS.contains(&word)) => Self::Node,
            _ => Self::Cluster,
        })
    }
}

/// Whether a change of this setting can be stored.
pub fn is_storable(name: &str) -> bool {
    Reach::of(name).is_some_and(|reach| reach != Reach::Node)
}

impl SettingsChange {
    /// The value that it gives to the setting with this present name.
    pub fn value_of(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(given, _)| Settings::live_name(given) == Some(name)).map(|(_, value)| &**value)
    }

    /// The first of its settings that has this reach.
    pub fn first_with(&self, reach: Reach) -> Option<&str> {
        self.0.iter().map(|(name, _)| name.as_str()).find(|name| Reach::of(name) == Some(reach))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(compress_values: &str, depth: &str) -> Settings {
        let mut settings = Settings::default();
        settings.set_live(COMPRESS_VALUES, compress_values).unwrap();
        settings.set_live(LIST_COMPRESS_DEPTH, depth).unwrap();
        settings
    }

    #[test]
    fn a_change_ends_compression_if_it_leaves_more_of_a_list_plain() {
        let ended = |before: Settings, after: Settings| after.compression_ended_since(&before);
        assert_eq!(ended(settings("no", "1"), settings("no", "0")), Some(LIST_COMPRESS_DEPTH));
        assert_eq!(ended(settings("yes", "1"), settings("no", "1")), Some(COMPRESS_VALUES));
        assert_eq!(ended(settings("yes", "3"), settings("yes", "0")), None);
        assert_eq!(ended(settings("no", "2"), settings("yes", "0")), None);
        assert_eq!(ended(settings("no", "0"), settings("no", "5")), None);
        assert_eq!(ended(settings("no", "1"), settings("no", "5")), Some(LIST_COMPRESS_DEPTH));
        assert_eq!(ended(settings("yes", "0"), settings("yes", "128")), Some(LIST_COMPRESS_DEPTH));
    }

    #[test]
    fn every_depth_of_redis_is_accepted() {
        let mut deep = settings("no", "2147483647");
        assert_eq!(deep.packing().list_compress_depth, 128);
        assert!(deep.takes_work_after(&Settings::default()));
        assert!(["-1", "2147483648"].iter().all(|depth| deep.set_live(LIST_COMPRESS_DEPTH, depth).is_err()));
    }
}
