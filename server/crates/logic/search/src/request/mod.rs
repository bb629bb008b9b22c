//! `FT.SEARCH` and `FT.AGGREGATE`, parsed.

mod columns;
mod hybrid;
mod markup;
mod pipeline;
mod reducer;

use std::collections::BTreeSet;
use std::sync::Arc;

use carousel_protocol::command_table::CommandId;

pub(crate) use self::columns::Source;
use self::columns::{Columns, bare};
pub use self::hybrid::Hybrid;
pub(crate) use self::hybrid::{Fusion, RANKED_BY};
pub(crate) use self::markup::Summary;
use self::markup::{Highlight, Markup};
pub(crate) use self::pipeline::{Cut, Grouping, Pipeline, RowStage, Stage};
pub(crate) use self::reducer::State;
use crate::definition::Definition;
use crate::error::{Error, Result, shown};
use crate::geo::Circle;
use crate::limits::{ARGUMENTS_MAX, RESULTS_MAX, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX};
use crate::query::{self, Node, Query, QueryOptions};
use crate::text::Language;
use crate::words::{Words, number, upper};

/// A query, and what is to be made of the documents that it matches.
pub struct Request {
    pub(crate) definition: Arc<Definition>,
    pub(crate) query: Query,
    /// How long it may run.
    pub timeout_ms: u64,
    pub(crate) scorer: Scorer,
    /// The keys of `INKEYS`.
    pub(crate) keys: Option<Vec<Vec<u8>>>,
    /// A path gives all its matches: dialects 3 and 4.
    pub(crate) loads_arrays: bool,
    /// The columns that stages read. These have only the first match of a path.
    pub(crate) operands: BTreeSet<usize>,
    /// The columns of a document's row. Those without a source are computed later.
    pub(crate) sources: Vec<Option<Source>>,
    /// A row also has all fields of its hash, or its whole document.
    pub(crate) loads_all: bool,
    /// The names of the result's columns.
    pub(crate) names: Vec<Vec<u8>>,
    pub(crate) output: Output,
    /// The columns of the result that stages have computed.
    pub(crate) computed: Vec<usize>,
    pub(crate) markup: Markup,
    names_dialect: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25,
    TfIdf,
}

pub(crate) enum Output {
    Page(Page),
    Pipeline(Pipeline),
}

/// The result of `FT.SEARCH`.
pub(crate) struct Page {
    pub(crate) offset: usize,
    pub(crate) count: usize,
    /// What it is sorted by, and whether that descends.
    pub(crate) sort: (Source, bool),
    pub(crate) has_content: bool,
    pub(crate) has_scores: bool,
    pub(crate) has_sort_keys: bool,
    /// It has `SORTBY`.
    pub(crate) is_sorted: bool,
}

/// The options of both commands, and those that are read after the query because they refer to it.
struct Options<'a> {
    query: QueryOptions<'a>,
    is_verbatim: bool,
    timeout_ms: u64,
    scorer: Scorer,
    markup: Markup,
    keys: Option<Vec<Vec<u8>>>,
    /// The conditions of the options `FILTER` and `GEOFILTER` of `FT.SEARCH`.
    filters: Vec<Node>,
    later: Vec<&'a [u8]>,
}

impl Request {
    /// Parses the arguments after the index's name.
    ///
    /// # Errors
    /// They are not valid.
    pub fn parse(definition: &Arc<Definition>, command: CommandId, arguments: &[&[u8]]) -> Result<Self> {
        Self::parse_with(definition, (command, arguments), &[])
    }

