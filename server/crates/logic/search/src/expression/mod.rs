//! The expressions of `APPLY` and `FILTER`.

mod functions;

use self::functions::Function;
use crate::error::{Error, Result};
use crate::limits::{EVALUATION_BYTES_MAX, EXPRESSION_BYTES_MAX, NESTING_MAX};
use crate::text::is_letter;
use crate::value::Value;

/// What the names in an expression stand for.
pub(crate) trait Names {
    /// The place of a property in a row.
    fn column(&mut self, name: &[u8]) -> Result<usize>;
}

/// From the loosest to the tightest. In each, a longer operator stands before one that it begins with.
const OPERATORS: [&[&str]; 6] =
    [&["||"], &["&&"], &["==", "!=", "<=", ">=", "<", ">"], &["+", "-"], &["*", "/", "%"], &["^"]];

pub(crate) enum Expression {
    Literal(Value),
    Column(usize),
    Not(Box<Expression>),
    /// Operators of one precedence, from left to right.
    Chain(Box<Expression>, Vec<(&'static str, Expression)>),
    Call(Function, Vec<Expression>),
}

pub(crate) fn is_true(value: &Value) -> bool {
    match value {
        Value::Number(number) => *number != 0.0 && !number.is_nan(),
        Value::Text(text) => !text.is_empty(),
        Value::List(items) => !items.is_empty(),
        Value::Null => false,
    }
}

impl Expression {
    pub(crate) fn parse(text: &[u8], columns: &mut dyn Names) -> Result<Self> {
        let text =
            str::from_utf8(text).ok().filter(|text| text.len() <= EXPRESSION_BYTES_MAX).ok_or_else(|| {
                Error::invalid(format_args!(
                    "an expression must be UTF-8 of at most {EXPRESSION_BYTES_MAX} bytes"
                ))
            })?;
        let mut parser = Parser { len: text.len(), rest: text, columns, nesting: 0 };
        let expression = parser.chain(0)?;
        if parser.rest.trim_start().is_empty() { Ok(expression) } else { Err(parser.error("an operator")) }
    }

    /// Adds the size of all values on the way to `bytes`. An operation on a missing value has no result.
    pub(crate) fn evaluate(&self, row: &[Value], bytes: &mut usize) -> Result<Value> {
        let value = match self {
            Self::Literal(value) => value.clone(),
            Self::Column(at) => row[*at].clone(),
            Self::Not(inner) => (!is_true(&inner.evaluate(row, bytes)?)).into(),
            Self::Chain(first, rest) => {
                rest.iter().try_fold(first.evaluate(row, bytes)?, |left, (operator, right)| {
                    Ok(apply(operator, &left, &right.evaluate(row, bytes)?))
                })?
            }
            Self::Call(function, arguments) => {
                let values = arguments.iter().map(|argument| argument.evaluate(row, bytes));
                function.call(&values.collect::<Result<Vec<_>>>()?).unwrap_or_default()
            }
        };
        *bytes += value.bytes();
        if *bytes > EVALUATION_BYTES_MAX {
            return Err(Error::limit(format_args!("an expression may use {EVALUATION_BYTES_MAX} bytes")));
        }
        Ok(value)
    }
}

fn apply(operator: &str, left: &Value, right: &Value) -> Value {
    let numbers = || left.number().zip(right.number());
    let order = || match (left, right) {
        (Value::Null, Value::Null) => Some(std::cmp::Ordering::Equal),
        (Value::Null, _) | (_, Value::Null) => None,
        (Value::Number(_), _) | (_, Value::Number(_)) => numbers().and_then(|(a, b)| a.partial_cmp(&b)),
        _ => Some(left.cmp(right)),
    };
    let calculate = |of: fn(f64, f64) -> f64| numbers().map_or(Value::Null, |(a, b)| Value::Number(of(a, b)));
    match operator {
        "||" => (is_true(left) || is_true(right)).into(),
        "&&" => (is_true(left) && is_true(right)).into(),
        "==" => order().is_some_and(|order| order.is_eq()).into(),
        "!=" => order().is_none_or(|order| order.is_ne()).into(),
        "<=" => order().is_some_and(|order| order.is_le()).into(),
        ">=" => order().is_some_and(|order| order.is_ge()).into(),
        "<" => order().is_some_and(|order| order.is_lt()).into(),
        ">" => order().is_some_and(|order| order.is_gt()).into(),
        "+" => calculate(|a, b| a + b),
        "-" => calculate(|a, b| a - b),
        "*" => calculate(|a, b| a * b),
        "/" => calculate(|a, b| a / b),
        "%" => calculate(|a, b| a % b),
        _ => calculate(f64::powf),
    }
}

struct Parser<'a, 'c> {
    len: usize,
    rest: &'a str,
    columns: &'a mut (dyn Names + 'c),
    nesting: usize,
}

impl<'a> Parser<'a, '_> {
    fn error(&self, expected: &str) -> Error {
        let offset = self.len - self.rest.trim_start().len();
        Error::invalid(format_args!("Syntax error at offset {offset} of an expression: expected {expected}"))
    }

