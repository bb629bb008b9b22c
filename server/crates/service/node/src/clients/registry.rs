//! The clients of a node: what `CLIENT LIST` shows and `CLIENT KILL` ends.
//!
//! Touched when a client comes and goes; while it is there, its connection writes a few atomics per batch.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{
    AtomicBool, AtomicI32, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;

use carousel_acl::{Account, DEFAULT_USER};
use carousel_commands::{DirtyFlag, Now, WeakDirtyFlag};
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, ShardId};
use carousel_runtime::hang_up::HangUp;
use futures::task::AtomicWaker;

use super::mode::Mode;
use super::pubsub::Kind;
use super::push::PushQueue;
use super::tracking::TrackingMode;
use super::watch_memory::{WatchMemory, WatchPart};

/// One end of a client's connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClientAddr {
    /// Address and port.
    Tcp(SocketAddr),
    /// Path of the Unix socket that clients of this machine connect to; both ends are named by it.
    Unix(Arc<str>),
}

impl ClientAddr {
    /// Is it on this machine for certain?
    pub fn is_local(&self) -> bool {
        match self {
            Self::Tcp(addr) => addr.ip().is_loopback(),
            Self::Unix(_) => true,
        }
    }

    /// The IP address, if it has one.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp(addr) => Some(addr.ip()),
            Self::Unix(_) => None,
        }
    }
}

/// IPv4 clients of an IPv6 socket are shown by their IPv4 address.
impl From<SocketAddr> for ClientAddr {
    fn from(addr: SocketAddr) -> Self {
        Self::Tcp(SocketAddr::new(addr.ip().to_canonical(), addr.port()))
    }
}

impl fmt::Display for ClientAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(addr) => addr.fmt(f),
            Self::Unix(path) => write!(f, "{path}:0"),
        }
    }
}

/// Ends the waiting of a client, unless somebody has ended it before; says whether it has.
pub type EndWaiting = Box<dyn Fn() -> bool + Send + Sync>;

/// See [`ClientRegistry::use_own_id_range`]. Every node may have given out the ids below this.
pub const IDS_PER_RANGE: u64 = 1 << 32;

/// One connected client.
pub struct Client {
    /// Never used twice by a process. See [`ClientRegistry::use_own_id_range`].
    pub id: u64,
    /// Its address.
    pub addr: ClientAddr,
    /// The address that it connected to.
    pub laddr: ClientAddr,
    /// The shard whose thread has accepted it. Another thread may serve it for a while.
    pub shard: ShardId,
    /// When it connected.
    pub created_unix_ms: u64,
    /// Its relayed requests.
    pub relayed: super::InFlight,
    /// The request on keys that its connection awaits, unless that blocks.
    pub awaited: super::InFlight,
    /// See [`Self::note_use_of_other_nodes`].
    has_used_other_nodes: AtomicBool,
    last_active_unix_ms: AtomicU64,
    /// The last command's index, and above 16 bits one more than that of its subcommand.
    last_command: AtomicU32,
    resp3: AtomicBool,
    database: AtomicU16,
    pub mode: Mode,
    /// See [`ClientRegistry::is_standalone`].
    is_cluster_standalone: Arc<AtomicBool>,
    is_on_shard_port: AtomicBool,
    no_evict: AtomicBool,
    no_touch: AtomicBool,
    monitors: AtomicBool,
    tracks: AtomicBool,
    tracks_prefixes: AtomicBool,
    /// The id of the client that receives its invalidations, or 0.
    redirect: AtomicU64,
    is_redirect_broken: AtomicBool,
    /// How many subscriptions of each kind it has.
    subscriptions: [AtomicUsize; 3],
    /// Bytes read and not executed yet.
    input_bytes: AtomicUsize,
    /// Bytes of replies that are being written.
    output_bytes: AtomicUsize,
    /// Since when these are more than they may be for long; 0 while they are not.
    output_above_since_unix_ms: AtomicU64,
    /// What the system had not sent when [`Client::note_progress`] looked last.
    unsent_bytes: AtomicUsize,
    /// Something that takes longer than a batch is done for it.
    busy: AtomicBool,
    waiting: AtomicU8,
    end_waiting: Mutex<Option<EndWaiting>>,
    /// Its connection, while it waits.
    waiter: AtomicWaker,
    /// Commands queued by MULTI; -1 without.
    queued: AtomicI32,
    /// The memory that they take.
    queued_bytes: AtomicUsize,
    /// The memory of what `CO.WAIT` runs for it.
    wait_bytes: AtomicUsize,
    /// The memory of the keys of its `WATCH`.
    watched_bytes: AtomicUsize,
    /// Of its last WATCH.
    watch: Mutex<WeakDirtyFlag>,
    names: Mutex<ClientNames>,
    /// Its user; `None` stands for `default`.
    account: Mutex<Option<Arc<Account>>>,
    killed: AtomicBool,
    dismissed: AtomicBool,
    line: OnceLock<Arc<HangUp>>,
    pub(super) pushes: PushQueue,
}

