//! Brings a blank node into its cluster, at the first boot or after an operator has added it.
//!
//! At the first boot, all listed members must be up, blank and configured with the same list. The
//! voter with the smallest name then creates the cluster's identity, which contains the incarnation
//! of every member. It makes the identity durable before it sends it to anyone. The other members
//! adopt the identity from any node that has it. If an operator requests the cluster, the voter
//! that has the request creates the identity instead.
//!
//! A member that loses its data directory comes back with a new incarnation, which the identity
//! does not contain. So it cannot vote a second time in the same term, not even during the first
//! boot. Such a node keeps retrying until an operator replaces the member. A node that the cluster
//! does not know keeps retrying until an operator adds it.
//!
//! A cluster is bootstrapped only once. A node creates no identity if its host has been a member
//! before, or if a member of a running cluster has dialed it.
//!
//! If any member claims to await a restore, the identity says so, and the cluster waits for a
//! backup from its first entry. A request overrides these claims.
//!
//! `node/` queries the other nodes. This file decides what their responses mean.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{ClusterId, Index, NodeId, Rng, WallMillis, mutant};

use crate::raft::{Member, Membership};
use crate::state::EpochStart;
use crate::wire::{Claim, ClaimedState, FORMAT_MIN, Genesis, HelloAnswer, HelloRefusal};

/// One member as listed in the configuration file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The address at which the other members reach it.
    pub address: String,
    /// True if the member votes.
    pub voter: bool,
}

/// What a new cluster contains when it begins to serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// No keys.
    Empty,
    /// The keys of a backup, for which it waits.
    Backup,
}

impl Beginning {
    /// Returns how the cluster with this identity began.
    pub fn of(genesis: &Genesis) -> Self {
        if genesis.awaits_restore { Self::Backup } else { Self::Empty }
    }
}

/// The next step of a blank node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapStep {
    /// Make this durable, then start as a member.
    Adopt(Genesis),
    /// Give up: a retry would get the same response.
    Refused {
        /// The name of the node that refused.
        by: String,
        /// The reason for the refusal.
        refusal: HelloRefusal,
    },
    /// The cluster runs and this node is not in it: an operator has to add it. Retry in a moment.
    Unlisted {
        /// The name of the node that responded.
        by: String,
        /// True if the cluster has a member of this name with another data directory.
        replaces: bool,
    },
    /// Query the members in `waiting_for` again in a moment.
    Wait,
}

/// A blank node that is looking for its cluster.
#[derive(Debug)]
pub struct Bootstrap {
    name: String,
    seeds: BTreeMap<String, Seed>,
    known: BTreeMap<String, NodeId>,
    /// The newest format that each known node can read.
    formats: BTreeMap<String, u32>,
    /// When this node began to look, which dates the first epoch.
    began: WallMillis,
    /// True if the first revision is derived from that time too.
    dates_revisions: bool,
    /// True if a known node has `bootstrap: restore`.
    awaits_restore: bool,
    /// What an operator has requested on this node.
    request: Option<Beginning>,
    /// The members of a running cluster that have dialed this node.
    running: BTreeSet<String>,
    /// Draws the identity of the cluster. `None` if this node must not create one.
    rng: Option<Rng>,
}

impl Bootstrap {
    /// Creates a blank node named `name` that claims to be `own`. `rng` must be seeded from the
    /// kernel's randomness, because the cluster's identity is drawn from it.
    ///
    /// Panics if the list has no voter or does not contain `name`. The caller has checked the
    /// configuration before.
    pub fn new(
        name: String,
        own: &Claim,
        seeds: BTreeMap<String, Seed>,
        began: WallMillis,
        rng: Rng,
    ) -> Self {
        assert!(seeds.contains_key(&name), "{name} is not among the listed members");
        assert!(seeds.values().any(|seed| seed.voter), "no listed member votes");
        let known = BTreeMap::from([(name.clone(), own.node)]);
        let formats = BTreeMap::from([(name.clone(), own.format)]);
        Self {
            name,
            seeds,
            known,
            formats,
            began,
            dates_revisions: false,
            awaits_restore: own.awaits_restore,
            request: None,
            running: BTreeSet::new(),
            rng: Some(rng),
        }
    }

    /// Lets this node create the identity, whatever its name. The caller must ensure that no other
    /// node does so too.
    pub fn request(&mut self, beginning: Beginning) {
        self.request = Some(beginning);
    }

