//! Keeps dialing the addresses in `voters`, even while all links are up.
//!
//! Links stay with the hosts that they have reached, but names and IP addresses can move to new
//! hosts. An empty node there bootstraps no second cluster while a member dials it
//! (`engine/bootstrap/`). If it has done so already, both clusters learn of that
//! (`split_brain/second.rs`, `split_brain/rivals.rs`).
//!
//! Lookups and dials do not wait for each other, so a slow name server leaves no gap in the dials.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use quorumd_base::limits;
use quorumd_engine::replica::Role;
use quorumd_engine::split_brain::rivals::Age;
use quorumd_engine::wire::{HelloAnswer, HelloRefusal, Overlap};
use tokio::task::JoinSet;

use super::{Clock, Node, sleep_at_most};
use crate::peer::{Origin, identify, resolve};

/// Half of the time for which an empty node listens before a bootstrap.
const INTERVAL: Duration = Duration::from_secs(2);
/// So many IP addresses of one name are dialed.
const IPS_MAX: usize = 4;

/// The lookups and dials under way, each of which ends within seconds, and their last results.
struct ListedAddresses {
    node: Node,
    lookups: JoinSet<(String, Vec<SocketAddr>)>,
    dials: JoinSet<(String, bool)>,
    resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// The names under which another cluster has responded.
    taken: BTreeSet<String>,
}

impl Node {
    /// Dials while this node leads, or has no leader that would. Never returns.
    pub(super) async fn dial_listed_addresses(self) {
        let mut listed = ListedAddresses {
            node: self,
            lookups: JoinSet::new(),
            dials: JoinSet::new(),
            resolved: BTreeMap::new(),
            taken: BTreeSet::new(),
        };
        loop {
            listed.begin_round();
            let mut round_end = pin!(sleep_at_most(INTERVAL));
            loop {
                tokio::select! {
                    () = &mut round_end => break,
                    Some(Ok((name, ips))) = listed.lookups.join_next() => listed.found(name, ips),
                    Some(Ok((name, is_taken))) = listed.dials.join_next() => {
                        listed.dialed(name, is_taken);
                    }
                }
            }
        }
    }

    /// Sends a hello to each of `ips`. Returns true if another cluster responds at one.
    async fn is_other_cluster(
        &self,
        name: &str,
        ips: Vec<SocketAddr>,
        overlap: Option<Overlap>,
    ) -> bool {
        let introducer = &self.shared.introducer;
        let mut dials = JoinSet::new();
        for ip in ips {
            let hints = introducer.hints.clone();
            let tls = introducer.tls.current();
            let mut hello = introducer.hello(name);
            hello.overlap.clone_from(&overlap);
            dials.spawn(async move {
                let socket = hints.originals.connect(&hello.to_name, &ip.to_string()).await?;
                identify(&tls, socket, Origin::Stated, &hello).await.map(|(response, _)| response)
            });
        }

        let mut is_other = false;
        for response in dials.join_all().await.into_iter().flatten() {
            if let HelloAnswer::Rival { profile } = &response {
                let rivals = &mut introducer.peer_auth.encounters().rivals;
                rivals.record(name, profile, Age::MayBeNew, Clock.instant());
            }
            is_other |= matches!(
                response,
                HelloAnswer::Rival { .. } | HelloAnswer::Refused(HelloRefusal::ClusterIdentity)
            );
        }
        is_other
    }
}

impl ListedAddresses {
    fn begin_round(&mut self) {
        let listed = self.node.shared.introducer.hints.all_configured();
        self.resolved.retain(|name, _| listed.contains_key(name));
        self.taken.retain(|name| listed.contains_key(name));

        for (name, address) in listed {
            self.dial(name.clone());
            self.lookups.spawn(async move { (name, resolve(&address).await.unwrap_or_default()) });
        }
    }

    /// Keeps the last IP addresses of a name if the lookup has failed. New ones are dialed at once.
    fn found(&mut self, name: String, mut ips: Vec<SocketAddr>) {
        ips.sort_unstable();
        ips.truncate(IPS_MAX);
        if !ips.is_empty() && self.resolved.insert(name.clone(), ips.clone()) != Some(ips) {
            self.dial(name);
        }
    }

    /// Followers only look the names up, so that they can dial as soon as they lose their leader.
    fn dial(&mut self, name: String) {
        let replica = &self.node.status().replica;
        if replica.removed.is_some() || (replica.leader.is_some() && replica.role != Role::Leader) {
            self.taken.clear();
            return;
        }
        let Some(ips) = self.resolved.get(&name).cloned() else { return };
        let node = self.node.clone();
        let names = Vec::from_iter(self.taken.iter().take(limits::VOTERS_MAX).cloned());
        // A cluster without a dated first epoch counts as older than any that has one.
        let overlap = (!names.is_empty())
            .then(|| Overlap { first_epoch: node.first_epoch().unwrap_or_default(), names });
        self.dials.spawn(async move {
            let is_taken = node.is_other_cluster(&name, ips, overlap).await;
            (name, is_taken)
        });
    }

    fn dialed(&mut self, name: String, is_taken: bool) {
        if !is_taken {
            self.taken.remove(&name);
            return;
        }
        self.node
            .shared
            .introducer
            .peer_auth
            .encounters()
            .stranger
            .set(name.clone(), Clock.instant());
        // The other cluster may be granting locks, so it learns of each further name at once.
        if self.taken.insert(name.clone()) {
            self.dial(name);
        }
    }
}
