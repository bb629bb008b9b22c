//! Passes entries from the thread that reads them to the pipelines.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow};
use futures::future::join_all;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::batch::{Batch, Value};
use super::destination::Destination;
use super::pipeline::Pipeline;
use super::unix_ms;

/// Batches that are on their way at once. A node spreads the connections over its shards.
const PIPELINES: usize = 8;

/// Bytes of the batches that are queued or on their way. A single larger batch goes alone.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

enum Job {
    Keys(Batch, OwnedSemaphorePermit),
    Library(Vec<u8>),
}

/// Takes the entries of a load. Its methods block while the target is busy.
pub struct Sink {
    destination: Destination,
    jobs: mpsc::Sender<Job>,
    budget: Arc<Semaphore>,
    batch: Batch,
    /// The time when the batch was begun.
    now_ms: u64,
    expired: u64,
}

impl Destination {
    /// Runs `read` on a new thread, and writes what it gives to the sink. Each key may be given once.
    ///
    /// Returns when the target has answered for every entry, also if `read` fails, so the tally is then exact.
    ///
    /// # Errors
    /// That of `read`. Or the target stays unavailable, lacks a database, or refuses writes in general.
    pub async fn load<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Sink) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (jobs, queue) = mpsc::channel(PIPELINES);
        let mut sink = Sink {
            destination: self.clone(),
            jobs,
            budget: Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)),
            batch: Batch::with_room(),
            now_ms: unix_ms(),
            expired: 0,
        };
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("reader".to_owned()).spawn(move || {
            let result = read(&mut sink);
            let flushed = sink.flush();
            // The receiver is gone if the target has failed.
            let _ = done.send(result.and_then(|value| flushed.map(|()| value)));
        });
        thread.context("cannot start a thread")?;
        let (queue, has_failed) = (Mutex::new(queue), AtomicBool::new(false));
        let results = join_all((0..PIPELINES).map(|_| self.work(&queue, &has_failed))).await;
        results.into_iter().collect::<Result<()>>()?;
        result.await.context("the reading thread failed")?
    }

    async fn work(&self, queue: &Mutex<mpsc::Receiver<Job>>, has_failed: &AtomicBool) -> Result<()> {
        let mut pipeline = Pipeline::new(self);
        loop {
            let job = queue.lock().await.recv().await;
            let result = match job {
                _ if has_failed.load(Ordering::Relaxed) => return Ok(()),
                None => return Ok(()),
                Some(Job::Keys(batch, _permit)) => {
                    let keys = batch.len() as u64;
                    let loaded = pipeline.load(batch).await;
                    self.counts().in_flight -= keys;
                    loaded
                }
                Some(Job::Library(source)) => {
                    let loaded = self.load_library(&source).await;
                    loaded.map(|is_loaded| self.counts().libraries += u64::from(is_loaded))
                }
            };
            if result.is_err() {
                // The other pipelines stop at their next job, or when the reader ends.
                has_failed.store(true, Ordering::Relaxed);
                return result;
            }
        }
    }
}

impl Sink {
    /// Writes a key, unless it has expired.
    ///
    /// # Errors
    /// The load has failed. [`Destination::load`] returns the cause.
    pub fn put(
        &mut self,
        database: u64,
        key: &[u8],
        expires_at_ms: Option<u64>,
        value: Value<'_>,
    ) -> Result<()> {
        if expires_at_ms.is_some_and(|at_ms| at_ms < self.now_ms) {
            self.expired += 1;
            return Ok(());
        }
        self.batch.put(database, key, expires_at_ms, value);
        if self.batch.is_full() { self.flush() } else { Ok(()) }
    }

    /// Loads a function library from its source code.
    ///
    /// # Errors
    /// As [`Self::put`].
    pub fn library(&mut self, source: &[u8]) -> Result<()> {
        self.send(Job::Library(source.to_vec()))
    }

    /// Counts and names a key that cannot be written.
    pub fn refuse(&mut self, database: u64, key: &[u8], reason: &str) {
        self.destination.refuse(database, key, reason);
    }

    fn flush(&mut self) -> Result<()> {
        self.destination.counts().expired += std::mem::take(&mut self.expired);
        if self.batch.is_empty() {
            return Ok(());
        }
        self.destination.counts().in_flight += self.batch.len() as u64;
        let bytes = self.batch.byte_count().min(IN_FLIGHT_BYTES_MAX) as u32;
        let permit = futures::executor::block_on(self.budget.clone().acquire_many_owned(bytes))?;
        let batch = std::mem::replace(&mut self.batch, Batch::with_room());
        self.send(Job::Keys(batch, permit))?;
        self.now_ms = unix_ms();
        Ok(())
    }

    fn send(&self, job: Job) -> Result<()> {
        self.jobs.blocking_send(job).map_err(|_| anyhow!("the load has stopped"))
    }
}
