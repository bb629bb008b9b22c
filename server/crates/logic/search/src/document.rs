//! Reads the attributes of a key.

use carousel_extensions::json::{self, Budget, Node, Path};
use carousel_store::{HashRef, KeyHasher, KeyTable, Scratch, Value as Stored};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::definition::{Attribute, Definition, KeyFilter, Kind, Operand};
use crate::error::Error;
use crate::expression::is_true;
use crate::geo::Point;
use crate::limits::{DOCUMENT_BYTES_MAX, EVALUATION_BYTES_MAX, RESULT_BYTES_MAX};
use crate::quota::Quota;
use crate::value::Value;
use crate::vector::VectorOptions;
use crate::words::number;

/// The values of one attribute of a document.
const VALUES_MAX: usize = 1 << 20;
const TOO_MUCH: &str = "the values are too many or too large";

/// The value of a key that belongs to an index.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    Hash(HashRef<'a>, &'a KeyHasher),
    Json(&'a [u8]),
}

/// What a key has for one attribute. A path may match several values.
pub(crate) enum Field {
    Missing,
    Texts(Vec<Vec<u8>>, Loads),
    Numbers(Vec<f64>, Loads),
    Vector(Box<[f32]>),
}

/// What [`Content::load`] returns for a field.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loads {
    /// Its first value, so an index that has that value can answer in place of the key.
    FirstValue,
    /// Something that is indexed in another form, such as an array or a boolean.
    Other,
}

/// A copy of what an index needs of a key.
pub(crate) struct Document {
    /// By attribute, or why the key cannot be indexed.
    pub(crate) fields: Result<Vec<Field>, String>,
    /// After this Unix time, the key or one of its fields has expired.
    pub(crate) valid_until_ms: Option<u64>,
    /// The estimated time that it has taken to read.
    pub(crate) cost_ns: usize,
}

/// What all paths into one key may take together.
pub(crate) struct Effort {
    budget: Budget,
    steps_max: usize,
}

impl<'a> Content<'a> {
    /// The content and its earliest expiry. `None` if the key is missing, has expired, has another type or fails the
    /// index's `FILTER`.
    pub(crate) fn of(
        definition: &Definition,
        (table, hasher): (KeyTable<'a>, &'a KeyHasher),
        key: &[u8],
        now_ms: u64,
        scratch: &'a mut Scratch,
    ) -> Option<(Self, Option<u64>)> {
        let entry = table.get(hasher.hash(key), key)?;
        let expiry = entry.expire_at_ms();
        let fields = entry.expiring_hash();
        if expiry.is_some_and(|at| at < now_ms) || fields.is_some_and(|hash| hash.is_all_due(now_ms)) {
            return None;
        }
        let found = match entry.open(scratch).value() {
            Stored::Hash(hash) if !definition.is_json => {
                let hash = hash.at(now_ms);
                let indexed = definition.attributes.iter().map(|one| one.identifier.as_bytes());
                let used = indexed.chain(definition.filter.iter().flat_map(|filter| filter.other_fields()));
                let expiries =
                    used.take_while(|_| fields.is_some()).filter_map(|name| hash.expiry(hasher, name)?);
                let all = expiries.chain(fields.and_then(|hash| hash.earliest_ms())).chain(expiry);
                Some((Self::Hash(hash, hasher), all.filter(|at| *at >= now_ms).min()))
            }
            Stored::Extension(value) if definition.is_json && value.kind == json::NAMES.kind => {
                Some((Self::Json(value.bytes), expiry))
            }
            _ => None,
        };
        found.filter(|(content, _)| {
            definition.filter.as_ref().is_none_or(|filter| filter.accepts(definition, key, *content))
        })
    }

    /// A field or the value at a path, as a reply shows it. `as_array` gives all matches of a path as one JSON text.
    pub(crate) fn load(
        self,
        (field, path): (&[u8], Option<&Path>),
        as_array: bool,
        effort: &mut Effort,
    ) -> Result<Value, Error> {
        let (document, path) = match (self, path) {
            (Self::Hash(hash, hasher), _) => {
                return Ok(hash
                    .get(hasher, field)
                    .map_or(Value::Null, |item| Value::Text(item.as_bytes().into())));
            }
            (Self::Json(document), Some(path)) => (document, path),
            (Self::Json(_), None) => return Ok(Value::Null),
        };
        let nodes = effort.matches(document, path).map_err(Error::limit)?;
        let mut text = Vec::new();
        let Some(first) = nodes.first().filter(|first| as_array || first.kind() != json::Kind::Null) else {
            return Ok(Value::Null);
        };
        match (first.string(), first.boolean()) {
            _ if as_array => {
                // Matches can repeat and contain each other. The result's limit refuses what is cut off here.
                for node in &nodes {
                    if text.len() <= RESULT_BYTES_MAX {
                        text.push(if text.is_empty() { b'[' } else { b',' });
                        json::print(*node, &mut text);
                    }
                }
                text.push(b']');
            }
            (Some(string), _) => text.extend_from_slice(string),
            (_, Some(boolean)) => return Ok(boolean.into()),
            _ => json::print(*first, &mut text),
        }
        Ok(Value::Text(text))
    }

