//! How this node connects and logs in to another node's client port.

use std::sync::Arc;

use carousel_protocol::resp::encode_request;
use carousel_settings::{Settings, password_bytes};
use carousel_tls::{ControlStream, TlsConfig};
use tokio::net::TcpStream;

use crate::membership::address::resolve;
use crate::membership::error::CallError;
use crate::run::Control;

/// This node's passwords and certificates.
#[derive(Default)]
pub(crate) struct Access {
    pub(crate) settings: Arc<Settings>,
    pub(crate) tls: Arc<TlsConfig>,
}

impl Control {
    pub(crate) fn access(&self) -> Access {
        Access { settings: self.view.settings(), tls: self.view.tls.load() }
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

    /// The requests that log in, and their number. Either may fail, as long as the other succeeds.
    pub(crate) fn login(&self) -> (Vec<u8>, usize) {
        let settings = &self.settings;
        let mut requests = Vec::new();
        let mut count = 0;
        if let Some(password) = settings.password() {
            encode_request(&mut requests, &[b"AUTH", &password]);
            count += 1;
        }
        if !settings.masteruser.is_empty() {
            encode_request(
                &mut requests,
                &[b"AUTH", &password_bytes(&settings.masteruser), &password_bytes(&settings.masterauth)],
            );
            count += 1;
        }
        (requests, count)
    }
}
