//! The subcommands of `FUNCTION` that change the libraries.

use carousel_cluster::limits::LIBRARIES_BYTES_MAX;
use carousel_protocol::resp::Argv;

use super::is;

/// A change of the function libraries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FunctionRequest {
    /// `FUNCTION LOAD [REPLACE] code`
    Load {
        /// The library's code.
        source: Vec<u8>,
        /// A library of the same name is replaced.
        replace: bool,
    },
    /// `FUNCTION DELETE library`
    Delete(String),
    /// `FUNCTION FLUSH [ASYNC | SYNC]`
    Flush,
    /// `FUNCTION RESTORE payload [APPEND | REPLACE | FLUSH]`
    Restore(Vec<u8>, RestorePolicy),
}

/// What `FUNCTION RESTORE` does with existing libraries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestorePolicy {
    /// One of the same name is an error.
    Append,
    /// One of the same name is replaced.
    Replace,
    /// All are removed.
    Flush,
}

/// Whether `word` is an option of `SCRIPT FLUSH` and `FUNCTION FLUSH`. Both options do the same.
pub(crate) fn is_flush_mode(word: &[u8]) -> bool {
    is(word, "SYNC") || is(word, "ASYNC")
}

impl FunctionRequest {
    pub(super) fn parse(argv: Argv<'_>) -> Result<Self, String> {
        let sub = argv.get(1);
        let args = argv.skip(2).iter().collect::<Vec<_>>();
        let shown = |word: &[u8]| String::from_utf8_lossy(&word[..word.len().min(128)]).into_owned();
        if args.iter().any(|arg| arg.len() > LIBRARIES_BYTES_MAX) {
            return Err(format!(
                "ERR all function libraries together may take at most {LIBRARIES_BYTES_MAX} bytes"
            ));
        }
        match args[..] {
            [ref options @ .., source] if is(sub, "LOAD") => {
                match options.iter().find(|word| !is(word, "REPLACE")) {
                    Some(unknown) => Err(format!("ERR Unknown option given: {}", shown(unknown))),
                    None => Ok(Self::Load { source: source.to_vec(), replace: !options.is_empty() }),
                }
            }
            [name] if is(sub, "DELETE") => Ok(Self::Delete(String::from_utf8_lossy(name).into_owned())),
            [mode] if is(sub, "FLUSH") && !is_flush_mode(mode) => {
                Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into())
            }
            [] | [_] if is(sub, "FLUSH") => Ok(Self::Flush),
            [payload, ref policy @ ..] if is(sub, "RESTORE") && policy.len() <= 1 => {
                let policy = match policy.first() {
                    None => RestorePolicy::Append,
                    Some(word) if is(word, "APPEND") => RestorePolicy::Append,
                    Some(word) if is(word, "REPLACE") => RestorePolicy::Replace,
                    Some(word) if is(word, "FLUSH") => RestorePolicy::Flush,
                    Some(_) => {
                        return Err("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
                            .into());
                    }
                };
                Ok(Self::Restore(payload.to_vec(), policy))
            }
            _ => Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                shown(sub)
            )),
        }
    }
}
