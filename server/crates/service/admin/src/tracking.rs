//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use carousel_commands::subcommand::syntax_error;
use carousel_node::NodeView;
use carousel_node::clients::session::Session;
use carousel_node::clients::{Client, TrackingHandle, TrackingMode};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

const OTHER_MODE: &str =
    "before disabling tracking for this client, and then re-enabling it with a different mode.";

/// What is said with `CLIENT TRACKING on|off`.
#[derive(Default)]
struct Options<'a> {
    redirect: Option<Arc<Client>>,
    broadcasts: bool,
    opts_in: bool,
    opts_out: bool,
    no_loop: bool,
    prefixes: Vec<&'a [u8]>,
}

/// `CLIENT TRACKING on|off [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(super) fn tracking(argv: Argv<'_>, session: &mut Session, node: &NodeView, reply: &mut ReplyWriter<'_>) {
    let options = match options(argv, session, node) {
        Ok(options) => options,
        Err(text) => return reply.error(text),
    };
    if argv.get(2).eq_ignore_ascii_case(b"OFF") {
        session.set_tracking(None);
        return reply.ok();
    }
    if !argv.get(2).eq_ignore_ascii_case(b"ON") {
        return syntax_error(reply);
    }
    match begin(&options, session, node) {
        Ok(()) => reply.ok(),
        Err(text) => reply.error_bytes(&text),
    }
}

fn options<'a>(argv: Argv<'a>, session: &Session, node: &NodeView) -> Result<Options<'a>, &'static str> {
    let mut options = Options::default();
    let mut at = 3;
    while at < argv.len() {
        let name = argv.get(at).to_ascii_uppercase();
        let argument = argv.iter().nth(at + 1);
        match (name.as_slice(), argument) {
            (b"REDIRECT", Some(_)) if options.redirect.is_some() => {
                return Err("ERR A client can only redirect to a single other client");
            }
            (b"REDIRECT", Some(id)) => {
                let id = parse_i64(id).ok_or("ERR value is not an integer or out of range")?;
                let target = u64::try_from(id).ok().and_then(|id| {
                    node.clients
                        .get(id)
                        .or_else(|| node.tracking.stand_in(id).filter(|_| session.kind().relays()))
                });
                options.redirect =
                    Some(target.ok_or("ERR The client ID you want redirect to does not exist")?);
                at += 1;
            }
            (b"PREFIX", Some(prefix)) => {
                options.prefixes.push(prefix);
                at += 1;
            }
            (b"BCAST", _) => options.broadcasts = true,
            (b"OPTIN", _) => options.opts_in = true,
            (b"OPTOUT", _) => options.opts_out = true,
            (b"NOLOOP", _) => options.no_loop = true,
            _ => return Err("ERR syntax error"),
        }
        at += 1;
    }
    Ok(options)
}

/// Checks the options in the order in which Redis does, and puts them in force.
fn begin(options: &Options<'_>, session: &mut Session, node: &NodeView) -> Result<(), Vec<u8>> {
    let before = session.tracking.as_ref().map(|tracking| tracking.mode);
    let wrong = |text: &str| Err(text.into());
    if !options.broadcasts && !options.prefixes.is_empty() {
        return wrong("ERR PREFIX option requires BCAST mode to be enabled");
    }
    if before.is_some_and(|mode| (mode == TrackingMode::Broadcast) != options.broadcasts) {
        return wrong(&format!("ERR You can't switch BCAST mode on/off {OTHER_MODE}"));
    }
    let mode = match (options.broadcasts, options.opts_in, options.opts_out) {
        (true, false, false) => TrackingMode::Broadcast,
        (true, ..) => return wrong("ERR OPTIN and OPTOUT are not compatible with BCAST"),
        (false, true, true) => return wrong("ERR You can't specify both OPTIN mode and OPTOUT mode"),
        (false, true, false) => TrackingMode::OptIn,
        (false, false, true) => TrackingMode::OptOut,
        (false, false, false) => TrackingMode::All,
    };
    if matches!(
        (before, mode),
        (Some(TrackingMode::OptIn), TrackingMode::OptOut) | (Some(TrackingMode::OptOut), TrackingMode::OptIn)
    ) {
        return wrong(&format!("ERR You can't switch OPTIN/OPTOUT mode {OTHER_MODE}"));
    }
    if let Some(text) = overlap(&options.prefixes, session.tracking.as_ref()) {
        return Err(text);
    }
    let mut tracking =
        session.tracking.take().unwrap_or_else(|| node.tracking.join(session.client.clone(), mode));
    tracking.mode = mode;
    tracking.set_redirect(options.redirect.clone());
    tracking.set_no_loop(options.no_loop);
    let has_lease_holders = node.has_lease_holders(carousel_runtime::clock::now_ns());
    if options.broadcasts && options.prefixes.is_empty() {
        tracking.add_prefix(b"", has_lease_holders);
    }
    options.prefixes.iter().for_each(|prefix| tracking.add_prefix(prefix, has_lease_holders));
    session.set_tracking(Some(tracking));
    Ok(())
}

