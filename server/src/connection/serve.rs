//! The loop of one connection.

use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use carousel_cluster::config::ClusterState;
use carousel_commands::Now;
use carousel_node::clients::pubsub::forwarded_by_thread;
use carousel_node::clients::session::Session;
use carousel_node::clients::start_wakeups;
use carousel_node::limits;
use carousel_protocol::Database;
use carousel_protocol::ShardId;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::{ARG_BYTES_MIN, Limits, ReplyWriter, RequestParser};
use carousel_runtime::{Stream, WakeFilter, Writer as _, current, turns};
use carousel_wal::transactions::TransactionId;

use super::batch::Batch;
use super::bounds::grow;
use super::copy_reads::CopyReads;
use super::dismissal::{self, unless_dismissed};
use super::flush::FlushMemory;
use super::input::Input;
use super::meter::Meter;
use super::outbox::Outbox;
use super::transaction::multi::Multi;
use super::waits::Waits;
use super::window::{Window, WindowEnd};
use super::work::Work;
use crate::execute::observe::Observer;
use crate::execute::view;
use crate::plan::View;
use crate::relay::Router;
use crate::worker::{Arrival, Placement, ShardHandle, WrittenSlots};

/// Why a batch ended before its input did.
pub(super) enum Pause {
    /// At least this many bytes of the next request are missing.
    NeedInput(usize),
    /// The batch has many replies, which the client should read first, or it has run for too long.
    Full,
    /// The next request has to wait for its slot, or for memory.
    Parked,
    /// The next request has to wait for earlier ones, until this holds of the outbox.
    Behind(fn(&Outbox) -> bool),
    /// The last request must wait, or takes long.
    Work(Box<Work>),
    /// Nothing more is read from this client.
    Close,
}

/// Serves a client until it disconnects, is killed or dismissed, violates the protocol or moves to another thread.
///
/// # Errors
/// The event loop cannot take its socket.
pub fn serve(
    handle: Rc<ShardHandle>,
    router: Rc<Router>,
    arrival: Arrival,
) -> std::io::Result<impl Future<Output = ()>> {
    // An idle client costs the size of this future. As arguments of an `async fn`, the stream and the session would be in it twice.
    let Arrival { stream, session, place, input, written, placement } = arrival;
    let stream = stream.adopt()?;
    let mut connection = Connection { input, written, placement, ..Connection::new(handle, router, session) };
    let socket = stream.as_fd().as_raw_fd();
    let (reader, mut writer) = stream.split();
    let mut input = Input::new(reader);
    Ok(async move {
        let line = connection.session.client.line_handle();
        let outbox = connection.outbox.clone();
        // SAFETY: the socket is open until both halves are dropped, and they outlive the guard.
        let open = unsafe { line.open(socket) };
        // `CLIENT KILL` shuts the socket down, which wakes this task. So does a push.
        connection.session.client.set_line(line.clone());
        start_wakeups().into_iter().for_each(current::spawn);
        connection.session.client.attach_task(&poll_fn(|context| Poll::Ready(context.waker().clone())).await);
        connection.handle.metrics.connections.add(1);
        {
            let execution = pin!(serve_requests(&mut connection, &mut input));
            let writes = pin!(outbox.write_to(&mut writer));
            outbox.run_beside(execution, writes).await;
        }
        connection.handle.metrics.connections.sub(1);
        if let Some((thread, socket)) = connection.departure.take() {
            drop(open);
            let stream = input.into_reader().into_socket(writer, socket);
            let Connection { handle, session, input, written, placement, .. } = connection;
            return handle.pass_on(thread, Arrival { stream, session, place, input, written, placement });
        }
        connection.multi.unwatch(&connection.handle);
        if connection.session.client.is_dismissed() {
            Box::pin(dismissal::close(&connection.session.client, &mut writer)).await;
        } else if connection.session.closing && !connection.session.client.is_killed() {
            // The client may not have read its error yet; a close with unread input would reset it away.
            let _ = Box::pin(writer.shutdown()).await;
        }
    })
}

