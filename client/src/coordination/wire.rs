//! Requests and replies of the `CO.*` commands, and the names of the recipes' keys.

use std::fmt::Display;

use super::entry::{
    Entry, Event, EventKind, Events, Holder, LockMode, Revision, SessionId, Snapshot, Token, Value, Version,
};
use crate::cluster::unexpected;
use crate::{Address, ClientError, Reply};

/// The arguments of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Args(pub(super) Vec<Vec<u8>>);

impl Args {
    pub(super) fn new(command: &str, key: &[u8]) -> Self {
        Self(vec![command.into(), key.into()])
    }

    pub(super) fn arg(mut self, arg: impl AsRef<[u8]>) -> Self {
        self.0.push(arg.as_ref().to_vec());
        self
    }

    pub(super) fn number(self, number: impl Display) -> Self {
        self.arg(number.to_string())
    }

    pub(super) fn option(self, name: &str, value: Option<impl AsRef<[u8]>>) -> Self {
        match value {
            Some(value) => self.arg(name).arg(value),
            None => self,
        }
    }

    pub(super) fn number_option(self, name: &str, value: Option<impl Display>) -> Self {
        self.option(name, value.map(|value| value.to_string()))
    }

    pub(super) fn then(mut self, rest: Self) -> Self {
        self.0.extend(rest.0);
        self
    }

    pub(super) fn slices(&self) -> Vec<&[u8]> {
        self.0.iter().map(Vec::as_slice).collect()
    }
}

/// Applies `parser` to a node's reply.
pub(super) fn parse<T>(
    (from, reply): (Address, Reply),
    expected: &'static str,
    parser: impl FnOnce(&Reply) -> Option<T>,
) -> Result<T, ClientError> {
    parser(&reply).ok_or_else(|| unexpected(from, expected, &reply))
}

pub(super) fn unsigned(reply: &Reply) -> Option<u64> {
    reply.as_integer()?.try_into().ok()
}

pub(super) fn flag(reply: &Reply) -> Option<bool> {
    Some(unsigned(reply)? > 0)
}

pub(super) fn bytes(reply: &Reply) -> Option<Vec<u8>> {
    reply.as_bytes().map(<[u8]>::to_vec)
}

pub(super) fn version(reply: &Reply) -> Option<Version> {
    Some(match reply.as_integer()? {
        0 => Version::Absent,
        ..0 => Version::Untracked,
        revision => Version::At(Revision(revision.unsigned_abs())),
    })
}

pub(super) fn snapshot(reply: &Reply) -> Option<Snapshot> {
    let [revision, rows] = reply.as_array()? else { return None };
    let entries = rows.as_array()?.iter().map(entry).collect::<Option<_>>()?;
    Some(Snapshot { revision: Revision(unsigned(revision)?), entries })
}

fn entry(row: &Reply) -> Option<Entry> {
    let [key, written, created, owner, value, ..] = row.as_array()? else { return None };
    let value = match value {
        Reply::Null => Value::Other,
        Reply::Array(holders) => Value::Lock(holders.iter().map(holder).collect::<Option<_>>()?),
        string => Value::String(bytes(string)?),
    };
    Some(Entry {
        key: bytes(key)?,
        version: version(written)?,
        created: unsigned(created).filter(|created| *created > 0).map(Revision),
        owner: bytes(owner).map(SessionId),
        value,
    })
}

fn holder(row: &Reply) -> Option<Holder> {
    let [token, session, mode, label, ..] = row.as_array()? else { return None };
    let mode = match mode.as_str()? {
        "exclusive" => LockMode::Exclusive,
        "shared" => LockMode::Shared,
        "permits" => LockMode::Permit,
        _ => return None,
    };
    Some(Holder {
        token: Token(unsigned(token)?),
        session: SessionId(bytes(session)?),
        mode,
        label: bytes(label),
    })
}

pub(super) fn events(reply: &Reply) -> Option<Events> {
    let [cursor, rows] = reply.as_array()? else { return None };
    let events = rows.as_array()?.iter().map(event).collect::<Option<_>>()?;
    Some(Events { cursor: Revision(unsigned(cursor)?), events })
}

fn event(row: &Reply) -> Option<Event> {
    let [revision, kind, key, value, ..] = row.as_array()? else { return None };
    let kind = match kind.as_str()? {
        "put" => EventKind::Put,
        "del" => EventKind::Delete,
        _ => return None,
    };
    Some(Event { revision: Revision(unsigned(revision)?), kind, key: bytes(key)?, value: bytes(value) })
}

/// The key `suffix` of the recipe `name`. All keys of a recipe must share a slot, so a name without a hash tag becomes one.
pub(super) fn recipe_key(name: &str, suffix: &str) -> Vec<u8> {
    let tag = name.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
    match tag {
        None | Some(("", _)) => format!("{{{name}}}{suffix}"),
        Some((_, "")) => format!("{name}{suffix}"),
        Some(_) => format!("{name}/{suffix}"),
    }
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_recipe_keep_or_get_a_hash_tag() {
        for (name, key) in
            [("jobs", "{jobs}item/"), ("{jobs}", "{jobs}item/"), ("{app}jobs", "{app}jobs/item/")]
        {
            assert_eq!(recipe_key(name, "item/"), key.as_bytes());
        }
    }
}