/// What a client says of itself.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ClientNames {
    /// `CLIENT SETNAME`.
    pub name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub lib_name: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub lib_version: String,
}

/// What clients take of the memory: requests that are not executed, transactions, and replies that are not sent.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ClientBuffers {
    /// Bytes of all.
    pub all: usize,
    /// Bytes of requests of the client that has most of them.
    pub input_max: usize,
    /// The same with replies.
    pub output_max: usize,
    /// The part of all that is for watches, also for those of other nodes' clients.
    pub watches: usize,
}

/// How `CLIENT UNBLOCK` ends a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unblock {
    /// As if its time were over.
    Timeout,
    /// With the error `UNBLOCKED`.
    Error,
}

/// A client does not wait; it waits; it waits and is to stop, in one of two ways.
const WAITS_NOT: u8 = 0;
const WAITS: u8 = 1;
const TO_TIME_OUT: u8 = 2;
const TO_FAIL: u8 = 3;

/// No command yet.
const NO_COMMAND: u32 = u32::MAX;

impl Client {
    /// What the client says of itself, to read or change.
    #[inline]
    pub fn names(&self) -> MutexGuard<'_, ClientNames> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its user, as of the last time that its connection looked.
    pub fn account(&self) -> Option<Arc<Account>> {
        self.account.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// See [`Account::serial`].
    pub fn user_serial(&self) -> u32 {
        self.account().map_or(0, |account| account.serial)
    }

    pub(super) fn set_account(&self, account: Arc<Account>) {
        *self.account.lock().unwrap_or_else(PoisonError::into_inner) = Some(account);
    }

    /// Whether it waits for a command that may delete its own user. Its connection closes itself after the reply.
    pub(crate) fn is_changing_users(&self) -> bool {
        self.busy.load(Ordering::Relaxed) && matches!(&*self.last_command_name(), "acl|deluser" | "acl|load")
    }

    /// Notes what the client did last; once per batch is enough.
    #[inline]
    pub fn note(&self, now: Now, entry: EntryId) {
        self.note_active(now);
        self.last_command.store(entry.index() as u32, Ordering::Relaxed);
    }

    /// The client has not been silent until now.
    #[inline]
    pub fn note_active(&self, now: Now) {
        self.last_active_unix_ms.store(now.unix_ms, Ordering::Relaxed);
    }

    /// Something that takes longer than a batch is done for the client from now on, or no longer: it is not silent meanwhile.
    #[inline]
    pub fn set_busy(&self, is_busy: bool, now: Now) {
        self.note_active(now);
        self.busy.store(is_busy, Ordering::Relaxed);
    }

    /// A client that takes what it is sent is active, however long that lasts. To be called again and again.
    pub fn note_progress(&self, now: Now) {
        if self.output_bytes() == 0 {
            return;
        }
        let unsent_bytes = self.unsent_bytes();
        if self.unsent_bytes.swap(unsent_bytes, Ordering::Relaxed) != unsent_bytes {
            self.note_active(now);
        }
    }

    /// Milliseconds since the client was last active; what the setting `timeout` is compared with.
    pub fn idle_ms(&self, now: Now) -> u64 {
        now.unix_ms.saturating_sub(self.last_active_unix_ms.load(Ordering::Relaxed))
    }

    /// Whether `timeout` does not apply: the client waits for a reply, for MONITOR lines or for messages.
    pub fn may_be_idle(&self) -> bool {
        self.busy.load(Ordering::Relaxed) || self.monitors.load(Ordering::Relaxed) || self.is_subscriber()
    }

    /// Must its connection end? Its loop looks after each wake-up.
    #[inline]
    pub fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    /// Asks its connection to end and wakes it.
    pub fn kill(&self) {
        self.killed.store(true, Ordering::Release);
        // Either this finds the line, or whoever gives it finds that the connection is killed.
        fence(Ordering::SeqCst);
        if let Some(line) = self.line.get() {
            line.hang_up();
        }
    }

    /// Asks its connection to begin no further request, to answer those that it has begun, and then to close.
    pub fn dismiss(&self) {
        self.dismissed.store(true, Ordering::Release);
        self.wake_task();
    }

    #[inline]
    pub fn is_dismissed(&self) -> bool {
        self.dismissed.load(Ordering::Acquire)
    }

    /// Whether it waits for `SHUTDOWN`, which has no reply.
    pub fn awaits_shutdown(&self) -> bool {
        self.busy.load(Ordering::Relaxed) && self.last_command_name() == "shutdown"
    }

    /// What the client is connected by; given once. A kill hangs up, also one that came before, and so wakes the connection.
    pub fn set_line(&self, line: Arc<HangUp>) {
        let _ = self.line.set(line);
        fence(Ordering::SeqCst);
        if self.is_killed()
            && let Some(line) = self.line.get()
        {
            line.hang_up();
        }
    }

    /// What [`Self::set_line`] was given, or else a new one.
    pub fn line_handle(&self) -> Arc<HangUp> {
        self.line.get().cloned().unwrap_or_default()
    }

    /// Whether it can still be given something: it may have gone, and its connection not know of it yet.
    pub fn is_there(&self) -> bool {
        !self.is_killed() && self.line.get().is_none_or(|line| !line.has_ended())
    }

    pub(super) fn version(&self) -> Version {
        if self.resp3.load(Ordering::Relaxed) { Version::Resp3 } else { Version::Resp2 }
    }

    pub(crate) fn set_resp3(&self, on: bool) {
        self.resp3.store(on, Ordering::Relaxed);
    }

    pub fn set_database(&self, database: Database) {
        self.database.store(database.get(), Ordering::Relaxed);
    }

    /// The number of its database.
    pub fn database_number(&self) -> u16 {
        self.database.load(Ordering::Relaxed)
    }

    pub(crate) fn set_on_shard_port(&self) {
        self.is_on_shard_port.store(true, Ordering::Relaxed);
    }

    /// A request of this client may have changed the counters of another node, so its next `INFO` must ask that node.
    #[inline]
    pub fn note_use_of_other_nodes(&self) {
        self.has_used_other_nodes.store(true, Ordering::Relaxed);
    }

    /// Whether [`Self::note_use_of_other_nodes`] has been called since this was.
    pub fn take_use_of_other_nodes(&self) -> bool {
        self.has_used_other_nodes.swap(false, Ordering::Relaxed)
    }

    /// Whether its requests are relayed, so that it sees the whole cluster as one server.
    pub fn relays(&self) -> bool {
        self.mode.relays(self.is_cluster_standalone.load(Ordering::Relaxed))
    }

    /// Whether the endpoint that it is connected to covers the keys of `shard`.
    pub(crate) fn sees_shard(&self, shard: ShardId) -> bool {
        self.shard == shard || !self.is_on_shard_port.load(Ordering::Relaxed)
    }

    /// Whether it has any subscription. Such a client is of the class `pubsub`.
    pub fn is_subscriber(&self) -> bool {
        self.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0)
    }

