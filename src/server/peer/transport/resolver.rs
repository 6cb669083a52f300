//! Resolves host names, so that a name server that hangs delays nothing else.
//!
//! A call of `getaddrinfo` cannot be cancelled. In tokio's blocking pool, abandoned calls would
//! pile up in front of file operations, and delay the exit of the process. So each name has at
//! most one call at a time, on a thread of its own, and all callers share its result.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use quorumd_base::lock;
use tokio::sync::watch;
use tokio::time::timeout;

use super::error::PeerError;

/// Timeout for resolving a name. The resolver waits five seconds for a name server before it
/// queries the next of up to three (resolv.conf(5)).
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);
/// Number of names that are resolved at the same time. Further ones fail, and are dialed again.
const LOOKUPS_MAX: usize = 128;

static SYSTEM: Resolver =
    Resolver::new(|address| address.to_socket_addrs().map(Iterator::collect).unwrap_or_default());

/// Returns the IP addresses of "host:port", at least one. Never waits if the host is an IP address.
pub(crate) async fn resolve(address: &str) -> Result<Vec<SocketAddr>, PeerError> {
    SYSTEM.resolve(address).await
}

/// Receives the result of one lookup. The sender is dropped when the result is there.
type Lookup = watch::Receiver<Vec<SocketAddr>>;

struct Resolver {
    look_up: fn(&str) -> Vec<SocketAddr>,
    running: Mutex<BTreeMap<String, Lookup>>,
}

impl Resolver {
    const fn new(look_up: fn(&str) -> Vec<SocketAddr>) -> Self {
        Self { look_up, running: Mutex::new(BTreeMap::new()) }
    }

    async fn resolve(&'static self, address: &str) -> Result<Vec<SocketAddr>, PeerError> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let mut lookup = self.join_or_start(address).ok_or(PeerError::Unresolved)?;
        match timeout(RESOLVE_TIMEOUT, lookup.wait_for(|found| !found.is_empty())).await {
            Ok(Ok(found)) => Ok(found.clone()),
            Ok(Err(_)) | Err(_) => Err(PeerError::Unresolved),
        }
    }

    fn join_or_start(&'static self, address: &str) -> Option<Lookup> {
        let mut running = lock(&self.running);
        if let Some(lookup) = running.get(address) {
            return Some(lookup.clone());
        }
        if running.len() >= LOOKUPS_MAX {
            return None;
        }

        let (result, lookup) = watch::channel(Vec::new());
        let name = address.to_owned();
        let look_up = move || {
            let found = (self.look_up)(&name);
            lock(&self.running).remove(&name);
            result.send_replace(found);
        };
        thread::Builder::new().name("resolver".to_owned()).spawn(look_up).ok()?;
        running.insert(address.to_owned(), lookup.clone());
        Some(lookup)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::RwLock;

    use super::*;

    #[tokio::test]
    async fn a_name_that_hangs_takes_one_thread_and_delays_no_other_address() {
        static OUTAGE: RwLock<()> = RwLock::new(());
        static RESOLVER: Resolver = Resolver::new(|address| {
            if address.starts_with("hangs") {
                drop(OUTAGE.read());
            }
            vec![([127, 0, 0, 1], 1).into()]
        });
        let outage = Box::leak(Box::new(OUTAGE.write()));

        for _ in 0..2 * LOOKUPS_MAX {
            assert!(RESOLVER.join_or_start("hangs:1").is_some());
        }
        assert_eq!(lock(&RESOLVER.running).len(), 1);
        assert!(RESOLVER.resolve("other:1").await.is_ok());

        for port in 0..2 * LOOKUPS_MAX {
            RESOLVER.join_or_start(&format!("hangs:{port}"));
        }
        assert_eq!(lock(&RESOLVER.running).len(), LOOKUPS_MAX);
        assert!(RESOLVER.resolve("127.0.0.1:1").await.is_ok());
        assert!(outage.is_ok());
    }
}
