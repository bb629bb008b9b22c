//! Whether a follower's search indexes have all documents.

use anyhow::{Result, bail};
use carousel_client::Reply;
use carousel_protocol::admin::StoredIndex;
use serde::{Deserialize, Serialize};

use super::{Finding, in_time};
use crate::connect::ask::Target;
use crate::connect::code::Code;
use crate::connect::wire::{Wire, info_field};
use crate::data::import::index_property;

/// How the search modules say that an index does not exist, in lower case.
const NO_SUCH_INDEX: [&str; 3] = ["unknown index", "no such index", "not found"];

/// An index of the cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct IndexSize {
    name: String,
    /// The error says why the cluster has not told.
    documents: Result<u64, String>,
}

/// The arguments of `FT.CREATE` without the option `SKIPINITIALSCAN`.
///
/// A follower gets an index after its keys. With the option, it would leave out the keys that the cluster has indexed.
pub fn arguments_with_scan(index: &StoredIndex) -> Vec<&[u8]> {
    let mut kept = Vec::new();
    let mut rest = &index.arguments[..];
    while let [option, values @ ..] = rest {
        let value_count = match option.to_ascii_uppercase().as_str() {
            "SCHEMA" => values.len(),
            "PREFIX" | "STOPWORDS" => 1 + values.first().and_then(|count| count.parse().ok()).unwrap_or(0),
            "ON" | "FILTER" | "LANGUAGE" | "SCORE" => 1,
            _ => 0,
        };
        let (words, later) = rest.split_at(1 + value_count.min(values.len()));
        if !option.eq_ignore_ascii_case("SKIPINITIALSCAN") {
            kept.extend(words.iter().map(String::as_bytes));
        }
        rest = later;
    }
    kept
}

/// Asks the first of the cluster's nodes that answers.
pub(super) async fn sizes(nodes: &[Target], names: Vec<String>) -> Vec<IndexSize> {
    if names.is_empty() {
        return Vec::new();
    }
    let ask = async {
        for node in nodes {
            let Ok(mut wire) = Wire::connect(node).await else { continue };
            let mut counts = Vec::new();
            for name in &names {
                counts.push(documents(&wire.call(&[b"FT.INFO", name.as_bytes()]).await?));
            }
            return Ok(counts);
        }
        bail!("no node answers")
    };
    let counts = in_time(ask).await.unwrap_or_else(|error| vec![Err(format!("{error:#}")); names.len()]);
    names.into_iter().zip(counts).map(|(name, documents)| IndexSize { name, documents }).collect()
}

/// What a follower must have at a moment between two readings. A size that has changed may have been lower meanwhile.
pub(super) fn least_sizes(before: &[IndexSize], after: Vec<IndexSize>, keys_left_out: u64) -> Vec<IndexSize> {
    let least = |IndexSize { name, documents }| {
        let earlier = before.iter().find(|index| index.name == name)?.documents.clone();
        let documents = earlier.and_then(|first| {
            documents.map(|second| first.min(second).saturating_sub(first.abs_diff(second) + keys_left_out))
        });
        Some(IndexSize { name, documents })
    };
    after.into_iter().filter_map(least).collect()
}

/// Checks one follower, which consists of these servers.
pub(super) async fn check(servers: &[Target], indexes: &[IndexSize]) -> Result<Vec<Finding>> {
    let mut infos = vec![Vec::new(); indexes.len()];
    let mut is_valkey = false;
    for server in servers {
        let mut wire = Wire::connect(server).await?;
        is_valkey |= info_field(&wire.call(&[b"INFO", b"server"]).await?, "valkey_version").is_some();
        for (index, infos) in indexes.iter().zip(&mut infos) {
            match wire.call(&[b"FT.INFO", index.name.as_bytes()]).await? {
                Reply::Error(text) if matches!(Code::of(&text), Code::Loading | Code::Busy) => bail!(text),
                info => infos.push(info),
            }
        }
    }
    Ok(indexes.iter().zip(infos).filter_map(|(index, infos)| judge(index, &infos, is_valkey)).collect())
}

