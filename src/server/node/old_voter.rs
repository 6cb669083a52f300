//! Asks other members whether `quorumd recover` has replaced this cluster, and stops this voter if
//! `split_brain/replaced.rs` says so.
//!
//! Nobody is asked while all is well. A voter probes a member that has refused it as a stranger, or
//! that has dialed it with a testimony. While it testifies itself, it probes all voters.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use quorumd_base::{ClusterId, NodeId, log};
use quorumd_engine::replica::Event;
use quorumd_engine::split_brain::outages::Outages;
use quorumd_engine::split_brain::replaced::{Facts, Inquiry, VoterVerdict};
use quorumd_engine::wire::HelloAnswer;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use super::recovery_files::{REPLACED_FILE, write_replaced};
use super::{Clock, Member, Node, sleep_at_most};
use crate::peer::{Origin, identify};

const INTERVAL: Duration = Duration::from_secs(2);

/// The probes under way, each of which ends within seconds, and their last results.
struct Probes {
    node: Node,
    outages: watch::Receiver<Outages>,
    tasks: JoinSet<(NodeId, Option<HelloAnswer>)>,
    under_way: BTreeSet<NodeId>,
    inquiry: Inquiry,
    testifies: bool,
}

impl Node {
    /// Stops serving if this cluster was replaced. Never returns.
    pub(super) async fn stop_if_replaced(self, outages: watch::Receiver<Outages>) {
        let mut probes = Probes {
            node: self.clone(),
            outages,
            tasks: JoinSet::new(),
            under_way: BTreeSet::new(),
            inquiry: Inquiry::default(),
            testifies: false,
        };
        let suspect_found = &self.shared.introducer.peer_auth.suspect_found;
        loop {
            probes.judge();
            probes.begin_round();
            let (has_work, testified) =
                (probes.testifies || !probes.tasks.is_empty(), probes.testifies);

            // The old voters may be granting locks, so the others hear of a new testimony at once.
            let mut round_end = pin!(sleep_at_most(INTERVAL));
            while testified || !probes.testifies {
                tokio::select! {
                    () = &mut round_end, if has_work => break,
                    () = suspect_found.notified() => break,
                    Some(Ok((member, response))) = probes.tasks.join_next() => {
                        probes.ended(member, response.as_ref());
                    }
                }
            }
        }
    }

    /// Dials only the address in the membership. Any hint could lead to a copy.
    async fn probe_member(&self, node: NodeId, member: &Member) -> Option<HelloAnswer> {
        let introducer = &self.shared.introducer;
        let socket =
            introducer.hints.originals.connect(&member.name, &member.address).await.ok()?;

        let mut hello = introducer.hello(&member.name);
        hello.to_node = Some(node);
        hello.profile =
            introducer.peer_auth.encounters().reports.testify(hello.profile, Clock.host_time());
        let identified =
            identify(&introducer.tls.current(), socket, Origin::Recorded, &hello).await;
        identified.ok().map(|(response, _)| response)
    }

    /// Stops this voter, unless it has stopped already. `by` is the recovered member.
    fn stop_as_replaced(&self, by: &str) {
        let peer_auth = &self.shared.introducer.peer_auth;
        if peer_auth.encounters().replaced_by.replace(by.to_owned()).is_some() {
            return;
        }
        self.send_reliably(Event::ClusterReplaced);
        log::error!(
            "`quorumd recover` on {by} has replaced this cluster while it had no leader, so this \
             voter stops serving; it keeps its data: run `quorumctl doctor`"
        );

        let status = self.status();
        let data_dir = PathBuf::from(&status.storage.data_dir);
        tokio::spawn(save_stop(data_dir, status.replica.cluster, by.to_owned()));
    }
}

/// Makes the stop outlast a restart, as soon as the disk allows.
async fn save_stop(data_dir: PathBuf, cluster: ClusterId, by: String) {
    let mut has_warned = false;
    loop {
        let (data_dir, by) = (data_dir.clone(), by.clone());
        let written = spawn_blocking(move || write_replaced(&data_dir, cluster, by)).await;
        let Ok(Err(error)) = written else { return };
        if !std::mem::replace(&mut has_warned, true) {
            log::warn!(%error, "cannot write the file `{REPLACED_FILE}`; retrying");
        }
        sleep_at_most(INTERVAL).await;
    }
}

impl Probes {
    fn begin_round(&mut self) {
        let status = self.node.status();
        let (own, membership) = (status.replica.node, &status.replica.membership);
        if !membership.is_voter(own) {
            return;
        }

        let suspects = self.node.encounters().suspects;
        for (&id, member) in membership.members() {
            let is_wanted = suspects.contains(&member.name, Clock.instant())
                || (self.testifies && membership.is_voter(id));
            if is_wanted && id != own && self.under_way.insert(id) {
                let (node, member) = (self.node.clone(), member.clone());
                self.tasks.spawn(async move { (id, node.probe_member(id, &member).await) });
            }
        }
    }

    fn ended(&mut self, member: NodeId, response: Option<&HelloAnswer>) {
        self.under_way.remove(&member);
        if let Some(response) = response {
            self.inquiry.record(member, response, Clock.host_time());
            self.judge();
        }
    }

    fn judge(&mut self) {
        let (status, outages) = (self.node.status(), self.outages.borrow().clone());
        let peer_auth = &self.node.shared.introducer.peer_auth;
        let linked = status.links.iter().filter(|link| link.connected.is_some());
        let facts = Facts {
            node: status.replica.node,
            membership: &status.replica.membership,
            outages: &outages,
            linked: linked.map(|link| link.node).collect(),
            boots: peer_auth.boots_of_peers(),
        };

        let testimony = match self.inquiry.verdict(&facts, Clock.host_time()) {
            VoterVerdict::Serve => None,
            VoterVerdict::Testify(testimony) => Some(testimony),
            VoterVerdict::Stop(testimony) => {
                let recovered = &facts.membership.members()[&testimony.report.member];
                self.node.stop_as_replaced(&recovered.name);
                Some(testimony)
            }
        };
        peer_auth.encounters().reports.testimony = testimony;
        self.testifies = testimony.is_some();
    }
}
