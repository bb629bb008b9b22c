//! Which arguments of a request are keys.

use std::iter::{Chain, StepBy};
use std::ops::Range;

use crate::resp::number::parse_i64;

/// Which arguments are keys: every `step`th one from `first` to `last`, and as many as another argument counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keys {
    /// Index of the first key in the arguments, the command name being 0; 0 where no key has a fixed position.
    pub first: i8,
    /// Index of the last one; negative counts from the end, -1 being the last argument.
    pub last: i8,
    /// Distance of two keys.
    pub step: u8,
    /// Index of an argument that says how many keys follow it, as in `ZUNION 2 a b`; 0 where there is none. If the first
    /// of those is [`Self::first`], there are no others, and they are [`Self::step`] apart.
    pub count_at: u8,
    /// An option that names keys.
    pub option: KeyOption,
}

/// An option that names keys, wherever it stands among the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyOption {
    /// There is none.
    None,
    /// `STORE`, with one key behind it: `SORT list ALPHA STORE sorted`. GEORADIUS also has `STOREDIST`.
    Store,
    /// `KEYS`, with all keys behind it, instead of the one that has a place: `MIGRATE host port "" 0 1000 KEYS a b`.
    /// Where no key has a place, the word is `STREAMS` and an id follows for each key: `XREAD STREAMS a b 0 0`.
    Keys,
}

impl Keys {
    /// Whether what follows each key is there as well: `MSET key value key` lacks a value.
    pub(super) const fn groups_are_whole(self, argc: usize) -> bool {
        (argc - self.first as usize).is_multiple_of(self.step as usize)
    }

    /// No keys.
    pub const NONE: Self = Self { first: 0, last: 0, step: 0, count_at: 0, option: KeyOption::None };
    /// The first argument after the name.
    pub const FIRST: Self = Self { first: 1, last: 1, step: 1, count_at: 0, option: KeyOption::None };
    /// The second argument after the name, as in `OBJECT ENCODING key`.
    pub const SECOND: Self = Self { first: 2, last: 2, step: 1, count_at: 0, option: KeyOption::None };
    /// All arguments after the name but the first: `BITOP AND destination key`.
    pub const ALL_FROM_SECOND: Self =
        Self { first: 2, last: -1, step: 1, count_at: 0, option: KeyOption::None };
    /// All arguments after the name.
    pub const ALL: Self = Self { first: 1, last: -1, step: 1, count_at: 0, option: KeyOption::None };
    /// Every other argument: `MSET key value key value`.
    pub const PAIRS: Self = Self { first: 1, last: -1, step: 2, count_at: 0, option: KeyOption::None };
    /// All arguments after the name but the last: `BLPOP key key timeout`.
    pub const ALL_BUT_LAST: Self = Self { first: 1, last: -2, step: 1, count_at: 0, option: KeyOption::None };
    /// The first two arguments after the name: `LMOVE source destination`.
    pub const FIRST_TWO: Self = Self { first: 1, last: 2, step: 1, count_at: 0, option: KeyOption::None };
    /// A destination, then a count and so many keys: `ZUNIONSTORE destination 2 a b`.
    pub const FIRST_AND_COUNTED: Self =
        Self { first: 1, last: 1, step: 1, count_at: 2, option: KeyOption::None };

    /// The first argument after the name, and the key that the option `STORE` names.
    pub const FIRST_AND_STORED: Self =
        Self { first: 1, last: 1, step: 1, count_at: 0, option: KeyOption::Store };

    /// The third argument after the name, or those that the option `KEYS` names.
    pub const THIRD_OR_LISTED: Self =
        Self { first: 3, last: 3, step: 1, count_at: 0, option: KeyOption::Keys };

    /// The first half of the arguments after `STREAMS`.
    pub const STREAMS: Self = Self { first: 0, last: 0, step: 0, count_at: 0, option: KeyOption::Keys };

    /// A count, then that many keys with a value each: `MSETEX 2 a 1 b 2`.
    pub const COUNTED_PAIRS: Self = Self { step: 2, ..Self::counted(1) };

    /// As many as the argument of that index says, which stands before them.
    pub const fn counted(count_at: u8) -> Self {
        Self {
            first: count_at as i8 + 1,
            last: count_at as i8 + 1,
            step: 1,
            count_at,
            option: KeyOption::None,
        }
    }

    /// Whether every key is counted by an argument.
    #[inline]
    pub const fn are_all_counted(self) -> bool {
        self.count_at > 0 && self.first == self.count_at as i8 + 1
    }

    /// Whether there is exactly one in every request.
    #[inline]
    pub const fn is_one(self) -> bool {
        self.first == self.last && !self.are_movable()
    }

    /// Whether it takes a look into the arguments to know all keys.
    #[inline]
    pub const fn are_movable(self) -> bool {
        self.count_at > 0 || !matches!(self.option, KeyOption::None)
    }

