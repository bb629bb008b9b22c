//! The `FT.*` commands. A query asks each slot exactly once, at its primary, or fails.

use std::rc::Rc;
use std::sync::Arc;

use carousel_admin::control_request::ControlRequest;
use carousel_cluster::SlotMask;
use carousel_cluster::config::IndexChange;
use carousel_protocol::command_table::{CommandId, Flags};
use carousel_protocol::resp::ReplyWriter;

use carousel_search::limits::TIMEOUT_MS_DEFAULT;
use carousel_search::{Definition, Error, Part, Task, change_of};
use carousel_shard::Refusal;
use carousel_shard::command::{Caller, OwnedCommand};
use carousel_shard::slot::Serve;
use futures::future::{LocalBoxFuture, join_all};

use super::message::{Call, Response, Search};
use super::serve::WAIT_NS_MAX;
use super::{Router, given_up};
use crate::execute::attempt::admit_relayed;
use crate::execute::reply_of;
use crate::execute::search::{
    Asked, Primaries, Reader, Source, deadline_ns, execute_task, home_of_index, writer,
};
use crate::worker::indexing::SearchHost;
use crate::worker::{ShardHandle, waits_on};

/// The keys that `FT.DROPINDEX ... DD` deletes at once.
const DELETIONS_AT_ONCE: usize = 128;

impl Router {
    /// Executes a command of the group `search`.
    pub(crate) async fn execute_search(self: &Rc<Self>, caller: Caller, command: &OwnedCommand) -> Vec<u8> {
        let mut reply = Vec::new();
        let mut out = writer(&self.handle, &mut reply, caller.version);
        match Box::pin(self.answer_search(caller, command, &mut out)).await {
            Ok(()) => reply,
            Err(error) => reply_of(caller.version, |out| out.error(&error.into_text())),
        }
    }

    /// Whether a flush would drop any index.
    pub(crate) fn has_indexes(&self) -> bool {
        !self.handle.node.search.catalog.load().definitions().is_empty()
    }

    /// Drops the indexes whose keys a `FLUSHDB` or `FLUSHALL` has removed, as Redis does. Returns the final reply.
    pub(crate) async fn drop_flushed_indexes(&self, flush: &OwnedCommand, reply: Vec<u8>) -> Vec<u8> {
        let database = (flush.spec.id == CommandId::FlushDb).then(|| flush.database.get());
        let is_flushed = |one: &Arc<Definition>| database.is_none_or(|number| one.database.get() == number);
        if !reply.starts_with(b"+")
            || !self.handle.node.search.catalog.load().definitions().iter().any(is_flushed)
        {
            return reply;
        }
        let Err(error) = self.change_indexes(IndexChange::Flush(database)).await else { return reply };
        format!("-ERR the keys are deleted, but not the search indexes: {}\r\n", error.into_text()).into()
    }

    async fn answer_search(
        self: &Rc<Self>,
        caller: Caller,
        command: &OwnedCommand,
        out: &mut ReplyWriter<'_>,
    ) -> Result<(), Error> {
        let reader = Reader { handle: &self.handle, source: Source::Primaries(&**self) };
        let id = command.spec.id;
        if command.spec.is_query() || id == CommandId::FtCursor {
            return reader.read(caller, command, out).await;
        }
        let arguments: Vec<_> = command.argv().iter().skip(1).collect();
        if id == CommandId::FtConfig {
            return reader.configure_search(&arguments, out).await;
        }
        if command.spec.flags.contains(Flags::DENYOOM) {
            let made = self.handle.make_room(self.handle.now(), [self.handle.first_slot()]);
            made.map_err(|refusal| Error::Refused(refusal.into_text().into()))?;
        }
        let catalog = self.handle.node.search.catalog.load();
        let database = command.database.plain();
        let (change, definition) = change_of(&catalog, (id, database), &arguments)?;
        reader.check_prefixes(caller, command, &definition, false)?;
        if let (CommandId::FtAliasUpdate, Ok(former)) = (id, catalog.find(database, arguments[0])) {
            reader.check_prefixes(caller, command, former, false)?;
        }
        if id == CommandId::FtDropIndex && arguments.get(1).is_some_and(|word| !word.is_empty()) {
            reader.check_prefixes(caller, command, &definition, true)?;
            Box::pin(self.delete_documents(command, &definition)).await?;
        }
        self.change_indexes(change).await?;
        if id == CommandId::FtCreate {
            // Each shard begins the index before the reply, so that later writes are no part of its first scan. The index exists in
            // any case: a shard that does not hear this begins at its next tick, and skips nothing.
            let timeout_ms =
                if definition.skips_scan || self.routes().are_complete { TIMEOUT_MS_DEFAULT } else { 0 };
            let asked = (&definition, command, deadline_ns(&self.handle, timeout_ms));
            let _ = Box::pin(self.ask_indexes(asked, Task::SkipScan)).await;
        }
        out.ok();
        Ok(())
    }

    async fn change_indexes(&self, change: IndexChange) -> Result<(), Error> {
        let answer = self.handle.ask_control(ControlRequest::Indexes(Some(change))).await;
        answer.unwrap_or(Err("ERR the node is shutting down".into())).map(drop).map_err(Error::Refused)
    }

