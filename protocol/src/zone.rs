//! When two names stand for the same failure zone.

/// What an editor, a word processor or a template may leave around a name.
const QUOTES: [char; 13] = ['"', '\'', '`', '‘', '’', '‚', '“', '”', '„', '«', '»', '‹', '›'];

/// The form in which the names of zones are compared: in lower case, and without quotes around them.
pub fn canonical_zone(name: &str) -> String {
    name.trim_matches(QUOTES).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_differ_only_in_case_or_quotes_are_one_zone() {
        for name in ["eu-west-1a", "EU-West-1a", "“eu-west-1a”", "„Eu-west-1a“", "'eu-west-1a'"] {
            assert_eq!(canonical_zone(name), "eu-west-1a");
        }
        assert_eq!(canonical_zone("o'Hare"), "o'hare");
        assert_eq!(canonical_zone("“”"), "");
    }
}
