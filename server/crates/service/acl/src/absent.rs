//! The commands and categories of Redis, Valkey and their bundled modules that Carousel does not have.
//!
//! Users that come from there have rules about them. Such a rule is kept and has no effect, but a misspelt name is an error.

/// A prefix, and the names that follow it.
const NAMES: [(&str, &str); 15] = [
    ("", "commandlog hotkeys pfdebug pfselftest psync replconf sflush sync trimslots xidmprecord"),
    ("@", "array timeseries"),
    (
        "ar",
        "count del delrange get getrange grep info insert lastitems len mget mset next op ring scan seek set",
    ),
    ("v", "add card dim emb getattr info ismember links randmember range rem setattr sim"),
    ("client|", "capa import-source"),
    ("cluster|", "count-failure-reports failover flushslot migration syncslots"),
    ("commandlog|", "get help len reset"),
    ("ft.config|", "help"),
    ("hotkeys|", "get help reset start stop"),
    ("module|", "load loadex unload"),
    ("script|", "show"),
    ("bf.", "debug load"),
    ("cf.", "compact debug"),
    (
        "ts.",
        "add alter create createrule decrby del deleterule get incrby info madd mget mrange mrevrange queryindex range revrange",
    ),
    (
        "ft.",
        "add del dictadd dictdel dictdump drop explain explaincli get mget profile spellcheck sugadd sugdel \
         sugget suglen syndump synupdate",
    ),
];

/// Whether a rule's name, in lower case, is one of these. A command without subcommands may have a first argument.
pub(super) fn is_absent(name: &str) -> bool {
    let is_listed = |name: &str| {
        NAMES.iter().any(|(prefix, names)| {
            name.strip_prefix(prefix).is_some_and(|rest| names.split(' ').any(|known| known == rest))
        })
    };
    let has_subcommands = |name: &str| NAMES.iter().any(|(prefix, _)| prefix.strip_suffix('|') == Some(name));
    is_listed(name)
        || name.split_once('|').is_some_and(|(command, argument)| {
            is_listed(command)
                && !command.starts_with('@')
                && !has_subcommands(command)
                && !argument.is_empty()
        })
}

#[cfg(test)]
mod tests {
    use carousel_protocol::command_table::EntryId;

    use super::*;
    use crate::User;

    #[test]
    fn no_listed_name_is_ours() {
        assert_eq!(EntryId::all().map(EntryId::name).find(|name| is_absent(name)), None);
    }

    #[test]
    fn a_real_name_is_kept_and_grants_nothing_but_a_misspelt_one_is_refused() {
        let user = |rule: &str| User::new(false).with_rules([rule.as_bytes()], false);
        for rule in
            ["+psync", "+module|load", "-cluster|failover", "+ts.add", "+@timeseries", "+replconf|ack"]
        {
            let user = user(rule).unwrap();
            assert!(user.describe().ends_with(rule.as_bytes()), "{rule}");
            assert!(!user.selectors[0].allowed.contains(&true), "{rule}");
        }
        for rule in
            ["+psnyc", "+module|lst", "-cluster|failovr", "+ts.ad", "+@timeserie", "+ts.", "+replconf|a b"]
        {
            assert!(user(rule).is_err(), "{rule}");
        }
    }
}