    pub(super) fn subscriptions(&self, kind: Kind) -> usize {
        self.subscriptions[kind as usize].load(Ordering::Relaxed)
    }

    pub(super) fn set_subscriptions(&self, kind: Kind, count: usize) {
        self.subscriptions[kind as usize].store(count, Ordering::Relaxed);
    }

    pub fn set_no_evict(&self, on: bool) {
        self.no_evict.store(on, Ordering::Relaxed);
    }

    pub fn set_no_touch(&self, on: bool) {
        self.no_touch.store(on, Ordering::Relaxed);
    }

    pub(super) fn set_tracking(&self, mode: Option<TrackingMode>, redirect: Option<u64>) {
        self.redirect.store(redirect.unwrap_or(0), Ordering::Relaxed);
        self.is_redirect_broken.store(false, Ordering::Relaxed);
        self.tracks.store(mode.is_some(), Ordering::Relaxed);
        self.tracks_prefixes.store(mode == Some(TrackingMode::Broadcast), Ordering::Relaxed);
    }

    /// What `CLIENT GETREDIR` replies: -1 without tracking, 0 without a redirection, or else a client id.
    pub fn redirect(&self) -> i64 {
        if self.tracks.load(Ordering::Relaxed) { self.redirect.load(Ordering::Relaxed) as i64 } else { -1 }
    }

