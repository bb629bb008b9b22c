//! Notices that certificate files have been renewed.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Mutex;

use openssl::ssl::SslContext;

use super::{TlsBuilder, TlsError};

/// A TLS context, and the options to make it again.
pub(super) struct Renewable {
    options: TlsBuilder,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    context: SslContext,
    /// Taken before the context was made, so a change in between causes another reload.
    fingerprint: Option<u64>,
}

impl Renewable {
    pub(super) fn new(options: TlsBuilder) -> Result<Self, TlsError> {
        let fingerprint = fingerprint(&options);
        let loaded = Mutex::new(Loaded { context: options.config()?, fingerprint });
        Ok(Self { options, loaded })
    }

    /// The context for a new connection.
    pub(super) fn current(&self) -> SslContext {
        let mut loaded = crate::sync::lock(&self.loaded);
        let fingerprint = fingerprint(&self.options);
        if fingerprint.is_some()
            && fingerprint != loaded.fingerprint
            && let Ok(context) = self.options.config()
        {
            *loaded = Loaded { context, fingerprint };
        }
        loaded.context.clone()
    }
}

/// A hash of the files' contents. `None` if they are not to be read again, or cannot be: one is missing, or is a pipe.
fn fingerprint(options: &TlsBuilder) -> Option<u64> {
    if !options.reloads {
        return None;
    }
    let mut hasher = DefaultHasher::new();
    let identity = options.identity.iter().flat_map(|(certificate, key)| [certificate, key]);
    for path in options.ca_files.iter().chain(identity) {
        if !path.is_file() {
            return None;
        }
        std::fs::read(path).ok()?.hash(&mut hasher);
    }
    // A directory may have hundreds of CAs, so their times stand in for their contents.
    for directory in &options.ca_dirs {
        for entry in directory.read_dir().ok()?.flatten() {
            entry.path().metadata().and_then(|file| file.modified()).ok().hash(&mut hasher);
        }
    }
    Some(hasher.finish())
}