    /// `given` names the first columns, which the caller fills.
    fn parse_with(
        definition: &Arc<Definition>,
        (command, arguments): (CommandId, &[&[u8]]),
        given: &[&[u8]],
    ) -> Result<Self> {
        if arguments.len() > ARGUMENTS_MAX {
            return Err(Error::limit(format_args!("a query may have {ARGUMENTS_MAX} arguments")));
        }
        let mut words = Words(arguments);
        let is_search = command == CommandId::FtSearch;
        let text = words.value("the command")?;
        let options = Options::parse(definition, is_search, words)?;
        let mut query = query::parse(definition, text, &options.query)?;
        if !options.filters.is_empty() {
            query.root = Node::All([query.root].into_iter().chain(options.filters).collect());
        }
        let mut columns = Columns::new(definition, &query);
        let words = Words(&options.later);
        for (at, name) in given.iter().enumerate() {
            if columns.add(name, None)? != at {
                return Err(Error::invalid(format_args!("two scores are named '{}'", shown(name))));
            }
        }
        let (output, loaded) = match is_search {
            true => (Output::Page(Page::parse(&query, &mut columns, words)?), None),
            false => {
                Pipeline::parse(&mut columns, words).map(|(all, loaded)| (Output::Pipeline(all), loaded))?
            }
        };
        let loads_all = columns.loads_all && columns.may_load;
        let names = columns.all.iter().map(|one| one.0.clone());
        let names = names.collect();
        // The keys of groups stay exact, or different groups would look alike.
        let exact = if let Output::Pipeline(pipeline) = &output { pipeline.group_keys() } else { 0 };
        let computed = (exact..columns.all.len()).filter(|at| columns.all[*at].1.is_none()).collect();
        let sources = loaded.unwrap_or(columns.all).into_iter().map(|(_, source)| source).collect();
        let Options { timeout_ms, scorer, keys, markup, query: QueryOptions { dialect, .. }, .. } = options;
        let loads_arrays = dialect >= Some(3);
        let operands = columns.operands;
        if markup.is_wanted() && definition.is_json && (loads_all || loads_arrays) {
            return Err(Error::invalid("HIGHLIGHT and SUMMARIZE on JSON need RETURN, and dialect 1 or 2"));
        }
        let definition = definition.clone();
        Ok(Self {
            definition,
            query,
            timeout_ms,
            scorer,
            keys,
            loads_arrays,
            sources,
            loads_all,
            names,
            output,
            operands,
            computed,
            markup,
            names_dialect: dialect.is_some(),
        })
    }

    /// Whether it names no dialect, and would mean something else in dialect 1. It was parsed from `arguments`.
    pub fn differs_in_dialect_one(&self, arguments: &[&[u8]]) -> bool {
        let [text, rest @ ..] = arguments else { return false };
        // Redis has no vector queries in dialect 1. Other queries need a quote, or an operator and a second operand.
        let is_simple =
            self.query.leaves.len() < 2 && !matches!(self.query.root, Node::All(_) | Node::Any(_));
        let marks: &[u8] = if is_simple { b"'-~" } else { b"'-~|@" };
        if self.names_dialect
            || !self.query.vectors.is_empty()
            || !text.iter().any(|byte| marks.contains(byte))
        {
            return false;
        }
        let command = match self.output {
            Output::Page(_) => CommandId::FtSearch,
            Output::Pipeline(_) => CommandId::FtAggregate,
        };
        let other = Self::parse(&self.definition, command, &[&[*text, b"DIALECT", b"1"], rest].concat());
        other.is_ok_and(|other| !other.query.is_like(&self.query))
    }

    /// Whether it loads anything that no stage reads.
    pub(crate) fn has_payload(&self) -> bool {
        let is_payload = |(at, source): (usize, &Option<Source>)| {
            source.as_ref().is_some_and(Source::is_stored) && !self.operands.contains(&at)
        };
        self.loads_all || self.sources.iter().enumerate().any(is_payload)
    }

    /// Whether it has `WITHCURSOR`.
    pub fn has_cursor(&self) -> bool {
        self.cursor().is_some()
    }

    pub(crate) fn cursor(&self) -> Option<(usize, u64)> {
        if let Output::Pipeline(pipeline) = &self.output { pipeline.cursor } else { None }
    }

