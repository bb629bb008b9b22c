//! Parses `KNN` and `VECTOR_RANGE`.

use super::parser::Parser;
use super::{Node, VectorClause};
use crate::definition::Kind;
use crate::error::{Error, Result};
use crate::limits::{EF_MAX, RESULTS_MAX};
use crate::text::is_letter;
use crate::words::{factor, integer, is, upper};

impl Parser<'_> {
    /// `KNN k @field $vector [option value ...] ]`, and its attributes.
    pub(super) fn knn(&mut self) -> Result<()> {
        self.cursor.expect("KNN")?;
        let count = integer("the k of KNN", &self.cursor.value()?, 0..=RESULTS_MAX)? as usize;
        self.cursor.expect("@")?;
        let attribute = self.attribute()?;
        let clause = self.vector_clause(attribute, f32::INFINITY)?;
        let name = format!("__{}_score", self.definition.attributes[attribute].name);
        self.query.vectors[clause].name = Some(name.into());
        self.query.knn = Some((count, clause));
        while !self.cursor.take("]") {
            self.cursor.peek();
            let option = self.cursor.take_while(is_letter);
            if option.is_empty() {
                return self.cursor.expect("]");
            }
            let value = self.cursor.value()?;
            self.vector_option(&option, value)?;
        }
        match self.attributes(clause)? {
            (_, None) => Ok(()),
            (_, Some(_)) => Err(self.cursor.error("$slop and $inorder do not apply to KNN")),
        }
    }

    /// `:[VECTOR_RANGE radius $vector]`
    pub(super) fn vector_range(&mut self, attribute: usize) -> Result<Node> {
        [":", "[", "VECTOR_RANGE"].into_iter().try_for_each(|token| self.cursor.expect(token))?;
        let radius = self.cursor.number()? as f32;
        let clause = self.vector_clause(attribute, radius)?;
        self.cursor.expect("]").map(|()| Node::Near(clause))
    }

    fn vector_clause(&mut self, attribute: usize, radius: f32) -> Result<usize> {
        let Kind::Vector(options) = self.definition.attributes[attribute].kind else {
            return Err(self.cursor.error("the field is not a VECTOR"));
        };
        self.cursor.expect("$")?;
        let vector = options.decode(self.cursor.parameter()?).map_err(Error::invalid)?;
        let ef = options.has_graph.then_some(options.ef_runtime);
        let epsilon = options.epsilon;
        self.query.vectors.push(VectorClause { attribute, vector, radius, ef, epsilon, name: None });
        Ok(self.query.vectors.len() - 1)
    }

    /// Applies an option to the last clause.
    pub(super) fn vector_option(&mut self, option: &str, value: Vec<u8>) -> Result<()> {
        let clause = self.query.vectors.last_mut().expect("an option follows its clause");
        match &*upper(option.as_bytes()) {
            "AS" | "YIELD_DISTANCE_AS" => clause.name = Some(value),
            name @ "EF_RUNTIME" => {
                clause.ef = clause.ef.and(Some(integer(name, &value, 1..=EF_MAX)? as usize))
            }
            name @ "EPSILON" => clause.epsilon = factor(name, &value)?,
            "HYBRID_POLICY" if is(&value, "ADHOC_BF") => clause.ef = None,
            // A filter is applied during the walk, which needs no batches.
            "HYBRID_POLICY" if is(&value, "BATCHES") => {}
            name @ "BATCH_SIZE" => _ = integer(name, &value, 1..=u32::MAX.into())?,
            "HYBRID_POLICY" => return Err(Error::unsupported("hybrid policy", &value)),
            _ => return Err(Error::unsupported("option of a vector query", option.as_bytes())),
        }
        Ok(())
    }
}
