//! Rebuilds the arguments of `FT.CREATE` from the reply to `FT.INFO`. Pure.
//!
//! An option that is not known here is passed on. The target then refuses the index, instead of creating another one.

use carousel_client::Reply;

/// Properties that some versions report for every index, with their defaults.
const DEFAULTS: [(&str, &str); 4] = [
    ("indexes_all", "false"),
    ("language_field", "__language"),
    ("score_field", "__score"),
    ("payload_field", "__payload"),
];

/// The value of a name in a flat list of names and values.
pub fn property<'a>(list: &'a Reply, name: &str) -> Option<&'a Reply> {
    let pairs = list.as_array()?.as_chunks().0;
    pairs.iter().find(|[found, _]| found.as_str() == Some(name)).map(|[_, value]| value)
}

/// The arguments after the index's name. `None` if the reply has an unknown form.
pub(super) fn arguments(info: &Reply) -> Option<Vec<String>> {
    let mut out = Vec::new();
    for [name, value] in property(info, "index_definition")?.as_array()?.as_chunks().0 {
        match name.as_str()? {
            "key_type" => out.extend(["ON".into(), word(value)?]),
            "prefixes" => push_counted(&mut out, "PREFIX", words(value)?),
            name if DEFAULTS.contains(&(name, &word(value)?)) => {}
            name => out.extend([name.trim_start_matches("default_").to_uppercase(), word(value)?]),
        }
    }
    if let Some(options) = property(info, "index_options") {
        out.extend(words(options)?);
    }
    if let Some(stop_words) = property(info, "stopwords_list") {
        push_counted(&mut out, "STOPWORDS", words(stop_words)?);
    }
    out.push("SCHEMA".into());
    for attribute in property(info, "attributes")?.as_array()? {
        push_attribute(&mut out, &words(attribute)?)?;
    }
    Some(out)
}

fn push_attribute(out: &mut Vec<String>, words: &[String]) -> Option<()> {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let ["identifier", identifier, "attribute", name, "type", kind, ref options @ ..] = words[..] else {
        return None;
    };
    out.extend([identifier, "AS", name, kind].map(String::from));
    let mut rest = options;
    if kind == "VECTOR" {
        let ["algorithm", algorithm, after @ ..] = rest else { return None };
        rest = after;
        let mut parameters = Vec::new();
        // Only a flag, which has no value, follows the parameters.
        while let [name, value, after @ ..] = rest {
            parameters.extend([name.trim_start_matches("data_").to_uppercase(), (*value).to_owned()]);
            rest = after;
        }
        push_counted(out, algorithm, parameters);
    }
    out.extend(rest.iter().copied().map(String::from));
    Some(())
}

fn push_counted(out: &mut Vec<String>, name: &str, items: Vec<String>) {
    out.extend([name.to_owned(), items.len().to_string()]);
    out.extend(items);
}

fn word(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Integer(number) => Some(number.to_string()),
        text => text.as_str().map(String::from),
    }
}

fn words(list: &Reply) -> Option<Vec<String>> {
    list.as_array()?.iter().map(word).collect()
}
