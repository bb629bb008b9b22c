//! What a node's files and flags say of the settings that can be stored.

use std::collections::{BTreeMap, BTreeSet};

use crate::scope::{COMPRESS_VALUES, LIST_COMPRESS_DEPTH, REQUIREPASS, is_storable};
use crate::{Settings, table};

/// The lines that this process has read.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    /// In the form in which they are stored, by name.
    pub(super) values: BTreeMap<String, String>,
    /// The names whose last line is a flag or in an included file, which `CONFIG REWRITE` does not change.
    pub(super) outside_main_file: BTreeSet<String>,
    has_no_log: bool,
    /// The process has restarted itself, with copies of the files as its first run has read them.
    pub is_repeated: bool,
}

impl Lines {
    /// `named` has the settings that were given, each with whether its last line is in the main file.
    pub(crate) fn new(settings: &Settings, named: &BTreeMap<&'static str, bool>) -> Self {
        let mut lines = Self { has_no_log: !settings.appendonly, ..Self::default() };
        for (&name, &is_in_main_file) in named.iter().filter(|(name, _)| is_storable(name)) {
            lines.values.insert(name.into(), settings.stored_value(name).expect("it is a setting"));
            if !is_in_main_file {
                lines.outside_main_file.insert(name.into());
            }
        }
        lines
    }

    /// The value of a setting without a line.
    pub(super) fn default_of(&self, name: &str) -> String {
        let defaults = Settings { save: table::default_save(!self.has_no_log), ..Settings::default() };
        defaults.stored_value(name).unwrap_or_default()
    }

    /// Whether a line with this value protects data, so that it stays in force when it is removed.
    pub(super) fn protects(&self, name: &str, value: &str) -> bool {
        let is_protective = match name {
            // The data may fit only while it is compressed.
            REQUIREPASS | COMPRESS_VALUES | LIST_COMPRESS_DEPTH => true,
            "save" | "shutdown-on-sigterm" | "shutdown-on-sigint" => self.has_no_log,
            _ => false,
        };
        is_protective && !value.is_empty() && value != self.default_of(name)
    }
}
