//! What the versions of Redis and Valkey can hold, for `export` and `bridge`.

use std::fmt;

use carousel_client::Reply;
use carousel_store::{HashRef, Value, rdb};
use clap::ValueEnum;

use crate::connect::wire::info_field;
use crate::data::loader::Refusal;

/// The default of `databases` in Redis and Valkey.
pub const DATABASES_DEFAULT: u16 = 16;

/// A product, from the version on that has brought a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Flavour {
    #[value(name = "redis-7.0")]
    Redis70,
    #[value(name = "redis-7.2")]
    Redis72,
    #[value(name = "redis-7.4")]
    Redis74,
    #[value(name = "redis-8")]
    Redis8,
    #[value(name = "valkey-8")]
    Valkey8,
    #[value(name = "valkey-9")]
    Valkey9,
}

/// A module of Redis or Valkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Module {
    Json,
    Search,
}

/// What the server that gets the data can hold.
#[derive(Clone, Copy, Debug)]
pub struct Abilities {
    pub flavour: Flavour,
    pub has_json: bool,
    pub has_search: bool,
}

impl Flavour {
    /// The flavour of the server with this `INFO server`. `None` if it is older than Redis 7.0.
    pub fn of_server(info: &Reply) -> Option<Self> {
        let version = |field| {
            let mut numbers = info_field(info, field)?.split('.').map(|number| number.parse::<u32>().ok());
            Some((numbers.next()??, numbers.next()??))
        };
        // Valkey also reports the version of Redis that it comes from.
        match (version("valkey_version"), version("redis_version")?) {
            (Some((9.., _)), _) => Some(Self::Valkey9),
            (Some((8, _)), _) => Some(Self::Valkey8),
            (_, (8.., _)) => Some(Self::Redis8),
            (_, (7, 4..)) => Some(Self::Redis74),
            (_, (7, 2..)) => Some(Self::Redis72),
            (_, (7, _)) => Some(Self::Redis70),
            _ => None,
        }
    }

    /// The version of its dumps. A server that is too old for the flavour refuses them.
    pub fn rdb_version(self) -> u16 {
        match self {
            Self::Redis70 => 10,
            Self::Redis72 | Self::Valkey8 => 11,
            Self::Redis74 | Self::Redis8 => 12,
            Self::Valkey9 => rdb::VALKEY_VERSION,
        }
    }

    pub fn has_field_expiry(self) -> bool {
        matches!(self, Self::Redis74 | Self::Redis8 | Self::Valkey9)
    }

    /// Names a function library that this server cannot run. Redis exits if a dump has one that it cannot load.
    pub fn refusal_of_library(self, code: &[u8]) -> Option<Refusal> {
        let code = String::from_utf8_lossy(code);
        let mut names = code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.');
        let needs_valkey = names.any(|name| {
            matches!(name.strip_prefix("server."), Some("register_function" | "call" | "pcall" | "log"))
        });
        if matches!(self, Self::Valkey8 | Self::Valkey9) || !needs_valkey {
            return None;
        }
        let reason = "this function library uses `server`, which Redis calls `redis`; it needs --for valkey-8 or valkey-9";
        Some(Refusal::new(0, code.lines().next().unwrap_or_default().as_bytes(), reason))
    }
}

impl fmt::Display for Flavour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Redis70 => "Redis 7.0",
            Self::Redis72 => "Redis 7.2",
            Self::Redis74 => "Redis 7.4",
            Self::Redis8 => "Redis 8",
            Self::Valkey8 => "Valkey 8",
            Self::Valkey9 => "Valkey 9",
        })
    }
}

impl Abilities {
    /// Holds every value that has a form in Redis.
    pub const NEWEST_REDIS: Self = Self { flavour: Flavour::Redis8, has_json: true, has_search: true };

    pub fn new(flavour: Flavour, modules: &[Module]) -> Self {
        Self {
            flavour,
            has_json: modules.contains(&Module::Json),
            has_search: modules.contains(&Module::Search),
        }
    }

    /// Why the server cannot hold this value.
    pub fn obstacle(&self, value: Value<'_>) -> Option<String> {
        match value {
            Value::Extension(value) if !value.value_type().is_portable() => {
                Some(format!("Redis cannot read Carousel's {}", value.value_type().names().name))
            }
            Value::Extension(_) if !self.has_json => {
                Some("a JSON document needs a server with that module, and --with json".to_owned())
            }
            Value::Hash(HashRef::Expiring { .. }) if !self.flavour.has_field_expiry() => Some(format!(
                "hash fields cannot expire in {}; that needs --for redis-7.4, redis-8 or valkey-9",
                self.flavour
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_gets_the_newest_flavour_that_it_reads() {
        for (info, flavour) in [
            ("redis_version:6.2.14", None),
            ("redis_version:7.1.0", Some(Flavour::Redis70)),
            ("redis_version:7.2.4\r\nvalkey_version:7.2.9", Some(Flavour::Redis72)),
            ("redis_version:7.4.1", Some(Flavour::Redis74)),
            ("redis_version:8.10.0", Some(Flavour::Redis8)),
            ("redis_version:7.2.4\r\nvalkey_version:8.1.3", Some(Flavour::Valkey8)),
            ("redis_version:7.2.4\r\nvalkey_version:10.0.0", Some(Flavour::Valkey9)),
        ] {
            assert_eq!(Flavour::of_server(&Reply::Bulk(info.into())), flavour, "{info}");
        }
    }
}
