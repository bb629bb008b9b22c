//! The precedence of dialect 1. From the tightest: a run of plain words, `|`, `@field:`, intersection, and `-` or `~`.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::parser::{Parsed, Parser, joined};
use super::{Node, Query};

impl Parser<'_> {
    pub(super) fn is_dialect_one(&self) -> bool {
        self.options.dialect == Some(1)
    }

    /// What a `-` or `~` applies to. In dialect 1 it reaches to the end of its group, or to one of `ends`.
    pub(super) fn operand(&mut self, ends: &str) -> Parsed {
        if self.is_dialect_one() { self.sequence(ends) } else { self.unary() }
    }

    /// An intersection of one or more unions.
    pub(super) fn sequence(&mut self, ends: &str) -> Parsed {
        let mut nodes = Vec::from_iter(self.alternatives()?);
        while self.cursor.peek().is_some_and(|char| !")=".contains(char) && !ends.contains(char)) {
            nodes.extend(self.alternatives()?);
        }
        nodes.sort_by_cached_key(Node::cost);
        Ok(joined(nodes, Node::All))
    }

    pub(super) fn alternatives(&mut self) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            self.skip_punctuation();
            nodes.extend(self.unary()?);
            self.skip_punctuation();
            if !self.cursor.take("|") {
                return Ok(joined(nodes, Node::Any));
            }
        }
    }

    /// A run of plain words, which is one operand.
    pub(super) fn words(&mut self) -> Parsed {
        let mut nodes = Vec::new();
        while self.is_at_plain_word() {
            nodes.extend(self.word()?);
            self.skip_punctuation();
        }
        Ok(joined(nodes, Node::All))
    }

    pub(super) fn is_at_plain_word(&mut self) -> bool {
        let before = self.cursor.rest;
        let is_plain = !self.cursor.take_both("ismissing", "(")
            && !self.cursor.word().is_empty()
            && !self.cursor.take_here("*");
        self.cursor.rest = before;
        is_plain
    }
}

impl Query {
    /// Whether two readings of one text differ only in the order and the nesting of equal operators.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.leaves == other.leaves && digest(&self.root, 0) == digest(&other.root, 0)
    }
}

/// A hash of a node under the operator with the number `outer`. Operands are summed, so their order does not count.
fn digest(node: &Node, outer: u64) -> u64 {
    let mix = |hash: u64, operator| xxh3_64_with_seed(&hash.to_le_bytes(), operator);
    let (operator, nodes) = match node {
        Node::All(nodes) => (1, nodes),
        Node::Any(nodes) => (2, nodes),
        Node::Not(node) => return mix(digest(node, 3), 3),
        Node::Term(leaf) => return mix(*leaf as u64, 4),
        Node::Close(node, ..) => return digest(node, outer),
        other => return xxh3_64(format!("{other:?}").as_bytes()),
    };
    let sum = nodes.iter().map(|node| digest(node, operator)).fold(0, u64::wrapping_add);
    if operator == outer { sum } else { mix(sum, operator) }
}
