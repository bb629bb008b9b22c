//! How a row reaches its field of `Settings`: a macro for each common kind, and a constant for each setting with its own syntax.

use carousel_tls::{AuthClients, CertificateUser};

use crate::announce::{FORMER_REDIS_VERSION, REDIS_VERSION};
use crate::host::parse_host;
use crate::values::not_empty;
use crate::{Kind, PasswordDigest, Percentiles};

macro_rules! number {
    ($kind:ident, $($field:ident).+, $min:expr, $max:expr) => {
        Kind::$kind {
            min: $min as _,
            max: $max as _,
            get: |settings| settings.$($field).+ as _,
            set: |settings, value| settings.$($field).+ = value as _,
        }
    };
}

macro_rules! port {
    ($($field:ident).+) => { number!(Integer, $($field).+, 0, u16::MAX) };
}

macro_rules! yes_no {
    ($($field:ident).+) => {
        Kind::YesNo { get: |settings| settings.$($field).+, set: |settings, value| settings.$($field).+ = value }
    };
}

macro_rules! choice {
    ($field:ident, $type:ident) => {
        Kind::Choice {
            names: $type::NAMES,
            get: |settings| settings.$field as usize,
            set: |settings, index| settings.$field = $type::ALL[index],
        }
    };
}

/// A setter that stores the value as it is written, after an optional check.
macro_rules! store {
    ($($field:ident).+ $(, $check:expr)?) => {
        |settings, value| {
            $($check(&value)?;)?
            settings.$($field).+ = value.into();
            Ok(())
        }
    };
}

macro_rules! text {
    ($($field:ident).+ $(, $check:expr)?) => {
        Kind::Text { get: |settings| settings.$($field).+.clone(), set: store!($($field).+ $(, $check)?) }
    };
}

macro_rules! composite {
    ($($field:ident).+, $form:literal) => {
        Kind::Composite { form: $form, get: |settings| settings.$($field).+.clone(), set: store!($($field).+) }
    };
}

macro_rules! words {
    ($field:ident, $check:expr) => {
        Kind::Words { get: |settings| &settings.$field, set: store!($field, $check) }
    };
}

macro_rules! password {
    ($($field:ident).+) => {
        Kind::Text {
            get: |settings| crate::password::to_text(&settings.$($field).+),
            set: |settings, value| {
                settings.$($field).+ = crate::password_bytes(value);
                Ok(())
            },
        }
    };
}

pub(super) const REQUIRED_PASSWORD: Kind = Kind::Text {
    get: |settings| settings.requirepass.clone(),
    set: |settings, text| {
        settings.requirepass = text.into();
        settings.password = PasswordDigest::of_text(text);
        Ok(())
    },
};

pub(super) const ANNOUNCED_HOST: Kind = Kind::Text {
    get: |settings| settings.cluster_announce_ip.clone(),
    set: |settings, value| {
        settings.cluster_announce_ip = if value.is_empty() { String::new() } else { parse_host(value)? };
        Ok(())
    },
};

pub(super) const AUTH_CLIENTS: Kind = Kind::Choice {
    names: &["no", "yes", "optional"],
    get: |settings| settings.tls.auth_clients as usize,
    set: |settings, index| {
        settings.tls.auth_clients = [AuthClients::No, AuthClients::Yes, AuthClients::Optional][index];
    },
};

pub(super) const CERTIFICATE_USER: Kind = Kind::Choice {
    names: &["off", "CN", "URI"],
    get: |settings| settings.tls.auth_clients_user as usize,
    set: |settings, index| {
        settings.tls.auth_clients_user =
            [CertificateUser::Off, CertificateUser::CommonName, CertificateUser::Uri][index];
    },
};

pub(super) const VERSION: Kind = Kind::Text {
    get: |settings| settings.redis_version.into(),
    set: |settings, value| {
        let known = [REDIS_VERSION, FORMER_REDIS_VERSION].into_iter().find(|known| *known == value);
        settings.redis_version =
            known.ok_or_else(|| format!("expected {REDIS_VERSION} or {FORMER_REDIS_VERSION}"))?;
        Ok(())
    },
};

pub(super) const SOCKET_PERMISSIONS: Kind = Kind::Composite {
    form: "octal permissions, such as 770",
    get: |settings| format!("{:o}", settings.unixsocketperm),
    set: |settings, text| {
        let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o777);
        settings.unixsocketperm = mode.ok_or("argument must be octal permissions, such as 770")?;
        Ok(())
    },
};

pub(super) const DIRECTORY: Kind =
    Kind::Text { get: |settings| settings.dir.display().to_string(), set: store!(dir, not_empty) };

pub(super) const OUTPUT_LIMITS: Kind = Kind::Composite {
    form: "class hard-bytes soft-bytes soft-seconds ...",
    get: |settings| settings.client_output_buffer_limit.to_string(),
    set: |settings, text| settings.client_output_buffer_limit.change(text),
};

pub(super) const EVENT_CLASSES: Kind = Kind::Text {
    get: |settings| settings.notify_keyspace_events.to_string(),
    set: |settings, text| {
        settings.notify_keyspace_events = text.parse()?;
        Ok(())
    },
};

pub(super) const SLOT_STATS: Kind = Kind::Text {
    get: |settings| settings.cluster_slot_stats_enabled.clone(),
    set: |settings, text| {
        let text = text.to_ascii_lowercase();
        if !text.split_whitespace().all(|word| ["no", "yes", "cpu", "net", "mem"].contains(&word)) {
            return Err("argument must be 'yes' or 'no'".into());
        }
        settings.cluster_slot_stats_enabled = text;
        Ok(())
    },
};

pub(super) const PERCENTILES: Kind = Kind::Composite {
    form: "percentages",
    get: |settings| settings.latency_percentiles.to_string(),
    set: |settings, text| {
        settings.latency_percentiles = Percentiles::parse(text)?;
        Ok(())
    },
};
