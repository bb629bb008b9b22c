//! The kinds of locks. All are fair: a waiter is served before every later one.

use std::sync::Arc;

use super::commands::{LockRequest, LockWait};
use super::error::Error;
use super::guard::{LockGuard, WeakGuard};
use super::session::Session;

/// A lock with one holder.
///
/// Each call of [`Self::lock`] is a separate contender, so tasks that share a `Mutex` exclude each other too.
/// The methods fail as [`Session::lock`] does.
#[derive(Clone, Debug)]
pub struct Mutex {
    session: Session,
    key: Vec<u8>,
}

impl Mutex {
    /// The lock stored at `key`. The key exists only while the lock is held.
    pub fn new(session: &Session, key: impl AsRef<[u8]>) -> Self {
        Self { session: session.clone(), key: key.as_ref().to_vec() }
    }

    /// Waits for the lock.
    pub async fn lock(&self) -> Result<LockGuard, Error> {
        self.session.lock(&self.key, &LockRequest::exclusive()).await
    }

    /// Takes the lock if it is free.
    pub async fn try_lock(&self) -> Result<Option<LockGuard>, Error> {
        self.session.try_lock(&self.key, &LockRequest::exclusive()).await
    }
}

/// A lock with one writer or any number of readers. A waiting writer holds back later readers.
///
/// The methods fail as [`Session::lock`] does.
#[derive(Clone, Debug)]
pub struct RwLock(Mutex);

impl RwLock {
    /// The lock stored at `key`. The key exists only while the lock is held.
    pub fn new(session: &Session, key: impl AsRef<[u8]>) -> Self {
        Self(Mutex::new(session, key))
    }

    /// Waits for shared access.
    pub async fn read(&self) -> Result<LockGuard, Error> {
        self.0.session.lock(&self.0.key, &LockRequest::shared()).await
    }

    /// Takes shared access if no writer holds or awaits the lock.
    pub async fn try_read(&self) -> Result<Option<LockGuard>, Error> {
        self.0.session.try_lock(&self.0.key, &LockRequest::shared()).await
    }

    /// Waits for exclusive access.
    pub async fn write(&self) -> Result<LockGuard, Error> {
        self.0.lock().await
    }

    /// Takes exclusive access if the lock is free.
    pub async fn try_write(&self) -> Result<Option<LockGuard>, Error> {
        self.0.try_lock().await
    }
}

/// A lock with a fixed number of holders. The permits of a dead process return when its session expires.
///
/// The methods fail as [`Session::lock`] does, and also if the semaphore is in use with another number of permits.
#[derive(Clone, Debug)]
pub struct Semaphore {
    session: Session,
    key: Vec<u8>,
    request: LockRequest,
}

impl Semaphore {
    /// The semaphore stored at `key`. The key exists only while a permit is held.
    pub fn new(session: &Session, key: impl AsRef<[u8]>, permits: u32) -> Self {
        Self { session: session.clone(), key: key.as_ref().to_vec(), request: LockRequest::one_of(permits) }
    }

    /// Waits for a permit.
    pub async fn acquire(&self) -> Result<LockGuard, Error> {
        self.session.lock(&self.key, &self.request).await
    }

    /// Takes a permit if one is free.
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, Error> {
        self.session.try_lock(&self.key, &self.request).await
    }
}

/// A lock that its owner can take again while holding it. It is released with the owner's last guard.
///
/// The owner is this value together with its clones. Tasks that must exclude each other each call [`Self::new`].
/// It shares the lock with a [`Mutex`] or [`RwLock`] of the same key. The methods fail as [`Session::lock`] does.
#[derive(Clone, Debug)]
pub struct ReentrantLock {
    lock: Mutex,
    /// Locked during an acquisition, so that the owner never queues behind itself.
    held: Arc<tokio::sync::Mutex<Option<Held>>>,
}

#[derive(Debug)]
struct Held {
    guard: WeakGuard,
    is_shared: bool,
}

impl ReentrantLock {
    /// A new owner for the lock stored at `key`.
    pub fn new(session: &Session, key: impl AsRef<[u8]>) -> Self {
        Self { lock: Mutex::new(session, key), held: Arc::default() }
    }

    /// Waits for exclusive access, unless the owner has it.
    ///
    /// # Errors
    /// [`Error::Upgrade`] if the owner has shared access. Two owners that both upgraded would wait for each other.
    pub async fn lock(&self) -> Result<LockGuard, Error> {
        self.enter(LockRequest::exclusive()).await
    }

    /// Waits for shared access, unless the owner has shared or exclusive access.
    pub async fn lock_shared(&self) -> Result<LockGuard, Error> {
        self.enter(LockRequest::shared()).await
    }

    /// As [`Self::lock`], but returns `None` instead of waiting, also for another call of this owner.
    pub async fn try_lock(&self) -> Result<Option<LockGuard>, Error> {
        let Ok(mut held) = self.held.try_lock() else { return Ok(None) };
        if let Some(guard) = self.reenter(held.as_ref(), &LockRequest::exclusive(), LockWait::Try).await? {
            return Ok(Some(guard));
        }
        let guard = self.lock.try_lock().await?;
        *held = guard.as_ref().map(|guard| Held { guard: guard.downgrade(), is_shared: false });
        Ok(guard)
    }

    async fn enter(&self, request: LockRequest) -> Result<LockGuard, Error> {
        let mut held = self.held.lock().await;
        if let Some(guard) = self.reenter(held.as_ref(), &request, LockWait::Queue).await? {
            return Ok(guard);
        }
        let guard = self.lock.session.lock(&self.lock.key, &request).await?;
        *held = Some(Held { guard: guard.downgrade(), is_shared: request.is_shared });
        Ok(guard)
    }

    /// Another guard for the owner's entry, if it still has one.
    async fn reenter(
        &self,
        held: Option<&Held>,
        request: &LockRequest,
        wait: LockWait,
    ) -> Result<Option<LockGuard>, Error> {
        let Some(held) = held else { return Ok(None) };
        let Some(guard) = held.guard.upgrade() else { return Ok(None) };
        if held.is_shared && !request.is_shared {
            return Err(Error::Upgrade);
        }
        self.lock.session.require_live(wait).await?;
        Ok(Some(guard))
    }
}
