//! `FT.HYBRID`, parsed into three aggregations: one by text, one by vector, and one of their fused rows.

use std::sync::Arc;

use carousel_protocol::command_table::CommandId;

use super::columns::bare;
use super::{Request, Source, attribute_of, skip_arguments};
use crate::definition::{Definition, Kind};
use crate::error::{Error, Result};
use crate::limits::RESULTS_MAX;
use crate::vector::Metric;
use crate::words::{Words, factor, is, upper};

/// The column that orders the rows by text, and the one that orders them by vector.
pub(crate) const RANKED_BY: [&str; 2] = ["__score", "__distance"];
const YIELD: &str = "YIELD_SCORE_AS";

/// A search by text and one by vector, and how their results become one.
pub struct Hybrid {
    /// The arguments of each `FT.AGGREGATE` after the index. Their last columns are the loaded ones of `result`.
    pub searches: [Vec<Vec<u8>>; 2],
    /// The steps after the fusion. Its first columns are `__score`, and then the scores that have a name.
    pub result: Request,
    pub(crate) fusion: Fusion,
    pub(crate) metric: Metric,
    /// Whether the score by text, the one by vector and the fused one have a name.
    pub(crate) is_named: [bool; 3],
    pub(crate) shows_score: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum Fusion {
    /// Sums 1 / (this constant + rank).
    Ranks(f64),
    /// Sums the scores with these weights.
    Linear([f64; 2]),
}

impl Hybrid {
    /// Parses the arguments after the index's name.
    ///
    /// # Errors
    /// They are not valid.
    pub fn parse(definition: &Arc<Definition>, arguments: &[&[u8]]) -> Result<Self> {
        let mut words = Words(arguments);
        let mut names = [None; 3];
        let mut by_text = vec![required(&mut words, "SEARCH")?, b"ADDSCORES"];
        loop {
            if words.take("SCORER") {
                by_text.extend([b"SCORER", words.value("SCORER")?]);
            } else if words.take(YIELD) {
                names[0] = Some(words.value(YIELD)?);
            } else {
                break;
            }
        }
        let attribute =
            &definition.attributes[attribute_of(definition, required(&mut words, "VSIM")?, "VECTOR")?];
        let Kind::Vector(options) = &attribute.kind else { unreachable!("its type was checked") };
        let by_vector = vector_query(&attribute.name, &mut words, &mut names[1])?;
        let (fusion, window) = combination(&mut words, &mut names[2])?;
        let Rest { steps, shared, shows_score } = Rest::parse(words)?;
        let given: Vec<_> = [&b"__score"[..]].into_iter().chain(names.into_iter().flatten()).collect();
        let result = Request::parse_with(
            definition,
            (CommandId::FtAggregate, &[&steps[..], &shared].concat()),
            &given,
        )?;
        let loads = loads_of(&result);
        let search = |first: &[&[u8]], by: &str, direction: &str| {
            let last =
                ["SORTBY", "2", by, direction, "MAX", &window.to_string(), "DIALECT", "2"].map(Vec::from);
            first.iter().chain(&shared).map(|word| word.to_vec()).chain(loads.clone()).chain(last).collect()
        };
        let searches = [search(&by_text, RANKED_BY[0], "DESC"), search(&[&by_vector], RANKED_BY[1], "ASC")];
        Ok(Self {
            searches,
            result,
            fusion,
            metric: options.metric,
            is_named: names.map(|name| name.is_some()),
            shows_score,
        })
    }
}

/// The value of a keyword that must come next.
fn required<'a>(words: &mut Words<'a>, name: &str) -> Result<&'a [u8]> {
    match words.next() {
        Some(word) if is(word, name) => words.value(name),
        Some(word) => Err(Error::unsupported(&format!("option before {name}"), word)),
        None => Err(Error::invalid(format_args!("FT.HYBRID needs {name}"))),
    }
}

