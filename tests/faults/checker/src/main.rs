//! Checks a history of reads and writes for linearizability, one key at a time.
//!
//! `carousel-checker HISTORY` reads one JSON [`Record`] per line. It exits with 0 if the history is linearizable, with 1
//! if it is not, and with 2 if it has no verdict. For the first key that fails it writes a diagram beside the history.

use std::collections::{BTreeMap, HashSet};
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_info_timeout, check_operations_timeout};
use serde::Deserialize;

const TIME_PER_KEY_MAX: Duration = Duration::from_secs(60);

/// A read that returned, or a write that may have been executed. No two writes of a key have the same value.
#[derive(Deserialize)]
struct Record {
    client: u32,
    key: String,
    #[serde(flatten)]
    access: Access,
    start_ns: i64,
    /// `None` if the outcome of a write is unknown.
    end_ns: Option<i64>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "lowercase")]
enum Access {
    Read(Option<u64>),
    Write(u64),
}

#[derive(Clone, Debug)]
struct Register;

impl Model for Register {
    type State = Option<u64>;
    type Op = Access;
    type Metadata = ();

    fn init() -> Option<u64> {
        None
    }

    fn step(state: &Option<u64>, access: &Access) -> (bool, Option<u64>) {
        match *access {
            Access::Read(value) => (value == *state, *state),
            Access::Write(value) => (true, Some(value)),
        }
    }
}

/// The operations of one key.
///
/// A write with an unknown outcome may take effect at any later time, so it ends after everything else. If nobody read
/// its value, it can be ordered last and cannot change the verdict. It is left out, because each one doubles the search.
fn operations(records: &[Record]) -> Vec<Operation<Register>> {
    let read_value = |record: &Record| match record.access {
        Access::Read(value) => value,
        Access::Write(_) => None,
    };
    let seen: HashSet<u64> = records.iter().filter_map(read_value).collect();
    let last_ns = records.iter().map(|record| record.end_ns.unwrap_or(record.start_ns)).max().unwrap_or(0);
    records
        .iter()
        .filter(|record| match record.access {
            Access::Write(value) => record.end_ns.is_some() || seen.contains(&value),
            Access::Read(_) => true,
        })
        .map(|record| Operation {
            client_id: Some(record.client),
            call_time: record.start_ns,
            return_time: record.end_ns.unwrap_or(last_ns + 1),
            op: record.access.clone(),
            metadata: None,
        })
        .collect()
}

fn is_linearizable(path: &Path) -> Result<bool, Box<dyn Error>> {
    let mut keys: BTreeMap<String, Vec<Record>> = BTreeMap::new();
    for line in std::fs::read_to_string(path)?.lines() {
        let record: Record = serde_json::from_str(line)?;
        keys.entry(record.key.clone()).or_default().push(record);
    }
    if keys.is_empty() {
        return Err("the history is empty".into());
    }
    for (key, records) in &keys {
        let operations = operations(records);
        match check_operations_timeout(&operations, TIME_PER_KEY_MAX) {
            CheckResult::Ok => {}
            CheckResult::Unknown => return Err(format!("no verdict on {key} in {TIME_PER_KEY_MAX:?}").into()),
            CheckResult::Illegal => {
                let diagram = path.with_extension("html");
                let (_, info) = check_operations_info_timeout(&operations, TIME_PER_KEY_MAX);
                porcupine_rs::visualize_path(&info, &diagram)?;
                println!("not linearizable: {key}, see {}", diagram.display());
                return Ok(false);
            }
        }
    }
    println!(
        "linearizable: {} operations on {} keys",
        keys.values().map(Vec::len).sum::<usize>(),
        keys.len()
    );
    Ok(true)
}

fn main() -> ExitCode {
    let Some(path) = std::env::args_os().nth(1) else {
        eprintln!("usage: carousel-checker HISTORY");
        return ExitCode::from(2);
    };
    match is_linearizable(Path::new(&path)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{}: {error}", path.display());
            ExitCode::from(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Access::{Read, Write};
    use super::*;

    fn accepts(history: &[(Access, i64, Option<i64>)]) -> bool {
        let record =
            |(access, start_ns, end_ns)| Record { client: 0, key: String::new(), access, start_ns, end_ns };
        let records: Vec<_> = history.iter().cloned().map(record).collect();
        porcupine_rs::check_operations(&operations(&records))
    }

    #[test]
    fn a_read_may_miss_a_concurrent_write_but_not_a_finished_one() {
        assert!(accepts(&[(Write(1), 0, Some(5)), (Read(None), 2, Some(3))]));
        assert!(!accepts(&[(Write(1), 0, Some(1)), (Read(None), 2, Some(3))]));
    }

    #[test]
    fn an_unknown_write_may_take_effect_late_or_never() {
        let start = [(Write(1), 0, None), (Write(2), 1, Some(2)), (Read(Some(2)), 3, Some(4))];
        assert!(accepts(&start));
        assert!(accepts(&[&start[..], &[(Read(Some(1)), 5, Some(6))]].concat()));
    }

    #[test]
    fn an_unknown_write_that_was_read_cannot_vanish() {
        assert!(!accepts(&[(Write(1), 0, None), (Read(Some(1)), 1, Some(2)), (Read(None), 3, Some(4))]));
    }

    #[test]
    fn a_value_cannot_be_read_before_it_is_written() {
        assert!(!accepts(&[(Read(Some(1)), 0, Some(1))]));
        assert!(!accepts(&[(Read(Some(1)), 0, Some(1)), (Write(1), 2, None)]));
    }
}
