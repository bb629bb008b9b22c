//! The value of `notify-keyspace-events`.

use std::fmt;
use std::str::FromStr;

/// The letters of the setting, in the order of their bits. The first ten are what `A` stands for.
const LETTERS: &str = "g$lshzxetdnKEm";
const ALL: u16 = (1 << 10) - 1;

/// A class of events, or one of the two kinds of channel. In the order of `LETTERS`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Expired,
    Evicted,
    Stream,
    Module,
    New,
    Keyspace,
    Keyevent,
    Miss,
}

/// Which keyspace events are published, and on which channels.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EventClasses(u16);

impl EventClasses {
    /// Whether any event is published.
    #[inline]
    pub fn is_enabled(self) -> bool {
        let channels = 1 << Class::Keyspace as u16 | 1 << Class::Keyevent as u16;
        self.0 & channels != 0 && self.0 & !channels != 0
    }

    pub(crate) fn has(self, class: Class) -> bool {
        self.0 & 1 << class as u16 != 0
    }
}

impl FromStr for EventClasses {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bits = text.chars().try_fold(0, |bits, letter| match letter {
            'A' => Some(bits | ALL),
            _ => LETTERS.find(letter).map(|bit| bits | 1 << bit),
        });
        bits.map(Self).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (prefix, bits) = if self.0 & ALL == ALL { ("A", self.0 & !ALL) } else { ("", self.0) };
        let letters =
            LETTERS.char_indices().filter(|(bit, _)| bits & 1 << bit != 0).map(|(_, letter)| letter);
        write!(f, "{prefix}{}", letters.collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_is_shown_in_the_order_of_redis() {
        for (given, shown, is_enabled) in [
            ("", "", false),
            ("KEA", "AKE", true),
            ("Elg$", "g$lE", true),
            ("mnA", "Anm", false),
            ("KE", "KE", false),
        ] {
            let classes: EventClasses = given.parse().unwrap();
            assert_eq!((classes.to_string().as_str(), classes.is_enabled()), (shown, is_enabled));
            assert_eq!(shown.parse(), Ok(classes));
        }
        assert!("KEy".parse::<EventClasses>().is_err());
    }
}
