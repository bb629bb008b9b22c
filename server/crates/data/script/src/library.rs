//! A library of `FUNCTION LOAD`, and its functions.

use std::sync::Arc;

use crate::flags::Flags;
use crate::history::RunHistory;
use crate::mentions::Mentions;
use crate::script::SourceError;
use crate::shebang::Shebang;

/// One version of a library. Clones share the source, and engines load them only once.
#[derive(Clone, Debug)]
pub struct Library(pub(crate) Arc<Parts>);

#[derive(Debug)]
pub(crate) struct Parts {
    name: String,
    source: Box<[u8]>,
    mentions: Mentions,
    declarations: Vec<Declaration>,
    /// One for each declaration.
    histories: Vec<RunHistory>,
}

/// What a library passed to `redis.register_function`, apart from the callback.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    /// Letters, digits and underscores. `FCALL` ignores their case.
    pub name: String,
    /// Shown by `FUNCTION LIST`.
    pub description: Option<Vec<u8>>,
    /// The function's flags.
    pub flags: Flags,
}

/// A function of a [`Library`].
#[derive(Clone, Debug)]
pub struct Function {
    library: Library,
    index: usize,
}

impl Library {
    /// The name of a library in Lua's error messages.
    pub(crate) const CHUNK_NAME: &std::ffi::CStr = c"@user_function";

    /// Rebuilds a library from the stored parts of one that [`Self::load`] returned. Nothing runs.
    pub fn from_parts(name: String, source: &[u8], declarations: Vec<Declaration>) -> Self {
        let histories = declarations.iter().map(|_| RunHistory::new()).collect();
        let mentions = Mentions::of(source);
        Self(Arc::new(Parts { name, source: source.into(), mentions, declarations, histories }))
    }

    /// The name in the shebang.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The source, with its shebang.
    pub fn source(&self) -> &[u8] {
        &self.0.source
    }

    /// The functions, in the order of their registration.
    pub fn declarations(&self) -> &[Declaration] {
        &self.0.declarations
    }

    /// A handle for each of [`Self::declarations`].
    pub fn functions(&self) -> impl Iterator<Item = Function> {
        (0..self.declarations().len()).map(|index| Function { library: self.clone(), index })
    }
}

impl Function {
    /// What the source of its library names.
    pub fn mentions(&self) -> Mentions {
        self.library.0.mentions
    }

    /// How its runs have gone.
    #[inline]
    pub fn history(&self) -> &RunHistory {
        &self.library.0.histories[self.index]
    }

    /// The name as it was registered.
    pub fn name(&self) -> &str {
        &self.library.declarations()[self.index].name
    }

    /// The function's flags. They apply as those of a script with a shebang do.
    pub fn flags(&self) -> Flags {
        self.library.declarations()[self.index].flags
    }

    /// The library that registered the function.
    pub fn library(&self) -> &Library {
        &self.library
    }

    pub(crate) fn index(&self) -> usize {
        self.index
    }
}

pub(crate) const INVALID_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and \
                                       must be at least one character long";

/// `name` as text, if a library or function may have it.
pub(crate) fn valid_name(name: &[u8]) -> Option<String> {
    let is_valid = !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid.then(|| String::from_utf8_lossy(name).into_owned())
}

/// The name in the shebang of a library.
pub(crate) fn name_in_shebang(source: &[u8]) -> Result<String, SourceError> {
    let shebang = Shebang::parse(source)
        .map_err(|_| SourceError::new("Invalid library metadata"))?
        .ok_or_else(|| SourceError::new("Missing library metadata"))?;
    let mut name = None;
    for option in &shebang.options {
        let Some((_, value)) =
            option.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name="))
        else {
            return Err(SourceError::quoting("Invalid metadata value given: ", option));
        };
        if name.replace(value).is_some() {
            return Err(SourceError::new("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| SourceError::new("Library name was not given"))?;
    let name = valid_name(name).ok_or_else(|| SourceError::new(INVALID_NAME))?;
    if !shebang.is_lua() {
        let engine = String::from_utf8_lossy(&shebang.engine);
        return Err(SourceError::new(format!("Engine '{engine}' not found")));
    }
    Ok(name)
}
