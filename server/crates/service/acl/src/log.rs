//! `ACL LOG`: the latest denied commands and failed authentications of this node.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Equal events count as one entry while they are less than this apart.
const GROUP_MS: u64 = 60_000;
/// How many of the newest entries are searched for an equal one.
const GROUP_ENTRIES: usize = 10;
/// Longer names are cut.
const NAME_BYTES_MAX: usize = 1024;

/// What was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    Command,
    Key,
    Channel,
    Database,
    Auth,
    /// A client's certificate names no enabled user.
    Certificate,
}

/// Where the command ran.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Context {
    TopLevel,
    Multi,
    Script,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
            Self::Auth => "auth",
            Self::Certificate => "tls-cert",
        }
    }
}

impl Context {
    pub fn name(self) -> &'static str {
        match self {
            Self::TopLevel => "toplevel",
            Self::Multi => "multi",
            Self::Script => "lua",
        }
    }
}

/// One refusal.
#[derive(Clone, PartialEq, Eq)]
pub struct Event {
    pub reason: Reason,
    pub context: Context,
    /// The command, key, channel or database.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
}

#[derive(Clone)]
pub struct Entry {
    pub event: Event,
    pub id: u64,
    pub count: u64,
    /// The latest client, as in `CLIENT LIST`.
    pub client: String,
    pub created_unix_ms: u64,
    pub updated_unix_ms: u64,
}

#[derive(Default)]
pub struct DenialLog(Mutex<State>);

#[derive(Default)]
struct State {
    /// Newest first.
    entries: VecDeque<Entry>,
    next_id: u64,
    /// By reason.
    counts: [u64; 6],
}

impl DenialLog {
    pub fn add(&self, mut event: Event, client: String, unix_ms: u64, entries_max: usize) {
        for name in [&mut event.object, &mut event.user] {
            name.truncate(NAME_BYTES_MAX);
            name.shrink_to_fit();
        }
        let state = &mut *self.0.lock();
        state.counts[event.reason as usize] += 1;
        let is_equal = |old: &Entry| old.event == event && unix_ms.abs_diff(old.updated_unix_ms) < GROUP_MS;
        let equal = state.entries.iter().take(GROUP_ENTRIES).position(is_equal);
        let entry = match equal.and_then(|at| state.entries.remove(at)) {
            Some(old) => Entry { count: old.count + 1, client, updated_unix_ms: unix_ms, ..old },
            None => {
                let id = state.next_id;
                state.next_id += 1;
                Entry { event, id, count: 1, client, created_unix_ms: unix_ms, updated_unix_ms: unix_ms }
            }
        };
        state.entries.push_front(entry);
        state.entries.truncate(entries_max);
    }

    pub fn newest(&self, count: usize) -> Vec<Entry> {
        self.0.lock().entries.iter().take(count).cloned().collect()
    }

    pub fn clear(&self) {
        self.0.lock().entries.clear();
    }

    /// The refusals since the start or `CONFIG RESETSTAT`.
    pub fn count(&self, reason: Reason) -> u64 {
        self.0.lock().counts[reason as usize]
    }

    pub fn reset_counts(&self) {
        self.0.lock().counts = [0; 6];
    }
}
