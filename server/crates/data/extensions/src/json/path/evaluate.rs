//! Finds the values that a path matches, within a budget.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::parser::{PATTERN_BYTES_MAX, compile, states_of};
use super::{Operand, Path, Pattern, Query, Segment, Selector, Test};
use crate::Error;
use crate::json::node::{Kind, Node, Number};

/// What the paths of one command may cost besides their documents' shares: a fraction of a second, and 16 MiB.
const STEPS: usize = 1 << 25;
const MATCHES: usize = 1 << 22;
const STEPS_PER_BYTE: usize = 8;
/// The most that documents add to a budget.
const BYTES_MAX: usize = 128 << 20;
/// Comparing or matching so many bytes is one step.
const BYTES_PER_STEP: usize = 8;
const TOO_MUCH: Error = Error::of("LIMIT the JSON path has too many matches, or takes too many steps");

/// The work that is left to a command.
pub struct Budget {
    steps: usize,
    matches: usize,
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { steps: STEPS, matches: MATCHES, bytes: BYTES_MAX }
    }
}

impl Budget {
    /// Adds a document's share.
    pub fn allow_for(&mut self, document: &[u8]) {
        let bytes = document.len().min(self.bytes);
        (self.steps, self.matches, self.bytes) =
            (self.steps + STEPS_PER_BYTE * bytes, self.matches + bytes, self.bytes - bytes);
    }

    /// The steps that are left. One takes some nanoseconds.
    pub fn steps(&self) -> usize {
        self.steps
    }

    #[inline]
    pub(in crate::json) fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps.checked_sub(steps).map(|left| self.steps = left).ok_or(TOO_MUCH)
    }
}

/// The values that a path has matched, in its order. One may come several times.
pub struct Matches<'a> {
    root: Node<'a>,
    offsets: Vec<u32>,
}

impl<'a> Matches<'a> {
    /// The values.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Node<'a>> + DoubleEndedIterator {
        self.offsets.iter().map(|at| self.root.other(*at as usize))
    }
}

impl Path {
    /// Evaluates it on a valid document.
    ///
    /// # Errors
    /// The budget is used up.
    pub fn find<'a>(&self, document: &'a [u8], budget: &mut Budget) -> Result<Matches<'a>, Error> {
        let root = Node::root(document);
        let offsets = Search { root, budget }.segments(root, &self.segments)?;
        budget.matches -= offsets.len().min(budget.matches);
        Ok(Matches { root, offsets })
    }
}

struct Search<'a, 'b> {
    root: Node<'a>,
    budget: &'b mut Budget,
}

