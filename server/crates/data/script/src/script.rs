//! A script of `EVAL`, and the digest that names it.

use std::fmt;
use std::sync::Arc;

use sha1::{Digest, Sha1};

use crate::flags::Flags;
use crate::history::RunHistory;
use crate::host::Deadline;
use crate::limits::{MEMORY_BYTES_DEFAULT, SOURCE_BYTES_MAX};
use crate::lua::{Error, State};
use crate::mentions::Mentions;
use crate::shebang::{self, Malformed, Shebang};

/// A script that compiles. Clones share the source, and engines compile them only once.
#[derive(Clone, Debug)]
pub struct Script(pub(crate) Arc<Parts>);

#[derive(Debug)]
pub(crate) struct Parts {
    sha: Sha,
    /// `None` without a shebang.
    flags: Option<Flags>,
    source: Box<[u8]>,
    mentions: Mentions,
    is_confined: bool,
    history: RunHistory,
}

/// Why a script or library was refused. The text is a complete error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR {0}")]
pub struct SourceError(String);

impl SourceError {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub(crate) fn quoting(text: &str, word: &[u8]) -> Self {
        Self(format!("{text}{}", String::from_utf8_lossy(word)))
    }

    pub(crate) fn check_length(source: &[u8]) -> Result<(), Self> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(Self(format!("Lua source code is longer than {SOURCE_BYTES_MAX} bytes")));
        }
        Ok(())
    }
}

impl Script {
    /// The name of a script in Lua's error messages.
    pub(crate) const CHUNK_NAME: &std::ffi::CStr = c"@user_script";

    /// Checks the shebang and the syntax of `source`. Nothing runs.
    ///
    /// Compiling can take minutes. Use [`Self::with_deadline`] for source code from a client.
    ///
    /// # Errors
    /// If the source is too long, has a wrong shebang or does not compile.
    pub fn new(source: &[u8]) -> Result<Self, SourceError> {
        Self::with_deadline(source, &mut || false)
    }

    /// As [`Self::new`], but gives up as soon as `is_late` returns true.
    ///
    /// # Errors
    /// As for [`Self::new`], and if compiling takes too long.
    pub fn with_deadline(source: &[u8], is_late: &mut dyn FnMut() -> bool) -> Result<Self, SourceError> {
        SourceError::check_length(source)?;
        let flags = shebang_flags(source)?;
        State::new(MEMORY_BYTES_DEFAULT).enter(Some(&mut Deadline(is_late)), |lua| {
            lua.compile(shebang::body(source), Self::CHUNK_NAME).map_err(|error| {
                let reason = match error {
                    Error::Killed => {
                        b"compiling takes too long. Pass data in ARGV, or split the script".to_vec()
                    }
                    _ => lua.describe(&error),
                };
                SourceError::quoting("Error compiling script (new function): ", &reason)
            })
        })?;
        let sha = Sha::of(source);
        Ok(Self(Arc::new(Parts {
            sha,
            flags,
            source: source.into(),
            mentions: Mentions::of(source),
            is_confined: crate::confined::is_confined(source),
            history: RunHistory::new(),
        })))
    }

    /// Whether its text shows that it has no loop, and uses only its declared keys.
    pub fn is_confined(&self) -> bool {
        self.0.is_confined
    }

    /// How its runs have gone.
    #[inline]
    pub fn history(&self) -> &RunHistory {
        &self.0.history
    }

    /// What the source names.
    #[inline]
    pub fn mentions(&self) -> Mentions {
        self.0.mentions
    }

    /// The digest of the source.
    pub fn sha(&self) -> Sha {
        self.0.sha
    }

    /// The flags of the shebang, if there is one.
    #[inline]
    pub fn flags(&self) -> Flags {
        self.0.flags.unwrap_or_default()
    }

    /// The flags that a script with this source would have. It is not compiled, and a bad shebang declares none.
    pub fn flags_of(source: &[u8]) -> Flags {
        shebang_flags(source).ok().flatten().unwrap_or_default()
    }

    /// Whether the source starts with `#!`. Without that, a script declares nothing, not even that it writes.
    #[inline]
    pub fn has_shebang(&self) -> bool {
        self.0.flags.is_some()
    }

    /// The source, with its shebang.
    pub fn source(&self) -> &[u8] {
        &self.0.source
    }
}

fn shebang_flags(source: &[u8]) -> Result<Option<Flags>, SourceError> {
    let shebang = match Shebang::parse(source) {
        Ok(Some(shebang)) => shebang,
        Ok(None) => return Ok(None),
        Err(Malformed::NoLineEnd) => return Err(SourceError::new("Invalid script shebang")),
        Err(Malformed::Quotes) => return Err(SourceError::new("Invalid engine in script shebang")),
    };
    if !shebang.is_lua() {
        return Err(SourceError::quoting("Unexpected engine in script shebang: #!", &shebang.engine));
    }
    let mut flags = Flags::NONE;
    for option in &shebang.options {
        let names = option
            .strip_prefix(b"flags=")
            .ok_or_else(|| SourceError::quoting("Unknown lua shebang option: ", option))?;
        for name in names.split(|&byte| byte == b',').filter(|_| !names.is_empty()) {
            let unknown = || SourceError::quoting("Unexpected flag in script shebang: ", name);
            flags = flags | Flags::named(name).ok_or_else(unknown)?;
        }
    }
    Ok(Some(flags))
}

/// A SHA-1 digest. It is displayed as 40 lower-case hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sha([u8; 20]);

impl Sha {
    /// Its first 8 bytes.
    #[inline]
    pub fn short(self) -> u64 {
        u64::from_le_bytes(*self.0.first_chunk().expect("it has 20"))
    }

    /// The digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha1::digest(bytes).into())
    }

    /// Reads 40 hexadecimal digits in any case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        const INVALID: u8 = 0xff;
        // A table, because the branches of a comparison are unpredictable on a digest.
        const DIGITS: [u8; 256] = {
            let mut digits = [INVALID; 256];
            let mut value = 0;
            while value < 16 {
                digits[b"0123456789abcdef"[value] as usize] = value as u8;
                digits[b"0123456789ABCDEF"[value] as usize] = value as u8;
                value += 1;
            }
            digits
        };
        let text: &[u8; 40] = text.try_into().ok()?;
        let mut seen = 0;
        let bytes = std::array::from_fn(|at| {
            let high = DIGITS[usize::from(text[2 * at])];
            let low = DIGITS[usize::from(text[2 * at + 1])];
            seen |= high | low;
            high << 4 | low
        });
        (seen != INVALID).then_some(Self(bytes))
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}
