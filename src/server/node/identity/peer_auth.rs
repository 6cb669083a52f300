//! Decides for `peer/` which nodes may connect, based on the replica's `KnownPeers`. Also evaluates
//! when other nodes reject this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};
use std::time::Instant;

use quorumd_base::{Boot, Epoch, JOIN_PREFIX, NodeId, lock, read_lock};
use quorumd_engine::bootstrap::Bootstrap;
use quorumd_engine::replica::{KnownPeers, View};
use quorumd_engine::split_brain::encounters::Encounters;
use quorumd_engine::wire::{Hello, HelloAnswer, HelloRefusal, LinkClass, Profile};
use tokio::sync::{Notify, mpsc};

use super::continuity::Continuity;
use crate::node::process::clock::Clock;
use crate::node::process::error::Ended;
use crate::peer::{LinkChange, Marks, PeerAuth, is_probe};

/// Decides about connections of one node, before and after the node belongs to a cluster.
pub(crate) struct NodePeerAuth {
    known_peers: Mutex<Arc<Mutex<KnownPeers>>>,
    /// False while the node loads its files. Its members may be outdated until then.
    has_replica: AtomicBool,
    /// The applied state, once the node runs.
    pub(crate) view: OnceLock<Arc<RwLock<View>>>,
    /// Decides while the node is blank.
    bootstrap: Mutex<Bootstrap>,
    /// Holds a permit if it has responded to a hello, and so may decide otherwise.
    pub(super) blank_node_dialed: Notify,
    pub(crate) self_probe: SelfProbe,
    has_voter_list: bool,
    encounters: Mutex<Encounters>,
    /// Holds a permit if a node of another cluster has sent an overlap.
    pub(crate) overlap_reported: Notify,
    /// Holds a permit if a further member may know of a recovery.
    pub(crate) suspect_found: Notify,
    /// True once this process and a member of its cluster have accepted each other.
    was_accepted: AtomicBool,
    /// The last rejection by each peer that has not accepted this node since. Contains only reasons
    /// that must be repeated before they count.
    refusals: Mutex<BTreeMap<String, HelloRefusal>>,
    continuity: Mutex<Continuity>,
    /// The voters in the log at the start, which received the last votes and acknowledgements of
    /// this data directory.
    voters_before: BTreeSet<String>,
    reports: mpsc::UnboundedSender<PeerReport>,
}

/// A report of other nodes about this node.
#[derive(Debug)]
pub(crate) enum PeerReport {
    /// The process must end.
    Ended(Ended),
    /// True: so many voters report the removal of this node that the others are no quorum. False:
    /// one of them accepts this node again.
    Removed(bool),
}

/// Recognizes the hellos that this daemon has sent to itself.
pub(crate) struct SelfProbe {
    /// A random boot marks each hello, because a copy can have the same real boot as the original.
    /// Nobody remembers the profile of an introduction.
    pub(crate) under_way: Mutex<BTreeSet<Boot>>,
    /// Holds a permit if a peer has refused this daemon in the way in which it refuses a copy.
    pub(crate) due: Notify,
}

impl SelfProbe {
    fn new() -> Self {
        Self { under_way: Mutex::default(), due: Notify::new() }
    }

    /// Must see each hello before this daemon responds to it.
    fn observe(&self, hello: &Hello) {
        lock(&self.under_way).remove(&hello.profile.boot);
    }
}

impl NodePeerAuth {
    /// Creates the `PeerAuth` of a node. `voters_before` are the voters in its log.
    pub(crate) fn new(
        known_peers: KnownPeers,
        voters_before: BTreeSet<String>,
        bootstrap: Bootstrap,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<PeerReport>) {
        // Unbounded, because such events are rare, or end the process.
        let (reports, receiver) = mpsc::unbounded_channel();
        let peer_auth = Self {
            known_peers: Mutex::new(Arc::new(Mutex::new(known_peers))),
            has_replica: AtomicBool::new(false),
            view: OnceLock::new(),
            has_voter_list: bootstrap.mode().has_voter_list(),
            bootstrap: Mutex::new(bootstrap),
            blank_node_dialed: Notify::new(),
            self_probe: SelfProbe::new(),
            encounters: Mutex::default(),
            overlap_reported: Notify::new(),
            suspect_found: Notify::new(),
            was_accepted: AtomicBool::new(false),
            refusals: Mutex::default(),
            continuity: Mutex::default(),
            voters_before,
            reports,
        };
        (Arc::new(peer_auth), receiver)
    }

