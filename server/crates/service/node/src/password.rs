//! The password of the user `default`: which `requirepass` is in force, and the text that the node knows of it.
//!
//! Only digests are stored, and decide a login. The text serves `CONFIG GET` and `CONFIG REWRITE`.

use std::convert::Infallible;
use std::sync::Arc;

use carousel_acl::{Account, Table, password_hash};
use carousel_settings::{PasswordDigest, Settings, password_text};
use parking_lot::Mutex;

use crate::NodeView;

/// The `requirepass` of the node's file or flags.
#[derive(Default)]
pub struct LinePassword(Mutex<Line>);

#[derive(Default)]
struct Line {
    text: Option<Vec<u8>>,
    is_edited: bool,
}

impl LinePassword {
    pub(crate) fn note_line(&self, settings: &Settings, is_edited: bool) {
        *self.0.lock() = Line { text: settings.password_text(), is_edited };
    }

    /// Whether the line had changed when the node started.
    pub fn is_edited(&self) -> bool {
        self.0.lock().is_edited
    }
}

/// The `requirepass` that is in force beside these users. A node whose file has a password never serves without one.
pub fn required_password<'a>(settings: &'a Settings, table: &Table) -> Option<&'a PasswordDigest> {
    settings.password.as_ref().or(settings.line_password.as_ref().filter(|_| table.is_open()))
}

impl NodeView {
    /// The user, if it is on and this is its password.
    pub fn authenticate<'a>(
        &self,
        table: &'a Table,
        name: &[u8],
        password: &[u8],
    ) -> Option<&'a Arc<Account>> {
        let settings = self.settings();
        table.authenticate(name, password, required_password(&settings, table).map(|digest| &*digest.hash))
    }

    /// Whether `default` has a password with this hash, even if that user is off.
    fn is_hash_of_default(&self, settings: &Settings, hash: &String) -> bool {
        let table = self.acl.table.load();
        let is_required = required_password(settings, &table).is_some_and(|required| required.hash == *hash);
        is_required || table.default_user().user.password_hashes.contains(hash)
    }

    /// Whether the node's flags or file have a `requirepass` that does not log in, because it has been changed since.
    pub fn is_own_password_overridden(&self) -> bool {
        let settings = self.settings();
        settings.line_password.as_ref().is_some_and(|line| !self.is_hash_of_default(&settings, &line.hash))
    }

    /// Forgets a text that is no password of `default` any more, and takes that of the node's line if that is one.
    pub fn review_password_text(&self) {
        let is_stale = |settings: &Settings| {
            settings
                .password_text()
                .is_some_and(|text| !self.is_hash_of_default(settings, &password_hash(&text)))
        };
        if is_stale(&self.settings()) {
            let Ok(()) = self.settings.update(|settings| {
                if is_stale(settings) {
                    settings.requirepass.clear();
                }
                Ok::<_, Infallible>(())
            });
        }
        let line = self.password.0.lock().text.clone();
        if let Some(text) = line {
            self.learn_password(&text);
        }
    }

    /// Takes the text of a password of `default` as `requirepass`, if that is empty. Returns whether `default` has it.
    pub fn learn_password(&self, password: &[u8]) -> bool {
        let settings = self.settings();
        let is_valid = self.is_hash_of_default(&settings, &password_hash(password));
        if is_valid && settings.requirepass.is_empty() {
            // It stays empty beside a `user` line that contradicts it, because a rewritten file would not start the node.
            let _ = self.settings.update(|settings| {
                settings.requirepass = password_text(password);
                settings.check_password()
            });
        }
        is_valid
    }
}
