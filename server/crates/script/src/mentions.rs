//! Guesses from a script's text what it does that other clients may react to.

/// The commands that a text names. A name that a script puts together is missed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Mentions {
    /// One that adds to a list, stream or sorted set.
    pub pushes: bool,
    /// `PUBLISH` or `SPUBLISH`.
    pub publishes: bool,
}

impl Mentions {
    /// Adds those of a text, in any case.
    pub fn with(self, text: &[u8]) -> Self {
        let has =
            |name: &str| text.windows(name.len()).any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        Self {
            pushes: self.pushes || ["lpush", "rpush", "xadd", "zadd"].into_iter().any(has),
            publishes: self.publishes || has("publish"),
        }
    }
}