    /// Uses the known peers of the replica, and accepts links from now on.
    pub(crate) fn set_known_peers(&self, known_peers: Arc<Mutex<KnownPeers>>) {
        *lock(&self.known_peers) = known_peers;
        self.has_replica.store(true, Ordering::Release);
    }

    pub(super) fn bootstrap(&self) -> MutexGuard<'_, Bootstrap> {
        lock(&self.bootstrap)
    }

    pub(crate) fn encounters(&self) -> MutexGuard<'_, Encounters> {
        lock(&self.encounters)
    }

    pub(crate) fn first_epoch(&self) -> Option<Epoch> {
        lock(&self.known_peers()).first_epoch()
    }

    pub(crate) fn set_serves(&self, serves: bool) {
        lock(&self.known_peers()).set_serves(serves);
    }

    pub(crate) fn boots_of_peers(&self) -> BTreeMap<NodeId, Boot> {
        lock(&self.known_peers()).boots()
    }

    /// Makes `node/old_voter.rs` ask the member `name` about a recovery.
    fn suspect(&self, name: &str) {
        if self.encounters().suspects.add(name, Clock.instant()) {
            self.suspect_found.notify_one();
        }
    }

    /// Completes the `response` to a probe.
    fn respond_to_probe(&self, hello: &Hello, response: HelloAnswer, own: Profile) -> HelloAnswer {
        // A probe gets no link, so the age of its sender's data does not matter.
        let response = match response {
            HelloAnswer::Refused(HelloRefusal::RolledBack | HelloRefusal::Removed) => {
                HelloAnswer::Accepted { profile: own.clone() }
            }
            response => response,
        };

        // The sender may be a copy, so its testimony counts only if its address confirms it.
        if hello.profile.recovery.is_some() {
            self.suspect(&hello.name);
        }
        self.encounters().reports.respond(&hello.profile, own, response, Clock.host_time())
    }

    /// Notes the hello of a node of another cluster, and returns the refusal.
    fn respond_to_stranger(&self, hello: &Hello, known_peers: &KnownPeers) -> HelloAnswer {
        let (own, voters) = (known_peers.profile(), known_peers.voters());
        let response = self.encounters().meet_stranger(hello, own, &voters, Clock.instant());
        if hello.overlap.is_some() {
            self.overlap_reported.notify_one();
        }
        response
    }

    fn known_peers(&self) -> Arc<Mutex<KnownPeers>> {
        Arc::clone(&lock(&self.known_peers))
    }

    /// Decides what to do after a rejection of this node. Only rejections by voters count, because
    /// this node gave its votes and acknowledgements to voters.
    ///
    /// `RolledBack` ends the process when the same voter sends it twice in a row. One voter must be
    /// enough: only the leader that received an acknowledgement remembers it. The second response
    /// refers to a new profile of this node, so an outdated profile does not end the process. After
    /// a false alarm, the supervisor restarts the process and the node continues. A node whose disk
    /// was rolled back is rejected again. A process that can disprove the refusal goes on
    /// (`continuity.rs`).
    ///
    /// `Removed` and `ClusterIdentity` count when so many voters send them that the others are not
    /// a quorum. A single voter may lag or belong to another cluster.
    ///
    /// `ClusterIdentity` ends the process for good, and therefore also needs two voters: one voter
    /// against this node does not show which of them has the wrong directory. The two then exchange
    /// nothing, and connect again when the wrong one is repaired.
    fn notice_refusal(&self, by: &str, refusal: HelloRefusal, known_peers: &KnownPeers) {
        let may_have_met_copy = refusal == HelloRefusal::NewerElsewhere;
        let refusal = refusal.general();
        let known = known_peers.voters();
        let mut refusals = lock(&self.refusals);
        let is_certain = match refusal {
            HelloRefusal::RolledBack => {
                let is_voter = known.contains(by) || self.voters_before.contains(by);
                is_voter && refusals.insert(by.to_owned(), refusal) == Some(refusal)
            }
            HelloRefusal::ClusterIdentity if self.outlasts_strangers(known_peers) => false,
            HelloRefusal::ClusterIdentity | HelloRefusal::Removed => {
                refusals.insert(by.to_owned(), refusal);
                let saying = known.iter().filter(|name| refusals.get(*name) == Some(&refusal));
                let at_least = if refusal == HelloRefusal::Removed { 1 } else { 2 };
                saying.count() >= known.len().div_ceil(2).max(at_least)
            }
            _ => false,
        };
        drop(refusals);

        if !is_certain {
            return;
        }

        let reports = match refusal {
            HelloRefusal::RolledBack if may_have_met_copy => {
                lock(&self.continuity).refused(by, Instant::now());
                self.encounters().misled.set(by.to_owned(), Clock.instant());
                return self.end_if_rolled_back(known_peers);
            }
            HelloRefusal::Removed => PeerReport::Removed(true),
            _ => PeerReport::Ended(Ended::Refused { by: by.to_owned(), refusal }),
        };
        // The receiver lives as long as the process.
        let _ = self.reports.send(reports);
    }

    fn end_if_rolled_back(&self, known_peers: &KnownPeers) {
        let (others, needed) = known_peers.rest_of_majority();
        if let Some(by) = lock(&self.continuity).credible_refusal(&others, needed, Instant::now()) {
            let ended = Ended::Refused { by: by.clone(), refusal: HelloRefusal::RolledBack };
            // The receiver lives as long as the process.
            let _ = self.reports.send(PeerReport::Ended(ended));
        }
    }

    /// Returns true if this node has had a link, or belongs to a declared cluster. Then a stranger
    /// more likely has the name or the IP address of a peer, than this node the wrong directory.
    fn outlasts_strangers(&self, known_peers: &KnownPeers) -> bool {
        self.was_accepted.load(Ordering::Relaxed) || known_peers.first_epoch().is_some()
    }

    /// Forgets the peer's last rejection, because the two nodes have accepted each other.
    fn forget_refusal(&self, by: &str) {
        self.was_accepted.store(true, Ordering::Relaxed);
        self.encounters().rolled_back.remove(by);
        lock(&self.continuity).accepted(by);
        let refusal = lock(&self.refusals).remove(by);
        if refusal.is_some() {
            // The receiver lives as long as the process.
            let _ = self.reports.send(PeerReport::Removed(false));
        }
    }
}

