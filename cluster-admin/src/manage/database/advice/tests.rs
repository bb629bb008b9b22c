use carousel_protocol::prefixes::{Prefix, PrefixUses};

use super::*;

type Row = (&'static str, u64, fn(&mut PrefixUses));

fn advice(rows: &[Row], goal: &Rule) -> Advice {
    let mut summary = PrefixSummary::default();
    summary.watched_s = Some(600);
    for (name, bytes, set_uses) in rows {
        let mut prefix = Prefix::default();
        prefix.prefix = (*name).into();
        prefix.bytes = *bytes;
        set_uses(&mut prefix.uses);
        summary.prefixes.push(prefix);
    }
    Advice::new(summary, &Rule::NONE, goal)
}

const CACHE: Row = ("cache:", 1000, |uses| _ = uses.commands.insert("MGET".into(), false));
const QUEUE: Row = ("bull:", 500, |uses| _ = uses.scripts.insert("digest".into()));

#[test]
fn the_suggested_rule_spreads_only_large_prefixes_that_nothing_ties() {
    let rows = [
        CACHE,
        QUEUE,
        ("lock:", 500, |uses| uses.has_locks = true),
        ("rq:", 500, |uses| _ = uses.commands.insert("EXEC".into(), true)),
        ("cart:", 500, |uses| _ = uses.shares_tag_with.insert("user:".into())),
        ("bull", 500, |_| {}),
        ("", 500, |_| {}),
        ("small:", 10, |_| {}),
    ];
    let advice = advice(&rows, &Rule::ALL);
    assert_eq!(advice.suggested.unwrap().join(" "), "database shard 0 --only cache:");
    assert!(advice.affects_scripts && advice.warnings.len() == 2, "{:?}", advice.warnings);
}

#[test]
fn a_rule_is_warned_of_only_for_the_prefixes_that_it_spreads() {
    let warnings = |rows: &[Row], goal| advice(rows, &goal).warnings.join("; ");
    let only = |name: &str| Rule::Only(vec![name.into()]);
    let except = |name: &str| Rule::Except(vec![name.into()]);
    assert_eq!(warnings(&[CACHE, QUEUE], only("cache:")), "");
    assert_eq!(warnings(&[CACHE, QUEUE], except("bull:")), "");
    assert!(warnings(&[CACHE, QUEUE], only("bull:mail:")).contains("scripts on 'bull:'"));
    let tagged: Row = ("cart:", 500, |uses| _ = uses.shares_tag_with.insert("user:".into()));
    assert!(warnings(&[tagged], only("cart:")).contains("same hash tag"));
    assert_eq!(warnings(&[tagged], Rule::ALL), "");
    assert!(warnings(&[CACHE, ("", 0, |uses| uses.uses_all_keys = true)], only("cache:")).contains("KEYS"));
}

#[test]
fn a_script_keeps_a_longer_prefix_at_home_only_if_it_may_use_its_keys() {
    let suggested = |rows: &[Row]| advice(rows, &Rule::ALL).suggested.map(|words| words.join(" "));
    let script: Row = ("shop:", 500, QUEUE.2);
    let listing: Row = ("shop:", 500, |uses| {
        QUEUE.2(uses);
        uses.uses_all_keys = true;
    });
    let pages: Row = ("shop:page:", 1500, |_| {});
    assert_eq!(suggested(&[pages, script]).unwrap(), "database shard 0 --only shop:page:");
    assert_eq!(suggested(&[pages, listing]), None);
    // A key such as `shop:page_12:a` counts in the row `shop:`.
    assert_eq!(suggested(&[("shop:page_", 1500, |_| {}), script]), None);
}

#[test]
fn doctor_recommends_spreading_unnamed_keys_only_after_a_complete_watch_of_a_day() {
    let unnamed: Row = ("", 1000, |_| {});
    for (rows, command) in
        [(&[CACHE][..], "database shard 0"), (&[unnamed, QUEUE], "database shard 0 --except bull:")]
    {
        let mut advice = advice(rows, &Rule::ALL);
        assert_eq!(advice.recommended(), None);
        advice.summary.watched_s = Some(LONG_WATCH_S);
        assert_eq!(advice.recommended().unwrap().join(" "), command);
        advice.summary.is_incomplete = true;
        assert_eq!(advice.recommended(), None);
    }
}

#[test]
fn nothing_is_suggested_from_a_summary_that_may_lack_the_uses_of_any_prefix() {
    let known = advice(&[CACHE, QUEUE], &Rule::ALL);
    assert!(known.suggested.is_some());
    let mut incomplete = known.summary.clone();
    incomplete.is_incomplete = true;
    let mut unwatched = known.summary;
    unwatched.watched_s = None;
    for summary in [incomplete, unwatched] {
        assert_eq!(Advice::new(summary, &Rule::NONE, &Rule::ALL).suggested, None);
    }
}
