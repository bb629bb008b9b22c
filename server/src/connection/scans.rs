//! `SCAN` on the client port of a sharded cluster, while it covers slots of other nodes. See [`carousel_node::scans`].

use carousel_cluster::SlotMask;
use carousel_commands::parse_cluster_cursor;
use carousel_protocol::resp::Argv;

use super::serve::Connection;

impl Connection {
    /// Notes a `SCAN` that was planned for this node's slots. Returns whether it must be relayed instead.
    pub(super) fn scans_other_nodes(&self, argv: Argv<'_>) -> bool {
        if self.session.kind().relays() || !self.database.is_sharded() || !self.handle.has_other_members() {
            return false;
        }
        // With several shards, a relayed scan takes the slots in another order. So it stays relayed to its end.
        let is_relayed =
            self.view.shard_count > 1 && parse_cluster_cursor(argv.get(1)).is_some_and(|cursor| cursor != 0);
        self.handle.node.scans.note_scan() || is_relayed
    }

    /// The slots that such a scan covers.
    pub(super) fn scanned_slots(&self) -> SlotMask {
        let node = &self.handle.node;
        let map = node.map();
        let given_up = node.scans.given_up_slots();
        let all = map.state.slots_led_by(map.me).chain(given_up.iter());
        all.filter(|slot| {
            self.session.kind().only_shard().is_none_or(|only| self.handle.owner(*slot) == only)
        })
        .collect()
    }
}
