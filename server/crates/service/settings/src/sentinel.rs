//! The ports on which the node answers as a Redis Sentinel, and the names that it knows.

use carousel_protocol::Database;

use super::Settings;

const NAMES_MAX: usize = 1000;

/// A word of `sentinel-names`.
fn parse_name(word: &str) -> Option<(&str, u16)> {
    let (name, database) = word.split_once(':').unwrap_or((word, "0"));
    let database = Database::new(database.parse().ok()?)?.get();
    (!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic())).then_some((name, database))
}

pub(super) fn check_names(value: &str) -> Result<(), String> {
    let mut words = value.split([' ', ',']).filter(|word| !word.is_empty());
    if words.clone().count() > NAMES_MAX || words.any(|word| parse_name(word).is_none()) {
        return Err(format!("expected at most {NAMES_MAX} words of the form NAME or NAME:DATABASE"));
    }
    Ok(())
}

impl Settings {
    /// Each name, with its database.
    pub fn sentinel_names(&self) -> impl Iterator<Item = (&str, u16)> {
        self.sentinel_names.split([' ', ',']).filter_map(parse_name)
    }

    /// Checks that the TLS port has certificates.
    pub(super) fn check_sentinel_ports(&self) -> Result<(), String> {
        if self.sentinel_tls_port != 0 && self.tls.port == 0 {
            return Err("sentinel-tls-port needs tls-port and its certificates".into());
        }
        Ok(())
    }
}
