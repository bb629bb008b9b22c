//! Lets a transaction wait for its indexes before it begins. If it waited later, all other clients of its slot would wait too.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;

use carousel_protocol::Database;
use tokio::sync::OwnedRwLockWriteGuard;

use super::{Entry, Indexes};
use crate::index::Index;
use crate::pace::Pace;

/// Keeps other writers off some indexes, until it is dropped. The queries of any transaction may use them meanwhile.
pub struct Reservation(Vec<Rc<Entry>>);

impl Drop for Reservation {
    fn drop(&mut self) {
        for entry in &self.0 {
            entry.reserved.stands.set(false);
            entry.reserved.take();
        }
    }
}

/// One index's part of a [`Reservation`].
#[derive(Default)]
pub(super) struct Reserved {
    stands: Cell<bool>,
    /// `None` while a query has it.
    lock: RefCell<Option<OwnedRwLockWriteGuard<Index>>>,
}

impl Reserved {
    pub(super) fn take(&self) -> Option<OwnedRwLockWriteGuard<Index>> {
        self.lock.take()
    }

    /// Keeps the lock for the next query, or releases it if nobody has reserved it.
    pub(super) fn give_back(&self, lock: OwnedRwLockWriteGuard<Index>) {
        self.lock.replace(self.stands.get().then_some(lock));
    }
}

impl Indexes {
    /// Reserves the indexes of a database, as far as that is possible before the pace is late. It leaves out those that are being read,
    /// because a transaction can share them.
    pub async fn reserve(&self, database: Database, pace: &Pace<'_>) -> Reservation {
        let mut entries = Vec::from_iter(self.by_fingerprint.borrow().values().cloned());
        entries.retain(|entry| entry.definition.database == database);
        let mut reservation = Reservation(Vec::new());
        for entry in entries {
            let mut writing = pin!(entry.index.clone().write_owned());
            while entry.readers.borrow().is_empty() && pace.check().is_ok() {
                if let Some(lock) = pace.wait_for(&mut writing, 1).await {
                    entry.reserved.stands.set(true);
                    entry.reserved.give_back(lock);
                    reservation.0.push(entry.clone());
                    break;
                }
            }
        }
        reservation
    }
}
