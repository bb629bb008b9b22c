//! Parses a command that reads an index, and joins the parts of its result.

use std::sync::Arc;

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::ReplyWriter;
use carousel_runtime::random::random_bytes;
use carousel_search::limits::{QUERY_STEP_NS, TIMEOUT_MS_DEFAULT};
use carousel_search::{
    Cursor, CursorRequest, Definition, Error, Hybrid, Pace, Request, Statistics, Table, Task, tags_task,
    write_info, write_tags,
};
use carousel_shard::command::{Caller, OwnedCommand};

use super::{Asked, Reader, Source, deadline_ns};

const CURSOR_IN_TRANSACTION: &str = "ERR WITHCURSOR is not allowed inside a transaction or script";

impl Reader<'_> {
    /// Executes a [query](super::is_query) or `FT.CURSOR`.
    pub(crate) async fn read(
        &self,
        caller: Caller,
        command: &OwnedCommand,
        out: &mut ReplyWriter<'_>,
    ) -> Result<(), Error> {
        let with_dialect = self.with_default_dialect(command);
        let command = with_dialect.as_ref().unwrap_or(command);
        let catalog = self.handle.node.search.catalog.load();
        let id = command.spec.id;
        let arguments: Vec<_> = command.argv().iter().skip(1).collect();
        let database = command.database.plain();
        if id == CommandId::FtList {
            let all = catalog.definitions().iter().filter(|one| one.database == database);
            out.array(all.clone().count());
            all.for_each(|one| out.bulk(one.name.as_bytes()));
            return Ok(());
        }
        if id == CommandId::FtCursor
            && !command.spec.subcommand(arguments[0]).is_some_and(|sub| sub.arity.fits(1 + arguments.len()))
        {
            return Err(Error::Refused("ERR syntax error. Use FT.CURSOR READ|DEL index cursor".into()));
        }
        let definition = catalog.find(database, arguments[usize::from(id == CommandId::FtCursor)])?;
        self.check_prefixes(caller, command, definition, false)?;
        self.read_index(definition, (command, &arguments), out).await
    }

    async fn read_index(
        &self,
        definition: &Arc<Definition>,
        (command, arguments): (&OwnedCommand, &[&[u8]]),
        out: &mut ReplyWriter<'_>,
    ) -> Result<(), Error> {
        let handle = &**self.handle;
        let id = command.spec.id;
        let uses = handle.node.search.count_use(definition);
        if id == CommandId::FtHybrid {
            return Box::pin(self.search_hybrid(definition, (command, arguments), out)).await;
        }
        let is_query = matches!(id, CommandId::FtSearch | CommandId::FtAggregate);
        let request = is_query.then(|| Request::parse(definition, id, &arguments[1..])).transpose()?;
        let until_ns = deadline_ns(
            self.handle,
            request.as_ref().map_or(TIMEOUT_MS_DEFAULT, |request| request.timeout_ms),
        );
        let host = self.host(until_ns);
        let asked = (definition, command, until_ns);
        let working_bytes = handle.node.settings().working_bytes();
        let cursors = &handle.node.search.cursors;
        let pace = Pace::new(&host, QUERY_STEP_NS).with_result_bytes(working_bytes);
        let mut cursor = match request {
            None if id == CommandId::FtInfo => {
                write_info(definition, &self.ask(asked, Task::Describe).await?, uses, out);
                return Ok(());
            }
            None if id == CommandId::FtTagVals => {
                let parts = self.ask(asked, tags_task(definition, arguments[1])?).await?;
                return write_tags(&parts, out, &pace).await;
            }
            None => {
                let cursor = cursors.lock().take(definition, &CursorRequest::parse(&arguments[2..])?)?;
                if arguments[0].eq_ignore_ascii_case(b"DEL") {
                    out.ok();
                    return Ok(());
                }
                cursor
            }
            Some(request) if request.has_cursor() && matches!(self.source, Source::Transaction(_)) => {
                return Err(Error::Refused(CURSOR_IN_TRANSACTION.into()));
            }
            Some(request) => {
                self.check_dialect(&request, &arguments[1..])?;
                let (task, table) = self.find(asked, &request, &pace).await?;
                if !request.has_cursor() {
                    return { table }.write(usize::MAX, out, &pace).await;
                }
                let words = [&b"FT.AGGREGATE"[..]].into_iter().chain(arguments.iter().copied());
                Cursor::new((&request, words), (task, table), u64::from_le_bytes(random_bytes()))
            }
        };
        let keep = |open| cursors.lock().put(open, 2 * working_bytes, handle.now().unix_ms);
        match Box::pin(self.fill(&mut cursor, (definition, command, until_ns), &pace)).await {
            Ok(()) => cursor.read(out, &pace).await?.map_or(Ok(()), keep),
            // The client can try again.
            Err(error) if id == CommandId::FtCursor => keep(cursor).and(Err(error)),
            Err(error) => Err(error),
        }
    }

    async fn find(
        &self,
        asked: Asked<'_>,
        request: &Request,
        pace: &Pace<'_>,
    ) -> Result<(Task, Table), Error> {
        let statistics = match self.is_spread(asked) && request.needs_statistics() {
            true => Some(Statistics::of(&self.ask(asked, Task::Count).await?)),
            false => None,
        };
        let task = Task::least_for(request, statistics);
        let table = Table::of(request, &task, self.ask(asked, task.clone()).await?, pace).await?;
        Ok((task, table))
    }

    /// Loads a cursor's next rows, unless it has them.
    async fn fill(
        &self,
        cursor: &mut Cursor,
        (definition, command, until_ns): (&Arc<Definition>, &OwnedCommand, u64),
        pace: &Pace<'_>,
    ) -> Result<(), Error> {
        let Some((words, task)) = cursor.next_load() else { return Ok(()) };
        let request = Request::parse(definition, CommandId::FtAggregate, &words[2..])?;
        let parts =
            self.ask((definition, &OwnedCommand::command(command.database, &words), until_ns), task).await?;
        cursor.fill(&request, parts, pace).await
    }

    async fn search_hybrid(
        &self,
        definition: &Arc<Definition>,
        (command, arguments): (&OwnedCommand, &[&[u8]]),
        out: &mut ReplyWriter<'_>,
    ) -> Result<(), Error> {
        let hybrid = Hybrid::parse(definition, &arguments[1..])?;
        let began_ns = self.handle.now().mono_ns;
        let until_ns = deadline_ns(self.handle, hybrid.result.timeout_ms);
        let host = self.host(until_ns);
        let pace =
            Pace::new(&host, QUERY_STEP_NS).with_result_bytes(self.handle.node.settings().working_bytes());
        let find = async |search: &[Vec<u8>]| {
            let words: Vec<&[u8]> =
                [b"FT.AGGREGATE", arguments[0]].into_iter().chain(search.iter().map(Vec::as_slice)).collect();
            let request = Request::parse(definition, CommandId::FtAggregate, &words[2..])?;
            self.find(
                (definition, &OwnedCommand::command(command.database, &words), until_ns),
                &request,
                &pace,
            )
            .await
        };
        let found = [find(&hybrid.searches[0]).await?.1, find(&hybrid.searches[1]).await?.1];
        hybrid.write(found, (self.handle.now().mono_ns - began_ns) as f64 / 1e6, out, &pace).await
    }
}
