//! Everything that observes commands: the statistics, the slow log, the latency monitor, `MONITOR`, client tracking, the ACL log and the audit log.
//!
//! They belong to the client's node. Another node that executes its request collects a [`Report`] instead, which that node replays. So
//! does a transaction across nodes, because only one of its attempts counts.

use carousel_shard::command::CommandRef;
use std::sync::Arc;

use carousel_acl::Account;
use carousel_admin::{audit, monitor_line};
use carousel_node::clients::session::Session;
use carousel_node::clients::{RequestTracker, TrackingHandle};
use carousel_node::limits;
use carousel_node::metrics::{SlowEntry, event, shown_args};
use carousel_protocol::command_table::{CommandId, CommandSpec, EntryId, Flags};
use carousel_protocol::resp::Argv;
use carousel_relay::report::{Event, Named, Report, Wanted};
use carousel_shard::command::OwnedCommand;

use parking_lot::Mutex;

use crate::worker::ShardHandle;

/// Takes what the commands of one client do.
#[derive(Clone, Default)]
pub(crate) struct Observer {
    client: u64,
    pub(crate) tracker: Option<RequestTracker>,
    /// Reads are reported, because the tracker is on another node.
    pub(crate) reports_reads: bool,
    reporting: Option<Arc<Reporting>>,
}

/// A report that is being collected for the client's node.
struct Reporting {
    wanted: Wanted,
    report: Mutex<Report>,
}

/// What this node needs in a report.
#[inline]
pub(crate) fn wanted(handle: &ShardHandle) -> Wanted {
    Wanted { is_monitored: !handle.node.monitors.is_empty(), long_ns: handle.settings().timing.long_ns() }
}

/// Invalidates all tracked keys after a flush or `SWAPDB`. Call it once the command has run on all its shards.
#[inline]
pub(crate) fn note_flush(handle: &ShardHandle, spec: &CommandSpec) {
    if matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb | CommandId::SwapDb) {
        handle.node.tracking.invalidate_all();
        if handle.node.has_lease_holders(handle.recent_ns()) {
            handle.node.tracking.invalidate_all_after_holders();
        }
    }
}

impl Observer {
    /// The observer of a session's next request.
    pub(crate) fn of(session: &Session) -> Self {
        Self {
            client: session.id,
            tracker: session.tracking.as_ref().map(TrackingHandle::for_next_request),
            ..Self::default()
        }
    }

    /// An observer that collects a report. It still tracks keys at once, if it can.
    pub(crate) fn reporting(&self, wanted: Wanted) -> Self {
        let reporting = Reporting { wanted, report: Mutex::default() };
        Self { reporting: Some(Arc::new(reporting)), ..self.clone() }
    }

    /// As [`Self::reporting`], but reuses the memory of the last report if no clone has that.
    #[inline]
    pub(crate) fn reporting_again(mut self, wanted: Wanted) -> Self {
        let Some(reporting) = self.reporting.as_mut().and_then(Arc::get_mut) else {
            return self.reporting(wanted);
        };
        reporting.wanted = wanted;
        self
    }

    /// Passes the report on, and begins a new one.
    #[inline]
    pub(crate) fn with_report(&self, send: impl FnOnce(&Report)) {
        let Some(reporting) = &self.reporting else { return send(&Report::default()) };
        let mut report = reporting.report.lock();
        send(&report);
        report.clear();
    }