/// Reads and executes requests until the connection ends or moves. Their replies go to the outbox.
async fn serve_requests(connection: &mut Connection, input: &mut Input) {
    // Commits and responses wake the task too.
    let mut filter = WakeFilter::default();
    // An `EXEC` under locks may have killed its own client. That client still gets the reply.
    while !connection.session.closing {
        if turns::lasted() > limits::TURN_LONG {
            // Yield only once: every iteration might start with another long task.
            current::yield_now().await;
        }
        if !connection.outbox.has_room() {
            Box::pin(connection.until(input, Outbox::has_room)).await;
        }
        if connection.is_publisher && connection.must_wait_for_peers() {
            Box::pin(connection.wait_for_peers()).await;
        }
        if connection.session.client.is_killed() || connection.session.client.is_dismissed() {
            break;
        }
        match connection.run_batch() {
            Pause::NeedInput(more) => {
                let buffer = connection.input_with_space(more);
                connection.session.client.set_input(buffer.len());
                let read =
                    unless_dismissed(&connection.session.client, &mut filter, pin!(input.read(buffer))).await;
                let Some((Ok(bytes @ 1..), buffer)) = read else { break };
                connection.take_input(buffer, bytes);
                connection.handle.stay_awake();
                if let Some(thread) = connection.better_thread()
                    && Box::pin(connection.departs(thread, input)).await
                {
                    return;
                }
            }
            Pause::Full => {}
            Pause::Behind(is_met) => {
                Box::pin(connection.until(input, is_met)).await;
                if let Some(thread) = connection.better_thread()
                    && Box::pin(connection.departs(thread, input)).await
                {
                    return;
                }
            }
            Pause::Parked => Box::pin(connection.park()).await,
            Pause::Work(work) => Box::pin(connection.do_work(*work, input)).await,
            Pause::Close => connection.session.closing = true,
        }
    }
    connection.waits = None;
    if connection.session.client.is_dismissed() {
        return Box::pin(dismissal::deliver(&connection.session.client, &connection.outbox)).await;
    }
    // The client may have closed only its sending side. Its relayed requests run to their end in any case.
    Box::pin(connection.until(input, Outbox::is_sent)).await;
}

fn parser_limits(handle: &ShardHandle) -> Limits {
    Limits { bulk_bytes_max: handle.settings().bulk_bytes_max, ..Limits::default() }
}

/// The node's state at the moment when a connection has routed its database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RoutedBy {
    pub(super) map_version: u64,
    pub(super) was_loading: bool,
}

/// A connection's parser and its parsed requests.
struct Parsing {
    parser: RequestParser,
    window: Window,
}

/// The first transaction that a parked request has found on its slot.
#[derive(Clone, Copy)]
pub(super) struct Blocker {
    pub(super) transaction: TransactionId,
    pub(super) since_ns: u64,
}

/// One client: its session, its unexecuted input, and the replies that are not written yet.
pub(crate) struct Connection {
    pub(crate) handle: Rc<ShardHandle>,
    pub(crate) router: Rc<Router>,
    /// The node as of the current window of requests.
    pub(crate) view: View,
    pub(crate) session: Session,
    /// The session's database, with its home slot if it is unsharded, as of the current window.
    pub(crate) database: Database,
    /// What [`Self::database`] was routed by.
    pub(super) routed_by: Option<RoutedBy>,
    /// The state of that map, while it changes the mode of some databases.
    pub(super) mode_change: Option<Arc<ClusterState>>,
    /// The version of the last such state at which no request was being relayed.
    pub(super) drained_version: u64,
    pub(crate) multi: Multi,
    /// What `CO.WAIT` runs in the background.
    pub(super) waits: Option<Box<Waits>>,
    pub(crate) input: Vec<u8>,
    /// Bytes of `input` that are consumed.
    pub(crate) done: usize,
    /// Size of the next read. It grows for a client that fills the buffer, to save reads.
    read_size: usize,
    /// Taken out while a batch is run.
    parsing: Option<Box<Parsing>>,
    pub(crate) batch: Batch,
    pub(crate) outbox: Rc<Outbox>,
    pub(crate) observer: Observer,
    pub(super) meter: Meter,
    /// No hook applies to requests: see [`Self::refresh_hooks`].
    pub(super) is_plain: bool,
    pub(super) flush_memory: FlushMemory,
    /// The statistics entry of the last request.
    pub(super) entry: Option<EntryId>,
    /// When the next request was first parked.
    pub(super) parked_since: Option<crate::worker::Parked>,
    pub(super) blocker: Option<Blocker>,
    /// The node has restarted, and its map may be old.
    pub(super) lacks_map: bool,
    /// When the processing of the last read began, monotonic.
    pub(crate) input_since_ns: Option<u64>,
    /// The length of the input after the last read. `input` itself is taken out during a batch.
    pub(super) input_bytes: usize,
    /// The same time on the outbox's [`LatencyClock`](super::latency::LatencyClock).
    arrived_ns: u64,
    /// The last batch has published to other nodes.
    pub(super) is_publisher: bool,
    pub(crate) copy_reads: CopyReads,
    /// For `WAIT`, in a cluster.
    pub(super) written: WrittenSlots,
    pub(super) placement: Placement,
    /// The thread that the connection moves to, and a duplicate of its socket.
    pub(super) departure: Option<(ShardId, std::net::TcpStream)>,
}

