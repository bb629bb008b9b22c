//! The events of each command that writes.
//!
//! By default a command sends its own name for each key that it changes, in the class of its group. Only commands that
//! differ from that, or that remove items, need a rule here.

use carousel_protocol::command_table::{CommandId, CommandSpec, Group};
use carousel_protocol::resp::Argv;

use super::Events;
use crate::effect::{Aspect, Change};
use crate::event_classes::Class;

/// How the changes of a command become events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// This event for each changed key. A key that is gone gets only `del`.
    Write(Class, &'static str),
    /// This event for each changed key, and then `del` if the key is gone.
    Remove(Class, &'static str),
    /// `set`, and `expire` if the command names an expiry.
    SetString,
    /// This event, and `expire` or `persist` if the command has changed the expiry.
    Count(&'static str),
    /// `expire`, `persist` or `del`.
    Expiry,
    /// The first event for the key that is gone, and the second for the key that has its value.
    Rename(&'static str, &'static str),
    /// A push to the destination and a pop from the source.
    MoveElement,
    /// `srem` for the source and `sadd` for the destination.
    MoveMember,
    /// The commands that work with the expiry of hash fields.
    FieldExpiry,
    /// A stream command. This event, if any, is for removed entries.
    Stream(&'static str),
    /// No events.
    Silent,
}

fn rule(spec: &CommandSpec, argv: Argv<'_>) -> Rule {
    use Class::{Generic, Hash, List, Set, SortedSet, String};
    use CommandId as C;
    use Rule::{Remove, Write};

    // The word that follows the keys of LMPOP, ZMPOP and their blocking forms.
    let pops = |word: &[u8]| {
        let last_key = spec.key_indices(argv).last();
        last_key
            .and_then(|index| argv.iter().nth(index + 1))
            .is_some_and(|arg| arg.eq_ignore_ascii_case(word))
    };
    match spec.id {
        C::Set | C::SetEx | C::PSetEx | C::SetNx | C::GetSet | C::MSet | C::MSetNx | C::MSetEx => {
            Rule::SetString
        }
        C::BitOp => Write(String, "set"),
        C::Incr | C::Decr | C::IncrBy | C::DecrBy => Write(String, "incrby"),
        C::IncrEx if argv.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(b"BYFLOAT")) => {
            Rule::Count("incrbyfloat")
        }
        C::IncrEx => Rule::Count("incrby"),
        C::SetBit | C::BitField => Write(String, "setbit"),
        C::PfAdd | C::PfMerge => Write(String, "pfadd"),

        C::Del | C::Unlink | C::GetDel | C::DelEx | C::DelIfEq | C::Migrate => Write(Generic, "del"),
        C::Expire | C::PExpire | C::ExpireAt | C::PExpireAt | C::Persist | C::GetEx => Rule::Expiry,
        C::Rename | C::RenameNx => Rule::Rename("rename_from", "rename_to"),
        C::Move => Rule::Rename("move_from", "move_to"),
        C::Copy => Write(Generic, "copy_to"),
        C::Restore | C::RestoreAsking => Write(Generic, "restore"),
        C::FlushAll | C::FlushDb | C::SwapDb => Rule::Silent,

        C::LPush | C::LPushX => Write(List, "lpush"),
        C::RPush | C::RPushX => Write(List, "rpush"),
        C::Sort => Write(List, "sortstore"),
        C::LPop | C::BLPop => Remove(List, "lpop"),
        C::RPop | C::BRPop => Remove(List, "rpop"),
        C::LMPop | C::BLMPop => Remove(List, if pops(b"LEFT") { "lpop" } else { "rpop" }),
        C::LRem => Remove(List, "lrem"),
        C::LTrim => Remove(List, "ltrim"),
        C::LMove | C::BLMove | C::RPopLPush | C::BRPopLPush => Rule::MoveElement,

        C::HSet | C::HSetNx | C::HMSet => Write(Hash, "hset"),
        C::HDel | C::HGetDel => Remove(Hash, "hdel"),
        C::HExpire | C::HPExpire | C::HExpireAt | C::HPExpireAt | C::HPersist | C::HGetEx | C::HSetEx => {
            Rule::FieldExpiry
        }

        C::SRem => Remove(Set, "srem"),
        C::SPop => Remove(Set, "spop"),
        C::SMove => Rule::MoveMember,

        C::ZAdd if has_incr_option(argv) => Write(SortedSet, "zincr"),
        C::ZAdd | C::GeoAdd => Write(SortedSet, "zadd"),
        C::ZIncrBy => Write(SortedSet, "zincr"),
        C::GeoSearchStore => Write(SortedSet, "geosearchstore"),
        C::GeoRadius | C::GeoRadiusByMember => Write(SortedSet, "georadiusstore"),
        C::ZRem => Remove(SortedSet, "zrem"),
        C::ZRemRangeByRank => Remove(SortedSet, "zremrangebyrank"),
        C::ZRemRangeByScore => Remove(SortedSet, "zremrangebyscore"),
        C::ZRemRangeByLex => Remove(SortedSet, "zremrangebylex"),
        C::ZPopMin | C::BZPopMin => Remove(SortedSet, "zpopmin"),
        C::ZPopMax | C::BZPopMax => Remove(SortedSet, "zpopmax"),
        C::ZMPop | C::BZMPop => Remove(SortedSet, if pops(b"MIN") { "zpopmin" } else { "zpopmax" }),

        C::XAdd | C::XTrim => Rule::Stream("xtrim"),
        C::XDel | C::XDelEx | C::XAckDel | C::XReadGroup | C::XClaim | C::XAutoClaim => Rule::Stream("xdel"),
        C::XGroup => match argv.iter().nth(1).unwrap_or_default().to_ascii_uppercase().as_slice() {
            b"CREATE" => Write(Class::Stream, "xgroup-create"),
            b"SETID" => Write(Class::Stream, "xgroup-setid"),
            b"DESTROY" => Write(Class::Stream, "xgroup-destroy"),
            b"DELCONSUMER" => Write(Class::Stream, "xgroup-delconsumer"),
            _ => Rule::Stream("xdel"),
        },
        C::XAck | C::XNack | C::XCfgSet => Rule::Silent,

        C::JsonMSet => Write(Class::Module, "json.set"),
        C::JsonDel | C::JsonForget => Remove(Class::Module, "json.del"),

        C::CoPut => Write(String, "set"),
        _ if spec.is_coordination() => Rule::Silent,
        _ => Write(class_of_group(spec.group_id()), spec.name),
    }
}

fn class_of_group(group: Group) -> Class {
    match group {
        Group::String | Group::Bitmap | Group::HyperLogLog => Class::String,
        Group::List => Class::List,
        Group::Set => Class::Set,
        Group::Hash => Class::Hash,
        Group::SortedSet | Group::Geo => Class::SortedSet,
        Group::Stream => Class::Stream,
        _ if carousel_extensions::type_of_group(group).is_some() => Class::Module,
        _ => Class::Generic,
    }
}

/// Adds the events of a command that has made these changes.
pub(super) fn apply(spec: &CommandSpec, argv: Argv<'_>, changes: &[Change], events: &mut Events<'_>) {
    let Some(first) = changes.first() else { return };
    let of_argument = |index| changes.iter().find(|change| *change.key == *argv.get(index));
    match rule(spec, argv) {
        Rule::Write(class, name) => {
            for change in changes {
                if !events.add_del_if_gone(change) {
                    events.add(class, name, change);
                }
            }
        }
        Rule::Remove(class, name) => {
            events.add(class, name, first);
            events.add_del_if_gone(first);
        }
        Rule::SetString => {
            let keeps_expiry = has_keepttl_option(spec, argv);
            for change in changes {
                let sets = if events.add_del_if_gone(change) { 0 } else { change.sets };
                for _ in 0..sets {
                    events.add(Class::String, "set", change);
                    if !keeps_expiry {
                        events.add_if(Aspect::ExpirySet, Class::Generic, "expire", change);
                    }
                }
            }
        }
        Rule::Count(name) => {
            if !events.add_del_if_gone(first) {
                events.add(Class::String, name, first);
                let expiry = if first.has(Aspect::ExpiryRemoved) { "persist" } else { "expire" };
                events.add_if(Aspect::Retimed, Class::Generic, expiry, first);
            }
        }
        Rule::Expiry => {
            events.add_if(Aspect::ExpirySet, Class::Generic, "expire", first);
            events.add_if(Aspect::ExpiryRemoved, Class::Generic, "persist", first);
            events.add_del_if_gone(first);
        }
        Rule::Rename(from, to) => {
            for (exists, name) in [(false, from), (true, to)] {
                if let Some(change) = changes.iter().find(|change| events.exists(change) == exists) {
                    events.add(Class::Generic, name, change);
                }
            }
        }
        Rule::MoveElement => {
            let (Some(source), Some(destination)) = (of_argument(1), of_argument(2)) else { return };
            let is_left = |index| argv.get(index).eq_ignore_ascii_case(b"LEFT");
            let (pops_left, pushes_left) = match spec.id {
                CommandId::LMove | CommandId::BLMove => (is_left(3), is_left(4)),
                _ => (false, true),
            };
            events.add(Class::List, if pushes_left { "lpush" } else { "rpush" }, destination);
            events.add(Class::List, if pops_left { "lpop" } else { "rpop" }, source);
            events.add_del_if_gone(source);
        }
        Rule::MoveMember => {
            if let Some(source) = of_argument(1) {
                events.add(Class::Set, "srem", source);
                events.add_del_if_gone(source);
            }
            if let Some(destination) = of_argument(2) {
                events.add(Class::Set, "sadd", destination);
            }
        }
        Rule::FieldExpiry => {
            if spec.id == CommandId::HSetEx {
                events.add(Class::Hash, "hset", first);
            }
            if !has_keepttl_option(spec, argv) {
                events.add_if(Aspect::ExpirySet, Class::Hash, "hexpire", first);
            }
            if spec.id != CommandId::HSetEx {
                events.add_if(Aspect::ExpiryRemoved, Class::Hash, "hpersist", first);
            }
            if first.has(Aspect::ItemsRemoved) || first.has(Aspect::Deleted) {
                events.add(Class::Hash, "hdel", first);
                events.add_del_if_gone(first);
            }
        }
        Rule::Stream(removal) => {
            for change in changes {
                if spec.id == CommandId::XAdd {
                    events.add_if(Aspect::Contents, Class::Stream, "xadd", change);
                }
                events.add_if(Aspect::ItemsRemoved, Class::Stream, removal, change);
                events.add_if(Aspect::ConsumerCreated, Class::Stream, "xgroup-createconsumer", change);
            }
        }
        Rule::Silent => {}
    }
}

/// The options of `ZADD` come before the first score. All but `INCR` have two letters.
fn has_incr_option(argv: Argv<'_>) -> bool {
    let mut options = argv.iter().skip(2).take_while(|arg| arg.iter().all(u8::is_ascii_alphabetic));
    options.find(|arg| arg.len() > 2).is_some_and(|arg| arg.eq_ignore_ascii_case(b"INCR"))
}

fn has_keepttl_option(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let first_option = match spec.id {
        CommandId::Set | CommandId::MSetEx => spec.key_indices(argv).last().map_or(argv.len(), |key| key + 2),
        CommandId::HSetEx => 2,
        _ => return false,
    };
    let mut options = argv.iter().skip(first_option).take_while(|arg| !arg.eq_ignore_ascii_case(b"FIELDS"));
    options.any(|arg| arg.eq_ignore_ascii_case(b"KEEPTTL"))
}