    /// All fields of a hash, or the document under the name `$`. Names and values alternate.
    pub(crate) fn load_all(self, as_array: bool) -> Result<Vec<Value>, Error> {
        match self {
            Self::Hash(hash, _) => {
                let items = hash.iter().flat_map(|(name, value)| [name, value]);
                let mut quota = Quota::new(RESULT_BYTES_MAX);
                items
                    .map(|item| {
                        quota
                            .charge(size_of::<Value>() + item.as_bytes().len())
                            .map(|()| Value::Text(item.as_bytes().into()))
                    })
                    .collect()
            }
            Self::Json(document) => {
                let mut text = Vec::from_iter(as_array.then_some(b'['));
                json::print(Node::root(document), &mut text);
                text.extend(as_array.then_some(b']'));
                Ok(vec![Value::Text(b"$".into()), Value::Text(text)])
            }
        }
    }

    fn field(self, attribute: &Attribute, effort: &mut Effort) -> Result<Field, String> {
        match (self, &attribute.path) {
            (Self::Json(document), Some(path)) => {
                json_field(&effort.matches(document, path)?, &attribute.kind)
            }
            (Self::Json(_), None) => Ok(Field::Missing),
            (Self::Hash(hash, hasher), _) => {
                let Some(item) = hash.get(hasher, attribute.identifier.as_bytes()) else {
                    return Ok(Field::Missing);
                };
                Ok(match (&attribute.kind, item.as_bytes()) {
                    (Kind::Text { .. } | Kind::Tag { .. }, text) => {
                        Field::Texts(vec![text.into()], Loads::FirstValue)
                    }
                    (_, []) => Field::Missing,
                    (Kind::Numeric, text) => {
                        Field::Numbers(vec![number(text).ok_or("it is not a number")?], Loads::FirstValue)
                    }
                    (Kind::Geo, text) => Field::Numbers(vec![cell(text)?], Loads::Other),
                    (Kind::Vector(options), bytes) => Field::Vector(options.decode(bytes)?),
                })
            }
        }
    }
}

impl Effort {
    pub(crate) fn new(content: Content<'_>) -> Self {
        let mut budget = Budget::default();
        if let Content::Json(document) = content {
            budget.allow_for(document);
        }
        Self { steps_max: budget.steps(), budget }
    }

    /// The estimated time so far.
    pub(crate) fn ns(&self) -> usize {
        10 * (self.steps_max - self.budget.steps())
    }

    fn matches<'a>(&mut self, document: &'a [u8], path: &Path) -> Result<Vec<Node<'a>>, &'static str> {
        Ok(path.find(document, &mut self.budget).map_err(|_| TOO_MUCH)?.iter().collect())
    }
}

fn json_field(nodes: &[Node<'_>], kind: &Kind) -> Result<Field, String> {
    if nodes.iter().all(|node| node.kind() == json::Kind::Null) {
        return Ok(Field::Missing);
    }
    let values = nodes.iter().flat_map(|node| {
        let is_array = node.kind() == json::Kind::Array;
        is_array.then(|| node.items()).into_iter().flatten().chain((!is_array).then_some(*node))
    });
    let values = values.filter(|node| node.kind() != json::Kind::Null || matches!(kind, Kind::Vector(_)));
    if !matches!(kind, Kind::Vector(_)) && values.clone().nth(VALUES_MAX).is_some() {
        return Err(TOO_MUCH.into());
    }
    let number = |node: Node<'_>| node.number().map(json::Number::as_f64).ok_or("it is not a number");
    let is_scalar = nodes[0].string().is_some() || nodes[0].number().is_some();
    let loads = if is_scalar { Loads::FirstValue } else { Loads::Other };
    Ok(match kind {
        Kind::Numeric => Field::Numbers(values.map(number).collect::<Result<_, _>>()?, loads),
        Kind::Geo => Field::Numbers(
            values.map(|node| cell(node.string().unwrap_or_default())).collect::<Result<_, _>>()?,
            Loads::Other,
        ),
        Kind::Vector(options) => json_vector(options, values.map(number))?,
        Kind::Text { .. } | Kind::Tag { .. } => {
            let mut texts = Vec::new();
            let mut bytes = 0;
            for node in values {
                let mut text = node.string().map(Vec::from).unwrap_or_default();
                match node.kind() {
                    json::Kind::Plain | json::Kind::Escaped => {}
                    json::Kind::Array | json::Kind::Object => return Err("it is not a string".into()),
                    _ => json::print(node, &mut text),
                }
                bytes += text.len();
                texts.push(text);
                if bytes > DOCUMENT_BYTES_MAX {
                    return Err(TOO_MUCH.into());
                }
            }
            Field::Texts(texts, loads)
        }
    })
}

fn cell(text: &[u8]) -> Result<f64, &'static str> {
    Point::parse(text).map(Point::cell).ok_or("it is not a longitude and a latitude")
}

