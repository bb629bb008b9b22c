//! The value of `latency-tracking-info-percentiles`.

/// Percentages from 0 to 100, in the order given.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Percentiles(pub Vec<f64>);

impl Eq for Percentiles {}

impl Percentiles {
    /// Reads `50 99 99.9`; nothing at all is fine.
    ///
    /// # Errors
    /// What is wrong, in Redis' words.
    pub fn parse(text: &str) -> Result<Self, String> {
        let number = |word: &str| match word.parse::<f64>() {
            Ok(value) if (0.0..=100.0).contains(&value) => Ok(value),
            Ok(value) if !value.is_nan() => {
                Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".into())
            }
            _ => Err("Invalid latency-tracking-info-percentiles parameters".into()),
        };
        text.split_ascii_whitespace().map(number).collect::<Result<_, _>>().map(Self)
    }
}

impl std::fmt::Display for Percentiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let words: Vec<String> = self.0.iter().map(f64::to_string).collect();
        f.write_str(&words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_read_back_as_they_are_written() {
        for text in ["50 99 99.9", "", "0 100"] {
            assert_eq!(Percentiles::parse(text).unwrap().to_string(), text);
        }
        for (text, why) in [
            ("101", "should sit between [0.0,100.0]"),
            ("50 -1", "should sit between [0.0,100.0]"),
            ("x", "Invalid"),
            ("NaN", "Invalid"),
        ] {
            assert!(Percentiles::parse(text).unwrap_err().contains(why), "{text}");
        }
    }
}