/// Reads `$vector [KNN ... | RANGE ...] [FILTER query] [YIELD_SCORE_AS name]`, and returns it as a query.
fn vector_query<'a>(attribute: &str, words: &mut Words<'a>, name: &mut Option<&'a [u8]>) -> Result<Vec<u8>> {
    let is_plain = |one: char| one.is_alphanumeric() || one == '_';
    let vector = str::from_utf8(words.value("VSIM")?).ok().and_then(|word| word.strip_prefix('$'));
    let vector = vector
        .filter(|name| name.chars().all(is_plain))
        .ok_or(Error::invalid("the vector of VSIM must be a $parameter"))?;
    let attribute: String =
        attribute.chars().flat_map(|one| (!is_plain(one)).then_some('\\').into_iter().chain([one])).collect();
    let is_range = words.take("RANGE");
    let mut options = if is_range || words.take("KNN") { words.counted("KNN or RANGE")? } else { Words(&[]) };
    let mut count = 10;
    let mut radius = None;
    let mut tuning = String::new();
    let mut filter = None;
    while let Some(option) = options.next() {
        match (&*upper(option), is_range) {
            ("K", false) => count = options.integer("K", 1..=RESULTS_MAX)?,
            (key @ "EF_RUNTIME", false) => {
                tuning = format!("; ${key}: {}", options.integer(key, 1..=RESULTS_MAX)?)
            }
            (key @ "RADIUS", true) => radius = Some(factor(key, options.value(key)?)?),
            (key @ "EPSILON", true) => tuning = format!("; ${key}: {}", factor(key, options.value(key)?)?),
            (YIELD, _) => *name = Some(options.value(YIELD)?),
            _ => return Err(Error::unsupported("option of KNN or RANGE", option)),
        }
    }
    loop {
        if filter.is_none() && words.take("FILTER") {
            filter = Some([b"(", words.value("FILTER")?, b")"].concat());
        } else if words.take(YIELD) {
            *name = Some(words.value(YIELD)?);
        } else {
            break;
        }
    }
    let (mut query, clause) = match radius {
        Some(radius) => {
            (filter.unwrap_or_default(), format!(" @{attribute}:[VECTOR_RANGE {radius} ${vector}]"))
        }
        None if is_range => return Err(Error::invalid("RANGE needs RADIUS")),
        None => (filter.unwrap_or(b"*".into()), format!("=>[KNN {count} @{attribute} ${vector}]")),
    };
    query.extend(format!("{clause}=>{{$YIELD_DISTANCE_AS: {}{tuning}}}", RANKED_BY[1]).bytes());
    Ok(query)
}

/// Reads `[COMBINE method count ...]`. Also returns how many rows of each search count.
fn combination<'a>(words: &mut Words<'a>, name: &mut Option<&'a [u8]>) -> Result<(Fusion, u64)> {
    let mut fusion = Fusion::Ranks(60.0);
    let mut window = 20;
    if !words.take("COMBINE") {
        return Ok((fusion, window));
    }
    if words.take("LINEAR") {
        fusion = Fusion::Linear([0.3, 0.7]);
    } else if !words.take("RRF") {
        return Err(Error::unsupported("method of COMBINE", words.value("COMBINE")?));
    }
    let mut options = words.counted("COMBINE")?;
    while let Some(option) = options.next() {
        match (&*upper(option), &mut fusion) {
            (key @ "CONSTANT", Fusion::Ranks(value))
            | (key @ "ALPHA", Fusion::Linear([value, _]))
            | (key @ "BETA", Fusion::Linear([_, value])) => {
                *value = factor(key, options.value(key)?)?;
            }
            ("WINDOW", _) => window = options.integer("WINDOW", 1..=RESULTS_MAX)?,
            (YIELD, _) => *name = Some(options.value(YIELD)?),
            _ => return Err(Error::unsupported("option of COMBINE", option)),
        }
    }
    if words.take(YIELD) {
        *name = Some(words.value(YIELD)?);
    }
    Ok((fusion, window))
}

/// The arguments after `COMBINE`.
struct Rest<'a> {
    /// Those of the last aggregation.
    steps: Vec<&'a [u8]>,
    /// Those of all three.
    shared: Vec<&'a [u8]>,
    shows_score: bool,
}

impl<'a> Rest<'a> {
    fn parse(mut words: Words<'a>) -> Result<Self> {
        let mut steps = Vec::new();
        let mut shared = Vec::new();
        let mut loads = Vec::new();
        let mut limit: Vec<&[u8]> = vec![b"LIMIT", b"0", b"10"];
        while let (before, Some(option)) = (words.0, words.next()) {
            let target = match &*upper(option) {
                name @ "PARAMS" => words.counted(name).map(|_| &mut shared)?,
                name @ "TIMEOUT" => words.value(name).map(|_| &mut shared)?,
                "LIMIT" => {
                    limit.clear();
                    super::limit(&mut words).map(|_| &mut limit)?
                }
                name @ "LOAD" => skip_arguments((name, false), &mut words).map(|()| &mut loads)?,
                name @ ("GROUPBY" | "REDUCE" | "AS" | "APPLY" | "FILTER" | "SORTBY") => {
                    skip_arguments((name, false), &mut words).map(|()| &mut steps)?
                }
                _ => return Err(Error::unsupported("option of FT.HYBRID", option)),
            };
            target.extend_from_slice(&before[..before.len() - words.0.len()]);
        }
        if loads.is_empty() {
            loads = vec![b"LOAD", b"2", b"__key", b"__score"];
        }
        let shows_score = loads.iter().any(|word| bare(word) == b"__score");
        Ok(Self { steps: [vec![&b"*"[..]], loads, steps, limit].concat(), shared, shows_score })
    }
}

/// The steps that load a request's stored columns, in their order.
fn loads_of(request: &Request) -> Vec<Vec<u8>> {
    let names = request.sources.iter().flatten().filter_map(|source| match source {
        Source::Attribute(at) => Some(request.definition.attributes[*at].name.as_bytes()),
        Source::Other(name, _) => Some(name),
        _ => None,
    });
    let load = |(at, name): (usize, &[u8])| {
        ["LOAD".into(), "3".into(), name.into(), "AS".into(), format!("__{at}").into()]
    };
    names
        .enumerate()
        .flat_map(load)
        .chain(["LOAD", "*"].into_iter().filter(|_| request.loads_all).map(Vec::from))
        .collect()
}