    /// The indices of the keys in a request of `argc` arguments, of which `argument` gives those that tell.
    #[inline]
    pub fn indices<'a>(
        self,
        argc: usize,
        argument: impl Fn(usize) -> &'a [u8],
    ) -> Chain<StepBy<Range<usize>>, Range<usize>> {
        if self.are_all_counted() {
            return self.counted_indices(argc, argument).step_by(self.step.max(1).into()).chain(0..0);
        }
        let mut of_place = self;
        let others = match self.option {
            _ if self.count_at > 0 => self.counted_indices(argc, argument),
            KeyOption::None => 0..0,
            KeyOption::Store => stored_key(argc, argument).map_or(0..0, |index| index..index + 1),
            KeyOption::Keys if self.first == 0 => stream_keys(argc, argument),
            KeyOption::Keys => match listed_keys(argc, argument) {
                Some(listed) => {
                    of_place = Self::NONE;
                    listed
                }
                None => 0..0,
            },
        };
        of_place.indices_of_place(argc).chain(others)
    }

    /// Those that an argument counts. A count of more than there are is a mistake, which the handler finds: nothing there is
    /// known to be a key.
    #[inline]
    fn counted_indices<'a>(self, argc: usize, argument: impl Fn(usize) -> &'a [u8]) -> Range<usize> {
        let count_at = usize::from(self.count_at);
        let count = (count_at < argc).then(|| parse_i64(argument(count_at))).flatten();
        let count = count.and_then(|count| usize::try_from(count).ok());
        let count = count.and_then(|count| count.checked_mul(self.step.into()));
        let count = count.filter(|count| *count < argc - count_at).unwrap_or(0);
        count_at + 1..count_at + 1 + count
    }

    /// Whether the argument that says which keys there are, a count or an option, names any.
    pub fn are_as_told<'a>(self, argc: usize, argument: impl Fn(usize) -> &'a [u8]) -> bool {
        match self.option {
            _ if self.count_at > 0 => !self.counted_indices(argc, argument).is_empty(),
            KeyOption::None | KeyOption::Store => true,
            KeyOption::Keys if self.first == 0 => !stream_keys(argc, argument).is_empty(),
            KeyOption::Keys => listed_keys(argc, argument).is_none_or(|listed| !listed.is_empty()),
        }
    }

    #[inline]
    fn indices_of_place(self, argc: usize) -> StepBy<Range<usize>> {
        let last = if self.last < 0 { argc as isize + self.last as isize } else { self.last as isize };
        let end = if self.first > 0 { (last + 1).clamp(0, argc as isize) as usize } else { 0 };
        (self.first.max(0) as usize..end).step_by(self.step.max(1) as usize)
    }
}

/// The index of the key behind the last `STORE` or `STOREDIST` among the options of SORT or of a GEORADIUS command.
fn stored_key<'a>(argc: usize, argument: impl Fn(usize) -> &'a [u8]) -> Option<usize> {
    const SORT: &[(&str, usize)] = &[("LIMIT", 2), ("GET", 1), ("BY", 1), ("STORE", 1)];
    const GEO: &[(&str, usize)] = &[("COUNT", 1), ("STORE", 1), ("STOREDIST", 1)];
    let is_geo = argc > 0 && argument(0).get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"GEO"));
    // Argument 5 of GEORADIUS is still its unit, which is no option's name.
    let (mut at, options) = if is_geo { (5, GEO) } else { (2, SORT) };
    let mut found = None;
    while at < argc {
        let option = options.iter().find(|(name, _)| argument(at).eq_ignore_ascii_case(name.as_bytes()));
        if option.is_some_and(|(name, _)| name.starts_with("STORE")) && at + 1 < argc {
            found = Some(at + 1);
        }
        at += 1 + option.map_or(0, |(_, arguments)| *arguments);
    }
    found
}

/// The indices of the keys of XREAD and XREADGROUP. Empty where `STREAMS` is missing or a key lacks its id, which the handler
/// refuses.
fn stream_keys<'a>(argc: usize, argument: impl Fn(usize) -> &'a [u8]) -> Range<usize> {
    const ARGUMENTS: [(&[u8], usize); 4] = [(b"GROUP", 2), (b"CLAIM", 1), (b"COUNT", 1), (b"BLOCK", 1)];
    let mut at = 1;
    while at < argc {
        let option = argument(at);
        if option.eq_ignore_ascii_case(b"STREAMS") {
            let rest = argc - at - 1;
            return if rest.is_multiple_of(2) { at + 1..at + 1 + rest / 2 } else { 0..0 };
        }
        let taken = ARGUMENTS.iter().find(|(name, _)| option.eq_ignore_ascii_case(name));
        at += 1 + taken.map_or(0, |(_, arguments)| *arguments);
    }
    0..0
}

/// The indices behind `KEYS` among the options of MIGRATE; `None` without it. Where a key has been named before, which the
/// handler refuses, there are none.
fn listed_keys<'a>(argc: usize, argument: impl Fn(usize) -> &'a [u8]) -> Option<Range<usize>> {
    const ARGUMENTS: [(&[u8], usize); 2] = [(b"AUTH", 1), (b"AUTH2", 2)];
    let mut at = 6;
    while at < argc {
        let option = argument(at);
        if option.eq_ignore_ascii_case(b"KEYS") {
            return Some(if argument(3).is_empty() { at + 1..argc } else { 0..0 });
        }
        let taken = ARGUMENTS.iter().find(|(name, _)| option.eq_ignore_ascii_case(name));
        at += 1 + taken.map_or(0, |(_, arguments)| *arguments);
    }
    None
}
