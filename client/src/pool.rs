//! Connections to one node, made when first needed and again after they broke.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use crate::connection::session::{OpenError, Selection, Session};
use crate::sync::lock;
use crate::{Address, ConnectOptions, Connection};

/// A fixed number of places for connections to one node, all with the same settings.
#[derive(Debug)]
pub(crate) struct Pool {
    address: Address,
    options: ConnectOptions,
    session: Session,
    selection: Selection,
    places: Vec<Arc<Mutex<Place>>>,
}

#[derive(Debug, Default)]
struct Place {
    connection: Option<Connection>,
    /// The running attempt to connect.
    attempt: Option<Attempt>,
}

/// Has the result of an attempt to connect, once that has ended.
type Attempt = watch::Receiver<Option<Result<Connection, OpenError>>>;

impl Pool {
    pub(crate) fn new(
        address: Address,
        options: ConnectOptions,
        session: Session,
        selection: Selection,
        size: usize,
    ) -> Self {
        let places = (0..size.max(1)).map(|_| Arc::default()).collect();
        Self { address, options, session, selection, places }
    }

    /// The connection that `dice` chooses, connected if it was not.
    ///
    /// All callers that meet a broken connection share one attempt, and wake together when it ends. If each woke the next, a busy
    /// runtime would gain waiters faster than it loses them, and would never connect again.
    pub(crate) async fn get(&self, dice: u64) -> Result<Connection, OpenError> {
        let mut attempt = {
            let shared = self.place(dice);
            let mut place = lock(shared);
            if let Some(connection) = place.live() {
                return Ok(connection);
            }
            // An attempt also ends with the runtime that has begun it.
            let running = place.attempt.take().filter(|attempt| attempt.has_changed().is_ok());
            let attempt = running.unwrap_or_else(|| self.begin_attempt(shared.clone()));
            place.attempt.insert(attempt).clone()
        };
        let ended = attempt.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        ended.unwrap_or_else(|| Err(OpenError::Failed("the client is shutting down".into())))
    }

    /// Connects in a task, so that a slow attempt still serves later calls if its first caller gives up.
    fn begin_attempt(&self, place: Arc<Mutex<Place>>) -> Attempt {
        let (publish, attempt) = watch::channel(None);
        let address = self.address.clone();
        let options = self.options.clone();
        let session = self.session;
        let selection = self.selection;
        tokio::spawn(async move {
            let result = Connection::connect_for(&address, &options, session, selection).await;
            *lock(&place) = Place { connection: result.as_ref().ok().cloned(), attempt: None };
            publish.send_replace(Some(result));
        });
        attempt
    }

    /// The connection that `dice` chooses, if it is open.
    pub(crate) fn live(&self, dice: u64) -> Option<Connection> {
        lock(self.place(dice)).live()
    }

    /// No further caller gets `connection`, which [`Self::get`] gave for the same `dice`.
    pub(crate) fn discard(&self, dice: u64, connection: &Connection) {
        lock(self.place(dice)).connection.take_if(|current| current.is_same(connection));
    }

    fn place(&self, dice: u64) -> &Arc<Mutex<Place>> {
        &self.places[(dice % self.places.len() as u64) as usize]
    }
}

impl Place {
    fn live(&self) -> Option<Connection> {
        self.connection.as_ref().filter(|connection| !connection.is_closed()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::Poll;
    use std::time::Duration;

    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn all_waiters_for_a_connection_wake_in_one_pass_of_a_busy_runtime() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = Address::new("127.0.0.1", silent.local_addr().unwrap().port()).unwrap();
        let options = ConnectOptions { connect_timeout: Duration::from_millis(100), ..Default::default() };
        let pool = Arc::new(Pool::new(address, options, Session::Plain, Selection::default(), 1));
        let passes = Arc::new(AtomicU64::new(0));
        let counted = passes.clone();
        tokio::spawn(std::future::poll_fn(move |context| {
            counted.fetch_add(1, Ordering::Relaxed);
            context.waker().wake_by_ref();
            Poll::<()>::Pending
        }));

        let mut waiters = JoinSet::new();
        for _ in 0..500 {
            let pool = pool.clone();
            let passes = passes.clone();
            waiters.spawn(async move {
                assert!(pool.get(0).await.is_err());
                passes.load(Ordering::Relaxed)
            });
        }
        let woken_in = waiters.join_all().await;
        assert!(woken_in.iter().max().unwrap() - woken_in.iter().min().unwrap() <= 1, "{woken_in:?}");
    }
}
