//! Parses a query. From dialect 2 on, words next to each other bind more tightly than `|`.

use std::rc::Rc;

use super::cursor::Cursor;
use super::{Node, Proximity, Query, QueryOptions, above, below};
use crate::definition::{Definition, Flag, Kind};
use crate::error::{Error, Result, shown};
use crate::geo::Circle;
use crate::limits::{NESTING_MAX, QUERY_BYTES_MAX};
use crate::text::{is_in_word, is_letter};
use crate::words::{factor, upper};

/// The characters that mean something between words. Other punctuation is like a space.
const OPERATORS: &str = "()|-~*@\"$%\\{}[]";

pub(super) struct Parser<'a> {
    pub(super) definition: &'a Definition,
    pub(super) options: &'a QueryOptions<'a>,
    pub(super) cursor: Cursor<'a>,
    pub(super) query: Query,
    /// The attributes in which words are looked for.
    pub(super) texts: Rc<[usize]>,
    nesting: usize,
    /// The words that `SLOP` and `INORDER` apply to so far.
    pub(super) close_words: usize,
}

/// `None` for stop words, which are as if they were not there.
pub(super) type Parsed = Result<Option<Node>>;

pub(crate) fn parse(definition: &Definition, text: &[u8], options: &QueryOptions<'_>) -> Result<Query> {
    if text.len() > QUERY_BYTES_MAX {
        return Err(Error::limit(format_args!("a query may have {QUERY_BYTES_MAX} bytes")));
    }
    let text = str::from_utf8(text).map_err(|error| {
        Error::invalid(format_args!("Syntax error at offset {}: expected UTF-8", error.valid_up_to()))
    })?;
    let texts = (0..definition.attributes.len())
        .filter(|at| matches!(definition.attributes[*at].kind, Kind::Text { .. }))
        .filter(|at| options.text_attributes.as_ref().is_none_or(|named| named.contains(at)));
    let cursor = Cursor::new(text, &options.parameters);
    let query = Query::default();
    let mut parser =
        Parser { definition, options, cursor, query, texts: texts.collect(), nesting: 0, close_words: 0 };
    let mut root = parser.union()?.unwrap_or(Node::Any(Vec::new()));
    if options.proximity != Proximity::default() {
        parser.constrain(&mut root, options.proximity)?;
    }
    if parser.cursor.take_both("=>", "[") {
        parser.knn()?;
    }
    match parser.cursor.peek() {
        None => Ok(Query { root, ..parser.query }),
        Some(char) => Err(parser.cursor.error(format_args!("unexpected '{}'", char.escape_debug()))),
    }
}

pub(super) fn joined(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() }
}

