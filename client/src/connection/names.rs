//! The addresses of host names.
//!
//! The process remembers each name's last addresses, so it can reconnect while the name service is down. A name has at most one lookup
//! at a time, on a thread of its own: a lookup cannot be cancelled, and must not hold up the end of a runtime.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::words;

/// Beyond this many names, some are forgotten.
const NAMES_MAX: usize = 4096;

type LookUp = fn(&str) -> Result<Vec<SocketAddr>, String>;

pub(super) static NAMES: Names = Names::new(ask_system);

/// What is known of all names.
pub(super) struct Names {
    look_up: LookUp,
    known: Mutex<BTreeMap<String, Name>>,
}

#[derive(Default)]
struct Name {
    /// From the last lookup that has succeeded. The one that has last answered is first.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    failure: String,
    /// Closes when the running lookup ends.
    lookup: Option<watch::Receiver<()>>,
}

impl Names {
    const fn new(look_up: LookUp) -> Self {
        Self { look_up, known: Mutex::new(BTreeMap::new()) }
    }

    /// The addresses of a host, with port 0, in the order in which to try them. If the lookup fails or takes longer than `patience`, they are the
    /// last known ones.
    pub(super) async fn addresses_of(
        &'static self,
        host: &str,
        patience: Duration,
    ) -> Result<Vec<SocketAddr>, String> {
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, 0)]);
        }
        let mut lookup = self.start_lookup(host)?;
        let is_known = self.known().get(host).is_some_and(|name| !name.addresses.is_empty());
        if is_known {
            let _ = tokio::time::timeout(patience, lookup.changed()).await;
        } else {
            let _ = lookup.changed().await;
        }
        let mut known = self.known();
        let name = known.entry(host.to_owned()).or_default();
        if name.addresses.is_empty() { Err(name.failure.clone()) } else { Ok(name.addresses.clone()) }
    }

    /// Makes later connections try this address first.
    pub(super) fn prefer(&self, host: &str, address: SocketAddr) {
        if let Some(name) = self.known().get_mut(host) {
            name.addresses.sort_by_key(|other| *other != address);
        }
    }

    fn start_lookup(&'static self, host: &str) -> Result<watch::Receiver<()>, String> {
        let mut known = self.known();
        if known.len() >= NAMES_MAX && !known.contains_key(host) {
            known.pop_first();
        }
        let name = known.entry(host.to_owned()).or_default();
        if let Some(running) = &name.lookup {
            return Ok(running.clone());
        }
        let (running, lookup) = watch::channel(());
        let host = host.to_owned();
        let look_up = move || {
            let found = (self.look_up)(&host);
            self.known().entry(host).or_default().end_lookup(found);
            drop(running);
        };
        std::thread::Builder::new()
            .name("carousel-lookup".into())
            .spawn(look_up)
            .map_err(|error| words(&error))?;
        Ok(name.lookup.insert(lookup).clone())
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        crate::sync::lock(&self.known)
    }
}

impl Name {
    fn end_lookup(&mut self, found: Result<Vec<SocketAddr>, String>) {
        self.lookup = None;
        match found {
            Ok(mut addresses) => {
                addresses.sort_by_key(|address| Some(address) != self.addresses.first());
                self.addresses = addresses;
            }
            Err(failure) => self.failure = failure,
        }
    }
}

fn ask_system(host: &str) -> Result<Vec<SocketAddr>, String> {
    let found = (host, 0).to_socket_addrs().map_err(|error| words(&error))?;
    let addresses = Vec::from_iter(found);
    if addresses.is_empty() { Err("the name has no address".to_owned()) } else { Ok(addresses) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const FIRST: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 1)), 0);
    const SECOND: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 2)), 0);

    #[tokio::test]
    async fn a_name_keeps_its_addresses_while_its_lookups_fail_or_hang() {
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        static FAILING: Names = Names::new(|_| match LOOKUPS.fetch_add(1, Ordering::SeqCst) {
            0 | 3 => Err("no name service".to_owned()),
            1 | 2 => Ok(vec![FIRST, SECOND]),
            _ => loop {
                std::thread::park();
            },
        });
        let ask = |patience| FAILING.addresses_of("store", patience);
        let long = Duration::from_secs(60);
        assert_eq!(ask(long).await, Err("no name service".to_owned()));
        assert_eq!(ask(long).await, Ok(vec![FIRST, SECOND]));
        FAILING.prefer("store", SECOND);
        for patience in [long, long, Duration::from_millis(10), Duration::from_millis(10)] {
            assert_eq!(ask(patience).await, Ok(vec![SECOND, FIRST]));
        }
        assert!(LOOKUPS.load(Ordering::SeqCst) <= 5, "a lookup that hangs is not begun again");
    }
}
