//! The changes that waiting and tracking clients have yet to hear of, because they may be undone.

use carousel_protocol::{Database, SlotId};

use super::{Effect, EffectIter};

/// See [`EffectSink::hold_news`](super::EffectSink::hold_news).
#[derive(Default)]
pub struct HeldNews {
    /// One encoded effect for each of `items`.
    effects: Vec<u8>,
    items: Vec<NewsItem>,
}

/// Where an effect has happened, and who is to hear of it.
#[derive(Clone, Copy)]
pub(super) struct NewsItem {
    pub(super) slot: SlotId,
    pub(super) database: Database,
    pub(super) audience: u8,
}

impl HeldNews {
    pub(super) fn push(&mut self, item: NewsItem, effect: &Effect<'_>) {
        let needs_details = match effect {
            Effect::Stream { change, .. } => change.is_bookkeeping(),
            Effect::Rename { .. } => true,
            _ => item.database == Database::RESERVED,
        };
        // Of most changes, only the key matters.
        match effect.key() {
            Some(key) if !needs_details => Effect::Delete { key }.encode(&mut self.effects),
            _ => effect.encode(&mut self.effects),
        }
        self.items.push(item);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NewsItem, Effect<'_>)> {
        let effects = EffectIter::new(&self.effects).map(|effect| effect.expect("own effects decode").1);
        self.items.iter().copied().zip(effects)
    }
}
