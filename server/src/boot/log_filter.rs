//! Decides which lines are logged, from the setting `loglevel` or the environment variable `CAROUSEL_LOG`.

use carousel_settings::LogLevel;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// The filter of a level. Only `nothing` turns the audit log off.
pub fn of_level(level: LogLevel) -> String {
    let audit = if level == LogLevel::Warning { ",audit=info" } else { "" };
    // What the Raft library says about itself is for its own developers.
    format!("{},openraft=off{audit}", level.tracing_filter())
}

/// The filter that a text asks for: a level, also in the words of `loglevel`, or `module=level` and the like, with commas between.
///
/// # Errors
/// What is wrong with it. (The library would take a misspelt level for the name of a module, and log nothing of all others.)
pub fn of_text(text: &str) -> Result<String, String> {
    let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
    if let Some(at) = LogLevel::NAMES.iter().position(|name| *name == text && !is_level(name)) {
        return Ok(of_level(LogLevel::ALL[at]));
    }
    let words: Vec<_> = text.split(',').map(str::trim).collect();
    if let Some(word) = words.iter().find(|word| !is_level(word) && !word.contains(['=', '['])) {
        return Err(format!("'{word}' is no level; those are error, warn, info, debug, trace and off"));
    }
    let text = words.join(",");
    EnvFilter::try_new(&text).map(|_| text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_modules_are_taken_and_what_is_misspelt_is_not() {
        for (text, filter) in [
            ("debug", "debug"),
            ("verbose", "debug,openraft=off"),
            ("nothing", "off,openraft=off"),
            ("info, carousel_raft=debug", "info,carousel_raft=debug"),
            ("carousel_server::relay=debug", "carousel_server::relay=debug"),
        ] {
            assert_eq!(of_text(text).as_deref(), Ok(filter));
        }
        for text in ["inof", "info,verbos", "bogus==x"] {
            assert!(of_text(text).is_err(), "{text}");
        }
    }
}
