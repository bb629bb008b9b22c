//! The loop of one connection.

use std::ops::ControlFlow;
use std::os::fd::{AsFd as _, AsRawFd as _, RawFd};
use std::rc::Rc;
use std::sync::Arc;

use carousel_node::clients::session::{Session, WaitAof};
use carousel_node::control_request::ControlRequest;
use carousel_node::limits;
use carousel_protocol::command_table::EntryId;
use carousel_protocol::resp::{ARG_BYTES_MIN, Limits, ReplyWriter, RequestParser};
use carousel_protocol::{Database, ShardId};
use carousel_runtime::hang_up::HangUp;
use carousel_runtime::{Stream, Writer as _, current, turns};
use carousel_tls::ShardStream;
use carousel_wal::transactions::TransactionId;

use super::batch::{Batch, Settled};
use super::bounds::grow;
use super::flush::FlushMemory;
use super::input::Input;
use super::meter::Meter;
use super::multi::Multi;
use super::output::Output;
use super::replicas::WrittenSlots;
use super::window::{Window, WindowEnd};
use super::work::Work;
use crate::dispatch::plan::View;
use crate::proxy::Proxy;
use crate::worker::ShardHandle;
use crate::{Now, dispatch};

/// Why a batch ended before its input did.
pub(super) enum Pause {
    /// At least this many bytes of the next request are missing.
    NeedInput(usize),
    /// The batch has many replies, which the client should read first, or it has run for too long.
    Full,
    /// The next request has to wait for its slot, or for memory.
    Parked,
    /// The last request is answered by the control thread.
    Control(ControlRequest),
    /// The last request is answered when the logs are synced.
    Sync(WaitAof),
    /// The last request needs other shards, or must wait.
    Work(Work),
    /// Nothing more is read from this client.
    Close,
}

/// Serves a client until it disconnects, is killed or violates the protocol.
pub fn serve(
    handle: Rc<ShardHandle>,
    proxy: Rc<Proxy>,
    stream: ShardStream,
    session: Session,
) -> impl Future<Output = ()> {
    // An idle client costs the size of this future. As arguments of an `async fn`, the stream and the session would be in it twice.
    let mut connection = Connection::new(handle.clone(), proxy, session);
    let socket = stream.as_fd().as_raw_fd();
    let (reader, writer) = stream.split();
    let (mut input, mut output) = (Input::new(reader), Output::new(writer));
    async move {
        serve_requests(&mut connection, socket, (&mut input, &mut output)).await;
        drop((input, output));
        // The connection may have ended between blocking on a key and waiting for it.
        if let Some(shard) = connection.blocked_on {
            handle.enter(shard).await;
            handle.unblock(shard, connection.session.id);
        }
        connection.multi.unwatch(&handle);
    }
}

/// `input` and `output` are the halves of `socket`.
async fn serve_requests(
    connection: &mut Connection,
    socket: RawFd,
    (input, output): (&mut Input, &mut Output),
) {
    let line = Arc::new(HangUp::default());
    // SAFETY: the socket is open until both halves are dropped, and they are borrowed for longer than the guard lives.
    let _open = unsafe { line.open(socket) };
    // `CLIENT KILL` shuts the socket down, which wakes this task.
    connection.session.client.set_line(line.clone());
    connection.attach_pushes().await;
    serve_until_end(connection, input, output).await;
    if output.waiting_bytes() > 0 {
        // The client is about to be unregistered, so stop the task that writes its backlog.
        connection.session.client.kill();
    }
}

