//! What one client that keeps copies is to be told.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use carousel_protocol::resp::{ReplyWriter, Version};
use futures::task::AtomicWaker;

/// Bytes of names of changed keys that may wait for a client. With more, it is told that all of its copies are void.
const NAMES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// See the module.
///
/// A change may be heard of while the client waits for replies. Of a key that it has asked for it is told behind the
/// replies: what it is about to get may be older than the change. Of all others it is told before, for the replies may be newer.
pub struct Cache {
    /// Whose it is.
    pub(super) client: u64,
    /// All that has changed goes into one message, instead of one for each key.
    has_prefixes: bool,
    /// See [`super::CacheHandle::knows_own`].
    pub(super) knows_own: AtomicBool,
    is_over: AtomicBool,
    news: Mutex<News>,
    reader: AtomicWaker,
}

#[derive(Default)]
struct News {
    changed: BTreeSet<Box<[u8]>>,
    /// Bytes of `changed`.
    bytes: usize,
    /// Everything may have changed.
    all: bool,
    /// Keys of requests whose replies have not left.
    asked: BTreeSet<Box<[u8]>>,
}

impl Cache {
    pub(super) fn new(client: u64, has_prefixes: bool) -> Self {
        Self {
            client,
            has_prefixes,
            knows_own: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
            news: Mutex::default(),
            reader: AtomicWaker::new(),
        }
    }

    /// The client keeps no copies any more.
    pub(super) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Whether the client need not be told of what `author` changes.
    pub(super) fn knows_of(&self, author: u64) -> bool {
        author == self.client && self.knows_own.load(Ordering::Relaxed)
    }

    pub(super) fn ask(&self, key: &[u8]) {
        self.lock().asked.insert(key.into());
    }

    /// A key has changed.
    pub(super) fn changed(&self, key: &[u8]) {
        let mut news = self.lock();
        if !news.all && news.changed.insert(key.into()) {
            news.bytes += key.len();
            if news.bytes > NAMES_BYTES_MAX {
                news.all_changed();
            }
        }
        drop(news);
        self.reader.wake();
    }

    /// Everything may have changed.
    pub(super) fn all_changed(&self) {
        self.lock().all_changed();
        self.reader.wake();
    }

    /// Ready with messages that can be sent now. One task at a time may ask.
    pub fn poll_messages(&self, context: &Context<'_>) -> Poll<Vec<u8>> {
        self.reader.register(context.waker());
        let mut messages = Vec::new();
        let mut news = self.lock();
        news.take_others().write(self.has_prefixes, &mut messages);
        if messages.is_empty() { Poll::Pending } else { Poll::Ready(messages) }
    }

    /// Adds messages to the replies to all that the client has asked for, which are about to leave.
    pub fn add_messages(&self, replies: &mut Vec<u8>) {
        let mut news = self.lock();
        let mut before = Vec::new();
        news.take_others().write(self.has_prefixes, &mut before);
        replies.splice(0..0, before);
        std::mem::take(&mut *news).write(self.has_prefixes, replies);
    }

    fn lock(&self) -> MutexGuard<'_, News> {
        self.news.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl News {
    fn all_changed(&mut self) {
        self.changed.clear();
        (self.bytes, self.all) = (0, true);
    }

    /// Takes out what is not about keys that were asked for.
    fn take_others(&mut self) -> Self {
        if self.asked.is_empty() {
            return std::mem::take(self);
        }
        let all = std::mem::take(&mut self.changed);
        let (asked, changed) = all.into_iter().partition(|key| self.asked.contains(key));
        self.changed = asked;
        self.bytes = self.changed.iter().map(|key| key.len()).sum();
        Self { changed, ..Self::default() }
    }

    fn write(&self, as_one: bool, out: &mut Vec<u8>) {
        let mut out = ReplyWriter::new(out, Version::Resp3);
        let begin = |out: &mut ReplyWriter<'_>| {
            out.push(2);
            out.bulk(b"invalidate");
        };
        if self.all {
            begin(&mut out);
            out.null();
        }
        for (at, key) in self.changed.iter().enumerate() {
            if at == 0 || !as_one {
                begin(&mut out);
                out.array(if as_one { self.changed.len() } else { 1 });
            }
            out.bulk(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn cache() -> Cache {
        Cache::new(1, false)
    }

    fn message(key: &str) -> String {
        format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
    }

    /// What can be sent now.
    fn polled(cache: &Cache) -> Option<String> {
        match cache.poll_messages(&Context::from_waker(Waker::noop())) {
            Poll::Ready(messages) => Some(shown(messages)),
            Poll::Pending => None,
        }
    }

    fn shown(bytes: Vec<u8>) -> String {
        String::from_utf8(bytes).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn of_what_was_asked_for_is_told_behind_the_replies_and_of_all_else_before() {
        let cache = cache();
        cache.changed(b"a");
        assert_eq!(polled(&cache), Some(message("a")));
        assert_eq!(polled(&cache), None);
        cache.ask(b"asked");
        cache.changed(b"asked");
        cache.changed(b"other");
        cache.changed(b"asked");
        let mut replies = b"+OK\r\n".to_vec();
        cache.add_messages(&mut replies);
        assert_eq!(shown(replies), message("other") + "+OK|" + &message("asked"));
        cache.changed(b"asked");
        assert_eq!(polled(&cache), Some(message("asked")), "the replies have left");
    }

    #[test]
    fn while_replies_are_awaited_only_other_keys_are_told_of() {
        let cache = cache();
        cache.ask(b"asked");
        cache.changed(b"asked");
        assert_eq!(polled(&cache), None);
        cache.changed(b"other");
        assert_eq!(polled(&cache), Some(message("other")));
        cache.all_changed();
        assert_eq!(polled(&cache), None, "what is asked for is among all");
        let mut replies = Vec::new();
        cache.add_messages(&mut replies);
        assert_eq!(shown(replies), ">2|$10|invalidate|_|");
    }

    #[test]
    fn a_client_that_does_not_read_is_told_in_the_end_that_all_is_void() {
        let cache = cache();
        let half = vec![b'x'; NAMES_BYTES_MAX / 2 + 1];
        cache.changed(&half);
        cache.changed(&half[1..]);
        cache.changed(b"later");
        assert!(cache.lock().changed.is_empty());
        assert_eq!(polled(&cache).unwrap(), ">2|$10|invalidate|_|");
    }

    #[test]
    fn with_prefixes_all_that_has_changed_is_one_message() {
        let cache = Cache::new(1, true);
        [b"b", b"a", b"b"].iter().for_each(|key| cache.changed(*key));
        assert_eq!(polled(&cache).unwrap(), ">2|$10|invalidate|*2|$1|a|$1|b|");
    }
}
