//! One shard's part of an index. It has the documents of all slots that the shard has a copy of.

mod backlog;
mod field;
mod numbers;
mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use carousel_cluster::SlotMask;
use carousel_protocol::SlotId;
use roaring::RoaringBitmap;

pub(crate) use self::backlog::Backlog;
pub(crate) use self::field::FieldIndex;
pub(crate) use self::terms::{Postings, Terms};
use crate::column::Column;
use crate::definition::Definition;
use crate::document::{Document, Field, digest};
use crate::error::Result;
use crate::pace::Pace;
use crate::vector::Vectors;

/// A key with its slot.
pub(crate) type Place = (SlotId, Arc<[u8]>);

/// The estimated memory of a document without its key and its attributes.
const DOC_BYTES: usize = 128;

pub(crate) struct Index {
    pub(crate) definition: Arc<Definition>,
    ids: BTreeMap<Place, u32>,
    docs: Column<Option<Doc>>,
    free: Vec<u32>,
    /// The documents that could not be indexed, with the reasons. No query finds them.
    pub(crate) failed: BTreeMap<u32, String>,
    expiries: BTreeSet<(u64, u32)>,
    pub(crate) fields: Vec<FieldIndex>,
    /// The scope of recent queries, which is kept up to date.
    pub(crate) scope: Scope,
    /// The changes that are being indexed.
    pub(crate) backlog: Backlog,
    /// The keys that it has read so far.
    pub(crate) refreshed: u64,
    doc_bytes: usize,
}

pub(crate) struct Doc {
    pub(crate) place: Place,
    /// The number of words in its texts.
    pub(crate) length: u32,
    pub(crate) valid_until_ms: Option<u64>,
    /// `None` if it has failed.
    digest: Option<u64>,
}

/// The documents of some slots.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    slots: SlotMask,
    pub(crate) docs: RoaringBitmap,
    /// The sum of their lengths.
    pub(crate) length: u64,
}

impl Scope {
    /// Its slot, if it has exactly one. In an unsharded database that is the slot of all keys.
    pub(crate) fn only_slot(&self) -> Option<SlotId> {
        self.slots.first().filter(|_| self.slots.len() == 1)
    }

    fn set(&mut self, id: u32, doc: &Doc, is_in: bool) {
        if is_in && doc.digest.is_some() && self.docs.insert(id) {
            self.length += u64::from(doc.length);
        } else if !is_in && self.docs.remove(id) {
            self.length -= u64::from(doc.length);
        }
    }
}

impl Index {
    pub(crate) fn new(definition: Arc<Definition>) -> Self {
        Self {
            fields: definition.attributes.iter().map(|one| FieldIndex::new(&definition, one)).collect(),
            definition,
            ids: BTreeMap::new(),
            docs: Column::default(),
            free: Vec::new(),
            failed: BTreeMap::new(),
            expiries: BTreeSet::new(),
            scope: Scope::default(),
            backlog: Backlog::default(),
            refreshed: 0,
            doc_bytes: 0,
        }
    }

    /// An index of one document, which gets the number 0.
    pub(crate) async fn of_one(
        definition: Arc<Definition>,
        place: Place,
        document: Document,
        pace: &Pace<'_>,
    ) -> Self {
        let mut index = Self::new(definition);
        index.scope.slots.insert(place.0);
        index.set(place, Some(document), pace).await;
        index
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len() - self.failed.len()
    }

    /// Whether it is empty, but has kept the places of many documents.
    pub(crate) fn is_hollow(&self) -> bool {
        self.ids.is_empty() && self.backlog.is_empty() && self.docs.len() > 1024
    }

    /// An estimate of the memory in use. Places of deleted documents are used again, and do not count.
    pub(crate) fn bytes(&self) -> usize {
        self.doc_bytes + self.fields.iter().map(|field| field.bytes(self.ids.len())).sum::<usize>()
    }

    #[inline]
    pub(crate) fn doc(&self, id: u32) -> &Doc {
        self.docs[id].as_ref().expect("the document is in the index")
    }

    pub(crate) fn id(&self, place: &Place) -> Option<u32> {
        self.ids.get(place).copied()
    }

    /// The documents of a slot, in the order of their keys.
    pub(crate) fn in_slot(
        &self,
        slot: SlotId,
        after: Option<Arc<[u8]>>,
    ) -> impl Iterator<Item = (&Place, &u32)> {
        let start =
            after.map_or_else(|| Bound::Included((slot, Arc::default())), |key| Bound::Excluded((slot, key)));
        self.ids.range((start, Bound::Unbounded)).take_while(move |((of, _), _)| *of == slot)
    }

    /// Whether the index has the same attributes for a document.
    pub(crate) fn agrees(&self, id: u32, document: &Document) -> bool {
        let has_vector = |(index, field): (&FieldIndex, &Field)| match (&index.vectors, field) {
            (Some(vectors), Field::Vector(vector)) => vectors.of(id) == Some(vector),
            _ => true,
        };
        document.fields.as_ref().is_ok_and(|fields| {
            self.doc(id).digest == Some(digest(fields)) && self.fields.iter().zip(fields).all(has_vector)
        })
    }

