//! Commands over several slots that need no copy of their keys. A few short reads decide which single-key commands
//! stand for them, so their cost does not depend on the size of a list, set or stream.

use carousel_commands::{SplitRead, block_timeout_ms};
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::{ReplyWriter, Version};

use super::message::Blob;
use crate::command::OwnedCommand;

/// What stands for a composed command, once its reads are answered.
pub(super) enum Parts {
    /// These writes, and a reply that does not depend on theirs.
    Known(Vec<OwnedCommand>, Vec<u8>),
    /// One command, and its reply.
    One(OwnedCommand),
    /// One read per stream. [`stream_reply`] joins their replies.
    Streams(Vec<OwnedCommand>),
}

fn single(like: &OwnedCommand, args: &[&[u8]]) -> OwnedCommand {
    OwnedCommand::command(like.database, args).counting_as_use(like.counts_as_use)
}

/// The ends of a move: whether it pops from the left, and whether it pushes to the left.
fn ends(command: &OwnedCommand) -> Option<(bool, bool)> {
    let is_left = |index| match command.argv().get(index).to_ascii_uppercase().as_slice() {
        b"LEFT" => Some(true),
        b"RIGHT" => Some(false),
        _ => None,
    };
    match command.spec.id {
        CommandId::RPopLPush | CommandId::BRPopLPush => Some((false, true)),
        CommandId::LMove | CommandId::BLMove => is_left(3).zip(is_left(4)),
        _ => None,
    }
}

/// The steps of a stream read: first the checks of its groups, then one read per stream.
fn stream_steps(command: &OwnedCommand) -> (Vec<OwnedCommand>, Vec<OwnedCommand>) {
    let mut split = SplitRead::new(command.spec, command.argv(), Version::Resp2);
    let steps = std::iter::from_fn(|| split.next_step())
        .map(|(_, args)| single(command, &args.iter().map(Vec::as_slice).collect::<Vec<_>>()));
    steps.partition(|step| step.spec.id == CommandId::XPending)
}

/// The reads that a command needs. `None` if it cannot be composed.
pub(super) fn reads_of(command: &OwnedCommand) -> Option<Vec<OwnedCommand>> {
    use CommandId::{
        BLMPop, BLPop, BRPop, BZMPop, BZPopMax, BZPopMin, LMPop, SMove, XRead, XReadGroup, ZMPop,
    };
    let spec = command.spec;
    let argv = command.argv();
    let read = |args: &[&[u8]]| single(command, args);
    match spec.id {
        XRead | XReadGroup => Some(stream_steps(command).0),
        BLPop | BRPop | BZPopMin | BZPopMax | LMPop | ZMPop | BLMPop | BZMPop => {
            Some(spec.key_indices(argv).map(|index| read(&[b"EXISTS", argv.get(index)])).collect())
        }
        SMove => Some(vec![
            read(&[b"SCARD", argv.get(1)]),
            read(&[b"SCARD", argv.get(2)]),
            read(&[b"SISMEMBER", argv.get(1), argv.get(3)]),
        ]),
        _ if spec.flags.contains(Flags::BLOCKING) && block_timeout_ms(spec, argv).is_err() => None,
        _ => {
            let index: &[u8] = if ends(command)?.0 { b"0" } else { b"-1" };
            Some(vec![read(&[b"LINDEX", argv.get(1), index]), read(&[b"LLEN", argv.get(2)])])
        }
    }
}

/// What to execute for a command, given the replies to [its reads](reads_of).
pub(super) fn parts_of(command: &OwnedCommand, found: &[Blob], version: Version) -> Parts {
    const ZERO: &[u8] = b":0\r\n";
    let argv = command.argv();
    let write = |args: &[&[u8]]| single(command, args);
    let only = |reply: &[u8]| Parts::Known(Vec::new(), reply.to_vec());
    let error = found.iter().find(|reply| reply.starts_with(b"-"));
    match (command.spec.id, ends(command)) {
        (CommandId::XRead | CommandId::XReadGroup, _) if error.is_some() => Parts::Streams(Vec::new()),
        (CommandId::XRead | CommandId::XReadGroup, _) => Parts::Streams(stream_steps(command).1),
        (CommandId::SMove, _) => match error {
            _ if *found[0] == *ZERO => only(ZERO),
            Some(error) => only(error),
            None if *found[2] == *ZERO => only(ZERO),
            None => Parts::Known(
                vec![
                    write(&[b"SREM", argv.get(1), argv.get(3)]),
                    write(&[b"SADD", argv.get(2), argv.get(3)]),
                ],
                b":1\r\n".to_vec(),
            ),
        },
        (_, Some((pops_left, pushes_left))) => match (bulk_of(&found[0]), error) {
            (None, _) => only(&found[0]),
            (Some(_), Some(error)) => only(error),
            (Some(element), None) => {
                let pop = write(&[if pops_left { b"LPOP" } else { b"RPOP" }, argv.get(1)]);
                let push = write(&[if pushes_left { b"LPUSH" } else { b"RPUSH" }, argv.get(2), element]);
                let mut reply = Vec::new();
                ReplyWriter::new(&mut reply, version).bulk(element);
                Parts::Known(vec![pop, push], reply)
            }
        },
        // A pop from the first key that exists. If none does, any key gives the nil or the syntax error.
        (_, None) => {
            let indices: Vec<_> = command.spec.key_indices(argv).collect();
            let chosen = indices[found.iter().position(|reply| **reply != *ZERO).unwrap_or(0)];
            let args: Vec<_> = argv.iter().collect();
            let mut args =
                [&args[..indices[0]], &[args[chosen]], &args[indices[0] + indices.len()..]].concat();
            // Only keys follow its count, as in `LMPOP 2 a b`.
            if !command.spec.arity_ok(args.len()) {
                return only(b"-ERR syntax error\r\n");
            }
            if command.spec.keys.count_at > 0 {
                args[usize::from(command.spec.keys.count_at)] = b"1";
            }
            Parts::One(write(&args))
        }
    }
}

/// The reply to a stream read, from the replies to its reads and then to its parts.
pub(super) fn stream_reply<'r>(
    command: &OwnedCommand,
    version: Version,
    replies: impl Iterator<Item = &'r [u8]>,
) -> Vec<u8> {
    let mut split = SplitRead::new(command.spec, command.argv(), version);
    for reply in replies {
        if split.next_step().is_some() {
            split.take_reply(reply);
        }
    }
    split.finish()
}

/// The contents of a bulk string reply.
fn bulk_of(reply: &[u8]) -> Option<&[u8]> {
    let head = reply.iter().position(|byte| *byte == b'\n')?;
    reply.starts_with(b"$").then(|| reply.get(head + 1..reply.len() - 2))?
}