    pub(crate) fn take_report(&self) -> Report {
        let take = |reporting: &Arc<Reporting>| std::mem::take(&mut *reporting.report.lock());
        self.reporting.as_ref().map(take).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn is_tracking(&self) -> bool {
        self.tracker.is_some() || self.reports_reads
    }

    /// Tracks the keys of a command that is about to execute.
    #[inline]
    pub(crate) fn track(&self, handle: &ShardHandle, command: CommandRef<'_>) {
        if self.tracker.is_some() {
            self.track_keys(handle, command, &|_| true);
        }
    }

    /// As [`Self::track`], for those of its keys that have not been tracked with the request.
    pub(crate) fn track_keys(
        &self,
        handle: &ShardHandle,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        is_new: &dyn Fn(&[u8]) -> bool,
    ) {
        let is_read = spec.flags_for(argv).contains(Flags::READONLY) || spec.is_script();
        let keys = spec.key_indices(argv).map(|index| argv.get(index));
        for key in keys.filter(|key| !spec.routes_by_other_than_keys() && is_new(key)) {
            let slot = database.slot_of(key);
            match &self.tracker {
                Some(tracker) => tracker.note(handle.owner(slot), slot, key, is_read),
                None if is_read => self.note(handle, Event::Read(slot, key.into())),
                None => {}
            }
        }
    }

    /// Sends a command to the clients that run `MONITOR`.
    #[inline]
    pub(crate) fn show(
        &self,
        handle: &ShardHandle,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        is_in_script: bool,
    ) {
        let is_monitored = match &self.reporting {
            Some(reporting) => reporting.wanted.is_monitored,
            None => !handle.node.monitors.is_empty(),
        };
        if is_monitored {
            self.note(handle, Event::Shown { command: OwnedCommand::of(spec, database, argv), is_in_script });
        }
    }

    /// A command has run and has this reply. A script has been shown before its commands.
    #[inline]
    pub(crate) fn ran(
        &self,
        handle: &ShardHandle,
        command: CommandRef<'_>,
        reply: &[u8],
        spent_ns: Option<u64>,
    ) {
        if !command.spec.is_script() {
            self.show(handle, command, false);
        }
        self.count(handle, command, reply, spent_ns);
    }

    /// As [`Self::ran`], without showing it. Without a time, [`Self::timed`] must follow.
    #[inline]
    pub(crate) fn count(
        &self,
        handle: &ShardHandle,
        command: CommandRef<'_>,
        reply: &[u8],
        spent_ns: Option<u64>,
    ) {
        let CommandRef { spec, argv, .. } = command;
        if audit::may_be_audited(spec) {
            self.audit(handle, command, reply);
        }
        let entry = spec.entry_for(argv);
        if let Some(reporting) = &self.reporting {
            reporting.report.lock().count(entry, spent_ns.unwrap_or(0));
        } else {
            handle.metrics.command(entry, 1);
            if let Some(ns) = spent_ns {
                Self::timed(handle, entry, 1, ns);
            }
        }
        if reply.first() == Some(&b'-') {
            self.note(handle, Event::failed(entry, reply));
        }
        if let Some(ns) = spent_ns {
            self.check_time(handle, spec, argv, ns);
        }
    }

    /// Logs a command with its outcome, if the audit log wants it. A stranger without a login cannot fill that log.
    #[cold]
    pub(crate) fn audit(
        &self,
        handle: &ShardHandle,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        reply: &[u8],
    ) {
        let Some(command) = audit::command_text(spec, argv).filter(|_| !reply.starts_with(b"-NOAUTH")) else {
            return;
        };
        let event = Event::Audited { command, database: database.get(), outcome: audit::outcome_of(reply) };
        self.note(handle, event);
    }

    /// So many calls of a command have taken this long each.
    #[inline]
    pub(crate) fn timed(handle: &ShardHandle, entry: EntryId, calls: u64, each_ns: u64) {
        handle.metrics.took(entry, each_ns, calls, handle.settings().timing.distribution);
    }

    /// Passes a command to the slow log and the latency monitor, if it took long enough for them.
    #[inline]
    pub(crate) fn check_time(
        &self,
        handle: &ShardHandle,
        spec: &'static CommandSpec,
        argv: Argv<'_>,
        spent_ns: u64,
    ) {
        let long_ns = match &self.reporting {
            Some(reporting) => reporting.wanted.long_ns,
            None => handle.settings().timing.long_ns(),
        };
        if spent_ns >= long_ns {
            self.note(
                handle,
                Event::Slow { entry: Named(spec.entry()), args: shown_args(spec, argv), spent_ns },
            );
        }
    }

    /// A request has got this error without having run. An unknown command has no entry.
    #[cold]
    pub(crate) fn rejected(&self, handle: &ShardHandle, entry: Option<EntryId>, error: &[u8]) {
        self.note(handle, Event::rejected(entry, error));
    }

    /// The user lacks the permission for a command. Returns the error.
    #[cold]
    pub(crate) fn denied(
        &self,
        handle: &ShardHandle,
        account: &Account,
        CommandRef { spec, argv, database }: CommandRef<'_>,
        context: carousel_acl::Context,
    ) -> String {
        let denial =
            account.user.check(spec, argv, database).expect_err("the caller has made the same check");
        if context == carousel_acl::Context::Script {
            self.note(
                handle,
                Event::DeniedInScript {
                    user: account.name.clone(),
                    command: OwnedCommand::of(spec, database, argv),
                },
            );
            return denial.error("ERR ACL failure in script:", &account.name);
        }
        handle.node.log_denial(account, denial, context, self.client, handle.now());
        denial.error("NOPERM", &account.name)
    }

    /// Applies the report of another node. `reports` is the node's [count](carousel_node::clients::ClientTracking::reports) from before.
    pub(crate) fn replay(&self, handle: &ShardHandle, report: Report, reports: u64) {
        for (Named(entry), calls, spent_ns) in report.totals {
            handle.metrics.command(entry, calls);
            Self::timed(handle, entry, calls, spent_ns / calls.max(1));
        }
        for event in report.events {
            match (event, &self.tracker) {
                (Event::Read(slot, key), Some(tracker)) => {
                    tracker.note(handle.owner(slot), slot, &key, true);
                    if handle.node.tracking.reports() != reports {
                        tracker.invalidate(Some(&key));
                    }
                }
                (event, _) => self.note(handle, event),
            }
        }
        if report.is_incomplete
            && let Some(tracker) = &self.tracker
        {
            tracker.invalidate(None);
        }
    }

    #[cold]
    fn note(&self, handle: &ShardHandle, event: Event) {
        if let Some(reporting) = &self.reporting {
            return reporting.report.lock().add(event);
        }
        let node = &handle.node;
        let now = handle.now();
        let timing = handle.settings().timing;
        let address =
            || node.clients.get(self.client).map(|client| client.addr.to_string()).unwrap_or_default();
        match event {
            Event::Failed(Named(entry), error) => handle.metrics.command_failed(entry, &error),
            Event::Rejected(Some(Named(entry)), error) => handle.metrics.command_rejected(entry, &error),
            Event::Rejected(None, error) => handle.metrics.error(&error),
            Event::Shown { command, is_in_script } => {
                let source = if is_in_script { "lua".into() } else { address() };
                if let Some(line) =
                    monitor_line(command.spec, command.argv(), (command.database, &source), now)
                {
                    let cut = node
                        .monitors
                        .feed(&line, handle.settings().output_bytes_max.min(limits::MONITOR_BYTES_MAX));
                    handle.metrics.clients_cut_for_output.add(cut as u64);
                }
            }
            Event::Slow { entry: Named(entry), args, spent_ns } => {
                let flags = entry.spec().flags;
                let micros = spent_ns / 1000;
                let unix_s = now.unix_ms / 1000;
                if !flags.contains(Flags::SKIP_SLOWLOG)
                    && timing.slow_micros.is_some_and(|least| micros >= least)
                {
                    let name = node
                        .clients
                        .get(self.client)
                        .map(|client| client.names().name.clone())
                        .unwrap_or_default();
                    node.slowlog.push(
                        SlowEntry { id: 0, unix_s, micros, args, addr: address(), name },
                        timing.slow_entries,
                    );
                }
                if timing.spike_ms.is_some_and(|least| micros / 1000 >= least) {
                    node.latency.note(
                        if flags.contains(Flags::FAST) { event::FAST_COMMAND } else { event::COMMAND },
                        unix_s,
                        micros / 1000,
                    );
                }
            }
            Event::DeniedInScript { user, command } => {
                if let Some(account) = node.acl.table.load().named(user.as_bytes())
                    && let Err(denial) = account.user.check(command.spec, command.argv(), command.database)
                {
                    node.log_denial(account, denial, carousel_acl::Context::Script, self.client, now);
                }
            }
            Event::Audited { command, database, outcome } => {
                let account = node.clients.get(self.client).and_then(|client| client.account());
                let user = account.as_ref().map_or("", |account| &account.name);
                tracing::info!(target: "audit", user, address = address(), database, command, outcome, "audit");
            }
            Event::Read(..) => {}
        }
    }
}
