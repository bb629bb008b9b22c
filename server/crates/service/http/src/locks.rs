//! The document `/api/locks`: the locks with the most waiters, among the first pages of `CAROUSEL LOCKS`.

use std::cmp::Reverse;

use carousel_admin::control_request::{ControlRequest, LockCursor, LocksRequest, ToControl};
use carousel_protocol::locks::{LockPage, PAGE_COUNT_MAX};
use serde_json::{Value, json};
use tokio::sync::mpsc::WeakUnboundedSender;

use super::documents::ask;

const PAGES_MAX: usize = 16;
/// No further page is read after so many locks.
const LOCKS_READ_MAX: usize = 2000;
const LOCKS_SHOWN: usize = 20;

/// `null` while the node is loading.
pub(super) async fn document(control: WeakUnboundedSender<ToControl>) -> Value {
    let mut locks = Vec::new();
    let mut missing = Vec::new();
    let mut next = Some(LockCursor::default());
    for _ in 0..PAGES_MAX {
        let Some(cursor) = next.filter(|_| locks.len() < LOCKS_READ_MAX && missing.is_empty()) else { break };
        let request =
            ControlRequest::Locks(LocksRequest { cursor, count: PAGE_COUNT_MAX, ..LocksRequest::FIRST });
        let Some(Ok(page)) = ask(&control, request).await.map(serde_json::from_value::<LockPage>) else {
            return Value::Null;
        };
        locks.extend(page.locks);
        missing = page.missing;
        next = page.cursor.and_then(|cursor| LockCursor::of_number(cursor.parse().ok()?));
    }
    let count = locks.len();
    let waiters: u64 = locks.iter().map(|lock| lock.waiter_count).sum();
    locks.sort_by_cached_key(|lock| (Reverse(lock.waiter_count), lock.database, lock.key.clone()));
    locks.truncate(LOCKS_SHOWN);
    json!({ "locks": locks, "count": count, "waiters": waiters, "is_complete": next.is_none() && missing.is_empty(), "missing": missing })
}
