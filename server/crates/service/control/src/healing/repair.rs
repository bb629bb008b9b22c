//! A member that starts with damaged files moves them aside, and the other nodes refill it.
//!
//! Without its logs, its copies count for no recovery. Without its config database, it does not vote. Both last until it has caught up.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::Context;
use carousel_cluster::config::ClusterState;
use carousel_raft::{ConfigGroup, GroupOptions, NodeHandler, OpenError};
use carousel_wal::{DataDir, DiskStorage, RecoverError, damaged};

use crate::startup::notes::Note;

/// The data directory, once it is known to be that of one member among others. A panic hook needs it.
static MEMBER_DIR: OnceLock<PathBuf> = OnceLock::new();

/// From now on, damage to the config database of a member that is not the only one is repaired. Call it before that file is opened.
pub(crate) fn allow_config_repair(dir: &DataDir<DiskStorage>) {
    if dir.was_members() && Note::OnlyMember.read(dir.path()).is_none() {
        MEMBER_DIR.get_or_init(|| dir.path().to_owned());
    }
}

/// Opens the config group. A member whose database is damaged begins with an empty one.
pub(crate) async fn open_group(
    options: GroupOptions,
    handler: NodeHandler,
) -> Result<ConfigGroup, OpenError> {
    match ConfigGroup::open(options.clone(), handler.clone()).await {
        Err(error) if move_config_aside(&error) => ConfigGroup::open(options, handler).await,
        opened => opened,
    }
}

/// Returns whether the error is damage to a member's config database, and that has been moved.
pub(crate) fn move_config_aside(error: &OpenError) -> bool {
    let (Some(dir), Some(file)) = (MEMBER_DIR.get(), error.damaged_file()) else { return false };
    let moved = damaged::begin_repair(dir).and_then(|repair| {
        std::fs::rename(file, repair.join(file.file_name().unwrap_or_default()))?;
        announce(file, &repair);
        Ok(())
    });
    moved.inspect_err(|error| tracing::error!(%error, "cannot move {} aside", file.display())).is_ok()
}

/// The file or directory whose damage has stopped a member's start.
pub(crate) fn damaged_log<'e>(dir: &DataDir<DiskStorage>, error: &'e anyhow::Error) -> Option<&'e Path> {
    error.downcast_ref::<RecoverError>()?.damaged_file().filter(|_| dir.was_members())
}

/// Whether the node's slots have copies elsewhere. A member that has lost its config database too must assume so.
pub(crate) fn can_be_refilled(dir: &DataDir<DiskStorage>, state: &ClusterState) -> bool {
    state.slots.runs().iter().all(|run| run.replicas != [dir.node_id()])
}

/// Moves the logs of all shards, because transactions tie them together.
pub(crate) fn move_logs_aside(dir: &mut DataDir<DiskStorage>, file: &Path) -> anyhow::Result<()> {
    let repair = damaged::begin_repair(dir.path())
        .with_context(|| format!("{} is damaged, and cannot be moved aside", file.display()))?;
    dir.move_logs(&repair)?;
    announce(file, &repair);
    Ok(())
}

fn announce(file: &Path, repair: &Path) {
    tracing::error!(
        "{} is damaged or missing. The affected files were moved to {}, and this node is refilled from the other nodes. Check the disk",
        file.display(),
        repair.display()
    );
}

/// Ends the repairs of a node that has caught up. After a lossy recovery, the damaged files may have writes that no other node has.
pub(crate) fn finish(dir: &Path, state: &ClusterState) -> io::Result<()> {
    Note::LastRefill.remove(dir);
    for repair in damaged::unfinished_repairs(dir)? {
        if state.losses.is_empty() {
            std::fs::remove_dir_all(repair)?;
            tracing::info!("the repair is complete, and the damaged files are deleted");
        } else {
            let kept = damaged::keep(&repair)?;
            tracing::warn!(
                "the repair is complete. The damaged files stay in {}, because the cluster has had a lossy recovery",
                kept.display()
            );
        }
    }
    Ok(())
}
