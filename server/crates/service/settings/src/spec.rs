//! A row of the settings table, and reading and writing a value by its row.

use carousel_protocol::size::parse_memory;

use super::Settings;
use super::values::{NOT_AN_INTEGER, NOT_MEMORY, memory, parse_integer, within};

/// One setting.
pub struct SettingSpec {
    /// Its name as a directive, lower case.
    pub name: &'static str,
    /// Value unless set, as written in a file.
    pub default: &'static str,
    /// Unit of the value; empty where it has none.
    pub unit: &'static str,
    /// What values it takes and where they live.
    pub kind: Kind,
    /// `CONFIG SET` may change it.
    pub mutable: bool,
    /// One or two sentences for an operator.
    pub doc: &'static str,
}

/// What values a setting takes, and how to reach them in [`Settings`].
pub enum Kind {
    /// A whole number.
    Integer {
        /// Least value.
        min: u64,
        /// Greatest value.
        max: u64,
        /// Reads it.
        get: fn(&Settings) -> u64,
        /// Stores one within the bounds.
        set: fn(&mut Settings, u64),
    },
    /// A whole number, perhaps negative.
    Signed {
        /// Least value.
        min: i64,
        /// Greatest value.
        max: i64,
        /// Reads it.
        get: fn(&Settings) -> i64,
        /// Stores one within the bounds.
        set: fn(&mut Settings, i64),
    },
    /// A number of bytes, which may be written with `k`, `kb`, `m`, `mb`, `g` or `gb`.
    Memory {
        /// Least value.
        min: u64,
        /// Greatest value.
        max: u64,
        /// Reads it.
        get: fn(&Settings) -> u64,
        /// Stores one within the bounds.
        set: fn(&mut Settings, u64),
    },
    /// `yes` or `no`.
    YesNo {
        /// Reads it.
        get: fn(&Settings) -> bool,
        /// Stores it.
        set: fn(&mut Settings, bool),
    },
    /// One of some words.
    Choice {
        /// The words.
        names: &'static [&'static str],
        /// Reads the index of the word.
        get: fn(&Settings) -> usize,
        /// Stores the word of that index.
        set: fn(&mut Settings, usize),
    },
    /// Any text.
    Text {
        /// Reads it.
        get: fn(&Settings) -> String,
        /// Checks and stores it.
        set: fn(&mut Settings, &str) -> Result<(), String>,
    },
    /// Several words with a form of their own.
    Composite {
        /// Their form.
        form: &'static str,
        /// Reads them.
        get: fn(&Settings) -> String,
        /// Checks and stores them.
        set: fn(&mut Settings, &str) -> Result<(), String>,
    },
    /// One or more words.
    Words {
        /// Reads them.
        get: fn(&Settings) -> &[String],
        /// Checks and stores them.
        set: fn(&mut Settings, Vec<String>) -> Result<(), String>,
    },
}

/// A setting that `CONFIG SET` may change.
pub(super) const fn live(name: &'static str, default: &'static str, kind: Kind) -> SettingSpec {
    SettingSpec { name, default, unit: "", kind, mutable: true, doc: "" }
}

/// A setting that only a restart changes.
pub(super) const fn fixed(name: &'static str, default: &'static str, kind: Kind) -> SettingSpec {
    SettingSpec { mutable: false, ..live(name, default, kind) }
}

impl SettingSpec {
    pub(super) const fn unit(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    pub(super) const fn doc(self, doc: &'static str) -> Self {
        Self { doc, ..self }
    }

    /// The value in force, as `CONFIG GET` shows it.
    pub fn get(&self, settings: &Settings) -> String {
        match &self.kind {
            Kind::Integer { get, .. } | Kind::Memory { get, .. } => get(settings).to_string(),
            Kind::Signed { get, .. } => get(settings).to_string(),
            Kind::Composite { get, .. } => get(settings),
            Kind::YesNo { get, .. } => if get(settings) { "yes" } else { "no" }.into(),
            Kind::Choice { names, get, .. } => names[get(settings)].into(),
            Kind::Text { get, .. } => get(settings),
            Kind::Words { get, .. } => get(settings).join(" "),
        }
    }

    /// Stores a value given as text; the error says what is wrong with it, in Redis' words where Redis has them.
    pub fn set(&self, settings: &mut Settings, text: &str) -> Result<(), String> {
        match &self.kind {
            Kind::Integer { min, max, set, .. } => {
                let value = parse_integer(text).ok_or(NOT_AN_INTEGER)?;
                set(settings, within(value, *min, *max)?);
            }
            Kind::Signed { min, max, set, .. } => {
                let value = parse_integer(text).ok_or(NOT_AN_INTEGER)?;
                let bounds = i128::from(*min)..=i128::from(*max);
                if !bounds.contains(&value) {
                    return Err(format!("argument must be between {min} and {max} inclusive"));
                }
                set(settings, value as i64);
            }
            Kind::Composite { set, .. } => set(settings, text)?,
            Kind::Memory { min, max, set, .. } => {
                let value = parse_memory(text).ok_or(NOT_MEMORY)?;
                set(settings, within(i128::from(value), *min, *max)?);
            }
            Kind::YesNo { set, .. } => match () {
                () if text.eq_ignore_ascii_case("yes") => set(settings, true),
                () if text.eq_ignore_ascii_case("no") => set(settings, false),
                () => return Err("argument must be 'yes' or 'no'".into()),
            },
            Kind::Choice { names, set, .. } => {
                let index =
                    names.iter().position(|name| name.eq_ignore_ascii_case(text)).ok_or_else(|| {
                        format!("argument(s) must be one of the following: {}", names.join(", "))
                    })?;
                set(settings, index);
            }
            Kind::Text { set, .. } => set(settings, text)?,
            Kind::Words { set, .. } => {
                set(settings, text.split_ascii_whitespace().map(String::from).collect())?
            }
        }
        Ok(())
    }

    /// The values it takes, in words.
    pub fn values(&self) -> String {
        match &self.kind {
            Kind::Integer { min, max, .. } if min == max => min.to_string(),
            Kind::Integer { min, max, .. } if *max >= i64::MAX as u64 => format!("{min} or more"),
            Kind::Signed { min, max: i64::MAX, .. } => format!("{min} or more"),
            Kind::Memory { min, max, .. } if *max >= i64::MAX as u64 => format!("{} or more", memory(*min)),
            Kind::Integer { min, max, .. } => format!("{min}-{max}"),
            Kind::Signed { min, max, .. } => format!("{min} to {max}"),
            Kind::Composite { form, .. } => (*form).into(),
            Kind::Memory { min, max, .. } => format!("{}-{}", memory(*min), memory(*max)),
            Kind::YesNo { .. } => "yes, no".into(),
            Kind::Choice { names, .. } => names.join(", "),
            Kind::Text { .. } => "text".into(),
            Kind::Words { .. } => "words".into(),
        }
    }
}
