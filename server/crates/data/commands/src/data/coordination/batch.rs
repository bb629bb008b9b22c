//! `CO.EXEC`: conditions and commands in one record, and replies that are remembered for retries.

use carousel_protocol::command_table::coordination::{Batch, Condition, Once};
use carousel_protocol::command_table::{CommandId, CommandSpec, Group, Place};
use carousel_protocol::resp::number::parse_i64;
use carousel_protocol::resp::{Argv, ReplyWriter, Version};
use xxhash_rust::xxh3::Xxh3;

use super::session::{self, Acknowledgement, DIGEST_BYTES};
use super::state::{Reader, Writer, reserve};
use super::{keys, lock};
use crate::data::blocking::may_block;
use crate::data::exec::{Exec, LogRoom, Outcome};
use crate::error::CommandError;

/// Bytes of a batch's replies. A command whose reply does not fit gets an error in its place.
const REPLY_BYTES_MAX: usize = 16 << 20;

/// Executes one command of a batch.
type Run<'r> = dyn FnMut(&'static CommandSpec, &mut Exec<'_>, Argv<'_>) + 'r;

/// `CO.EXEC key [ONCE session n [ACK m]] [ANYSLOT] [IF key ...]... [DO argc command arg...]...`
pub(crate) fn execute_batch(exec: &mut Exec<'_>, argv: Argv<'_>, run: &mut Run<'_>) -> Outcome {
    let batch = Batch::parse(argv)?;
    check(exec, &batch)?;
    let reply = match batch.once {
        Some(once) => run_once(exec, &batch, once, digest_of(argv, &batch), run)?,
        None => run_if(exec, &batch, run),
    };
    write_in(&mut exec.reply, &reply);
    Ok(())
}

/// Checks that every command may be in a batch, and that all keys are in the first one's slot.
fn check(exec: &Exec<'_>, batch: &Batch<'_>) -> Outcome {
    batch.commands.iter().try_for_each(|&(spec, argv)| check_command(spec, argv))?;
    if keys_of(batch).all(|key| exec.tables.modes.slot_of(exec.database, key) == exec.slot) {
        Ok(())
    } else {
        Err(CommandError::CrossSlot)
    }
}

/// Checks that a command may be in a batch.
pub(super) fn check_command(spec: &'static CommandSpec, argv: Argv<'_>) -> Outcome {
    let is_allowed = match spec.place_for(argv) {
        _ if spec.is_coordination() => matches!(spec.id, CommandId::CoPut | CommandId::CoGet),
        Place::Key => spec.group_id() != Group::Scripting && !spec.routes_by_other_than_keys(),
        Place::Blocking => !may_block(spec, argv),
        _ => false,
    };
    match is_allowed && spec.key_indices(argv).next().is_some() {
        true => Ok(()),
        false => Err(CommandError::NotInBatch { command: spec.name }),
    }
}

/// The keys of a batch's conditions and commands.
pub(super) fn keys_of<'a>(batch: &Batch<'a>) -> impl Iterator<Item = &'a [u8]> {
    let of_commands = batch
        .commands
        .iter()
        .flat_map(|&(spec, argv)| spec.key_indices(argv).map(move |index| argv.get(index)));
    batch.conditions.iter().map(|(key, _)| *key).chain(of_commands)
}

/// The same for a request. A malformed one has none.
pub fn batch_keys(argv: Argv<'_>) -> Vec<&[u8]> {
    Batch::parse(argv).map(|batch| keys_of(&batch).collect()).unwrap_or_default()
}

/// Identifies a request across its retries, which may carry another `ACK`.
pub(super) fn digest_of(argv: Argv<'_>, batch: &Batch<'_>) -> [u8; DIGEST_BYTES] {
    let mut digest = Xxh3::new();
    for arg in argv.skip(batch.body_at) {
        digest.update(&(arg.len() as u64).to_le_bytes());
        digest.update(arg);
    }
    digest.digest128().to_le_bytes()
}

