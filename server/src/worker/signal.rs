//! Wakes the threads whose requests wait for something that another thread does.

use std::sync::atomic::{AtomicU32, Ordering};

use carousel_protocol::ShardId;
use carousel_runtime::mailbox::Sender;
use carousel_runtime::points::point;
use parking_lot::Mutex;

use super::Message;
use crate::platform::order_store_before_load;

const NOBODY: u32 = 0;
const SEVERAL: u32 = u32::MAX;

fn code(thread: ShardId) -> u32 {
    u32::from(thread.0) + 1
}

/// Sends one [`Message::News`] to each thread that has subscribed since it was last raised. So a thread is woken once, however
/// many of its requests wait. A thread that subscribes just too late finds out at its next tick.
#[derive(Default)]
pub(super) struct Signal {
    /// [`NOBODY`], [`SEVERAL`], or the [`code`] of the only subscriber.
    summary: AtomicU32,
    subscribers: Mutex<Vec<(ShardId, Sender<Message>)>>,
}

impl Signal {
    /// Call this before checking the condition, or while holding the mutex that guards it.
    pub(super) fn subscribe(&self, thread: ShardId, mailbox: &Sender<Message>) {
        point();
        if self.summary.load(Ordering::SeqCst) == code(thread) {
            return;
        }
        let mut subscribers = self.subscribers.lock();
        if subscribers.iter().all(|(known, _)| *known != thread) {
            subscribers.push((thread, mailbox.clone()));
        }
        self.summary.store(if subscribers.len() == 1 { code(thread) } else { SEVERAL }, Ordering::SeqCst);
        // Either the subscriber sees the condition, or the thread that changes it sees the subscriber.
        order_store_before_load();
    }

    #[inline]
    pub(super) fn raise(&self) {
        self.raise_except(None);
    }

    /// As [`Self::raise`], for a thread that wakes its own requests. If it is the only subscriber, it stays one.
    #[inline]
    pub(super) fn raise_except(&self, thread: Option<ShardId>) {
        point();
        order_store_before_load();
        let summary = self.summary.load(Ordering::SeqCst);
        if summary != NOBODY && Some(summary) != thread.map(code) {
            self.notify(thread);
        }
    }

    #[cold]
    fn notify(&self, except: Option<ShardId>) {
        let subscribers = {
            let mut subscribers = self.subscribers.lock();
            self.summary.store(NOBODY, Ordering::SeqCst);
            std::mem::take(&mut *subscribers)
        };
        for (_, mailbox) in subscribers.iter().filter(|(thread, _)| Some(*thread) != except) {
            mailbox.send(Message::News);
        }
    }
}
