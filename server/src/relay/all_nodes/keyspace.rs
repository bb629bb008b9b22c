//! Commands on all keys of the cluster. Each slot is asked exactly once, at its primary. The slots are not asked at one
//! moment, so these commands are not atomic. Only a [flush](super::flush) is.

use std::collections::BTreeMap;

use carousel_cluster::SlotMask;
use carousel_commands::{
    CommandError, RuledCursor, draw, is_flush, parse_cluster_cursor, scan_cursor_home, scan_cursor_slot,
    slot_cursor,
};
use carousel_protocol::SlotId;
use carousel_protocol::command_table::{CommandId, Merge};
use carousel_protocol::resp::Version;
use carousel_protocol::resp::number::parse_i64;
use carousel_shard::command::OwnedCommand;
use carousel_shard::feed::flush_cut::LAPSED;
use carousel_shard::merge::merge;
use carousel_shard::receipts::Ticket;
use carousel_shard::slot_list::Found;
use futures::future::join_all;

use crate::execute::reply_of;
use crate::relay::message::{Call, Command, Response};
use crate::relay::{Retries, Router, given_up};

/// A `SCAN` first asks for so many slots. While it finds too few keys, it goes on with ever more.
const SCAN_SLOTS_FIRST: u16 = 16;
const SCAN_SLOTS_GROWTH: u16 = 8;

fn slots_in(numbers: std::ops::Range<u16>, listed: &SlotMask) -> Vec<SlotId> {
    numbers.filter_map(SlotId::new).filter(|slot| listed.contains(*slot)).collect()
}

/// What the primaries have found, each with the slots that it was asked for.
pub(super) type Findings<T> = Vec<(Vec<SlotId>, T)>;

/// How far a command has got, over all its attempts.
pub(super) struct Asking<'a> {
    pub(super) retries: Retries<'a>,
    /// The id with which a flush has closed the shards.
    pub(super) cut: Option<u64>,
    pub(super) may_have_run: bool,
}

impl<'a> Asking<'a> {
    pub(super) fn new(router: &'a Router) -> Self {
        Self { retries: router.retries(), cut: None, may_have_run: false }
    }
}

pub(super) fn replies_of(found: Findings<Found>) -> Findings<Vec<u8>> {
    let reply_of =
        |(slots, found)| if let Found::Reply(reply) = found { Some((slots, reply.0)) } else { None };
    found.into_iter().filter_map(reply_of).collect()
}

pub(super) fn merge_replies(how: Merge, version: Version, replies: Findings<Vec<u8>>) -> Vec<u8> {
    let parts: Vec<_> = replies.into_iter().map(|(_, reply)| (reply, Vec::new())).collect();
    merge(how, version, &parts)
}

impl Router {
    /// Executes `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY`, `FLUSHDB` or `FLUSHALL` on the `listed` slots.
    pub(crate) async fn execute_on_all(
        &self,
        command: &OwnedCommand,
        version: Version,
        listed: &SlotMask,
    ) -> Vec<u8> {
        let reply = match command.spec.id {
            CommandId::Scan => self.scan(command, version, listed).await,
            CommandId::RandomKey => self.random_key(command, version, listed).await,
            _ if is_flush(command.spec) => {
                Box::pin(self.flush(command, version, &slots_in(0..SlotId::COUNT, listed))).await
            }
            _ => {
                let replies = self.replies(command, version, slots_in(0..SlotId::COUNT, listed)).await;
                replies.map(|replies| merge_replies(command.spec.merge, version, replies))
            }
        };
        reply.unwrap_or_else(|text| reply_of(version, |out| out.error(&text)))
    }

    /// Asks the primaries of these slots, until each slot has been served.
    pub(super) async fn ask_primaries(
        &self,
        command: &OwnedCommand,
        version: Version,
        mut open: Vec<SlotId>,
        Asking { retries, cut, may_have_run }: &mut Asking<'_>,
    ) -> Result<Findings<Found>, String> {
        let mut all = Vec::new();
        let mut reason = String::new();
        let flushes = is_flush(command.spec);
        let origin = self.unique_number();
        loop {
            let routes = self.routes();
            let mut by_target = BTreeMap::<_, Vec<_>>::new();
            for slot in std::mem::take(&mut open) {
                match routes.target(slot) {
                    // A flush begins only if it can reach all slots.
                    Ok(target) if !flushes || *may_have_run || routes.are_complete => {
                        by_target.entry(target).or_default().push(slot)
                    }
                    _ => open.push(slot),
                }
            }
            let ticket = routes.receipts_by.as_ref().filter(|_| flushes).map(|state| Ticket {
                origin,
                number: 0,
                epoch: state.last_epoch,
            });
            let calls = by_target.iter().map(|(target, slots)| {
                let command = Command(command.clone(), version);
                let list = match *cut {
                    Some(cut) => Call::Flush { command, slots: slots.clone(), cut },
                    None => Call::List { command, slots: slots.clone() },
                };
                self.call_for(
                    slots[0],
                    *target,
                    match ticket {
                        Some(ticket) => Call::Ticketed(ticket, Box::new(list)),
                        None => list,
                    },
                )
            });
            let responses = join_all(calls).await;
            let mut error = None;
            for (slots, response) in by_target.into_values().zip(responses) {
                match response {
                    Ok(Response::Listed { found: Some(Found::Reply(ref reply)), missed, .. })
                        if let [b'-', text @ ..] = &reply[..] =>
                    {
                        *may_have_run |= (1..slots.len()).contains(&missed.len());
                        error = Some(String::from_utf8_lossy(text.trim_ascii_end()).into());
                    }
                    Ok(Response::Listed { found, missed, reason: why }) => {
                        *may_have_run |= missed.len() < slots.len() || why.is_empty();
                        // Only a new cut can help.
                        if why == LAPSED {
                            error.get_or_insert_with(|| LAPSED.into());
                        }
                        reason = if missed.is_empty() { reason } else { why };
                        open.extend(missed);
                        all.extend(found.map(|found| (slots, found)));
                    }
                    other => {
                        *may_have_run |= other.err().is_none_or(|lost| lost.is_uncertain);
                        open.extend(slots);
                    }
                }
            }
            open.sort_unstable();
            match (error, open.iter().find(|slot| routes.target(**slot).is_err()).or(open.first())) {
                (Some(error), _) => return Err(error),
                (None, None) => return Ok(all),
                (None, Some(slot)) if !retries.pause().await => return Err(given_up(*slot, &routes, reason)),
                (None, Some(_)) => {}
            }
        }
    }

