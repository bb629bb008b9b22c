//! Conveniences on top of the stack's operations: checked arguments, fields and error texts.

use super::{Error, Index, Lua, Native, Result, Return, Value};

impl<'a> Lua<'a> {
    /// Lua's error for an argument of the wrong type.
    pub(crate) fn type_error(&self, index: Index, expected: &str) -> Error {
        let got = if index > self.argument_count() { "no value" } else { self.argument(index).type_name() };
        Error::argument(index, format!("{expected} expected, got {got}"))
    }

    /// An argument that is a string or a number, as a string.
    pub(crate) fn optional_bytes(&self, index: Index) -> Option<&'a [u8]> {
        if index <= self.argument_count() {
            self.to_bytes(index);
        }
        if let Value::String(bytes) = self.argument(index) { Some(bytes) } else { None }
    }

    pub(crate) fn bytes_argument(&self, index: Index) -> Result<&'a [u8]> {
        self.optional_bytes(index).ok_or_else(|| self.type_error(index, "string"))
    }

    pub(crate) fn number_argument(&self, index: Index) -> Result<f64> {
        let number = self.to_number(index).filter(|_| index <= self.argument_count());
        number.ok_or_else(|| self.type_error(index, "number"))
    }

    /// A number without its fraction, or `default` for nil.
    pub(crate) fn integer_argument_or(&self, index: Index, default: i64) -> Result<i64> {
        if self.argument(index) == Value::Nil { Ok(default) } else { Ok(self.number_argument(index)? as i64) }
    }

    /// Pushes `table[name]`.
    #[inline]
    pub(crate) fn push_field(&mut self, table: Index, name: &'static str) -> Result<Index> {
        self.push_name(name)?;
        Ok(self.look_up(table))
    }

    /// Sets `table[name]` to a nil, boolean, number, string or null.
    #[inline]
    pub(crate) fn set_value(&mut self, table: Index, name: &'static str, value: Value<'_>) -> Result<()> {
        self.push_name(name)?;
        self.push(value)?;
        self.set_pair(table)
    }

    pub(crate) fn set_natives(&mut self, table: Index, functions: &[(&'static str, Native)]) -> Result<()> {
        for &(name, function) in functions {
            self.push_native(function, 0)?;
            self.set_field(table, name)?;
        }
        Ok(())
    }

    /// Pushes a table with one field.
    pub(crate) fn push_record(&mut self, name: &'static str, value: Value<'_>) -> Result<Index> {
        let table = self.push_table(0)?;
        self.set_value(table, name, value)?;
        Ok(table)
    }

    /// Ends a native function with one result.
    #[inline]
    pub(crate) fn result(&self, value: Value<'_>) -> Result<Return> {
        self.push(value).map(|_| Return::Values(1))
    }

    /// The text of an error that has just occurred.
    pub(crate) fn describe(&self, error: &Error) -> Vec<u8> {
        match error {
            Error::Message(text) | Error::Plain(text) | Error::Argument(_, text) => text.as_bytes().to_vec(),
            Error::Memory => b"not enough memory: the script exceeded the Lua memory limit".to_vec(),
            Error::Killed => b"Script killed by user with SCRIPT KILL...".to_vec(),
            Error::Raised => match self.get(self.top()) {
                Value::Boolean(value) => value.to_string().into_bytes(),
                Value::Table => b"unknown error".to_vec(),
                other => self.to_bytes(self.top()).unwrap_or(other.type_name().as_bytes()).to_vec(),
            },
        }
    }
}
