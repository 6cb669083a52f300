//! Keeps dialing the addresses in `voters`, even while all links are up.
//!
//! Links stay with the hosts that they have reached, but names and IP addresses can move to new
//! hosts. An empty node there bootstraps no second cluster while a member dials it
//! (`empty_voter.rs`). If it has done so already, both clusters learn of that (`enroll/split.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumd_engine::replica::Role;
use quorumd_engine::wire::{Hello, HelloAnswer, HelloRefusal, LinkClass, Overlap};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::introduce::Introducer;
use super::{Node, sleep_at_most};
use crate::peer::{PeerAuth, introduce, resolve};

/// Half of the time for which an empty node listens before a bootstrap.
const INTERVAL: Duration = Duration::from_secs(2);
/// Bounds the dials to addresses that do not respond, together with the interval.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// So many IP addresses of one name are dialed.
const IPS_MAX: usize = 4;

impl Node {
    /// Dials while this node leads, or has no leader that would. Never returns.
    pub(super) async fn dial_listed_addresses(self) {
        let mut dials = JoinSet::new();
        // The names under which another cluster has responded in the last round.
        let mut taken = BTreeMap::<String, bool>::new();
        loop {
            while let Some(dialed) = dials.try_join_next() {
                taken.extend(dialed.ok());
            }
            let listed = self.shared.introducer.hints.all_configured();
            taken.retain(|name, is_taken| *is_taken && listed.contains_key(name));

            let status = self.status();
            let replica = &status.replica;
            if replica.role == Role::Leader || replica.leader.is_none() && replica.removed.is_none()
            {
                let overlap = self.overlap(taken.keys().cloned().collect());
                for (name, address) in listed {
                    let (node, overlap) = (self.clone(), overlap.clone());
                    dials.spawn(async move {
                        let dial = node.is_other_cluster(&name, &address, overlap);
                        let is_taken = timeout(DIAL_TIMEOUT, dial).await.unwrap_or(false);
                        (name, is_taken)
                    });
                }
            }
            sleep_at_most(INTERVAL).await;
        }
    }

    fn overlap(&self, names: BTreeSet<String>) -> Option<Overlap> {
        let names = Vec::from_iter(names.into_iter().take(quorumd_base::limits::VOTERS_MAX));
        (!names.is_empty())
            .then(|| Overlap { first_epoch: self.first_epoch().unwrap_or_default(), names })
    }

    /// Sends a hello to each IP of `address`. Returns true if another cluster responds at one.
    async fn is_other_cluster(&self, name: &str, address: &str, overlap: Option<Overlap>) -> bool {
        let Introducer { tls, cluster_name, name: own, peer_auth, .. } = &self.shared.introducer;
        let mut dials = JoinSet::new();
        for target in resolve(address).await.unwrap_or_default().into_iter().take(IPS_MAX) {
            let tls = tls.current();
            let hello = Hello {
                class: LinkClass::Bootstrap,
                cluster_name: cluster_name.clone(),
                name: own.clone(),
                to_name: name.to_owned(),
                to_node: None,
                claim: peer_auth.claim(),
                overlap: overlap.clone(),
            };
            dials.spawn(async move { introduce(&tls, &target.to_string(), &hello).await });
        }

        let stranger = Ok(HelloAnswer::Refused(HelloRefusal::ClusterIdentity));
        let is_other = dials.join_all().await.contains(&stranger);
        if is_other {
            peer_auth.encounters().stranger.set(name.to_owned());
        }
        is_other
    }
}
