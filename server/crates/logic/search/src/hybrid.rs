//! Fuses the two results of `FT.HYBRID`, and writes its reply.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use carousel_protocol::resp::ReplyWriter;

use crate::error::Result;
use crate::pace::{Pace, Paced};
use crate::part::Row;
use crate::request::{Fusion, Hybrid, Output, RANKED_BY, Source};
use crate::table::{Table, sorted};
use crate::value::Value;
use crate::vector::Metric;

/// By text, by vector, and fused.
type Scores = [Option<f64>; 3];

impl Hybrid {
    /// Writes the reply from the results of [the searches](Self::searches), which have taken `elapsed_ms`.
    ///
    /// # Errors
    /// It reaches a limit.
    pub fn write<'a>(
        &'a self,
        found: [Table; 2],
        elapsed_ms: f64,
        out: &'a mut ReplyWriter<'_>,
        pace: &'a Pace<'_>,
    ) -> Paced<'a, Result<()>> {
        Box::pin(async move {
            let Output::Pipeline(pipeline) = &self.result.output else {
                unreachable!("it is an aggregation")
            };
            let rows = sorted(
                self.fuse(found, pace).await?,
                |row| Reverse(Value::Number(row.score)),
                usize::MAX,
                pace,
            )
            .await?;
            let mut table =
                Table::of_pipeline((&self.result, pipeline), (rows, 0), None, pace.quota(), pace).await?;
            if !self.shows_score && !pipeline.has_groups() {
                table.rows.iter_mut().for_each(|row| row.values[0] = Value::Null);
            }
            out.map(4);
            out.simple("total_results");
            out.integer(table.total as i64);
            out.simple("results");
            out.array(table.rows.len());
            table.write_each(table.rows.len(), out, pace, Table::write_fields).await?;
            out.simple("warnings");
            out.array(0);
            out.simple("execution_time");
            out.double(elapsed_ms);
            Ok(())
        })
    }

    async fn fuse(&self, found: [Table; 2], pace: &Pace<'_>) -> Result<Vec<Row>> {
        let mut by_key = BTreeMap::<Vec<u8>, (Row, Scores)>::new();
        for (side, table) in found.into_iter().enumerate() {
            let column = table.names.iter().position(|name| name == RANKED_BY[side].as_bytes());
            for (rank, row) in (1_u32..).zip(table.rows) {
                let value = column.and_then(|at| row.values[at].number()).unwrap_or_default();
                let score = match (side, self.metric) {
                    (0, _) => value,
                    (_, Metric::L2) => 1.0 / (1.0 + value),
                    _ => 1.0 - value / 2.0,
                };
                let (_, scores) = by_key.entry(row.key.clone()).or_insert((row, Scores::default()));
                scores[side] = Some(score);
                *scores[2].get_or_insert(0.0) += match self.fusion {
                    Fusion::Ranks(constant) => 1.0 / (constant + f64::from(rank)),
                    Fusion::Linear(weights) => weights[side] * score,
                };
                pace.spend(300).await?;
            }
        }
        let mut rows = Vec::new();
        let mut quota = pace.quota();
        for row in by_key.into_values().map(|(row, scores)| self.fused_row(row, scores)) {
            quota.charge(row.bytes())?;
            pace.spend(100 * row.values.len()).await?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// Gives a search's row the columns of the result.
    fn fused_row(&self, row: Row, scores: Scores) -> Row {
        let sources = &self.result.sources;
        let score = scores[2].unwrap_or_default();
        let own = row
            .values
            .len()
            .saturating_sub(sources.iter().flatten().filter(|source| source.is_stored()).count());
        let mut loaded = row.values.into_iter().skip(own);
        let named =
            scores.into_iter().zip(self.is_named).filter_map(|(score, is_named)| is_named.then_some(score));
        let mut given = [Some(score)].into_iter().chain(named);
        let value = |source: &Option<Source>| match source {
            None => given.next().flatten().map_or(Value::Null, Value::Number),
            Some(Source::Key) => Value::Text(row.key.clone()),
            Some(Source::Score) => Value::Number(score),
            Some(_) => loaded.next().unwrap_or_default(),
        };
        Row { values: sources.iter().map(value).collect(), score, ..row }
    }
}
