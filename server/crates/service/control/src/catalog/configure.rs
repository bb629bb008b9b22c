//! `CONFIG SET` of what takes more than new values: ports and addresses, certificates, secrets, compression, and whether there is a log.

use std::sync::Arc;
use std::time::Duration;

use carousel_peer::secret::Secret;
use carousel_runtime::cadence::next_tick;
use carousel_settings::{Settings, SettingsChange};
use carousel_tls::TlsConfig;

use crate::catalog::compression::{check_room, update_notes};
use crate::catalog::error::ConfigureError;
use crate::error::{RequestError, Result};
use crate::node_rpc::stats_here;
use crate::run::Control;

impl Control {
    /// Makes a change take effect, and publishes it.
    ///
    /// # Errors
    /// Everything is as it was.
    pub(crate) async fn configure(&self, change: &SettingsChange) -> Result<String> {
        // One at a time, and nobody makes the node a member meanwhile, under ports that it is about to give up.
        let _joining = self.joining.lock().await;
        let reserved = self.reserved.lock().await;
        let before = self.view.settings();
        let mut after = Settings::clone(&before);
        change.apply(&mut after).map_err(RequestError::Reply)?;
        let changed = match () {
            () if after.appendonly != before.appendonly => "appendonly",
            () if after.port != before.port => "port",
            () if after.tls.port != before.tls.port => "tls-port",
            () if !after.has_ports_of(&before) => "peer-port",
            () => change.tls_setting().unwrap_or("bind"),
        };
        let refuse = |why| RequestError::Configure(changed.into(), why);
        if reserved.is_some() && !self.is_member() {
            return Err(refuse(ConfigureError::Joining));
        }
        if after.compression_ended_since(&before).is_some() {
            // This makes the shards publish their present sizes.
            stats_here(&self.view, &self.shards).await;
            check_room(&self.view, &after)?;
        }
        // Whether `port` is 0 decides whether nodes use TLS.
        let tls =
            match change.tls_setting().or((after.is_tls_only() != before.is_tls_only()).then_some("port")) {
                Some(name) => Some(
                    self.load_tls(&after).await.map_err(|why| RequestError::Configure(name.into(), why))?,
                ),
                None => None,
            };
        let secret = match change.secret_setting() {
            Some(name) => {
                self.load_secret(&after).await.map_err(|why| RequestError::Configure(name.into(), why))?
            }
            None => None,
        };
        let relaxation = self.checkpoints.prepare_sync_policy(&before, &after).await?;
        let listens_anew = !after.listens_as(&before);
        let done = match (changed, listens_anew) {
            // Each can fail, and then the other would have to be undone.
            ("appendonly", true) => Err(ConfigureError::LogAndPorts),
            ("appendonly", false) => self.turn_log(after.appendonly, &after).await,
            (_, true) => self.listen_anew(&before, &after).await,
            // Somebody else has done it meanwhile.
            (_, false) => Ok(()),
        };
        let published = done.map_err(refuse).and_then(|()| self.publish_change(change, tls, secret));
        drop(relaxation);
        if before.syncs_every_write() != after.syncs_every_write() {
            self.checkpoints.complete_sync_policy().await;
        }
        published?;
        update_notes(&self.view);
        change.warnings(&after).for_each(|warning| tracing::warn!("{warning}"));
        Ok("OK".into())
    }

    fn publish_change(
        &self,
        change: &SettingsChange,
        tls: Option<TlsConfig>,
        secret: Option<Secret>,
    ) -> Result<()> {
        if let Some(tls) = tls {
            self.view.tls.publish(tls);
            tracing::info!("loaded the TLS configuration; it applies to new connections");
        }
        if let Some(secret) = secret {
            self.group.dialer().guard().replace_secret(secret);
            tracing::info!("loaded the cluster secret; it applies to new connections");
        }
        // On what others have published meanwhile.
        self.view.settings.update(|settings| change.apply(settings)).map_err(RequestError::Reply)
    }

