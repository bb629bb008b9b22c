//! `XNACK`: giving pending entries back to their group.

use std::collections::BTreeMap;

use carousel_protocol::resp::Argv;
use carousel_protocol::resp::number::parse_i64;
use carousel_store::{Release, StreamId};

use super::id::parse_id;
use super::{StreamError, StreamOutcome, change_all, find_stream, group_of, is, shown};
use crate::data::exec::{Exec, integer};
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;

/// What becomes of an entry's number of deliveries.
#[derive(Clone, Copy)]
enum Deliveries {
    Kept,
    OneLess,
    Set(u64),
}

struct Request {
    deliveries: Deliveries,
    ids: Vec<StreamId>,
    /// Whether entries that are not pending are released too.
    is_forced: bool,
}

impl Request {
    fn parse(argv: Argv<'_>) -> Result<Self, StreamError> {
        let refuse = |text| StreamError::from(CommandError::Argument(text));
        let mut deliveries = match argv.get(3) {
            mode if is(mode, "SILENT") => Deliveries::OneLess,
            mode if is(mode, "FAIL") => Deliveries::Kept,
            mode if is(mode, "FATAL") => Deliveries::Set(i64::MAX as u64),
            _ => return Err(refuse("mode must be SILENT, FAIL, or FATAL")),
        };
        let mut ids = None;
        let mut is_forced = false;
        let mut next = 4;
        while next < argv.len() {
            let word = argv.get(next);
            let has_value = next + 1 < argv.len();
            next += 1;
            if is(word, "IDS") && has_value {
                let count = parse_i64(argv.get(next)).filter(|count| (1..=i32::MAX.into()).contains(count));
                let count = count.ok_or_else(|| refuse("numids must be a positive integer"))?;
                let first = next + 1;
                next = first.saturating_add(count as usize);
                if next > argv.len() {
                    return Err(refuse("number of IDs doesn't match numids"));
                }
                ids = Some(first..next);
            } else if is(word, "RETRYCOUNT") && has_value {
                let count = u64::try_from(integer(argv.get(next))?);
                deliveries =
                    Deliveries::Set(count.map_err(|_| refuse("Invalid RETRYCOUNT value, must be >= 0"))?);
                next += 1;
            } else if is(word, "FORCE") {
                is_forced = true;
            } else {
                return Err(StreamError::Option { command: "XNACK", option: shown(word) });
            }
        }
        let ids = ids.ok_or_else(|| refuse("syntax error, expected IDS keyword"))?;
        Ok(Self {
            deliveries,
            ids: ids.map(|at| parse_id(argv.get(at))).collect::<Result<_, _>>()?,
            is_forced,
        })
    }
}

/// `XNACK key group SILENT | FAIL | FATAL IDS count id [id ...] [RETRYCOUNT count] [FORCE]`
pub(super) fn xnack(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let group = argv.get(2);
    let (stream, held) = group_of(find_stream!(exec, at, key)?, key, group, "")?;
    let request = Request::parse(argv)?;
    let mut released = BTreeMap::<StreamId, Release>::new();
    let mut found = 0;
    for id in request.ids {
        let before = released.get(&id).map(|again| again.count).or_else(|| Some(held.pending(id)?.count));
        let forced = || (request.is_forced && stream.entries().get(id).is_some()).then_some(0);
        let Some(before) = before.or_else(forced) else { continue };
        let count = match request.deliveries {
            Deliveries::Kept => before,
            Deliveries::OneLess => before.min(i64::MAX as u64).saturating_sub(1),
            Deliveries::Set(count) => count,
        };
        found += 1;
        released.insert(id, Release { id, turn: held.last_turn().saturating_add(found), count });
    }
    let released: RowsBuf<Release> = released.into_values().collect();
    change_all(
        exec,
        (at, key),
        released.some().map(|releases| StreamChange::Release { group, releases }),
        &mut 0,
    )?;
    exec.reply.integer(found as i64);
    Ok(())
}
