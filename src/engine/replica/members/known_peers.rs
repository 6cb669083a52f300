//! Decides who may connect, based on the membership and on what the sender of a hello has
//! acknowledged before.
//!
//! `peer/` checks certificates. It consults this file only after the names in the certificate, in
//! the hello and in the configuration agree.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorumd_base::{Boot, ClusterId, Epoch, Index, NodeId, Term, WallMillis};

use crate::raft::{Member, Membership};
use crate::storage::PeerMark;
use crate::wire::{
    Absence, Affiliation, FORMAT_MIN, Genesis, Hello, HelloAnswer, HelloRefusal, LinkClass,
    Position, Profile,
};

/// The number of removed nodes whose marks are kept. An operator may add a removed node again, and
/// an old copy of its data directory is then still refused.
const REMOVED_MARKS_MAX: usize = 32;
/// The number of terms whose last applied entry is remembered.
const APPLIED_TERMS_MAX: usize = 32;

/// The knowledge about this node and its peers that is needed to respond to a hello.
///
/// A *mark* is the highest boot, term and last entry that a peer has shown to this node.
///
/// Invariants:
/// - The term of a mark never decreases, and within a term its last entry does not either. Its boot
///   decreases only for a peer with a newer log. The one exception is
///   `discard_recent_profiles`.
/// - Only the marks of removed nodes are dropped, and never of the last `REMOVED_MARKS_MAX`.
/// - The profile contains only what is durable on this node.
#[derive(Debug)]
pub struct KnownPeers {
    profile: Profile,
    genesis: Option<Genesis>,
    /// The newest configuration that is known to be committed here, and its index.
    committed: Membership,
    committed_index: Index,
    /// All nodes that may connect: the members of the committed configuration and of the one in
    /// force, and removed nodes that have not yet received the entry that removes them.
    known: BTreeMap<NodeId, Member>,
    marks: BTreeMap<NodeId, PeerMark>,
    marks_changed: bool,
    /// The last entry of each recent term that this node has applied since it started.
    applied: BTreeMap<Term, Index>,
    /// What the marks were before hellos raised them, since this node last applied an entry. `None`
    /// while hellos raise no marks, because this node has left its peers' history.
    marks_before_profiles: Option<BTreeMap<NodeId, PeerMark>>,
    /// The latest accepted profile of each peer since this node started.
    profiles: BTreeMap<NodeId, Profile>,
    /// The removed nodes that still have a mark, in the order of their removal.
    removed: VecDeque<NodeId>,
    /// The newest configuration that an accepted peer has claimed. While this node lacks it, an
    /// unknown peer may be a new member.
    stated_index: Index,
    /// The format that all nodes which connect must be able to read.
    format: u32,
}

impl KnownPeers {
    /// Creates the table of a node that is not a member yet.
    pub fn blank(profile: Profile) -> Self {
        assert!(
            matches!(profile.state, Affiliation::Blank { .. }),
            "a node without a cluster identity claims to be a member"
        );
        Self::empty(profile)
    }

    fn empty(profile: Profile) -> Self {
        Self {
            profile,
            genesis: None,
            committed: Membership::default(),
            committed_index: Index(0),
            known: BTreeMap::new(),
            marks: BTreeMap::new(),
            marks_changed: false,
            applied: BTreeMap::new(),
            marks_before_profiles: Some(BTreeMap::new()),
            profiles: BTreeMap::new(),
            removed: VecDeque::new(),
            stated_index: Index(0),
            format: FORMAT_MIN,
        }
    }

    /// Creates the table of a member. `membership` is a committed configuration with its index.
    pub fn member(
        profile: Profile,
        genesis: Genesis,
        membership: (Index, Membership),
        marks: Vec<PeerMark>,
    ) -> Self {
        assert!(
            matches!(profile.state, Affiliation::Member { cluster, .. }
                if cluster == genesis.cluster),
            "a member claims another cluster than its own"
        );

        let known = membership.1.members().clone();
        // The state may name a newer one.
        let format = genesis.first_state().format().max(FORMAT_MIN);
        let mut known_peers = Self {
            genesis: Some(genesis),
            marks: marks.into_iter().map(|mark| (mark.node, mark)).collect(),
            format,
            ..Self::empty(profile)
        };

        known_peers.set_members(membership, known);
        known_peers
    }