    /// Whether an invalidation was lost because the client that was to receive it had disconnected.
    pub fn is_redirect_broken(&self) -> bool {
        self.is_redirect_broken.load(Ordering::Relaxed)
    }

    pub(super) fn set_redirect_broken(&self) {
        self.is_redirect_broken.store(true, Ordering::Relaxed);
    }

    pub fn set_monitors(&self, on: bool) {
        self.monitors.store(on, Ordering::Relaxed);
    }

    /// Notes the bytes that were read and are not executed.
    #[inline]
    pub fn set_input(&self, bytes: usize) {
        self.input_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Notes that so many bytes of replies are being written from now on, 0 when that is done.
    #[inline]
    pub fn set_output(&self, bytes: usize) {
        self.output_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Bytes that were written to it and that the system still keeps.
    pub fn unsent_bytes(&self) -> usize {
        self.line.get().map_or(0, |line| line.unsent_bytes())
    }

    /// Bytes of replies and pushes that the client has not taken yet.
    pub fn output_bytes(&self) -> usize {
        self.reply_bytes() + self.push_bytes()
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.output_bytes.load(Ordering::Relaxed)
    }

    /// For how many ms it has let more than `limit` bytes wait, as far as somebody has been looking by this function.
    pub fn output_above_ms(&self, limit: usize, now: Now) -> u64 {
        if self.output_bytes() <= limit {
            self.output_above_since_unix_ms.store(0, Ordering::Relaxed);
            return 0;
        }
        match self.output_above_since_unix_ms.load(Ordering::Relaxed) {
            0 => {
                self.output_above_since_unix_ms.store(now.unix_ms, Ordering::Relaxed);
                0
            }
            since => now.unix_ms.saturating_sub(since),
        }
    }

    /// The client begins to wait in a blocking command, or ends it. What [`Self::unblock`] asked for before is forgotten.
    pub fn set_waiting(&self, end: Option<EndWaiting>) {
        let mut current = self.end_waiting.lock().unwrap_or_else(PoisonError::into_inner);
        self.waiting.store(if end.is_some() { WAITS } else { WAITS_NOT }, Ordering::Release);
        *current = end;
    }

    /// Who is to be woken when somebody asks it to stop waiting.
    pub fn wake_when_unblocked(&self, waker: &Waker) {
        self.waiter.register(waker);
    }

    /// Makes a blocked client check its permissions again.
    pub fn wake(&self) {
        self.waiter.wake();
    }

    /// How many commands MULTI has queued, and how many bytes they take; `None` without MULTI.
    #[inline]
    pub fn set_queued(&self, queued: Option<(usize, usize)>) {
        let count = queued.map_or(-1, |(count, _)| i32::try_from(count).unwrap_or(i32::MAX));
        self.queued.store(count, Ordering::Relaxed);
        self.queued_bytes.store(queued.map_or(0, |(_, bytes)| bytes), Ordering::Relaxed);
    }

    /// Notes the memory of what `CO.WAIT` runs for it.
    pub fn set_wait_bytes(&self, bytes: usize) {
        self.wait_bytes.store(bytes, Ordering::Relaxed);
    }

    /// It watches keys that take so much memory. The flag says whether one has changed, and goes with the last of them.
    pub fn set_watch(&self, trip: &DirtyFlag, bytes: usize) {
        self.watched_bytes.store(bytes, Ordering::Relaxed);
        *self.watch.lock().unwrap_or_else(PoisonError::into_inner) = trip.downgrade();
    }

    /// Has a client stop waiting; says whether it was waiting.
    pub fn unblock(&self, how: Unblock) -> bool {
        let asked = match how {
            Unblock::Timeout => TO_TIME_OUT,
            Unblock::Error => TO_FAIL,
        };
        let end = self.end_waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let is_ended = end.as_ref().is_some_and(|end| end());
        if is_ended {
            self.waiting.store(asked, Ordering::Release);
            self.waiter.wake();
        }
        is_ended
    }

    /// How its wait is to end, where somebody asked for that.
    pub fn unblocked(&self) -> Option<Unblock> {
        match self.waiting.load(Ordering::Acquire) {
            TO_TIME_OUT => Some(Unblock::Timeout),
            TO_FAIL => Some(Unblock::Error),
            _ => None,
        }
    }

    /// Bytes of its requests that are not executed, of replies that are not sent, of what MULTI has queued, and of its waits and watches.
    fn buffered(&self) -> [usize; 4] {
        [
            self.input_bytes.load(Ordering::Relaxed),
            self.output_bytes(),
            self.queued_bytes.load(Ordering::Relaxed),
            self.wait_bytes.load(Ordering::Relaxed) + self.watched_bytes(),
        ]
    }

    /// The memory of the keys of its `WATCH`, until that has ended.
    fn watched_bytes(&self) -> usize {
        match self.watched_bytes.load(Ordering::Relaxed) {
            bytes @ 1.. if self.watch.lock().unwrap_or_else(PoisonError::into_inner).is_alive() => bytes,
            _ => 0,
        }
    }

    /// Whole seconds since it connected.
    pub fn age_s(&self, now: Now) -> u64 {
        now.unix_ms.saturating_sub(self.created_unix_ms) / 1000
    }

    /// Its line in `CLIENT LIST`, as Redis 7.2 writes it, without a newline.
    pub fn line(&self, now: Now) -> String {
        let names = self.names().clone();
        let age_s = self.age_s(now);
        let idle_s = self.idle_ms(now) / 1000;
        let [input, output, queued, waits] = self.buffered();
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={age_s} idle={idle_s} flags={} db={} sub={} psub={} ssub={} multi={} \
             qbuf={input} qbuf-free=0 argv-mem={waits} multi-mem={queued} rbs=0 rbp=0 obl={output} oll=0 omem={output} tot-mem={} events=r cmd={} \
             user={} redir={} resp={} lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.laddr,
            names.name,
            self.flags(),
            self.database.load(Ordering::Relaxed),
            self.subscriptions(Kind::Channel),
            self.subscriptions(Kind::Pattern),
            self.subscriptions(Kind::ShardChannel),
            self.queued.load(Ordering::Relaxed),
            input + output + queued + waits,
            self.last_command_name(),
            self.account().as_ref().map_or(DEFAULT_USER, |account| &account.name),
            self.redirect(),
            self.version().number(),
            names.lib_name,
            names.lib_version,
        )
    }

    fn flags(&self) -> String {
        let all = [
            (self.monitors.load(Ordering::Relaxed), 'O'),
            (self.is_subscriber(), 'P'),
            (self.queued.load(Ordering::Relaxed) >= 0, 'x'),
            (self.waiting.load(Ordering::Relaxed) != WAITS_NOT, 'b'),
            (self.tracks.load(Ordering::Relaxed), 't'),
            (self.is_redirect_broken(), 'R'),
            (self.tracks_prefixes.load(Ordering::Relaxed), 'B'),
            (self.watch.lock().unwrap_or_else(PoisonError::into_inner).is_set(), 'd'),
            (self.is_killed(), 'A'),
            (matches!(self.addr, ClientAddr::Unix(_)), 'U'),
            (self.mode.is_readonly(), 'r'),
            (self.no_evict.load(Ordering::Relaxed), 'e'),
            (self.no_touch.load(Ordering::Relaxed), 'T'),
        ];
        let flags: String = all.into_iter().filter_map(|(on, letter)| on.then_some(letter)).collect();
        if flags.is_empty() { "N".into() } else { flags }
    }

    fn last_command_name(&self) -> String {
        let last = self.last_command.load(Ordering::Relaxed);
        EntryId::new(last as usize).map_or_else(|| "NULL".into(), EntryId::name)
    }
}

/// All clients of a node.
#[derive(Default)]
pub struct ClientRegistry {
    /// Clients that were disconnected for `maxmemory-clients`.
    pub evicted: AtomicU64,
    /// What watches take.
    pub watches: WatchMemory,
    last_id: AtomicU64,
    /// New clients are dismissed at once.
    is_closed: AtomicBool,
    is_standalone: Arc<AtomicBool>,
    count: AtomicUsize,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
}

impl ClientRegistry {
    /// Enters a client that just connected; it leaves when the handle is dropped.
    pub fn register(
        self: &Arc<Self>,
        addr: impl Into<ClientAddr>,
        laddr: impl Into<ClientAddr>,
        shard: ShardId,
        now: Now,
    ) -> ClientHandle {
        let client = Arc::new(Client {
            id: self.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            addr: addr.into(),
            laddr: laddr.into(),
            shard,
            created_unix_ms: now.unix_ms,
            relayed: super::InFlight::default(),
            awaited: super::InFlight::default(),
            has_used_other_nodes: AtomicBool::new(false),
            last_active_unix_ms: AtomicU64::new(now.unix_ms),
            last_command: AtomicU32::new(NO_COMMAND),
            resp3: AtomicBool::new(false),
            database: AtomicU16::new(Database::MAIN.get()),
            mode: Mode::default(),
            is_cluster_standalone: self.is_standalone.clone(),
            is_on_shard_port: AtomicBool::new(false),
            no_evict: AtomicBool::new(false),
            no_touch: AtomicBool::new(false),
            monitors: AtomicBool::new(false),
            tracks: AtomicBool::new(false),
            tracks_prefixes: AtomicBool::new(false),
            redirect: AtomicU64::new(0),
            is_redirect_broken: AtomicBool::new(false),
            subscriptions: Default::default(),
            input_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            output_above_since_unix_ms: AtomicU64::new(0),
            unsent_bytes: AtomicUsize::new(0),
            busy: AtomicBool::new(false),
            waiting: AtomicU8::new(WAITS_NOT),
            end_waiting: Mutex::default(),
            waiter: AtomicWaker::new(),
            queued: AtomicI32::new(-1),
            queued_bytes: AtomicUsize::new(0),
            wait_bytes: AtomicUsize::new(0),
            watched_bytes: AtomicUsize::new(0),
            watch: Mutex::default(),
            names: Mutex::default(),
            account: Mutex::default(),
            killed: AtomicBool::new(false),
            dismissed: AtomicBool::new(false),
            line: OnceLock::new(),
            pushes: PushQueue::default(),
        });
        self.count.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(client.id, client.clone());
        if self.is_closed.load(Ordering::SeqCst) {
            client.dismiss();
        }
        ClientHandle { registry: self.clone(), client }
    }

