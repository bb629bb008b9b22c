//! Keeps the server-side sessions of one [`Session`](super::Session) alive, one task for each.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use carousel_protocol::{SlotId, key_slot};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::entry::SessionId;
use super::error::{Error, RETRY_PAUSE, through_outages};
use super::session::SessionOptions;
use crate::request_numbers::{RequestNumber, RequestNumbers, WINDOW};
use crate::{ClientError, ClusterClient};

/// A request this far above the last acknowledgement sends another first. The server remembers 1024 requests.
const UNACKNOWLEDGED_MAX: u64 = WINDOW + 256;

/// The server's limit on the lock entries of one session.
const ENTRIES_MAX: usize = 1024;

/// Timers stand still while the machine is suspended, so a wait for doubt reads the clock at least this often.
const CLOCK_CHECK_PAUSE: Duration = Duration::from_millis(250);

/// What a process may assume about its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// The server will keep the session for at least the margin.
    Live,
    /// No heartbeat was answered in time, so the session may expire at any moment. Stop relying on its locks.
    /// It becomes live again if a later heartbeat succeeds.
    InDoubt,
    /// The session has expired or was closed. This is final.
    Ended,
}

/// Names a server-side session. A slot has further ones only for lock entries that its first has no room for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Place {
    slot: SlotId,
    index: usize,
}

/// A cell is empty until its session is open.
type Slots = HashMap<Place, Arc<OnceCell<Arc<SlotSession>>>>;

#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) client: ClusterClient,
    /// Lets guards start their clean-up from any thread.
    pub(super) runtime: Handle,
    ttl: Duration,
    margin: Duration,
    slots: Mutex<Slots>,
    /// Per session, when the last answered heartbeat was sent.
    renewals: watch::Sender<HashMap<Place, Moment>>,
    has_ended: watch::Sender<bool>,
}

/// The server-side session of one slot. It stays open while anything but the keeper holds it.
#[derive(Debug)]
pub(super) struct SlotSession {
    /// Any key of the slot.
    key: Vec<u8>,
    place: Place,
    pub(super) id: SessionId,
    /// A permit for each further lock entry that it may have.
    free_entries: Arc<Semaphore>,
    pub(super) numbers: Arc<RequestNumbers>,
    acknowledged: AtomicU64,
    /// Set by each use, cleared by each heartbeat.
    was_used: AtomicBool,
    /// The user knows the id, and may have given it keys that no guard tracks.
    pub(super) is_pinned: AtomicBool,
}

/// Room for one lock entry in a session. It must be kept until the entry is gone.
#[derive(Debug)]
pub(super) struct EntryRoom {
    pub(super) slot: Arc<SlotSession>,
    _permit: OwnedSemaphorePermit,
}

/// A point in time on two clocks. Tokio's does not count the time for which the machine was suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    instant: Instant,
    since_boot: Duration,
}

impl Moment {
    fn now() -> Self {
        #[cfg(target_os = "linux")]
        let time = clock_gettime(ClockId::Boottime);
        #[cfg(not(target_os = "linux"))]
        let time = clock_gettime(ClockId::Monotonic);
        Self { instant: Instant::now(), since_boot: Duration::new(time.tv_sec as u64, time.tv_nsec as u32) }
    }

    /// When `time` will have passed on either clock.
    fn plus(self, time: Duration) -> Instant {
        let now = Self::now();
        (self.instant + time).min(now.instant + (self.since_boot + time).saturating_sub(now.since_boot))
    }
}

impl Keeper {
    pub(super) fn new(client: ClusterClient, options: SessionOptions) -> Arc<Self> {
        let SessionOptions { ttl, margin } = options;
        Arc::new(Self {
            client,
            runtime: Handle::current(),
            ttl,
            margin,
            slots: Mutex::default(),
            renewals: watch::Sender::default(),
            has_ended: watch::Sender::new(false),
        })
    }

