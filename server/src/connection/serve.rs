//! The loop of one connection.

use std::ops::ControlFlow;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::rc::Rc;
use std::sync::Arc;

use carousel_commands::subcommand::wrong_subcommand;
use carousel_commands::{cluster_scan_has_slot, cluster_scan_without_slot};
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Flags, Merge, Place};
use carousel_protocol::resp::{ARG_BYTES_MIN, Argv, Limits, ReplyWriter, RequestParser, Version};
use carousel_protocol::{ShardId, SlotId};
use carousel_runtime::hang_up::HangUp;
use carousel_runtime::{Runtime, Stream, Writer as _, turns};
use carousel_shard::command::{Caller, OwnedCommand, ReserveLog, slots_of};
use carousel_shard::{CommitWait, Consistency, Refusal, Request};

use super::batch::{Batch, Settled};
use super::bounds::grow;
use super::caching::tell_flushed;
use super::flush::FlushMemory;
use super::input::Input;
use super::meter::Meter;
use super::multi::{Multi, is_never_queued};
use super::output::Output;
use super::replicas::WrittenSlots;
use super::report::is_report;
use super::window::{Ahead, Window, WindowEnd};
use super::work::Work;
use crate::admin::commands::run_connection_command;
use crate::clients::session::{Session, WaitAof};
use crate::control_request::ControlRequest;
use crate::dispatch::coordinator::{execute_alone, failure_reply, is_write};
use crate::dispatch::{copy, cross, debug, multi_shard, split};
use crate::worker::ShardHandle;
use crate::{Now, limits};

/// Redis' words: clients know them.
pub(crate) const LOADING: &str = "LOADING Redis is loading the dataset in memory";

/// Why a batch ended before its input did.
pub(crate) enum Pause {
    /// The rest of a request is missing; at least so many bytes.
    NeedInput(usize),
    /// The replies are many: the client should read before more are made for it. Or it has taken long.
    Full,
    /// The next request has to wait for its slot, or for memory.
    Parked,
    /// The last request is answered by the control thread.
    Control(ControlRequest),
    /// The last request is answered when the logs are synced.
    Sync(WaitAof),
    /// The last request takes more than this shard, or time.
    Work(Work),
    /// Nothing more is read from this client.
    Close,
}

/// Serves a client until it goes, is told to go, or breaks the protocol.
pub async fn serve<R: Runtime>(handle: Rc<ShardHandle>, stream: R::Stream, session: Session) {
    let mut connection = Connection::new(handle.clone(), session);
    serve_requests::<R>(&mut connection, stream).await;
    // It may have begun to wait for elements and ended before it came to that.
    handle.unblock(connection.session.id);
    connection.multi.unwatch(&handle);
}

async fn serve_requests<R: Runtime>(connection: &mut Connection, stream: R::Stream) {
    let (socket, line) = (stream.as_fd().as_raw_fd(), Arc::new(HangUp::default()));
    let (reader, writer) = stream.split();
    let (mut input, mut output) = (Input::<R>::new(reader), Output::<R>::new(writer));
    // SAFETY: the socket is open until both halves are dropped, and what is declared last is dropped first.
    let _open = unsafe { line.open(socket) };
    // CLIENT KILL: this task wakes by itself when the connection ends.
    connection.session.client.set_line(line.clone());
    connection.attach_pushes::<R>().await;
    serve_until_end(connection, &mut input, &mut output).await;
    if output.waiting_bytes() > 0 {
        // Nobody knows of the client from here on: what is being written to it ends, too.
        connection.session.client.kill();
    }
}

