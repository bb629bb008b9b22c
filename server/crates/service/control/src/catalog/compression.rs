//! `compress-values` and `list-compress-depth`, which must not be lost at a restart: the data may fit only while it is compressed.
//!
//! A cluster stores both settings, because a plan assumes that a copy has about the same size on every node. Each node also keeps a
//! [note](Note::Compression) of each while its next start must load the data compressed. That serves a lone node, a member whose config
//! database is damaged, and a node whose remaining compressed values have no room to expand although the setting is off.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use carousel_node::{NodeView, free_memory_bytes};
use carousel_runtime::cadence::next_tick;
use carousel_settings::Settings;
use carousel_settings::scope::{COMPRESS_VALUES, LIST_COMPRESS_DEPTH};

use crate::catalog::error::ConfigureError;
use crate::error::RequestError;
use crate::startup::notes::Note;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MIB: u64 = 1 << 20;

/// Decides whether the data is loaded compressed.
pub(crate) fn decide_before_load(view: &NodeView) {
    decide_list_depth(view);
    let settings = view.settings();
    let was_on = Note::Compression.read(&settings.dir).is_some();
    if was_on && !settings.compress_values {
        tracing::info!("{COMPRESS_VALUES} is on, because the last run had compressed values");
        change(view, |settings| settings.compress_values = true);
    }
    update_notes(view);
}

/// Takes the depth of the last run, unless the settings compress more of a list.
fn decide_list_depth(view: &NodeView) {
    let settings = view.settings();
    let own = settings.packing.list_compress_depth;
    if let Some(noted) = noted_depth(&settings).filter(|noted| own == 0 || *noted < own) {
        tracing::info!("{LIST_COMPRESS_DEPTH} is {noted}, because the last run had compressed lists");
        change(view, |settings| settings.packing.list_compress_depth = noted);
    }
}

/// The depth in the node's note. A damaged note counts as the depth that takes the least memory.
fn noted_depth(settings: &Settings) -> Option<usize> {
    let line = Note::ListDepth.read(&settings.dir)?;
    Some(line.parse().map_or(1, |depth: u32| depth.clamp(1, i32::MAX as u32) as usize))
}

fn change(view: &NodeView, change: impl FnOnce(&mut Settings)) {
    let Ok(()) = view.settings.update(|settings| {
        change(settings);
        Ok::<_, Infallible>(())
    });
}

/// What decides how the next start loads the data.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Situation {
    compress_values: bool,
    /// `list-compress-depth`.
    depth: usize,
    /// The data would not fit at its full size.
    lacks_room: bool,
    has_compressed_values: bool,
}

impl Situation {
    fn of(view: &NodeView) -> Self {
        let settings = view.settings();
        Self {
            compress_values: settings.compress_values,
            depth: settings.packing.list_compress_depth,
            lacks_room: room_to_expand(view, settings.maxmemory).is_err(),
            has_compressed_values: has_compressed_values(view),
        }
    }

    fn next_compress_values(self) -> bool {
        self.compress_values || self.lacks_room && self.has_compressed_values
    }

    /// The depth for the next start. While room is lacking it does not grow beyond the `noted` one, which the lists may still have.
    fn next_depth(self, noted: Option<usize>) -> Option<usize> {
        let own = (self.depth > 0).then_some(self.depth);
        if !self.lacks_room {
            return own;
        }
        let least = own.into_iter().chain(noted).min();
        if self.next_compress_values() { least } else { least.or(Some(1)) }
    }

    /// Whether the next start turns on a setting that is off.
    fn is_overruled(self) -> bool {
        self.lacks_room && !self.compress_values && (self.has_compressed_values || self.depth == 0)
    }
}

/// Writes or removes the notes.
pub(crate) fn update_notes(view: &NodeView) {
    let settings = view.settings();
    let situation = Situation::of(view);
    Note::Compression.update(&settings.dir, situation.next_compress_values().then_some("yes"));
    let depth = situation.next_depth(noted_depth(&settings)).map(|depth| depth.to_string());
    Note::ListDepth.update(&settings.dir, depth.as_deref());
    if situation.next_compress_values() || depth.is_some() {
        Note::HasCompressed.update(&settings.dir, Some("yes"));
    }
}

/// Keeps the notes current. The node may fill up after a setting was turned off, and before its compressed values are gone.
pub(crate) async fn watch_remaining_values(view: Arc<NodeView>) {
    let mut before = Situation::default();
    loop {
        next_tick(CHECK_INTERVAL).await;
        let situation = Situation::of(&view);
        if situation.is_overruled() && !before.is_overruled() {
            tracing::warn!(
                "compression is off, but the values that are still compressed would not fit at their full size. The next start will \
                 compress the data again"
            );
        }
        if situation.is_overruled() || situation != before {
            // A stalled disk must not stop the control thread, which reports that disk.
            let view = view.clone();
            let _ = tokio::task::spawn_blocking(move || update_notes(&view)).await;
        }
        before = situation;
    }
}

/// Refuses to turn compression off, or to compress less of lists, if this node's data would not fit at its next start.
pub(crate) fn check_room(view: &NodeView, after: &Settings) -> Result<(), RequestError> {
    let Some(name) = after.compression_ended_since(&view.settings()) else { return Ok(()) };
    room_to_expand(view, after.maxmemory).map_err(|why| RequestError::Configure(name.into(), why))
}

/// Whether anything but the runs of lists is compressed.
fn has_compressed_values(view: &NodeView) -> bool {
    view.shards.iter().any(|shard| shard.compressed_values.get() > 0)
}

/// Whether the data fits `maxmemory` at its full size, by the shards' last published figures.
fn room_to_expand(view: &NodeView, maxmemory: u64) -> Result<(), ConfigureError> {
    if !has_compressed_values(view) && view.shards.iter().all(|shard| shard.saved_bytes.get() == 0) {
        return Ok(());
    }
    let totals = view.totals();
    let room = if maxmemory == 0 {
        free_memory_bytes().map_or(u64::MAX, |free| free + totals.used_bytes)
    } else {
        let limit = view.limit_for_keys(view.map().joined());
        let overhead = limit.map_or(0, |limit| view.settings().maxmemory.saturating_sub(limit));
        maxmemory.saturating_sub(overhead)
    };
    if totals.full_bytes > room {
        return Err(ConfigureError::NoRoomToExpand {
            full_mib: totals.full_bytes.div_ceil(MIB),
            room_mib: room / MIB,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_that_fit_only_compressed_do_not_turn_compress_values_on() {
        let full = Situation { depth: 3, lacks_room: true, ..Situation::default() };
        assert!(!full.next_compress_values() && !full.is_overruled());
        assert_eq!(full.next_depth(None), Some(3));
    }

    #[test]
    fn the_next_start_compresses_lists_no_less_while_room_is_lacking() {
        let full = Situation { lacks_room: true, ..Situation::default() };
        assert_eq!(Situation { depth: 9, ..full }.next_depth(Some(2)), Some(2));
        assert_eq!(Situation { depth: 9, lacks_room: false, ..full }.next_depth(Some(2)), Some(9));
        assert_eq!(Situation::default().next_depth(Some(2)), None);
        assert_eq!(full.next_depth(None), Some(1));
        assert!(full.is_overruled());
        assert_eq!(Situation { compress_values: true, ..full }.next_depth(None), None);
    }
}
