//! The cursors of `FT.AGGREGATE`. A cursor is on the node that was asked. It holds its result, or only the outlines of the rows.

use std::collections::BTreeMap;

use carousel_protocol::resp::ReplyWriter;

use crate::definition::Definition;
use crate::error::{Error, Result};
use crate::limits::{CURSOR_BYTES_MAX, CURSORS_MAX, RESULTS_MAX};
use crate::pace::{Pace, Paced};
use crate::part::{Part, Selection, Statistics, Task};
use crate::request::{Output, Request, Stage};
use crate::table::Table;
use crate::words::{Words, is};

/// The open cursors of a node.
#[derive(Default)]
pub struct Cursors {
    /// Each with the time at which it ends.
    open: BTreeMap<u64, (Cursor, u64)>,
}

/// The rows that have not been read yet.
pub struct Cursor {
    id: u64,
    /// Of its index.
    fingerprint: u64,
    table: Table,
    count: usize,
    idle_ms: u64,
    /// If the rows are outlines: the command, and the statistics that it has run with.
    origin: Option<(Vec<Vec<u8>>, Option<Statistics>)>,
    /// How many rows [`Self::fill`] has made ready.
    filled: Option<usize>,
}

/// The arguments of `FT.CURSOR READ` or `FT.CURSOR DEL` after the index.
pub struct CursorRequest {
    id: u64,
    count: Option<usize>,
}

impl CursorRequest {
    /// Parses them.
    ///
    /// # Errors
    /// They are not valid.
    pub fn parse(arguments: &[&[u8]]) -> Result<Self> {
        let mut words = Words(arguments);
        let id = words.integer("the cursor", 0..=1 << 53)?;
        let mut count = None;
        while let Some(option) = words.next() {
            if !is(option, "COUNT") {
                return Err(Error::unsupported("option of FT.CURSOR", option));
            }
            count = Some(words.integer("COUNT", 1..=RESULTS_MAX)? as usize);
        }
        Ok(Self { id, count })
    }
}

impl Cursor {
    /// A cursor on the result of a request that [has one](Request::has_cursor). Its id is made of `random`.
    pub fn new<'a>(
        (request, command): (&Request, impl Iterator<Item = &'a [u8]>),
        (task, mut table): (Task, Table),
        random: u64,
    ) -> Self {
        let (count, idle_ms) = request.cursor().unwrap_or_default();
        let origin = if let Task::Select(statistics, Selection::Outlines) = task {
            Some((Vec::from_iter(command.map(Vec::from)), statistics))
        } else {
            None
        };
        table.bytes += origin
            .iter()
            .flat_map(|(command, _)| command)
            .map(|word| word.len() + size_of_val(word))
            .sum::<usize>();
        // JavaScript clients keep the id as a double.
        Self {
            id: random >> 12 | 1,
            fingerprint: request.definition.fingerprint,
            table,
            count,
            idle_ms,
            origin,
            filled: None,
        }
    }

    /// The command and the task that load the next rows, if it has only their outlines.
    pub fn next_load(&self) -> Option<(Vec<&[u8]>, Task)> {
        let (command, statistics) = self.origin.as_ref()?;
        let keys = self.table.rows.iter().take(self.count).map(|row| row.key.clone()).collect();
        Some((
            command.iter().map(Vec::as_slice).collect(),
            Task::Select(statistics.clone(), Selection::Keys(keys)),
        ))
    }

    /// Takes the answers to that task. Keys that no longer match are left out.
    ///
    /// # Errors
    /// It reaches a limit. The cursor is unchanged then.
    pub fn fill<'a>(
        &'a mut self,
        request: &'a Request,
        parts: Vec<Part>,
        pace: &'a Pace<'_>,
    ) -> Paced<'a, Result<()>> {
        Box::pin(async move {
            let Output::Pipeline(pipeline) = &request.output else {
                unreachable!("only aggregations have cursors")
            };
            let later = pipeline.stages[pipeline.early().0.count()..]
                .iter()
                .filter_map(|stage| if let Stage::Row(stage) = stage { Some(stage) } else { None });
            let mut loaded = BTreeMap::new();
            let mut quota = pace.quota();
            for mut row in parts.into_iter().flat_map(|part| part.rows) {
                if row.passes(later.clone(), pace).await? {
                    quota.charge(row.bytes())?;
                    request.computed.iter().for_each(|at| row.values[*at].round());
                    loaded.insert(std::mem::take(&mut row.key), row);
                }
                pace.spend(300).await?;
            }
            let rows = &mut self.table.rows;
            let outlines = Vec::from_iter(rows.drain(..self.count.min(rows.len())));
            let rest = rows.len();
            for outline in outlines.into_iter().rev() {
                if let Some(row) = loaded.remove(&outline.key) {
                    rows.push_front(row);
                }
                pace.work(300).await;
            }
            self.filled = Some(rows.len() - rest);
            Ok(())
        })
    }

    /// Writes the next rows and the id. Returns the cursor, unless it has reached its end.
    ///
    /// # Errors
    /// As [`Table::write`].
    pub async fn read(mut self, out: &mut ReplyWriter<'_>, pace: &Pace<'_>) -> Result<Option<Self>> {
        out.array(2);
        self.table.write(self.filled.take().unwrap_or(self.count), out, pace).await?;
        let open = Some(self).filter(|cursor| !cursor.table.rows.is_empty());
        out.integer(open.as_ref().map_or(0, |cursor| cursor.id as i64));
        Ok(open)
    }
}

impl Cursors {
    /// Keeps a cursor until it has been idle for too long. All cursors together may take `bytes_max`.
    ///
    /// # Errors
    /// There is no room for it.
    pub fn put(&mut self, cursor: Cursor, bytes_max: usize, now_ms: u64) -> Result<()> {
        let bytes: usize = self.open.values().map(|(other, _)| other.table.bytes).sum();
        if self.open.len() >= CURSORS_MAX || bytes + cursor.table.bytes > bytes_max.min(CURSOR_BYTES_MAX) {
            return Err(Error::limit(
                "this node has too many open cursors. Read them to their end, or delete them",
            ));
        }
        let until_ms = now_ms + cursor.idle_ms;
        self.open.insert(cursor.id, (cursor, until_ms));
        Ok(())
    }

    /// Removes a cursor of this index, to read or to drop it.
    ///
    /// # Errors
    /// There is none.
    pub fn take(&mut self, definition: &Definition, request: &CursorRequest) -> Result<Cursor> {
        let is_own = |_: &u64, (cursor, _): &mut (Cursor, u64)| cursor.fingerprint == definition.fingerprint;
        let found = self.open.extract_if(request.id..=request.id, is_own).next();
        let (_, (cursor, _)) = found.ok_or(Error::Refused("Cursor not found".into()))?;
        Ok(Cursor { count: request.count.unwrap_or(cursor.count), ..cursor })
    }

    /// Removes the cursors that have been idle for too long.
    pub fn expire(&mut self, now_ms: u64) -> Vec<Cursor> {
        self.open
            .extract_if(.., |_, (_, until_ms)| *until_ms < now_ms)
            .map(|(_, (cursor, _))| cursor)
            .collect()
    }
}
