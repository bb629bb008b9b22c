//! The users that a node has in force.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use carousel_cluster::config::{StoredUser, Users};

use super::selector::Selector;
use super::user::{DEFAULT_USER, User, password_hash};

/// A user under its name.
pub struct Account {
    pub name: String,
    /// Names it within this process. A user that is deleted and made again gets another. `default` has 0.
    pub serial: u32,
    pub user: User,
    /// Some command, key, channel or database is denied, so its commands must be checked.
    pub is_limited: bool,
    stored: Option<StoredUser>,
}

impl Account {
    fn new(name: &str, serial: u32, user: User, stored: Option<StoredUser>) -> Arc<Self> {
        let is_limited = !user.selectors.iter().any(|selector| selector.allows_everything());
        Arc::new(Self { name: name.into(), serial, user, is_limited, stored })
    }

    /// Stands in for a user that has been deleted. It may do nothing.
    pub fn deleted(name: &str) -> Arc<Self> {
        Self::new(name, u32::MAX, User::new(false), None)
    }

    pub fn is_default(&self) -> bool {
        self.serial == 0
    }
}

/// All users. There always is a `default`.
pub struct Table {
    by_name: BTreeMap<String, Arc<Account>>,
    by_serial: HashMap<u32, Arc<Account>>,
    last_serial: u32,
    /// What it was made from.
    source: Arc<BTreeMap<String, StoredUser>>,
}

impl Default for Table {
    fn default() -> Self {
        let empty = Self {
            by_name: BTreeMap::new(),
            by_serial: HashMap::new(),
            last_serial: 0,
            source: Arc::default(),
        };
        empty.with(&Users::default())
    }
}

impl Table {
    /// Whether it has exactly these users.
    pub fn is_of(&self, users: &Users) -> bool {
        self.source == users.by_name
    }

    /// The table of `users`. Those that this one has keep their serial numbers.
    pub fn with(&self, users: &Users) -> Self {
        let mut by_name = BTreeMap::new();
        let mut last_serial = self.last_serial;
        by_name.insert(DEFAULT_USER.to_owned(), Account::new(DEFAULT_USER, 0, User::initial_default(), None));
        for (name, stored) in users.by_name.iter() {
            // A user that a lone node and its cluster define alike is the same user.
            let is_same = |old: &StoredUser| old.id == stored.id || old.rules == stored.rules;
            let serial = match self.by_name.get(name) {
                Some(old) if old.stored.as_ref() == Some(stored) => {
                    by_name.insert(name.clone(), old.clone());
                    continue;
                }
                Some(old) if old.is_default() || old.stored.as_ref().is_some_and(is_same) => old.serial,
                _ => {
                    last_serial += 1;
                    last_serial
                }
            };
            let user = User::from_stored(&stored.rules).unwrap_or_else(|error| {
                tracing::error!(
                    "user {name} is disabled, because this version cannot read it: {}",
                    error.in_file()
                );
                User::new(false)
            });
            by_name.insert(name.clone(), Account::new(name, serial, user, Some(stored.clone())));
        }
        let by_serial = by_name.values().map(|account| (account.serial, account.clone())).collect();
        let new = Self { by_name, by_serial, last_serial, source: users.by_name.clone() };
        let absent: Vec<_> = new.absent_names().difference(&self.absent_names()).copied().collect();
        if !absent.is_empty() {
            tracing::warn!(
                "ACL rules name commands that Carousel does not have. They are kept and have no effect: {}",
                absent.join(", ")
            );
        }
        new
    }

    fn absent_names(&self) -> BTreeSet<&str> {
        self.iter().flat_map(|account| &account.user.selectors).flat_map(Selector::absent_names).collect()
    }

    /// All users, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Account>> {
        self.by_name.values()
    }

    pub fn named(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.by_name.get(std::str::from_utf8(name).ok()?)
    }

    pub fn numbered(&self, serial: u32) -> Option<&Arc<Account>> {
        self.by_serial.get(&serial)
    }

    pub fn default_user(&self) -> &Arc<Account> {
        &self.by_name[DEFAULT_USER]
    }

    /// Whether a client needs no `AUTH`, unless `requirepass` is set.
    pub fn is_open(&self) -> bool {
        let user = &self.default_user().user;
        user.is_enabled && user.needs_no_password
    }

    /// The user, if it is on and this is its password. `requirepass` is the hash of one more password of `default`, and overrides
    /// its `nopass`.
    pub fn authenticate(
        &self,
        name: &[u8],
        password: &[u8],
        requirepass: Option<&str>,
    ) -> Option<&Arc<Account>> {
        let account = self.named(name)?;
        let is_right = match requirepass.filter(|_| account.is_default()) {
            Some(expected) => expected == password_hash(password),
            None => account.user.needs_no_password,
        };
        (account.user.is_enabled && (is_right || account.user.has_password(password))).then_some(account)
    }
}
