//! `appendfsync`, of which a cluster has one value.
//!
//! That is the value which its last change has stored. Without one, it is the strictest of the members' own values. A member stores its own
//! under a name with its id, unless that is the default. So no file weakens what another member's file asks for.

use std::sync::Arc;
use std::time::Duration;

use carousel_cluster::config::{ClusterState, SettingEdits};
use carousel_cluster::controller::incarnation_of;
use carousel_protocol::NodeId;
use carousel_settings::AppendFsync;
use carousel_settings::scope::APPENDFSYNC;

use crate::catalog::settings::name_for_node;
use crate::run::Control;

const STRICTEST_FIRST: [AppendFsync; 3] = [AppendFsync::Always, AppendFsync::EverySec, AppendFsync::No];
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn stored(state: &ClusterState, name: &str) -> Option<AppendFsync> {
    named(&state.settings.get(name)?.value)
}

fn named(value: &str) -> Option<AppendFsync> {
    STRICTEST_FIRST.into_iter().find(|policy| policy.name().eq_ignore_ascii_case(value))
}

fn own_policy_of(state: &ClusterState, node: NodeId) -> AppendFsync {
    stored(state, &name_for_node(APPENDFSYNC, node)).unwrap_or(AppendFsync::Always)
}

/// The cluster's policy. `None` on a lone node.
pub(crate) fn cluster_policy(state: &ClusterState) -> Option<AppendFsync> {
    let of_members = || strictest(state.members.keys().map(|node| own_policy_of(state, *node)));
    stored(state, APPENDFSYNC).or_else(of_members)
}

fn strictest(policies: impl Iterator<Item = AppendFsync>) -> Option<AppendFsync> {
    policies.min_by_key(|policy| STRICTEST_FIRST.iter().position(|other| other == policy))
}

impl Control {
    /// Keeps this member's own policy stored.
    pub(crate) async fn store_own_sync_policy(self: Arc<Self>) {
        let mut states = self.group.state();
        let is_registered =
            |state: &Arc<ClusterState>| incarnation_of(state, self.me, self.process).is_some();
        let Ok(state) = states.wait_for(is_registered).await.map(|state| state.clone()) else { return };
        let own = named(&self.view.lasting().own_value(APPENDFSYNC)).unwrap_or(AppendFsync::Always);
        if own == own_policy_of(&state, self.me) {
            return;
        }
        let value = (own != AppendFsync::Always).then(|| own.name().to_owned());
        let edits = SettingEdits::from([(name_for_node(APPENDFSYNC, self.me), value)]);
        while Box::pin(self.store_settings(edits.clone())).await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_cluster::config::{ConfigCommand, MemberSpec, apply};

    use super::*;

    fn cluster(own: [Option<&str>; 3], stored: Option<&str>) -> ClusterState {
        let spec = |n: u8| MemberSpec {
            id: NodeId([n; 20]),
            host: "127.0.0.1".into(),
            port: n.into(),
            peer_port: 100 + u16::from(n),
            shards: 1,
            weight: 1,
            zone: String::new(),
            process: 1,
        };
        let members = Vec::from([1, 2, 3].map(spec));
        let names = members.iter().map(|member| name_for_node(APPENDFSYNC, member.id));
        let mut edits: SettingEdits = names.zip(own.map(|value| value.map(String::from))).collect();
        edits.insert(APPENDFSYNC.into(), stored.map(String::from));
        let slots = vec![carousel_protocol::SlotRun {
            first: carousel_protocol::SlotId::new(0).unwrap(),
            last: carousel_protocol::SlotId::new(16383).unwrap(),
            replicas: members.iter().map(|member| member.id).collect(),
            epoch: carousel_protocol::Epoch(0),
            recovering: false,
        }];
        let mut state = ClusterState::default();
        let create = ConfigCommand::Create {
            cluster_id: NodeId([9; 20]),
            members,
            slots,
            replicas: 3,
            write_quorum: 2,
        };
        for command in [create, ConfigCommand::ChangeSettings(edits)] {
            apply(&mut state, &command);
        }
        state
    }

    #[test]
    fn a_cluster_has_its_stored_policy_or_else_the_strictest_of_its_members() {
        let policy = |own, stored| cluster_policy(&cluster(own, stored)).unwrap().name();
        assert_eq!(policy([None; 3], None), "always");
        assert_eq!(policy([Some("everysec"), Some("everysec"), None], None), "always");
        assert_eq!(policy([Some("no"), Some("everysec"), Some("no")], None), "everysec");
        assert_eq!(policy([None; 3], Some("no")), "no");
        assert_eq!(policy([Some("no"); 3], Some("always")), "always");
    }
}
