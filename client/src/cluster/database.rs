//! The client's database: whether it may be used, and which slot holds it if it is unsharded.

use std::sync::atomic::Ordering;

use carousel_protocol::command_table::lookup;
use carousel_protocol::resp::Reply;
use carousel_protocol::{Database, SlotId, key_slot};

use super::{Call, ClusterClient};
use crate::connection::session::{OpenError, Session};
use crate::node::Node;
use crate::router::Subject;
use crate::{Address, ClientError};

/// What a node says of the database's mode.
#[derive(Clone, Copy, Default)]
pub(super) enum Mode {
    /// It was not asked, or it refuses to tell.
    #[default]
    Unknown,
    Sharded,
    Unsharded(SlotId),
    /// It is changing its mode, and only a node that relays requests serves it.
    Mixed,
    /// Only such a node serves it, and this says where its keys are.
    PartlySharded(Database),
}

/// A node's answers on a [`Session::Layout`] connection.
#[derive(Default)]
pub(super) struct Layout {
    /// Its reply to `CLUSTER SLOTS`, if it was asked.
    pub(super) slots: Option<Reply>,
    pub(super) mode: Mode,
}

/// The slot of a request's first key in a partly sharded database.
pub(super) fn slot_by_rules(layout: Database, args: &[&[u8]]) -> Option<SlotId> {
    let spec = lookup(args.first()?)?;
    let key = args.get(spec.keys.indices(args.len(), |index| args[index]).next()?)?;
    Some(if spec.is_coordination() { layout.place(key_slot(key)) } else { layout.slot_of(key) })
}

impl ClusterClient {
    /// Asks for the database's mode, and for the map of a node that `hides_map` from other connections.
    pub(super) async fn fetch_layout(&self, node: &Node, hides_map: bool) -> Result<Layout, String> {
        let connection = match node.pool(Session::Layout, &self.shared.options).get(0).await {
            Ok(connection) => connection,
            // A member that fails just now must not pass for a server without a cluster.
            Err(OpenError::Failed(why)) if self.members().len() > 1 => return Err(why),
            Err(_) => return Ok(Layout::default()),
        };
        let slots = async {
            match hides_map {
                true => connection.request(&[b"CLUSTER", b"SLOTS"]).await.map(Some),
                false => Ok(None),
            }
        };
        let layout = connection.request(&[b"CLIENT", b"FORWARD", b"LAYOUT"]);
        let (slots, layout) = tokio::try_join!(slots, layout).map_err(|error| error.to_string())?;
        let layout: Option<Database> = layout.as_bytes().and_then(|json| serde_json::from_slice(json).ok());
        let mode = match layout {
            None => Mode::Unknown,
            Some(layout) if layout.rules().is_some() => Mode::PartlySharded(layout),
            Some(layout) if layout.mixed().is_some() => Mode::Mixed,
            Some(layout) => layout.home().map_or(Mode::Sharded, Mode::Unsharded),
        };
        Ok(Layout { slots, mode })
    }

    /// Fails if a node refuses to select the database. A node that is down is left to the first call.
    pub(super) async fn check_database(&self) -> Result<(), ClientError> {
        let Some(address) = self.state().router.route(Subject::Keys(None), 0).cloned() else { return Ok(()) };
        match self.node(&address).pool(Session::Plain, &self.shared.options).get(0).await {
            Err(OpenError::Refused(text)) if !text.starts_with("BUSY") => {
                Err(ClientError::Refused { address, text })
            }
            _ => Ok(()),
        }
    }

    /// Whether a sharded cluster has refused a request, before executing it, because the database is unsharded.
    pub(super) fn says_unsharded(&self, error: &str) -> bool {
        let number = error.strip_prefix("ERR Database ").and_then(|rest| rest.split_once(" is unsharded"));
        number.is_some_and(|(number, _)| number.parse() == Ok(self.shared.database))
    }

    /// Fetches the database's mode after such a refusal by `from`. Returns whether requests ask to be relayed now.
    pub(super) async fn find_home(&self, from: &Address, call: &Call<'_>) -> bool {
        self.shared.tracks_home.store(true, Ordering::Release);
        let left = call.retry.deadline.saturating_sub(call.started.elapsed());
        let refresh = self.refresh_over(Session::Control, Some(self.node_of(from)));
        // If this fails, the caller reports the refusal.
        let _ = tokio::time::timeout(left, refresh).await;
        self.state().needs_relay()
    }
}
