//! SORT: the elements of a list, a set or a sorted set in another order, or values found by them.
//!
//! The patterns of BY and GET make names of keys out of elements. A lone node looks for those keys where they are, if
//! that is the shard of the sorted key; in a cluster, and where `cross-slot` is `strict`, only those are looked for whose slot is
//! certainly the same.

mod compressed_list;
mod options;
mod pattern;

use std::collections::BTreeSet;
use std::ops::ControlFlow::{Break, Continue};

use carousel_protocol::Database;
use carousel_protocol::command_table::CommandSpec;
use carousel_protocol::resp::Argv;
use carousel_store::{Item, Scratch, Value};

use super::double::read_c_double;
use super::exec::{Exec, Outcome};
use super::sort::options::Options;
use super::sort::pattern::{Found, Lookup, Pattern};
use crate::effect::{Effect, ItemsBuf};
use crate::error::CommandError;
use crate::keyspace::tables::Tables;
use crate::limits;

const PLAIN_LIST: &str = "a list with compressed runs is read elsewhere";

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]`;
/// `SORT_RO` is the same without `STORE`.
pub(super) fn sort(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let only_slot = (!exec.looks_beyond_slot).then_some(at.slot);
    let options = Options::parse(spec, argv, only_slot)?;
    // Counts a hit or a miss, and removes the key if its time has passed; all else is only looked at.
    exec.read(at, key);
    let lookup = &Lookup { tables: exec.tables, database: exec.database, now_ms: exec.now.unix_ms };
    let entry = exec.tables.peek(at, key, exec.now.unix_ms);
    let value = entry.map(|entry| entry.plain_collection().ok_or(CommandError::WrongType)).transpose()?;
    let copies;
    let sorted = match value {
        Some(Value::List(list)) if list.plain().is_none() => {
            copies = compressed_list::sorted(list, &options, lookup)?;
            copies.iter().map(|element| Item::Text(element)).collect()
        }
        _ => sorted(value, &options, lookup)?,
    };
    let gets: &[Pattern<'_>] = if options.gets.is_empty() { &[Pattern::Element] } else { &options.gets };
    let count = sorted.len() * gets.len();
    // Many patterns of many elements, or a long value that is got for each, make more than memory holds: so what they find
    // is never there all at once, and both loops end where it is too much.
    let find = |element| gets.iter().map(move |get| lookup.find(get, element, "GET"));
    let found = sorted.iter().flat_map(find);
    let mut scratch = Scratch::new();

    let Some(target) = options.store else {
        exec.reply.array(count);
        for item in found {
            match item? {
                Some(found) => exec.reply.bulk(found.item(&mut scratch).as_bytes()),
                None => exec.reply.null(),
            }
            if exec.reply.is_over() {
                break;
            }
        }
        return Ok(());
    };
    let mut elements = ItemsBuf::new();
    for item in found {
        let item = item?.map(|found| found.item(&mut scratch));
        elements.push(item.as_ref().map_or(b"", |item| item.as_bytes()));
        if elements.len_bytes() > exec.result_bytes_max() {
            return Err(exec.repeats());
        }
        if elements.len_bytes() > limits::WRITE_ARGUMENTS_BYTES_MAX {
            break;
        }
    }
    exec.room.reserve(elements.len_bytes())?;
    let target_at = exec.at(target);
    exec.find(target_at, target);
    exec.tables.remove(target_at, target, exec.effects);
    if count > 0 {
        let elements = elements.items();
        exec.change(target_at, Effect::Splice { key: target, index: 0, removed: 0, elements });
    }
    exec.reply.integer(count as i64);
    Ok(())
}

/// Whether a SORT names keys by its patterns.
pub fn looks_up_keys(spec: &CommandSpec, argv: Argv<'_>) -> bool {
    let Ok(options) = Options::parse(spec, argv, None) else { return false };
    options.by.iter().chain(&options.gets).any(|pattern| !pattern.is_constant())
}

/// The keys that a SORT names by its patterns, its own being in `tables`; `None` where their names alone take more memory than
/// a transaction's commands may: there is one for each element and pattern.
pub fn looked_up_keys(
    spec: &CommandSpec,
    database: Database,
    argv: Argv<'_>,
    tables: &Tables,
    now_ms: u64,
) -> Option<BTreeSet<Vec<u8>>> {
    let Ok(options) = Options::parse(spec, argv, None) else { return Some(BTreeSet::new()) };
    let key = argv.get(1);
    let at = tables.key_at(tables.modes.slot_of(database, key), database, key);
    let value = tables.peek(at, key, now_ms).and_then(|entry| entry.plain_collection());
    let patterns: Vec<_> =
        options.by.iter().chain(&options.gets).filter(|pattern| !pattern.is_constant()).collect();
    let mut keys = BTreeSet::new();
    let mut bytes = 0;
    let mut add_keys = |element: Item<'_>| {
        for key in patterns.iter().filter_map(|pattern| pattern.key(&element)) {
            let key_bytes = 2 * size_of::<Vec<u8>>() + key.len();
            bytes += if keys.insert(key) { key_bytes } else { 0 };
            if bytes > limits::TRANSACTION_BYTES_MAX {
                return Break(());
            }
        }
        Continue(())
    };
    let outcome = match value {
        Some(Value::List(list)) => list.try_visit(0..list.len(), add_keys),
        _ => elements(value).unwrap_or_default().into_iter().try_for_each(&mut add_keys),
    };
    outcome.is_continue().then_some(keys)
}

/// The elements that are asked for, in the order that is asked for. A list must have no compressed run.
fn sorted<'t>(
    value: Option<Value<'t>>,
    options: &Options<'_>,
    lookup: &Lookup<'t>,
) -> Result<Vec<Item<'t>>, CommandError> {
    // What has no order of its own gets one where the result stays.
    let is_set = matches!(value, Some(Value::Set(_)));
    let is_ordered_anyway = options.is_unsorted && is_set && options.store.is_some();
    if options.is_unsorted && !is_ordered_anyway {
        return unsorted(value, options);
    }
    let (by, order) = match options.by {
        _ if is_ordered_anyway => (None, Order::Text),
        by => (by, options.order),
    };
    let elements = elements(value)?;
    let window = options.window(elements.len());
    let mut keyed = Vec::with_capacity(elements.len());
    for element in elements {
        // One that is no number, of whatever element, is an error.
        keyed.push((SortKey::of(&element, by, order, lookup)?, element));
    }
    sort_keyed(&mut keyed, options);
    Ok(keyed.drain(window).map(|(_, element)| element).collect())
}

/// Sorts elements by their keys. Ties stay in the order in which they come.
fn sort_keyed<E: AsRef<[u8]>>(keyed: &mut [(SortKey<'_>, E)], options: &Options<'_>) {
    keyed.sort_by(|(a, a_element), (b, b_element)| {
        let order = match (a, b) {
            (SortKey::Number(a), SortKey::Number(b)) => a
                .partial_cmp(b)
                .expect("no score is NaN")
                .then_with(|| a_element.as_ref().cmp(b_element.as_ref())),
            (SortKey::Found(Some(a)), SortKey::Found(Some(b))) => {
                a.item(&mut Scratch::new()).as_bytes().cmp(b.item(&mut Scratch::new()).as_bytes())
            }
            (SortKey::Found(a), SortKey::Found(b)) => a.is_some().cmp(&b.is_some()),
            _ => a_element.as_ref().cmp(b_element.as_ref()),
        };
        if options.is_descending { order.reverse() } else { order }
    });
}

/// The elements in the order of their own: with `BY nosort`.
fn unsorted<'t>(value: Option<Value<'t>>, options: &Options<'_>) -> Result<Vec<Item<'t>>, CommandError> {
    let is_backwards = options.is_descending && !matches!(value, Some(Value::Set(_)));
    match value {
        Some(Value::List(list)) if !is_backwards => {
            let list = list.plain().expect(PLAIN_LIST);
            let window = options.window(list.len());
            return Ok(list.iter_from(window.start).take(window.len()).collect());
        }
        Some(Value::SortedSet(set)) if !is_backwards => {
            let window = options.window(set.len());
            return Ok(set.iter_from(window.start).take(window.len()).map(|(_, member)| member).collect());
        }
        _ => {}
    }
    let mut elements = elements(value)?;
    if is_backwards {
        elements.reverse();
    }
    Ok(elements.drain(options.window(elements.len())).collect())
}

/// All elements, in the order in which they lie.
fn elements(value: Option<Value<'_>>) -> Result<Vec<Item<'_>>, CommandError> {
    match value {
        None => Ok(Vec::new()),
        Some(Value::List(list)) => Ok(list.plain().expect(PLAIN_LIST).iter_from(0).collect()),
        Some(Value::Set(set)) => Ok(set.iter().collect()),
        Some(Value::SortedSet(set)) => Ok(set.iter_from(0).map(|(_, member)| member).collect()),
        Some(Value::String(_) | Value::Hash(_) | Value::Stream(_) | Value::Extension(_)) => {
            Err(CommandError::WrongType)
        }
    }
}

/// What elements are compared by.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Order {
    #[default]
    Number,
    /// `ALPHA`
    Text,
}

/// What one element is compared by.
enum SortKey<'t> {
    /// A number; equal ones are in the order of the elements.
    Number(f64),
    /// What BY found for it; nothing comes first.
    Found(Option<Found<'t>>),
    /// The element itself.
    Element,
}

impl<'t> SortKey<'t> {
    fn of(
        element: &Item<'_>,
        by: Option<Pattern<'_>>,
        order: Order,
        lookup: &Lookup<'t>,
    ) -> Result<Self, CommandError> {
        let key = match by {
            Some(pattern) => Self::of_found(lookup.find_in_key(&pattern, element, "BY")?, order),
            None => Self::of_element(element, order),
        };
        key.ok_or(CommandError::Score)
    }

    /// `None` where it is to be a number and is none.
    fn of_element(element: &Item<'_>, order: Order) -> Option<Self> {
        match order {
            Order::Number => score(element).map(Self::Number),
            Order::Text => Some(Self::Element),
        }
    }

    fn of_found(found: Option<Found<'t>>, order: Order) -> Option<Self> {
        match order {
            Order::Number => {
                found.map_or(Some(0.0), |found| score(&found.item(&mut Scratch::new()))).map(Self::Number)
            }
            Order::Text => Some(Self::Found(found)),
        }
    }
}

/// The number that an item is to SORT, which reads it as C's `strtod` does: spaces may come first, and a zero byte ends
/// it.
fn score(item: &Item<'_>) -> Option<f64> {
    let text = match item {
        Item::Integer(value, _) => return Some(*value as f64),
        Item::Double(score) => return Some(*score),
        Item::Text(text) => *text,
    };
    let (value, is_in_range) = read_c_double(text)?;
    (is_in_range && !value.is_subnormal()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_score_is_what_strtod_makes_of_it() {
        let of = |text: &str| score(&Item::Text(text.as_bytes()));
        for (text, value) in [
            ("", 0.0),
            ("1.5", 1.5),
            (" \t+1.5e3", 1500.0),
            ("\x0b.5", 0.5),
            ("5.", 5.0),
            ("-0", 0.0),
            ("0e99999", 0.0),
            ("0x1A", 26.0),
            ("-0X.8p1", -1.0),
            ("0x0", 0.0),
            ("inf", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
            ("1\x002", 1.0),
            ("007", 7.0),
            ("2.2250738585072014e-308", f64::MIN_POSITIVE),
        ] {
            assert_eq!(of(text), Some(value), "{text}");
        }
        for text in [
            " ", ".", "-", "1 ", "1e", "1e400", "-1e400", "1e-400", "1e-310", "nan", "abc", "0x", "0xg",
            "1_0", "--1",
        ] {
            assert_eq!(of(text), None, "{text}");
        }
    }
}