    /// Loads renewed certificates, every `tls-auto-reload-interval`.
    pub(crate) async fn reload_certificates(self: Arc<Self>) {
        let mut waited_s = 0;
        loop {
            next_tick(Duration::from_secs(1)).await;
            waited_s += 1;
            if !(1..=waited_s).contains(&self.view.settings().tls.auto_reload_interval_s) {
                continue;
            }
            waited_s = 0;
            // `CONFIG SET` must not change the files' names meanwhile.
            let _configuring = self.reserved.lock().await;
            let Ok(tls) = self.load_tls(&self.view.settings()).await else { continue };
            let old = self.view.tls.load();
            if let Some(why) = tls.regression_from(&old) {
                tracing::error!(
                    "the TLS configuration stays as it was: {why}. To load it anyway, set tls-cert-file again"
                );
            } else if !tls.has_certificates_of(&old) {
                self.view.tls.publish(tls);
                tracing::info!("reloaded the changed TLS certificates; they apply to new connections");
            }
        }
    }

    async fn load_tls(&self, after: &Settings) -> Result<TlsConfig, ConfigureError> {
        let (after, is_member) = (after.clone(), self.is_member());
        let loaded = tokio::task::spawn_blocking(move || after.load_tls(is_member)).await;
        loaded?.map_err(|why| {
            tracing::error!("the TLS configuration stays as it was: {why}");
            ConfigureError::Tls(why)
        })
    }

    async fn load_secret(&self, after: &Settings) -> Result<Option<Secret>, ConfigureError> {
        let first = after.cluster_secret_file.clone();
        let second = after.cluster_second_secret_file.clone();
        if first.is_empty() == self.group.dialer().guard().has_file() {
            return Err(ConfigureError::SecretAddedOrRemoved);
        }
        let loaded = tokio::task::spawn_blocking(move || Secret::from_settings(&first, &second)).await;
        loaded?.map_err(ConfigureError::Invalid)
    }

    /// The node is part of a cluster, or its data is.
    pub(crate) fn is_member(&self) -> bool {
        self.was_member || self.group.state().borrow().members.contains_key(&self.me)
    }

    async fn turn_log(&self, on: bool, after: &Settings) -> Result<(), ConfigureError> {
        if self.is_member() {
            // What its copies may claim after a restart was settled when it began.
            let word = if on { "yes" } else { "no" };
            return Err(ConfigureError::MemberLog { word });
        }
        if self.view.totals().log_lost > 0 {
            return Err(ConfigureError::LogFailed);
        }
        if on {
            self.checkpoints.begin_logs().await.map_err(|_| ConfigureError::NoLog)?;
            tracing::info!("there is a log from now on");
            return Ok(());
        }
        // From now on a stop relies on them.
        let save = |settings: &mut Settings| {
            settings.save.clone_from(&after.save);
            Ok::<_, std::convert::Infallible>(())
        };
        let Ok(()) = self.view.settings.update(save);
        self.checkpoints.end_logs().await;
        tracing::warn!(
            save = after.save.join(" "),
            "there is no log any more: until the next checkpoint, a restart finds what there was at this moment"
        );
        Ok(())
    }

    async fn listen_anew(&self, before: &Settings, after: &Settings) -> Result<(), ConfigureError> {
        after.check().map_err(ConfigureError::Invalid)?;
        if self.is_member() {
            if !after.has_ports_of(before) {
                return Err(ConfigureError::MemberPorts);
            }
            let state = self.group.state().borrow().clone();
            let host = state.members.get(&self.me).map_or("", |member| &member.spec.host);
            if before.listens_at(host) && !after.listens_at(host) {
                return Err(ConfigureError::MemberHost { host: host.into() });
            }
        }
        if let Err(error) = self.entrances.lock().await.change(before, after).await {
            tracing::error!("cannot listen on the new address, so the old one stays: {error}");
            return Err(if after.has_ports_of(before) && after.tls.port == before.tls.port {
                ConfigureError::NotBound
            } else {
                ConfigureError::PortInUse
            });
        }
        tracing::info!(
            port = after.port,
            tls_port = after.tls.port,
            peer_port = after.peer_port(),
            bind = after.bind.join(" "),
            "listening anew"
        );
        Ok(())
    }
}
