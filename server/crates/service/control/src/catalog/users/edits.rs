//! Computes the edits that a command or a changed file makes to the stored users.

use carousel_acl::file::Definitions;
use carousel_acl::{DEFAULT_USER, RuleError, User};
use carousel_cluster::config::{StoredUser, UserEdits, Users};
use carousel_protocol::NodeId;
use carousel_runtime::random::random_bytes;
use sha2::{Digest as _, Sha256};

/// Rules of one user. Each is compared with the others, on the thread that also renews leases.
const RULES_MAX: usize = 5000;

/// An `ACL SETUSER`.
#[derive(Clone, Copy)]
pub(super) struct SetUser<'a> {
    pub(super) name: &'a str,
    pub(super) rules: &'a [Vec<u8>],
    /// The hash of a `requirepass` that the rules find among the user's passwords.
    pub(super) requirepass: Option<&'a str>,
    /// The node that has received it.
    pub(super) me: NodeId,
    pub(super) all_channels: bool,
}

pub(super) fn set_user(users: &Users, command: SetUser<'_>) -> Result<UserEdits, RuleError> {
    let SetUser { name, rules, requirepass, me, all_channels } = command;
    if rules.len() > RULES_MAX {
        return Err(RuleError::TooMany(RULES_MAX));
    }
    let old = users.by_name.get(name);
    let request = digest(rules);
    // Tools for Redis Cluster send the command to every node. A repeat must not add a selector again, or fail on a
    // password that is already removed.
    if old.and_then(|old| old.last_request).is_some_and(|(last, node)| last == request && node != me) {
        return Ok(UserEdits::new());
    }
    let user = match old {
        Some(old) => User::from_stored(&old.rules)?,
        None if name == DEFAULT_USER => User::initial_default(),
        None => User::new(all_channels),
    };
    let requirepass = requirepass.map(|hash| format!("#{hash}").into_bytes());
    let rules = user.with_rules(requirepass.iter().chain(rules).map(Vec::as_slice), all_channels)?.describe();
    let count = |rules: &[u8]| rules.split(|byte| *byte == b' ').count();
    if count(&rules) > RULES_MAX.max(old.map_or(0, |old| count(&old.rules))) {
        return Err(RuleError::TooMany(RULES_MAX));
    }
    let new = StoredUser { last_request: Some((request, me)), ..stored(old, rules) };
    Ok([(name.to_owned(), Some(new))].into())
}

/// Takes all passwords from `default`, so that only `requirepass` logs in, or anybody if the user `is_open`.
pub(super) fn drop_default_passwords(users: &Users, is_open: bool) -> Result<UserEdits, RuleError> {
    let Some(old) = users.by_name.get(DEFAULT_USER) else { return Ok(UserEdits::new()) };
    let user = User::from_stored(&old.rules)?;
    if user.needs_no_password || !is_open && user.password_hashes.is_empty() {
        return Ok(UserEdits::new());
    }
    let rule: &[u8] = if is_open { b"nopass" } else { b"resetpass" };
    let rules = user.with_rules([rule], false)?.describe();
    Ok([(DEFAULT_USER.to_owned(), Some(stored(Some(old), rules)))].into())
}

pub(super) fn delete<'a>(users: &Users, names: impl IntoIterator<Item = &'a String>) -> UserEdits {
    names
        .into_iter()
        .filter(|name| users.by_name.contains_key(*name))
        .map(|name| (name.clone(), None))
        .collect()
}

/// Applies what differs between two versions of a file. Other users stay as they are.
pub(super) fn between(users: &Users, before: &Definitions, after: &Definitions) -> UserEdits {
    let mut edits = delete(users, before.keys().filter(|name| !after.contains_key(*name)));
    for (name, rules) in after.iter().filter(|(name, rules)| before.get(*name) != Some(rules)) {
        let old = users.by_name.get(name);
        if old.is_none_or(|old| old.rules != *rules) {
            edits.insert(name.clone(), Some(stored(old, rules.clone())));
        }
    }
    edits
}

/// Adds those of `own` whose names are free.
pub(super) fn merge(users: &Users, own: &Users) -> UserEdits {
    let missing = own.by_name.iter().filter(|(name, _)| !users.by_name.contains_key(*name));
    missing.map(|(name, user)| (name.clone(), Some(user.clone()))).collect()
}

pub(super) fn definitions(users: &Users) -> Definitions {
    users.by_name.iter().map(|(name, user)| (name.clone(), user.rules.clone())).collect()
}

fn stored(old: Option<&StoredUser>, rules: Vec<u8>) -> StoredUser {
    let id = old.map_or_else(|| u64::from_le_bytes(random_bytes()), |old| old.id);
    StoredUser { id, rules, last_request: None }
}

fn digest(rules: &[Vec<u8>]) -> u64 {
    let mut hash = Sha256::new();
    for rule in rules {
        hash.update((rule.len() as u64).to_le_bytes());
        hash.update(rule);
    }
    u64::from_le_bytes(hash.finalize()[..8].try_into().expect("eight bytes"))
}
