//! Probes the addresses at which the original would run if this daemon were a copy, and acts on the
//! verdict of `split_brain/copies.rs`.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use quorumd_base::{Boot, NodeId, lock, log};
use quorumd_engine::split_brain::copies::{self, CopyVerdict, Daemon};
use quorumd_engine::wire::HelloAnswer;
use quorumd_support::os::random_u64;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::process::error::Ended;
use super::{Member, Node};
use crate::peer::PeerFault::{CertificateExpired, CertificateIssuer};
use crate::peer::{Locations, NEXT_ADDRESS_AFTER, Origin, PeerError, connect, identify, with_ip};

/// Looks for the daemons of one member.
struct Probe {
    node: Node,
    incarnation: NodeId,
    member: Member,
    /// The search waits until this is dropped.
    awaited: Option<mpsc::Sender<()>>,
}

impl Node {
    /// Ends the process if another daemon with the same incarnation has this member's address.
    pub(super) async fn end_if_copy(self) {
        let introducer = &self.shared.introducer;
        loop {
            tokio::select! {
                () = introducer.peer_auth.self_probe.due.notified() => {}
                () = introducer.hints.originals.avoided.notified() => {}
            }
            // A daemon that the leader has accepted is the member, wherever its address leads.
            let replica = &self.status().replica;
            if replica.ready {
                return;
            }

            let incarnation = replica.node;
            let Some(member) = replica.membership.members().get(&incarnation) else { continue };
            let Member { name, address } = member.clone();
            let mut probe =
                Probe { node: self.clone(), incarnation, member: member.clone(), awaited: None };
            let found = probe.daemon_at(&address, Origin::Stated).await;
            let ended = match copies::judge(&name, found, &self.originals()) {
                CopyVerdict::Original => return,
                CopyVerdict::Copy => Ended::Copy { name, address },
                CopyVerdict::OutdatedCopy => Ended::OutdatedCopy { name, address },
                CopyVerdict::Unknown => continue,
            };
            self.shared.ended.send_replace(Some(Arc::new(ended)));
            return;
        }
    }

    /// Searches at the start, and again whenever a suspected address responds. Never returns.
    pub(super) async fn search_for_originals(self) {
        let originals = &self.shared.introducer.hints.originals;
        loop {
            let replica = &self.status().replica;
            let suspected = originals.suspected();
            let (awaited, mut all_ended) = mpsc::channel(1);
            for (&incarnation, member) in replica.membership.members() {
                if incarnation != replica.node && !replica.membership.is_voter(incarnation) {
                    continue;
                }
                for (_, ip) in suspected.iter().filter(|(name, _)| *name == member.name) {
                    let (node, member, awaited) =
                        (self.clone(), member.clone(), Some(awaited.clone()));
                    tokio::spawn(Probe { node, incarnation, member, awaited }.search(*ip));
                }
            }

            drop(awaited);
            all_ended.recv().await;
            originals.search_ended();
            originals.search_due.notified().await;
        }
    }

    /// Returns the members that this node avoids, because it runs on a copy of a volume.
    pub(crate) fn originals(&self) -> Locations {
        self.shared.introducer.hints.originals.known().borrow().clone()
    }
}

impl Probe {
    async fn search(mut self, former: IpAddr) {
        if self.finds_original(former).await
            && self.node.shared.introducer.hints.originals.confirm()
        {
            log::warn!(
                "this data directory is a copy, because the original {} is running at {former}; \
                 this node does not dial that cluster",
                self.member.name
            );
        }
    }

    async fn finds_original(&mut self, former_ip: IpAddr) -> bool {
        let recorded = self.member.address.clone();
        let Some(former) = with_ip(&recorded, former_ip) else { return false };
        if self.incarnation == self.node.status().replica.node {
            let found = self.daemon_at(&former, Origin::Seen).await;
            return copies::judge(&self.member.name, found, &Locations::new()) == CopyVerdict::Copy;
        }

        let listed = self.node.shared.introducer.hints.configured(&self.member.name);
        let current = listed.unwrap_or(recorded);
        if current == former {
            return false;
        }
        let before = self.daemon_at(&current, Origin::Stated).await;
        if !copies::has_moved(before, former_ip) {
            return false;
        }

        let at_former_ip = self.daemon_at(&former, Origin::Seen).await;
        if at_former_ip.is_none() {
            return false;
        }
        let after = self.daemon_at(&current, Origin::Stated).await;
        copies::runs_twice(before, at_former_ip, after)
    }

    async fn daemon_at(&mut self, address: &str, origin: Origin) -> Option<Daemon> {
        // The former address of a host that has really moved is often silent. Remembered addresses
        // wait this long anyway, so the search does not delay such a host.
        let mut connecting = pin!(connect(address));
        let socket = if let Ok(connected) = timeout(NEXT_ADDRESS_AFTER, &mut connecting).await {
            connected.ok()?
        } else {
            self.awaited.take();
            connecting.await.ok()?
        };
        let ip = socket.peer_addr().ok()?.ip().to_canonical();

        let introducer = &self.node.shared.introducer;
        let self_probe = &introducer.peer_auth.self_probe;
        let mut hello = introducer.hello(&self.member.name);
        hello.to_node = Some(self.incarnation);
        hello.profile.boot = Boot(random_u64() >> 1);

        lock(&self_probe.under_way).insert(hello.profile.boot);
        let response = identify(&introducer.tls.current(), socket, origin, &hello).await;
        if !lock(&self_probe.under_way).remove(&hello.profile.boot) {
            return Some(Daemon::This);
        }
        match response {
            Ok((HelloAnswer::Accepted { profile }, _)) => {
                Some(Daemon::Other { boot: profile.boot, ip })
            }
            Err(PeerError::Alert(_) | PeerError::Fault(CertificateExpired | CertificateIssuer)) => {
                Some(Daemon::Unauthenticated { ip })
            }
            _ => None,
        }
    }
}