/// The error where one prefix begins with another one, of these or of those that the client has named before.
fn overlap(prefixes: &[&[u8]], tracking: Option<&TrackingHandle>) -> Option<Vec<u8>> {
    let text = |own: &[u8], which: &str, other: &[u8]| {
        let which = which.as_bytes();
        [b"ERR Prefix '", own, b"' overlaps with ", which, b" prefix '", other, OVERLAP].concat()
    };
    if let Some(named) = tracking.map(TrackingHandle::prefixes) {
        for own in prefixes {
            // Apart from the empty one, the existing prefixes do not overlap, so only the neighbours in order can match.
            let before = named.range::<[u8], _>((Unbounded, Excluded(*own))).next_back();
            let after = named.range::<[u8], _>((Included(*own), Unbounded)).next();
            let mut near = [named.first(), before, after].into_iter().flatten();
            if let Some(other) = near.find(|other| own.starts_with(other) || other.starts_with(own)) {
                return Some(text(own, "an existing", other));
            }
        }
    }
    let mut sorted: Vec<usize> = (0..prefixes.len()).collect();
    sorted.sort_by_key(|index| prefixes[*index]);
    let overlapping = sorted.windows(2).filter(|pair| prefixes[pair[1]].starts_with(prefixes[pair[0]]));
    let (own, other) = overlapping.map(|pair| (pair[0].min(pair[1]), pair[0].max(pair[1]))).min()?;
    Some(text(prefixes[own], "another provided", prefixes[other]))
}

const OVERLAP: &[u8] = b"'. Prefixes for a single client must not overlap.";

