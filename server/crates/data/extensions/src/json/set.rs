//! `JSON.SET`, `JSON.MSET` and `JSON.MERGE`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::node::{BYTES_MAX, Kind, Node, container_heads, put_value, string_kind};
use super::parse::TOO_BIG;
use super::parse_argument;
use super::path::{Budget, Path};
use super::rewrite::{Change, rewrite};
use crate::{Call, Error, Write};

const NOT_AT_ROOT: Error = Error::of("ERR new objects must be created at the root");
/// Copying so many bytes of a document is one step of a budget.
const COPIED_PER_STEP: usize = 64;

/// Whether values that exist are replaced, and missing ones added.
#[derive(Clone, Copy)]
struct Mode {
    replaces: bool,
    adds: bool,
}

const ALWAYS: Mode = Mode { replaces: true, adds: true };

/// `JSON.SET key path value [NX | XX]`
pub(super) fn set(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let mode = Mode { replaces: !call.is(4, "NX"), adds: !call.is(4, "XX") };
    if call.argv.len() != 4 + usize::from(mode.replaces != mode.adds) {
        return Err(if call.is(4, "FPHA") || call.is(5, "FPHA") {
            Error::of("ERR the option FPHA is not supported")
        } else {
            Error::SYNTAX
        });
    }
    let path = Path::parse(call.argv.get(2))?;
    let value = parse_argument(call.argv.get(3))?;
    let document = call.value(1)?;
    let write = put(document, path, value, mode, &mut Budget::default())?;
    if write.is_some() {
        call.reply.ok()
    } else {
        call.reply.null()
    }
    call.write(write);
    Ok(())
}

/// `None` if nothing is set.
fn put(
    document: Option<&[u8]>,
    path: Path,
    value: Vec<u8>,
    mode: Mode,
    budget: &mut Budget,
) -> Result<Option<Write>, Error> {
    let document = match document {
        _ if path.is_root() => {
            return Ok(
                (if document.is_some() { mode.replaces } else { mode.adds }).then_some(Write::Store(value))
            );
        }
        Some(document) => document,
        None => return if mode.adds { Err(NOT_AT_ROOT) } else { Ok(None) },
    };
    budget.allow_for(document);
    let found = path.find(document, budget)?;
    let depth = Node::root(&value).depth();
    if found.iter().len() > 0 {
        let changes = found
            .iter()
            .filter(|_| mode.replaces)
            .map(|node| (node.at, Change::Replace(value[..].into(), depth)));
        return Ok(rewrite(document, changes.collect())?.map(Write::Edit));
    }
    if !mode.adds {
        return Ok(None);
    }
    let is_singular = path.is_singular();
    let Some((parents, name)) = path.split_name() else {
        return if is_singular { Err(Error::of("ERR array index out of range")) } else { Ok(None) };
    };
    let mut member = Vec::new();
    put_value(&mut member, string_kind(&name), &name);
    member.extend_from_slice(&value);
    let parents = parents.find(document, budget)?;
    let objects = parents.iter().filter(|node| node.kind() == Kind::Object);
    Ok(rewrite(
        document,
        objects.map(|node| (node.at, Change::append(node, &member[..], 1, depth))).collect(),
    )?
    .map(Write::Edit))
}

/// `JSON.MSET key path value ...`. Each triple sees those before it.
pub(super) fn set_many(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let keys = (1..call.argv.len()).step_by(3);
    let last: BTreeMap<_, _> = keys.clone().map(|at| (call.argv.get(at), at)).collect();
    let mut changed = BTreeMap::<_, Vec<u8>>::new();
    let mut budget = Budget::default();
    for at in keys {
        let key = call.argv.get(at);
        let path = Path::parse(call.argv.get(at + 1))?;
        let value = parse_argument(call.argv.get(at + 2))?;
        let document = changed.remove(key).map(Cow::from).or(call.value_or_copy(at)?);
        let write = put(document.as_deref(), path, value, ALWAYS, &mut budget)?
            .ok_or_else(|| super::no_path(call.argv.get(at + 1)))?;
        if last[key] > at {
            let mut new = Vec::new();
            match &write {
                Write::Edit(edits) => edits.edits().apply(&document.unwrap_or_default(), &mut new),
                Write::Store(value) => new.clone_from(value),
                Write::Delete => unreachable!("nothing is deleted"),
            }
            budget.spend(new.len() / COPIED_PER_STEP)?;
            changed.insert(key, new);
        }
        if let Write::Edit(edits) = &write {
            budget.spend(edits.edits().bytes().len())?;
        }
        call.writes.push((at, write));
    }
    call.reply.ok();
    Ok(())
}