    /// Whether it has scores, which depend on all documents of the index.
    pub fn needs_statistics(&self) -> bool {
        let is_used = match &self.output {
            Output::Page(page) => page.count > 0 && (page.has_scores || matches!(page.sort.0, Source::Score)),
            Output::Pipeline(_) => false,
        };
        let is_loaded = self.sources.iter().any(|source| matches!(source, Some(Source::Score)));
        (is_used || is_loaded) && self.query.leaves.iter().any(|leaf| leaf.weight.is_some())
    }
}

impl<'a> Options<'a> {
    fn parse(definition: &Definition, is_search: bool, mut words: Words<'a>) -> Result<Self> {
        let mut options = Self {
            query: QueryOptions { language: Some(definition.language), ..QueryOptions::default() },
            is_verbatim: false,
            timeout_ms: TIMEOUT_MS_DEFAULT,
            scorer: Scorer::Bm25,
            markup: Markup::default(),
            keys: None,
            filters: Vec::new(),
            later: Vec::new(),
        };
        while let (before, Some(option)) = (words.0, words.next()) {
            let name = upper(option);
            if !options.take(definition, (&name, is_search), &mut words)? {
                skip_arguments((&name, is_search), &mut words)?;
                options.later.extend(&before[..before.len() - words.0.len()]);
            }
        }
        options.query.language.take_if(|_| options.is_verbatim);
        Ok(options)
    }

