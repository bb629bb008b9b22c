//! Applies `SLOP` and `INORDER` to the intersections of a query.

use super::Node;
use super::parser::Parser;
use crate::definition::Kind;
use crate::error::{Error, Result};
use crate::limits::CLOSE_WORDS_MAX;
use crate::words::integer;

/// How the words of an intersection must stand. The default allows anything.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Proximity {
    /// The most other words between the first and the last.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: bool,
}

impl Proximity {
    /// -1 means any distance.
    pub(crate) fn set_slop(&mut self, text: &[u8]) -> Result<()> {
        self.slop =
            if text == b"-1" { None } else { Some(integer("SLOP", text, 0..=u32::MAX.into())? as usize) };
        Ok(())
    }
}

impl Parser<'_> {
    /// Adds the condition to each intersection of words that has none of its own.
    pub(super) fn constrain(&mut self, node: &mut Node, proximity: Proximity) -> Result<()> {
        let mut groups = if matches!(node, Node::All(_)) { self.groups(node) } else { Vec::new() };
        self.close_words += groups.iter().map(Vec::len).sum::<usize>();
        if self.close_words > CLOSE_WORDS_MAX {
            return Err(Error::limit(format_args!("SLOP and INORDER may apply to {CLOSE_WORDS_MAX} words")));
        }
        if let Node::All(nodes) | Node::Any(nodes) = node {
            nodes.iter_mut().try_for_each(|node| self.constrain(node, proximity))?;
        } else if let Node::Not(node) = node {
            self.constrain(node, proximity)?;
        }
        if groups.len() > 1 {
            // Leaves are numbered in the order of the query, but nodes are sorted by cost.
            groups.sort_unstable();
            *node = Node::Close(std::mem::take(node).into(), groups, proximity);
        }
        Ok(())
    }

    /// The words that every match has, each as the leaves that can stand for it.
    fn groups(&self, node: &Node) -> Vec<Vec<usize>> {
        let is_text = |at: &usize| matches!(self.definition.attributes[*at].kind, Kind::Text { .. });
        match node {
            Node::Term(leaf) if self.query.leaves[*leaf].attributes.iter().any(is_text) => vec![vec![*leaf]],
            Node::Phrase(leaves) => leaves.iter().map(|leaf| vec![*leaf]).collect(),
            Node::All(nodes) => nodes.iter().flat_map(|node| self.groups(node)).collect(),
            Node::Any(nodes) => {
                let each: Vec<_> = nodes.iter().map(|node| self.groups(node).concat()).collect();
                if each.is_empty() || each.iter().any(Vec::is_empty) {
                    Vec::new()
                } else {
                    vec![each.concat()]
                }
            }
            _ => Vec::new(),
        }
    }
}
