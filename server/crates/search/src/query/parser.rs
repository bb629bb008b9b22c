//! Parses a query in dialect 2: words next to each other bind more tightly than `|`.

use std::rc::Rc;

use super::cursor::Cursor;
use super::{Leaf, Node, Pattern, Query, QueryOptions, above, below};
use crate::definition::{Definition, Flag, Kind};
use crate::error::{Error, Result, shown};
use crate::limits::{NESTING_MAX, QUERY_BYTES_MAX};
use crate::text::{folded, is_letter, next_word};
use crate::words::factor;

/// The characters that mean something between words. Other punctuation is like a space.
const OPERATORS: &str = "()|-~*@\"$%\\{}[]=";

pub(super) struct Parser<'a> {
    pub(super) definition: &'a Definition,
    options: &'a QueryOptions<'a>,
    pub(super) cursor: Cursor<'a>,
    pub(super) query: Query,
    /// The attributes in which words are looked for.
    texts: Rc<[usize]>,
    nesting: usize,
}

/// `None` for stop words, which are as if they were not there.
type Parsed = Result<Option<Node>>;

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
    let (cursor, query) = (Cursor::new(text, &options.parameters), Query::default());
    let mut parser = Parser { definition, options, cursor, query, texts: texts.collect(), nesting: 0 };
    let root = parser.union()?.unwrap_or(Node::Any(Vec::new()));
    if parser.cursor.take_both("=>", "[") {
        parser.knn()?;
    }
    match parser.cursor.peek() {
        None => Ok(Query { root, ..parser.query }),
        Some(char) => Err(parser.cursor.error(format_args!("unexpected '{}'", char.escape_debug()))),
    }
}

fn joined(mut nodes: Vec<Node>, join: fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(join(nodes)) } else { nodes.pop() }
}

