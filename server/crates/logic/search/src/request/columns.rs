//! The columns of a result, and where their values come from.

use std::collections::BTreeSet;

use carousel_extensions::json::Path;

use crate::definition::{Definition, Kind};
use crate::error::{Error, Result, shown};
use crate::expression::Names;
use crate::limits::ATTRIBUTES_MAX;
use crate::query::Query;

/// Paths of one request that are no attributes. Their patterns can take much memory.
const PATH_BYTES_MAX: usize = 16 << 10;

pub(crate) enum Source {
    Key,
    Score,
    /// The distance of this vector clause.
    Distance(usize),
    Attribute(usize),
    /// A field of a hash, or a path, that need not be in the schema.
    Other(Vec<u8>, Option<Path>),
}

impl Source {
    /// Whether its value is read from the key.
    pub(crate) fn is_stored(&self) -> bool {
        matches!(self, Self::Attribute(_) | Self::Other(..))
    }
}

/// Names the values of rows. A column without a source is computed by a stage.
pub(crate) struct Columns<'a> {
    definition: &'a Definition,
    query: &'a Query,
    pub(super) all: Vec<(Vec<u8>, Option<Source>)>,
    /// Rows still stand for documents, so more can be loaded.
    pub(super) may_load: bool,
    /// A name that is not in the schema may be a field of a hash.
    pub(super) loads_all: bool,
    /// The loaded columns that stages read.
    pub(super) operands: BTreeSet<usize>,
    path_bytes: usize,
    patterns: usize,
}

/// A name without its `@`.
pub(super) fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

impl<'a> Columns<'a> {
    pub(super) fn new(definition: &'a Definition, query: &'a Query) -> Self {
        Self {
            definition,
            query,
            all: Vec::new(),
            may_load: true,
            loads_all: false,
            operands: BTreeSet::new(),
            path_bytes: 0,
            patterns: 0,
        }
    }

    /// What a name stands for.
    pub(super) fn source(&mut self, name: &[u8]) -> Result<Source> {
        let distance = self.query.vectors.iter().position(|clause| clause.name.as_deref() == Some(name));
        Ok(match (name, distance, self.definition.attribute(name)) {
            (_, Some(clause), _) => Source::Distance(clause),
            (_, _, Some(attribute)) => Source::Attribute(attribute),
            (b"__key", ..) => Source::Key,
            (b"__score", ..) => Source::Score,
            ([b'$', ..], ..) if self.definition.is_json => {
                let path = Path::parse(name).map_err(|error| Error::Refused(error.0.into()))?;
                (self.path_bytes, self.patterns) =
                    (self.path_bytes + name.len(), self.patterns + path.patterns());
                if self.path_bytes > PATH_BYTES_MAX || self.patterns > Path::PATTERNS_MAX {
                    return Err(Error::limit(
                        "the paths of the request are too long, or have too many patterns",
                    ));
                }
                Source::Other(name.into(), Some(path))
            }
            _ => Source::Other(name.into(), None),
        })
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.all.iter().position(|(own, _)| own == name)
    }

    /// Adds a column, unless there is one of that name.
    pub(super) fn add(&mut self, name: &[u8], source: Option<Source>) -> Result<usize> {
        if let Some(at) = self.position(name) {
            return Ok(at);
        }
        if self.all.len() == ATTRIBUTES_MAX {
            return Err(Error::limit(format_args!("a result may have {ATTRIBUTES_MAX} fields")));
        }
        self.all.push((name.into(), source));
        Ok(self.all.len() - 1)
    }

    /// Adds the distances that the query names.
    pub(super) fn add_distances(&mut self) -> Result<()> {
        let mut named = self
            .query
            .vectors
            .iter()
            .enumerate()
            .filter_map(|(at, clause)| Some((at, clause.name.as_ref()?)));
        named.try_for_each(|(at, name)| self.add(name, Some(Source::Distance(at))).map(drop))
    }

    /// The column that a stage names. An attribute is loaded if it is not there yet.
    pub(super) fn find(&mut self, name: &[u8]) -> Result<usize> {
        let at = self.find_or_load(bare(name))?;
        self.operands.extend(self.may_load.then_some(at));
        Ok(at)
    }

    pub(super) fn find_or_load(&mut self, name: &[u8]) -> Result<usize> {
        if let Some(at) = self.position(name) {
            return Ok(at);
        }
        match self.source(name)? {
            source if self.may_load && (self.loads_all || !matches!(source, Source::Other(..))) => {
                self.add(name, Some(source))
            }
            _ => Err(Error::invalid(format_args!(
                "Property '{}' is not loaded nor in the schema",
                shown(name)
            ))),
        }
    }

    /// What `SORTBY` of `FT.SEARCH` names.
    pub(super) fn sort_source(&mut self, name: &[u8]) -> Result<Source> {
        match self.source(name)? {
            Source::Other(..) => {}
            Source::Attribute(at) if matches!(self.definition.attributes[at].kind, Kind::Vector(_)) => {}
            source => return Ok(source),
        }
        Err(Error::invalid(format_args!(
            "Property '{}' is not in the schema, or cannot be sorted",
            shown(name)
        )))
    }
}

impl Names for Columns<'_> {
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        self.find(name)
    }
}
