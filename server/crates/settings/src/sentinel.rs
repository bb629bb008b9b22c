//! The ports on which the node answers as a Redis Sentinel, and the names that it knows.

use carousel_protocol::Database;

use super::Settings;
use super::spec::{Kind, SettingSpec};

const NAMES_MAX: usize = 1000;

/// A word of `sentinel-names`.
fn parse_name(word: &str) -> Option<(&str, u16)> {
    let (name, database) = word.split_once(':').unwrap_or((word, "0"));
    let database = Database::new(database.parse().ok()?)?.get();
    (!name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic())).then_some((name, database))
}

impl Settings {
    /// Each name, with its database.
    pub fn sentinel_names(&self) -> impl Iterator<Item = (&str, u16)> {
        self.sentinel_names.split([' ', ',']).filter_map(parse_name)
    }

    /// Checks that Sentinel clients have a proxy port to go to.
    pub(super) fn check_sentinel_ports(&self) -> Result<(), String> {
        if self.sentinel_port != 0 && self.proxy_port == 0 {
            return Err("sentinel-port needs proxy-port, to which it sends its clients".into());
        }
        if self.sentinel_tls_port != 0 && self.proxy_tls_port == 0 {
            return Err("sentinel-tls-port needs proxy-tls-port, to which it sends its clients".into());
        }
        Ok(())
    }
}

pub(super) const PORT: SettingSpec = SettingSpec {
    name: "sentinel-port",
    default: "0",
    unit: "",
    kind: Kind::Integer {
        min: 0,
        max: u16::MAX as u64,
        get: |settings| settings.sentinel_port.into(),
        set: |settings, value| settings.sentinel_port = value as u16,
    },
    mutable: false,
    doc: "A TCP port on which the node answers as a Redis Sentinel, and names a node's `proxy-port` as the master. It requires TLS \
          on a node with `port 0`. 0 means none.",
};

pub(super) const TLS_PORT: SettingSpec = SettingSpec {
    name: "sentinel-tls-port",
    default: "0",
    unit: "",
    kind: Kind::Integer {
        min: 0,
        max: u16::MAX as u64,
        get: |settings| settings.sentinel_tls_port.into(),
        set: |settings, value| settings.sentinel_tls_port = value as u16,
    },
    mutable: false,
    doc: "The same for TLS clients, which it sends to `proxy-tls-port`. 0 means none.",
};

pub(super) const PASSWORD: SettingSpec = SettingSpec {
    name: "sentinel-password",
    default: "",
    unit: "",
    kind: Kind::Text {
        get: |settings| settings.sentinel_password.clone(),
        set: |settings, value| {
            settings.sentinel_password = value.into();
            Ok(())
        },
    },
    mutable: false,
    doc: "The password of the Sentinel ports. If it is empty, they need none, whatever `requirepass` is. They give no access to keys.",
};

pub(super) const NAMES: SettingSpec = SettingSpec {
    name: "sentinel-names",
    default: "mymaster",
    unit: "",
    kind: Kind::Text {
        get: |settings| settings.sentinel_names.clone(),
        set: |settings, value| {
            let mut words = value.split([' ', ',']).filter(|word| !word.is_empty());
            if words.clone().count() > NAMES_MAX || words.any(|word| parse_name(word).is_none()) {
                return Err(format!("expected at most {NAMES_MAX} words of the form NAME or NAME:DATABASE"));
            }
            settings.sentinel_names = value.into();
            Ok(())
        },
    },
    mutable: true,
    doc: "The master names, as `NAME` or `NAME:DATABASE`, separated by commas. The database is 0 unless it is given. If it is \
          unsharded, its primary is the name's master.",
};
