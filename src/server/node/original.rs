//! Finds out whether this daemon runs on a copy of a member's disk, beside the original.
//!
//! Peers refuse a copy (`peer/incumbent.rs`), but cannot tell it from a member that has just
//! rebooted. So a refused daemon dials its own member address, and looks at who responds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorumd_base::Boot;
use quorumd_engine::wire::{Claim, Hello, HelloAnswer, LinkClass};
use quorumd_support::os::random_u64;
use tokio::sync::Notify;

use super::Node;
use super::error::Ended;
use super::introduce::Introducer;
use crate::peer::{PeerAuth, introduce};

/// The hello that a daemon sends to its own member address.
pub(super) struct SelfProbe {
    /// A random boot marks the hello, because a copy can have the same real boot as the original.
    /// Nobody remembers the claim of an introduction.
    boot: Boot,
    has_returned: AtomicBool,
    /// Holds a permit if a peer has refused this daemon in the way in which it refuses a copy.
    pub(super) due: Notify,
}

impl SelfProbe {
    pub(super) fn new() -> Self {
        Self { boot: Boot(random_u64() >> 1), has_returned: false.into(), due: Notify::new() }
    }

    /// Must see each hello before this daemon responds to it.
    pub(super) fn observe(&self, hello: &Hello) {
        if hello.claim.boot == self.boot {
            self.has_returned.store(true, Ordering::SeqCst);
        }
    }
}

impl Node {
    /// Ends the process if another daemon with the same incarnation has this member's address.
    pub(super) async fn end_if_copy(self) {
        let probe = &self.shared.introducer.peer_auth.self_probe;
        loop {
            probe.due.notified().await;
            // A daemon that the leader has accepted is the member, wherever its address leads.
            if self.status().replica.ready {
                return;
            }

            let found = self.find_own_incarnation().await;
            if probe.has_returned.load(Ordering::SeqCst) {
                return;
            }
            if let Some(address) = found {
                let name = self.shared.introducer.name.clone();
                self.shared.ended.send_replace(Some(Arc::new(Ended::Copy { name, address })));
                return;
            }
        }
    }

    /// Returns this member's address if a daemon with this incarnation responds there.
    async fn find_own_incarnation(&self) -> Option<String> {
        let Introducer { tls, cluster_name, name, peer_auth, .. } = &self.shared.introducer;
        let claim = Claim { boot: peer_auth.self_probe.boot, ..peer_auth.claim() };
        let address = self.status().replica.membership.members().get(&claim.node)?.address.clone();
        let hello = Hello {
            class: LinkClass::Bootstrap,
            cluster_name: cluster_name.clone(),
            name: name.clone(),
            to_name: name.clone(),
            to_node: Some(claim.node),
            claim,
            overlap: None,
        };
        let response = introduce(&tls.current(), &address, &hello).await;
        matches!(response, Ok(HelloAnswer::Accepted { .. })).then_some(address)
    }
}
