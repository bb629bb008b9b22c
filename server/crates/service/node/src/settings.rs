//! Puts the lasting values of the settings in force, and keeps the node's record of them in its data directory.

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;

use carousel_protocol::text::printable;
use carousel_settings::lasting::{Lasting, Lines, Record};
use carousel_settings::scope::REQUIREPASS;
use carousel_settings::{
    PasswordDigest, RewriteError, Settings, SettingsChange, SettingsError, checked_file,
};
use carousel_wal::DiskStorage;
use carousel_wal::storage::replace_file;
use parking_lot::{Mutex, MutexGuard};

use crate::NodeView;

/// The lasting values, and their file.
#[derive(Default)]
pub struct SettingStore {
    lasting: Mutex<Lasting>,
    /// `None` if the node is to store nothing. It is locked while the file is written.
    file: Mutex<Option<RecordFile>>,
}

struct RecordFile {
    path: PathBuf,
    /// `None` if there is no file.
    content: Option<Record>,
}

impl NodeView {
    pub fn lasting(&self) -> MutexGuard<'_, Lasting> {
        self.setting_store.lasting.lock()
    }

    /// Reads the record, and puts the lasting values in force. Call it before the first client is accepted. A node that is not to
    /// `store` anything starts from its lines alone.
    ///
    /// # Errors
    /// The record of a lone node is damaged. A member gets the values from its cluster again.
    pub fn resume_settings(&self, lines: Lines, stores: bool) -> Result<(), SettingsError> {
        let path = self.settings().dir.join(carousel_wal::SETTINGS_FILE);
        let record = match checked_file::read(&path) {
            _ if !stores => None,
            Ok(record) => record,
            Err(error) if self.is_member() => {
                tracing::warn!(
                    "cannot read {}, so edits of the settings file do not count this time: {error}",
                    path.display()
                );
                None
            }
            Err(error) => {
                let reason = format!(
                    "cannot read the stored settings: {error}. If you remove the file, put the password and the other changed \
                     settings into the node's settings file first"
                );
                return Err(SettingsError { place: path.display().to_string(), reason });
            }
        };
        *self.setting_store.file.lock() = stores.then(|| RecordFile { path, content: record.clone() });
        let mut lasting = Lasting::start(record, lines);
        self.password.note_line(&self.settings(), lasting.is_edited(REQUIREPASS));
        if !self.is_member() {
            lasting.take_edits_alone();
        }
        for name in lasting.kept() {
            tracing::warn!(
                "{name} stays in force although its line is gone. To end that, give it another value"
            );
        }
        let mut names = Vec::from_iter(lasting.names());
        names.retain(|name| lasting.overrides_line(name));
        *self.lasting() = lasting;
        self.apply_lasting(&names);
        Ok(())
    }

    /// Puts the lasting values of these settings in force.
    pub fn apply_lasting(&self, names: &[String]) {
        if names.is_empty() {
            return;
        }
        let lasting = self.lasting();
        let Ok(()) = self.settings.update(|settings| {
            for name in names {
                if let Err(why) = settings.set_stored(name, &lasting.value(name)) {
                    tracing::warn!("cannot apply the stored value of {}: {why}", printable(name));
                }
            }
            settings.maxclients = settings.maxclients.min(self.process.clients_possible);
            Ok::<_, Infallible>(())
        });
        drop(lasting);
        self.review_password_text();
    }

    /// Writes the record if it has changed. Blocks on the disk.
    ///
    /// # Errors
    /// The disk does not take it.
    pub fn save_lasting(&self) -> io::Result<()> {
        let mut file = self.setting_store.file.lock();
        let Some(file) = file.as_mut() else { return Ok(()) };
        let record = self.lasting().record().clone();
        // A member needs even an empty record, or the first line that it gets would not count.
        let is_needless = file.content.is_none() && record == Record::default() && !self.is_member();
        if file.content.as_ref() != Some(&record) && !is_needless {
            replace_file(&DiskStorage, &file.path, &checked_file::encode(&record))?;
            file.content = Some(record);
        }
        Ok(())
    }

    /// Rewrites the settings file with the values in force. Blocks on the disk.
    ///
    /// # Errors
    /// The node has no such file, or cannot write it.
    pub fn rewrite_settings(&self) -> Result<(), RewriteError> {
        let settings = self.settings();
        if settings.config_file.is_none() {
            return Err(RewriteError::NoFile);
        }
        // The record comes first, or the next start could take the new lines for edits.
        self.lasting().begin_rewrite(&settings);
        self.save_lasting()?;
        carousel_settings::rewrite_file(&settings)?;
        self.lasting().end_rewrite(&settings);
        if let Some(written) = PasswordDigest::of_text(&settings.requirepass) {
            let Ok(()) = self.settings.update(|settings| {
                settings.line_password = Some(written);
                Ok::<_, Infallible>(())
            });
            self.password.note_line(&settings, false);
        }
        Ok(self.save_lasting()?)
    }

    /// The settings that this node would have after a `CONFIG SET`.
    ///
    /// # Errors
    /// The error reply, in Redis' words.
    pub fn settings_after(&self, change: &SettingsChange) -> Result<Settings, String> {
        let mut after = Settings::clone(&self.settings());
        change.apply(&mut after)?;
        let possible = self.process.clients_possible;
        if after.maxclients > possible {
            let why = "The operating system is not able to handle the specified number of clients, try with";
            return Err(SettingsChange::failed("maxclients", &format!("{why} {possible}")));
        }
        match change.value_of(REQUIREPASS) {
            Some("") if after.line_password.is_some() => {
                let why = "the node's file or flags have a password. Remove it there, restart the node, and try again";
                return Err(SettingsChange::failed(REQUIREPASS, why));
            }
            Some(_) => after.check_password().map_err(|why| SettingsChange::failed(REQUIREPASS, &why))?,
            None => {}
        }
        Ok(after)
    }
}
