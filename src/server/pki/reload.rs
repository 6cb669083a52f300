//! Holds the current TLS settings of a running node, and replaces them.
//!
//! `daemon/` decides when the files are read again. `peer/` decides what happens to connections
//! that were made with the former settings.

use std::sync::{Arc, Mutex};

use quorumd_base::lock;
use tokio::sync::watch;

use super::{Credentials, Expiry, ExpiryKind, Identity, PkiError, Renewal, TlsConfigs};

/// The TLS settings of a running node. Clones are cheap and share the same settings.
///
/// - The identity never changes, because the other members know the node by it.
/// - Settings are replaced as a whole. Client side, server side, certificate and trusted roots
///   always belong to the same credentials.
#[derive(Clone, Debug)]
pub struct LiveTls {
    current: Arc<watch::Sender<Arc<CurrentTls>>>,
    renewal: Arc<Mutex<Renewal>>,
}

/// The credentials in use, and what was made from them.
#[derive(Debug)]
pub(super) struct CurrentTls {
    configs: Arc<TlsConfigs>,
    credentials: Credentials,
    expiries: Vec<Expiry>,
}

/// Waits for changes of the TLS settings.
#[derive(Clone, Debug)]
pub struct TlsFollower {
    pub(super) changes: watch::Receiver<Arc<CurrentTls>>,
}

impl LiveTls {
    /// Starts with these credentials. Fails like [`TlsConfigs::new`].
    pub fn new(credentials: &Credentials) -> Result<Self, PkiError> {
        let first = CurrentTls::new(credentials)?;
        Ok(Self { current: Arc::new(watch::Sender::new(Arc::new(first))), renewal: Arc::default() })
    }

    /// Returns the identity of this node.
    pub fn identity(&self) -> Identity {
        self.current.borrow().credentials.identity().clone()
    }

    /// Returns the settings for new connections.
    pub fn current(&self) -> Arc<TlsConfigs> {
        Arc::clone(&self.current.borrow().configs)
    }

    /// Returns the credentials in use.
    pub fn credentials(&self) -> Credentials {
        self.current.borrow().credentials.clone()
    }

    /// Returns when the certificate and the trusted roots in use expire.
    pub fn expiries(&self) -> Vec<Expiry> {
        let mut expiries = self.current.borrow().expiries.clone();
        let renewal = lock(&self.renewal);
        for expiry in expiries.iter_mut().filter(|expiry| expiry.kind == ExpiryKind::Own) {
            expiry.renewal.clone_from(&renewal);
        }
        expiries
    }

    /// Sets how this node gets its next certificate, as shown by [`expiries`](Self::expiries).
    pub fn set_renewal(&self, renewal: Renewal) {
        *lock(&self.renewal) = renewal;
    }

    /// Returns true if these credentials differ from those in use.
    pub fn differ(&self, credentials: &Credentials) -> bool {
        !self.current.borrow().credentials.same_as(credentials)
    }

    /// Checks whether [`replace`](Self::replace) would accept these credentials. They must name the
    /// same node as those in use.
    pub fn accepts(&self, credentials: &Credentials) -> Result<(), PkiError> {
        self.checked(credentials).map(drop)
    }

    /// Uses these credentials for all new connections, and notifies all followers. After an error
    /// nothing has changed.
    pub fn replace(&self, credentials: &Credentials) -> Result<(), PkiError> {
        self.current.send_replace(Arc::new(self.checked(credentials)?));
        Ok(())
    }

    fn checked(&self, credentials: &Credentials) -> Result<CurrentTls, PkiError> {
        let own = self.identity();
        if *credentials.identity() != own {
            return Err(PkiError::OtherNode { own, other: credentials.identity().clone() });
        }
        CurrentTls::new(credentials)
    }

    /// Returns a follower that reports every change after this call.
    pub fn follow(&self) -> TlsFollower {
        TlsFollower { changes: self.current.subscribe() }
    }
}

impl CurrentTls {
    fn new(credentials: &Credentials) -> Result<Self, PkiError> {
        let configs = Arc::new(TlsConfigs::new(credentials)?);
        let expiries = credentials.expiries();
        Ok(Self { configs, credentials: credentials.clone(), expiries })
    }
}

impl TlsFollower {
    /// Returns the current settings. [`changed`](Self::changed) then waits for newer ones.
    pub fn current(&mut self) -> Arc<TlsConfigs> {
        Arc::clone(&self.changes.borrow_and_update().configs)
    }

    /// Waits until the settings differ from those that [`current`](Self::current) returned last.
    /// Never returns after the node has stopped. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
