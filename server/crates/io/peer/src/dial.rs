//! Makes all connections to other nodes' peer ports: resolves the name, connects, and does the handshake.
//!
//! This happens on the control thread, also for the links of shards, which get the finished connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use carousel_protocol::NodeId;
use carousel_tls::{ControlStream, Socket};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::addresses::AddressBook;
use super::handshake::{HandshakeError, SecretMismatch, introduce_as};
use super::hello::{Hello, LinkKind, RpcHello, ShardLinkHello};
use super::resolve::Resolver;
use super::rpc::RpcError;
use super::secret::{Guard, Key, Secret};
use super::{ADDRESS_BYTES_MAX, CONNECT_TIMEOUT, HELLO_TIMEOUT};

/// See the module. Clones are handles on the same one, and may be used on any thread.
#[derive(Clone)]
pub struct Dialer(Arc<Shared>);

struct Shared {
    me: NodeId,
    announce: Option<String>,
    guard: Arc<Guard>,
    addresses: AddressBook,
    resolver: Resolver,
    control_thread: tokio::runtime::Handle,
}

/// A connection whose handshake has succeeded.
pub struct Connection<S> {
    pub stream: S,
    /// The other side has proved the secret.
    pub is_proven: bool,
}

impl Dialer {
    /// Must be called on the control thread. `announce` is this node's own peer address.
    pub fn new(me: NodeId, announce: Option<String>, guard: Arc<Guard>, addresses: AddressBook) -> Self {
        let announce = announce.filter(|address| address.len() <= ADDRESS_BYTES_MAX);
        let control_thread = tokio::runtime::Handle::current();
        Self(Arc::new(Shared { me, announce, guard, addresses, resolver: Resolver::new(), control_thread }))
    }

    pub fn guard(&self) -> &Arc<Guard> {
        &self.0.guard
    }

    pub fn addresses(&self) -> &AddressBook {
        &self.0.addresses
    }

    /// Opens a connection for calls. `to: None` accepts whoever listens there.
    pub async fn for_calls(
        &self,
        address: &str,
        to: Option<NodeId>,
    ) -> Result<Connection<ControlStream>, RpcError> {
        let is_expected =
            address.len() <= ADDRESS_BYTES_MAX && to.is_some_and(|to| self.addresses().expects(to, address));
        let hello = RpcHello {
            has_secret: self.guard().secret().is_some(),
            announce: self.0.announce.clone(),
            member_at: is_expected.then(|| address.to_owned()),
            ..RpcHello::new(self.0.me, to)
        };
        self.connect(address, &Hello::Rpc(hello)).await
    }

    /// Opens a link to a member's shard. May be awaited in any runtime. `None` if it failed.
    pub async fn for_link(&self, kind: LinkKind, hello: ShardLinkHello) -> Option<Connection<Socket>> {
        let dialer = self.clone();
        let address = self.addresses().current(hello.to)?;
        let hello = ShardLinkHello { has_secret: self.guard().secret().is_some(), ..hello };
        let hello = match kind {
            LinkKind::Lane => Hello::Lane(hello),
            LinkKind::Proxy => Hello::ProxyLink(hello),
        };
        let (done, connected) = futures::channel::oneshot::channel();
        self.0.control_thread.spawn(async move {
            if let Ok(Connection { stream, is_proven }) = dialer.connect(&address, &hello).await
                && let Ok(stream) = stream.into_socket()
            {
                let _ = done.send(Connection { stream, is_proven });
            }
        });
        connected.await.ok()
    }

    async fn connect(&self, address: &str, hello: &Hello) -> Result<Connection<ControlStream>, RpcError> {
        let failed = |reason: String| RpcError::Connect { address: address.into(), reason };
        let resolved = self.0.resolver.resolve(address).await.map_err(|reason| {
            if self.guard().log_limit.allows("name", address) {
                tracing::warn!("cannot connect to the peer port {address}: {reason}");
            }
            failed(reason)
        })?;
        let mut error = RpcError::Refused { address: address.into() };
        for socket in resolved {
            match self.connect_to(socket, address, hello).await {
                Ok(connection) => return Ok(connection),
                // Only if every address refuses is the process known to be gone.
                Err(RpcError::Refused { .. }) => {}
                Err(other) => error = other,
            }
        }
        Err(error)
    }

    async fn connect_to(
        &self,
        socket: SocketAddr,
        address: &str,
        hello: &Hello,
    ) -> Result<Connection<ControlStream>, RpcError> {
        let secret = self.guard().secret();
        let keys = secret.as_ref().map_or(&[][..], Secret::keys);
        let mut connected = self.connect_with(socket, address, hello, keys.first()).await;
        // While the secret changes, the other node may have only one of the keys.
        for key in keys.iter().skip(1) {
            if let Err(RpcError::Secret { mismatch: SecretMismatch::Different, .. }) = connected {
                connected = self.connect_with(socket, address, hello, Some(key)).await;
            }
        }
        if let Err(error @ RpcError::Secret { mismatch, .. }) = &connected {
            if let Some(node) = hello.callee() {
                self.guard().note_mismatch(node);
            }
            // Every newcomer lacks the cluster's own secret at first.
            let is_usual = *mismatch == SecretMismatch::MissingThere && !self.guard().has_file();
            if !is_usual && self.guard().log_limit.allows("secret", address) {
                tracing::error!("{error}");
            }
        }
        connected
    }

