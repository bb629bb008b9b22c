//! Keeps `requirepass` and the passwords of the user `default` as one set, as in Redis: a command on either replaces both.
//!
//! The cluster stores only digests. The text travels from node to node.

use std::sync::Arc;

use carousel_acl::DEFAULT_USER;
use carousel_admin::control_request::acl::AclRequest;
use carousel_cluster::config::SettingEdits;
use carousel_node::password::required_password;
use carousel_settings::scope::REQUIREPASS;
use carousel_settings::{PasswordDigest, password_bytes};

use super::RETRY_PAUSE;
use super::questions::Question;
use crate::error::Result;
use crate::run::Control;

impl Control {
    /// Completes a change of `requirepass` to this text.
    pub(super) async fn end_other_passwords(&self, text: &str) -> Result<()> {
        self.users.drop_default_passwords(text.is_empty(), || true).await?;
        self.view.review_password_text();
        self.spread_password(&password_bytes(text)).await;
        Ok(())
    }

    /// Answers an `ACL` command. One that takes `requirepass` from `default` changes that setting too.
    pub(crate) async fn change_users(&self, request: AclRequest) -> Result<String> {
        let rules = match &request {
            AclRequest::SetUser(name, rules) if name == DEFAULT_USER => rules.clone(),
            _ => return Ok(self.users.answer(request, None).await?),
        };
        let replaces = rules.iter().any(|rule| removes_password(rule));
        let settings = self.view.settings();
        let required = required_password(&settings, &self.view.acl.table.load()).filter(|_| replaces);
        let reply = self.users.answer(request, required.map(|digest| &*digest.hash)).await?;
        let default = self.view.acl.table.load().default_user().clone();
        let added = rules.iter().filter_map(|rule| rule.strip_prefix(b">"));
        let newest = added.into_iter().rfind(|text| default.user.has_password(text));
        let is_ended = match required {
            Some(required) => !default.user.password_hashes.contains(&required.hash),
            None => replaces && newest.is_some(),
        };
        if is_ended {
            self.store_password(newest.map(PasswordDigest::of)).await?;
        }
        if let Some(text) = newest {
            self.spread_password(text).await;
        }
        Ok(reply)
    }

    async fn store_password(&self, digest: Option<PasswordDigest>) -> Result<()> {
        let edits = SettingEdits::from([(REQUIREPASS.into(), Some(PasswordDigest::encode(digest.as_ref())))]);
        if self.is_member() {
            return self.store_settings(edits).await;
        }
        let stored = self.store_alone(edits).await;
        self.view.apply_lasting(&[REQUIREPASS.into()]);
        stored
    }

    async fn spread_password(&self, text: &[u8]) {
        if self.view.learn_password(text) && self.group.dialer().guard().is_required() {
            self.ask_others(Question::LearnPassword(text.into())).await;
        }
    }

    /// Offers the password's text to members that have restarted, joined or been away, once only members reach the peer ports.
    pub(crate) async fn offer_password(self: Arc<Self>) {
        let mut states = self.group.state();
        let mut reach = self.group.unreachable();
        let mut accepted = None;
        loop {
            // Without a change, each node has its own line.
            let is_stored = states.borrow_and_update().settings.contains_key(REQUIREPASS);
            let mut is_pending = false;
            if is_stored {
                let text = self
                    .view
                    .settings()
                    .password_text()
                    .filter(|_| self.group.dialer().guard().is_required());
                let offer = text.map(|text| (text, self.reachable_others()));
                // The text may arrive later than the state.
                is_pending = offer.is_none() && !self.view.is_open();
                if let Some((text, others)) = offer.as_ref().filter(|_| offer != accepted) {
                    let answers = self.ask_others(Question::LearnPassword(text.clone())).await;
                    is_pending = answers.values().flatten().count() < others.len();
                }
                accepted = offer.filter(|_| !is_pending);
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = reach.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_PAUSE), if is_pending => {}
            }
        }
    }
}

fn removes_password(rule: &[u8]) -> bool {
    matches!(&rule.to_ascii_lowercase()[..], b"reset" | b"resetpass" | b"nopass" | [b'<' | b'!', ..])
}
