//! Turns `host:port` into socket addresses, anew for every connection.
//!
//! The system's resolver blocks, and may hang for a long time. So a lookup has a thread of its own, at most one per name, and
//! the last answer is used while the resolver fails.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;

/// How long a connection waits for a lookup if the name has resolved before.
const PATIENCE_WITH_FALLBACK: Duration = Duration::from_millis(500);
/// How long it waits otherwise.
const PATIENCE: Duration = Duration::from_secs(5);
/// Names that are remembered.
const NAMES_MAX: usize = 4096;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// See the module.
pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    is_pending: bool,
    /// The last answer.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
}

impl Resolver {
    pub(super) fn new() -> Self {
        Self::with(Arc::new(|address| Ok(address.to_socket_addrs()?.collect())))
    }

    fn with(lookup: Arc<Lookup>) -> Self {
        Self { lookup, names: Mutex::default() }
    }

    /// At least one address, or why there is none.
    pub(super) async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut name = self.begin_lookup(address);
        let patience = if name.borrow().addresses.is_empty() { PATIENCE } else { PATIENCE_WITH_FALLBACK };
        let _ = tokio::time::timeout(patience, name.wait_for(|name| !name.is_pending)).await;
        let name = name.borrow();
        if name.addresses.is_empty() {
            return Err(format!(
                "the name does not resolve: {}",
                name.error.as_deref().unwrap_or("no answer")
            ));
        }
        Ok(name.addresses.clone())
    }

    fn begin_lookup(&self, address: &str) -> watch::Receiver<Name> {
        let mut names = self.names();
        if names.len() >= NAMES_MAX {
            names.retain(|_, name| name.borrow().is_pending);
        }
        let name = names.entry(address.into()).or_default();
        if name.send_if_modified(|name| !std::mem::replace(&mut name.is_pending, true)) {
            let (lookup, address, answered) = (self.lookup.clone(), address.to_owned(), name.clone());
            let thread = std::thread::Builder::new().name("resolve".into());
            if let Err(error) = thread.spawn(move || finish(&answered, lookup(&address))) {
                finish(name, Err(error));
            }
        }
        name.subscribe()
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<Name>>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn finish(name: &watch::Sender<Name>, answer: io::Result<Vec<SocketAddr>>) {
    name.send_modify(|name| {
        name.is_pending = false;
        match answer {
            Ok(addresses) => {
                name.addresses = addresses;
                name.error = None;
            }
            Err(error) => name.error = Some(error.to_string()),
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A resolver whose lookups wait for the answers that the test sends.
    fn scripted() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answers, answered) = mpsc::channel();
        let answered = Mutex::new(answered);
        let lookup = move |_: &str| answered.lock().unwrap().recv().unwrap_or(Ok(Vec::new()));
        (Resolver::with(Arc::new(lookup)), answers)
    }

    fn at(last: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last], 7))]
    }

    #[tokio::test]
    async fn a_name_is_looked_up_each_time_and_its_last_answer_bridges_failures() {
        let (resolver, answers) = scripted();
        answers.send(Err(io::Error::other("unknown"))).unwrap();
        assert_eq!(resolver.resolve("node:7").await, Err("the name does not resolve: unknown".into()));
        for (answer, expected) in
            [(Ok(at(1)), at(1)), (Ok(at(2)), at(2)), (Err(io::Error::other("down")), at(2))]
        {
            answers.send(answer).unwrap();
            assert_eq!(resolver.resolve("node:7").await, Ok(expected));
        }
    }

    #[tokio::test]
    async fn a_lookup_that_hangs_holds_up_no_connection_and_takes_one_thread() {
        let (resolver, answers) = scripted();
        answers.send(Ok(at(1))).unwrap();
        resolver.resolve("node:7").await.unwrap();
        let resolved = futures::future::join_all((0..20).map(|_| resolver.resolve("node:7"))).await;
        assert!(resolved.iter().all(|addresses| *addresses == Ok(at(1))));
        // The resolver holds one reference, the hanging thread another, and the first thread may still be ending.
        assert!(Arc::strong_count(&resolver.lookup) <= 3);
        assert_eq!(resolver.resolve("[::1]:7").await, Ok(vec!["[::1]:7".parse().unwrap()]));
    }
}
