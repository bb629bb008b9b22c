//! The node's ports: opening them, accepting clients, and TLS handshakes.

pub mod accept;
pub(crate) mod dismiss;
pub(crate) mod listeners;
pub mod service_ports;
pub mod socket;
pub(crate) mod tls_clients;