    /// Reads the clock, so it is right also just after the process was paused.
    pub(super) fn state(&self) -> SessionState {
        if *self.has_ended.borrow() {
            SessionState::Ended
        } else if self.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            SessionState::InDoubt
        } else {
            SessionState::Live
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let oldest = self.renewals.borrow().values().copied().min()?;
        Some(oldest.plus(self.ttl - self.margin))
    }

    /// Waits until the state differs from `known`, and returns it.
    pub(super) async fn changed_from(&self, known: SessionState) -> SessionState {
        let mut renewals = self.renewals.subscribe();
        loop {
            let deadline = self.deadline();
            let state = self.state();
            if state != known {
                return state;
            }
            match (state, deadline) {
                (SessionState::Ended, _) => std::future::pending().await,
                (SessionState::Live, Some(deadline)) => {
                    let deadline = deadline.min(Instant::now() + CLOCK_CHECK_PAUSE);
                    let _ = self.unless_ended(timeout_at(deadline, renewals.changed())).await;
                }
                (SessionState::Live, None) | (SessionState::InDoubt, _) => {
                    let _ = self.unless_ended(renewals.changed()).await;
                }
            }
        }
    }

    pub(super) async fn ended(&self) {
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Runs `work`, but drops it if the session ends first.
    pub(super) async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            () = self.ended() => Err(Error::SessionEnded),
            value = work => Ok(value),
        }
    }

    /// Repeats `call` through outages, until it is answered or the session ends.
    pub(super) async fn persist<T, F>(&self, call: impl FnMut() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        self.unless_ended(through_outages(call)).await?.map_err(|error| self.failed(error))
    }

    /// Converts the error of a request that named one of the sessions.
    pub(super) fn failed(&self, error: ClientError) -> Error {
        if error.kind() != "NOSESSION" {
            return error.into();
        }
        self.end();
        Error::SessionEnded
    }

    /// Marks the session as ended. Each slot's task closes its session after the margin, which gives the owner time to stop.
    pub(super) fn end(&self) {
        self.has_ended.send_replace(true);
    }

    /// Ends the session, and closes it in all slots without delay.
    pub(super) fn close(&self) -> JoinSet<Result<bool, ClientError>> {
        self.end();
        let mut closes = JoinSet::new();
        for slot in self.slots().drain().filter_map(|(_, cell)| cell.get().cloned()) {
            let client = self.client.clone();
            closes.spawn_on(async move { client.co_close(&slot.key, &slot.id).await }, &self.runtime);
        }
        closes
    }

    /// The session in the slot of `key`, opened if there is none.
    pub(super) async fn slot(self: &Arc<Self>, key: &[u8]) -> Result<Arc<SlotSession>, Error> {
        self.session_at(key, 0).await
    }

    /// Room for a lock entry, in the first session of the key's slot that has any.
    pub(super) async fn room_for_entry(self: &Arc<Self>, key: &[u8]) -> Result<EntryRoom, Error> {
        let mut index = 0;
        loop {
            // Boxed to keep the future of a lock small.
            let slot = Box::pin(self.session_at(key, index)).await?;
            if let Ok(permit) = slot.free_entries.clone().try_acquire_owned() {
                return Ok(EntryRoom { slot, _permit: permit });
            }
            index += 1;
        }
    }

    async fn session_at(self: &Arc<Self>, key: &[u8], index: usize) -> Result<Arc<SlotSession>, Error> {
        let place = Place { slot: key_slot(key), index };
        let cell = self.slots().entry(place).or_default().clone();
        let open = || async {
            let sent = Moment::now();
            let id = self.client.open_for_process(key, self.ttl).await?;
            let slot = Arc::new(SlotSession {
                key: key.to_vec(),
                place,
                id,
                free_entries: Arc::new(Semaphore::new(ENTRIES_MAX)),
                numbers: RequestNumbers::new(),
                acknowledged: AtomicU64::new(0),
                was_used: AtomicBool::new(true),
                is_pinned: AtomicBool::new(false),
            });
            // An empty session protects nothing, so a slow open must not put the other slots in doubt.
            let sent = match Instant::now() < sent.plus(self.ttl / 3) {
                true => sent,
                false => self.prompt_heartbeat(&slot).await?,
            };
            self.renewed(&slot, sent);
            self.runtime.spawn(self.clone().keep(slot.clone(), sent));
            Ok::<_, ClientError>(slot)
        };
        let slot = self.unless_ended(cell.get_or_try_init(open)).await??.clone();
        slot.was_used.store(true, Ordering::Relaxed);
        Ok(slot)
    }

    /// The next request number of `slot`, for which the server has room.
    pub(super) async fn number(&self, slot: &SlotSession) -> Result<RequestNumber, Error> {
        let number = self.unless_ended(slot.numbers.take()).await?;
        if number.get() > slot.acknowledged.load(Ordering::Relaxed) + UNACKNOWLEDGED_MAX {
            self.heartbeat(slot).await.map_err(|error| self.failed(error))?;
        }
        Ok(number)
    }

    async fn keep(self: Arc<Self>, slot: Arc<SlotSession>, mut renewed: Moment) {
        let heartbeats = async {
            loop {
                sleep_until(renewed.plus(self.ttl / 3)).await;
                if self.retire_if_idle(&slot) {
                    return;
                }
                match self.heartbeat(&slot).await {
                    Ok(sent) => {
                        renewed = sent;
                        self.renewed(&slot, sent);
                    }
                    Err(error) if error.kind() == "NOSESSION" => {
                        self.end();
                        return;
                    }
                    Err(error) => {
                        tracing::warn!(%error, session = %slot.id, "heartbeat failed");
                        sleep(RETRY_PAUSE).await;
                    }
                }
            }
        };
        if self.unless_ended(heartbeats).await.is_err() {
            sleep(self.margin).await;
            if !self.slots().contains_key(&slot.place) {
                return;
            }
        }
        // If this fails, the session expires.
        let _ = self.client.co_close(&slot.key, &slot.id).await;
    }

    /// Pings, and returns a time before the answered request was sent.
    async fn heartbeat(&self, slot: &SlotSession) -> Result<Moment, ClientError> {
        let sent = Moment::now();
        let finished = slot.numbers.finished();
        let ack = (finished > slot.acknowledged.load(Ordering::Relaxed)).then_some(finished);
        self.client.heartbeat(&slot.key, &slot.id, ack, self.ttl).await?;
        slot.acknowledged.fetch_max(finished, Ordering::Relaxed);
        Ok(sent)
    }

    /// Pings until one ping is answered within a third of the ttl.
    async fn prompt_heartbeat(&self, slot: &SlotSession) -> Result<Moment, ClientError> {
        loop {
            let sent = self.heartbeat(slot).await?;
            if Instant::now() < sent.plus(self.ttl / 3) {
                return Ok(sent);
            }
        }
    }

    fn renewed(&self, slot: &SlotSession, sent: Moment) {
        self.renewals.send_modify(|all| {
            all.insert(slot.place, sent);
        });
    }

    /// Forgets a session that owns nothing and was not used since the last heartbeat. Otherwise a process that locks
    /// many different keys would end up pinging every slot.
    fn retire_if_idle(&self, slot: &Arc<SlotSession>) -> bool {
        let mut slots = self.slots();
        let id = slot.place;
        // The cell and the task hold the session; the map holds the cell.
        let is_idle = slots.get(&id).is_some_and(|cell| Arc::strong_count(cell) == 1)
            && Arc::strong_count(slot) == 2
            && !slot.was_used.swap(false, Ordering::Relaxed)
            && !slot.is_pinned.load(Ordering::SeqCst);
        if is_idle {
            slots.remove(&id);
            self.renewals.send_modify(|all| {
                all.remove(&id);
            });
        }
        is_idle
    }

    fn slots(&self) -> MutexGuard<'_, Slots> {
        crate::sync::lock(&self.slots)
    }
}