impl<'a> Search<'a, '_> {
    fn segments(&mut self, start: Node<'a>, segments: &[Segment]) -> Result<Vec<u32>, Error> {
        let mut found = vec![start.at as u32];
        let mut next = Vec::new();
        self.budget.spend(4 + segments.len())?;
        for segment in segments {
            found
                .drain(..)
                .try_for_each(|at| self.segment(self.root.other(at as usize), segment, &mut next))?;
            std::mem::swap(&mut found, &mut next);
        }
        Ok(found)
    }

    fn segment(&mut self, node: Node<'a>, segment: &Segment, out: &mut Vec<u32>) -> Result<(), Error> {
        if !node.is_container() {
            return self.budget.spend(1);
        }
        for selector in &segment.selectors {
            let steps = self.select(node, selector, out)?;
            self.budget.spend(1 + steps)?;
            if out.len() > self.budget.matches {
                return Err(TOO_MUCH);
            }
        }
        node.items().take_while(|_| segment.descends).try_for_each(|item| self.segment(item, segment, out))
    }

    /// Returns the number of children that it has passed.
    fn select(&mut self, node: Node<'a>, selector: &Selector, out: &mut Vec<u32>) -> Result<usize, Error> {
        let count = node.count();
        let offsets = node.children().map(|(_, child)| child.at as u32);
        let from_start = |index: i64| if index < 0 { index + count as i64 } else { index };
        match (selector, node.kind()) {
            (Selector::Name(wanted), Kind::Object) => {
                let is_wanted = |name: Node<'_>| name.body().last() == wanted.last() && name.body() == wanted;
                let found = node.children().enumerate().find(|(_, (name, _))| name.is_some_and(is_wanted));
                out.extend(found.map(|(_, (_, child))| child.at as u32));
                return Ok(found.map_or(count, |(index, _)| index));
            }
            (Selector::Index(index), Kind::Array) => {
                let index = usize::try_from(from_start(*index)).ok().filter(|index| *index < count);
                out.extend(index.and_then(|index| node.items().nth(index)).map(|child| child.at as u32));
                return Ok(index.unwrap_or(0));
            }
            (Selector::Slice { start, end, step: step @ 1.. }, Kind::Array) => {
                let bound = |index: &Option<i64>, default| {
                    index.map_or(default, |index| from_start(index).max(0) as usize)
                };
                out.extend(offsets.take(bound(end, count)).skip(bound(start, 0)).step_by(*step as usize));
            }
            (Selector::Slice { start, end, step: step @ ..=-1 }, Kind::Array) => {
                let after = |index: i64| from_start(index).saturating_add(1).max(0) as usize;
                let within: Vec<_> =
                    offsets.take(start.map_or(count, after)).skip(end.map_or(0, after)).collect();
                out.extend(within.into_iter().rev().step_by(step.unsigned_abs() as usize));
            }
            (Selector::All, _) => out.extend(offsets),
            (Selector::Filter(test), _) => {
                for (_, child) in node.children() {
                    out.extend(self.test(child, test)?.then_some(child.at as u32));
                }
            }
            _ => return Ok(0),
        }
        Ok(count)
    }

    fn test(&mut self, node: Node<'a>, test: &Test) -> Result<bool, Error> {
        self.budget.spend(1)?;
        Ok(match test {
            Test::Any(tests) | Test::All(tests) => {
                let decides = matches!(test, Test::Any(_));
                for test in tests {
                    if self.test(node, test)? == decides {
                        return Ok(decides);
                    }
                }
                !decides
            }
            Test::Not(test) => !self.test(node, test)?,
            Test::Exists(query) => !self.query(node, query)?.is_empty(),
            Test::Compare(left, right, passes) => {
                let (left, right) = (self.operand(node, left)?, self.operand(node, right)?);
                let size = |value: &Option<Cow<'_, [u8]>>| value.as_deref().map_or(0, <[u8]>::len);
                self.budget.spend(size(&left).min(size(&right)))?;
                let order = compare(left.as_deref().map(Node::root), right.as_deref().map(Node::root));
                order.is_some_and(|order| passes[(order as i8 + 1) as usize])
            }
            Test::Matches(text, pattern, is_whole) => {
                let (text, compiled) = (self.operand(node, text)?, &mut None);
                let Some(text) = text.as_deref().and_then(|value| Node::root(value).string()) else {
                    return Ok(false);
                };
                let regex = match pattern {
                    Pattern::Fixed(regex) => regex,
                    Pattern::Found(pattern) => {
                        let pattern = self.operand(node, pattern)?.unwrap_or(Cow::Borrowed(&[0]));
                        self.budget.spend(PATTERN_BYTES_MAX / 8 + pattern.len())?;
                        *compiled =
                            Node::root(&pattern).string().and_then(|pattern| compile(pattern, *is_whole));
                        &*compiled
                    }
                };
                let Some(regex) = regex else { return Ok(false) };
                let steps = states_of(regex.as_str()).div_ceil(2);
                self.budget.spend(regex.as_str().len() + text.len() * steps)?;
                str::from_utf8(text).is_ok_and(|text| regex.is_match(text))
            }
        })
    }

    fn query(&mut self, node: Node<'a>, query: &Query) -> Result<Vec<u32>, Error> {
        self.segments(if query.is_absolute { self.root } else { node }, &query.segments)
    }

    /// A value in the stored form, if there is one.
    fn operand<'v>(&mut self, node: Node<'a>, operand: &'v Operand) -> Result<Option<Cow<'v, [u8]>>, Error>
    where
        'a: 'v,
    {
        let count = match operand {
            Operand::Literal(value) => return Ok(Some(value.into())),
            Operand::Value(query) => {
                return Ok(if let [at] = self.query(node, query)?[..] {
                    Some(node.other(at as usize).bytes().into())
                } else {
                    None
                });
            }
            Operand::Count(query) => self.query(node, query)?.len(),
            Operand::Length(operand) => match self.operand(node, operand)?.as_deref().map(Node::root) {
                Some(value) if value.is_container() => value.count(),
                value => {
                    let Some(text) = value.and_then(Node::string) else { return Ok(None) };
                    self.budget.spend(text.len() / BYTES_PER_STEP)?;
                    text.iter().filter(|byte| **byte & 0xC0 != 0x80).count()
                }
            },
        };
        let mut value = Vec::new();
        Ok(Number::Integer(count as i128).put(&mut value).map(|()| value.into()))
    }
}

/// Only numbers and strings have an order. Two missing values are equal.
fn compare(left: Option<Node<'_>>, right: Option<Node<'_>>) -> Option<Ordering> {
    let (Some(left), Some(right)) = (left, right) else {
        return (left.is_none() && right.is_none()).then_some(Ordering::Equal);
    };
    match (left.number().zip(right.number()), left.string().zip(right.string())) {
        (Some((left, right)), _) => left.compare(right),
        (_, Some((left, right))) => Some(left.cmp(right)),
        _ => left.equals(right, false).then_some(Ordering::Equal),
    }
}
