//! The node's users in force: logging clients in, recording denials, and applying a change to connected clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use carousel_acl::{Account, Context, Denial, DenialLog, Event, Reason, Table};
use carousel_cluster::config::Users;
use carousel_commands::Now;
use carousel_protocol::Database;
use carousel_shard::command::{OwnedCommand, User};

use super::{NodeView, Published};
use crate::clients::session::Session;

/// The users and the log of their denials.
pub struct Acl {
    pub table: Published<Table>,
    pub log: DenialLog,
    /// The revision of the cluster's users that `table` includes.
    pub revision: AtomicU64,
}

impl Default for Acl {
    fn default() -> Self {
        Self {
            table: Published::new(Table::default()),
            log: DenialLog::default(),
            revision: AtomicU64::new(0),
        }
    }
}

/// Why [`NodeView::authorize`] refuses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AccessError {
    /// The credentials are missing or wrong, or the user is off.
    Unauthenticated,
    /// The user may not run the command.
    Forbidden,
}

impl NodeView {
    /// Whether a client gets in without a password.
    pub fn is_open(&self) -> bool {
        !self.settings().has_password() && self.acl.table.load().is_open()
    }

    /// Checks a request that does not come through a client connection. `credentials` are a user name and a password.
    /// `command` is a valid command, such as `["SLOWLOG", "GET"]`. `ACL LOG` shows `client` for wrong credentials or a denial.
    ///
    /// # Errors
    /// Why a client with these credentials could not run the command.
    pub fn authorize(
        &self,
        credentials: Option<(&[u8], &[u8])>,
        command: &[&str],
        (client, now): (&str, Now),
    ) -> Result<(), AccessError> {
        let table = self.acl.table.load();
        let settings = self.settings();
        let log = |reason, object, user: &[u8]| {
            let event = Event { reason, context: Context::TopLevel, object, user: user.into() };
            self.acl.log.add(event, client.into(), now.unix_ms, settings.acllog_max_len as usize);
        };
        let account = match credentials {
            Some((name, password)) => self.authenticate(&table, name, password).or_else(|| {
                log(Reason::Auth, b"AUTH".into(), name);
                None
            }),
            // A browser first asks without credentials.
            None => self.is_open().then(|| table.default_user()),
        };
        let account = account.ok_or(AccessError::Unauthenticated)?;
        let words: Vec<_> = command.iter().map(|word| word.as_bytes()).collect();
        let command = OwnedCommand::command(Database::MAIN, &words);
        account.user.check(command.spec, command.argv(), command.database).map_err(|denial| {
            log(denial.reason(), denial.object(), account.name.as_bytes());
            AccessError::Forbidden
        })
    }

    /// Logs a new connection in as the first enabled user among the names in its certificate. Without one it stays `default`.
    pub fn log_in_by_certificate(&self, session: &mut Session, names: &[String], now: Now) {
        let Some(first) = names.first() else { return };
        let version = self.acl.table.version();
        let table = self.acl.table.load();
        let mut accounts = names.iter().filter_map(|name| table.named(name.as_bytes()));
        if let Some(account) = accounts.find(|account| account.user.is_enabled) {
            session.authenticated = true;
            return session.set_user(account, &table, version);
        }
        let reason = Reason::Certificate;
        let context = Context::TopLevel;
        let name = first.as_bytes();
        self.log_event(Event { reason, context, object: name.into(), user: name.into() }, session.id, now);
    }

    /// Gives a session the user of a new connection.
    pub fn log_out(&self, session: &mut Session) {
        let version = self.acl.table.version();
        let table = self.acl.table.load();
        session.authenticated = table.is_open() && !self.settings().has_password();
        session.set_user(table.default_user(), &table, version);
    }

    /// `AUTH`. A failure is logged and leaves the session as it is. `command` is the name of the command.
    pub fn log_in(
        &self,
        session: &mut Session,
        command: &[u8],
        name: &[u8],
        password: &[u8],
        now: Now,
    ) -> bool {
        let version = self.acl.table.version();
        let table = self.acl.table.load();
        let Some(account) = self.authenticate(&table, name, password) else {
            let reason = Reason::Auth;
            let context = Context::TopLevel;
            self.log_event(
                Event { reason, context, object: command.into(), user: name.into() },
                session.id,
                now,
            );
            return false;
        };
        session.authenticated = true;
        session.set_user(account, &table, version);
        self.close_subscribers_without_access(&table, Some(session.id));
        true
    }

