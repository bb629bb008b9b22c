//! The functions of expressions.

use std::ops::RangeInclusive;

use super::is_true;
use crate::error::{Error, Result};
use crate::geo::Point;
use crate::value::Value;

/// `split` makes no more parts, and keeps the rest in the last.
const PARTS_MAX: usize = 1 << 16;

/// `None` if an argument is missing or of the wrong kind.
#[derive(Clone, Copy)]
pub(crate) struct Function(fn(&[Value]) -> Option<Value>);

const FUNCTIONS: [(&str, RangeInclusive<usize>, Function); 24] = [
    ("exists", 1..=1, Function(|all| Some((!all[0].is_null()).into()))),
    ("case", 3..=3, Function(|all| Some(all[if is_true(&all[0]) { 1 } else { 2 }].clone()))),
    ("to_number", 1..=1, Function(|all| of_number(all, |number| number))),
    ("abs", 1..=1, Function(|all| of_number(all, f64::abs))),
    ("ceil", 1..=1, Function(|all| of_number(all, f64::ceil))),
    ("floor", 1..=1, Function(|all| of_number(all, f64::floor))),
    ("log", 1..=1, Function(|all| of_number(all, f64::ln))),
    ("log2", 1..=1, Function(|all| of_number(all, f64::log2))),
    ("exp", 1..=1, Function(|all| of_number(all, f64::exp))),
    ("sqrt", 1..=1, Function(|all| of_number(all, f64::sqrt))),
    ("minute", 1..=1, Function(|all| of_number(all, |time| time - time.rem_euclid(60.0)))),
    ("hour", 1..=1, Function(|all| of_number(all, |time| time - time.rem_euclid(3600.0)))),
    ("day", 1..=1, Function(|all| of_number(all, |time| time - time.rem_euclid(86_400.0)))),
    // 1 January 1970 was a Thursday.
    (
        "dayofweek",
        1..=1,
        Function(|all| of_number(all, |time| ((time / 86_400.0).floor() + 4.0).rem_euclid(7.0))),
    ),
    ("to_str", 1..=1, Function(|all| Some(Value::Text(all[0].text()?.into())))),
    ("upper", 1..=1, Function(|all| Some(Value::Text(string(&all[0])?.to_uppercase().into())))),
    ("lower", 1..=1, Function(|all| Some(Value::Text(string(&all[0])?.to_lowercase().into())))),
    ("strlen", 1..=1, Function(|all| Some(Value::Number(all[0].text()?.len() as f64)))),
    ("startswith", 2..=2, Function(|all| Some(all[0].text()?.starts_with(&all[1].text()?).into()))),
    (
        "contains",
        2..=2,
        Function(|all| Some(Value::Number(string(&all[0])?.matches(&string(&all[1])?).count() as f64))),
    ),
    ("geodistance", 2..=4, Function(geodistance)),
    ("substr", 3..=3, Function(substring)),
    ("split", 1..=3, Function(split)),
    ("format", 1..=usize::MAX, Function(format)),
];

impl Function {
    pub(super) fn named(name: &str, arguments: usize) -> Result<Self> {
        let found = FUNCTIONS.into_iter().find(|(own, ..)| own.eq_ignore_ascii_case(name));
        match found.ok_or_else(|| Error::unsupported("function", name.as_bytes()))? {
            (_, arity, function) if arity.contains(&arguments) => Ok(function),
            (name, ..) => {
                Err(Error::invalid(format_args!("wrong number of arguments for the function {name}")))
            }
        }
    }

    pub(super) fn call(self, arguments: &[Value]) -> Option<Value> {
        self.0(arguments)
    }
}

fn of_number(all: &[Value], function: fn(f64) -> f64) -> Option<Value> {
    all[0].number().map(function).map(Value::Number)
}

fn string(value: &Value) -> Option<String> {
    Some(String::from_utf8_lossy(&value.text()?).into())
}

/// The metres between two points, to a centimetre. Each is a text or two numbers.
fn geodistance(all: &[Value]) -> Option<Value> {
    let mut rest = all.iter();
    let mut point = || {
        let first = rest.next()?;
        match first.number() {
            Some(longitude) => Point::new(longitude, rest.next()?.number()?),
            None => Point::parse(&first.text()?),
        }
    };
    let distance_m = point()?.distance_m(point()?);
    rest.next().is_none().then(|| Value::Number((distance_m * 100.0).round() / 100.0))
}

/// `substr(text, offset, count)`. A negative offset counts from the end, and a count of -1 reaches it.
fn substring(all: &[Value]) -> Option<Value> {
    let text = all[0].text()?;
    let offset = all[1].number()?;
    let count = all[2].number()?;
    let rest =
        &text[(if offset < 0.0 { offset + text.len() as f64 } else { offset } as usize).min(text.len())..];
    let count = if count < 0.0 { count + 1.0 + rest.len() as f64 } else { count };
    Some(Value::Text(rest[..rest.len().min(count as usize)].into()))
}

/// `split(text, [separators, [characters to strip]])`
fn split(all: &[Value]) -> Option<Value> {
    let set = |at: usize, default: &[u8]| {
        let mut set = [false; 256];
        all.get(at)
            .map_or(Some(default.into()), Value::text)?
            .iter()
            .for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let text = all[0].text()?;
    let is_separator = set(1, b",")?;
    let is_stripped = set(2, b" ")?;
    let stripped = |part: &[u8]| {
        let start = part.iter().position(|one| !is_stripped(one))?;
        let end = part.iter().rposition(|one| !is_stripped(one))?;
        Some(Value::Text(part[start..=end].into()))
    };
    Some(Value::List(text.splitn(PARTS_MAX, is_separator).filter_map(stripped).collect()))
}

/// `format(template, ...)`, with `%s` and `%%`.
fn format(all: &[Value]) -> Option<Value> {
    let template = all[0].text()?;
    let mut arguments = all[1..].iter();
    let mut text = Vec::new();
    let mut bytes = template.iter();
    while let Some(byte) = bytes.next() {
        match if *byte == b'%' { bytes.next()? } else { byte } {
            b's' if *byte == b'%' => {
                text.extend_from_slice(&arguments.next()?.text().unwrap_or(b"(null)".into()))
            }
            other => text.push(*other),
        }
    }
    Some(Value::Text(text))
}
