//! `CAROUSEL FEED shard ...`: reads the backlog in bounded steps.

use std::collections::BTreeMap;

use carousel_commands::{Now, describe_changes};
use carousel_protocol::NodeId;
use carousel_protocol::feed::{Entry, Positions};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter};

use super::{Feed, named};
use crate::ShardConfig;
use crate::context::Context;

/// A reply ends after the entry that makes it this long.
const REPLY_BYTES_MAX: usize = 2 << 20;
/// A request looks at so many bytes of the backlog. Describing changes costs about eight times as much.
const SCANNED_BYTES_MAX: usize = 4 << 20;
const DESCRIBING_COST: usize = 8;
const KEEP_S_MAX: u64 = 7 * 86_400;

/// What a reader asks of a shard.
#[derive(Default)]
pub struct FeedQuery<'a> {
    /// The feed stays on for this long.
    pub keep_s: u64,
    /// The `run` and `offset` of the last page. Without it, reading begins at the oldest entry if `after` is given, and
    /// otherwise at the end.
    pub from: Option<(u64, u64)>,
    /// Only entries of these slots beyond these positions.
    pub after: Option<Positions>,
    /// Also the entries that the shard has as a replica.
    pub with_copies: bool,
    /// The id of the source that `after` is from. Reading then begins at the end, so that it only checks those positions.
    pub check: Option<NodeId>,
    /// The changes of the keys that match this pattern, instead of effects.
    pub pattern: Option<&'a [u8]>,
}

/// The answer to a [`FeedQuery`].
#[derive(Default)]
pub struct FeedPage {
    /// Names the backlog.
    pub run: u64,
    /// Where the next page begins.
    pub offset: u64,
    /// Nothing follows yet.
    pub is_at_end: bool,
    /// Encoded entries.
    pub entries: Vec<u8>,
    /// At the end of a read that has `after` or no `from`: how far the slots that are led here have committed.
    pub heads: Positions,
    /// Likewise, the heads of the slots whose records do not lead on from their position in `after`.
    pub restarts: Positions,
    /// Likewise, the positions in `after` that this shard can judge.
    pub judged: Positions,
    /// Those of them that are not part of this source's history.
    pub lost: Positions,
}

impl<'a> FeedQuery<'a> {
    pub(crate) fn parse(argv: Argv<'a>) -> Option<Self> {
        let mut query = Self::default();
        let mut words = argv.iter().skip(3);
        let number = |word: Option<&[u8]>| u64::try_from(parse_i64(word?)?).ok();
        while let Some(option) = words.next() {
            match &option.get(..8).unwrap_or(option).to_ascii_uppercase()[..] {
                b"KEEP" => query.keep_s = number(words.next())?.min(KEEP_S_MAX),
                b"FROM" => query.from = Some((number(words.next())?, number(words.next())?)),
                b"AFTER" => query.after = Some(Positions::decode(words.next()?)?),
                b"COPIES" => query.with_copies = true,
                b"CHECK" => query.check = Some(str::from_utf8(words.next()?).ok()?.parse().ok()?),
                b"CHANGES" => query.pattern = Some(words.next()?),
                _ => return None,
            }
        }
        Some(query)
    }
}

impl Feed {
    /// Reads from a feed that is on. `None` if the backlog does not have the query's `from` any more.
    pub(crate) fn read_page(&self, cx: &Context<'_>, now: Now, query: &FeedQuery<'_>) -> Option<FeedPage> {
        let feed = self.live.as_deref().expect("it has been started");
        let offset = match (query.from, &query.after) {
            (Some((run, offset)), _) => Some(offset).filter(|_| run == feed.run)?,
            (None, Some(_)) if query.check.is_none() => feed.backlog.start(),
            (None, _) => feed.backlog.end(),
        };
        let mut page = FeedPage { run: feed.run, offset, ..FeedPage::default() };
        let mut cost = 0;
        let mut changes = Vec::new();
        let mut rest = &[][..];
        while cost < SCANNED_BYTES_MAX
            && page.entries.len() < REPLY_BYTES_MAX
            && page.offset != feed.backlog.end()
        {
            if rest.is_empty() {
                rest = feed.backlog.from(page.offset)?;
            }
            let before = rest;
            let entry = Entry::take(&mut rest)?;
            let encoded = &before[..before.len() - rest.len()];
            (page.offset, cost) = (page.offset + encoded.len() as u64, cost + encoded.len());
            let Some(entry) = named(cx.config, entry) else { continue };
            let is_new =
                |after: &Positions| after.get(entry.slot).is_some_and(|after| entry.position > after);
            if entry.is_copy && !query.with_copies || !query.after.as_ref().is_none_or(is_new) {
                continue;
            }
            let Some(pattern) = query.pattern else {
                entry.encode(&mut page.entries);
                continue;
            };
            changes.clear();
            describe_changes(entry.payload, pattern, cx.tables.hasher(), &mut changes);
            entry.with(&changes[..]).encode(&mut page.entries);
            cost += DESCRIBING_COST * encoded.len();
        }
        page.is_at_end = page.offset == feed.backlog.end();
        if page.is_at_end && (query.after.is_some() || query.from.is_none()) {
            if let Some(after) = &query.after {
                (page.judged, page.lost) = self.judge(cx, after, query.check, cx.config.has_lease(now));
            }
            self.add_heads(cx, now, query.after.as_ref(), &mut page);
        }
        Some(page)
    }

    fn add_heads(&self, cx: &Context<'_>, now: Now, after: Option<&Positions>, page: &mut FeedPage) {
        let feed = self.live.as_deref().expect("it is being read");
        let pending =
            feed.pending.iter().rev().filter_map(|one| {
                named(cx.config, Entry::take(&mut &feed.pending_bytes[one.place.clone()])?)
            });
        // The first pending entry of each slot is inserted last.
        let mut committed = BTreeMap::new();
        pending.for_each(|entry| _ = committed.insert(entry.slot, entry.previous()));
        let mut heads = Vec::new();
        let mut restarts = Vec::new();
        for (index, slot) in cx.slots.ids().enumerate().filter(|(_, slot)| cx.slots.leads(*slot)) {
            let last = self.position(cx.config, cx.slots, index, cx.slots[index].last_seq);
            let head = committed.get(&slot).copied().unwrap_or(last);
            // Without a lease, a successor may have written what the reader has.
            let is_foreign = after.and_then(|after| after.get(slot)) > Some(last) && cx.config.has_lease(now)
                || page.lost.get(slot).is_some();
            if is_foreign { &mut restarts } else { &mut heads }.push((slot, head));
        }
        page.heads = heads.into_iter().collect();
        page.restarts = restarts.into_iter().collect();
    }
}

pub(crate) fn write_page(config: &ShardConfig, page: FeedPage, reply: &mut ReplyWriter<'_>) {
    // It changes when a node joins, leaves or restarts, so the reader then asks for the members.
    let members = config.cluster().map_or(0, |state| {
        state.members.values().fold(0_u32, |sum, member| sum.wrapping_add(member.spec.process as u32))
    });
    reply.array(10);
    reply.bulk(
        config
            .cluster()
            .and_then(|state| state.cluster_id)
            .unwrap_or(config.options.me)
            .to_string()
            .as_bytes(),
    );
    for number in [members.into(), page.run, page.offset, page.is_at_end.into()] {
        reply.integer(number as i64);
    }
    for bytes in
        [page.heads.encode(), page.restarts.encode(), page.entries, page.lost.encode(), page.judged.encode()]
    {
        reply.bulk(&bytes);
    }
}
