//! Runs the requests of one read, a window at a time, and times them.

use std::ops::ControlFlow;

use carousel_commands::Now;
use carousel_node::clients::pubsub::forwarded_by_thread;
use carousel_node::limits;
use carousel_protocol::resp::{Limits, ReplyWriter, RequestParser};
use carousel_runtime::turns;

use super::meter::Slow;
use super::window::{Ahead, Window, WindowEnd};
use super::{Connection, Pause};
use crate::connection::input::Input;
use crate::connection::requester::Requester;
use crate::execute::observe::Observer;
use crate::plan::Primary;
use crate::worker::ShardHandle;

/// A connection's parser and its parsed requests.
pub(super) struct Parsing {
    parser: RequestParser,
    pub(super) window: Window,
}

impl Parsing {
    pub(super) fn new(handle: &ShardHandle) -> Self {
        Self { parser: RequestParser::new(parser_limits(handle)), window: Window::default() }
    }
}

fn parser_limits(handle: &ShardHandle) -> Limits {
    Limits { bulk_bytes_max: handle.settings().bulk_bytes_max, ..Limits::default() }
}

impl Connection {
    /// Executes requests until the input ends, one must wait, or the batch is full.
    pub(super) fn run_batch(&mut self, input: &mut Input, parsing: &mut Parsing) -> Pause {
        let unconsumed_bytes = input.unconsumed_bytes();
        self.requester.handle.expect_requests(unconsumed_bytes);
        self.requester.handle.refresh_settings();
        let now = self.requester.handle.now();
        self.pipeline.begin_batch(now);
        let forwarded = forwarded_by_thread();
        let watched_ns = self.requester.handle.watch_batch(&mut self.placement);
        let pause = self.run_windows(now, input, parsing);
        let Requester { handle, session, .. } = &self.requester;
        handle.judge_batch(&mut self.placement, watched_ns, self.meter.longest_ns);
        if input.unconsumed_bytes() != unconsumed_bytes {
            self.is_publisher = forwarded_by_thread() != forwarded;
        }
        parsing.window.end();
        if !matches!(pause, Pause::NeedInput(_)) {
            // The parser has read past the start of the next batch.
            parsing.parser = RequestParser::new(parser_limits(handle));
        }
        parsing.parser.set_limits(parser_limits(handle));
        match self.entry {
            Some(entry) => session.client.note(now, entry),
            // No known command has arrived yet, but the client is not idle.
            None => session.client.note_active(now),
        }
        if !matches!(pause, Pause::Parked) {
            self.pipeline.forget_blocker();
        }
        self.pipeline.seal_batch(&self.requester);
        handle.release_mutex();
        pause
    }

    fn run_windows(
        &mut self,
        now: Now,
        input: &mut Input,
        Parsing { parser, window }: &mut Parsing,
    ) -> Pause {
        let (input, done) = input.requests();
        self.meter.begin(now.mono_ns, self.requester.handle.settings().timing);
        loop {
            self.refresh(now);
            let is_logged_in = self.requester.is_logged_in();
            parser.set_authenticated(is_logged_in);
            self.meter.next_window();
            let end = window.parse(parser, input, *done, !is_logged_in);
            let handle = &self.requester.handle;
            if !handle.node.renames.is_empty() {
                window.translate(&handle.node.renames, parser, input);
            }
            if self.executes_here(window) {
                window.prefetch(input, handle, self.requester.database());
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
                        _ => *done = request.end,
                    }
                    self.time(window, n + 1, parser, input);
                    return pause;
                }
                *done = request.end;
                if is_apart {
                    self.time(window, n + 1, parser, input);
                }
                self.pipeline.count_request(request.bytes());
                // After a slow command, the next one needs a new `now`.
                if self.pipeline.is_batch_full()
                    || is_apart && self.meter.has_passed(now.mono_ns + limits::TURN_LONG.as_nanos() as u64)
                {
                    self.time(window, n + 1, parser, input);
                    return Pause::Full;
                }
            }
            self.time(window, window.len(), parser, input);
            match end {
                WindowEnd::NeedInput(more) => return Pause::NeedInput(more),
                WindowEnd::Malformed(error) => {
                    let Requester { handle, session, observer, .. } = &self.requester;
                    let out = self.pipeline.out();
                    let start = out.len();
                    ReplyWriter::new(out, session.version).protocol_error(&error);
                    observer.rejected(handle, None, &out[start..]);
                    return Pause::Close;
                }
                WindowEnd::Full if turns::lasted() > limits::TURN_LONG => return Pause::Full,
                WindowEnd::Full => {}
            }
        }
    }

    /// Whether this thread is likely to execute the window's requests, so that their keys are worth prefetching. A single request on
    /// an unsharded database is not: its one slot is in the cache anyway.
    #[inline]
    fn executes_here(&self, window: &Window) -> bool {
        let requester = &self.requester;
        let is_direct = |home| matches!(self.pipeline.primary_of(requester, home), Primary::Here(_));
        !requester.kind().relays() || window.len() > 1 && requester.database().home().is_some_and(is_direct)
    }

    /// While a request is parked, starts the probes that the later reads will need at a replica.
    #[cold]
    fn probe_ahead(&self, now: Now, window: &Window, from: usize) {
        let handle = &self.requester.handle;
        let consistency = self.pipeline.consistency(&self.requester, now);
        if !consistency.reads_at_replicas {
            return;
        }
        for slot in (from..window.len()).filter_map(|n| window.ahead(n).slot) {
            let slot = self.requester.database().place(slot);
            handle.visit(handle.owner(slot), move |core| core.peers().probe_ahead(now, slot, consistency));
        }
    }

    /// Records the time of the executed requests before `end` that are not timed yet.
    #[inline]
    fn time(&mut self, window: &Window, end: usize, parser: &RequestParser, input: &[u8]) {
        if self.meter.is_empty() {
            return;
        }
        let Requester { handle, observer, .. } = &self.requester;
        let slow = self
            .meter
            .stop(end, handle.now().mono_ns, |entry, calls, ns| Observer::timed(handle, entry, calls, ns));
        let Some(Slow { first, spent_ns }) = slow else { return };
        // Among requests that were timed together, the longest one gets the blame.
        let known = (first..end).filter(|n| window.ahead(*n).spec.is_some());
        if let Some(n) = known.max_by_key(|n| window.ahead(*n).bytes())
            && let (Ahead { spec: Some(spec), .. }, argv) = window.get(parser, input, n)
        {
            observer.check_time(handle, spec, argv, spent_ns);
        }
    }

    /// Starts timing request `n` of the window. Returns whether it is timed individually.
    #[inline]
    fn begin_request(&mut self, window: &Window, n: usize, parser: &RequestParser, input: &[u8]) -> bool {
        let spec = window.ahead(n).spec;
        if self.meter.joins(spec) {
            return false;
        }
        self.time(window, n, parser, input);
        let (_, argv) = window.get(parser, input, n);
        let spec = spec.expect("what is no command joins");
        self.meter.start(spec, spec.entry_for(argv))
    }
}
