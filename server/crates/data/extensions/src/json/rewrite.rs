//! Turns changes of values into edits of the stored bytes, with those of the heads around them.

use std::borrow::Cow;
use std::ops::Range;

use super::node::{BYTES_MAX, DEPTH_MAX, Kind, Node, container_heads, put_head, string_kind};
use super::parse::{TOO_BIG, TOO_DEEP};
use crate::{EditsBuf, Error};

/// What becomes of a value. Changes within a part that is replaced or removed are dropped.
pub(super) enum Change<'a> {
    /// The stored form of another value, and its depth.
    Replace(Cow<'a, [u8]>, usize),
    /// It leaves its container. Not for the root.
    Remove,
    /// A range of the children of a container, or of the text of a string, is replaced.
    Splice { range: Range<usize>, removed: usize, bytes: Cow<'a, [u8]>, added: usize, depth: usize },
    /// Only this range of the children of a container stays. They are so many.
    Keep(Range<usize>, usize),
}

impl<'a> Change<'a> {
    /// Adds children at the end of a container, or text at that of a string.
    pub(super) fn append(
        node: Node<'_>,
        bytes: impl Into<Cow<'a, [u8]>>,
        added: usize,
        depth: usize,
    ) -> Self {
        Self::Splice { range: node.end..node.end, removed: 0, bytes: bytes.into(), added, depth }
    }
}

type Edit<'a> = (Range<usize>, Cow<'a, [u8]>);

/// The edits for changes, each with the offset of its value. Of several for one value, the first counts. `None` without any.
pub(super) fn rewrite(
    document: &[u8],
    mut changes: Vec<(usize, Change<'_>)>,
) -> Result<Option<EditsBuf>, Error> {
    changes.sort_by_key(|(at, _)| *at);
    changes.dedup_by_key(|(at, _)| *at);
    let root = Node::root(document);
    let mut edits = Vec::new();
    match &changes[..] {
        [] => return Ok(None),
        // No length changes, so the containers need not be found.
        [(at, Change::Replace(bytes, 0))] if root.other(*at).bytes().len() == bytes.len() => {
            edits.push((*at..at + bytes.len(), Cow::Borrowed(&bytes[..])));
        }
        _ if change(root, &changes, DEPTH_MAX, &mut edits)? > BYTES_MAX => return Err(TOO_BIG),
        _ => edits.sort_by_key(|(range, _)| (range.start, range.end)),
    }
    let mut all = EditsBuf::default();
    edits.iter().for_each(|(range, bytes)| all.push(range.clone(), bytes));
    Ok(Some(all))
}

/// Adds the edits for the changes of a value and within it. It may have `room` levels. Returns its new size.
fn change<'c>(
    node: Node<'_>,
    changes: &'c [(usize, Change<'_>)],
    room: usize,
    edits: &mut Vec<Edit<'c>>,
) -> Result<usize, Error> {
    let (own, mut inner) = match changes {
        [(at, own), inner @ ..] if *at == node.at => (Some(own), inner),
        _ => (None, changes),
    };
    if let Some(Change::Replace(bytes, depth)) = own {
        edits.push((node.at..node.end, bytes[..].into()));
        return if *depth > room { Err(TOO_DEEP) } else { Ok(bytes.len()) };
    }
    let (mut count, first) = if node.is_container() { node.count_and_first() } else { (0, node.body_at) };
    let mut kind = node.kind();
    let mut size = node.end - first;
    let mut spliced = Vec::new();
    match own {
        Some(Change::Splice { depth, .. }) if node.is_container() && *depth >= room => return Err(TOO_DEEP),
        Some(Change::Splice { range, removed, bytes, added, .. }) => {
            spliced.push((range.clone(), Cow::Borrowed(&bytes[..])));
            count = count + added - removed;
            kind = if kind == Kind::Plain { string_kind(bytes) } else { kind };
        }
        Some(Change::Keep(range, kept)) => {
            spliced.extend([first..range.start, range.end..node.end].map(|range| (range, Cow::default())));
            count = *kept;
        }
        _ => {}
    }
    for (name, child) in node.children() {
        let Some((next, _)) = inner.first() else { break };
        if *next >= child.end {
            continue;
        }
        let within =
            inner.split_off(..inner.partition_point(|(at, _)| *at < child.end)).expect("it is a part");
        match &within[0] {
            _ if spliced.iter().any(|(range, _)| range.contains(&child.at)) => {}
            (at, Change::Remove) if *at == child.at => {
                let start = name.unwrap_or(child).at;
                edits.push((start..child.end, Cow::default()));
                (count, size) = (count - 1, size - (child.end - start));
            }
            _ => size = size + change(child, within, room - 1, edits)? - (child.end - child.at),
        }
    }
    for (range, bytes) in spliced {
        size = size + bytes.len() - range.len();
        edits.push((range, bytes));
    }
    let mut heads = Vec::new();
    match node.is_container() {
        true => heads = container_heads(kind, count, size),
        false => put_head(&mut heads, kind, size),
    }
    size += heads.len();
    if heads != node.bytes()[..first - node.at] {
        edits.push((node.at..first, heads.into()));
    }
    Ok(size)
}