impl PeerAuth for NodePeerAuth {
    fn profile(&self) -> Profile {
        let known_peers = self.known_peers();
        let mut known_peers = lock(&known_peers);
        known_peers.set_time(Clock.now().wall);
        known_peers.profile()
    }

    fn answer_hello(&self, hello: &Hello) -> HelloAnswer {
        self.self_probe.observe(hello);

        // This is read first, or the profile could go into a table that has just been replaced.
        let has_replica = self.has_replica.load(Ordering::Acquire);
        let known_peers = self.known_peers();
        let mut known_peers = lock(&known_peers);
        known_peers.set_time(Clock.now().wall);
        let response = known_peers.answer_hello(hello);
        if is_probe(hello) {
            return self.respond_to_probe(hello, response, known_peers.profile());
        }
        if known_peers.cluster().is_none() {
            let response = self.bootstrap().respond(hello, response, Clock.instant());
            self.blank_node_dialed.notify_one();
            return response;
        }
        match &response {
            HelloAnswer::Accepted { profile }
                if hello.to_node.is_some_and(|it| it != profile.node) =>
            {
                if self.has_voter_list {
                    self.encounters().expecting_successor.set(hello.name.clone(), Clock.instant());
                }
            }
            HelloAnswer::Accepted { .. } if hello.class == LinkClass::Consensus => {
                if !has_replica {
                    return HelloAnswer::Refused(HelloRefusal::NotReady);
                }
                known_peers.mark_profile(&hello.profile);
                // A peer that dials this node knows it as a member, but has not checked its log.
                if lock(&self.refusals).get(&hello.name) != Some(&HelloRefusal::RolledBack) {
                    self.forget_refusal(&hello.name);
                }
            }
            HelloAnswer::Refused(HelloRefusal::ClusterIdentity) => {
                return self.respond_to_stranger(hello, &known_peers);
            }
            HelloAnswer::Accepted { .. } | HelloAnswer::Blank { .. } => {}
            HelloAnswer::Genesis(_) | HelloAnswer::Refused(_) | HelloAnswer::Rival { .. } => {}
        }
        response
    }

    fn marks(&self) -> Marks {
        let known_peers = self.known_peers();
        let marks = lock(&known_peers).current_marks();
        Marks::new(move |profile| {
            let mark = marks.iter().find(|mark| mark.node == profile.node);
            mark.is_some_and(|mark| lock(&known_peers).is_older_than(profile, mark))
        })
    }

