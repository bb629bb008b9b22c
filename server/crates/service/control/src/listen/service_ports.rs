//! Publishes this node's proxy and Sentinel ports.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, ConfigCommand, ServicePorts};
use carousel_settings::Settings;

use crate::run::Control;

const RETRY: Duration = Duration::from_millis(250);

/// This node's ports for plain and for TLS clients.
pub fn service_ports(settings: &Settings) -> [ServicePorts; 2] {
    let ports = settings.announced_ports();
    let port = ServicePorts { proxy: ports.proxy, sentinel: ports.sentinel };
    let tls_port = ServicePorts { proxy: ports.proxy_tls, sentinel: ports.sentinel_tls };
    if !settings.is_tls_only() {
        return [port, tls_port];
    }
    let either = |tls_port: u16, port| if tls_port == 0 { port } else { tls_port };
    let tls = ServicePorts {
        proxy: either(tls_port.proxy, port.proxy),
        sentinel: either(tls_port.sentinel, port.sentinel),
    };
    [ServicePorts::default(), tls]
}

/// Runs as long as the config group.
pub(crate) async fn publish(control: Arc<Control>) {
    let mut states = control.group.state();
    let me = control.me;
    let own = service_ports(&control.view.settings());
    let is_due = |state: &Arc<ClusterState>| {
        state.members.contains_key(&me) && state.service_ports.get(&me).copied().unwrap_or_default() != own
    };
    while states.wait_for(is_due).await.is_ok() {
        let _ = control.propose(ConfigCommand::SetServicePorts(me, own)).await;
        tokio::time::sleep(RETRY).await;
    }
}