/// `CLIENT CACHING yes|no`
pub(super) fn caching(argv: Argv<'_>, session: &mut Session, reply: &mut ReplyWriter<'_>) {
    let Some(tracking) = &mut session.tracking else {
        return reply.error(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        );
    };
    let (wanted, error) = match argv.get(2).to_ascii_uppercase().as_slice() {
        b"YES" => (
            TrackingMode::OptIn,
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        b"NO" => (
            TrackingMode::OptOut,
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        _ => return syntax_error(reply),
    };
    if tracking.mode != wanted {
        return reply.error(error);
    }
    tracking.caching_override = true;
    reply.ok();
}

/// `CLIENT TRACKINGINFO`
pub(super) fn tracking_info(session: &Session, reply: &mut ReplyWriter<'_>) {
    let mut flags = vec!["off"];
    if let Some(tracking) = &session.tracking {
        flags = match tracking.mode {
            TrackingMode::All => vec!["on"],
            TrackingMode::Broadcast => vec!["on", "bcast"],
            TrackingMode::OptIn => vec!["on", "optin"],
            TrackingMode::OptOut => vec!["on", "optout"],
        };
        if tracking.caching_override {
            flags.push(if tracking.mode == TrackingMode::OptIn { "caching-yes" } else { "caching-no" });
        }
        if tracking.no_loop() {
            flags.push("noloop");
        }
        if session.client.is_redirect_broken() {
            flags.push("broken_redirect");
        }
    }
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    get_redirection(session, reply);
    reply.bulk(b"prefixes");
    reply.array(session.tracking.as_ref().map_or(0, |tracking| tracking.prefixes().len()));
    session.tracking.iter().flat_map(|tracking| tracking.prefixes()).for_each(|prefix| reply.bulk(prefix));
}

/// `CLIENT GETREDIR`
pub(super) fn get_redirection(session: &Session, reply: &mut ReplyWriter<'_>) {
    reply.integer(session.client.redirect());
}

#[cfg(test)]
mod tests {
    use carousel_node::clients::{Activity, TrackingTotals};

    use crate::commands::testing::{Tester, check};

    const OTHER_MODE: &str =
        "before disabling tracking for this client, and then re-enabling it with a different mode.|";

    #[test]
    fn options_are_checked_as_redis_does() {
        let mut tester = Tester::new();
        check(
            &mut tester,
            &[
                ("CLIENT TRACKING off", "+OK|"),
                ("CLIENT TRACKING off BCAST PREFIX p", "+OK|"),
                ("CLIENT TRACKING off PREFIX", "-ERR syntax error|"),
                ("CLIENT TRACKING off WHAT", "-ERR syntax error|"),
                ("CLIENT TRACKING maybe", "-ERR syntax error|"),
                (
                    "CLIENT TRACKING on REDIRECT 999",
                    "-ERR The client ID you want redirect to does not exist|",
                ),
                ("CLIENT TRACKING on REDIRECT x", "-ERR value is not an integer or out of range|"),
                (
                    "CLIENT TRACKING on REDIRECT 1 REDIRECT 1",
                    "-ERR A client can only redirect to a single other client|",
                ),
            ],
        );
        tester.run("HELLO 3");
        check(
            &mut tester,
            &[
                ("CLIENT TRACKING on PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled|"),
                (
                    "CLIENT TRACKING on OPTIN OPTOUT",
                    "-ERR You can't specify both OPTIN mode and OPTOUT mode|",
                ),
                ("CLIENT TRACKING on BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible with BCAST|"),
                (
                    "CLIENT TRACKING on BCAST PREFIX a PREFIX ab",
                    "-ERR Prefix 'a' overlaps with another provided prefix 'ab'. Prefixes for a single client must not overlap.|",
                ),
                ("CLIENT GETREDIR", ":-1|"),
                ("CLIENT TRACKING on BCAST PREFIX b PREFIX a NOLOOP", "+OK|"),
                (
                    "CLIENT TRACKING on BCAST PREFIX ac",
                    "-ERR Prefix 'ac' overlaps with an existing prefix 'a'. Prefixes for a single client must not overlap.|",
                ),
                ("CLIENT TRACKING on", &format!("-ERR You can't switch BCAST mode on/off {OTHER_MODE}")),
                (
                    "CLIENT TRACKINGINFO",
                    "%3|$5|flags|~3|$2|on|$5|bcast|$6|noloop|$8|redirect|:0|$8|prefixes|*2|$1|a|$1|b|",
                ),
                ("CLIENT GETREDIR", ":0|"),
                (
                    "CLIENT CACHING no",
                    "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.|",
                ),
            ],
        );
        assert!(tester.run("CLIENT INFO").contains(" flags=tB "));
        assert_eq!(
            tester.node.tracking.totals(),
            TrackingTotals { clients: 1, prefixes: 2, ..TrackingTotals::default() }
        );
    }

    #[test]
    fn invalidations_are_redirected_to_a_resp2_subscriber_until_it_disconnects() {
        let mut receiver = Tester::new();
        let mut tester = Tester::of(receiver.node.clone());
        tester.run("HELLO 3");
        check(&mut tester, &[("CLIENT TRACKING on REDIRECT 1", "+OK|"), ("CLIENT GETREDIR", ":1|")]);
        let pushed_after_flush = |tester: &Tester| {
            tester.node.tracking.invalidate_all();
            tester.session.client.pushed(Activity::Reading)
        };
        assert_eq!(pushed_after_flush(&receiver), None, "it would take the message for a reply");
        receiver.run("SUBSCRIBE __redis__:invalidate");
        assert_eq!(pushed_after_flush(&receiver).unwrap(), "*3|$7|message|$20|__redis__:invalidate|$-1|");
        assert_eq!(pushed_after_flush(&tester), None);
        drop(receiver);
        assert_eq!(
            tester.session.client.pushed(Activity::Reading).unwrap(),
            ">2|$21|tracking-redir-broken|:1|"
        );
        assert_eq!(pushed_after_flush(&tester), None, "it has cached nothing since");
        let slot = carousel_protocol::key_slot(b"k");
        tester.session.tracking.as_ref().unwrap().note_request(
            carousel_protocol::ShardId(0),
            slot,
            b"k",
            true,
        );
        assert_eq!(pushed_after_flush(&tester).unwrap(), ">2|$21|tracking-redir-broken|:1|");
        assert!(tester.run("CLIENT TRACKINGINFO").contains("broken_redirect"));
        let line = tester.run("CLIENT INFO");
        assert!(line.contains(" flags=tR ") && line.contains(" redir=1 "), "{line}");
    }

    #[test]
    fn who_opts_in_says_so_before_a_command() {
        let mut tester = Tester::new();
        tester.run("HELLO 3");
        check(
            &mut tester,
            &[
                (
                    "CLIENT CACHING yes",
                    "-ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled|",
                ),
                ("CLIENT TRACKING on OPTIN", "+OK|"),
                (
                    "CLIENT TRACKING on OPTOUT",
                    &format!("-ERR You can't switch OPTIN/OPTOUT mode {OTHER_MODE}"),
                ),
                (
                    "CLIENT CACHING no",
                    "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.|",
                ),
                ("CLIENT CACHING x", "-ERR syntax error|"),
                ("CLIENT CACHING yes", "+OK|"),
                (
                    "CLIENT TRACKINGINFO",
                    "%3|$5|flags|~3|$2|on|$5|optin|$11|caching-yes|$8|redirect|:0|$8|prefixes|*0|",
                ),
            ],
        );
    }

    #[test]
    fn a_client_that_goes_or_speaks_resp2_again_is_told_nothing_more() {
        for farewell in ["CLIENT TRACKING off", "RESET", "HELLO 2"] {
            let mut tester = Tester::new();
            tester.run("HELLO 3");
            check(&mut tester, &[("CLIENT TRACKING on BCAST", "+OK|")]);
            assert!(tester.run("CLIENT INFO").contains(" flags=tB "));
            tester.run(farewell);
            assert_eq!(tester.node.tracking.totals(), TrackingTotals::default(), "{farewell}");
            assert!(tester.run("CLIENT INFO").contains(" flags=N "), "{farewell}");
        }
    }
}
