//! Puts the sizes and the uses of a database's prefixes into rows. A row is a first part, unless that is *divided* by second parts.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::keyspace::prefixes::{Known, PrefixSample, PrefixSize, Watched, first_part_of};
use carousel_protocol::prefixes::{Prefix, PrefixSummary, PrefixUses};

/// A summary has so many of the largest prefixes, and all that are used with others.
const LARGEST: usize = 32;

/// `wanted` are the prefixes of the request.
pub(super) fn summary_of(
    number: u16,
    sample: &PrefixSample,
    watched: Option<Watched>,
    wanted: &[String],
) -> PrefixSummary {
    let mut summary = PrefixSummary::default();
    summary.number = number;
    summary.sampled_keys = sample.sampled_keys;
    summary.is_estimate = sample.sampled_keys < sample.keys;
    summary.watched_s = watched.as_ref().map(|watched| watched.watched_ms / 1000);
    let watched = watched.unwrap_or_default();
    summary.is_incomplete = watched.is_incomplete();
    let mut uses = watched.prefixes().clone();
    for prefix in &sample.tracked {
        uses.entry(prefix.clone()).or_default().uses.has_locks = true;
    }
    let is_seen =
        |prefix: &String| sample.matched.contains(prefix) || uses.keys().any(|used| used.starts_with(prefix));
    summary.unmatched = wanted.iter().filter(|prefix| !is_seen(prefix)).cloned().collect();

    let divided = divided_parts(&sample.sizes, &uses, wanted);
    let row_of = |prefix: &str| match first_part_of(prefix) {
        first if divided.contains(first) => prefix.to_owned(),
        first => first.to_owned(),
    };
    let mut rows = BTreeMap::<String, (PrefixSize, Known)>::new();
    sample.sizes.iter().for_each(|(prefix, size)| rows.entry(row_of(prefix)).or_default().0.add(*size));
    uses.iter().for_each(|(prefix, known)| rows.entry(row_of(prefix)).or_default().1.merge(known));
    for (name, (size, known)) in rows {
        let mut prefix = Prefix::default();
        prefix.keys = size.keys.round() as u64;
        prefix.bytes = size.bytes.round() as u64;
        prefix.is_cost_negligible = known.is_cost_negligible();
        prefix.is_tracked = match first_part_of(&name) == name {
            true => !watched.may_have_forgotten_below(&name),
            false => !watched.may_have_forgotten(&name),
        };
        let partners = known.uses.shares_tag_with.iter().map(|other| row_of(other));
        let partners = partners.filter(|other| *other != name).collect();
        prefix.uses = known.uses;
        prefix.uses.shares_tag_with = partners;
        if !prefix.uses.shares_tag_with.is_empty() {
            prefix.tagged = known.tagged;
        }
        prefix.prefix = name;
        summary.prefixes.push(prefix);
    }
    summary.prefixes.sort_by_key(|prefix| std::cmp::Reverse(prefix.bytes));
    let smallest = summary.prefixes.len().min(LARGEST)..;
    let unlisted = summary.prefixes.extract_if(smallest, |prefix| prefix.uses == PrefixUses::default());
    summary.unlisted_bytes = unlisted.map(|prefix| prefix.bytes).sum();
    summary
}

/// The first parts whose second parts an operator needs to see.
fn divided_parts<'a>(
    sizes: &'a BTreeMap<String, PrefixSize>,
    uses: &'a BTreeMap<String, Known>,
    wanted: &'a [String],
) -> BTreeSet<&'a str> {
    let total: f64 = sizes.values().map(|size| size.bytes).sum();
    let has_second_part = |prefix: &str| first_part_of(prefix) != prefix;
    let tied = uses.iter().filter(|(_, known)| known.is_tied());
    let tied: BTreeSet<_> = tied.map(|(prefix, _)| first_part_of(prefix)).collect();
    // A tie of other keys must not keep a large part of the database at home.
    let large = sizes.iter().filter(|(_, size)| size.bytes > total / 4.0).map(|(prefix, _)| prefix);
    let beside_ties = large.filter(|prefix| tied.contains(first_part_of(prefix)));
    let longer = beside_ties.chain(wanted).filter(|prefix| has_second_part(prefix));
    longer.map(|prefix| first_part_of(prefix)).chain(name_of_application(sizes)).collect()
}

/// The first part that has most of the data, if nearly all of that has one of a few second parts.
fn name_of_application(sizes: &BTreeMap<String, PrefixSize>) -> Option<&str> {
    let mut by_first = BTreeMap::<&str, Vec<(&str, f64)>>::new();
    sizes.iter().for_each(|(prefix, size)| {
        by_first.entry(first_part_of(prefix)).or_default().push((prefix, size.bytes))
    });
    let sum = |parts: &[(&str, f64)]| parts.iter().map(|(_, bytes)| bytes).sum::<f64>();
    let total: f64 = by_first.values().map(|parts| sum(parts)).sum();
    let (first, parts) = by_first.into_iter().find(|(_, parts)| sum(parts) > total / 2.0)?;
    let longer: Vec<_> = parts.iter().copied().filter(|(prefix, _)| *prefix != first).collect();
    (longer.len() <= LARGEST / 2 && sum(&longer) > 0.9 * sum(&parts)).then_some(first)
}
