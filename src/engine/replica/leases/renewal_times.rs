//! Remembers when each lease was last renewed, so that an election does not restart the count.
//!
//! A keepalive is confirmed only after a majority of the voters has responded to a heartbeat, and
//! that heartbeat names the leases. Each vote carries the ages that its voter knows. The two
//! majorities have a voter in common, so the latest time among the votes is no earlier than the
//! last renewal.
//!
//! Every time here may be too late, but never earlier than a renewal that this node has
//! acknowledged. A node that may have missed renewals, for example before its start, assumes that
//! all leases were renewed then. It requests the true ages from the leader afterwards, and a new
//! leader uses the majority with the most accurate times. A voter that cannot apply entries also
//! learns the new leases in this way, because that majority may need it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use quorumd_base::{Instant, LeaseId, NodeId, Span, limits, mutant};

use crate::raft::Membership;
use crate::state::{Bind, Lease};
use crate::wire::{KeepaliveRequest, LeaseAge};

/// When each lease that this node knows of was last renewed, by this node's clock.
///
/// Invariants:
/// - `children` has a pair (host lease, lease) for exactly those leases that have a parent.
/// - `left_out` is a subset of `children`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RenewalTimes {
    leases: BTreeMap<LeaseId, Timed>,
    children: BTreeSet<(LeaseId, LeaseId)>,
    /// The children that the last keepalive of their host lease did not renew.
    left_out: BTreeSet<(LeaseId, LeaseId)>,
    /// Any lease may have been renewed until this time, without this node knowing.
    unseen_until: Option<Instant>,
    /// When this node learned of old grants, unless the leader has reported their ages since.
    caught_up_at: Option<Instant>,
}

/// A lease as far as its expiry is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Timed {
    pub(crate) ttl: Span,
    pub(crate) parent: Option<LeaseId>,
    pub(crate) bind: Bind,
    generation: u64,
    /// False if only the leader's ages have named this generation. `ttl` and `bind` are then
    /// unknown, and the lease is only reported in votes.
    is_applied: bool,
    /// The last renewal, apart from those of its host lease.
    renewed: Instant,
}

/// The renewal times that another node has reported, by this node's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ReportedTimes(BTreeMap<(LeaseId, u64), Instant>);

impl ReportedTimes {
    /// Converts ages that arrived at `now`. Their time in transit only makes the result later.
    pub(crate) fn of(ages: &[LeaseAge], now: Instant) -> Self {
        Self(ages.iter().map(|it| ((it.lease, it.generation), now - it.age)).collect())
    }

    /// Returns the leases, each with its generation.
    pub(crate) fn leases(&self) -> BTreeSet<(LeaseId, u64)> {
        self.0.keys().copied().collect()
    }

    /// Adds times that the same node has reported later. An earlier report stays valid.
    pub(crate) fn extend(&mut self, later: Self) {
        for (lease, time) in later.0 {
            self.0.entry(lease).or_insert(time);
        }
    }

    /// Returns for each of `leases` the earliest time for which a quorum of these voters vouches.
    pub(crate) fn of_best_quorum(
        leases: &BTreeSet<(LeaseId, u64)>,
        voters: &BTreeMap<NodeId, &Self>,
        members: &Membership,
    ) -> Self {
        let best = leases.iter().filter_map(|&lease| {
            let time = |voter| voters.get(&voter)?.0.get(&lease).copied();
            let vouches =
                |&at: &Instant| members.is_quorum(|it| time(it).is_some_and(|it| it <= at));
            Some((lease, voters.keys().filter_map(|&voter| time(voter)).filter(vouches).min()?))
        });
        Self(best.collect())
    }

    /// A node that has not applied an adoption attributes the new host's keepalives to no lease.
    /// So its time counts only for the generation that it knows.
    fn get(&self, id: LeaseId, timed: &Timed) -> Option<Instant> {
        self.0.get(&(id, timed.generation)).copied()
    }
}