    /// Lets this node only adopt an identity, because its cluster exists already.
    pub fn forbid_founding(&mut self) {
        self.rng = None;
    }

    /// Lets the revisions of a new cluster begin at the clock. Its fencing tokens then exceed those
    /// of a lost cluster whose place it may take.
    pub fn date_revisions(&mut self) {
        self.dates_revisions = true;
    }

    /// Returns a hash of the member list, which must be the same on all blank members.
    pub fn members_digest(seeds: &BTreeMap<String, Seed>) -> u64 {
        // FNV-1a over lines that no name or address can imitate, because neither contains a
        // newline.
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for (name, seed) in seeds {
            let line = format!("{name}\n{}\n{}\n", seed.address, seed.voter);
            for byte in line.bytes() {
                hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
            }
        }
        hash
    }

    /// Returns the other nodes to query next: those that have not been seen, and those that may
    /// have the identity. A voter that was blank may have adopted it since, from a creator that
    /// then died. A learner that has it need not be polled, because it dials the voters.
    pub fn waiting_for(&self) -> Vec<String> {
        mutant!(FoundersAskOnlyFirst, return self.missing());
        let listed = self.seeds.iter();
        let listed = listed.filter(|(name, seed)| seed.voter || !self.known.contains_key(*name));
        let names: BTreeSet<&String> = listed.map(|(name, _)| name).chain(&self.running).collect();
        names.into_iter().filter(|name| **name != self.name).cloned().collect()
    }

    /// Returns a member of a running cluster that has dialed this node, if there is one.
    pub fn dialed_by(&self) -> Option<&String> {
        self.running.first()
    }

    /// Returns the other members that delay the first boot: those that have not been seen yet, and
    /// always the voter that creates the identity.
    pub fn missing(&self) -> Vec<String> {
        let coordinator = self.coordinator();
        let others = self.seeds.keys().filter(|name| **name != self.name);
        others
            .filter(|name| *name == coordinator || !self.known.contains_key(*name))
            .cloned()
            .collect()
    }

    /// Returns the step before a round of queries. A cluster of one needs no response.
    pub fn begin(&mut self) -> BootstrapStep {
        self.step()
    }

    /// Handles a member's response to a bootstrap hello. Returns the next step.
    pub fn answered(&mut self, peer: &str, response: &HelloAnswer) -> BootstrapStep {
        match response {
            HelloAnswer::Genesis(genesis) => {
                let listed = genesis.membership.members().get(&self.known[&self.name]);
                match listed {
                    Some(member) if member.name == self.name => {
                        BootstrapStep::Adopt(genesis.clone())
                    }
                    Some(_) | None => self.unlisted(peer, true),
                }
            }
            HelloAnswer::Blank { claim } => self.seen(peer, claim),
            HelloAnswer::Refused(HelloRefusal::NotReady) | HelloAnswer::Accepted { .. } => {
                BootstrapStep::Wait
            }
            HelloAnswer::Refused(HelloRefusal::Incarnation) => self.unlisted(peer, true),
            HelloAnswer::Refused(HelloRefusal::Removed | HelloRefusal::Unknown) => {
                self.unlisted(peer, false)
            }
            HelloAnswer::Refused(refusal) => self.refused(peer, *refusal),
            HelloAnswer::Rival { .. } => self.refused(peer, HelloRefusal::ClusterIdentity),
        }
    }

    /// Notes a node that sent a hello or a response. Returns the next step.
    pub fn seen(&mut self, peer: &str, claim: &Claim) -> BootstrapStep {
        if matches!(claim.state, ClaimedState::Member { .. }) {
            self.running.insert(peer.to_owned());
            self.forbid_founding();
            return BootstrapStep::Wait;
        }
        if !self.seeds.contains_key(peer) || claim.format < FORMAT_MIN {
            return BootstrapStep::Wait;
        }
        self.known.insert(peer.to_owned(), claim.node);
        self.formats.insert(peer.to_owned(), claim.format);
        self.awaits_restore |= claim.awaits_restore;
        self.step()
    }

    fn unlisted(&self, peer: &str, replaces: bool) -> BootstrapStep {
        BootstrapStep::Unlisted { by: peer.to_owned(), replaces }
    }

    fn refused(&self, peer: &str, refusal: HelloRefusal) -> BootstrapStep {
        BootstrapStep::Refused { by: peer.to_owned(), refusal }
    }