impl Connection {
    fn new(handle: Rc<ShardHandle>, router: Rc<Router>, session: Session) -> Self {
        let parser = RequestParser::new(parser_limits(&handle));
        Self {
            view: view(&handle),
            outbox: Rc::new(Outbox::new(handle.clone(), Arc::clone(&session.client))),
            observer: Observer::of(&session),
            handle,
            router,
            database: session.database,
            routed_by: None,
            mode_change: None,
            drained_version: u64::MAX,
            session,
            multi: Multi::default(),
            waits: None,
            input: Vec::new(),
            done: 0,
            read_size: limits::READ_BYTES_MIN,
            parsing: Some(Box::new(Parsing { parser, window: Window::default() })),
            batch: Batch::default(),

            meter: Meter::default(),
            is_plain: true,
            flush_memory: FlushMemory::default(),
            entry: None,
            parked_since: None,
            blocker: None,
            lacks_map: false,
            input_since_ns: None,
            input_bytes: 0,
            arrived_ns: 0,
            is_publisher: false,
            copy_reads: CopyReads::default(),
            written: WrittenSlots::default(),
            placement: Placement::default(),
            departure: None,
        }
    }

    #[inline]
    fn window(&mut self) -> &mut Window {
        &mut self.parsing.as_mut().expect("put back after each batch").window
    }

    /// The input buffer with space for `more` bytes, or for a part of them. A request that announces hundreds of
    /// megabytes gets memory only as it sends them.
    fn input_with_space(&mut self, more: usize) -> Vec<u8> {
        let mut input = std::mem::take(&mut self.input);
        if self.done == input.len() {
            input.clear();
            if input.capacity() > limits::CONNECTION_BUFFER_BYTES_KEPT {
                input = Vec::new();
            }
        } else if self.done > 0 {
            input.drain(..self.done);
        }
        self.done = 0;
        if input.capacity() - input.len() < self.read_size {
            let bytes_max =
                self.handle.settings().input_bytes_max.saturating_sub(self.window().begun_bytes());
            let room = more.min(bytes_max.saturating_sub(input.len()));
            let room = room.clamp(self.read_size, limits::READ_BYTES_MAX.max(input.len()));
            grow(&mut input, room, bytes_max);
        }
        input
    }

    /// Adjusts the size of the next read after a read of `bytes`.
    fn adjust_read_size(&mut self, bytes: usize) {
        if self.input.len() == self.input.capacity() {
            self.read_size = (2 * self.read_size).min(limits::CONNECTION_BUFFER_BYTES_KEPT);
        } else if bytes < limits::READ_BYTES_MIN / 2 {
            self.read_size = limits::READ_BYTES_MIN;
        }
    }

    /// Grows the argument list of a long request for the arguments that `bytes` more input may contain.
    #[cold]
    fn grow_list(&mut self, bytes: usize) {
        let bytes_max = self.handle.settings().input_bytes_max.saturating_sub(self.input.len());
        grow(self.window().begun(), bytes / ARG_BYTES_MIN + 1, bytes_max);
    }

    /// Takes the buffer back after a read of `bytes`.
    #[inline]
    fn take_input(&mut self, buffer: Vec<u8>, bytes: usize) {
        self.input = buffer;
        self.input_since_ns = None;
        self.input_bytes = self.input.len();
        self.adjust_read_size(bytes);
        self.handle.metrics.reads.add(1);
        self.handle.metrics.net_in_bytes.add(bytes as u64);
        // Bytes that were read early are not counted: they have their own check.
        let list_bytes = self.window().begun_bytes();
        if self.check_input(self.input.len() + list_bytes)
            && list_bytes > limits::CONNECTION_BUFFER_BYTES_KEPT
        {
            self.grow_list(bytes);
        }
    }

    /// Waits until the next request is worth another try.
    async fn park(&mut self) {
        let handle = self.handle.clone();
        let is_paused = handle.is_paused(handle.now()) || self.mode_change.is_some();
        self.session.client.set_busy(true, handle.now());
        if self.flush_memory == FlushMemory::Wanted {
            self.fetch_memory().await;
        } else {
            handle.metrics.blocked_clients.add(1);
            handle.news().await;
            handle.metrics.blocked_clients.sub(1);
        }
        // A client that has disconnected may have retried on another connection.
        self.session.closing |= is_paused && !self.session.client.is_there();
        self.session.client.set_busy(false, handle.now());
    }