    /// Deletes the keys that an index has. One that is written meanwhile may stay.
    async fn delete_documents(
        self: &Rc<Self>,
        command: &OwnedCommand,
        index: &Arc<Definition>,
    ) -> Result<(), Error> {
        loop {
            let parts = self
                .ask_indexes((index, command, deadline_ns(&self.handle, TIMEOUT_MS_DEFAULT)), Task::ListKeys)
                .await?;
            let unlink = |key: &&[u8]| OwnedCommand::command(command.database, &[b"UNLINK", key]);
            for keys in parts.iter().flat_map(Part::keys).collect::<Vec<_>>().chunks(DELETIONS_AT_ONCE) {
                if let Some(error) = self
                    .execute_all(keys.iter().map(unlink))
                    .await
                    .iter()
                    .find_map(|reply| reply.strip_prefix(b"-"))
                {
                    return Err(Error::Refused(String::from_utf8_lossy(error.trim_ascii_end()).into()));
                }
                carousel_runtime::current::yield_now().await;
            }
            if !parts.iter().any(Part::has_more_keys) {
                return Ok(());
            }
        }
    }

    /// The answers of the primaries, which together cover each slot of the command's database once.
    async fn ask_indexes(
        &self,
        (index, command, until_ns): Asked<'_>,
        task: Task,
    ) -> Result<Vec<Part>, Error> {
        let mut open = home_of_index(index, command.database)
            .map_or_else(SlotMask::all, |home| SlotMask::from_iter([home]));
        let mut parts = Vec::new();
        let mut retries = None;
        let mut reason = String::new();
        loop {
            let routes = self.routes();
            let timeout_ns = until_ns.saturating_sub(self.handle.now().mono_ns);
            let calls = routes.slots_by_target().iter().filter_map(|(target, slots)| {
                let (slots, fingerprint) =
                    (Some(slots.intersection(&open)).filter(|slots| !slots.is_empty())?, index.fingerprint);
                let task = task.narrowed(|key| slots.contains(command.database.slot_of(key)));
                let search = Search { command: command.clone(), fingerprint, slots, task, timeout_ns };
                Some(self.call_for(search.slots.first()?, *target, Call::Search(Box::new(search))))
            });
            for response in join_all(calls).await {
                match response {
                    Ok(Response::Searched { result: Ok((part, served)), reason: why }) => {
                        open = open.difference(&served);
                        reason = if why.is_empty() { reason } else { why };
                        parts.push(*part);
                    }
                    Ok(Response::Searched { result: Err(Error::Retry), reason: why }) => reason = why,
                    Ok(Response::Searched { result: Err(error), .. }) => return Err(error),
                    Ok(_) | Err(_) => {}
                }
            }
            let Some(slot) = open.first() else { return Ok(parts) };
            // The index may have been dropped or altered.
            let catalog = self.handle.node.search.catalog.load();
            if catalog.find(index.database, index.name.as_bytes())?.fingerprint != index.fingerprint {
                return Err(Error::Retry);
            }
            if self.handle.now().mono_ns > until_ns
                || !retries.get_or_insert_with(|| self.retries()).pause().await
            {
                return Err(Error::Refused(given_up(slot, &routes, reason)));
            }
        }
    }
}

impl Primaries for Router {
    fn ask<'a>(&'a self, asked: Asked<'a>, task: Task) -> LocalBoxFuture<'a, Result<Vec<Part>, Error>> {
        Box::pin(self.ask_indexes(asked, task))
    }

    fn are_several(&self) -> bool {
        self.routes().slots_by_target().len() > 1
    }
}

/// Does a shard's part.
pub(crate) async fn serve(handle: &Rc<ShardHandle>, search: Search) -> Response {
    let Search { command, fingerprint, slots, task, timeout_ns } = search;
    let now = handle.now();
    let catalog = handle.node.search.catalog.load();
    let admitted = admit_relayed(handle, now, handle.id, handle.first_slot(), false);
    if let Err(refusal) =
        admitted.and_then(|()| handle.enter_own().core.admit_database(command.database, false))
    {
        return Response::Searched { result: Err(Error::Retry), reason: refusal.into_text().into() };
    }
    // Transactions that follow each other leave their slot free only for moments, which a repeated call would miss.
    let is_locked =
        |slot| handle.owner(slot) == handle.id && handle.enter_own().core.serve(slot) == Serve::Locked;
    while command.database.lasting_home().is_some_and(is_locked)
        && handle.now().mono_ns < now.mono_ns + timeout_ns.min(WAIT_NS_MAX)
    {
        handle.await_news_of(handle.id);
        handle.woken().await;
    }
    let host = SearchHost::new(handle, now.mono_ns.saturating_add(timeout_ns));
    let execute = async {
        let index =
            catalog.definitions().iter().find(|one| one.fingerprint == fingerprint).ok_or(Error::Retry)?;
        let (part, served) = execute_task(handle, &host, (index, &command), &slots, task).await?;
        let waits = host.waits.take();
        if handle.released(&waits_on(handle.id, waits)).await.is_ok() {
            Ok((Box::new(part), served))
        } else {
            Err(Error::Retry)
        }
    };
    let result = execute.await;
    let reason = match host.refusal.take().map(Refusal::into_relayed_text) {
        None if result.is_err() => Error::Retry.into_text(),
        text => text.unwrap_or_default().into(),
    };
    Response::Searched { result, reason }
}
