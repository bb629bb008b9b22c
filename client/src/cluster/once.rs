//! Writes that are retried, yet take effect once.
//!
//! A write travels in `CO.EXEC ... ONCE session n`, and the server answers a repeat with the stored reply. Each slot
//! needs its own session. These sessions own nothing, so no task keeps them alive: a write renews its session if
//! that is due, and an unused one expires.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use carousel_protocol::command_table::{self, CommandId, Flags, Group, Place};
use carousel_protocol::resp::Reply;
use carousel_protocol::{SlotId, key_slot};
use tokio::time::Instant;

use super::{ClusterClient, Lane, unexpected};
use crate::request_numbers::{RequestNumber, RequestNumbers};
use crate::router::Subject;
use crate::{Address, ClientError, Intent, RetryOptions};

const TTL_MIN: Duration = Duration::from_secs(60);
/// The server's limit.
const TTL_MAX: Duration = Duration::from_secs(600);

/// The sessions of one client, by slot.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<HashMap<SlotId, Arc<Current>>>);

/// Locked while the session is opened or renewed.
type Current = tokio::sync::Mutex<Option<OnceSession>>;

#[derive(Clone, Debug)]
struct OnceSession {
    id: Vec<u8>,
    numbers: Arc<RequestNumbers>,
    /// When the request that last started the ttl was sent.
    renewed: Instant,
}

impl ClusterClient {
    /// A handle that retries a write after a broken connection or a failover, without executing it twice.
    ///
    /// This covers commands whose keys are in one slot and that do not block, except scripts. Other writes are never
    /// sent again after an attempt of unknown outcome. The replies of covered writes are in RESP2 form.
    ///
    /// A write can still end in [`ClientError::OutcomeUnknown`]: at the deadline, or if the server has ended the
    /// session that remembered it. It has then happened once or not at all.
    #[must_use]
    pub fn with_exactly_once(&self) -> Self {
        Self { is_exactly_once: true, ..self.clone() }
    }

    pub(crate) fn is_exactly_once(&self) -> bool {
        self.is_exactly_once
    }

    /// Runs a write of a handle from [`Self::with_exactly_once`].
    pub(super) async fn write_once(
        &self,
        slot: Option<SlotId>,
        args: &[&[u8]],
    ) -> Result<(Address, Reply), ClientError> {
        let at_most_once = RetryOptions { retry_unknown_writes: false, ..self.shared.options.retry.clone() };
        let send_plain =
            || self.run_in(Lane::Ordinary, &at_most_once, Intent::Write, Subject::Keys(slot), args);
        let Some((key, flags)) = batchable(args) else { return send_plain().await };
        let started = Instant::now();
        let count = args.len().to_string();
        let clauses = [&[&b"DO"[..], count.as_bytes()], args].concat();
        let (address, reply) = match self.exec_once(key, &clauses).await {
            // A full server stores no replies, but commands such as DEL must still be able to free memory.
            Err(error) if error.kind() == "OOM" && !flags.contains(Flags::DENYOOM) => {
                return send_plain().await;
            }
            answer => answer?,
        };
        match reply.as_array() {
            Some([Reply::Integer(1), _, Reply::Array(replies)]) => match replies.as_slice() {
                // Its reply was too large to store. `Refused` would invite the caller to repeat it.
                [Reply::Error(text)] if text.starts_with("ERR the command was executed") => {
                    Err(ClientError::OutcomeUnknown { address, why: text.clone(), waited: started.elapsed() })
                }
                [Reply::Error(text)] => Err(ClientError::Refused { address, text: text.clone() }),
                [reply] => Ok((address, reply.clone())),
                _ => Err(unexpected(address, "one reply", &reply)),
            },
            _ => Err(unexpected(address, "the result of a batch", &reply)),
        }
    }

