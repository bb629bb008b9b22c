//! Asks a node for a cut, and for what belongs to that moment besides the slots.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use carousel_client::changes::FeedError;
use carousel_client::feed::Link;
use carousel_client::{Address, Reply};
use carousel_protocol::admin::StoredIndex;
use carousel_protocol::feed::{Cut, Positions};
use carousel_protocol::mode_change::{ChangeLayout, FollowedLayout};
use carousel_protocol::prefixes::{DatabaseRules, Divisions};
use carousel_protocol::{Database, SlotId};
use serde::{Deserialize, Serialize};

use super::Purpose;
use crate::connect::ask::Target;
use crate::data::loader::unix_ms;

/// One moment of a cluster.
#[derive(Clone, Default)]
pub struct Moment {
    /// The id of the cluster or lone node.
    pub source: String,
    /// By a node's clock.
    pub unix_ms: u64,
    /// The last record of each slot, if it comes from a cut.
    pub positions: Positions,
    /// What is not in the slots.
    pub definitions: Definitions,
    /// The change of mode that was running. The slots then have strays, which are no part of their databases.
    pub change: Option<ChangeLayout>,
}

/// What a cluster stores outside its slots. Archives hold it, encoded with postcard.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Definitions {
    /// The reply of `FUNCTION DUMP`.
    pub libraries: Vec<u8>,
    /// The lines of `ACL LIST`. `None` if the user may not read them.
    pub users: Option<Vec<Vec<u8>>>,
    /// The cluster-wide settings.
    pub settings: BTreeMap<String, String>,
    /// The home of each unsharded or partly sharded database.
    pub homes: BTreeMap<u16, SlotId>,
    /// The search indexes.
    pub indexes: Vec<StoredIndex>,
    /// The prefixes of the databases. Archives hold them apart, because the first version of this type lacks them.
    #[serde(skip)]
    pub rules: DatabaseRules,
}

impl Definitions {
    /// A database with its layout, outside a change of mode.
    pub fn route(&self, database: Database) -> Database {
        self.rules.route(&self.homes, database)
    }
}

impl Moment {
    /// The databases of the change of mode.
    pub fn divisions(&self) -> Divisions {
        let rules = &self.definitions.rules.changing_rules;
        self.change.as_ref().map(|change| Divisions::new(change, rules)).unwrap_or_default()
    }
}

/// It stays with one node until that fails.
pub(super) struct Cutter {
    source: Target,
    purpose: Purpose,
    link: RefCell<Option<Link>>,
    failures: Cell<usize>,
    wants_users: Cell<bool>,
    /// It asks for cuts during a change of mode too.
    pub(super) knows_strays: Cell<bool>,
    /// See [`super::Capture::note_stored`].
    pub(super) stored_unix_ms: Cell<u64>,
}

impl Cutter {
    pub(super) fn new(source: &Target, purpose: Purpose) -> Self {
        let link = RefCell::new(Some(Link::new(source.node.clone(), &source.connect_options())));
        let wants_users = Cell::new(!matches!(purpose, Purpose::Standby | Purpose::Bridge));
        Self {
            source: source.clone(),
            purpose,
            link,
            failures: Cell::new(0),
            wants_users,
            // A bridge sends a whole database again when its layout changes, so it waits for the last piece.
            knows_strays: Cell::new(purpose != Purpose::Bridge),
            stored_unix_ms: Cell::new(0),
        }
    }

    pub(super) fn use_next_node(&self) {
        self.link.take();
        self.failures.update(|failures| failures + 1);
    }

    /// Without `members`, it takes no cut.
    pub(super) async fn take(&self, members: Option<Vec<Address>>) -> Result<Moment, FeedError> {
        let next = || {
            let node = members.iter().flatten().cycle().nth(self.failures.get()).unwrap_or(&self.source.node);
            Link::new(node.clone(), &self.source.connect_options())
        };
        let link = self.link.borrow_mut().get_or_insert_with(next).clone();
        self.take_at(&link, members.is_some()).await.inspect_err(|_| self.use_next_node())
    }

    async fn take_at(&self, link: &Link, has_cut: bool) -> Result<Moment, FeedError> {
        let stored = self.stored_unix_ms.get().to_string();
        let words: &[&[u8]] = match self.purpose {
            Purpose::Archive => &[b"CAROUSEL", b"CUT", b"ARCHIVE", stored.as_bytes()],
            Purpose::Standby => &[b"CAROUSEL", b"CUT", b"STANDBY", stored.as_bytes()],
            Purpose::Backup(_) | Purpose::EachSlot(_) | Purpose::Bridge => &[b"CAROUSEL", b"CUT"],
        };
        let cut = async |words: &[&[u8]]| {
            if !has_cut {
                return Ok((Cut { unix_ms: unix_ms(), ..Cut::default() }, None, DatabaseRules::default()));
            }
            let reply = link.call(words).await?;
            let parse = |json: &[u8]| {
                let FollowedLayout { change, .. } = serde_json::from_slice(json).ok()?;
                Some((serde_json::from_slice(json).ok()?, change, serde_json::from_slice(json).ok()?))
            };
            reply.as_bytes().and_then(parse).ok_or_else(|| link.not_understood())
        };
        let options: &[&[u8]] = if self.knows_strays.get() { &[b"LAYOUT", b"RULES"] } else { &[b"RULES"] };
        let words = [words, options].concat();
        // In this order on one connection, so the others are read right after the cut.
        let (cut, libraries, users, indexes) =
            futures::join!(cut(&words), link.call(&[b"FUNCTION", b"DUMP"]), self.users(link), indexes(link));
        let (Cut { id, unix_ms, positions, settings, homes }, change, rules) = cut?;
        let positions = Positions::from_text(&positions).filter(|all| all.has_all() == has_cut);
        let (Reply::Bulk(libraries), Some(positions)) = (libraries?, positions) else {
            return Err(link.not_understood());
        };
        let definitions = Definitions { libraries, users: users?, settings, homes, indexes: indexes?, rules };
        Ok(Moment { source: id, unix_ms, positions, definitions, change })
    }

    async fn users(&self, link: &Link) -> Result<Option<Vec<Vec<u8>>>, FeedError> {
        if !self.wants_users.get() {
            return Ok(None);
        }
        match link.call(&[b"ACL", b"LIST"]).await {
            Ok(lines) => Ok(lines
                .as_array()
                .map(|lines| lines.iter().filter_map(Reply::as_bytes).map(Vec::from).collect())),
            Err(error @ FeedError::Unavailable(_)) => Err(error),
            Err(_) => {
                self.wants_users.set(false);
                Ok(None)
            }
        }
    }
}

async fn indexes(link: &Link) -> Result<Vec<StoredIndex>, FeedError> {
    let reply = link.call(&[b"CAROUSEL", b"INDEXES"]).await?;
    reply.as_bytes().and_then(|json| serde_json::from_slice(json).ok()).ok_or_else(|| link.not_understood())
}