    fn peer_rolled_back(&self, name: &str) {
        let is_voter = lock(&self.known_peers()).voters().contains(name);
        if is_voter {
            self.encounters().rolled_back.insert(name.to_owned());
        }
    }

    fn accept_answer(
        &self,
        peer_name: &str,
        response: &HelloAnswer,
    ) -> Result<NodeId, HelloRefusal> {
        let known_peers = self.known_peers();
        let mut known_peers = lock(&known_peers);
        let accepted = known_peers.accept_answer(peer_name, response);
        match response {
            HelloAnswer::Accepted { profile, .. } if accepted.is_ok() => {
                self.forget_refusal(peer_name);
                known_peers.mark_profile(profile);
            }
            HelloAnswer::Refused(refusal) => {
                if matches!(refusal.general(), HelloRefusal::NotReady | HelloRefusal::RolledBack) {
                    self.self_probe.due.notify_one();
                }
                if *refusal == HelloRefusal::ClusterIdentity {
                    self.encounters().stranger.set(peer_name.to_owned(), Clock.instant());
                    self.suspect(peer_name);
                }
                self.notice_refusal(peer_name, *refusal, &known_peers);
            }
            _ => {}
        }
        accepted
    }

    fn link_changed(&self, peer_name: &str, change: LinkChange) {
        let known_peers = self.known_peers();
        let known_peers = lock(&known_peers);
        let mut continuity = lock(&self.continuity);
        continuity.link_changed(peer_name, change, Instant::now());
        continuity.keep_only(&known_peers.voters());
        drop(continuity);
        self.end_if_rolled_back(&known_peers);
    }

    fn is_joining(&self, name: &str) -> bool {
        let Some(view) = self.view.get() else { return false };
        let view = read_lock(view);
        matches!(view.machine.get(format!("{JOIN_PREFIX}{name}").as_bytes(), None), Ok(Some(_)))
    }
}

#[cfg(test)]
mod tests {

    use quorumd_base::{Boot, Index, Instant, NodeId, Rng};
    use quorumd_engine::bootstrap::{Bootstrap, Seed, StartMode};
    use quorumd_engine::replica::KnownPeers;
    use quorumd_engine::wire::{FORMAT, Hello, HelloAnswer, HelloRefusal, LinkClass, Profile};
    use tokio::sync::mpsc::UnboundedReceiver;

    use super::{NodePeerAuth, PeerReport};
    use crate::peer::PeerAuth;

    fn profile(node: u64) -> Profile {
        let state = crate::fixtures::member_state();
        Profile::new(NodeId(node), Boot(1), FORMAT, state)
    }

    fn bootstrap() -> Bootstrap {
        let seeds = [("n1".to_owned(), Seed { address: "n1:1".to_owned(), voter: true })].into();
        Bootstrap::new(
            "n1".to_owned(),
            seeds,
            StartMode::New,
            profile(1),
            Rng::new(1),
            Instant::ZERO,
        )
    }

    /// Returns the `NodePeerAuth` of the first of `count` voters, and its reports.
    fn peer_auth(count: u64) -> (std::sync::Arc<NodePeerAuth>, UnboundedReceiver<PeerReport>) {
        let membership = crate::fixtures::voters(count);
        let genesis = crate::fixtures::genesis(membership.clone());
        let committed = (Index(5), membership);
        let known_peers = KnownPeers::member(profile(1), genesis, committed, Vec::new());
        // The node has started when n2 was the only voter.
        NodePeerAuth::new(known_peers, ["n2".to_owned()].into(), bootstrap())
    }

    #[test]
    fn a_hello_that_overlaps_the_start_of_the_replica_must_be_repeated() {
        let table_of_replica = peer_auth(3).0.known_peers();
        let (peer_auth, _) = peer_auth(3);
        let hello = Hello {
            class: LinkClass::Consensus,
            cluster_name: "blue".to_owned(),
            name: "n2".to_owned(),
            to_name: "n1".to_owned(),
            to_node: Some(NodeId(1)),
            profile: profile(2),
            overlap: None,
        };

        // The hello has taken the first table, and waits for its lock while the replica starts.
        let first_table = peer_auth.known_peers();
        let response = std::thread::scope(|scope| {
            let locked = first_table.lock().unwrap();
            let responding = scope.spawn(|| peer_auth.answer_hello(&hello));
            while std::sync::Arc::strong_count(&first_table) < 3 && !responding.is_finished() {
                std::thread::yield_now();
            }
            peer_auth.set_known_peers(table_of_replica);
            drop(locked);
            responding.join().unwrap()
        });

        assert_eq!(response, HelloAnswer::Refused(HelloRefusal::NotReady));
        assert!(matches!(peer_auth.answer_hello(&hello), HelloAnswer::Accepted { .. }));
    }

