//! The sessions that clients may resume: rustls' cache, with a time limit.

use std::sync::Arc;
use std::time::Instant;

use rustls::server::{ServerSessionMemoryCache, StoresServerSessions};

use super::TlsSettings;

/// The cache allocates its table at once, so even "unlimited" has a bound.
const SESSIONS_MAX: usize = 256 * 1024;

/// Each stored value ends with the time of its creation, in seconds since `began`.
#[derive(Debug)]
pub(super) struct Sessions {
    cache: Arc<ServerSessionMemoryCache>,
    began: Instant,
    timeout_s: u64,
}

impl Sessions {
    pub(super) fn new(tls: &TlsSettings) -> Self {
        let size = match tls.session_cache_size as usize {
            0 => SESSIONS_MAX,
            size => size.min(SESSIONS_MAX),
        };
        let timeout_s = tls.session_cache_timeout_s.into();
        Self { cache: ServerSessionMemoryCache::new(size), began: Instant::now(), timeout_s }
    }

    fn if_fresh(&self, mut value: Vec<u8>) -> Option<Vec<u8>> {
        let (session, made_s) = value.split_last_chunk()?;
        let age_s = self.began.elapsed().as_secs().saturating_sub(u64::from_le_bytes(*made_s));
        value.truncate(session.len());
        (age_s < self.timeout_s).then_some(value)
    }
}

impl StoresServerSessions for Sessions {
    fn put(&self, key: Vec<u8>, mut value: Vec<u8>) -> bool {
        value.extend(self.began.elapsed().as_secs().to_le_bytes());
        self.cache.put(key, value)
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.if_fresh(self.cache.get(key)?)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.if_fresh(self.cache.take(key)?)
    }

    fn can_cache(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_session_is_found_until_its_timeout() {
        let tls = TlsSettings { session_cache_size: 8, session_cache_timeout_s: 2, ..TlsSettings::default() };
        let mut sessions = Sessions::new(&tls);
        assert!(sessions.put(b"id".to_vec(), b"secrets".to_vec()));
        assert_eq!(sessions.get(b"id").as_deref(), Some(&b"secrets"[..]));
        sessions.began -= Duration::from_secs(3);
        assert_eq!(sessions.take(b"id"), None);
    }
}