async fn serve_until_end(connection: &mut Connection, input: &mut Input, output: &mut Output) {
    loop {
        if turns::lasted() > limits::TURN_LONG {
            // Yield only once: every iteration might start with another long task.
            current::yield_now().await;
        }
        if connection.session.client.is_killed() {
            // A client that gets no replies has no failing send to end it.
            return;
        }
        // An `EXEC` under locks may have killed its own client. That client still gets the reply.
        let pause = if connection.session.closing { Pause::Close } else { connection.run_batch() };
        let wakes = connection.handle.wakes();
        if !connection.batch.is_settled() {
            let forwarded = connection.batch.forwarded_count();
            let longest = connection.wait_until_settled().await;
            if connection.is_too_slow(longest) {
                return;
            }
            connection.adjust_forwarded_max(forwarded);
        }
        if connection.session.is_tls && !connection.session.is_proxy {
            connection.redirect_to_tls_ports();
        }
        connection.session.client.drain_pushes(&mut connection.batch.out);
        if !connection.batch.out.is_empty() {
            if !connection.begin_output(output.waiting_bytes()) {
                return;
            }
            // A send takes as long as a batch of requests, so release the shard's state first.
            connection.handle.core.let_go();
            let replies = std::mem::take(&mut connection.batch.out);
            let (result, buffer) = match output.writer() {
                Some(writer) if !connection.handle.has_hard_output_limit() => {
                    connection.write(writer, input, replies).await
                }
                _ => Box::pin(connection.send_within_limit(output, input, replies)).await,
            };
            if result.is_err() {
                return;
            }
            connection.end_output(output.waiting_bytes());
            connection.recycle(buffer);
        }
        let takes_long = !matches!(pause, Pause::NeedInput(_) | Pause::Full | Pause::Close);
        if takes_long {
            connection.session.client.set_busy(true, connection.handle.now());
        }
        match pause {
            Pause::NeedInput(more) => {
                let buffer = connection.input_with_space(more);
                connection.session.client.set_input(buffer.len());
                let (result, buffer) = connection.read(output, input, buffer).await;
                connection.input = buffer;
                match result {
                    Ok(bytes @ 1..) => {
                        connection.input_since_ns = None;
                        connection.adjust_read_size(bytes);
                        connection.handle.metrics.reads.add(1);
                        connection.handle.metrics.net_in_bytes.add(bytes as u64);
                        let list_bytes = connection.window.begun_bytes();
                        // Bytes that were read early are not counted: they have their own check.
                        if !connection.may_keep_input(connection.input.len() + list_bytes) {
                            return;
                        }
                        if list_bytes > limits::CONNECTION_BUFFER_BYTES_KEPT {
                            connection.grow_list(bytes);
                        }
                    }
                    Ok(0) => {
                        // The client may have closed only its sending side, and still read the backlog.
                        let _ = Box::pin(connection.all_sent(output, input)).await;
                        return;
                    }
                    Err(_) => return,
                }
            }
            Pause::Full => {}
            Pause::Parked if connection.flush_memory == FlushMemory::Wanted => {
                Box::pin(connection.fetch_memory()).await
            }
            // The news may have come while the replies were sent.
            Pause::Parked if connection.handle.wakes() != wakes => {}
            Pause::Parked => {
                let is_paused = connection.handle.is_paused(connection.handle.now());
                connection.handle.metrics.blocked_clients.add(1);
                connection.handle.news().await;
                connection.handle.metrics.blocked_clients.sub(1);
                if is_paused && !connection.session.client.is_there() {
                    // The client has disconnected, and may have retried on another connection.
                    return;
                }
            }
            Pause::Work(work) => {
                if Box::pin(connection.work_and_push(work, output, input)).await.is_break() {
                    return;
                }
            }
            Pause::Control(request) => {
                if Box::pin(connection.ask_control(request)).await.is_break() {
                    return;
                }
            }
            Pause::Sync(wait) => Box::pin(connection.wait_for_sync(wait)).await,
            Pause::Close => {
                // The client may not have read its error yet; a close with unread input would reset it away.
                if let Ok(writer) = Box::pin(connection.all_sent(output, input)).await {
                    let _ = writer.shutdown().await;
                }
                return;
            }
        }
        if takes_long {
            connection.session.client.set_busy(false, connection.handle.now());
        }
    }
}

fn parser_limits(handle: &ShardHandle) -> Limits {
    Limits { bulk_bytes_max: handle.bulk_bytes_max(), ..Limits::default() }
}