    async fn connect_with(
        &self,
        socket: SocketAddr,
        address: &str,
        hello: &Hello,
        key: Option<&Key>,
    ) -> Result<Connection<ControlStream>, RpcError> {
        let failed = |reason: String| RpcError::Connect { address: address.into(), reason };
        let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(socket)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(RpcError::Refused { address: address.into() });
            }
            Ok(Err(error)) => return Err(failed(error.to_string())),
            Err(_) => return Err(failed(format!("no connection in {CONNECT_TIMEOUT:?}"))),
        };
        stream.set_nodelay(true).map_err(|error| failed(error.to_string()))?;
        let mut stream = self.encrypt(stream).await.map_err(|reason| self.tls_error(address, reason))?;
        let version = self.addresses().peer_version();
        match timeout(HELLO_TIMEOUT, introduce_as(&mut stream, version, hello, self.guard(), key)).await {
            Ok(Ok(is_proven)) => Ok(Connection { stream, is_proven }),
            Ok(Err(HandshakeError::Secret(mismatch))) => {
                Err(RpcError::Secret { address: address.into(), mismatch })
            }
            Ok(Err(HandshakeError::NeedsTls)) => {
                Err(self.tls_error(address, "it requires TLS: give all nodes the same tls-cluster".into()))
            }
            // In TLS 1.3, a refusal of this node's certificate arrives after the handshake.
            Ok(Err(HandshakeError::Io(error)))
                if stream.is_encrypted() && error.kind() == io::ErrorKind::InvalidData =>
            {
                Err(self.tls_error(address, carousel_tls::explain(&error)))
            }
            Ok(Err(HandshakeError::WrongNode(node))) => {
                let meant = hello.callee().unwrap_or(node);
                self.note_other_node(address, meant, node);
                Err(failed(format!("node {node} answers there, not {meant}")))
            }
            Ok(Err(HandshakeError::Io(error))) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(failed("it closed the connection during the handshake".into()))
            }
            Ok(Err(HandshakeError::Io(error))) => Err(failed(error.to_string())),
            Err(_) => Err(failed(format!("no handshake in {HELLO_TIMEOUT:?}"))),
        }
    }

    /// Does the TLS handshake, if this node uses TLS with others.
    async fn encrypt(&self, stream: TcpStream) -> Result<ControlStream, String> {
        let config = self.guard().tls.load();
        if !config.is_between_nodes() {
            return Ok(ControlStream::Plain(stream));
        }
        match timeout(HELLO_TIMEOUT, carousel_tls::connect(config.outgoing()?, stream)).await {
            Ok(connected) => connected.map_err(|error| match error.kind() {
                io::ErrorKind::InvalidData => carousel_tls::explain(&error),
                _ => "it closed the connection: see its log, and give all nodes the same tls-cluster".into(),
            }),
            Err(_) => Err(format!("no handshake in {HELLO_TIMEOUT:?}")),
        }
    }

    fn tls_error(&self, address: &str, reason: String) -> RpcError {
        let error = RpcError::Tls { address: address.into(), reason };
        if self.guard().log_limit.allows("TLS", &error) {
            tracing::warn!("{error}");
        }
        error
    }

    /// Members that restart together may get each other's addresses.
    fn note_other_node(&self, address: &str, meant: NodeId, answered: NodeId) {
        let addresses = self.addresses();
        if answered != self.0.me {
            addresses.suggest(answered, address.into());
        } else if let Some(vacated) = addresses.registered(answered) {
            addresses.suggest(meant, vacated);
        }
    }

    /// A dialer of a node that has no cluster and no secret.
    #[cfg(test)]
    pub(super) fn plain(me: NodeId) -> Self {
        let addresses = AddressBook::new(tokio::sync::watch::channel(Arc::default()).1);
        Self::new(me, None, Arc::new(Guard::new(None)), addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_that_nobody_answers_times_out() {
        // A listen queue without room answers nothing at all.
        let full = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        full.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        full.listen(0).unwrap();
        let address = full.local_addr().unwrap().as_socket().unwrap();
        let _fills_it = std::net::TcpStream::connect(address).unwrap();
        let error = Dialer::plain(NodeId([1; 20])).for_calls(&address.to_string(), None).await.err().unwrap();
        assert!(error.to_string().contains("no connection in"), "{error}");
    }
}
