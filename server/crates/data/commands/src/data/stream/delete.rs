//! Deleting single entries, and what becomes of the groups' references to them.

use std::collections::BTreeSet;

use carousel_protocol::resp::Argv;
use carousel_store::{Group, Stream, StreamId};

use super::id::parse_id;
use super::{StreamOutcome, change_all, find_stream, is};
use crate::data::exec::{Exec, integer_from};
use crate::effect::{RowsBuf, StreamChange};
use crate::error::CommandError;

/// What XDELEX and XACKDEL reply for an id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// How removing an entry treats the groups that still need it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// It stays in their pending lists.
    KeepRef,
    /// It leaves their pending lists.
    DelRef,
    /// It is not removed.
    Acked,
}

impl Policy {
    pub(super) fn parse(option: &[u8]) -> Option<Self> {
        let all = [("KEEPREF", Self::KeepRef), ("DELREF", Self::DelRef), ("ACKED", Self::Acked)];
        all.into_iter().find(|(name, _)| is(option, name)).map(|(_, policy)| policy)
    }
}

/// Whether some group has not read the entry or has it pending. The group `acknowledging` is about to acknowledge it.
pub(super) fn is_referenced(stream: &Stream, id: StreamId, acknowledging: Option<&[u8]>) -> bool {
    let needs = |(name, group): (&[u8], &Group)| {
        group.cursor.last_id < id || Some(name) != acknowledging && group.pending(id).is_some()
    };
    stream.groups().iter().any(needs)
}

/// The name of each group for which `chosen` returns ids, with those ids.
pub(super) fn references(
    stream: &Stream,
    chosen: impl Fn(&Group) -> RowsBuf<StreamId>,
) -> Vec<(Vec<u8>, RowsBuf<StreamId>)> {
    let all = stream.groups().iter().map(|(name, group)| (name, chosen(group)));
    all.filter(|(_, ids)| ids.some().is_some()).map(|(name, ids)| (name.to_vec(), ids)).collect()
}

/// `XDEL key id [id ...]`
pub(super) fn xdel(exec: &mut Exec<'_>, argv: Argv<'_>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let mut found = RowsBuf::<StreamId>::default();
    if let Some(stream) = find_stream!(exec, at, key)? {
        for text in argv.skip(2) {
            stream.entries().get(parse_id(text)?).into_iter().for_each(|entry| found.push(entry.id));
        }
    }
    let removed = change_all(exec, (at, key), found.some().map(|ids| StreamChange::Remove { ids }), &mut 0)?;
    exec.reply.integer(removed as i64);
    Ok(())
}

/// Deletes entries; with `acknowledging`, only those that are pending in that group, which acknowledges them.
/// - `XDELEX key [KEEPREF | DELREF | ACKED] IDS count id [id ...]`
/// - `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS count id [id ...]`
pub(super) fn delete(exec: &mut Exec<'_>, argv: Argv<'_>, acknowledging: Option<&[u8]>) -> StreamOutcome {
    let (at, key) = exec.first_key(argv);
    let stream = find_stream!(exec, at, key)?;
    let (policy, texts) = parse_options(argv.skip(2 + usize::from(acknowledging.is_some())))?;
    exec.reply.array(texts.len());
    let group = acknowledging.and_then(|name| stream?.groups().get(name));
    let Some(stream) = stream.filter(|_| group.is_some() == acknowledging.is_some()) else {
        texts.iter().for_each(|_| exec.reply.integer(NOT_FOUND));
        return Ok(());
    };
    // `released` leave the pending list of the acknowledging group, or with DELREF of all groups.
    let mut released = BTreeSet::new();
    let mut removed = BTreeSet::new();
    for text in texts {
        let id = parse_id(text)?;
        let is_new = released.insert(id);
        if group.is_some_and(|group| !is_new || group.pending(id).is_none()) {
            if is_new {
                released.remove(&id);
            }
            exec.reply.integer(NOT_FOUND);
        } else if policy == Policy::Acked && is_referenced(stream, id, acknowledging) {
            exec.reply.integer(STILL_REFERENCED);
        } else {
            let was_there = stream.entries().get(id).is_some() && removed.insert(id);
            exec.reply.integer(if was_there || group.is_some() { DELETED } else { NOT_FOUND });
        }
    }
    let pending = references(stream, |other| {
        let releases = policy == Policy::DelRef || group.is_some_and(|group| std::ptr::eq(group, other));
        released.iter().copied().take_while(|_| releases).filter(|id| other.pending(*id).is_some()).collect()
    });
    let removed: RowsBuf<StreamId> = removed.into_iter().collect();
    let acks = pending.iter().map(|(group, ids)| StreamChange::Ack { group, ids: ids.rows() });
    change_all(exec, (at, key), acks.chain(removed.some().map(|ids| StreamChange::Remove { ids })), &mut 0)?;
    Ok(())
}

/// The policy and the ids, which come in any order.
fn parse_options(options: Argv<'_>) -> Result<(Policy, Vec<&[u8]>), CommandError> {
    let mut policy = None;
    let mut ids = None;
    let mut next = 0;
    while next < options.len() {
        let option = options.get(next);
        next += 1;
        if let Some(named) = Policy::parse(option).filter(|_| policy.is_none()) {
            policy = Some(named);
        } else if is(option, "IDS") && next < options.len() {
            let count =
                integer_from(options.get(next), 1, "Number of IDs must be a positive integer")? as usize;
            if count >= options.len() - next {
                return Err(CommandError::Argument(
                    "The `numids` parameter must match the number of arguments",
                ));
            }
            ids = Some(options.skip(next + 1).iter().take(count).collect());
            next += 1 + count;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((policy.unwrap_or(Policy::KeepRef), ids.ok_or(CommandError::Argument("IDS option is required"))?))
}