    /// Adds, replaces or removes the document of a key.
    async fn set(&mut self, place: Place, document: Option<Document>, pace: &Pace<'_>) {
        let known = self.id(&place);
        let Some(id) =
            known.or_else(|| document.is_some().then(|| self.free.pop().unwrap_or(self.docs.len())))
        else {
            return;
        };
        let is_same = known.is_some() && document.as_ref().is_some_and(|new| self.agrees(id, new));
        let mut doc = self.docs[id].take().unwrap_or_else(|| {
            self.doc_bytes += DOC_BYTES + place.1.len();
            self.ids.insert(place.clone(), id);
            Doc { place, length: 0, valid_until_ms: None, digest: None }
        });
        let is_there = document.is_some();
        let valid_until_ms = document.as_ref().and_then(|new| new.valid_until_ms);
        if let Some(old) = std::mem::replace(&mut doc.valid_until_ms, valid_until_ms) {
            self.expiries.remove(&(old, id));
        }
        self.expiries.extend(valid_until_ms.map(|new| (new, id)));
        if !is_same {
            self.failed.remove(&id);
            let fields = document.and_then(|new| new.fields.map_err(|why| self.failed.insert(id, why)).ok());
            self.set_fields((id, &mut doc), fields, pace).await;
        }
        if is_there {
            self.docs[id] = Some(doc);
        } else {
            self.doc_bytes -= DOC_BYTES + doc.place.1.len();
            self.ids.remove(&doc.place);
            self.free.push(id);
        }
    }

    async fn set_fields(&mut self, (id, doc): (u32, &mut Doc), fields: Option<Vec<Field>>, pace: &Pace<'_>) {
        self.scope.set(id, doc, false);
        doc.digest = fields.as_deref().map(digest);
        doc.length = 0;
        let mut fields = fields.into_iter().flatten();
        for (index, attribute) in self.fields.iter_mut().zip(&self.definition.attributes) {
            let words = index
                .set((&self.definition, attribute), id, fields.next().unwrap_or(Field::Missing), pace)
                .await;
            doc.length = doc.length.saturating_add(words as u32);
        }
        self.scope.set(id, doc, self.scope.slots.contains(doc.place.0));
    }

    /// Makes [`Self::scope`] that of these slots. If they are few, as in a retry, it returns their scope instead.
    pub(crate) async fn focus(&mut self, slots: &SlotMask, pace: &Pace<'_>) -> Result<Option<Scope>> {
        if *slots == self.scope.slots {
            return Ok(None);
        }
        let keeps_scope = slots.len() < slots.symmetric_difference(&self.scope.slots).len();
        let mut scope = if keeps_scope { Scope::default() } else { std::mem::take(&mut self.scope) };
        self.refit(&mut scope, slots, pace).await;
        if keeps_scope {
            return pace.check().map(|()| Some(scope));
        }
        self.scope = scope;
        pace.check().map(|()| None)
    }

    async fn refit(&self, scope: &mut Scope, slots: &SlotMask, pace: &Pace<'_>) {
        for slot in slots.symmetric_difference(&scope.slots).iter() {
            for (_, id) in self.in_slot(slot, None) {
                scope.set(*id, self.doc(*id), slots.contains(slot));
                pace.work(100).await;
            }
            pace.work(200).await;
        }
        scope.slots = slots.clone();
    }

    /// The scope of these slots without some documents.
    pub(crate) async fn scope_without(
        &self,
        slots: &SlotMask,
        hidden: &RoaringBitmap,
        pace: &Pace<'_>,
    ) -> Scope {
        let mut scope = self.scope.clone();
        self.refit(&mut scope, slots, pace).await;
        for id in hidden & &scope.docs {
            scope.length -= u64::from(self.doc(id).length);
            pace.work(20).await;
        }
        scope.docs -= hidden;
        scope
    }

    /// A scope without those documents of `slots` that the `layout` of their database places elsewhere.
    pub(crate) async fn without_strays(
        &self,
        scope: &Scope,
        layout: carousel_protocol::Database,
        slots: &SlotMask,
        pace: &Pace<'_>,
    ) -> Scope {
        let mut kept = scope.clone();
        for slot in slots.iter().filter(|slot| scope.slots.contains(*slot)) {
            for ((_, key), id) in self.in_slot(slot, None) {
                if layout.slot_of(key) != slot {
                    kept.set(*id, self.doc(*id), false);
                }
                pace.work(50).await;
            }
        }
        kept
    }

    /// The documents that have expired, wholly or in part.
    pub(crate) fn expired(&self, now_ms: u64) -> impl Iterator<Item = u32> {
        self.expiries.range(..(now_ms, 0)).map(|(_, id)| *id)
    }

    pub(crate) fn vectors(&self) -> impl Iterator<Item = &Vectors> {
        self.fields.iter().filter_map(|field| field.vectors.as_deref())
    }

    /// The vectors that have nodes to link or to take out.
    pub(crate) fn graph_with_work(&mut self) -> Option<&mut Vectors> {
        self.fields
            .iter_mut()
            .filter_map(|field| field.vectors.as_deref_mut())
            .find(|vectors| vectors.has_work())
    }
}
