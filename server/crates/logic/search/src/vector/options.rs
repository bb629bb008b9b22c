//! The options of a `VECTOR` attribute, and the forms of its vectors.

use crate::error::{Error, Result};
use crate::limits::{DIMENSIONS_MAX, EF_MAX};
use crate::words::{Words, factor, is, upper};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// The same, of vectors that are scaled to length 1.
    Cosine,
}

#[derive(Clone, Copy)]
pub(crate) struct VectorOptions {
    pub(crate) has_graph: bool,
    /// Clients send doubles. They are indexed as singles.
    pub(crate) is_double: bool,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
    /// The links of a node on each upper level. It has twice as many on the lowest.
    pub(crate) m: usize,
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
    /// A range query looks this much beyond its radius.
    pub(crate) epsilon: f64,
}

const METRICS: [(Metric, &str); 3] =
    [(Metric::L2, "L2"), (Metric::InnerProduct, "IP"), (Metric::Cosine, "COSINE")];
const M_MAX: u64 = 512;

impl Metric {
    pub(crate) fn name(self) -> &'static str {
        METRICS[self as usize].1
    }
}

impl VectorOptions {
    /// Reads what follows `VECTOR`.
    pub(crate) fn parse(words: &mut Words<'_>) -> Result<Self> {
        let has_graph = match words.value("VECTOR")? {
            algorithm if is(algorithm, "HNSW") || is(algorithm, "FLAT") => is(algorithm, "HNSW"),
            other => return Err(Error::unsupported("vector algorithm", other)),
        };
        let (mut words, mut is_double, mut dimensions, mut metric) =
            (words.counted("VECTOR")?, None, None, None);
        let mut m = 16;
        let mut ef_construction = 200;
        let mut ef_runtime = 100;
        let mut epsilon = 0.01;
        while let Some(option) = words.next() {
            match &*upper(option) {
                "TYPE" => match words.value("TYPE")? {
                    name if is(name, "FLOAT32") || is(name, "FLOAT64") => {
                        is_double = Some(is(name, "FLOAT64"))
                    }
                    other => return Err(Error::unsupported("vector type", other)),
                },
                "DIM" => dimensions = Some(words.integer("DIM", 1..=DIMENSIONS_MAX)? as usize),
                "DISTANCE_METRIC" => {
                    let name = words.value("DISTANCE_METRIC")?;
                    let found = METRICS.iter().find(|(_, known)| is(name, known));
                    metric = Some(found.ok_or_else(|| Error::unsupported("metric", name))?.0);
                }
                // Memory is taken as it is needed, so these hints have no use.
                name @ ("INITIAL_CAP" | "BLOCK_SIZE") => _ = words.integer(name, 0..=u32::MAX.into())?,
                "M" if has_graph => m = words.integer("M", 2..=M_MAX)? as usize,
                name @ "EF_CONSTRUCTION" if has_graph => {
                    ef_construction = words.integer(name, 1..=EF_MAX)? as usize
                }
                name @ "EF_RUNTIME" if has_graph => ef_runtime = words.integer(name, 1..=EF_MAX)? as usize,
                name @ "EPSILON" if has_graph => epsilon = factor(name, words.value(name)?)?,
                _ => return Err(Error::unsupported("vector option", option)),
            }
        }
        let (Some(is_double), Some(dimensions), Some(metric)) = (is_double, dimensions, metric) else {
            return Err(Error::invalid("a VECTOR needs TYPE, DIM and DISTANCE_METRIC"));
        };
        Ok(Self { has_graph, is_double, dimensions, metric, m, ef_construction, ef_runtime, epsilon })
    }

    /// [Prepares](Self::prepare) a vector that is given as little-endian bytes.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Box<[f32]>, String> {
        let expected = self.dimensions * if self.is_double { 8 } else { 4 };
        if bytes.len() != expected {
            return Err(format!("the vector has {} bytes instead of {expected}", bytes.len()));
        }
        self.prepare(match self.is_double {
            true => bytes.as_chunks().0.iter().map(|bytes| f64::from_le_bytes(*bytes) as f32).collect(),
            false => bytes.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes)).collect(),
        })
    }

    /// Checks a vector, and scales it if the metric asks for that.
    pub(crate) fn prepare(&self, mut vector: Box<[f32]>) -> Result<Box<[f32]>, String> {
        if vector.len() != self.dimensions {
            return Err(format!("the vector does not have {} components", self.dimensions));
        }
        let square: f64 = vector.iter().map(|component| f64::from(*component).powi(2)).sum();
        if !square.is_finite() {
            return Err("the vector has a component that is NaN or infinite".into());
        }
        if self.metric == Metric::Cosine && square > 0.0 {
            let scale = square.sqrt().recip();
            vector.iter_mut().for_each(|component| *component = (f64::from(*component) * scale) as f32);
        }
        Ok(vector)
    }
}