    /// A client with this id that has no connection, and is in no list.
    pub(super) fn unlisted(id: u64, shard: ShardId, now: Now) -> ClientHandle {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let registry = Arc::new(Self { last_id: AtomicU64::new(id - 1), ..Self::default() });
        let handle = registry.register(nowhere, nowhere, shard, now);
        registry.remove(id);
        handle
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Are there none?
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All of them, by id. One that is killed is none any more, although its connection has yet to notice.
    pub fn all(&self) -> Vec<Arc<Client>> {
        self.lock().values().filter(|client| !client.is_killed()).cloned().collect()
    }

    /// Gives later clients ids from one of a million ranges, chosen by the random number of this process. An id from another
    /// member then names no client here. Ids stay below 2^53, and those of a lone node start with 1.
    pub fn use_own_id_range(&self, process: u64) {
        self.last_id.fetch_max((1 + process % (1 << 20)) * IDS_PER_RANGE, Ordering::Relaxed);
    }

    /// Whether the cluster is standalone. Until the node has a map, whether it was when the node last ran.
    pub fn is_standalone(&self) -> bool {
        self.is_standalone.load(Ordering::Relaxed)
    }

    pub fn set_standalone(&self, is_standalone: bool) {
        self.is_standalone.store(is_standalone, Ordering::Relaxed);
    }

    /// Disconnects the clients of the proxy and replica ports, so that they look for another node.
    pub fn close_proxy_connections(&self) {
        self.all().iter().filter(|client| client.relays()).for_each(|client| client.kill());
    }

    /// Lets no later client run a request. Returns the present ones.
    pub fn close(&self) -> Vec<Arc<Client>> {
        self.is_closed.store(true, Ordering::SeqCst);
        self.all()
    }

    /// Those whose connections a shard serves.
    pub fn of_shard(&self, shard: ShardId) -> Vec<Arc<Client>> {
        let is_served = |client: &&Arc<Client>| client.shard == shard && !client.is_killed();
        self.lock().values().filter(is_served).cloned().collect()
    }

    /// Disconnects the clients with the largest buffers, until those of the others fit in `bytes_max`, beside the watches that this node
    /// has as a primary.
    pub fn evict_above(&self, bytes_max: usize) {
        let bytes_max =
            bytes_max.saturating_sub(self.watches.bytes_of(WatchPart::AtPrimary)).max(bytes_max / 4);
        let counted = self.all().into_iter().filter(|client| !client.no_evict.load(Ordering::Relaxed));
        let mut clients: Vec<(usize, _)> =
            counted.map(|client| (client.buffered().iter().sum(), client)).collect();
        let mut total: usize = clients.iter().map(|(bytes, _)| bytes).sum();
        if total <= bytes_max {
            return;
        }
        clients.sort_unstable_by_key(|(bytes, _)| *bytes);
        while total > bytes_max
            && let Some((bytes, client)) = clients.pop()
        {
            tracing::warn!(client = %client.addr, bytes, "disconnecting a client: the buffers of all clients exceed maxmemory-clients");
            self.evicted.fetch_add(1, Ordering::Relaxed);
            client.kill();
            total -= bytes;
        }
    }

    /// What they take just now.
    pub fn buffers(&self) -> ClientBuffers {
        let at_primary = self.watches.bytes_of(WatchPart::AtPrimary);
        let of_no_client = ClientBuffers { all: at_primary, watches: at_primary, ..ClientBuffers::default() };
        self.lock().values().fold(of_no_client, |sum, client| {
            let [input, output, queued, waits] = client.buffered();
            ClientBuffers {
                all: sum.all + input + output + queued + waits,
                input_max: sum.input_max.max(input),
                output_max: sum.output_max.max(output),
                watches: sum.watches + waits,
            }
        })
    }

    /// Is one of them connected from `addr` to `laddr`? Only both ends together name a connection: a port of this machine can
    /// be the near end of several, which lead to different servers.
    pub fn has_connection(&self, addr: &ClientAddr, laddr: &ClientAddr) -> bool {
        self.lock().values().any(|client| client.addr == *addr && client.laddr == *laddr)
    }

    /// The client of that id.
    pub fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.lock().get(&id).cloned()
    }

