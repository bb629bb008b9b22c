//! `CAROUSEL SETTINGS`: the changes of settings that outlive a restart.

use carousel_protocol::resp::Argv;
use carousel_protocol::text::printable;
use carousel_settings::scope::{Reach, is_storable};
use carousel_settings::{Settings, SettingsChange};

/// What `CAROUSEL SETTINGS` asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SettingsRequest {
    /// No arguments.
    List,
    /// `SET name value...`
    Set(SettingsChange),
    /// `UNSET name...`, with the present names.
    Unset(Vec<String>),
}

impl SettingsRequest {
    /// # Errors
    /// The text of an error reply.
    pub(super) fn parse(argv: Argv<'_>) -> Result<Self, String> {
        let is = |verb: &str| argv.len() > 3 && argv.get(2).eq_ignore_ascii_case(verb.as_bytes());
        if argv.len() == 2 {
            Ok(Self::List)
        } else if is("SET") && !argv.len().is_multiple_of(2) {
            let change = SettingsChange::read(argv.skip(1))?;
            match change.0.iter().find(|(name, _)| !is_storable(name)) {
                Some((name, _)) => Err(format!("ERR '{name}' is not a cluster-wide setting")),
                None => Ok(Self::Set(change)),
            }
        } else if is("UNSET") {
            argv.skip(3).iter().map(name_to_unset).collect::<Result<_, _>>().map(Self::Unset)
        } else {
            Err("ERR syntax error".into())
        }
    }
}

fn name_to_unset(given: &[u8]) -> Result<String, String> {
    match Settings::live_name(&String::from_utf8_lossy(given)) {
        None => Err(format!("ERR '{}' is not a cluster-wide setting", printable(given))),
        // Each node would go back to its own line.
        Some(name)
            if Reach::of(name) == Some(Reach::Uniform) && name != carousel_settings::scope::APPENDFSYNC =>
        {
            Err(format!("ERR {name} cannot be unset. Set it to another value instead"))
        }
        Some(name) => Ok(name.into()),
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::Database;
    use carousel_shard::command::OwnedCommand;

    use super::*;

    fn parse(line: &str) -> Result<SettingsRequest, String> {
        let words: Vec<_> =
            ["CAROUSEL", "SETTINGS"].into_iter().chain(line.split(' ')).map(str::as_bytes).collect();
        SettingsRequest::parse(OwnedCommand::command(Database::MAIN, &words).argv())
    }

    #[test]
    fn only_settings_that_can_be_stored_are_taken() {
        assert_eq!(
            parse("set timeout 7"),
            Ok(SettingsRequest::Set(SettingsChange(vec![("timeout".into(), "7".into())])))
        );
        assert_eq!(
            parse("UNSET LUA-TIME-LIMIT"),
            Ok(SettingsRequest::Unset(vec!["busy-reply-threshold".into()]))
        );
        for line in [
            "SET",
            "SET busy-timeout",
            "SET port 1",
            "UNSET lfu-x",
            "UNSET compress-values",
            "UNSET requirepass",
            "GET x",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