    /// Sends `CO.EXEC key ONCE ...` followed by `clauses`, until it is answered or the time is up.
    pub(crate) async fn exec_once(
        &self,
        key: &[u8],
        clauses: &[&[u8]],
    ) -> Result<(Address, Reply), ClientError> {
        let slot = key_slot(key);
        let started = Instant::now();
        let retry = &self.shared.options.retry;
        let current = self
            .shared
            .once
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(slot)
            .or_default()
            .clone();
        let mut attempts = 0;
        let mut pause = retry.pause_min;
        let mut last = "no session could be opened or renewed".to_owned();
        loop {
            let left = retry.deadline.saturating_sub(started.elapsed());
            let numbered = tokio::time::timeout(left, self.next_number(key, &current));
            let (false, Ok(numbered)) = (left.is_zero(), numbered.await) else {
                return Err(ClientError::Deadline { waited: started.elapsed(), attempts, last });
            };
            let (session, number) = numbered?;
            let finished = session.numbers.finished();
            let n = number.get().to_string();
            let ack = finished.to_string();
            let head: [&[u8]; 7] =
                [b"CO.EXEC", key, b"ONCE", &session.id, n.as_bytes(), b"ACK", ack.as_bytes()];
            let deadline = retry.deadline.saturating_sub(started.elapsed());
            let repeat = RetryOptions { retry_unknown_writes: true, deadline, ..retry.clone() };
            let args = [&head, clauses].concat();
            attempts += 1;
            // `Refused` means that no attempt can have been executed, so a new number is safe. A refusal that
            // follows an attempt of unknown outcome arrives as `OutcomeUnknown`.
            match self.run_in(Lane::Primary, &repeat, Intent::Write, Subject::Keys(Some(slot)), &args).await {
                Err(error) if error.kind() == "NOSESSION" => {
                    current.lock().await.take_if(|current| current.id == session.id);
                    last = error.to_string();
                }
                // The stored replies are too large. The next request acknowledges more of them.
                Err(error) if error.kind() == "LIMIT" && finished + 1 < number.get() => {
                    last = error.to_string();
                }
                // Later requests have overtaken this one. Giving up its number lets their replies be acknowledged.
                Err(ClientError::Refused { text, .. })
                    if text.starts_with("LIMIT ") && text.contains("send ACK") && !number.is_latest() =>
                {
                    last = text;
                }
                result => return result,
            }
            drop(number);
            tokio::time::sleep(pause).await;
            pause = pause.saturating_mul(2).min(retry.pause_max);
        }
    }

    /// A request number in a session that will outlive the retries of one call.
    async fn next_number(
        &self,
        key: &[u8],
        current: &Current,
    ) -> Result<(OnceSession, RequestNumber), ClientError> {
        let ttl = self.shared.options.retry.deadline.saturating_mul(3).clamp(TTL_MIN, TTL_MAX);
        let ask = async |args: &[&[u8]]| {
            self.run_repeatable(Intent::Read, Lane::Primary, key_slot(key), args).await
        };
        let mut current = current.lock().await;
        current.take_if(|session| session.renewed.elapsed() >= ttl);
        if let Some(session) = current.as_mut().filter(|session| session.renewed.elapsed() >= ttl / 3) {
            let sent = Instant::now();
            let pinged = ask(&[b"CO.PING", key, &session.id]).await;
            match pinged {
                Ok(_) => session.renewed = sent,
                Err(error) if error.kind() == "NOSESSION" => *current = None,
                Err(error) => return Err(error),
            }
        }
        let session = match current.clone() {
            Some(session) => session,
            None => {
                let renewed = Instant::now();
                let id = match ask(&[b"CO.OPEN", key, ttl.as_millis().to_string().as_bytes()]).await? {
                    (_, Reply::Bulk(id)) => id,
                    (from, reply) => return Err(unexpected(from, "a session id", &reply)),
                };
                current.insert(OnceSession { id, numbers: RequestNumbers::new(), renewed }).clone()
            }
        };
        drop(current);
        let number = session.numbers.take().await;
        Ok((session, number))
    }
}

/// The first key and the flags of a write that `CO.EXEC` can run.
fn batchable<'a>(args: &[&'a [u8]]) -> Option<(&'a [u8], Flags)> {
    let spec = command_table::lookup(args.first()?).filter(|spec| spec.arity_ok(args.len()))?;
    let (place, flags) =
        spec.subcommand(args.get(1)?).map_or((spec.place, spec.flags), |sub| (sub.place, sub.flags));
    let is_allowed = match spec.id {
        CommandId::XReadGroup => !args.iter().any(|arg| arg.eq_ignore_ascii_case(b"BLOCK")),
        id if spec.is_coordination() => id == CommandId::CoPut,
        _ => place == Place::Key && flags.contains(Flags::WRITE) && spec.group_id() != Group::Scripting,
    };
    let mut keys = spec.keys.indices(args.len(), |index| args[index]).filter_map(|index| args.get(index));
    let first = keys.next()?;
    (is_allowed && keys.all(|key| key_slot(key) == key_slot(first))).then_some((first, flags))
}
