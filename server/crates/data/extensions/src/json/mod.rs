//! `JSON.*`: documents, and the paths into them. See `docs/reference/data-types.md`.

mod modify;
mod node;
mod parse;
mod path;
mod print;
mod read;
mod rewrite;
mod set;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use carousel_protocol::command_table::{CommandId, Group};

pub use self::node::{Kind, Node, Number};
pub use self::parse::parse;
pub use self::path::{Budget, Matches, Path};
pub use self::print::{print, print_string};
use crate::{Call, Error, Names, ValueType};

/// The names of the type. Its RDB form is the text, as RedisJSON 2 and Valkey write it.
pub const NAMES: Names = Names { kind: 16, name: "ReJSON-RL", group: Group::Json, rdb: (b"ReJSON-RL", 3) };

const NO_KEY: Error = Error::of("ERR could not perform this operation on a key that doesn't exist");

pub(crate) struct Json;

impl ValueType for Json {
    fn names(&self) -> &'static Names {
        &NAMES
    }

    fn is_valid(&self, bytes: &[u8]) -> bool {
        node::is_valid(bytes)
    }

    fn is_portable(&self) -> bool {
        true
    }

    fn save<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let mut text = Vec::with_capacity(bytes.len() * 5 / 4);
        print(Node::root(bytes), &mut text);
        text.into()
    }

    fn load<'a>(&self, saved: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        parse(saved).ok().map(Cow::from)
    }

    fn execute(&self, command: CommandId, call: &mut Call<'_, '_>) -> Result<(), Error> {
        use CommandId as C;
        match command {
            C::JsonGet => read::get(call),
            C::JsonMGet => read::get_many(call),
            C::JsonSet => set::set(call),
            C::JsonMSet => set::set_many(call),
            C::JsonMerge => set::merge(call),
            C::JsonDel | C::JsonForget => modify::delete(call),
            C::JsonClear => modify::clear(call),
            C::JsonToggle => modify::toggle(call),
            C::JsonNumIncrBy | C::JsonNumMultBy | C::JsonNumPowBy => modify::calculate(command, call),
            C::JsonStrAppend => modify::append_text(call),
            C::JsonArrAppend | C::JsonArrInsert => modify::insert(call, command == C::JsonArrInsert),
            C::JsonArrPop => modify::pop(call),
            C::JsonArrTrim => modify::trim(call),
            C::JsonArrIndex => read::index_of(call),
            C::JsonType => read::type_of(call),
            C::JsonResp => read::as_resp(call),
            C::JsonObjKeys => read::names(call),
            C::JsonDebug => read::memory(call),
            _ => read::length(command, call),
        }
    }
}

/// The stored form of an argument.
fn parse_argument(text: &[u8]) -> Result<Vec<u8>, Error> {
    if text.len() > node::BYTES_MAX { Err(parse::TOO_BIG) } else { parse(text) }
}

/// A command's key and path.
struct Target<'a> {
    /// `None` if the key is missing.
    document: Option<&'a [u8]>,
    path: Path,
    text: &'a [u8],
    budget: Budget,
}

impl<'a> Target<'a> {
    /// The key is the argument `key`. The path follows it, or is the legacy root.
    fn of(call: &Call<'a, '_>, key: usize, arguments_max: usize) -> Result<Self, Error> {
        if call.argv.len() > arguments_max {
            return Err(Error::ARITY);
        }
        Self::with_path(call, key, call.argument(key + 1).unwrap_or(b"."))
    }

    fn with_path(call: &Call<'a, '_>, key: usize, text: &'a [u8]) -> Result<Self, Error> {
        let path = Path::parse(text)?;
        let document = call.value(key)?;
        let mut budget = Budget::default();
        budget.allow_for(document.unwrap_or_default());
        Ok(Self { document, path, text, budget })
    }

    fn find(&mut self) -> Result<Matches<'a>, Error> {
        self.path.find(self.document.ok_or(NO_KEY)?, &mut self.budget)
    }

    /// The error for a legacy path that has no match, or only this one of another type than `wanted`.
    fn mismatch(&self, found: Option<Node<'_>>, wanted: &str) -> Error {
        match found {
            Some(node) => format!(
                "WRONGTYPE wrong type of path value - expected {wanted} but found {}",
                type_name(node)
            )
            .into(),
            None => no_path(self.text),
        }
    }
}

fn no_path(text: &[u8]) -> Error {
    format!("ERR Path '{}' does not exist", text[..text.len().min(128)].escape_ascii()).into()
}

fn type_name(node: Node<'_>) -> &'static str {
    ["null", "boolean", "integer", "number", "string", "string", "array", "object"][node.kind() as usize]
}

/// Writes one number for each match, or null for one of another type. A legacy path has only one.
fn reply_counts(call: &mut Call<'_, '_>, is_legacy: bool, counts: &[Option<i64>]) {
    if !is_legacy {
        call.reply.array(counts.len());
    }
    for count in counts {
        match count {
            Some(count) => call.reply.integer(*count),
            None => call.reply.null(),
        }
    }
}