pub(super) struct Connection {
    pub(super) handle: Rc<ShardHandle>,
    pub(super) proxy: Rc<Proxy>,
    /// The node as of the current window of requests.
    pub(super) view: View,
    pub(super) session: Session,
    /// The session's database, with its home if it is unsharded, as of the current window.
    pub(super) database: Database,
    /// The version of the map that it is from.
    pub(super) routed_version: Option<u64>,
    pub(super) multi: Multi,
    pub(super) input: Vec<u8>,
    /// Bytes of `input` that are consumed.
    pub(super) done: usize,
    /// Size of the next read. It grows for a client that fills the buffer, to save reads.
    read_size: usize,
    /// Taken out while a batch is run.
    parser: Option<RequestParser>,
    window: Window,
    pub(super) batch: Batch,
    /// Most requests that a batch may forward: see [`Self::adjust_forwarded_max`].
    pub(super) forwarded_max: usize,
    pub(super) meter: Meter,
    /// No hook applies to requests: see [`Self::refresh_hooks`].
    pub(super) is_plain: bool,
    pub(super) flush_memory: FlushMemory,
    /// The statistics entry of the last request.
    pub(super) entry: Option<EntryId>,
    /// When the next request was first parked.
    pub(super) parked_since: Option<crate::worker::Since>,
    /// The first transaction that the next request has found on its slot, and when.
    pub(super) blocker: Option<(TransactionId, u64)>,
    /// The last shard on which a batch has blocked the client.
    pub(super) blocked_on: Option<ShardId>,
    /// When the processing of the last read began, monotonic.
    pub(super) input_since_ns: Option<u64>,
    /// For `WAIT`, in a cluster.
    pub(super) written: WrittenSlots,
}

impl Connection {
    fn new(handle: Rc<ShardHandle>, proxy: Rc<Proxy>, session: Session) -> Self {
        let parser = RequestParser::new(parser_limits(&handle));
        Self {
            view: dispatch::view(&handle),
            handle,
            proxy,
            database: session.database,
            routed_version: None,
            session,
            multi: Multi::default(),
            input: Vec::new(),
            done: 0,
            read_size: limits::READ_BYTES_MIN,
            parser: Some(parser),
            window: Window::default(),
            batch: Batch::default(),
            forwarded_max: limits::ASKED_MIN,
            meter: Meter::default(),
            is_plain: true,
            flush_memory: FlushMemory::default(),
            entry: None,
            parked_since: None,
            blocker: None,
            blocked_on: None,
            input_since_ns: None,
            written: WrittenSlots::default(),
        }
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
            let bytes_max = self.handle.input_bytes_max().saturating_sub(self.window.begun_bytes());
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
        let bytes_max = self.handle.input_bytes_max().saturating_sub(self.input.len());
        grow(self.window.begun(), bytes / ARG_BYTES_MIN + 1, bytes_max);
    }

    /// Keeps the output buffer for the next batch, unless it has grown.
    fn recycle(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= limits::CONNECTION_BUFFER_BYTES_KEPT {
            buffer.clear();
            self.batch.out = buffer;
        }
    }

    /// Executes requests until the input ends, one must wait, or the batch is full.
    fn run_batch(&mut self) -> Pause {
        self.handle.refresh_settings();
        let now = self.handle.now();
        self.input_since_ns.get_or_insert(now.mono_ns);
        // Taken out during the batch, so that requests can borrow from them.
        let input = std::mem::take(&mut self.input);
        let (mut parser, mut window) =
            (self.parser.take().expect("put back after each batch"), std::mem::take(&mut self.window));
        let pause = self.run_windows(now, &input, &mut parser, &mut window);
        window.end();
        if matches!(pause, Pause::Parked | Pause::Control(_) | Pause::Sync(_) | Pause::Work(_) | Pause::Full)
        {
            // The parser has read past the start of the next batch.
            parser = RequestParser::new(parser_limits(&self.handle));
        }
        parser.set_limits(parser_limits(&self.handle));
        (self.input, self.parser, self.window) = (input, Some(parser), window);
        match self.entry {
            Some(entry) => self.session.client.note(now, entry),
            // No known command has arrived yet, but the client is not idle.
            None => self.session.client.note_active(now),
        }
        if !matches!(pause, Pause::Parked) {
            self.blocker = None;
        }
        // With several shards, each request has done this for its own.
        if self.view.shard_count == 1 {
            self.handle.end_batch();
        }
        self.forward_batches();
        self.handle.core.let_go();
        pause
    }

