//! Redis' data files in the data directory. A node does not load them, and its operator may believe that it does.

use carousel_settings::{Settings, SettingsError, foreign};

use super::data_dir;

/// Refuses a first start beside such files: the node would answer as if all keys were gone. A later start only warns.
pub(crate) fn check(settings: &Settings) -> Result<(), SettingsError> {
    let [dump, logs, log] = ["dbfilename", "appenddirname", "appendfilename"]
        .map(|name| foreign::find(name).expect("a setting of Redis").value(settings));
    // An append-only file is at least as recent as the dump beside it, unless Redis no longer writes it.
    let mut found = vec![logs, log, dump];
    found.retain(|name| !name.is_empty() && settings.dir.join(name).exists());
    let Some(&newest) = found.first() else { return Ok(()) };
    let finding = format!("{} contains {} from Redis", settings.dir.display(), found.join(" and "));
    let import = format!("cluster-admin import {}", if newest == dump { "--rdb" } else { "--aof" });
    if !data_dir::was_used(&settings.dir) {
        let reason = format!(
            "{finding}, which Carousel does not load at a start. Move that to another folder, start the node, and run \
             `{import} FOLDER/{newest}` before clients connect"
        );
        return Err(SettingsError { place: "dir".into(), reason });
    }
    tracing::warn!(
        "{finding}. Carousel has not loaded this data and does not update these files. To load it, run `{import} {}`. Move the \
         files away to end this warning",
        settings.dir.join(newest).display()
    );
    Ok(())
}