    /// Executes requests until the input ends, one must wait, or the batch is full.
    fn run_batch(&mut self) -> Pause {
        self.handle.expect_requests(self.input.len() - self.done);
        self.handle.refresh_settings();
        let now = self.handle.now();
        if self.input_since_ns.is_none() {
            self.input_since_ns = Some(now.mono_ns);
            self.arrived_ns = self.outbox.latency.at(now.mono_ns);
        }
        // Taken out during the batch, so that requests can borrow from them.
        let input = std::mem::take(&mut self.input);
        let mut parsing = self.parsing.take().expect("put back after each batch");
        let Parsing { parser, window } = &mut *parsing;
        self.outbox.begin(&mut self.batch);
        let done = self.done;
        let forwarded = forwarded_by_thread();
        let watched_ns = self.handle.watch_batch(&mut self.placement);
        let pause = self.run_windows(now, &input, parser, window);
        self.handle.judge_batch(&mut self.placement, watched_ns, self.meter.longest_ns);
        if self.done != done {
            self.is_publisher = forwarded_by_thread() != forwarded;
        }
        window.end();
        if !matches!(pause, Pause::NeedInput(_)) {
            // The parser has read past the start of the next batch.
            *parser = RequestParser::new(parser_limits(&self.handle));
        }
        parser.set_limits(parser_limits(&self.handle));
        self.input = input;
        self.parsing = Some(parsing);
        match self.entry {
            Some(entry) => self.session.client.note(now, entry),
            // No known command has arrived yet, but the client is not idle.
            None => self.session.client.note_active(now),
        }
        if !matches!(pause, Pause::Parked) {
            self.blocker = None;
        }
        self.share_subscriptions();
        self.seal_batch();
        self.handle.release_mutex();
        pause
    }

    /// Passes the executed batch to the outbox.
    #[inline]
    pub(super) fn seal_batch(&mut self) {
        self.outbox.seal(&mut self.batch, self.arrived_ns);
    }

    /// Whether the selected database is unsharded, and its next requests may be direct.
    #[inline]
    fn is_home_direct(&self) -> bool {
        self.database.home().is_some_and(|home| self.own_slot(home).is_some())
    }

    fn run_windows(
        &mut self,
        now: Now,
        input: &[u8],
        parser: &mut RequestParser,
        window: &mut Window,
    ) -> Pause {
        self.meter.begin(now.mono_ns, self.handle.settings().timing);
        loop {
            self.refresh_hooks(now);
            parser.set_authenticated(self.caller().user.is_some());
            self.meter.next_window();
            let end = window.parse(parser, input, self.done, self.caller().user.is_none());
            if !self.handle.node.renames.is_empty() {
                window.translate(&self.handle.node.renames, parser, input);
            }
            // A single request on an unsharded database needs no prefetching: its one slot is in the cache anyway.
            if !self.session.kind().relays() || window.len() > 1 && self.is_home_direct() {
                window.prefetch(input, &self.handle, self.database);
            }
            for n in 0..window.len() {
                let (request, argv) = window.get(parser, input, n);
                let is_apart = self.begin_request(window, n, parser, input);
                if !argv.is_empty()
                    && let ControlFlow::Break(pause) = self.run_for_client(now, request, argv)
                {
                    match pause {
                        Pause::Parked => self.probe_ahead(now, window, n + 1),
                        Pause::Behind(_) => {}
                        // Any other pause has consumed its request.
                        _ => self.done = request.end,
                    }
                    self.time(window, n + 1, parser, input);
                    return pause;
                }
                self.done = request.end;
                if is_apart {
                    self.time(window, n + 1, parser, input);
                }
                self.batch.request_bytes += request.bytes();
                self.batch.requests += 1;
                // After a slow command, the next one needs a new `now`.
                if self.batch.bytes() >= limits::BATCH_REPLY_BYTES_MAX
                    || is_apart && self.meter.has_passed(now.mono_ns + limits::TURN_LONG.as_nanos() as u64)
                {
                    self.time(window, n + 1, parser, input);
                    return Pause::Full;
                }
            }
            self.time(window, window.len(), parser, input);
            if matches!(end, WindowEnd::Full) && turns::lasted() > limits::TURN_LONG {
                return Pause::Full;
            }
            match end {
                WindowEnd::NeedInput(more) => return Pause::NeedInput(more),
                WindowEnd::Malformed(error) => {
                    let start = self.batch.out.len();
                    ReplyWriter::new(&mut self.batch.out, self.session.version).protocol_error(&error);
                    self.observer.rejected(&self.handle, None, &self.batch.out[start..]);
                    return Pause::Close;
                }
                WindowEnd::Full => {}
            }
        }
    }
}