    /// Returns this node's profile for a hello.
    pub fn profile(&self) -> Profile {
        self.profile.clone()
    }

    /// Returns the cluster's identity, or `None` if this node is blank.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.genesis.as_ref().map(|genesis| genesis.cluster)
    }

    /// Returns the epoch with which the cluster began, if it has bootstrapped with dated numbers.
    pub fn first_epoch(&self) -> Option<Epoch> {
        let genesis = self.genesis.as_ref().filter(|genesis| genesis.revision.is_some())?;
        Some(genesis.first_state().epoch())
    }

    /// Returns the names of the voters in the newest configuration that is known to be committed
    /// here.
    pub fn voters(&self) -> BTreeSet<String> {
        self.committed.voter_names()
    }

    /// Returns the names of the other voters, and how many of them this node needs for a majority.
    pub fn rest_of_majority(&self) -> (BTreeSet<String>, usize) {
        let mut others = self.voters();
        let majority = others.len() / 2 + 1;
        let own = self.committed.members().get(&self.profile.node);
        let votes = own.is_some_and(|own| others.remove(&own.name));
        (others, majority - usize::from(votes))
    }

    /// Returns the highest boot that each peer has shown.
    pub fn boots(&self) -> BTreeMap<NodeId, Boot> {
        self.marks.values().map(|mark| (mark.node, mark.boot)).collect()
    }

    /// Returns the response to a hello. The caller has compared it with the certificate, and
    /// checked the names in it.
    pub fn answer_hello(&self, hello: &Hello) -> HelloAnswer {
        // The format must not hide that two clusters have met, which no upgrade would change.
        let is_stranger = matches!(hello.profile.state, Affiliation::Member { cluster, .. }
            if self.cluster().is_some_and(|own| own != cluster));
        if hello.profile.format < self.format && !is_stranger {
            return HelloAnswer::Refused(HelloRefusal::Format);
        }
        let response = match (&hello.profile.state, &self.genesis) {
            (Affiliation::Blank { members_digest }, None) => {
                return self.respond_to_blank_node(*members_digest);
            }
            (Affiliation::Blank { .. }, Some(genesis)) => {
                return self.respond_to_added_node(genesis, hello);
            }
            // The member asks which incarnation it is about to add.
            (Affiliation::Member { .. }, None) if hello.class == LinkClass::Bootstrap => {
                return HelloAnswer::Blank { profile: self.profile() };
            }
            (Affiliation::Member { .. }, None) => Err(HelloRefusal::NotReady),
            (Affiliation::Member { .. }, Some(_)) => self.check_member(&hello.name, &hello.profile),
        };
        match response {
            Ok(()) => HelloAnswer::Accepted { profile: self.profile() },
            Err(refusal) => HelloAnswer::Refused(refusal),
        }
    }

    /// Returns the node that responded to this node's hello, or why its response is not accepted.
    pub fn accept_answer(
        &self,
        peer_name: &str,
        response: &HelloAnswer,
    ) -> Result<NodeId, HelloRefusal> {
        match response {
            HelloAnswer::Accepted { profile, .. } => {
                self.check_member(peer_name, profile)?;
                if profile.format < self.format {
                    return Err(HelloRefusal::Format);
                }
                Ok(profile.node)
            }
            HelloAnswer::Blank { .. } | HelloAnswer::Genesis(_) => Err(HelloRefusal::NotReady),
            HelloAnswer::Refused(refusal) => Err(*refusal),
            HelloAnswer::Rival { .. } => Err(HelloRefusal::ClusterIdentity),
        }
    }

    fn respond_to_blank_node(&self, members_digest: u64) -> HelloAnswer {
        match self.profile.state {
            Affiliation::Blank { members_digest: ours } if ours == members_digest => {
                HelloAnswer::Blank { profile: self.profile() }
            }
            Affiliation::Blank { .. } | Affiliation::Member { .. } => {
                HelloAnswer::Refused(HelloRefusal::ListedMembersDiffer)
            }
        }
    }

    /// Responds to a blank node that looks for its cluster. The node receives the configuration
    /// that contains it, but only once that is committed: an uncommitted one may still be replaced.
    fn respond_to_added_node(&self, genesis: &Genesis, hello: &Hello) -> HelloAnswer {
        match self.committed.members().get(&hello.profile.node) {
            Some(member) if member.name == hello.name => HelloAnswer::Genesis(Genesis {
                membership: self.committed.clone(),
                index: self.committed_index,
                ..*genesis
            }),
            Some(_) => HelloAnswer::Refused(HelloRefusal::Incarnation),
            None if self.knows(hello.profile.node) => HelloAnswer::Refused(HelloRefusal::NotReady),
            None if self.known.values().any(|member| member.name == hello.name) => {
                HelloAnswer::Refused(HelloRefusal::Incarnation)
            }
            None => HelloAnswer::Refused(HelloRefusal::Unknown),
        }
    }

    fn check_member(&self, name: &str, profile: &Profile) -> Result<(), HelloRefusal> {
        let Affiliation::Member { cluster, membership, .. } = profile.state else {
            return Err(HelloRefusal::Incarnation);
        };
        if self.cluster() != Some(cluster) {
            // Checked before the names: a node of another cluster may have a member's name.
            return Err(HelloRefusal::ClusterIdentity);
        }

        match self.known.get(&profile.node) {
            Some(member) if member.name == name => {}
            Some(_) => return Err(HelloRefusal::Incarnation),
            // The sender has seen changes that this node has not. They may have made it a member,
            // and it may be the leader that will send them to this node.
            None if membership > self.committed_index => {}
            None => return Err(HelloRefusal::Removed),
        }

        match self.marks.get(&profile.node) {
            // A learner without an acknowledgement has no promise to protect. If the voters went
            // back, their leader must get a link to find that out (`history/lost.rs`).
            Some(mark)
                if mark.last_index == Index(0)
                    && profile.position.is_some()
                    && !self.committed.is_voter(self.profile.node) =>
            {
                Ok(())
            }
            Some(mark) if self.is_older_than(profile, mark) => Err(HelloRefusal::RolledBack),
            _ => Ok(()),
        }
    }

    /// Returns the marks of all peers.
    pub fn current_marks(&self) -> Vec<PeerMark> {
        self.marks.values().copied().collect()
    }

    /// Returns true if a member claims less than it had shown at `mark`.
    pub fn is_older_than(&self, profile: &Profile, mark: &PeerMark) -> bool {
        let Affiliation::Member { term, last_term, last_index, .. } = profile.state else {
            return false;
        };
        let lost = (last_term, last_index) < self.least_log(mark, term);

        // A lower boot with a newer log is not an earlier state of the same disk. The higher boot
        // was an outdated copy, which connected while the original was away.
        let is_ahead = self.stated_log(profile.node).is_some_and(|claimed| {
            (last_term, last_index) > claimed.max((mark.last_term, mark.last_index))
        });
        (profile.boot < mark.boot && !is_ahead) || term < mark.term || lost
    }

    /// Returns the entry that the log of a peer in `term` must at least reach.
    ///
    /// What it acknowledged in a term stays in its log during that term. The leader of a later term
    /// may replace it, and then the log may be shorter for a while. But committed entries stay.
    fn least_log(&self, mark: &PeerMark, term: Term) -> (Term, Index) {
        if term == mark.term {
            return (mark.last_term, mark.last_index);
        }
        let committed = self.applied.get(&mark.last_term);
        committed.map_or((Term(0), Index(0)), |it| (mark.last_term, mark.last_index.min(*it)))
    }

    /// Returns true if the node may connect.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// Sets the newest configuration known to be committed, with its index. `contacts` are the
    /// nodes that may connect because of the configuration in force.
    pub(crate) fn set_members(
        &mut self,
        (index, committed): (Index, Membership),
        contacts: BTreeMap<NodeId, Member>,
    ) {
        if let Affiliation::Member { membership, .. } = &mut self.profile.state {
            *membership = index;
        }
        self.known = contacts;
        for (node, member) in committed.members() {
            self.known.entry(*node).or_insert_with(|| member.clone());
        }
        self.committed_index = index;
        self.committed = committed;
        if self.committed_index >= self.stated_index && index > Index(0) {
            self.forget_removed_nodes();
        }
    }

    fn forget_removed_nodes(&mut self) {
        self.removed.retain(|node| !self.known.contains_key(node));
        let is_new = |node| !self.known.contains_key(&node) && !self.removed.contains(&node);
        let mut new: Vec<&PeerMark> = self.marks.values().filter(|it| is_new(it.node)).collect();
        // After a start, only the marks tell which node was seen last.
        new.sort_by_key(|mark| (mark.term, mark.last_index));
        self.removed.extend(new.into_iter().map(|mark| mark.node));
        let excess = self.removed.len().saturating_sub(REMOVED_MARKS_MAX);
        for node in self.removed.drain(..excess) {
            self.marks.remove(&node);
            self.profiles.remove(&node);
            self.marks_changed = true;
        }
    }

    /// Sets the term, and the term and index of the last entry, that are durable on this node.
    pub(crate) fn set_durable(&mut self, durable: (Term, Term, Index)) {
        if let Affiliation::Member { term, last_term, last_index, .. } = &mut self.profile.state {
            (*term, *last_term, *last_index) = durable;
        }
    }

    /// Sets the last entry that this node has applied.
    pub(crate) fn set_position(&mut self, position: Position) {
        self.profile.position = Some(position);
        self.applied.insert(position.term, position.index);
        if self.applied.len() > APPLIED_TERMS_MAX {
            self.applied.pop_first();
        }
        if let Some(marks) = &mut self.marks_before_profiles {
            marks.clear();
        }
    }

    /// Takes back what hellos have done to the marks since the last applied entry, and ignores
    /// further ones. Their senders have another history, and may be copies, whose boots and terms
    /// must not count against the originals. What a peer has acknowledged stays.
    pub(crate) fn discard_recent_profiles(&mut self) {
        self.marks.extend(self.marks_before_profiles.take().into_iter().flatten());
        self.marks_changed = true;
    }

    /// Lets hellos raise the marks again, beginning with the last one of `leader`.
    pub(crate) fn heed_profiles(&mut self, leader: NodeId) {
        self.marks_before_profiles.get_or_insert_default();
        if let Some(profile) = self.profiles.get(&leader).cloned() {
            self.mark_profile(&profile);
        }
    }

    /// Returns true if the cluster has bootstrapped itself from a list of `voters`. One that
    /// `quorumd init` has made has dated numbers too, once it has lost all data.
    pub(crate) fn is_declared(&self) -> bool {
        let mut profiles = self.profiles.values().chain([&self.profile]);
        profiles.any(|profile| profile.has_voter_list) && self.first_epoch().is_some()
    }

    /// Begins or ends the absence that this node claims.
    pub(crate) fn set_absence(&mut self, absence: Option<Absence>) {
        self.profile.absence = absence;
    }

    /// Sets whether this node claims to serve applications.
    pub fn set_serves(&mut self, serves: bool) {
        self.profile.serves = serves;
    }

    /// Tells the time on the wall clock, for the next profile.
    pub fn set_time(&mut self, wall: WallMillis) {
        self.profile.clock = Some(wall);
        if let Some(absence) = &mut self.profile.absence {
            absence.until = wall;
        }
    }

    /// Sets the format in which the members write.
    pub(crate) fn set_format(&mut self, format: u32) {
        self.format = format.max(FORMAT_MIN);
    }

    /// Returns the newest format that all members can read; zero if one of them has not connected
    /// since this node started.
    pub(crate) fn format_of_all(&self, members: &Membership) -> u32 {
        let readable = |node: &NodeId| match *node == self.profile.node {
            true => self.profile.format,
            false => self.profiles.get(node).map_or(0, |profile| profile.format),
        };
        members.members().keys().map(readable).min().unwrap_or(0)
    }

    /// Returns the latest profile of each peer that has connected since this node started.
    pub(crate) fn profiles(&self) -> &BTreeMap<NodeId, Profile> {
        &self.profiles
    }

    /// Returns the last entry in such a profile.
    fn stated_log(&self, peer: NodeId) -> Option<(Term, Index)> {
        match self.profiles.get(&peer)?.state {
            Affiliation::Member { last_term, last_index, .. } => Some((last_term, last_index)),
            Affiliation::Blank { .. } => None,
        }
    }

    /// Remembers the profile of an accepted member, and raises its mark to the boot and term
    /// that it claims. The last entry that it claims is not binding, because a leader of the same
    /// term may still replace that entry.
    pub fn mark_profile(&mut self, profile: &Profile) {
        self.profiles.insert(profile.node, profile.clone());
        let Affiliation::Member { term, membership, .. } = profile.state else { return };
        let Some(before) = &mut self.marks_before_profiles else { return };
        let (node, last_term, last_index) = (profile.node, Term(0), Index(0));
        let unmarked = PeerMark { node, boot: Boot(0), term: Term(0), last_term, last_index };
        before.entry(node).or_insert(self.marks.get(&node).copied().unwrap_or(unmarked));

        // The original is back after an outdated copy: see `check_member`.
        if let Some(mark) = self.marks.get_mut(&profile.node)
            && profile.boot < mark.boot
        {
            mark.boot = profile.boot;
            self.marks_changed = true;
        }
        self.stated_index = self.stated_index.max(membership);
        let boot = profile.boot;
        self.raise_mark(PeerMark { node, boot, term, last_term, last_index });
    }

    /// Raises the mark of a peer that has acknowledged all entries up to `last` as durable in
    /// `term`.
    pub(crate) fn mark_acknowledged(&mut self, node: NodeId, term: Term, last: (Term, Index)) {
        if let Some(before) = &mut self.marks_before_profiles {
            before.remove(&node);
        }
        let boot = self.marks.get(&node).map_or(Default::default(), |mark| mark.boot);
        self.raise_mark(PeerMark { node, boot, term, last_term: last.0, last_index: last.1 });
    }

    fn raise_mark(&mut self, new: PeerMark) {
        let mark = self.marks.entry(new.node).or_insert_with(|| {
            self.marks_changed = true;
            new
        });
        if new.boot > mark.boot {
            self.marks_changed = true;
        }
        mark.boot = mark.boot.max(new.boot);
        let before = (mark.term, mark.last_term, mark.last_index);
        let after = (new.term, new.last_term, new.last_index);
        // Also true in a later term with an older last entry: nothing was acknowledged in that term
        // yet.
        if after > before {
            (mark.term, mark.last_term, mark.last_index) = after;
            self.marks_changed = true;
        }
    }

    /// Returns all marks, to make them durable, if any has changed since the last call.
    pub(crate) fn take_changed_marks(&mut self) -> Vec<PeerMark> {
        if !std::mem::take(&mut self.marks_changed) {
            return Vec::new();
        }
        self.marks.values().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorumd_base::{Boot, ClusterId, Epoch, Index, NodeId, Revision, Term};

    use super::{KnownPeers, REMOVED_MARKS_MAX};
    use crate::raft::{Member, Membership};
    use crate::wire::{
        Affiliation, FORMAT_MIN, Genesis, Hello, HelloAnswer, HelloRefusal, LinkClass, Position,
        Profile,
    };

    fn profile(node: u64, boot: u64, term: u64, last: (u64, u64)) -> Profile {
        let state = Affiliation::Member {
            cluster: ClusterId(1),
            term: Term(term),
            last_term: Term(last.0),
            last_index: Index(last.1),
            membership: Index(0),
        };
        Profile::new(NodeId(node), Boot(boot), FORMAT_MIN, state)
    }

    fn known_peers() -> KnownPeers {
        let membership = crate::fixtures::voters(2);
        let genesis = crate::fixtures::genesis(membership.clone());
        let committed = (Index(10), membership);
        KnownPeers::member(profile(1, 1, 1, (1, 1)), genesis, committed, Vec::new())
    }

    fn check_answer(
        known_peers: &mut KnownPeers,
        profile: Profile,
    ) -> Result<NodeId, HelloRefusal> {
        let response = HelloAnswer::Accepted { profile: profile.clone() };
        let accepted = known_peers.accept_answer("n2", &response);
        if accepted.is_ok() {
            known_peers.mark_profile(&profile);
        }
        accepted
    }

    #[test]
    fn shorter_log_in_a_later_term_is_no_rollback() {
        // In term 3, the member acknowledged an entry that was never committed. The leader of term
        // 4 has entries of term 2 at that position, and only a part of them has arrived. For a
        // while, the member's last entry is therefore of an older term than the one that was
        // replaced.
        let mut known_peers = known_peers();
        assert_eq!(check_answer(&mut known_peers, profile(2, 1, 3, (2, 50))), Ok(NodeId(2)));
        known_peers.mark_acknowledged(NodeId(2), Term(3), (Term(3), Index(60)));
        let replaced = HelloAnswer::Accepted { profile: profile(2, 2, 4, (2, 51)) };
        assert_eq!(known_peers.accept_answer("n2", &replaced), Ok(NodeId(2)), "a new term");
        // Or the member votes in term 4 before anything is replaced, and a hello reports that
        // first.
        assert_eq!(check_answer(&mut known_peers, profile(2, 1, 4, (3, 60))), Ok(NodeId(2)));
        assert_eq!(check_answer(&mut known_peers, profile(2, 2, 4, (2, 51))), Ok(NodeId(2)));
        known_peers.mark_acknowledged(NodeId(2), Term(4), (Term(2), Index(51)));
        assert_eq!(check_answer(&mut known_peers, profile(2, 2, 4, (4, 90))), Ok(NodeId(2)));
    }

    #[test]
    fn old_copy_of_a_data_directory_is_refused() {
        let mut known_peers = known_peers();
        assert_eq!(check_answer(&mut known_peers, profile(2, 5, 3, (2, 50))), Ok(NodeId(2)));
        known_peers.mark_acknowledged(NodeId(2), Term(3), (Term(3), Index(60)));
        let older = Err(HelloRefusal::RolledBack);
        assert_eq!(check_answer(&mut known_peers, profile(2, 4, 3, (3, 60))), older, "older boot");
        assert_eq!(check_answer(&mut known_peers, profile(2, 6, 2, (3, 60))), older, "older term");
        assert_eq!(check_answer(&mut known_peers, profile(2, 6, 3, (3, 59))), older, "shorter log");
        assert_eq!(check_answer(&mut known_peers, profile(2, 6, 3, (3, 60))), Ok(NodeId(2)));
    }

    #[test]
    fn old_copy_that_lacks_committed_entries_is_still_refused_after_an_election() {
        let mut known_peers = known_peers();
        known_peers.mark_acknowledged(NodeId(2), Term(3), (Term(3), Index(60)));
        for (term, index) in [(Term(3), Index(55)), (Term(4), Index(56))] {
            let (epoch, revision) = (Epoch::default(), Revision(1));
            known_peers.set_position(Position { index, term, checksum: None, epoch, revision });
        }
        let older = Err(HelloRefusal::RolledBack);
        assert_eq!(check_answer(&mut known_peers, profile(2, 6, 4, (3, 54))), older);
        assert_eq!(check_answer(&mut known_peers, profile(2, 6, 4, (3, 55))), Ok(NodeId(2)));
    }

    #[test]
    fn outdated_copy_with_a_higher_boot_does_not_lock_out_the_original() {
        let mut known_peers = known_peers();
        let (original, copy) = (profile(2, 5, 3, (3, 60)), profile(2, 9, 3, (3, 40)));
        // A follower has seen no acknowledgements, so it accepts the copy.
        for profile in [original.clone(), copy, original.clone(), original] {
            assert_eq!(check_answer(&mut known_peers, profile), Ok(NodeId(2)));
        }
    }

    fn hello(profile: Profile) -> Hello {
        Hello {
            class: LinkClass::Consensus,
            cluster_name: "c".to_owned(),
            name: "n2".to_owned(),
            to_name: "n1".to_owned(),
            to_node: None,
            profile,
            overlap: None,
        }
    }

    /// Returns a hello of `node`, named `name`, that claims the configuration at `index`.
    fn hello_with_configuration(name: &str, node: u64, index: u64) -> Hello {
        let mut profile = profile(node, 1, 1, (1, 1));
        if let Affiliation::Member { membership, .. } = &mut profile.state {
            *membership = Index(index);
        }
        Hello { name: name.to_owned(), profile, ..hello(known_peers().profile()) }
    }

    #[test]
    fn node_with_a_newer_configuration_may_connect() {
        // This node was away while n3 was added and became leader. If this node refused n3 as
        // unknown, nobody could ever send it the new members.
        let mut known_peers = known_peers();
        let newer = hello_with_configuration("n3", 3, 11);
        assert!(matches!(known_peers.answer_hello(&newer), HelloAnswer::Accepted { .. }));
        let removed = HelloAnswer::Refused(HelloRefusal::Removed);
        for index in [0, 10] {
            assert_eq!(
                known_peers.answer_hello(&hello_with_configuration("n3", 3, index)),
                removed,
                "not newer: {index}"
            );
        }
        let (committed, known) = (known_peers.committed.clone(), known_peers.known.clone());
        known_peers.set_members((Index(11), committed), known);
        assert_eq!(known_peers.answer_hello(&newer), removed);
    }

    #[test]
    fn only_the_last_removed_nodes_keep_their_marks() {
        let mut known_peers = known_peers();
        let (committed, members) = (known_peers.committed.clone(), known_peers.known.clone());
        known_peers.mark_profile(&profile(2, 5, 1, (1, 1)));
        for (index, node) in (11..).zip((100..200).rev()) {
            known_peers.mark_profile(&profile(node, 5, 1, (1, 1)));
            known_peers.set_members((Index(index), committed.clone()), members.clone());
        }
        let kept: Vec<u64> =
            known_peers.take_changed_marks().iter().map(|mark| mark.node.get()).collect();
        assert_eq!(kept, Vec::from_iter([2].into_iter().chain((100..).take(REMOVED_MARKS_MAX))));
        assert_eq!(known_peers.profiles.len(), kept.len());
        let response = |name, node, index| {
            known_peers.answer_hello(&hello_with_configuration(name, node, index))
        };
        assert_eq!(response("n199", 199, 11), HelloAnswer::Refused(HelloRefusal::Removed));
        let rolled_back = HelloAnswer::Refused(HelloRefusal::RolledBack);
        assert_eq!(response("n2", 2, 11), rolled_back);
        assert_eq!(response("n100", 100, 500), rolled_back, "it was added again");
    }

    #[test]
    fn members_that_this_node_does_not_know_yet_keep_their_marks() {
        let mut known_peers = known_peers();
        for node in 100..200 {
            known_peers.mark_profile(&hello_with_configuration("new", node, 500).profile);
        }
        let (committed, members) = (known_peers.committed.clone(), known_peers.known.clone());
        known_peers.set_members((Index(11), committed), members);
        assert_eq!(known_peers.take_changed_marks().len(), 100);
    }

    #[test]
    fn both_incarnations_may_connect_during_a_replacement() {
        let mut known_peers = known_peers();
        let mut contacts = known_peers.known.clone();
        contacts.insert(NodeId(22), Member { name: "n2".to_owned(), address: "n2:2".to_owned() });
        let committed = known_peers.committed.clone();
        known_peers.set_members((Index(10), committed), contacts);
        for node in [2, 22] {
            assert!(matches!(
                known_peers.answer_hello(&hello_with_configuration("n2", node, 0)),
                HelloAnswer::Accepted { .. }
            ));
        }
        let other = HelloAnswer::Refused(HelloRefusal::Incarnation);
        assert_eq!(
            known_peers.answer_hello(&hello_with_configuration("n1", 22, 0)),
            other,
            "it is named n2"
        );
    }

    #[test]
    fn blank_node_gets_its_identity_after_its_addition_is_committed() {
        let mut known_peers = known_peers();
        let blank = |name: &str, node| {
            let state = Affiliation::Blank { members_digest: 5 };
            let profile = Profile::new(NodeId(node), Boot(1), FORMAT_MIN, state);
            Hello { name: name.to_owned(), ..hello(profile) }
        };
        let refused = HelloAnswer::Refused;
        assert_eq!(known_peers.answer_hello(&blank("n3", 3)), refused(HelloRefusal::Unknown));
        assert_eq!(
            known_peers.answer_hello(&blank("n2", 22)),
            refused(HelloRefusal::Incarnation),
            "wiped"
        );
        let mut contacts = known_peers.known.clone();
        contacts.insert(NodeId(3), Member { name: "n3".to_owned(), address: "n3:1".to_owned() });
        let before = known_peers.committed.clone();
        known_peers.set_members((Index(10), before.clone()), contacts.clone());
        assert_eq!(known_peers.answer_hello(&blank("n3", 3)), refused(HelloRefusal::NotReady));
        let learners = BTreeSet::from([NodeId(3)]);
        let after =
            Membership::new(before.voters().clone(), BTreeSet::new(), learners, contacts.clone());
        let after = after.expect("a new learner is valid");
        known_peers.set_members((Index(11), after.clone()), contacts);
        let genesis = Genesis {
            cluster: ClusterId(1),
            membership: after,
            index: Index(11),
            epoch: None,
            format: None,
            revision: None,
            awaits_restore: false,
        };
        assert_eq!(known_peers.answer_hello(&blank("n3", 3)), HelloAnswer::Genesis(genesis));
    }
}
