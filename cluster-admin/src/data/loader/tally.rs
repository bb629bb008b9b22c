//! What has been written so far.

use std::fmt;

use carousel_protocol::text::printable;
use serde::{Deserialize, Serialize};

use crate::human;

/// So many refused keys are named. The others are only counted.
const NAMED_MAX: usize = 1000;

/// Longer keys are shortened in messages.
const KEY_SHOWN_BYTES_MAX: usize = 200;

/// Counts of a load.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Tally {
    /// Keys that the target has acknowledged.
    #[serde(rename = "keys_written")]
    pub written: u64,
    /// Keys that were left out because they had expired.
    #[serde(rename = "keys_expired")]
    pub expired: u64,
    /// Keys that the target cannot hold.
    #[serde(rename = "keys_refused")]
    pub refused: u64,
    /// Written keys that the target has taken only beyond its memory limit.
    #[serde(skip)]
    pub overfilled: u64,
    /// Function libraries that were loaded.
    pub libraries: u64,
    /// Bytes of the requests that wrote the keys.
    pub bytes: u64,
    /// The first of the refused keys.
    #[serde(rename = "refused")]
    pub refusals: Vec<Refusal>,
    /// Keys that have been read, and wait for the target's answer.
    #[serde(skip)]
    pub(super) in_flight: u64,
}

/// A key and what is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Its database.
    pub database: u64,
    /// Its name, with bytes that are not printable escaped.
    pub key: String,
    /// What is wrong.
    pub reason: String,
}

impl Refusal {
    /// Names `key`.
    pub fn new(database: u64, key: &[u8], reason: &str) -> Self {
        let shown = &key[..key.len().min(KEY_SHOWN_BYTES_MAX)];
        let mut text = printable(shown);
        if shown.len() < key.len() {
            text.push_str("...");
        }
        Self { database, key: text, reason: reason.to_owned() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key \"{}\" in database {}: {}", self.key, self.database, self.reason)
    }
}

impl Tally {
    pub fn refuse(&mut self, database: u64, key: &[u8], reason: &str) {
        if self.refusals.len() < NAMED_MAX {
            let refusal = Refusal::new(database, key, reason);
            // A live import meets a key again whenever it changes.
            if key.len() <= KEY_SHOWN_BYTES_MAX && self.refusals.contains(&refusal) {
                return;
            }
            self.refusals.push(refusal);
        }
        self.refused += 1;
    }

    /// How far a load is, if it has read this fraction of its source. Reading runs ahead of writing.
    pub fn fraction_written(&self, fraction_read: f64) -> f64 {
        let answered = self.written + self.expired + self.refused;
        match self.in_flight {
            0 => fraction_read,
            in_flight => fraction_read * answered as f64 / (answered + in_flight) as f64,
        }
    }

    /// What was already written, for an error message.
    pub fn statement(&self) -> String {
        let keys = human::plural(self.written, "key");
        match (self.written, self.libraries) {
            (0, 0) => "no key was written to the target".to_owned(),
            (1, 0) => "1 key was already written to the target".to_owned(),
            (_, 0) => format!("{keys} were already written to the target"),
            (_, 1) => format!("{keys} and 1 function library were already written to the target"),
            (_, count) => format!("{keys} and {count} function libraries were already written to the target"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_are_only_read_are_no_progress() {
        let fraction =
            |written, in_flight| Tally { written, in_flight, ..Tally::default() }.fraction_written(1.0);
        assert_eq!([fraction(0, 40), fraction(10, 30), fraction(40, 0)], [0.0, 0.25, 1.0]);
    }
}
