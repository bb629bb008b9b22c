//! SORT of a list with compressed runs. Such a list cannot lend all its elements at once, so those that may be in the result are copied.

use std::ops::ControlFlow::{Break, Continue};

use carousel_store::{Item, ListRef};

use super::options::Options;
use super::pattern::Lookup;
use super::{SortKey, sort_keyed};
use crate::error::CommandError;
use crate::limits::working_bytes;

/// The least number of candidates that are collected between two sorts.
const BATCH_MIN: usize = 256;

const TOO_LARGE: CommandError = CommandError::NoRoom {
    text: "OOM SORT would expand too much of a compressed list. Use LIMIT with a smaller offset and count, or raise maxmemory",
};

/// The elements that are asked for, in the order that is asked for.
pub(super) fn sorted(
    list: ListRef<'_>,
    options: &Options<'_>,
    lookup: &Lookup<'_>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let bytes_max = working_bytes(lookup.tables.bytes_max());
    if options.is_unsorted {
        return unsorted(list, options, bytes_max);
    }
    let window = options.window(list.len());
    let candidates_max = window.end + window.end.max(BATCH_MIN);
    let mut candidates = Vec::new();
    let mut bytes = 0;
    let consider = |element: Item<'_>| {
        match SortKey::of(&element, options.by, options.order, lookup) {
            Ok(key) => candidates.push((key, element.as_bytes().to_vec())),
            Err(error) => return Break(error),
        }
        bytes += element.len();
        if candidates.len() == candidates_max {
            sort_keyed(&mut candidates, options);
            candidates.truncate(window.end);
            bytes = candidates.iter().map(|(_, element)| element.len()).sum();
        }
        if bytes > bytes_max { Break(TOO_LARGE) } else { Continue(()) }
    };
    if let Break(error) = list.try_visit(0..list.len(), consider) {
        return Err(error);
    }
    sort_keyed(&mut candidates, options);
    Ok(candidates.drain(window).map(|(_, element)| element).collect())
}

fn unsorted(
    list: ListRef<'_>,
    options: &Options<'_>,
    bytes_max: usize,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let window = options.window(list.len());
    let range =
        if options.is_descending { list.len() - window.end..list.len() - window.start } else { window };
    let mut elements = Vec::new();
    let mut bytes = 0;
    let copy = |element: Item<'_>| {
        elements.push(element.as_bytes().to_vec());
        bytes += element.len();
        if bytes > bytes_max { Break(()) } else { Continue(()) }
    };
    if list.try_visit(range, copy).is_break() {
        return Err(TOO_LARGE);
    }
    if options.is_descending {
        elements.reverse();
    }
    Ok(elements)
}