impl Parser<'_> {
    fn union(&mut self) -> Parsed {
        if self.is_dialect_one() {
            self.skip_punctuation();
            return if matches!(self.cursor.peek(), None | Some(')')) { Ok(None) } else { self.sequence("") };
        }
        let mut nodes = Vec::from_iter(self.intersection()?);
        while self.cursor.take("|") {
            nodes.extend(self.intersection()?);
        }
        Ok(joined(nodes, Node::Any))
    }

    fn intersection(&mut self) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            self.skip_punctuation();
            match self.cursor.peek() {
                None | Some(')' | '|' | '=') => break,
                Some(_) => nodes.extend(self.unary()?),
            }
        }
        nodes.sort_by_cached_key(Node::cost);
        Ok(joined(nodes, Node::All))
    }

    pub(super) fn skip_punctuation(&mut self) {
        let has_single_quotes = !self.is_dialect_one();
        let is_skipped = |cursor: &Cursor<'_>, char| match char {
            // A hyphen within a word is no negation.
            '-' => cursor.follows_letter(),
            // An apostrophe is no quote.
            '\'' => !has_single_quotes || cursor.follows_letter() || !cursor.rest[1..].contains('\''),
            '=' => !cursor.rest.starts_with("=>"),
            _ => !is_in_word(char) && !OPERATORS.contains(char),
        };
        while self.cursor.rest.starts_with(|char| is_skipped(&self.cursor, char)) {
            self.cursor.next_char();
        }
    }

    pub(super) fn unary(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(self.cursor.error(format_args!("a query may have {NESTING_MAX} levels")));
        }
        let leaves = self.query.leaves.len();
        let vectors = self.query.vectors.len();
        let mut node = if self.cursor.take("-") {
            let negated = self.operand("-~\"")?;
            self.query.leaves[leaves..].iter_mut().for_each(|leaf| leaf.weight = None);
            negated.map(|node| Node::Not(node.into()))
        } else if self.cursor.take("~") {
            // Its words count for the score alone.
            self.operand("~")?.map(|_| Node::Everything)
        } else {
            self.primary()?
        };
        let (factor, proximity) = self.attributes(vectors)?;
        if let (Some(node), Some(proximity)) = (&mut node, proximity) {
            self.constrain(node, proximity)?;
        }
        if factor != 1.0 {
            self.query.leaves[leaves..]
                .iter_mut()
                .flat_map(|leaf| &mut leaf.weight)
                .for_each(|own| *own *= factor);
        }
        self.nesting -= 1;
        Ok(node)
    }

    /// `=>{$name: value; ...}`, which may apply to the vector clause with this number. Returns the weight, and
    /// what `$slop` and `$inorder` ask for.
    pub(super) fn attributes(&mut self, clause: usize) -> Result<(f64, Option<Proximity>)> {
        let mut weight = 1.0;
        let mut proximity = None;
        while self.cursor.take_both("=>", "{") {
            while !self.cursor.take("}") {
                self.cursor.expect("$")?;
                let name = self.cursor.take_while(is_letter);
                self.cursor.expect(":")?;
                let value = self.cursor.value()?;
                if name.eq_ignore_ascii_case("weight") {
                    weight = factor("$weight", &value)?;
                } else if name.eq_ignore_ascii_case("slop") {
                    proximity.get_or_insert(self.options.proximity).set_slop(&value)?;
                } else if name.eq_ignore_ascii_case("inorder") {
                    proximity.get_or_insert(self.options.proximity).is_ordered = match &*upper(&value) {
                        "TRUE" | "1" => true,
                        "FALSE" | "0" => false,
                        _ => return Err(Error::invalid("$inorder must be true or false")),
                    };
                } else if self.query.vectors.len() == clause + 1 {
                    self.vector_option(&name, value)?;
                } else {
                    return Err(Error::unsupported("query attribute", name.as_bytes()));
                }
                self.cursor.take(";");
            }
        }
        Ok((weight, proximity))
    }

    fn primary(&mut self) -> Parsed {
        if self.cursor.take("(") {
            let node = self.union()?;
            return self.cursor.expect(")").map(|()| node);
        }
        if self.cursor.take_both("ismissing", "(") {
            self.cursor.expect("@")?;
            let attribute = self.attribute()?;
            self.require(attribute, Flag::IndexMissing, "ismissing() needs INDEXMISSING")?;
            return self.cursor.expect(")").map(|()| Some(Node::Missing(attribute)));
        }
        match self.cursor.peek() {
            Some('@') => self.cursor.expect("@").and_then(|()| self.condition()),
            Some('"' | '\'') => self.cursor.quoted().and_then(|text| self.phrase(text)),
            Some('%') => self.fuzzy(),
            _ if self.is_dialect_one() && self.is_at_plain_word() => self.words(),
            _ if self.cursor.rest.starts_with("w'") => {
                let language = self.definition.language;
                let (pattern, prefix) = self.wildcard(|text| language.fold(text).into())?;
                Ok(Some(Node::Term(self.leaf(pattern, prefix))))
            }
            _ => self.word(),
        }
    }

    /// The name after an `@`.
    pub(super) fn attribute(&mut self) -> Result<usize> {
        let before = self.cursor.rest;
        let name = self.cursor.take_while(|char| is_letter(char) || char == '.');
        let found = self.definition.attribute(name.as_bytes());
        let problem = match found {
            Some(at) if !self.definition.attributes[at].has(Flag::NoIndex) => return Ok(at),
            Some(_) => "NOINDEX is set on the field",
            None => "Unknown field",
        };
        self.cursor.rest = before;
        Err(self.cursor.error(format_args!("{problem} '{}'", shown(name.as_bytes()))))
    }

    pub(super) fn require(&self, attribute: usize, flag: Flag, what: &str) -> Result<()> {
        let attribute = &self.definition.attributes[attribute];
        if attribute.has(flag) {
            Ok(())
        } else {
            Err(self.cursor.error(format_args!("{what} on {}", attribute.name)))
        }
    }

    /// What follows an `@`.
    fn condition(&mut self) -> Parsed {
        let mut attributes = vec![self.attribute()?];
        while self.cursor.take_here("|") {
            attributes.push(self.attribute()?);
        }
        let first = attributes[0];
        let kind = |at: &usize| &self.definition.attributes[*at].kind;
        match kind(&first) {
            _ if attributes.iter().all(|at| matches!(kind(at), Kind::Text { .. })) => {}
            _ if attributes.len() > 1 => {
                return Err(self.cursor.error("only TEXT fields can be searched together"));
            }
            Kind::Numeric => return self.numbers(first).map(Some),
            Kind::Geo => return self.circle(first).map(Some),
            Kind::Vector(_) => return self.vector_range(first).map(Some),
            _ => return self.tags(first).map(Some),
        }
        self.cursor.expect(":")?;
        attributes.sort_unstable();
        attributes.dedup();
        let outer = std::mem::replace(&mut self.texts, attributes.into());
        let node = if self.is_dialect_one() { self.alternatives() } else { self.unary() };
        self.texts = outer;
        node
    }

    /// `:[min max]`, `:[number]`, or a comparison.
    fn numbers(&mut self, attribute: usize) -> Result<Node> {
        let range = |min, max| Node::range(attribute, min, max);
        if let Some(operator) =
            ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|one| self.cursor.take(one))
        {
            let number = self.cursor.number()?;
            return Ok(match operator {
                "==" => range(number, number),
                "!=" => Node::Not(range(number, number).into()),
                ">=" => range(number, f64::INFINITY),
                "<=" => range(f64::NEG_INFINITY, number),
                ">" => range(above(number), f64::INFINITY),
                _ => range(f64::NEG_INFINITY, below(number)),
            });
        }
        self.cursor.expect(":")?;
        self.cursor.expect("[")?;
        let min = if self.cursor.take("(") { above(self.cursor.number()?) } else { self.cursor.number()? };
        if self.cursor.take("]") {
            return Ok(range(min, min));
        }
        self.cursor.take(",");
        let max = if self.cursor.take("(") { below(self.cursor.number()?) } else { self.cursor.number()? };
        self.cursor.expect("]").map(|()| range(min, max))
    }

    /// `:[longitude latitude radius unit]`
    fn circle(&mut self, attribute: usize) -> Result<Node> {
        self.cursor.expect(":")?;
        self.cursor.expect("[")?;
        let mut value = || self.cursor.value().inspect(|_| _ = self.cursor.take(","));
        let circle = Circle::parse([&value()?, &value()?, &value()?, &value()?])?;
        self.cursor.expect("]").map(|()| Node::Within(attribute, circle))
    }
}