    /// Takes a client out, if it is still there; dropping its handle does the same.
    pub fn remove(&self, id: u64) {
        if self.lock().remove(&id).is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Client>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A client's entry in the registry, held by its connection.
pub struct ClientHandle {
    registry: Arc<ClientRegistry>,
    client: Arc<Client>,
}

impl std::ops::Deref for ClientHandle {
    type Target = Arc<Client>;

    fn deref(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for ClientHandle {
    fn drop(&mut self) {
        self.registry.remove(self.client.id);
        self.client.pushes.close();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use carousel_protocol::command_table::CommandId;

    use super::*;

    fn registry_with_one() -> (Arc<ClientRegistry>, ClientHandle) {
        let registry = Arc::new(ClientRegistry::default());
        let [addr, laddr] =
            ["[::ffff:10.0.0.1]:5000", "127.0.0.1:6379"].map(|text| text.parse::<SocketAddr>().unwrap());
        let handle =
            registry.register(addr, laddr, ShardId(0), Now { mono_ns: 0, unix_ms: 1000, unix_us_part: 0 });
        (registry, handle)
    }

    #[test]
    fn a_client_is_listed_while_its_handle_lives() {
        let (registry, handle) = registry_with_one();
        assert_eq!((registry.len(), registry.all()[0].id), (1, handle.id));
        drop(handle);
        assert!(registry.is_empty() && registry.all().is_empty());
    }

    #[test]
    fn a_connection_is_known_by_both_of_its_ends() {
        let (registry, _handle) = registry_with_one();
        let [client, node, other] = ["10.0.0.1:5000", "127.0.0.1:6379", "127.0.0.1:6380"]
            .map(|text| ClientAddr::from(text.parse::<SocketAddr>().unwrap()));
        assert!(registry.has_connection(&client, &node));
        assert!(!registry.has_connection(&client, &other), "the same port, to another server");
        assert!(!registry.has_connection(&other, &node));
    }

    #[test]
    fn the_line_of_a_client_is_that_of_redis() {
        let (_registry, client) = registry_with_one();
        let now = Now { mono_ns: 0, unix_ms: 9500, unix_us_part: 0 };
        client.note(Now { mono_ns: 0, unix_ms: 4000, unix_us_part: 0 }, CommandId::Get.into());
        client.names().name = "worker".into();
        client.mode.set_readonly(true);
        assert_eq!(
            client.line(now),
            "id=1 addr=10.0.0.1:5000 laddr=127.0.0.1:6379 fd=-1 name=worker age=8 idle=5 flags=r db=0 sub=0 psub=0 ssub=0 \
             multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd=get \
             user=default redir=-1 resp=2 lib-name= lib-ver="
        );
        client.note(now, EntryId::named(b"client|list").next().unwrap());
        assert!(
            client.line(now).contains(" idle=0 flags=r ") && client.line(now).contains(" cmd=client|list ")
        );
    }

    #[test]
    fn a_client_of_a_unix_socket_is_shown_as_in_redis() {
        let registry = Arc::new(ClientRegistry::default());
        let path = ClientAddr::Unix("/run/c.sock".into());
        let now = Now { mono_ns: 0, unix_ms: 1000, unix_us_part: 0 };
        let client = registry.register(path.clone(), path, ShardId(0), now);
        let line = client.line(now);
        assert!(
            line.contains(" addr=/run/c.sock:0 laddr=/run/c.sock:0 ") && line.contains(" flags=U "),
            "{line}"
        );
        assert!(client.addr.is_local() && client.laddr.ip().is_none());
    }

    #[test]
    fn only_who_waits_can_be_told_to_stop() {
        let (_registry, client) = registry_with_one();
        assert!(!client.unblock(Unblock::Error) && client.unblocked().is_none());
        // Somebody has something for it at this moment.
        client.set_waiting(Some(Box::new(|| false)));
        assert!(!client.unblock(Unblock::Timeout) && client.unblocked().is_none());
        let waits = AtomicBool::new(true);
        client.set_waiting(Some(Box::new(move || waits.swap(false, Ordering::Relaxed))));
        assert!(client.unblock(Unblock::Timeout) && !client.unblock(Unblock::Error));
        assert_eq!(client.unblocked(), Some(Unblock::Timeout));
        client.set_waiting(None);
        assert_eq!(client.unblocked(), None);
    }

    #[test]
    fn what_a_client_does_not_take_is_known_with_its_age() {
        let (registry, client) = registry_with_one();
        let at = |unix_ms| Now { mono_ns: 0, unix_ms, unix_us_part: 0 };
        client.set_output(300);
        assert_eq!((client.output_bytes(), client.output_above_ms(300, at(1000))), (300, 0));
        assert_eq!([1000, 3500].map(|ms| client.output_above_ms(299, at(ms))), [0, 2500]);
        assert!(client.line(at(3500)).contains(" obl=300 "));
        client.set_input(40);
        client.set_queued(Some((2, 5)));
        assert_eq!(
            registry.buffers(),
            ClientBuffers { all: 345, input_max: 40, output_max: 300, watches: 0 }
        );
        client.set_output(10);
        assert_eq!([3600, 9000].map(|ms| client.output_above_ms(299, at(ms))), [0, 0]);
    }

    #[test]
    fn a_kill_ends_the_connection_whether_it_comes_early_or_late() {
        for is_early in [true, false] {
            let (_registry, client) = registry_with_one();
            let (ours, mut theirs) = UnixStream::pair().unwrap();
            let line = Arc::new(HangUp::default());
            // SAFETY: `ours` lives longer.
            let _open = unsafe { line.open(ours.as_raw_fd()) };
            if is_early {
                client.kill();
            }
            client.set_line(line.clone());
            assert_eq!(client.is_there(), !is_early);
            client.kill();
            assert!(client.is_killed() && !client.is_there());
            assert_eq!(theirs.read(&mut [0]).unwrap(), 0, "it has ended");
        }
    }
}