async fn serve_until_end<R: Runtime>(
    connection: &mut Connection,
    input: &mut Input<R>,
    output: &mut Output<R>,
) {
    loop {
        if turns::lasted() > limits::TURN_LONG {
            // Once: each turn may have something that takes long and comes first.
            R::yield_now().await;
        }
        if connection.session.client.is_killed() {
            // Without replies no sending fails.
            return;
        }
        // An EXEC over several shards may have ended its own client, which is to have its reply before.
        let pause = if connection.session.closing { Pause::Close } else { connection.run_batch() };
        if !connection.batch.is_settled() {
            let asked = connection.batch.asked();
            let longest = connection.wait_until_settled().await;
            if connection.is_too_slow(longest) {
                return;
            }
            connection.fit_asking(asked);
        }
        connection.session.client.drain_pushes(&mut connection.batch.out);
        if !connection.batch.out.is_empty() {
            if !connection.begin_output(output.waiting_bytes()) {
                return;
            }
            // Sending takes as long as a batch of requests.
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
                let buffer = connection.input_with_room(more);
                connection.session.client.set_input(buffer.len());
                let (result, buffer) = connection.read(output, input, buffer).await;
                connection.input = buffer;
                match result {
                    Ok(bytes @ 1..) => {
                        connection.input_since_ns = None;
                        connection.fit_room(bytes);
                        connection.handle.metrics.reads.add(1);
                        connection.handle.metrics.net_in_bytes.add(bytes as u64);
                        let list_bytes = connection.window.begun_bytes();
                        // Not what was read early: of that there was never more than may be kept.
                        if !connection.may_keep_input(connection.input.len() + list_bytes) {
                            return;
                        }
                        if list_bytes > limits::CONNECTION_BUFFER_BYTES_KEPT {
                            connection.grow_list(bytes);
                        }
                    }
                    Ok(0) => {
                        // It may have closed that direction only, and still take what waits.
                        let _ = Box::pin(connection.all_sent(output, input)).await;
                        return;
                    }
                    Err(_) => return,
                }
            }
            Pause::Full => {}
            Pause::Parked if connection.flush_memory == FlushMemory::Wanted => {
                connection.fetch_memory().await
            }
            Pause::Parked => {
                let is_paused = connection.handle.node.pause.kind(connection.handle.now().unix_ms).is_some();
                connection.handle.metrics.blocked_clients.add(1);
                connection.handle.news().await;
                connection.handle.metrics.blocked_clients.sub(1);
                if is_paused && !connection.session.client.is_there() {
                    // It has given up, and may have sent the same again meanwhile.
                    return;
                }
            }
            Pause::Work(work) => {
                if Box::pin(connection.work_and_push(work, output, input)).await.is_break() {
                    return;
                }
            }
            Pause::Control(request) => {
                if connection.ask_control(request).await.is_break() {
                    return;
                }
            }
            Pause::Sync(wait) => connection.wait_for_sync::<R>(wait).await,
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

pub(crate) struct Connection {
    pub(crate) handle: Rc<ShardHandle>,
    pub(crate) session: Session,
    pub(crate) multi: Multi,
    pub(crate) input: Vec<u8>,
    /// Bytes of `input` that are done with.
    pub(crate) done: usize,
    /// Room to make for the next read: more for a client that fills what it gets, so that it costs fewer rounds.
    room: usize,
    /// Taken out while a batch is run.
    parser: Option<RequestParser>,
    window: Window,
    pub(crate) batch: Batch,
    /// Requests of a batch that other shards may be asked; see [`Self::fit_asking`].
    pub(crate) asked_max: usize,
    pub(crate) meter: Meter,
    /// Requests are to be executed, their replies sent, and nothing else; see [`Self::look_around`].
    pub(crate) is_plain: bool,
    pub(crate) flush_memory: FlushMemory,
    /// What the last request is counted as.
    pub(crate) entry: Option<EntryId>,
    /// Since when the next request waits, monotonic.
    pub(crate) parked_since_ns: Option<u64>,
    /// Since when there is something to do with the last that was read, monotonic.
    pub(crate) input_since_ns: Option<u64>,
    /// For `WAIT`, in a cluster.
    pub(crate) written: WrittenSlots,
}

impl Connection {
    fn new(handle: Rc<ShardHandle>, session: Session) -> Self {
        let parser = RequestParser::new(parser_limits(&handle));
        Self {
            handle,
            session,
            multi: Multi::default(),
            input: Vec::new(),
            done: 0,
            room: limits::READ_BYTES_MIN,
            parser: Some(parser),
            window: Window::default(),
            batch: Batch::default(),
            asked_max: limits::ASKED_MIN,
            meter: Meter::default(),
            is_plain: true,
            flush_memory: FlushMemory::default(),
            entry: None,
            parked_since_ns: None,
            input_since_ns: None,
            written: WrittenSlots::default(),
        }
    }

    /// The input buffer with room for at least `more` further bytes, or for a part of them: a request that
    /// announces hundreds of megabytes gets memory as it sends them.
    fn input_with_room(&mut self, more: usize) -> Vec<u8> {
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
        if input.capacity() - input.len() < self.room {
            let bytes_max = self.handle.input_bytes_max().saturating_sub(self.window.begun_bytes());
            let room = more.min(bytes_max.saturating_sub(input.len()));
            let room = room.clamp(self.room, limits::READ_BYTES_MAX.max(input.len()));
            grow(&mut input, room, bytes_max);
        }
        input
    }

    /// Fits the room for the next read to the last, of `bytes`.
    fn fit_room(&mut self, bytes: usize) {
        if self.input.len() == self.input.capacity() {
            self.room = (2 * self.room).min(limits::CONNECTION_BUFFER_BYTES_KEPT);
        } else if bytes < limits::READ_BYTES_MIN / 2 {
            self.room = limits::READ_BYTES_MIN;
        }
    }

    /// So many further bytes of a request with a long list of arguments are there: makes room for those that may be in them.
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
        // Taken out for the time of the batch, so that requests can borrow from them.
        let input = std::mem::take(&mut self.input);
        let (mut parser, mut window) =
            (self.parser.take().expect("put back after each batch"), std::mem::take(&mut self.window));
        let pause = self.run_windows(now, &input, &mut parser, &mut window);
        window.end();
        if matches!(pause, Pause::Parked | Pause::Control(_) | Pause::Sync(_) | Pause::Work(_) | Pause::Full)
        {
            // It has been ahead of where the next batch begins.
            parser = RequestParser::new(parser_limits(&self.handle));
        }
        parser.set_limits(parser_limits(&self.handle));
        (self.input, self.parser, self.window) = (input, Some(parser), window);
        match self.entry {
            Some(entry) => self.session.client.note(now, entry),
            // Nothing whole has come yet, or nothing that is known: it is not silent for that.
            None => self.session.client.note_active(now),
        }
        // In this order: a visit lets go of this shard's state, and a visitor may have it afterwards.
        self.handle.end_batch();
        self.send_errands();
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
            parser.set_authenticated(self.is_let_in());
            self.look_around(now);
            self.meter.next_window();
            let end = window.parse(parser, input, self.done, !self.is_let_in());
            {
                let core = self.handle.core.borrow();
                window.prefetch(input, &core, self.session.database, |slot| {
                    self.handle.owner(slot) == self.handle.id
                });
            }
            for n in 0..window.len() {
                let (request, argv) = window.get(parser, input, n);
                let is_apart = self.begin_request(window, n, parser, input);
                if !argv.is_empty()
                    && let ControlFlow::Break(pause) = self.run_for_client(now, request, argv)
                {
                    let is_parked = matches!(pause, Pause::Parked);
                    if is_parked || matches!(&pause, Pause::Work(work) if work.is_timed()) {
                        self.meter.is_not_here();
                    }
                    if is_parked {
                        self.probe_ahead(now, window, n + 1);
                    } else {
                        self.done = request.end;
                    }
                    self.time(window, n + 1, parser, input);
                    return match pause {
                        Pause::Work(Work::Commands(row)) => {
                            Pause::Work(Work::Commands(self.join_row(row, window, n, parser, input)))
                        }
                        _ => pause,
                    };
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

    /// The connection's quorums, and a time by which all its buffered requests had arrived.
    fn consistency(&self, now: Now) -> (Consistency, u64) {
        (self.session.consistency(), self.input_since_ns.unwrap_or(now.mono_ns))
    }

    /// A request waits: starts the probes that the reads behind it will need at a replica.
    #[cold]
    fn probe_ahead(&self, now: Now, window: &Window, from: usize) {
        let consistency = self.consistency(now);
        if !consistency.0.reads_at_replicas {
            return;
        }
        for slot in (from..window.len()).filter_map(|n| window.ahead(n).slot) {
            self.handle.core.borrow_mut().probe_ahead(now, slot, consistency);
        }
    }

    /// The reply from `start` on waits for `holds`; that of a write also for the connection's own W.
    pub(crate) fn hold_reply(&mut self, holds: Vec<CommitWait>, writes: bool, start: usize) {
        let write_quorum = self.session.write_quorum.filter(|_| writes);
        holds.into_iter().for_each(|hold| self.batch.hold(hold.at_least(write_quorum), start));
    }

    /// Whether the client has authenticated, or need not: the password may have been taken away since it came.
    #[inline]
    pub(crate) fn is_let_in(&self) -> bool {
        self.session.authenticated || !self.handle.has_password()
    }

    /// Executes one request.
    #[inline]
    pub(crate) fn run(&mut self, now: Now, request: Ahead, argv: Argv<'_>) -> ControlFlow<Pause> {
        let Some(spec) = request.spec else {
            return self.unknown_command(argv);
        };
        let entry = spec.entry_for(argv);
        self.entry = Some(entry);
        if !spec.arity_ok(argv.len()) {
            let name = spec.name.to_ascii_lowercase();
            return self.reject(spec, &format!("ERR wrong number of arguments for '{name}' command"));
        }
        if !spec.subcommands.is_empty()
            && let Some(error) = wrong_subcommand(spec, argv)
        {
            return self.refuse_subcommand(spec, argv, &error);
        }
        if !self.is_let_in() && !spec.flags.contains(Flags::NOAUTH) {
            return self.reject(spec, "NOAUTH Authentication required.");
        }
        if self.handle.is_loading() && !spec.flags_for(argv).contains(Flags::LOADING) {
            return self.reject(spec, LOADING);
        }
        if self.handle.is_member() && is_write(spec) {
            self.written.note(request.slot);
        }
        if self.multi.is_open() && !is_never_queued(spec) {
            return self.queue(now, spec, request.slot, argv);
        }
        self.handle.metrics.command(entry);
        match (spec.place_for(argv), request.slot) {
            (Place::Key, _) if spec.id == CommandId::ClusterScan && !cluster_scan_has_slot(argv) => {
                self.begin_cluster_scan(now, spec, argv)
            }
            // SORT_RO has one key, and looks at others by its patterns.
            (Place::Key, Some(slot)) if spec.keys.is_one() && spec.id != CommandId::SortRo => {
                self.run_on_slot(now, spec, slot, argv)
            }
            (Place::Key, Some(slot)) => self.run_on_keys(now, spec, slot, argv),
            // Without a key, as a malformed OBJECT, nothing routes it: any shard knows the answer.
            (Place::Key, None) => self.run_on_slot(now, spec, self.handle.first_slot(), argv),
            (Place::Slot, _) => self.run_on_shard(now, spec, argv),
            (Place::AllShards, _) if self.needs_memory(spec) => {
                self.handle.metrics.command_not_executed(entry);
                ControlFlow::Break(Pause::Parked)
            }
            (Place::AllShards, _) => self.run_on_all_shards(now, spec, argv),
            (Place::Blocking, slot) => {
                self.run_blocking(now, spec, slot.unwrap_or_else(|| self.handle.first_slot()), argv)
            }
            (Place::Remote, Some(slot))
                if !split::one_slot(spec, argv, slot) && !self.handle.may_cross_slots() =>
            {
                self.refused(spec, Refusal::Answer(split::CROSS_SLOT.into()), now)
            }
            (Place::Remote, _) => ControlFlow::Break(Pause::Work(Work::Migrate(self.encoded(spec, argv)))),
            (Place::Transaction, _) => self.run_transaction(now, spec, argv),
            (Place::Connection, _) if debug::is_on_all_keys(spec, argv) => {
                ControlFlow::Break(Pause::Work(Work::Debug(self.encoded(spec, argv))))
            }
            (Place::Connection, _) if is_report(spec, argv) => {
                ControlFlow::Break(Pause::Work(Work::Report(self.encoded(spec, argv))))
            }
            (Place::Connection, _) => self.run_here(now, spec, argv),
            (Place::Control, _) => match ControlRequest::parse(spec, argv) {
                Ok(request) => ControlFlow::Break(Pause::Control(request)),
                Err(text) => self.refuse(spec, &text),
            },
        }
    }

    /// A command about all keys of the node.
    fn run_on_all_shards(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        if self.parked_since_ns.is_none() {
            self.make_way_for_flush(spec);
        }
        if self.is_saved_after(spec) {
            return ControlFlow::Break(Pause::Work(Work::Commands(vec![self.encoded(spec, argv)])));
        }
        if self.handle.shard_count == 1 {
            return self.run_on_shard(now, spec, argv);
        }
        // Where commands may have keys of several shards, nobody is to see half of one.
        if is_write(spec) || self.handle.may_cross_slots() && spec.merge != Merge::Any {
            return self.run_on_shards(now, spec, argv);
        }
        ControlFlow::Break(Pause::Work(Work::Look(self.encoded(spec, argv))))
    }

    /// A CLUSTERSCAN whose cursor names no slot.
    #[cold]
    fn begin_cluster_scan(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        if let Some(text) = &*self.handle.node.refusal.load() {
            return self.refuse(spec, text);
        }
        let start = self.batch.out.len();
        cluster_scan_without_slot(argv, &mut ReplyWriter::new(&mut self.batch.out, self.session.version));
        self.answer(spec, Ok(()), now, start)
    }

    /// Answers an error for what the command is, whatever its keys: an EXEC ends its transaction by that.
    #[cold]
    pub(crate) fn reject(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        if spec.id == CommandId::Exec {
            return self.abort(spec, text);
        }
        self.refuse(spec, text)
    }

    /// Answers an error without having executed anything.
    #[cold]
    pub(crate) fn refuse(&mut self, spec: &CommandSpec, text: &str) -> ControlFlow<Pause> {
        self.multi.refuse();
        self.meter.is_not_here();
        self.handle.metrics.command_rejected(self.entry_of(spec), text.as_bytes());
        ReplyWriter::new(&mut self.batch.out, self.session.version).error(text);
        ControlFlow::Continue(())
    }

    /// What the request that is run is counted as, which is one of that command.
    #[inline]
    fn entry_of(&self, spec: &CommandSpec) -> EntryId {
        self.entry.unwrap_or(spec.id.into())
    }

    /// As [`Self::refuse`] with a whole reply; what nobody knows is counted as an error only.
    #[cold]
    fn refuse_subcommand(&mut self, spec: &CommandSpec, argv: Argv<'_>, error: &[u8]) -> ControlFlow<Pause> {
        self.multi.refuse();
        self.meter.is_not_here();
        match spec.subcommand(argv.get(1)) {
            Some(_) => self.handle.metrics.command_rejected(self.entry_of(spec), error.trim_ascii_end()),
            None => self.handle.metrics.error(error.trim_ascii_end()),
        }
        self.batch.out.extend_from_slice(error);
        ControlFlow::Continue(())
    }

    /// A command with one key.
    #[inline]
    fn run_on_slot(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: SlotId,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        let owner = self.handle.owner(slot);
        if owner != self.handle.id {
            self.send_whole(owner, spec, slot, argv);
            return ControlFlow::Continue(());
        }
        self.run_request(now, self.request(spec, slot, argv))
    }

    #[inline]
    fn request<'a>(&self, spec: &'static CommandSpec, slot: SlotId, argv: Argv<'a>) -> Request<'a> {
        Request {
            spec,
            slot,
            argv,
            database: self.session.database,
            version: self.session.version,
            counts_as_use: self.session.counts_as_use,
        }
    }

    pub(crate) fn caller(&self) -> Caller {
        let Session { database, version, counts_as_use, id: client, .. } = self.session;
        Caller { database, version, counts_as_use, client }
    }

    /// A request for what takes more than a batch.
    pub(crate) fn encoded(&self, spec: &'static CommandSpec, argv: Argv<'_>) -> OwnedCommand {
        OwnedCommand::of(spec, self.session.database, argv).counting_as_use(self.session.counts_as_use)
    }

    /// A command with several keys: of one slot, or on a lone node of any.
    fn run_on_keys(
        &mut self,
        now: Now,
        spec: &'static CommandSpec,
        slot: SlotId,
        argv: Argv<'_>,
    ) -> ControlFlow<Pause> {
        let alone = self.handle.shard_count == 1;
        let owner = self.handle.owner(slot);
        let command = |argv| ControlFlow::Break(Pause::Work(Work::Commands(vec![self.encoded(spec, argv)])));
        // Whether one on another shard does is known there.
        let takes_steps = || {
            let (here, database) = (owner == self.handle.id, self.session.database);
            !here || copy::takes_steps(&self.handle.core.borrow(), database, argv.get(1))
        };
        if copy::is_copy(spec, argv) && self.handle.may_cross_slots() && takes_steps() {
            return command(argv);
        }
        if split::one_slot(spec, argv, slot) {
            if !alone && self.handle.may_cross_slots() && cross::looks_everywhere(spec, argv) {
                return command(argv);
            }
            return self.run_on_slot(now, spec, slot, argv);
        }
        if !self.handle.may_cross_slots() {
            return self.refused(spec, Refusal::Answer(split::CROSS_SLOT.into()), now);
        }
        let slots = slots_of(spec, argv);
        if !alone && cross::looks_everywhere(spec, argv) {
            return command(argv);
        }
        if slots.iter().any(|slot| self.handle.owner(*slot) != owner) {
            return self.run_on_shards(now, spec, argv);
        }
        if owner != self.handle.id {
            self.send_whole(owner, spec, slot, argv);
            return ControlFlow::Continue(());
        }
        self.run_across(now, self.request(spec, slot, argv), &slots)
    }

    /// A command with keys of several shards.
    fn run_on_shards(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        // What the client has asked of other shards before is to be done before.
        let may_begin = self.batch.errands.is_empty();
        match may_begin.then(|| multi_shard::execute_now(&self.handle, self.caller(), spec, argv)).flatten() {
            None => ControlFlow::Break(Pause::Work(Work::Commands(vec![self.encoded(spec, argv)]))),
            Some(reply) => {
                let start = self.batch.out.len();
                self.batch.out.extend_from_slice(&reply);
                self.answer(spec, Ok(()), now, start)
            }
        }
    }

    #[inline]
    fn run_request(&mut self, now: Now, request: Request<'_>) -> ControlFlow<Pause> {
        let consistency = self.consistency(now);
        let (start, out) = (self.batch.out.len(), &mut self.batch.out);
        let room = |bytes| self.handle.log_room(bytes);
        let result = match consistency.0.is_plain() {
            true => self.handle.core.borrow_mut().execute(now, request, out, room),
            false => self.handle.core.borrow_mut().execute_with(
                now,
                request,
                consistency,
                out,
                &room as &ReserveLog<'_>,
            ),
        };
        if let Err(Refusal::NotAlone) = result {
            return self.run_with_others(request);
        }
        let held = result.map(|hold| self.batch.hold(hold, start));
        self.answer(request.spec, held, now, start)
    }

    /// A command with keys of several slots, all of this shard.
    fn run_across(&mut self, now: Now, request: Request<'_>, slots: &[SlotId]) -> ControlFlow<Pause> {
        let (start, out) = (self.batch.out.len(), &mut self.batch.out);
        let room = |bytes| self.handle.log_room(bytes);
        let result = self.handle.core.borrow_mut().execute_across(now, request, slots, out, room);
        // One that waits for several slots needs a place in the queues of all of them, or others are always before it.
        if let Err(Refusal::NotAlone | Refusal::Locked) = result {
            return self.run_with_others(request);
        }
        let held = result.map(|holds| holds.into_iter().for_each(|hold| self.batch.hold(hold, start)));
        self.answer(request.spec, held, now, start)
    }

    /// A command on keys of this shard that locks are needed for.
    #[cold]
    fn run_with_others(&self, request: Request<'_>) -> ControlFlow<Pause> {
        ControlFlow::Break(Pause::Work(Work::Commands(vec![self.encoded(request.spec, request.argv)])))
    }

    /// A command on a shard's own state, whoever leads its slots: SCAN, COUNTKEYSINSLOT.
    fn run_on_shard(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        if let Some(text) = self.refusal_of(spec) {
            return self.refuse(spec, text);
        }
        let owner = split::shard_of(spec, argv, self.handle.shard_count);
        let slot = self.handle.first_slot();
        if owner != self.handle.id {
            self.send_whole(owner, spec, slot, argv);
            return ControlFlow::Continue(());
        }
        let request = self.request(spec, slot, argv);
        let (start, out) = (self.batch.out.len(), &mut self.batch.out);
        let room = |bytes| self.handle.log_room(bytes);
        let result = self.handle.core.borrow_mut().execute_on_any(now, request, out, room);
        let held = result.map(|holds| self.hold_reply(holds, is_write(spec), start));
        tell_flushed(&self.handle, spec);
        self.answer(spec, held, now, start)
    }

    /// What becomes of a request that was executed, with its reply from `start` on, or refused.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        spec: &'static CommandSpec,
        result: Result<(), Refusal>,
        now: Now,
        start: usize,
    ) -> ControlFlow<Pause> {
        match result {
            Ok(()) => self.handle.metrics.command_answered(self.entry_of(spec), &self.batch.out[start..]),
            Err(refusal) => return self.refused(spec, refusal, now),
        }
        self.parked_since_ns = None;
        ControlFlow::Continue(())
    }

    /// A shard refused a request: it is parked, or gets its error.
    #[cold]
    pub(crate) fn refused(&mut self, spec: &CommandSpec, refusal: Refusal, now: Now) -> ControlFlow<Pause> {
        let waits = match refusal {
            Refusal::Locked => true,
            Refusal::Park(_) => {
                let since = *self.parked_since_ns.get_or_insert(now.mono_ns);
                now.mono_ns < since + self.handle.park_ns()
            }
            _ => false,
        };
        self.handle.metrics.command_not_executed(self.entry_of(spec));
        if waits {
            return ControlFlow::Break(Pause::Parked);
        }
        self.parked_since_ns = None;
        self.refuse(spec, &refusal.into_text())
    }

    /// A command of one other shard, whose first key is of `slot` if it has any.
    fn send_whole(&mut self, owner: ShardId, spec: &'static CommandSpec, slot: SlotId, argv: Argv<'_>) {
        let Self { handle, session, .. } = self;
        let context = (session.database, session.version, session.consistency());
        self.batch.send_along(
            owner,
            || handle.new_errand(session.id, session.counts_as_use),
            |errand| errand.add(spec, slot, context, argv),
        );
        // It is timed there.
        self.meter.is_not_here();
    }

    /// A command that needs only the connection and what the node publishes.
    fn run_here(&mut self, now: Now, spec: &'static CommandSpec, argv: Argv<'_>) -> ControlFlow<Pause> {
        if matches!(spec.id, CommandId::Wait | CommandId::WaitAof)
            && let Some(flow) = self.wait_for_replicas(now, spec, argv)
        {
            return flow;
        }
        let start = self.batch.out.len();
        let mut reply = ReplyWriter::new(&mut self.batch.out, self.session.version);
        run_connection_command(spec, argv, &mut self.session, &self.handle.node, &mut reply, now);
        self.handle.metrics.command_answered(self.entry_of(spec), &self.batch.out[start..]);
        self.session.push_before_reply(spec, &mut self.batch.out, start);
        self.after_own_command(now);
        if let Some(wait) = self.session.wait_aof.take() {
            return ControlFlow::Break(Pause::Sync(wait));
        }
        if let Some(change) = self.session.settings_change.take() {
            return ControlFlow::Break(Pause::Control(ControlRequest::Configure(change)));
        }
        if spec.id == CommandId::Reset {
            self.multi.discard();
            self.session.client.set_queued(None);
            self.multi.unwatch(&self.handle);
        }
        if self.session.closing { ControlFlow::Break(Pause::Close) } else { ControlFlow::Continue(()) }
    }

    fn unknown_command(&mut self, argv: Argv<'_>) -> ControlFlow<Pause> {
        // A browser made to talk to this port begins so: nothing that follows is meant for us. As Redis does.
        if argv.get(0).eq_ignore_ascii_case(b"POST") || argv.get(0).eq_ignore_ascii_case(b"Host:") {
            return ControlFlow::Break(Pause::Close);
        }
        // As Redis: at most 128 bytes of the name and of all arguments together.
        let text =
            |bytes: &[u8], room: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(room)]).into_owned();
        let name = text(argv.get(0), 128);
        let mut rest = String::new();
        for arg in argv.iter().skip(1) {
            if rest.len() >= 128 {
                break;
            }
            let room = 128 - rest.len();
            rest.push_str(&format!("'{}' ", text(arg, room)));
        }
        self.multi.refuse();
        let text = format!("ERR unknown command '{name}', with args beginning with: {rest}");
        self.handle.metrics.error(text.as_bytes());
        ReplyWriter::new(&mut self.batch.out, self.session.version).error(&text);
        ControlFlow::Continue(())
    }

    fn send_errands(&mut self) {
        for sent in &mut self.batch.errands {
            let errand = sent.errand.as_mut().expect("errands leave when the batch ends");
            if !self.handle.visit(sent.shard, errand) {
                let errand = sent.errand.take().expect("seen above");
                self.handle.send_errand(sent.shard, errand);
            }
        }
    }

    /// Waits until the batch may leave. Returns the bytes of the longest answer of another shard: one that is too long is not
    /// whole, whatever of it is wanted.
    async fn wait_until_settled(&mut self) -> usize {
        // From when it is found to wait on: a batch may have taken longer than a hold may.
        let (mut deadline_ns, mut overdue) = (None, false);
        loop {
            let settled = self.batch.settle(|| self.handle.core.borrow(), overdue);
            match settled {
                Settled::Yes => {
                    let mut longest = 0;
                    for errand in self.batch.errands.drain(..).filter_map(|sent| sent.errand) {
                        longest = longest.max(errand.reply_bytes());
                        for entry in errand.refused() {
                            self.handle.metrics.command_not_executed(*entry);
                        }
                        self.handle.keep_errand(errand);
                    }
                    return longest;
                }
                Settled::Held => {
                    let now_ns = self.handle.now().mono_ns;
                    overdue = now_ns >= *deadline_ns.get_or_insert(now_ns + self.handle.hold_ns());
                    if !overdue {
                        self.handle.news().await;
                    }
                }
                Settled::Unanswered => {
                    let (shard, mut errand) = self.handle.errand_back(self.session.id).await;
                    if let Some((request, version)) = errand.next_request() {
                        // Apart from the connection's memory, of which idle ones have as much.
                        let reply = Box::pin(self.execute_asked(&request, version)).await;
                        errand.answer_next(&reply);
                        self.handle.send_errand(shard, errand);
                        continue;
                    }
                    let sent = self.batch.errands.iter_mut().find(|sent| sent.shard == shard);
                    sent.expect("only asked shards answer").errand = Some(errand);
                }
            }
        }
    }

    /// Executes a request that another shard was asked for and could not execute alone; returns its reply.
    #[cold]
    async fn execute_asked(&self, request: &OwnedCommand, version: Version) -> Vec<u8> {
        let caller = Caller { version, ..self.caller() };
        let reply = match execute_alone(&self.handle, caller, request).await {
            Ok((reply, spent_ns)) => {
                self.took(request, spent_ns);
                reply
            }
            Err(failure) => match failure_reply(failure, version) {
                Some(reply) => reply,
                // The process ends, and nobody answers any more.
                None => std::future::pending().await,
            },
        };
        self.handle.metrics.command_answered(request.entry(), &reply);
        reply
    }

    /// Answers with what the control thread says; a node that is stopping ends the connection without a reply, as Redis
    /// does for SHUTDOWN.
    async fn ask_control(&mut self, request: ControlRequest) -> ControlFlow<()> {
        let is_status = request.answers_status();
        let Some(answer) = self.handle.ask_control(request).await else { return ControlFlow::Break(()) };
        let mark = self.batch.mark();
        let mut reply = ReplyWriter::new(&mut self.batch.out, self.session.version);
        match answer {
            Ok(status) if is_status => reply.simple(&status),
            Ok(json) => reply.bulk(json.as_bytes()),
            Err(text) => {
                self.handle.metrics.error(text.as_bytes());
                reply.error(&text);
            }
        }
        self.end_late_reply(mark);
        ControlFlow::Continue(())
    }
}