fn json_vector(
    options: &VectorOptions,
    numbers: impl Iterator<Item = Result<f64, &'static str>>,
) -> Result<Field, String> {
    let components = numbers.take(options.dimensions + 1).map(|number| number.map(|number| number as f32));
    match components.collect::<Result<Box<[_]>, _>>()? {
        // Applications store it until they have computed the vector.
        vector if vector.is_empty() => Ok(Field::Missing),
        vector => options.prepare(vector).map(Field::Vector),
    }
}

impl Document {
    pub(crate) fn of(definition: &Definition, (content, valid_until_ms): (Content<'_>, Option<u64>)) -> Self {
        let mut effort = Effort::new(content);
        let mut bytes = 0;
        let field = |attribute: &Attribute| {
            let field = content.field(attribute, &mut effort).and_then(|field| {
                bytes += field.bytes();
                if bytes <= DOCUMENT_BYTES_MAX { Ok(field) } else { Err(TOO_MUCH.into()) }
            });
            field.map_err(|why| format!("cannot index the attribute {}: {why}", attribute.name))
        };
        let fields = definition.attributes.iter().map(field).collect();
        // The numbers of a JSON document are parsed.
        Self { fields, valid_until_ms, cost_ns: effort.ns() + bytes * if definition.is_json { 8 } else { 1 } }
    }
}

impl Field {
    /// About its size.
    fn bytes(&self) -> usize {
        64 + match self {
            Self::Missing => 0,
            Self::Texts(texts, _) => texts.iter().map(|text| 32 + text.len()).sum(),
            Self::Numbers(numbers, _) => 32 * numbers.len(),
            Self::Vector(vector) => 4 * vector.len(),
        }
    }
}

/// A hash of all but the components of vectors, which the index can compare.
pub(crate) fn digest(fields: &[Field]) -> u64 {
    let add = |hash, bytes: &[u8]| xxh3_64_with_seed(bytes, hash);
    let begin = |hash, count: usize, loads: Loads| add(add(hash, &[loads as u8]), &count.to_le_bytes());
    fields.iter().fold(0, |hash, field| match field {
        Field::Missing => add(hash, b"missing"),
        Field::Vector(_) => add(hash, b"vector"),
        Field::Texts(texts, loads) => {
            texts.iter().fold(begin(hash, texts.len(), *loads), |hash, text| add(hash, text))
        }
        Field::Numbers(numbers, loads) => numbers
            .iter()
            .fold(begin(hash, numbers.len(), *loads), |hash, number| add(hash, &number.to_le_bytes())),
    })
}

impl KeyFilter {
    /// A key whose values exceed the limit of an expression is not accepted.
    fn accepts(&self, definition: &Definition, key: &[u8], content: Content<'_>) -> bool {
        let mut effort = Effort::new(content);
        let mut quota = Quota::new(EVALUATION_BYTES_MAX);
        let load = |operand: &Operand| {
            let value = match operand {
                Operand::Key => Value::Text(key.into()),
                Operand::Attribute(at) => {
                    let attribute = &definition.attributes[*at];
                    let place = (attribute.identifier.as_bytes(), attribute.path.as_ref());
                    let value = content.load(place, false, &mut effort)?;
                    value
                        .number()
                        .filter(|_| matches!(attribute.kind, Kind::Numeric))
                        .map_or(value, Value::Number)
                }
                Operand::Field(name) => content.load((name, None), false, &mut effort)?,
            };
            quota.charge(value.bytes()).map(|()| value)
        };
        let row: Result<Vec<_>, Error> = self.operands.iter().map(load).collect();
        row.and_then(|row| self.expression.evaluate(&row, &mut 0)).is_ok_and(|value| is_true(&value))
    }
}