    /// Returns false for an option that is read later.
    fn take(
        &mut self,
        definition: &Definition,
        (name, is_search): (&str, bool),
        words: &mut Words<'a>,
    ) -> Result<bool> {
        match name {
            "PARAMS" => {
                let (pairs, []) = words.counted(name)?.0.as_chunks() else {
                    return Err(Error::invalid("PARAMS needs a value for each name"));
                };
                self.query.parameters.extend(pairs.iter().map(|[name, value]| (*name, *value)));
            }
            "DIALECT" => match words.value(name)? {
                [digit @ b'1'..=b'4'] => self.query.dialect = Some(digit - b'0'),
                other => return Err(Error::unsupported("DIALECT", other)),
            },
            "TIMEOUT" => {
                let wanted = words.integer(name, 0..=u32::MAX.into())?;
                self.timeout_ms = if wanted == 0 { TIMEOUT_MS_MAX } else { wanted.min(TIMEOUT_MS_MAX) };
            }
            "SCORER" => {
                let scorer = words.value(name)?;
                self.scorer = match &*upper(scorer) {
                    "BM25" | "BM25STD" => Scorer::Bm25,
                    "TFIDF" | "TFIDF.DOCNORM" => Scorer::TfIdf,
                    _ => return Err(Error::unsupported("SCORER", scorer)),
                };
            }
            "SLOP" => self.query.proximity.set_slop(words.value(name)?)?,
            "INORDER" => self.query.proximity.is_ordered = true,
            "HIGHLIGHT" if is_search && self.markup.highlight.is_none() => {
                self.markup.highlight = Some(Highlight::parse(definition, words)?)
            }
            "SUMMARIZE" if is_search && self.markup.summary.is_none() => {
                self.markup.summary = Some(Summary::parse(definition, words)?)
            }
            "HIGHLIGHT" | "SUMMARIZE" if is_search => {
                return Err(Error::invalid(format_args!("{name} may be given only once")));
            }
            "GEOFILTER" if is_search => {
                let mut value = || words.value(name);
                let attribute = attribute_of(definition, value()?, "GEO")?;
                self.filters
                    .push(Node::Within(attribute, Circle::parse([value()?, value()?, value()?, value()?])?));
            }
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.query.keeps_stop_words = true,
            "LANGUAGE" => self.query.language = Some(Language::named(words.value(name)?)?),
            "INKEYS" => self.keys = Some(words.counted(name)?.0.iter().map(|key| key.to_vec()).collect()),
            "INFIELDS" => {
                let named = words.counted(name)?.0.iter().map(|name| attribute_of(definition, name, "TEXT"));
                let named: BTreeSet<_> = named.collect::<Result<_>>()?;
                self.query.text_attributes = Some(named.into_iter().collect());
            }
            "FILTER" if is_search => {
                let attribute = attribute_of(definition, words.value(name)?, "NUMERIC")?;
                let mut bound = |step: fn(f64) -> f64| {
                    let word = words.value(name)?;
                    let open = word.strip_prefix(b"(").map(|rest| number(rest).map(step));
                    open.unwrap_or_else(|| number(word)).ok_or(Error::invalid("FILTER needs two numbers"))
                };
                self.filters.push(Node::range(attribute, bound(query::above)?, bound(query::below)?));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Passes the arguments of an option that is read later, so that none is taken for an option.
fn skip_arguments((name, is_search): (&str, bool), words: &mut Words<'_>) -> Result<()> {
    match name {
        "LOAD" if words.take("*") => Ok(()),
        "SORTBY" if is_search => words.value(name).map(drop),
        "RETURN" | "LOAD" | "GROUPBY" | "SORTBY" => words.counted(name).map(drop),
        "REDUCE" => words.value(name).and_then(|_| words.counted(name)).map(drop),
        "APPLY" | "FILTER" | "AS" => words.value(name).map(drop),
        _ => Ok(()),
    }
}

pub(crate) fn attribute_of(definition: &Definition, name: &[u8], kind: &str) -> Result<usize> {
    let found = definition.attribute(bare(name)).filter(|at| definition.attributes[*at].kind.name() == kind);
    found.ok_or_else(|| Error::invalid(format_args!("Unknown field '{}' of the type {kind}", shown(name))))
}

/// Adds the columns of `RETURN` or `LOAD`: `name [AS alias] ...`.
fn load(columns: &mut Columns<'_>, mut names: Words<'_>) -> Result<()> {
    while let Some(name) = names.next().map(bare) {
        let alias = if names.take("AS") { names.value("AS")? } else { name };
        let source = columns.source(name)?;
        columns.add(alias, Some(source))?;
    }
    Ok(())
}

/// The arguments of `LIMIT`.
fn limit(words: &mut Words<'_>) -> Result<(usize, usize)> {
    let offset = words.integer("the offset of LIMIT", 0..=RESULTS_MAX)?;
    Ok((offset as usize, words.integer("the count of LIMIT", 0..=RESULTS_MAX - offset)? as usize))
}

impl Page {
    fn parse(query: &Query, columns: &mut Columns<'_>, mut words: Words<'_>) -> Result<Self> {
        let sort = query.knn.map_or((Source::Score, true), |(_, clause)| (Source::Distance(clause), false));
        let mut page = Self {
            offset: 0,
            count: 10,
            sort,
            has_content: true,
            has_scores: false,
            has_sort_keys: false,
            is_sorted: false,
        };
        let mut returned = None;
        let mut sorted_name = None;
        while let Some(option) = words.next() {
            match &*upper(option) {
                "NOCONTENT" => page.has_content = false,
                "WITHSCORES" => page.has_scores = true,
                "WITHSORTKEYS" => page.has_sort_keys = true,
                "LIMIT" => (page.offset, page.count) = limit(&mut words)?,
                "RETURN" => returned = Some(words.counted("RETURN")?),
                "SORTBY" => {
                    let name = bare(words.value("SORTBY")?);
                    page.sort = (columns.sort_source(name)?, !words.take("ASC") && words.take("DESC"));
                    sorted_name = Some(name);
                }
                // The total is always exact.
                "WITHCOUNT" => {}
                _ => return Err(Error::unsupported("option of FT.SEARCH", option)),
            }
        }
        page.is_sorted = sorted_name.is_some();
        page.has_content &= returned.as_ref().is_none_or(|names| !names.0.is_empty());
        match returned {
            _ if !page.has_content => {}
            Some(names) => load(columns, names)?,
            None => {
                columns.add_distances()?;
                columns.loads_all = true;
                sorted_name.map(|name| columns.find_or_load(name)).transpose()?;
            }
        }
        Ok(page)
    }
}
