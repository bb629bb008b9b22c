//! The setting `maxmemory-clients`.
//!
//! It takes any text, so that files which earlier versions accepted still start a node. A malformed value gets a warning.

use carousel_protocol::size::parse_memory;

use super::Settings;

pub(super) const NAME: &str = "maxmemory-clients";

/// As in Redis, a lower limit counts as this one, so that a client can still correct it.
const BYTES_MIN: u64 = 128 * 1024;

impl Settings {
    /// The most bytes that the buffers of all clients may hold; `None` for no limit.
    pub fn clients_bytes_max(&self) -> Option<usize> {
        parse(self).filter(|bytes| *bytes > 0).map(|bytes| bytes.max(BYTES_MIN) as usize)
    }
}

fn parse(settings: &Settings) -> Option<u64> {
    match settings.maxmemory_clients.strip_suffix('%') {
        Some(percent) => {
            Some(settings.maxmemory / 100 * percent.parse::<u64>().ok().filter(|percent| *percent <= 100)?)
        }
        None => parse_memory(&settings.maxmemory_clients),
    }
}

pub(super) fn warning(settings: &Settings) -> Option<String> {
    let value = &settings.maxmemory_clients;
    let why = match parse(settings) {
        None => "it must be a memory value or a percentage up to 100%",
        Some(0) if value.ends_with('%') && value != "0%" => "a percentage needs maxmemory",
        Some(_) => return None,
    };
    Some(format!("{NAME} {value}: has no effect, {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_sets_a_limit_or_gets_a_warning() {
        for (text, maxmemory, limit, warns) in [
            ("0", 0, None, false),
            ("2mb", 0, Some(2 << 20), false),
            ("1", 0, Some(128 << 10), false),
            ("5%", 100_000_000, Some(5_000_000), false),
            ("5%", 0, None, true),
            ("101%", 100_000_000, None, true),
            ("lots", 0, None, true),
        ] {
            let mut settings = Settings { maxmemory, ..Settings::default() };
            assert_eq!(settings.set_live(NAME, text).as_deref(), Ok(text));
            assert_eq!(
                (settings.clients_bytes_max(), warning(&settings).is_some()),
                (limit, warns),
                "{text}"
            );
        }
    }
}
