//! The query language.

mod cursor;
mod dialect_one;
mod parser;
mod proximity;
mod terms;
mod vectors;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

pub(crate) use self::parser::parse;
pub(crate) use self::proximity::Proximity;
use crate::geo::Circle;
use crate::text::Language;

/// A parsed query.
#[derive(Default)]
pub(crate) struct Query {
    pub(crate) root: Node,
    pub(crate) leaves: Vec<Leaf>,
    pub(crate) vectors: Vec<VectorClause>,
    /// The k, and the number of the clause. It applies to what `root` matches.
    pub(crate) knn: Option<(usize, usize)>,
}

/// A condition on a document.
#[derive(Default, Debug)]
pub(crate) enum Node {
    #[default]
    Everything,
    /// It has a term of this leaf.
    Term(usize),
    /// It has the terms of these leaves next to each other.
    Phrase(Vec<usize>),
    /// An attribute has a number in this range.
    Range(usize, RangeInclusive<f64>),
    /// An attribute has a point in this circle.
    Within(usize, Circle),
    /// It meets the condition, and has a leaf of each of these groups close together.
    Close(Box<Node>, Vec<Vec<usize>>, Proximity),
    /// This attribute has no value.
    Missing(usize),
    /// Its vector is within the radius of this clause.
    Near(usize),
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
}

/// A word or a tag, which stands for some terms of some attributes.
#[derive(PartialEq)]
pub(crate) struct Leaf {
    pub(crate) attributes: Rc<[usize]>,
    pub(crate) pattern: Pattern,
    pub(crate) text: Vec<u8>,
    /// Its factor in the score. `None` for a tag, and under a negation.
    pub(crate) weight: Option<f64>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Pattern {
    Exact,
    /// Also the terms with this stem.
    Stem(Vec<u8>),
    Prefix,
    Suffix,
    Infix,
    /// The terms within this Levenshtein distance.
    Fuzzy(usize),
    /// The leaf's text is the part before the first wildcard.
    Wildcard(Vec<Glob>),
}

/// An element of a wildcard pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Glob {
    Char(char),
    /// `?`
    One,
    /// `*`
    Many,
}

/// `KNN` or `VECTOR_RANGE`.
pub(crate) struct VectorClause {
    pub(crate) attribute: usize,
    pub(crate) vector: Box<[f32]>,
    /// Infinite for `KNN`.
    pub(crate) radius: f32,
    /// `None` for an exact answer.
    pub(crate) ef: Option<usize>,
    pub(crate) epsilon: f64,
    /// The name of the distance in results.
    pub(crate) name: Option<Vec<u8>>,
}

/// The options of a command that affect how its query is read.
#[derive(Default)]
pub(crate) struct QueryOptions<'a> {
    pub(crate) parameters: BTreeMap<&'a [u8], &'a [u8]>,
    /// `None` for `VERBATIM`.
    pub(crate) language: Option<Language>,
    pub(crate) keeps_stop_words: bool,
    /// The attributes of `INFIELDS`.
    pub(crate) text_attributes: Option<Vec<usize>>,
    pub(crate) dialect: Option<u8>,
    pub(crate) proximity: Proximity,
}

/// The least number above a bound. NaN if there is none.
pub(crate) fn above(min: f64) -> f64 {
    if min == f64::INFINITY { f64::NAN } else { min.next_up() }
}

/// The greatest number below a bound. NaN if there is none.
pub(crate) fn below(max: f64) -> f64 {
    -above(-max)
}

impl Node {
    pub(crate) fn range(attribute: usize, min: f64, max: f64) -> Self {
        if min <= max { Self::Range(attribute, min..=max) } else { Self::Any(Vec::new()) }
    }

    /// The higher, the better it is to evaluate it on what the other conditions have left.
    pub(crate) fn cost(&self) -> u8 {
        match self {
            Self::Everything | Self::Term(_) | Self::Missing(_) => 0,
            Self::Range(..) => 1,
            Self::Phrase(_) | Self::Within(..) => 2,
            Self::Close(node, ..) => node.cost().max(2),
            Self::Near(_) => 3,
            Self::All(nodes) | Self::Any(nodes) => nodes.iter().map(Self::cost).max().unwrap_or(0),
            Self::Not(node) => node.cost(),
        }
    }
}
