//! Which runtime drives the calling thread.

use std::cell::Cell;

/// A runtime to start shards with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuntimeKind {
    /// compio on io_uring.
    Uring,
    /// tokio on epoll.
    Epoll,
    /// glommio.
    #[cfg(feature = "glommio")]
    Glommio,
}

thread_local! {
    static KIND: Cell<Option<RuntimeKind>> = const { Cell::new(None) };
}

/// Each runtime calls this before it runs its first task.
pub(crate) fn enter(kind: RuntimeKind) {
    KIND.set(Some(kind));
}

#[inline]
pub(crate) fn kind() -> RuntimeKind {
    KIND.get().expect("a runtime drives this thread")
}
