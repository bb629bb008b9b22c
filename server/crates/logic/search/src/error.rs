//! Why a command fails.

use serde::{Deserialize, Serialize};

/// Why a command fails.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Error {
    /// The text of the reply.
    Refused(String),
    /// Its time is over.
    Late,
    /// A shard's slots or definitions have changed meanwhile. It should be asked again.
    Retry,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    pub(crate) fn invalid(what: impl std::fmt::Display) -> Self {
        Self::Refused(format!("ERR {what}"))
    }

    pub(crate) fn limit(what: impl std::fmt::Display) -> Self {
        Self::Refused(format!("LIMIT {what}"))
    }

    /// A word that is wrong where it stands, or names an option that Carousel lacks.
    pub(crate) fn unsupported(what: &str, word: &[u8]) -> Self {
        Self::invalid(format_args!("unknown or unsupported {what} '{}'", shown(word)))
    }

    /// The text of the reply.
    pub fn into_text(self) -> String {
        match self {
            Self::Refused(text) => text,
            Self::Late => {
                "TIMEOUT The query did not finish in time. Raise its TIMEOUT, or see in FT.INFO whether the \
                           index is still being built"
                    .into()
            }
            Self::Retry => "TRYAGAIN The index or its slots keep changing".into(),
        }
    }
}

/// A client's word as an error shows it.
pub(crate) fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(128)]).replace(char::is_control, " ")
}
