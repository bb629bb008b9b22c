//! What an address may say besides the place: TLS, a user and a password. Also reads them from URLs.

use std::sync::Arc;

use super::Address;
use crate::Tls;

const DEFAULT_PORT: u16 = 6379;

#[derive(Clone, Default)]
pub(super) struct Access {
    tls: Option<Tls>,
    user: Option<String>,
    password: Option<String>,
}

impl Address {
    /// The same address, reached over TLS with these options. A Unix socket ignores them.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        self.change_access(|access| access.tls = Some(tls))
    }

    /// The same address, for this ACL user instead of `default`.
    #[must_use]
    pub fn with_user(self, user: impl Into<String>) -> Self {
        self.change_access(|access| access.user = Some(user.into()))
    }

    /// The same address, with the TLS options, user and password of `other`, as far as `other` has them.
    #[must_use]
    pub fn with_access_of(self, other: &Self) -> Self {
        let (Some(own), Some(other)) = (self.access.clone(), &other.access) else {
            return Self { access: self.access.or_else(|| other.access.clone()), ..self };
        };
        let access = Access {
            tls: other.tls.clone().or_else(|| own.tls.clone()),
            user: other.user.clone().or_else(|| own.user.clone()),
            password: other.password.clone().or_else(|| own.password.clone()),
        };
        Self { access: Some(Arc::new(access)), ..self }
    }

    /// Its TLS options; `None` for plain text.
    pub fn tls(&self) -> Option<&Tls> {
        self.access.as_ref()?.tls.as_ref()
    }

    /// Its ACL user; `None` for `default`.
    pub fn user(&self) -> Option<&str> {
        self.access.as_ref()?.user.as_deref()
    }

    /// The password of its URL. [`crate::ConnectOptions::password`] takes precedence.
    pub fn password(&self) -> Option<&str> {
        self.access.as_ref()?.password.as_deref()
    }

    fn change_access(mut self, change: impl FnOnce(&mut Access)) -> Self {
        change(Arc::make_mut(self.access.get_or_insert_default()));
        self
    }

    /// Reads `scheme://[user][:password@]host[:port][/0]`, given as the parts around `://`.
    pub(super) fn from_url(scheme: &str, rest: &str) -> Option<Self> {
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" => None,
            "rediss" => Some(Tls::default()),
            _ => return None,
        };
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let [user, password] =
            [decode(user)?, decode(password)?].map(|text| (!text.is_empty()).then_some(text));
        // An address names no database: see `ClusterClient::connect_to_database`.
        let place = place.strip_suffix("/0").or_else(|| place.strip_suffix('/')).unwrap_or(place);
        if place.contains(['/', '?', '#']) {
            return None;
        }
        let address = match place.rsplit_once(':').filter(|_| !place.ends_with(']')) {
            Some((host, port)) => Self::new(host, port.parse().ok()?)?,
            None => Self::new(place, DEFAULT_PORT)?,
        };
        Some(address.change_access(|access| *access = Access { tls, user, password }))
    }
}

/// Undoes percent-encoding.
fn decode(text: &str) -> Option<String> {
    percent_encoding::percent_decode_str(text).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_give_place_transport_and_login() {
        for (url, place, has_tls, user, password) in [
            ("redis://db-1", "db-1:6379", false, None, None),
            ("rediss://[::1]/0", "::1:6379", true, None, None),
            ("rediss://:secret@[::1]:7000/", "::1:7000", true, None, Some("secret")),
            ("redis://app@db-1:7000", "db-1:7000", false, Some("app"), None),
            ("redis://:50%off@db-1", "db-1:6379", false, None, Some("50%off")),
            ("REDISS://app:p%40ss:w/rd@db-1:7000", "db-1:7000", true, Some("app"), Some("p@ss:w/rd")),
        ] {
            let address: Address = url.parse().unwrap();
            assert_eq!(
                (address.tls().is_some(), address.user(), address.password()),
                (has_tls, user, password)
            );
            assert_eq!(format!("{address} {address:?}"), format!("{place} {place}"));
            assert_eq!(address, place.parse().unwrap(), "the place alone identifies a node");
        }
    }

    #[test]
    fn a_bad_url_is_refused_without_its_password() {
        for url in
            ["http://a:secret@h:1", "rediss://a:secret@h:1/3", "rediss://a:secret%ff@h", "rediss://a:secret@"]
        {
            let error = url.parse::<Address>().unwrap_err();
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }
}
