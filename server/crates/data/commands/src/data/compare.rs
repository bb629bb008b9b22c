//! Conditions on a key's string, for SET and DELEX, and the commands that only they need: DELEX, DELIFEQ and DIGEST.

use carousel_protocol::resp::Argv;
use xxhash_rust::xxh3::xxh3_64;

use super::exec::{Exec, Outcome};
use crate::error::CommandError;

/// An option that compares a key's string with its argument.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    /// `IFEQ`
    Equal,
    /// `IFNE`
    Different,
    /// `IFDEQ`
    DigestEqual,
    /// `IFDNE`
    DigestDifferent,
}

impl Comparison {
    pub(super) fn named(option: &[u8]) -> Option<Self> {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("IFEQ") => Some(Self::Equal),
            () if is("IFNE") => Some(Self::Different),
            () if is("IFDEQ") => Some(Self::DigestEqual),
            () if is("IFDNE") => Some(Self::DigestDifferent),
            () => None,
        }
    }

    /// Whether the condition holds. A missing key differs from everything.
    pub(super) fn holds(self, value: Option<&[u8]>, given: &[u8]) -> Result<bool, CommandError> {
        let is_equal = match (self, value) {
            (_, None) => false,
            (Self::Equal | Self::Different, Some(value)) => value == given,
            (Self::DigestEqual | Self::DigestDifferent, Some(value)) => {
                let digest = digest_of(value);
                if given.len() != digest.len() {
                    return Err(CommandError::Argument("must be exactly 16 hexadecimal characters"));
                }
                given.eq_ignore_ascii_case(digest.as_bytes())
            }
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(super) fn delex(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    if !matches!(argv.len(), 2 | 4) {
        return Err(CommandError::WrongArity { command: "DELEX".into() });
    }
    let (at, key) = exec.first_key(argv);
    let deletes = match exec.find(at, key) {
        None => false,
        Some(_) if argv.len() == 2 => true,
        Some(entry) => {
            let no_string =
                CommandError::Argument("Key should be of string type if conditions are specified");
            let unknown = CommandError::Argument("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            let value = entry.string().ok_or(no_string)?;
            Comparison::named(argv.get(2)).ok_or(unknown)?.holds(Some(&value), argv.get(3))?
        }
    };
    let is_deleted = deletes && exec.tables.remove(at, key, exec.effects);
    exec.reply.integer(is_deleted.into());
    Ok(())
}

/// `DELIFEQ key value`
pub(super) fn delifeq(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let is_equal = exec.find_bytes(at, key)?.as_deref() == Some(argv.get(2));
    let is_deleted = is_equal && exec.tables.remove(at, key, exec.effects);
    exec.reply.integer(is_deleted.into());
    Ok(())
}

/// `DIGEST key`
pub(super) fn digest(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.first_key(argv);
    match exec.read_bytes(at, key)?.as_deref().map(digest_of) {
        Some(digest) => exec.reply.bulk(digest.as_bytes()),
        None => exec.reply.null(),
    }
    Ok(())
}

fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}