/// `JSON.MERGE key path patch`, by RFC 7396.
pub(super) fn merge(call: &mut Call<'_, '_>) -> Result<(), Error> {
    let path = Path::parse(call.argv.get(2))?;
    let patch = parse_argument(call.argv.get(3))?;
    let document = call.value(1)?;
    let (patch, mut budget) = (Node::root(&patch), Budget::default());
    budget.allow_for(document.unwrap_or_default());
    let found = document
        .map(|document| path.find(document, &mut budget))
        .transpose()?
        .filter(|found| found.iter().len() > 0);
    let write = match document.zip(found) {
        Some((document, found)) => {
            let mut merge = Merge { changes: Vec::new(), bytes: 0, budget };
            // The first match is paid for by the size of the request.
            merge.budget.spend((found.iter().len() - 1) * patch.bytes().len().div_ceil(4))?;
            found.iter().try_for_each(|node| merge.apply(node, patch))?;
            rewrite(document, merge.changes)?.map(Write::Edit)
        }
        None if patch.kind() == Kind::Null && document.is_some() => None,
        None => match put(document, path, without_nulls(patch).into(), ALWAYS, &mut budget)? {
            None => {
                call.reply.null();
                return Ok(());
            }
            write => write,
        },
    };
    call.write(write);
    call.reply.ok();
    Ok(())
}

struct Merge<'a> {
    changes: Vec<(usize, Change<'a>)>,
    /// Their size.
    bytes: usize,
    budget: Budget,
}

impl<'a> Merge<'a> {
    fn apply(&mut self, node: Node<'_>, patch: Node<'a>) -> Result<(), Error> {
        self.budget.spend(node.count() + patch.count())?;
        if patch.kind() == Kind::Null && node.at > 0 {
            self.changes.push((node.at, Change::Remove));
            return Ok(());
        }
        if (node.kind(), patch.kind()) != (Kind::Object, Kind::Object) {
            let value = without_nulls(patch);
            return self.push(node, value.len(), Change::Replace(value, patch.depth()));
        }
        let mut new: BTreeMap<_, _> =
            patch.children().filter_map(|(name, value)| Some((name?.body(), value))).collect();
        for (name, child) in node.children() {
            if let Some(value) = name.and_then(|name| new.remove(name.body())) {
                self.apply(child, value)?;
            }
        }
        match members(patch, |name| new.contains_key(name)) {
            (0, _) => Ok(()),
            (count, bytes) => {
                self.push(node, bytes.len(), Change::append(node, bytes, count, patch.depth() - 1))
            }
        }
    }

    fn push(&mut self, node: Node<'_>, bytes: usize, change: Change<'a>) -> Result<(), Error> {
        self.bytes += bytes;
        self.changes.push((node.at, change));
        if self.bytes > BYTES_MAX { Err(TOO_BIG) } else { Ok(()) }
    }
}

/// The number and the bytes of the wanted members of a patch that are not null.
fn members(patch: Node<'_>, is_wanted: impl Fn(&[u8]) -> bool) -> (usize, Vec<u8>) {
    let all = patch.children().filter_map(|(name, value)| Some((name?, value)));
    all.filter(|(name, value)| value.kind() != Kind::Null && is_wanted(name.body())).fold(
        (0, Vec::new()),
        |(count, mut bytes), (name, value)| {
            bytes.extend_from_slice(name.bytes());
            bytes.extend_from_slice(&without_nulls(value));
            (count + 1, bytes)
        },
    )
}

/// A patch as it is merged into nothing.
fn without_nulls(patch: Node<'_>) -> Cow<'_, [u8]> {
    if patch.kind() != Kind::Object {
        return patch.bytes().into();
    }
    let (count, bytes) = members(patch, |_| true);
    [container_heads(Kind::Object, count, bytes.len()), bytes].concat().into()
}