    fn run_windows(
        &mut self,
        now: Now,
        input: &[u8],
        parser: &mut RequestParser,
        window: &mut Window,
    ) -> Pause {
        self.meter.begin(now.mono_ns, self.handle.timing());
        loop {
            self.refresh_hooks(now);
            parser.set_authenticated(self.caller().user.is_some());
            self.meter.next_window();
            let end = window.parse(parser, input, self.done, self.caller().user.is_none());
            if !self.handle.node.renames.is_empty() {
                window.translate(&self.handle.node.renames, parser, input);
            }
            window.prefetch(input, &self.handle, self.session.database);
            for n in 0..window.len() {
                let (request, argv) = window.get(parser, input, n);
                let is_apart = self.begin_request(window, n, parser, input);
                if !argv.is_empty()
                    && let ControlFlow::Break(pause) = self.run_for_client(now, request, argv)
                {
                    let is_parked = matches!(pause, Pause::Parked);
                    if is_parked || matches!(&pause, Pause::Work(work) if work.is_timed()) {
                        self.meter.exclude_last();
                    }
                    if is_parked {
                        self.probe_ahead(now, window, n + 1);
                    } else {
                        self.done = request.end;
                    }
                    self.time(window, n + 1, parser, input);
                    return pause;
                }
                self.done = request.end;
                if is_apart {
                    self.time(window, n + 1, parser, input);
                }
                if self.is_full() {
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
                    self.handle.metrics.error(&self.batch.out[start..]);
                    return Pause::Close;
                }
                WindowEnd::Full => {}
            }
        }
    }

    fn forward_batches(&mut self) {
        for sent in &mut self.batch.forwarded {
            let batch = sent.batch.as_mut().expect("forwarded batches are sent when the batch ends");
            if !self.handle.execute_inline(sent.shard, batch) {
                let batch = sent.batch.take().expect("seen above");
                self.handle.send_forwarded(sent.shard, batch);
            }
        }
    }

    /// Waits until the batch may be sent. Returns the most reply bytes from one other shard. Beyond the output limit
    /// those are cut off, so the caller must check them even if some replies are muted.
    async fn wait_until_settled(&mut self) -> usize {
        if self.batch.proxied.len() > 0 {
            Box::pin(self.batch.proxied.execute(&self.proxy)).await;
        }
        // The timeout starts with the wait, because executing the batch may have taken longer than the timeout.
        let (mut since, mut overdue) = (None, false);
        loop {
            let settled = self.batch.settle(|shard, wait| self.handle.outcome(shard, wait, overdue));
            match settled {
                Settled::Yes => {
                    if let Some(since) = since {
                        self.handle.note_commit_wait(since);
                    }
                    let mut longest =
                        if self.batch.proxied.len() > 0 { self.batch.proxied.clear() } else { 0 };
                    for batch in self.batch.forwarded.drain(..).filter_map(|sent| sent.batch) {
                        longest = longest.max(batch.reply_bytes());
                        for entry in batch.refused() {
                            self.handle.metrics.command_not_executed(*entry);
                        }
                        self.handle.recycle_forwarded(batch);
                    }
                    return longest;
                }
                Settled::Held => {
                    let since = *since.get_or_insert_with(|| self.handle.since_now());
                    self.handle.woken().await;
                    overdue = self.handle.is_overdue(since);
                }
                Settled::Unanswered => {
                    let (shard, batch) = self.handle.next_returned(self.session.id).await;
                    let sent = self.batch.forwarded.iter_mut().find(|sent| sent.shard == shard);
                    sent.expect("a batch returns from the shard that it was sent to").batch = Some(batch);
                }
            }
        }
    }

    /// Replies with the control thread's answer. A stopping node closes the connection without a reply, as Redis does
    /// for `SHUTDOWN`.
    async fn ask_control(&mut self, mut request: ControlRequest) -> ControlFlow<()> {
        let is_encoded = request.encode_answer_in(self.session.version);
        let (is_status, is_count) = (request.answers_status(), request.answers_count());
        let Some(answer) = self.handle.ask_control(request).await else { return ControlFlow::Break(()) };
        let answer =
            answer.map(|json| if self.session.is_tls { self.with_tls_addresses(json) } else { json });
        let mark = self.batch.mark();
        let mut reply = ReplyWriter::new(&mut self.batch.out, self.session.version);
        match answer {
            Ok(encoded) if is_encoded => reply.out.extend_from_slice(encoded.as_bytes()),
            Ok(count) if is_count => reply.integer(count.parse().expect("the answer is a number")),
            Ok(status) if is_status => reply.simple(&status),
            Ok(json) => reply.bulk(json.as_bytes()),
            Err(text) => {
                self.handle.metrics.error(text.as_bytes());
                reply.error(&text);
            }
        }
        self.end_late_reply(mark);
        // The client may have deleted its own user.
        self.handle.node.refresh_login(&mut self.session);
        ControlFlow::Continue(())
    }
}
