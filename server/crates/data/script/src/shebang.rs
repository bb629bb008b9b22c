//! The optional first line of a script or library, such as `#!lua flags=no-writes`.

use carousel_protocol::resp::split_words;

pub(crate) struct Shebang {
    /// The word after `#!`.
    pub(crate) engine: Vec<u8>,
    pub(crate) options: Vec<Vec<u8>>,
}

pub(crate) enum Malformed {
    NoLineEnd,
    Quotes,
}

impl Shebang {
    pub(crate) fn parse(source: &[u8]) -> Result<Option<Self>, Malformed> {
        if !source.starts_with(b"#!") {
            return Ok(None);
        }
        let end = memchr::memchr(b'\n', source).ok_or(Malformed::NoLineEnd)?;
        let mut words = split_words(&source[..end]).map_err(|_| Malformed::Quotes)?.into_iter();
        let engine = words.next().and_then(|word| Some(word.get(2..)?.to_vec())).ok_or(Malformed::Quotes)?;
        Ok(Some(Self { engine, options: words.collect() }))
    }

    pub(crate) fn is_lua(&self) -> bool {
        self.engine.eq_ignore_ascii_case(b"lua")
    }
}

/// The Lua code of `source`. The shebang's line end stays, so that line numbers are those of the source.
pub(crate) fn body(source: &[u8]) -> &[u8] {
    if source.starts_with(b"#!") {
        &source[memchr::memchr(b'\n', source).unwrap_or(source.len())..]
    } else {
        source
    }
}
