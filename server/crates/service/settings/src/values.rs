//! Parsing and checking the values of settings.

/// What is said of a number that is none, in Redis' words.
pub(super) const NOT_AN_INTEGER: &str = "argument couldn't be parsed into an integer";
/// What is said of a number of bytes that is none, in Redis' words.
pub(super) const NOT_MEMORY: &str = "argument must be a memory value";

pub(super) fn within(value: i128, min: u64, max: u64) -> Result<u64, String> {
    u64::try_from(value)
        .ok()
        .filter(|value| (min..=max).contains(value))
        .ok_or_else(|| format!("argument must be between {min} and {max} inclusive"))
}

/// A decimal number as Redis reads one: no sign but `-`, no spaces, no leading zeros; within 64 bits.
pub(super) fn parse_integer(text: &str) -> Option<i128> {
    let value: i64 = text.parse().ok()?;
    (value.to_string() == text).then_some(i128::from(value))
}

/// As [`carousel_protocol::size::parse_memory`] reads it, in the greatest unit that leaves no rest.
pub(super) fn memory(bytes: u64) -> String {
    let units = [(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb")];
    match units.iter().find(|(size, _)| bytes >= *size && bytes.is_multiple_of(*size)) {
        Some((size, unit)) => format!("{}{unit}", bytes / size),
        None => bytes.to_string(),
    }
}

pub(super) fn not_empty(value: &str) -> Result<(), String> {
    if value.is_empty() { Err("argument must not be empty".into()) } else { Ok(()) }
}

pub(super) fn no_space(value: &str) -> Result<(), String> {
    match value.chars().find(|c| c.is_whitespace() || c.is_control()) {
        Some(_) => Err("argument must not contain spaces".into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::size::parse_memory;

    use super::*;

    #[test]
    fn memory_values_take_units() {
        for (text, value) in
            [("7", Some(7)), ("1k", Some(1000)), ("2KB", Some(2048)), ("3m", Some(3_000_000))]
        {
            assert_eq!(parse_memory(text), value, "{text}");
        }
        for bytes in [0, 1023, 1 << 10, (1 << 20) + 1, 3 << 20, 1 << 30] {
            assert_eq!(parse_memory(&memory(bytes)), Some(bytes));
        }
        assert_eq!(memory(64 << 20), "64mb");
        assert_eq!(parse_memory("1gb"), Some(1 << 30));
        assert_eq!(parse_memory("99999999999gb"), None);
        assert_eq!(parse_memory("-1"), None);
        assert_eq!(parse_memory("mb"), None);
    }
}