    #[test]
    fn the_only_other_voter_cannot_end_this_node_by_being_of_another_cluster() {
        let (peer_auth, mut reports) = peer_auth(2);
        let refusal = HelloRefusal::ClusterIdentity;
        assert_eq!(peer_auth.accept_answer("n2", &HelloAnswer::Refused(refusal)), Err(refusal));
        assert!(reports.try_recv().is_err());
    }

    #[test]
    fn strangers_end_no_node_that_has_had_a_link_or_is_of_a_declared_cluster() {
        let (linked, reports_of_linked) = peer_auth(3);
        linked.accept_answer("n2", &HelloAnswer::Accepted { profile: profile(2) }).unwrap();

        let membership = crate::fixtures::voters(3);
        let mut genesis = crate::fixtures::genesis(membership.clone());
        genesis.revision = Some(quorumd_base::Revision(9));
        let known_peers =
            KnownPeers::member(profile(1), genesis, (Index(5), membership), Vec::new());
        let declared = NodePeerAuth::new(known_peers, [].into(), bootstrap());

        for (peer_auth, mut reports) in [(linked, reports_of_linked), declared] {
            let refused = HelloAnswer::Refused(HelloRefusal::ClusterIdentity);
            for by in ["n2", "n3"] {
                assert!(peer_auth.accept_answer(by, &refused).is_err());
            }
            assert!(reports.try_recv().is_err());
        }
    }

    #[test]
    fn report_of_a_single_voter_does_not_count() {
        for refusal in [HelloRefusal::Removed, HelloRefusal::ClusterIdentity] {
            let (peer_auth, mut reports) = peer_auth(3);
            for by in ["n2", "n2", "n9"] {
                let refused = peer_auth.accept_answer(by, &HelloAnswer::Refused(refusal));
                assert_eq!(refused, Err(refusal));
                assert!(
                    reports.try_recv().is_err(),
                    "{by} is a single voter or no voter: {refusal:?}"
                );
            }
            let _ = peer_auth.accept_answer("n3", &HelloAnswer::Refused(refusal));
            match (refusal, reports.try_recv()) {
                (HelloRefusal::Removed, Ok(PeerReport::Removed(true))) => {}
                (HelloRefusal::ClusterIdentity, Ok(PeerReport::Ended(_))) => {}
                (refusal, other) => panic!("{refusal:?}: {other:?}"),
            }
        }
    }

    #[test]
    fn accepting_peer_withdraws_its_earlier_rejection() {
        let (peer_auth, mut reports) = peer_auth(3);
        for by in ["n2", "n3"] {
            let _ = peer_auth.accept_answer(by, &HelloAnswer::Refused(HelloRefusal::Removed));
        }
        assert!(matches!(reports.try_recv(), Ok(PeerReport::Removed(true))));
        let accepted = HelloAnswer::Accepted { profile: profile(2) };
        assert_eq!(peer_auth.accept_answer("n2", &accepted), Ok(NodeId(2)));
        assert!(matches!(reports.try_recv(), Ok(PeerReport::Removed(false))));
    }

    #[test]
    fn rollback_counts_when_one_voter_repeats_it() {
        let (peer_auth, mut reports) = peer_auth(3);
        let mut has_ended = || {
            std::iter::from_fn(|| reports.try_recv().ok())
                .any(|it| matches!(it, PeerReport::Ended(_)))
        };
        let refused = HelloAnswer::Refused(HelloRefusal::RolledBack);
        for by in ["n9", "n9", "n9", "n3", "n2"] {
            let _ = peer_auth.accept_answer(by, &refused);
            assert!(!has_ended(), "{by} is no voter, or may have read an old profile");
        }
        let accepted = HelloAnswer::Accepted { profile: profile(2) };
        assert_eq!(
            peer_auth.accept_answer("n2", &accepted),
            Ok(NodeId(2)),
            "the fresh profile is good"
        );
        let _ = peer_auth.accept_answer("n2", &refused);
        assert!(!has_ended(), "n2 has accepted the node since its last rejection");
        let _ = peer_auth.accept_answer("n3", &refused);
        assert!(has_ended(), "n3 has rejected the node twice in a row");
    }
}
