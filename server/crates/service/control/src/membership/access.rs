//! How this node connects to another node's client port, and what it can prove there.

use std::sync::Arc;

use carousel_peer::secret::Key;
use carousel_settings::Settings;
use carousel_tls::{ControlStream, TlsConfig};
use tokio::net::TcpStream;

use crate::membership::address::resolve;
use crate::membership::error::CallError;
use crate::membership::signed::credentials;
use crate::run::Control;

/// This node's passwords and certificates.
#[derive(Default)]
pub(crate) struct Access {
    pub(crate) settings: Arc<Settings>,
    pub(crate) tls: Arc<TlsConfig>,
    /// What it signs calls with, in the order in which it tries them.
    pub(crate) keys: Vec<Key>,
}

impl Control {
    pub(crate) fn access(&self) -> Access {
        Access {
            settings: self.view.settings(),
            tls: self.view.tls.load(),
            keys: credentials(&self.view).into_iter().map(|credential| credential.key).collect(),
        }
    }
}

impl Access {
    pub(crate) async fn connect(&self, address: &str, use_tls: bool) -> Result<ControlStream, CallError> {
        let stream = TcpStream::connect(&resolve(address).await?[..])
            .await
            .map_err(|error| CallError::Unreachable { address: address.into(), error })?;
        if !use_tls {
            return Ok(ControlStream::Plain(stream));
        }
        let failed = |why: String| CallError::Tls { address: address.into(), why };
        let config = self.tls.outgoing().map_err(failed)?;
        carousel_tls::connect(config, stream).await.map_err(|error| failed(carousel_tls::explain(&error)))
    }

    /// Whether the other node must prove anything.
    pub(crate) fn has_password(&self) -> bool {
        let settings = &self.settings;
        settings.has_password() || !settings.requirepass.is_empty() || !settings.masterauth.is_empty()
    }
}