/// `infos` has each server's reply to `FT.INFO`.
fn judge(index: &IndexSize, infos: &[Reply], is_valkey: bool) -> Option<Finding> {
    const CURE: &str = "Restart the bridge, which builds the index again";
    let what = format!("the search index \"{}\"", index.name);
    let unchecked = |place: &str, why: &str| {
        Some(Finding::warning(
            &what,
            format!("may lack documents of {what}, because FT.INFO fails {place}: {why}"),
        ))
    };
    if infos.iter().any(is_missing) {
        return Some(Finding::obstacle(&what, format!("lacks {what}. {CURE}")));
    }
    if infos.iter().any(is_building) {
        return Some(Finding::obstacle(
            &what,
            format!("is still indexing the keys of {what}. Wait until it is complete"),
        ));
    }
    let held: u64 = match infos.iter().map(documents).collect::<Result<Vec<_>, _>>() {
        // In a cluster, Valkey counts the documents of one node, and Redis those of all.
        Ok(counts) if is_valkey => counts.iter().sum(),
        Ok(counts) => counts.into_iter().max()?,
        Err(why) => return unchecked("there", &why),
    };
    match &index.documents {
        Ok(wanted) if held >= *wanted => None,
        Ok(wanted) => Some(Finding::obstacle(
            &what,
            format!(
                "has only {held} of {wanted} documents in {what}. It has failed to index keys (see its FT.INFO), or \
                 has skipped them (SKIPINITIALSCAN). {CURE}"
            ),
        )),
        Err(why) => unchecked("in the cluster", why),
    }
}

fn is_missing(info: &Reply) -> bool {
    info.as_error().is_some_and(|text| NO_SUCH_INDEX.iter().any(|words| text.to_lowercase().contains(words)))
}

/// Redis has the first field, and Valkey the second.
fn is_building(info: &Reply) -> bool {
    ["indexing", "backfill_in_progress"].iter().any(|field| number(info, field).is_some_and(|flag| flag > 0))
}

fn documents(info: &Reply) -> Result<u64, String> {
    number(info, "num_docs").ok_or_else(|| info.as_error().unwrap_or("the reply has no num_docs").to_owned())
}

fn number(info: &Reply, field: &str) -> Option<u64> {
    index_property(info, field)?.as_integer()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(documents: u64) -> IndexSize {
        IndexSize { name: "i".to_owned(), documents: Ok(documents) }
    }

    #[test]
    fn only_the_option_is_removed_and_no_value_with_its_name() {
        for (given, sent) in [
            ("ON HASH skipInitialScan SCHEMA t TAG", "ON HASH SCHEMA t TAG"),
            (
                "PREFIX 2 SCHEMA SKIPINITIALSCAN SKIPINITIALSCAN SCHEMA t TAG",
                "PREFIX 2 SCHEMA SKIPINITIALSCAN SCHEMA t TAG",
            ),
            (
                "STOPWORDS 0 SKIPINITIALSCAN SCHEMA SKIPINITIALSCAN TAG",
                "STOPWORDS 0 SCHEMA SKIPINITIALSCAN TAG",
            ),
        ] {
            let index = StoredIndex::new(0, "i".to_owned(), given.split(' ').map(String::from).collect());
            assert_eq!(arguments_with_scan(&index).join(&b' '), sent.as_bytes(), "{given}");
        }
    }

    #[test]
    fn changes_and_keys_that_are_left_out_lower_the_expected_size() {
        for (before, after, left_out, least) in
            [(50, 50, 0, 50), (50, 53, 0, 47), (53, 50, 2, 45), (9, 0, 0, 0)]
        {
            assert_eq!(least_sizes(&[size(before)], vec![size(after)], left_out)[0].documents, Ok(least));
        }
        assert!(least_sizes(&[], vec![size(1)], 0).is_empty());
    }

    #[test]
    fn a_missing_index_is_an_obstacle_and_a_hidden_one_a_warning() {
        for (error, is_obstacle) in [
            ("Unknown index name", true),
            ("i: no such index", true),
            ("Index with name 'i' not found", true),
            ("NOPERM User u has no permissions to run the 'FT.INFO' command", false),
            ("ERR unknown command 'FT.INFO'", false),
        ] {
            let finding = judge(&size(0), &[Reply::Error(error.to_owned())], false).unwrap();
            assert_eq!(finding.is_obstacle(), is_obstacle, "{error}");
        }
    }

    #[test]
    fn the_counts_of_a_cluster_are_added_only_for_valkey() {
        let infos = vec![Reply::Array(vec![Reply::Bulk("num_docs".into()), Reply::Bulk("5".into())]); 2];
        assert!(judge(&size(10), &infos, true).is_none());
        assert!(judge(&size(10), &infos, false).is_some_and(|finding| finding.is_obstacle()));
    }
}