impl RenewalTimes {
    /// Returns the table for leases about whose renewals nothing is known.
    pub(crate) fn unknown<'a>(leases: impl Iterator<Item = &'a Lease>, now: Instant) -> Self {
        let mut times = Self::default();
        for lease in leases {
            times.begin(lease, now);
        }
        times.may_have_missed(now);
        times
    }

    /// Replaces the leases by those of a snapshot. Those that this node has followed keep their
    /// times, because it learns of renewals from heartbeats and not from the skipped entries.
    pub(crate) fn install<'a>(&mut self, leases: impl Iterator<Item = &'a Lease>, now: Instant) {
        let former = std::mem::replace(self, Self::unknown(leases, now));
        mutant!(SnapshotRestartsLeases, return);
        self.replace_all(|id, timed, _| match former.get(id) {
            Some(followed) if followed.generation == timed.generation => former.renewed(id),
            _ => now,
        });
        self.caught_up(now);
    }

    /// Notes that this node has learned of grants late, so that the leader knows earlier times for
    /// those leases. The times of all others stay, because the next election may need them.
    pub(crate) fn caught_up(&mut self, now: Instant) {
        self.caught_up_at = (!self.leases.is_empty()).then_some(now);
    }

    /// Starts the full time of a lease whose grant or change was applied at `now`.
    pub(crate) fn begin(&mut self, lease: &Lease, now: Instant) {
        let Lease { id, ttl, parent, bind, generation, .. } = *lease;
        self.insert(id, Timed { ttl, parent, bind, generation, is_applied: true, renewed: now });
    }

    fn insert(&mut self, id: LeaseId, timed: Timed) {
        self.end(id);
        self.leases.insert(id, timed);
        self.children.extend(timed.parent.map(|parent| (parent, id)));
    }

    /// Follows the leases in the leader's ages whose grants this node has not applied, and forgets
    /// those that the leader no longer names. A new one counts from `now`, because this node has
    /// not noted its renewals since its request.
    pub(crate) fn follow_unapplied(&mut self, ages: &[LeaseAge], now: Instant) {
        mutant!(UnappliedLeasesIgnored, return);
        // Without its host lease, the renewals of a child would go unnoticed.
        let named: BTreeSet<LeaseId> = ages.iter().map(|it| it.lease).collect();
        let stays = |id| named.contains(&id) || self.get(id).is_some_and(|it| it.is_applied);
        let is_followed = |id, parent: Option<_>| named.contains(&id) && parent.is_none_or(stays);
        let gone = self.all().filter(|&(id, it)| !it.is_applied && !is_followed(id, it.parent));
        let gone: Vec<LeaseId> = gone.map(|(id, _)| id).collect();
        let is_new = |age: &&LeaseAge| {
            is_followed(age.lease, age.parent)
                && self.get(age.lease).is_none_or(|it| it.generation < age.generation)
        };
        let new: Vec<&LeaseAge> = ages.iter().filter(is_new).collect();
        gone.into_iter().for_each(|id| self.end(id));
        for &LeaseAge { lease, generation, parent, .. } in new {
            let ttl = limits::TTL_MAX;
            let bind = Bind::None;
            let timed = Timed { ttl, parent, bind, generation, is_applied: false, renewed: now };
            self.insert(lease, timed);
        }
    }

    /// Makes the table hold exactly `leases`, on a node that has applied every grant. A lease that
    /// it has only heard of has ended. A missing one counts from `now`: a diverged leader can
    /// displace a lease from this table, by naming a generation that never follows in the log.
    pub(crate) fn match_applied<'a>(
        &mut self,
        leases: impl Iterator<Item = &'a Lease>,
        now: Instant,
    ) {
        self.follow_unapplied(&[], now);
        mutant!(DisplacedLeaseStays, return);
        for lease in leases {
            if self.get(lease.id).is_none() {
                self.begin(lease, now);
            }
        }
    }

    /// Removes a lease that has ended.
    pub(crate) fn end(&mut self, lease: LeaseId) {
        if let Some(Timed { parent: Some(parent), .. }) = self.leases.remove(&lease) {
            self.children.remove(&(parent, lease));
            self.left_out.remove(&(parent, lease));
        }
    }

    /// Notes a keepalive that arrived at `at`.
    pub(crate) fn renew_all(&mut self, request: &KeepaliveRequest, at: Instant) {
        for &lease in &request.leases {
            self.renew(lease, &request.except, at);
        }
    }

    /// Renews a lease. A host lease also renews its children, except those in the list.
    pub(crate) fn renew(&mut self, lease: LeaseId, except: &[LeaseId], at: Instant) {
        if self.children(lease).next().is_some() {
            let is_child = |id: &LeaseId| self.children.contains(&(lease, *id));
            let except: Vec<_> = except.iter().copied().filter(is_child).collect();
            for &child in &except {
                let renewed = self.renewed(child);
                self.leases.entry(child).and_modify(|timed| timed.renewed = renewed);
            }
            self.left_out.extract_if(pairs_of(lease), |_| true).for_each(drop);
            self.left_out.extend(except.into_iter().map(|child| (lease, child)));
        }
        self.leases.entry(lease).and_modify(|timed| timed.renewed = timed.renewed.max(at));
    }

    /// Notes that leases may have been renewed until `now` without this node knowing which.
    pub(crate) fn may_have_missed(&mut self, now: Instant) {
        // A lease that is applied later counts from then anyway.
        if !self.leases.is_empty() {
            self.unseen_until = Some(now);
        }
    }

    /// Returns true if the leader knows better times.
    pub(crate) fn is_estimate(&self) -> bool {
        self.unseen_until.is_some() || self.caught_up_at.is_some()
    }

    /// Takes over the leader's times, which it reported after a quorum had confirmed it. They cover
    /// everything that this node saw or missed before it `requested_at`, and nothing later.
    pub(crate) fn correct(&mut self, leader: &ReportedTimes, requested_at: Instant) {
        if self.unseen_until.is_none_or(|unseen| unseen < requested_at) {
            self.lower(leader, requested_at);
            self.caught_up_at.take_if(|caught_up| *caught_up < requested_at);
        }
    }

    /// Takes over earlier times for the leases that were last renewed `before` the given time.
    /// Returns those leases.
    pub(crate) fn lower(&mut self, better: &ReportedTimes, before: Instant) -> Vec<LeaseId> {
        if self.unseen_until.is_some() {
            self.replace_all(|_, _, own| own);
        }

        let mut lowered = Vec::new();
        for (&(id, generation), &reported) in &better.0 {
            if self.get(id).is_some_and(|timed| timed.generation == generation)
                && let own = self.renewed(id)
                && own < before
                && reported < own
            {
                self.set_back(id, reported);
                lowered.push(id);
            }
        }
        lowered
    }

    /// Gives one lease an earlier time. Its children and its host lease keep theirs.
    fn set_back(&mut self, id: LeaseId, renewed: Instant) {
        let children: Vec<_> = self.children(id).map(|it| (it, self.renewed(it))).collect();
        for (lease, renewed) in children.into_iter().chain([(id, renewed)]) {
            self.leases.entry(lease).and_modify(|timed| timed.renewed = renewed);
        }
        if let Some(host) = self.leases[&id].parent
            && self.get(host).is_some_and(|host| renewed < host.renewed)
        {
            self.left_out.insert((host, id));
        }
    }

    /// Takes over the times of the voters that have elected this node. No lease was renewed after
    /// `last_led` (`Raft::last_led`), which stands in for the leases that a vote does not name.
    pub(crate) fn merge_votes<'a>(
        &mut self,
        votes: impl Iterator<Item = &'a ReportedTimes> + Clone,
        last_led: Instant,
    ) {
        self.replace_all(|id, timed, own| {
            if timed.bind == Bind::Restart {
                return own;
            }
            mutant!(ElectionForgetsAges, return last_led);
            mutant!(AgesInVotesIgnored, return own.min(last_led));
            let reported = votes.clone().map(|vote| vote.get(id, timed).unwrap_or(last_led));
            reported.fold(own, Instant::max).min(last_led)
        });
    }

    fn replace_all(&mut self, time: impl Fn(LeaseId, &Timed, Instant) -> Instant) {
        let all = self.leases.iter().map(|(&id, timed)| time(id, timed, self.renewed(id)));
        let all: Vec<Instant> = all.collect();
        for (timed, renewed) in self.leases.values_mut().zip(all) {
            timed.renewed = renewed;
        }
        let own = |id| self.leases.get(&id).map(|timed| timed.renewed);
        let older = self.children.iter().filter(|&&(host, child)| own(child) < own(host));
        self.left_out = older.copied().collect();
        self.unseen_until = None;
    }

    /// Returns the ages for another node: those of the leases that end first, up to a limit.
    pub(crate) fn ages(&self, now: Instant) -> Vec<LeaseAge> {
        let end = |(&id, timed): (&LeaseId, &Timed)| (self.renewed(id) + timed.ttl, id);
        let mut ends: Vec<(Instant, LeaseId)> = self.leases.iter().map(end).collect();
        if ends.len() > limits::LEASE_AGES_MAX {
            ends.select_nth_unstable(limits::LEASE_AGES_MAX);
            ends.truncate(limits::LEASE_AGES_MAX);
        }
        ends.into_iter().map(|(_, lease)| self.age(lease, now)).collect()
    }

    /// Returns the ages of the next leases in the order of their ids, up to a limit.
    pub(crate) fn page(&self, after: Option<LeaseId>, now: Instant) -> Vec<LeaseAge> {
        let rest = self.leases.range((after.map_or(Unbounded, Excluded), Unbounded));
        rest.take(limits::LEASE_AGES_PAGE_MAX).map(|(&lease, _)| self.age(lease, now)).collect()
    }

    fn age(&self, lease: LeaseId, now: Instant) -> LeaseAge {
        let Timed { generation, parent, .. } = self.leases[&lease];
        LeaseAge { lease, generation, age: now.since(self.renewed(lease)), parent }
    }

    /// Returns the times of all leases, as this node's own vote.
    pub(crate) fn report(&self) -> ReportedTimes {
        ReportedTimes(self.all().map(|(id, it)| ((id, it.generation), self.renewed(id))).collect())
    }

    /// Returns when an existing lease was last renewed, by a keepalive of its own or of its host.
    pub(crate) fn renewed(&self, id: LeaseId) -> Instant {
        let timed = &self.leases[&id];
        // Nobody renews the announcement of a restart.
        if timed.bind == Bind::Restart {
            return timed.renewed;
        }
        let host = timed.parent.filter(|&host| !self.left_out.contains(&(host, id)));
        let host = host.and_then(|host| self.leases.get(&host)).map(|host| host.renewed);
        host.into_iter().chain(self.unseen_until).fold(timed.renewed, Instant::max)
    }

    /// Returns a lease, if it exists.
    pub(crate) fn get(&self, id: LeaseId) -> Option<&Timed> {
        self.leases.get(&id)
    }

    /// Returns all leases.
    pub(crate) fn all(&self) -> impl Iterator<Item = (LeaseId, &Timed)> {
        self.leases.iter().map(|(&id, timed)| (id, timed))
    }

    /// Returns the children of a host lease.
    pub(crate) fn children(&self, host: LeaseId) -> impl Iterator<Item = LeaseId> {
        self.children.range(pairs_of(host)).map(|&(_, child)| child)
    }
}