    fn take(&mut self, token: &str) -> bool {
        self.rest.trim_start().strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, mut is_wanted: impl FnMut(char) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) =
            self.rest.split_at(self.rest.find(|char| !is_wanted(char)).unwrap_or(self.rest.len()));
        taken
    }

    fn chain(&mut self, level: usize) -> Result<Expression> {
        let Some(operators) = OPERATORS.get(level) else {
            self.nesting += 1;
            let operand =
                if self.nesting > NESTING_MAX { Err(self.error("fewer levels")) } else { self.operand() };
            self.nesting -= 1;
            return operand;
        };
        let first = self.chain(level + 1)?;
        let mut rest = Vec::new();
        while let Some(operator) = operators.iter().find(|operator| self.take(operator)) {
            rest.push((*operator, self.chain(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Expression::Chain(first.into(), rest) })
    }

    fn operand(&mut self) -> Result<Expression> {
        if self.take("!") {
            return Ok(Expression::Not(self.chain(OPERATORS.len())?.into()));
        }
        if let Some(sign) = ["-", "+"].into_iter().find(|sign| self.take(sign)) {
            let zero = Expression::Literal(Value::Number(0.0));
            return Ok(Expression::Chain(zero.into(), vec![(sign, self.chain(OPERATORS.len() - 1)?)]));
        }
        if self.take("(") {
            let inner = self.chain(0)?;
            return if self.take(")") { Ok(inner) } else { Err(self.error("')'")) };
        }
        if self.take("@") {
            let name = self.take_while(|char| is_letter(char) || char == '.' || char == '$');
            return self.columns.column(name.as_bytes()).map(Expression::Column);
        }
        if let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.take(quote)) {
            return self.string(quote);
        }
        self.rest = self.rest.trim_start();
        let before = self.rest;
        let mut last = ' ';
        let is_number = before.starts_with(|char: char| char.is_ascii_digit() || char == '.');
        let word = self.take_while(|char| {
            let is_sign = is_number && "+-".contains(char) && "eE".contains(last);
            last = char;
            is_letter(char) || char == '.' || is_sign
        });
        if !word.is_empty() && self.take("(") {
            return self.call(word);
        }
        let literal =
            if word.eq_ignore_ascii_case("null") { Ok(Value::Null) } else { word.parse().map(Value::Number) };
        literal.map(Expression::Literal).map_err(|_| {
            self.rest = before;
            self.error("a value")
        })
    }

    fn string(&mut self, quote: &str) -> Result<Expression> {
        let mut text = String::new();
        let mut chars = self.rest.chars();
        loop {
            match chars.next() {
                Some('\\') => text.extend(chars.next()),
                Some(char) if quote.starts_with(char) => break,
                Some(char) => text.push(char),
                None => return Err(self.error("the closing quote")),
            }
        }
        self.rest = chars.as_str();
        Ok(Expression::Literal(Value::Text(text.into())))
    }

    fn call(&mut self, name: &str) -> Result<Expression> {
        let mut arguments = Vec::new();
        while !self.take(")") {
            if !arguments.is_empty() && !self.take(",") {
                return Err(self.error("',' or ')'"));
            }
            arguments.push(self.chain(0)?);
        }
        Ok(Expression::Call(Function::named(name, arguments.len())?, arguments))
    }
}
