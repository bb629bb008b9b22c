//! `server-scope`, and which settings a cluster can share under it.

use super::{Settings, SettingsChange, foreign, password};

pub const SERVER_SCOPE: &str = "server-scope";
pub const COMPRESS_VALUES: &str = "compress-values";
pub const LIST_COMPRESS_DEPTH: &str = "list-compress-depth";
/// The settings on which it may depend that the data fits. They outlast a restart, and a cluster stores them.
pub const COMPRESSION_SETTINGS: [&str; 2] = [COMPRESS_VALUES, LIST_COMPRESS_DEPTH];
pub const APPENDFSYNC: &str = "appendfsync";
pub const LOCAL_READS: &str = "local-reads";
pub const REQUIREPASS: &str = "requirepass";

/// Whether the config group may store this live setting for all nodes. The others are secrets, or describe one node's
/// addresses and files.
pub fn is_sharable(name: &str) -> bool {
    const OWN_WORDS: [&str; 8] = ["port", "bind", "announce", "tls", "file", "zone", "rdma", "appendonly"];
    !foreign::is_secret(name.as_bytes()) && !name.split('-').any(|word| OWN_WORDS.contains(&word))
}

impl Settings {
    pub fn set_password(&mut self, bytes: &[u8]) {
        self.requirepass = password::to_text(bytes);
    }
}

impl SettingsChange {
    /// The value that it gives to the setting with this present name.
    pub fn value_of(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(given, _)| Settings::live_name(given) == Some(name)).map(|(_, value)| &**value)
    }

    /// The first of the [`COMPRESSION_SETTINGS`] that it names.
    pub fn compression_setting(&self) -> Option<&'static str> {
        COMPRESSION_SETTINGS.into_iter().find(|name| self.value_of(name).is_some())
    }

    /// Whether it has `server-scope cluster`.
    pub fn widens_scope(&self) -> bool {
        self.value_of(SERVER_SCOPE).is_some_and(|value| value.eq_ignore_ascii_case("cluster"))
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