/// Returns the remembered reply, or runs the batch and remembers its reply.
fn run_once(
    exec: &mut Exec<'_>,
    batch: &Batch<'_>,
    once: Once<'_>,
    digest: [u8; DIGEST_BYTES],
    run: &mut Run<'_>,
) -> Result<Vec<u8>, CommandError> {
    let reader = Reader::of(exec);
    let number = once.number;
    let (id, session) = session::find(reader, once.session)?;
    let acknowledgement = Acknowledgement::of(reader, id, session, once.acknowledged);
    if let Some(reply) = remembered_reply(reader, (id, number), &acknowledgement, &digest)? {
        reserve(exec, [])?;
        acknowledgement.store(&mut Writer::of(exec), id, None);
        return Ok(reply);
    }
    reserve(exec, [])?;
    Writer::of(exec).revision();
    exec.tables.coordination.is_once = true;
    let reply = run_if(exec, batch, run);
    exec.tables.coordination.is_once = false;
    // No command of a batch can end the session or change its numbers.
    acknowledgement.store(&mut Writer::of(exec), id, Some((number, &[&digest[..], &reply].concat())));
    Ok(reply)
}

/// The reply that a session remembers for a request number. `None` if the number is new, and there is room for its reply.
pub(super) fn remembered_reply(
    reader: Reader<'_>,
    (id, number): (u64, u64),
    acknowledgement: &Acknowledgement,
    digest: &[u8; DIGEST_BYTES],
) -> Result<Option<Vec<u8>>, CommandError> {
    if acknowledgement.session.is_acknowledged(number) {
        return Err(CommandError::Stale);
    }
    if let Some(stored) = reader.remembered(id, number) {
        return Ok(Some(stored.strip_prefix(digest).ok_or(CommandError::NumberReused)?.to_vec()));
    }
    if acknowledgement.session.is_finished_lock(number) || lock::entry_of(reader, id, number).is_some() {
        return Err(CommandError::NumberReused);
    }
    acknowledgement.check_room_for_reply().map(|()| None)
}

/// Runs the commands if all conditions hold. Returns the batch's reply in RESP2.
fn run_if(exec: &mut Exec<'_>, batch: &Batch<'_>, run: &mut Run<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let mut reply = ReplyWriter::new(&mut out, Version::Resp2);
    if let Some(index) =
        batch.conditions.iter().position(|&(key, condition)| !condition_holds(exec, key, condition))
    {
        reply.array(2);
        reply.integer(0);
        reply.integer(index as i64);
        return out;
    }
    let mut replies = Vec::new();
    let bytes_before = exec.effects.len_bytes();
    let room = exec.room;
    for &(spec, argv) in &batch.commands {
        let start = replies.len();
        let written = exec.effects.len_bytes() - bytes_before;
        let reserve = |bytes| room.reserve_bytes(written + bytes);
        let mut inner = Exec {
            tables: exec.tables,
            effects: exec.effects,
            reply: ReplyWriter::new(&mut replies, Version::Resp2).up_to(start.max(REPLY_BYTES_MAX) + 1024),
            room: LogRoom::new(&reserve),
            looks_beyond_slot: false,
            ..*exec
        };
        run(spec, &mut inner, argv);
        if inner.reply.is_over() {
            inner.reply.out.truncate(start);
            inner
                .reply
                .error("ERR the command was executed, but its reply does not fit the 16 MiB of a batch");
        }
    }
    reply.array(3);
    reply.integer(1);
    reply.integer(Reader::of(exec).cursor() as i64);
    reply.array(batch.commands.len());
    out.append(&mut replies);
    out
}

/// Whether a condition of a batch is true in the slot and database of `exec`.
pub fn condition_holds(exec: &mut Exec<'_>, key: &[u8], condition: Condition<'_>) -> bool {
    match condition {
        Condition::Version(version) => keys::has_version(exec, key, version),
        Condition::Value(value) => {
            keys::refresh(exec, key)
                && Reader::of(exec).key(key).and_then(|entry| entry.string()).as_deref() == Some(value)
        }
        Condition::Held(token) => lock::is_held(Reader::of(exec), key, token as u64),
    }
}

/// Writes a RESP2 reply for a client of either version. Only the nulls differ.
pub(super) fn write_in(reply: &mut ReplyWriter<'_>, mut resp2: &[u8]) {
    while reply.version != Version::Resp2
        && let Some(end) = resp2.windows(2).position(|pair| pair == b"\r\n")
    {
        let len = match (resp2[0], parse_i64(&resp2[1..end])) {
            (b'$' | b'*', Some(-1)) => {
                reply.null();
                resp2 = &resp2[end + 2..];
                continue;
            }
            (b'$', Some(bytes)) => end + 2 + bytes as usize + 2,
            _ => end + 2,
        };
        reply.out.extend_from_slice(&resp2[..len]);
        resp2 = &resp2[len..];
    }
    reply.out.extend_from_slice(resp2);
}
