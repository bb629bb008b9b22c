//! Commands on sorted sets.

mod add;
mod combine;
mod number;
mod pop;
mod range;
mod scores;

use std::ops::Range;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use carousel_store::SortedSetRef;

pub(super) use self::add::{AddOptions, set_scores, zadd, zincrby};
use self::combine::{Operation, reply_combined, store_combined, zintercard};
pub(super) use self::number::parse_score;
pub(super) use self::pop::{End, ZmPop, pop_first, zmpop, zpop};
use self::range::{By, Order, count, remove_range, reply_range, zrangestore};
use self::scores::{rank, zcard, zmscore, zrandmember, zrem, zscan, zscore};
use super::exec::{Exec, Outcome, view};
use crate::Tables;
use crate::effect::{Effect, ItemsBuf, Scored};
use crate::keyspace::tables::KeyAt;

/// Runs a sorted set command that does not block.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::ZAdd => zadd(exec, argv),
        CommandId::ZRem => zrem(exec, argv),
        CommandId::ZScore => zscore(exec, argv),
        CommandId::ZMScore => zmscore(exec, argv),
        CommandId::ZIncrBy => zincrby(exec, argv),
        CommandId::ZCard => zcard(exec, argv),
        CommandId::ZCount => count(exec, argv, By::Score),
        CommandId::ZLexCount => count(exec, argv, By::Lex),
        CommandId::ZRange => reply_range(exec, argv, None),
        CommandId::ZRangeStore => zrangestore(exec, argv),
        CommandId::ZRangeByScore => reply_range(exec, argv, Some((By::Score, Order::Ascending))),
        CommandId::ZRevRangeByScore => reply_range(exec, argv, Some((By::Score, Order::Descending))),
        CommandId::ZRangeByLex => reply_range(exec, argv, Some((By::Lex, Order::Ascending))),
        CommandId::ZRevRangeByLex => reply_range(exec, argv, Some((By::Lex, Order::Descending))),
        CommandId::ZRevRange => reply_range(exec, argv, Some((By::Rank, Order::Descending))),
        CommandId::ZRank => rank(exec, argv, |rank, _| rank),
        CommandId::ZRevRank => rank(exec, argv, |rank, len| len - 1 - rank),
        CommandId::ZRemRangeByRank => remove_range(exec, argv, By::Rank),
        CommandId::ZRemRangeByScore => remove_range(exec, argv, By::Score),
        CommandId::ZRemRangeByLex => remove_range(exec, argv, By::Lex),
        CommandId::ZPopMin => zpop(exec, argv, End::Min),
        CommandId::ZPopMax => zpop(exec, argv, End::Max),
        CommandId::ZMPop => zmpop(exec, argv, 1),
        CommandId::ZRandMember => zrandmember(exec, argv),
        CommandId::ZScan => zscan(exec, argv),
        CommandId::ZUnion => reply_combined(exec, argv, "zunion", Operation::Union),
        CommandId::ZInter => reply_combined(exec, argv, "zinter", Operation::Intersection),
        CommandId::ZDiff => reply_combined(exec, argv, "zdiff", Operation::Difference),
        CommandId::ZUnionStore => store_combined(exec, argv, "zunionstore", Operation::Union),
        CommandId::ZInterStore => store_combined(exec, argv, "zinterstore", Operation::Intersection),
        CommandId::ZDiffStore => store_combined(exec, argv, "zdiffstore", Operation::Difference),
        CommandId::ZInterCard => zintercard(exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    }
}

/// Replies of members, with or without their scores: in RESP3 as pairs, in RESP2 one after the other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WithScores {
    No,
    Yes,
}

impl WithScores {
    /// The head of a reply of `len` members.
    fn head(self, reply: &mut ReplyWriter<'_>, len: usize) {
        let is_flat = self == Self::Yes && reply.version == Version::Resp2;
        reply.array(if is_flat { 2 * len } else { len });
    }

    /// One member of such a reply.
    fn member(self, reply: &mut ReplyWriter<'_>, score: f64, member: &[u8]) {
        if self == Self::Yes && reply.version == Version::Resp3 {
            reply.array(2);
        }
        reply.bulk(member);
        if self == Self::Yes {
            reply.double(score);
        }
    }
}

/// The members that an [`Effect::UnscoreRange`] is about to remove from a complete copy of its key.
pub fn members_in_range(tables: &Tables, at: KeyAt, key: &[u8], [first, last]: [Scored<'_>; 2]) -> ItemsBuf {
    let mut members = ItemsBuf::new();
    if let Ok(Some(set)) = view::<SortedSetRef<'_>>(tables.peek(at, key, 0))
        && let [Some(first), Some(last)] = [first, last].map(|end| set.rank(tables.hasher(), end.pair().1))
    {
        set.iter_from(first).take(last + 1 - first).for_each(|(_, member)| members.push(member.as_bytes()));
    }
    members
}

/// Removes the members with these ranks from a key that was seen to be a sorted set.
fn remove_ranks(exec: &mut Exec<'_>, at: KeyAt, key: &[u8], ranks: Range<usize>) -> Outcome {
    if ranks.is_empty() {
        return Ok(());
    }
    let held = view(exec.tables.find(at, key, exec.now.unix_ms, exec.effects))?;
    let set: SortedSetRef<'_> = held.expect("seen to be there");
    if ranks.len() == set.len() {
        exec.tables.remove(at, key, exec.effects);
    } else if ranks.len() > 2 && exec.effects.allows_ranges() {
        let [first, last] = [ranks.start, ranks.end - 1].map(|rank| {
            let (score, member) = set.iter_from(rank).next().expect("the rank exists");
            (score, member.as_bytes().to_vec())
        });
        exec.room.reserve(first.1.len() + last.1.len())?;
        let (first, last) = (Scored::new(first.0, &first.1), Scored::new(last.0, &last.1));
        exec.change(at, Effect::UnscoreRange { key, first, last });
    } else {
        let mut members = ItemsBuf::new();
        set.iter_from(ranks.start).take(ranks.len()).for_each(|(_, member)| members.push(member.as_bytes()));
        exec.room.reserve(members.len_bytes())?;
        exec.change(at, Effect::Unscore { key, members: members.items() });
    }
    Ok(())
}

/// Puts a sorted set of these pairs of score and member, or none, in the place of whatever the key holds.
pub(super) fn store(exec: &mut Exec<'_>, at: KeyAt, key: &[u8], pairs: &ItemsBuf) -> Outcome {
    exec.room.reserve(pairs.len_bytes())?;
    if exec.find(at, key).is_some() {
        exec.tables.remove(at, key, exec.effects);
    }
    if !pairs.is_empty() {
        exec.change(at, Effect::Score { key, pairs: pairs.items() });
    }
    Ok(())
}
