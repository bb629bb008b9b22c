//! `CAROUSEL SETTINGS`: the settings that the config group stores for all nodes.

use carousel_cluster::config::SettingEdits;
use carousel_settings::Settings;
use carousel_settings::scope::{
    COMPRESS_VALUES, LIST_COMPRESS_DEPTH, LOCAL_READS, SERVER_SCOPE, is_sharable,
};

/// Reads the arguments: none, `SET name value...` or `UNSET name...`.
///
/// # Errors
/// The text of an error reply.
pub fn parse_setting_edits(words: &[impl AsRef<str>]) -> Result<SettingEdits, String> {
    let Some((verb, rest)) = words.split_first() else { return Ok(SettingEdits::new()) };
    let step = match verb.as_ref().to_ascii_uppercase().as_str() {
        "SET" if !rest.is_empty() && rest.len().is_multiple_of(2) => 2,
        "UNSET" if !rest.is_empty() => 1,
        _ => return Err("ERR syntax error".into()),
    };
    let mut settings = Settings::default();
    let edit = |words: &[_]| {
        let given = AsRef::<str>::as_ref(&words[0]);
        let name = Settings::live_name(given).filter(|name| is_sharable(name));
        let name = name.ok_or_else(|| format!("ERR '{given}' is not a cluster-wide setting"))?;
        if name == SERVER_SCOPE {
            return Err(
                "ERR change server-scope with 'cluster-admin config set server-scope node|cluster'".into()
            );
        }
        if [COMPRESS_VALUES, LOCAL_READS].contains(&name) && words.len() == 1 {
            return Err(format!("ERR {name} cannot be unset. To turn it off, set it to no"));
        }
        if name == LIST_COMPRESS_DEPTH && words.len() == 1 {
            return Err("ERR list-compress-depth cannot be unset. To turn it off, set it to 0".into());
        }
        let value =
            words.get(1).map(|value| settings.set_live(name, AsRef::<str>::as_ref(value))).transpose();
        Ok((name.to_owned(), value.map_err(|why| format!("ERR {name}: {why}"))?))
    };
    rest.chunks(step).map(edit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<SettingEdits, String> {
        parse_setting_edits(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[test]
    fn names_and_values_are_checked_and_stored_in_one_spelling() {
        let set = parse("set HASH-MAX-ZIPLIST-ENTRIES 7 proto-max-bulk-len 2mb").unwrap();
        let expected = [("hash-max-listpack-entries", "7"), ("proto-max-bulk-len", "2097152")];
        assert_eq!(set, expected.map(|(name, value)| (name.to_owned(), Some(value.to_owned()))).into());
        assert_eq!(parse("UNSET busy-timeout"), Ok([("busy-timeout".into(), None)].into()));
        for line in [
            "SET",
            "SET busy-timeout",
            "SET requirepass x",
            "SET busy-timeout soon",
            "UNSET lfu-x",
            "UNSET compress-values",
            "UNSET local-reads",
            "UNSET list-compress-depth",
            "GET x",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