impl Parser<'_> {
    fn union(&mut self) -> Parsed {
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

    fn skip_punctuation(&mut self) {
        let is_skipped = |cursor: &Cursor<'_>, char| match char {
            // A hyphen within a word is no negation.
            '-' => cursor.follows_letter(),
            // An apostrophe is no quote.
            '\'' => cursor.follows_letter() || !cursor.rest[1..].contains('\''),
            _ => !is_letter(char) && !OPERATORS.contains(char),
        };
        while self.cursor.rest.starts_with(|char| is_skipped(&self.cursor, char)) {
            self.cursor.next_char();
        }
    }

    fn unary(&mut self) -> Parsed {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(self.cursor.error(format_args!("a query may have {NESTING_MAX} levels")));
        }
        let (leaves, vectors) = (self.query.leaves.len(), self.query.vectors.len());
        let node = if self.cursor.take("-") {
            let negated = self.unary()?;
            self.query.leaves[leaves..].iter_mut().for_each(|leaf| leaf.weight = None);
            negated.map(|node| Node::Not(node.into()))
        } else if self.cursor.take("~") {
            // Its words count for the score alone.
            self.unary()?.map(|_| Node::Everything)
        } else {
            self.primary()?
        };
        let factor = self.attributes(vectors)?;
        if factor != 1.0 {
            self.query.leaves[leaves..]
                .iter_mut()
                .flat_map(|leaf| &mut leaf.weight)
                .for_each(|own| *own *= factor);
        }
        self.nesting -= 1;
        Ok(node)
    }

    /// `=>{$name: value; ...}`, which may apply to the vector clause with this number. Returns the weight.
    pub(super) fn attributes(&mut self, clause: usize) -> Result<f64> {
        let mut weight = 1.0;
        while self.cursor.take_both("=>", "{") {
            while !self.cursor.take("}") {
                self.cursor.expect("$")?;
                let name = self.cursor.take_while(is_letter);
                self.cursor.expect(":")?;
                let value = self.cursor.value()?;
                if name.eq_ignore_ascii_case("weight") {
                    weight = factor("$weight", &value)?;
                } else if self.query.vectors.len() == clause + 1 {
                    self.vector_option(&name, value)?;
                } else {
                    return Err(Error::unsupported("query attribute", name.as_bytes()));
                }
                self.cursor.take(";");
            }
        }
        Ok(weight)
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
            Some('%') => Err(self.cursor.error("fuzzy matching with % is not supported")),
            _ if self.cursor.rest.starts_with("w'") => Err(self.cursor.error("w'...' is not supported")),
            _ => self.word(),
        }
    }

    /// The name after an `@`.
    pub(super) fn attribute(&mut self) -> Result<usize> {
        let (before, name) =
            (self.cursor.rest, self.cursor.take_while(|char| is_letter(char) || char == '.'));
        let found = self.definition.attribute(name.as_bytes());
        let problem = match found {
            Some(at) if !self.definition.attributes[at].has(Flag::NoIndex) => return Ok(at),
            Some(_) => "NOINDEX is set on the field",
            None => "Unknown field",
        };
        self.cursor.rest = before;
        Err(self.cursor.error(format_args!("{problem} '{}'", shown(name.as_bytes()))))
    }

    fn require(&self, attribute: usize, flag: Flag, what: &str) -> Result<()> {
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
        let (first, kind) = (attributes[0], |at: &usize| &self.definition.attributes[*at].kind);
        match kind(&first) {
            _ if attributes.iter().all(|at| matches!(kind(at), Kind::Text { .. })) => {}
            _ if attributes.len() > 1 => {
                return Err(self.cursor.error("only TEXT fields can be searched together"));
            }
            Kind::Numeric => return self.numbers(first).map(Some),
            Kind::Vector(_) => return self.vector_range(first).map(Some),
            _ => return self.tags(first).map(Some),
        }
        self.cursor.expect(":")?;
        attributes.sort_unstable();
        attributes.dedup();
        let outer = std::mem::replace(&mut self.texts, attributes.into());
        let node = self.unary();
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

    /// `:{tag | ...}`
    fn tags(&mut self, attribute: usize) -> Result<Node> {
        self.cursor.expect(":")?;
        self.cursor.expect("{")?;
        let (attributes, mut nodes) = (Rc::<[usize]>::from([attribute]), Vec::new());
        while nodes.is_empty() || self.cursor.take("|") {
            let is_suffix = self.cursor.take("*");
            let text = match self.cursor.peek() {
                Some('$') => self.cursor.value()?,
                Some('"' | '\'') => {
                    let inside = self.cursor.quoted()?;
                    Cursor::new(inside, &self.options.parameters).take_while(|_| true).into()
                }
                None | Some('|' | '}') => return Err(self.cursor.error("expected a tag")),
                _ if self.cursor.rest.starts_with("w'") => {
                    return Err(self.cursor.error("w'...' is not supported"));
                }
                _ => self.cursor.take_while(|char| !"|{}*".contains(char)).into(),
            };
            let pattern = affix(is_suffix, self.cursor.take_here("*")).unwrap_or(Pattern::Exact);
            let text = if pattern == Pattern::Exact { text.trim_ascii() } else { &text };
            if text.is_empty() {
                self.require(attribute, Flag::IndexEmpty, "an empty tag needs INDEXEMPTY")?;
            }
            let text = self.definition.attributes[attribute].tag(text);
            nodes.push(Node::Term(self.query.leaves.len()));
            self.query.leaves.push(Leaf { attributes: attributes.clone(), pattern, text, weight: None });
        }
        self.cursor.expect("}").map(|()| Node::Any(nodes))
    }

    /// A word, a prefix, a suffix, a parameter, or `*` alone.
    fn word(&mut self) -> Parsed {
        let is_suffix = self.cursor.take("*");
        let text = match self.cursor.take_here("$") {
            true => self.cursor.parameter()?.into(),
            false => self.cursor.take_while(is_letter).into_bytes(),
        };
        if text.is_empty() {
            return if is_suffix {
                Ok(Some(Node::Everything))
            } else {
                Err(self.cursor.error("expected a word"))
            };
        }
        if let Some(pattern) = affix(is_suffix, self.cursor.take_here("*")) {
            return Ok(Some(Node::Term(self.leaf(pattern, folded(&text)))));
        }
        let text = folded(&text);
        let pattern =
            self.options.language.map_or(Pattern::Exact, |language| Pattern::Stem(language.stem(&text)));
        Ok((!self.is_stop_word(&text)).then(|| Node::Term(self.leaf(pattern, text))))
    }

    fn phrase(&mut self, mut text: &str) -> Parsed {
        if text.is_empty() {
            if !self.texts.iter().any(|at| self.definition.attributes[*at].has(Flag::IndexEmpty)) {
                return Err(self.cursor.error("an empty text needs INDEXEMPTY"));
            }
            return Ok(Some(Node::Term(self.leaf(Pattern::Exact, Vec::new()))));
        }
        let (mut leaves, mut word) = (Vec::new(), String::new());
        while next_word(&mut text, &mut word) {
            if !self.is_stop_word(word.as_bytes()) {
                leaves.push(self.leaf(Pattern::Exact, word.clone().into()));
            }
        }
        Ok(match leaves[..] {
            [] => None,
            [leaf] => Some(Node::Term(leaf)),
            _ => Some(Node::Phrase(leaves)),
        })
    }

    fn is_stop_word(&self, word: &[u8]) -> bool {
        !self.options.keeps_stop_words && self.definition.stop_words.contains(word)
    }

    fn leaf(&mut self, pattern: Pattern, text: Vec<u8>) -> usize {
        self.query.leaves.push(Leaf { attributes: self.texts.clone(), pattern, text, weight: Some(1.0) });
        self.query.leaves.len() - 1
    }
}

/// The pattern of a word with a `*` before it or after it.
fn affix(has_before: bool, has_after: bool) -> Option<Pattern> {
    match (has_before, has_after) {
        (true, true) => Some(Pattern::Infix),
        (true, false) => Some(Pattern::Suffix),
        (false, true) => Some(Pattern::Prefix),
        (false, false) => None,
    }
}