    async fn replies(
        &self,
        command: &OwnedCommand,
        version: Version,
        slots: Vec<SlotId>,
    ) -> Result<Findings<Vec<u8>>, String> {
        self.ask_primaries(command, version, slots, &mut Asking::new(self)).await.map(replies_of)
    }

    /// Draws a shard by its number of keys, and asks that one.
    async fn random_key(
        &self,
        command: &OwnedCommand,
        version: Version,
        listed: &SlotMask,
    ) -> Result<Vec<u8>, String> {
        let size = OwnedCommand::command(command.database, &[b"DBSIZE"]);
        let mut sizes = self.replies(&size, version, slots_in(0..SlotId::COUNT, listed)).await?;
        let count = |reply: &[u8]| {
            parse_i64(reply.get(1..).unwrap_or_default().trim_ascii_end()).unwrap_or(0) as usize
        };
        let null = reply_of(version, |out| out.null());
        loop {
            let roll = self.handle.enter_own().core.tables.roll();
            let Some(drawn) = draw(roll, || sizes.iter().map(|(_, reply)| count(reply))) else {
                return Ok(null);
            };
            let replies = self.replies(command, version, sizes.swap_remove(drawn).0).await?;
            // Its keys may all have expired.
            match merge_replies(Merge::Any, version, replies) {
                reply if reply == null => {}
                reply => return Ok(reply),
            }
        }
    }

    async fn scan(
        &self,
        command: &OwnedCommand,
        version: Version,
        listed: &SlotMask,
    ) -> Result<Vec<u8>, String> {
        let argv = command.argv();
        let ruled = command
            .database
            .rules()
            .map(|_| RuledCursor::after(self.handle.node.map().state.databases.rule_switches));
        let cursor =
            ruled.map_or_else(|| parse_cluster_cursor(argv.get(1)), |ruled| ruled.parse(argv.get(1)));
        let mut cursor = cursor.ok_or_else(|| CommandError::Cursor.to_string())?;
        let options: Vec<_> = argv.skip(2).iter().collect();
        let text = cursor.to_string();
        let args = [&[argv.get(0), text.as_bytes()], &options[..]].concat();
        let command = &OwnedCommand::new(command.spec, command.database, &args);
        let count = options.chunks_exact(2).rfind(|option| option[0].eq_ignore_ascii_case(b"COUNT"));
        let count = count.and_then(|option| parse_i64(option[1])).unwrap_or(10) as usize;
        let mut keys = Vec::new();
        let mut visited_total = 0;
        let mut width = SCAN_SLOTS_FIRST;
        // Past the last slot the cursor is 0, which ends the scan.
        let mut from = scan_cursor_slot(cursor);
        cursor = from.map_or(0, |_| cursor);
        // In a mixed database, the slots below the frontier come first. The home then has all other keys.
        let frontier = command.database.mixed().map_or(SlotId::COUNT, |(_, frontier)| frontier);
        let home = scan_cursor_home(command.database, cursor).filter(|_| from.is_some());
        while let Some(first) = from {
            let (asked, end) = match home {
                Some(home) => (home.get()..home.get() + 1, SlotId::COUNT),
                None => {
                    let end = frontier.min(first.get().saturating_add(width));
                    (first.get()..end, end)
                }
            };
            let mut stop = None::<u64>;
            let mut found_keys = Vec::new();
            let mut asking = Asking::new(self);
            for (_, found) in
                self.ask_primaries(command, version, slots_in(asked, listed), &mut asking).await?
            {
                match found {
                    Found::Reply(error) => return Ok(error.0),
                    Found::Scanned { keys, visited, cursor } => {
                        found_keys.extend(keys);
                        visited_total += visited;
                        stop = stop.into_iter().chain(cursor).min();
                    }
                }
            }
            // What other shards have found beyond the first stop is left to the next call.
            let last = stop.and_then(scan_cursor_slot).filter(|_| home.is_none());
            keys.extend(
                found_keys
                    .into_iter()
                    .filter(|key| last.is_none_or(|last| command.database.slot_of(key) <= last)),
            );
            from = SlotId::new(end);
            cursor =
                stop.or(from.map(slot_cursor)).map_or(0, |next| ruled.map_or(next, |ruled| ruled.mark(next)));
            if stop.is_some() || visited_total >= count || end == frontier {
                break;
            }
            width = width.saturating_mul(SCAN_SLOTS_GROWTH);
        }
        Ok(reply_of(version, |out| {
            out.array(2);
            out.bulk(cursor.to_string().as_bytes());
            out.array(keys.len());
            keys.iter().for_each(|key| out.bulk(key));
        }))
    }
}
