//! Commands on sorted sets.

mod add;
mod combine;
mod number;
mod pop;
mod range;
mod scores;

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter, Version};

pub(super) use self::add::{AddOptions, set_scores, zadd, zincrby};
use self::combine::{zdiff, zdiffstore, zinter, zintercard, zinterstore, zunion, zunionstore};
pub(super) use self::number::parse_score;
pub(super) use self::pop::{ZmPop, pop_first_max, pop_first_min, zmpop, zpopmax, zpopmin};
use self::range::{
    zcount, zlexcount, zrange, zrangebylex, zrangebyscore, zrangestore, zremrangebylex, zremrangebyrank,
    zremrangebyscore, zrevrange, zrevrangebylex, zrevrangebyscore,
};
use self::scores::{zcard, zmscore, zrandmember, zrank, zrem, zrevrank, zscan, zscore};
use super::exec::{Exec, Outcome};
use crate::effect::{Effect, ItemsBuf};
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
        CommandId::ZCount => zcount(exec, argv),
        CommandId::ZLexCount => zlexcount(exec, argv),
        CommandId::ZRange => zrange(exec, argv),
        CommandId::ZRangeStore => zrangestore(exec, argv),
        CommandId::ZRangeByScore => zrangebyscore(exec, argv),
        CommandId::ZRevRangeByScore => zrevrangebyscore(exec, argv),
        CommandId::ZRangeByLex => zrangebylex(exec, argv),
        CommandId::ZRevRangeByLex => zrevrangebylex(exec, argv),
        CommandId::ZRevRange => zrevrange(exec, argv),
        CommandId::ZRank => zrank(exec, argv),
        CommandId::ZRevRank => zrevrank(exec, argv),
        CommandId::ZRemRangeByRank => zremrangebyrank(exec, argv),
        CommandId::ZRemRangeByScore => zremrangebyscore(exec, argv),
        CommandId::ZRemRangeByLex => zremrangebylex(exec, argv),
        CommandId::ZPopMin => zpopmin(exec, argv),
        CommandId::ZPopMax => zpopmax(exec, argv),
        CommandId::ZMPop => zmpop(exec, argv, 1),
        CommandId::ZRandMember => zrandmember(exec, argv),
        CommandId::ZScan => zscan(exec, argv),
        CommandId::ZUnion => zunion(exec, argv),
        CommandId::ZInter => zinter(exec, argv),
        CommandId::ZDiff => zdiff(exec, argv),
        CommandId::ZUnionStore => zunionstore(exec, argv),
        CommandId::ZInterStore => zinterstore(exec, argv),
        CommandId::ZDiffStore => zdiffstore(exec, argv),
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

/// Removes members that are there, if any, and the key where they are all that it has.
fn remove(exec: &mut Exec<'_>, at: KeyAt, key: &[u8], members: &ItemsBuf, are_all: bool) -> Outcome {
    if are_all {
        exec.tables.remove(at, key, exec.effects);
    } else if !members.is_empty() {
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