    /// Brings a session up to date with the users. It is to close if its user has been deleted.
    #[inline]
    pub fn refresh_login(&self, session: &mut Session) {
        if session.login.version != self.acl.table.version() {
            self.reload_login(session);
        }
    }

    #[cold]
    fn reload_login(&self, session: &mut Session) {
        let version = self.acl.table.version();
        let table = self.acl.table.load();
        let old = session.client.account().unwrap_or_else(|| table.default_user().clone());
        let account = table.numbered(old.serial).cloned().unwrap_or_else(|| {
            session.closing = true;
            Account::deleted(&old.name)
        });
        session.set_user(&account, &table, version);
        // It may have subscribed under the old rules, after the subscribers were checked.
        self.close_subscribers_without_access(&table, Some(session.id));
    }

    /// The user whose permissions a caller's commands must be checked against.
    #[inline]
    pub fn limits_of(&self, user: Option<User>) -> Option<Arc<Account>> {
        let Some(User::Limited(serial)) = user else { return None };
        Some(self.acl.table.load().numbered(serial).cloned().unwrap_or_else(|| Account::deleted("(deleted)")))
    }

    /// Records a denial in `ACL LOG`.
    #[cold]
    pub fn log_denial(&self, account: &Account, denial: Denial<'_>, context: Context, client: u64, now: Now) {
        let user = account.name.clone().into_bytes();
        self.log_event(
            Event { reason: denial.reason(), context, object: denial.object(), user },
            client,
            now,
        );
    }

    /// Records in `ACL LOG` that a caller has failed to prove a password.
    pub fn log_refused_node(&self) {
        let object = b"carousel|nodecall".into();
        let event = Event {
            reason: Reason::Auth,
            context: Context::TopLevel,
            object,
            user: carousel_acl::DEFAULT_USER.into(),
        };
        self.acl.log.add(
            event,
            String::new(),
            crate::clock::now().unix_ms,
            self.settings().acllog_max_len as usize,
        );
    }

    fn log_event(&self, event: Event, client: u64, now: Now) {
        let line = self.clients.get(client).map(|client| client.line(now)).unwrap_or_default();
        self.acl.log.add(event, line, now.unix_ms, self.settings().acllog_max_len as usize);
    }

    /// Puts users in force. Disconnects the clients of deleted users, and subscribers that lose a channel.
    ///
    /// `has_joined` says that the cluster's users replace those of a lone node. If `default` then needs another password,
    /// its clients are disconnected too: they have never authenticated to this cluster.
    pub fn publish_users(&self, users: &Users, has_joined: bool) {
        let old = self.acl.table.load();
        if !old.is_of(users) {
            let table = Arc::new(old.with(users));
            self.acl.table.publish(table.clone());
            let login = |table: &Table| {
                let user = &table.default_user().user;
                (user.is_enabled, user.needs_no_password, user.password_hashes.clone())
            };
            let closes_default = has_joined && !table.is_open() && login(&old) != login(&table);
            for client in self.clients.all() {
                let serial = client.user_serial();
                let is_gone = table.numbered(serial).is_none() && !client.is_changing_users();
                if is_gone || serial == 0 && closes_default {
                    client.kill();
                }
                client.wake();
            }
            self.close_subscribers_without_access(&table, None);
            self.review_password_text();
        }
        self.acl.revision.store(users.revision, Ordering::Release);
    }

    /// Checks the subscriptions of one client, or of all.
    fn close_subscribers_without_access(&self, table: &Table, only: Option<u64>) {
        self.pubsub.close_subscribers(only, |client, name, is_pattern| {
            !table
                .numbered(client.user_serial())
                .is_some_and(|account| account.user.has_channel(name, is_pattern))
        });
    }
}
