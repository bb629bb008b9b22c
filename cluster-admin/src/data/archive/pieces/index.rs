//! What the names of an archive's objects say. The listing is the only index.

use std::cmp::Reverse;

use anyhow::Result;

use super::format::{BodyName, Name, Piece};
use crate::data::storage::{Listed, Listing, Place};

/// The objects of an archive, as they were when it was listed.
pub struct Index {
    pub(super) place: Place,
    /// The pieces that count, in their order.
    pub(super) pieces: Vec<Name>,
    /// The pieces that are part of a merged one, each with the time at which that was written.
    pub(super) merged: Vec<(Name, u64)>,
    /// In their order. A writer that failed may have left one that no piece names.
    pub(super) bodies: Vec<BodyName>,
    listing: Listing,
}

/// Whether a folder has objects of such an archive.
pub fn has_pieces(listing: &Listing) -> bool {
    listing.files.keys().any(|name| Name::parse(name).is_some() || BodyName::parse(name).is_some())
}

impl Index {
    pub fn of(place: &Place, listing: Listing) -> Self {
        let mut names: Vec<_> = listing.files.keys().filter_map(|name| Name::parse(name)).collect();
        names.sort_by_key(|name| (name.first, Reverse(name.last)));
        let bodies = listing.files.keys().filter_map(|name| BodyName::parse(name)).collect();
        let mut index =
            Self { place: place.clone(), pieces: Vec::new(), merged: Vec::new(), bodies, listing };
        for name in names {
            match index.pieces.last() {
                Some(whole) if name.first <= whole.last => {
                    index.merged.push((name, index.listed(whole).written_ms))
                }
                _ => index.pieces.push(name),
            }
        }
        index
    }

    pub(super) fn read(place: &Place) -> Result<Self> {
        Ok(Self::of(place, place.list()?))
    }

    fn listed(&self, name: &impl ToString) -> Listed {
        self.listing.files[&name.to_string()]
    }

    /// The size of all objects.
    pub(super) fn bytes(&self) -> u64 {
        self.listing.files.values().map(|file| file.bytes).sum()
    }

    pub(super) fn bytes_of(&self, body: BodyName) -> u64 {
        self.listed(&body).bytes
    }

    /// The size of all that follows a base.
    pub(super) fn bytes_after(&self, base: BodyName) -> u64 {
        let pieces =
            self.pieces.iter().filter(|name| name.first > base.number).map(|name| self.listed(name).bytes);
        let bodies =
            self.bodies.iter().filter(|name| name.number > base.number).map(|name| self.listed(name).bytes);
        pieces.chain(bodies).sum()
    }

    /// The place in [`Self::pieces`] of the piece that begins with this number.
    pub(super) fn position_of(&self, number: u64) -> Option<usize> {
        self.pieces.binary_search_by_key(&number, |name| name.first).ok()
    }

    /// The bases, oldest first. It reads the piece of each, to see whether that names it.
    pub(super) fn bases(&self) -> impl DoubleEndedIterator<Item = Result<BodyName>> {
        self.bases_up_to(u64::MAX)
    }

    /// The same, up to the piece with this number.
    pub(super) fn bases_up_to(&self, number: u64) -> impl DoubleEndedIterator<Item = Result<BodyName>> {
        self.bodies.iter().filter(move |body| body.is_base && body.number <= number).filter_map(|&body| {
            let piece = Piece::read(&self.place, self.pieces[self.position_of(body.number)?]);
            piece
                .map(|piece| piece.header.body.is_some_and(|named| named.name == body).then_some(body))
                .transpose()
        })
    }

    /// Says which pieces are missing after the one at this position, if any are.
    pub(super) fn gap_after(&self, position: usize) -> Option<String> {
        let [before, after] = self.pieces.get(position..)?.first_chunk()?;
        (before.last + 1 < after.first)
            .then(|| format!("{} lacks the piece {:010}", self.place, before.last + 1))
    }
}