fn pairs_of(host: LeaseId) -> std::ops::RangeInclusive<(LeaseId, LeaseId)> {
    (host, LeaseId(u64::MIN))..=(host, LeaseId(u64::MAX))
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Instant, LeaseId, Span, limits};
    use quorumd_testkit::caught_by;

    use super::{RenewalTimes, ReportedTimes};
    use crate::replica::tests::cluster::lease_record;
    use crate::state::{Bind, Lease};

    const HOST: LeaseId = LeaseId(1);
    const CHILD: LeaseId = LeaseId(5);

    fn at(secs: u64) -> Instant {
        Instant::ZERO + Span::from_secs(secs)
    }

    fn leases() -> [Lease; 2] {
        let host = lease_record(1, Span::from_secs(60), Bind::Node, None);
        [host, lease_record(5, Span::from_secs(10), Bind::Process, Some(1))]
    }

    fn begun_at(secs: u64) -> RenewalTimes {
        let mut times = RenewalTimes::default();
        leases().iter().for_each(|lease| times.begin(lease, at(secs)));
        times
    }

    #[test]
    fn a_child_that_is_left_out_keeps_its_last_renewal() {
        let mut times = begun_at(0);
        times.renew(HOST, &[], at(2));
        times.renew(HOST, &[CHILD], at(3));
        times.renew(HOST, &[CHILD], at(4));
        assert_eq!((times.renewed(HOST), times.renewed(CHILD)), (at(4), at(2)));
        times.renew(HOST, &[], at(5));
        assert_eq!(times.renewed(CHILD), at(5));
        times.renew(HOST, &[CHILD], at(6));
        times.end(CHILD);
        times.end(HOST);
        assert_eq!(times, RenewalTimes::default());
    }

    #[test]
    fn a_snapshot_restarts_only_the_leases_that_were_not_followed() {
        let mut times = begun_at(0);
        times.renew(HOST, &[CHILD], at(2));
        times.install(leases().iter(), at(5));
        assert_eq!((times.renewed(HOST), times.renewed(CHILD)), (at(2), at(0)));

        times.may_have_missed(at(6));
        let [host, child] = leases();
        let new = lease_record(9, Span::from_secs(10), Bind::None, None);
        times.install([host, Lease { generation: 2, ..child }, new].iter(), at(8));
        assert_eq!([HOST, CHILD, LeaseId(9)].map(|id| times.renewed(id)), [at(6), at(8), at(8)]);
        for (requested_at, is_estimate) in [(7, true), (9, false)] {
            times.correct(&ReportedTimes::default(), at(requested_at));
            assert_eq!(times.is_estimate(), is_estimate, "ages requested at {requested_at} s");
        }
    }

    caught_by!(
        SnapshotRestartsLeases,
        a_snapshot_restarts_only_the_leases_that_were_not_followed()
    );

    #[test]
    fn a_new_leader_takes_the_latest_time_of_its_voters() {
        let (mut own, mut voter) = (begun_at(0), begun_at(0));
        voter.renew(HOST, &[], at(2));
        voter.renew(HOST, &[CHILD], at(7));
        let vote = ReportedTimes::of(&voter.ages(at(9)), at(9));
        own.merge_votes([&vote].into_iter(), at(8));
        assert_eq!((own.renewed(HOST), own.renewed(CHILD)), (at(7), at(2)));
    }

    #[test]
    fn a_vote_says_nothing_about_a_lease_that_was_adopted_since() {
        let mut own = begun_at(0);
        own.begin(&Lease { generation: 2, ..leases()[1].clone() }, at(1));
        let vote = ReportedTimes::of(&begun_at(0).ages(at(9)), at(9));
        own.merge_votes([&vote].into_iter(), at(8));
        assert_eq!(own.renewed(CHILD), at(8));
    }

    #[test]
    fn a_restarted_voter_learns_the_ages_but_keeps_what_it_saw_since() {
        let leader = ReportedTimes::of(&begun_at(0).ages(at(7)), at(7));
        let mut times = RenewalTimes::unknown(leases().iter(), at(5));
        times.renew(HOST, &[CHILD], at(8));
        times.correct(&leader, at(4));
        assert!(times.is_estimate(), "it has missed renewals after it asked");
        times.correct(&leader, at(6));
        assert_eq!((times.renewed(HOST), times.renewed(CHILD)), (at(8), at(0)));
        assert!(!times.is_estimate());
    }

    #[test]
    fn a_host_lease_and_its_child_can_be_corrected_in_separate_pages() {
        for age in begun_at(0).ages(at(7)) {
            let mut times = begun_at(1);
            times.renew(HOST, &[], at(5));
            assert_eq!(times.lower(&ReportedTimes::of(&[age], at(7)), at(6)), [age.lease]);
            let other = if age.lease == HOST { CHILD } else { HOST };
            assert_eq!((times.renewed(age.lease), times.renewed(other)), (at(0), at(5)));
        }
    }

    #[test]
    fn a_voter_that_lacks_the_grants_follows_their_renewals() {
        let ages = begun_at(0).ages(at(1));
        let mut times = RenewalTimes::default();
        times.follow_unapplied(&ages[1..], at(1));
        assert_eq!((ages[1].lease, &times), (CHILD, &RenewalTimes::default()), "no host lease");
        times.follow_unapplied(&ages, at(1));
        times.renew(HOST, &[], at(2));
        times.renew(HOST, &[CHILD], at(3));
        times.follow_unapplied(&ages, at(4));
        assert_eq!((times.renewed(HOST), times.renewed(CHILD)), (at(3), at(2)));
        times.follow_unapplied(&[], at(5));
        assert_eq!(times, RenewalTimes::default());
    }

    caught_by!(UnappliedLeasesIgnored, a_voter_that_lacks_the_grants_follows_their_renewals());

    #[test]
    fn of_too_many_leases_those_that_end_first_are_reported() {
        let mut times = RenewalTimes::default();
        let count = limits::LEASE_AGES_MAX as u64;
        for id in 1..=count + 10 {
            times.begin(&lease_record(id, Span::from_secs(100_000 - id), Bind::None, None), at(0));
        }
        let ages = times.ages(at(1));
        assert!(ages.len() as u64 == count && ages.iter().all(|it| it.lease > LeaseId(10)));
    }
}