    fn coordinator(&self) -> &String {
        if self.request.is_some() {
            return &self.name;
        }
        let mut voters = self.seeds.iter().filter(|(_, seed)| seed.voter);
        voters.next().map(|(name, _)| name).expect("new() checked that a member votes")
    }

    fn step(&mut self) -> BootstrapStep {
        let complete = self.seeds.keys().all(|name| self.known.contains_key(name));
        if self.coordinator() != &self.name || !complete {
            return BootstrapStep::Wait;
        }

        let distinct: BTreeSet<NodeId> = self.known.values().copied().collect();
        if distinct.len() < self.seeds.len() {
            // Two data directories have the same incarnation: one is a copy of the other.
            return self.refused(&self.name, HelloRefusal::Incarnation);
        }

        let pick = |voter: bool| -> BTreeSet<NodeId> {
            let named = self.seeds.iter().filter(|(_, seed)| seed.voter == voter);
            named.map(|(name, _)| self.known[name]).collect()
        };
        let members = self.seeds.iter().map(|(name, seed)| {
            let member = Member { name: name.clone(), address: seed.address.clone() };
            (self.known[name], member)
        });
        let membership =
            Membership::new(pick(true), BTreeSet::new(), pick(false), members.collect())
                .expect("every seed is a voter or a learner, has one member, and one votes");

        let Some(rng) = &mut self.rng else { return BootstrapStep::Wait };
        let cluster = ClusterId(rng.next_u64() | 1);
        let EpochStart { epoch, revision } = EpochStart::draw(self.began, rng.next_u64());
        BootstrapStep::Adopt(Genesis {
            cluster,
            membership,
            index: Index(0),
            epoch: Some(epoch),
            format: self.formats.values().copied().min(),
            revision: self.dates_revisions.then_some(revision),
            awaits_restore: self.request.map_or(self.awaits_restore, |it| it == Beginning::Backup),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorumd_base::{Boot, NodeId, Rng, WallMillis};

    use super::{Beginning, Bootstrap, BootstrapStep, Seed};
    use crate::wire::{Claim, ClaimedState, FORMAT, FORMAT_MIN, HelloAnswer, HelloRefusal};

    fn seeds() -> BTreeMap<String, Seed> {
        let seed =
            |name: &str, voter| (name.to_owned(), Seed { address: format!("{name}:1"), voter });
        BTreeMap::from([seed("a", false), seed("b", true), seed("c", true), seed("d", true)])
    }

    fn start(name: &str, node: u64) -> Bootstrap {
        Bootstrap::new(name.to_owned(), &blank(node), seeds(), WallMillis(0), Rng::new(node))
    }

    fn blank(node: u64) -> Claim {
        let state = ClaimedState::Blank { members_digest: Bootstrap::members_digest(&seeds()) };
        Claim::new(NodeId(node), Boot(1), FORMAT, state)
    }

    #[test]
    fn first_voter_creates_the_identity_after_it_saw_all_members() {
        let mut first = start("b", 2);
        assert_eq!(first.seen("a", &blank(1)), BootstrapStep::Wait);
        assert_eq!(first.seen("c", &blank(3)), BootstrapStep::Wait);
        assert_eq!(first.missing(), vec!["d".to_owned()]);
        let BootstrapStep::Adopt(genesis) = first.seen("d", &blank(4)) else {
            panic!("b creates the identity after it has seen all members");
        };
        assert_eq!(genesis.membership.voters().len(), 3);
        assert!(genesis.membership.learners().contains(&NodeId(1)), "a is a learner");

        let mut other = start("c", 3);
        for (name, node) in [("a", 1), ("b", 2), ("d", 4)] {
            assert_eq!(other.seen(name, &blank(node)), BootstrapStep::Wait, "c creates none");
        }
        assert_eq!(other.missing(), ["b"]);
        assert_eq!(other.waiting_for(), ["b", "d"], "b may die after it has told only d");
        let response = HelloAnswer::Genesis(genesis.clone());
        assert_eq!(other.answered("d", &response), BootstrapStep::Adopt(genesis));
    }

    #[test]
    fn member_wiped_during_the_first_boot_must_be_replaced() {
        let mut first = start("b", 2);
        for (name, node) in [("a", 1), ("c", 3)] {
            first.seen(name, &blank(node));
        }
        let BootstrapStep::Adopt(genesis) = first.seen("d", &blank(4)) else {
            panic!("b creates the identity after it has seen all members");
        };
        let mut wiped = start("c", 33);
        let unlisted = BootstrapStep::Unlisted { by: "b".to_owned(), replaces: true };
        assert_eq!(wiped.answered("b", &HelloAnswer::Genesis(genesis)), unlisted);
        let refused = HelloAnswer::Refused(HelloRefusal::Incarnation);
        assert_eq!(wiped.answered("b", &refused), unlisted);
    }

    #[test]
    fn a_node_that_the_cluster_does_not_know_waits_to_be_added() {
        let mut new = start("d", 4);
        let unknown = HelloAnswer::Refused(HelloRefusal::Unknown);
        let unlisted = BootstrapStep::Unlisted { by: "b".to_owned(), replaces: false };
        assert_eq!(new.answered("b", &unknown), unlisted);
        assert_eq!(new.waiting_for(), ["a", "b", "c"], "d keeps asking");
    }

    #[test]
    fn node_that_a_member_has_dialed_asks_it_and_founds_nothing() {
        let state = crate::fixtures::member_state();
        let mut first = start("b", 2);
        first.seen("a", &blank(1));
        first.seen("a", &Claim { state, ..blank(1) });
        first.seen("c", &blank(3));
        assert_eq!(first.seen("d", &blank(4)), BootstrapStep::Wait);
        assert_eq!(first.waiting_for(), ["a", "c", "d"]);
    }

    #[test]
    fn cluster_begins_in_the_newest_format_that_all_members_can_read_but_in_no_old_one() {
        let old = FORMAT_MIN - 1;
        for (format, expected) in [(old, None), (FORMAT_MIN, Some(8)), (FORMAT, Some(FORMAT))] {
            let mut first = start("b", 2);
            first.seen("a", &Claim { format, ..blank(1) });
            first.seen("c", &blank(3));
            let found = match first.seen("d", &blank(4)) {
                BootstrapStep::Adopt(genesis) => Some(genesis.first_state().format()),
                _ => None,
            };
            assert_eq!(found, expected, "a reads format {format}");
        }
    }

    #[test]
    fn revisions_can_begin_at_the_clock() {
        let began = WallMillis(1_767_225_700_000);
        let mut first = Bootstrap::new("b".to_owned(), &blank(2), seeds(), began, Rng::new(1));
        first.date_revisions();
        first.seen("a", &blank(1));
        first.seen("c", &blank(3));
        let BootstrapStep::Adopt(genesis) = first.seen("d", &blank(4)) else {
            panic!("b has seen all members")
        };
        assert_eq!(genesis.first_state().revision().get(), 100_000_000);
    }

    #[test]
    fn cluster_waits_for_a_backup_if_any_voter_asks() {
        for (asking, waits) in [(0, false), (2, true), (3, true)] {
            let new = |node| Claim { awaits_restore: node == asking, ..blank(node) };
            let mut first =
                Bootstrap::new("b".to_owned(), &new(2), seeds(), WallMillis(0), Rng::new(1));
            first.seen("a", &new(1));
            first.seen("c", &new(3));
            let BootstrapStep::Adopt(genesis) = first.seen("d", &new(4)) else {
                panic!("b has seen all members")
            };
            assert_eq!(genesis.first_state().awaits_restore(), waits, "node {asking} asks");
        }
    }

    #[test]
    fn a_request_lets_any_voter_create_the_identity_and_overrides_the_settings() {
        for (beginning, awaits_restore) in [(Beginning::Empty, true), (Beginning::Backup, false)] {
            let mut last = start("d", 4);
            last.request(beginning);
            last.seen("a", &blank(1));
            assert_eq!(last.seen("b", &blank(2)), BootstrapStep::Wait, "c is missing");
            let step = last.seen("c", &Claim { awaits_restore, ..blank(3) });
            assert!(matches!(step, BootstrapStep::Adopt(it) if Beginning::of(&it) == beginning));
        }
    }

    #[test]
    fn copied_data_directory_is_refused() {
        let mut first = start("b", 2);
        first.seen("a", &blank(1));
        first.seen("c", &blank(3));
        assert!(matches!(first.seen("d", &blank(3)), BootstrapStep::Refused { .. }));
    }

    #[test]
    fn cluster_of_one_starts_alone() {
        let seeds =
            BTreeMap::from([("n1".to_owned(), Seed { address: "n1:1".to_owned(), voter: true })]);
        let mut only =
            Bootstrap::new("n1".to_owned(), &blank(9), seeds, WallMillis(0), Rng::new(1));
        assert!(matches!(only.begin(), BootstrapStep::Adopt(_)));
    }
}
