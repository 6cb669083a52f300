//! Decides whether `quorumd recover` has replaced this cluster, so that its voters must stop.
//!
//! A recovered member alone proves nothing: it may be a copy, or a mistake beside a healthy
//! cluster. So a voter first *testifies* to a recovery, if all of this is true:
//!
//! 1. It has dialed the member at its address in the membership, and that incarnation has reported
//!    the recovery. Or it has dialed another voter, which has just heard so itself.
//! 2. It has no link with that member, and has met none of its later starts. Either would show
//!    that a copy was recovered.
//! 3. It had no leader from when `recover` ran until the recovered daemon first started
//!    (`outages.rs`). A cluster that returned in between was never replaced by one that served.
//!
//! A voter stops when a quorum of the voters testifies, itself included. A leader needs a quorum,
//! and any two quorums share a voter, so the cluster had no leader. The recovered member does not
//! count. It need not, because the others serve only if they are a quorum without it.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Boot, ClusterId, NodeId, Span};

use super::HostTime;
use super::encounters::REMEMBERED_FOR;
use super::outages::{EventTime, Outages};
use crate::raft::Membership;
use crate::wire::{Affiliation, HelloAnswer, HelloRefusal, Profile, RecoveryReport};

/// A report, and when its ages were right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatedReport {
    /// What the sender has said.
    pub report: RecoveryReport,
    /// When it has arrived.
    pub at: HostTime,
}

impl DatedReport {
    fn as_of(self, now: HostTime) -> RecoveryReport {
        let elapsed = now.since(self.at).as_micros();
        let older = |age: Span| Span::from_micros(age.as_micros().saturating_add(elapsed));
        let RecoveryReport { age, start_age, .. } = self.report;
        RecoveryReport { age: older(age), start_age: older(start_age), ..self.report }
    }
}

/// What this node says about recoveries, in probes and in the responses to them.
#[derive(Clone, Debug, Default)]
pub struct OwnReports {
    /// The recoveries of this data directory, by the cluster that each has left.
    pub recoveries: BTreeMap<ClusterId, DatedReport>,
    /// The recovery of another member, to which this voter testifies.
    pub testimony: Option<DatedReport>,
}

impl OwnReports {
    /// Adds the testimony to this node's profile.
    pub fn testify(&self, own: Profile, now: HostTime) -> Profile {
        Profile { recovery: self.testimony.map(|it| it.as_of(now)), ..own }
    }

    /// Adds to the `response` to a probe what its sender may learn.
    pub fn respond(
        &self,
        sender: &Profile,
        own: Profile,
        response: HelloAnswer,
        now: HostTime,
    ) -> HelloAnswer {
        let Affiliation::Member { cluster, .. } = sender.state else { return response };
        match (response, self.recoveries.get(&cluster)) {
            (HelloAnswer::Accepted { profile }, _) => {
                HelloAnswer::Accepted { profile: self.testify(profile, now) }
            }
            (HelloAnswer::Refused(HelloRefusal::ClusterIdentity), Some(recovery)) => {
                HelloAnswer::Rival {
                    profile: Profile { recovery: Some(recovery.as_of(now)), ..own },
                }
            }
            (response, _) => response,
        }
    }
}

/// What a voter knows without asking.
#[derive(Clone, Debug)]
pub struct Facts<'a> {
    /// The voter itself.
    pub node: NodeId,
    /// Its configuration.
    pub membership: &'a Membership,
    /// The times in which it had no leader.
    pub outages: &'a Outages,
    /// The members with which it has a link.
    pub linked: BTreeSet<NodeId>,
    /// The latest start of each member that it has met in this cluster.
    pub boots: BTreeMap<NodeId, Boot>,
}

/// What a voter must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterVerdict {
    /// Nothing shows that the cluster was replaced.
    Serve,
    /// Serve, but tell the other voters, and ask them.
    Testify(DatedReport),
    /// Stop for good, and still testify, so that the other voters stop too.
    Stop(DatedReport),
}

/// What the members have last reported, when this voter dialed their addresses in the membership.
#[derive(Debug, Default)]
pub struct Inquiry(BTreeMap<NodeId, DatedReport>);

impl Inquiry {
    /// Notes the response to a probe of `member`.
    pub fn record(&mut self, member: NodeId, response: &HelloAnswer, now: HostTime) {
        let report = match response {
            HelloAnswer::Accepted { profile } if profile.node == member => profile.recovery,
            // A node of another cluster speaks only for itself.
            HelloAnswer::Rival { profile } if profile.node == member => {
                profile.recovery.filter(|report| report.member == member)
            }
            _ => None,
        };
        self.0.retain(|node, heard| *node != member && is_recent(heard, now));
        self.0.extend(report.map(|report| (member, DatedReport { report, at: now })));
    }

    /// Decides from the recent responses.
    pub fn verdict(&self, facts: &Facts<'_>, now: HostTime) -> VoterVerdict {
        let recent = || self.0.iter().filter(|(_, heard)| is_recent(heard, now));

        // If several members were recovered, all voters must choose the same one.
        let credible = recent().filter(|(_, it)| it.report.is_first_hand && facts.confirm(it, now));
        let chosen =
            credible.min_by_key(|(from, it)| (it.report.member, **from != it.report.member));
        let Some((&source, &DatedReport { report, at })) = chosen else {
            return VoterVerdict::Serve;
        };

        // Hearsay is not passed on, or two voters would repeat it to each other for ever.
        let is_first_hand = source == report.member;
        let testimony = DatedReport { report: RecoveryReport { is_first_hand, ..report }, at };

        let is_same =
            |other: RecoveryReport| (other.member, other.at) == (report.member, report.at);
        let testifies = |voter: NodeId| {
            let has_said_so = recent().any(|(from, it)| *from == voter && is_same(it.report));
            voter == facts.node || (has_said_so && voter != report.member)
        };
        if facts.membership.is_quorum(testifies) {
            VoterVerdict::Stop(testimony)
        } else {
            VoterVerdict::Testify(testimony)
        }
    }
}

fn is_recent(heard: &DatedReport, now: HostTime) -> bool {
    now.since(heard.at) < REMEMBERED_FOR
}

impl Facts<'_> {
    /// Returns true if a member of this cluster was recovered and started in one outage.
    fn confirm(&self, heard: &DatedReport, now: HostTime) -> bool {
        let report = heard.as_of(now);
        let RecoveryReport { member, boot, last_term: after_term, .. } = report;
        let recovered = EventTime { wall: report.at, age: report.age, after_term };
        let started = EventTime { wall: report.started_at, age: report.start_age, after_term };
        let has_gone_on = self.linked.contains(&member)
            || self.boots.get(&member).is_some_and(|met| *met >= boot);

        self.membership.is_voter(self.node)
            && self.membership.contains(member)
            && !has_gone_on
            && self.outages.contain(&[recovered, started], now)
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::Term;

    use super::super::outages::tests::{at, led_until};
    use super::*;
    use crate::fixtures::{member_state, voters};
    use crate::wire::FORMAT;

    const RECOVERY: u64 = 200;
    const FIRST_START: u64 = 250;
    const NOW: u64 = 300;
    const OTHER_CLUSTER: HelloAnswer = HelloAnswer::Refused(HelloRefusal::ClusterIdentity);

    fn profile(node: u64) -> Profile {
        Profile::new(NodeId(node), Boot(1), FORMAT, member_state())
    }

    /// Returns how node 1 responds to a probe, after it has left `cluster`.
    fn recovered_from(cluster: u64) -> HelloAnswer {
        let report = RecoveryReport {
            member: NodeId(1),
            boot: Boot(2),
            last_term: Term(1),
            at: at(RECOVERY).wall(),
            age: Span::from_secs(FIRST_START - RECOVERY),
            is_first_hand: true,
            started_at: at(FIRST_START).wall(),
            start_age: Span::ZERO,
        };
        let recoveries = [(ClusterId(cluster), DatedReport { report, at: at(FIRST_START) })].into();
        let reports = OwnReports { recoveries, testimony: None };
        reports.respond(&profile(2), profile(1), OTHER_CLUSTER, at(NOW))
    }

    struct Voter {
        node: u64,
        membership: Membership,
        outages: Outages,
        inquiry: Inquiry,
    }

    impl Voter {
        /// Returns one of `count` voters, whose leader was lost in a second.
        fn new(node: u64, count: u64, lost_at: u64) -> Self {
            let mut outages = led_until(lost_at);
            outages.observe(None, at(NOW));
            Self { node, membership: voters(count), outages, inquiry: Inquiry::default() }
        }

        fn informed(node: u64, count: u64, lost_at: u64) -> Self {
            let mut voter = Self::new(node, count, lost_at);
            voter.inquiry.record(NodeId(1), &recovered_from(1), at(NOW));
            voter
        }

        fn facts(&self) -> Facts<'_> {
            let Self { node, membership, outages, .. } = self;
            let boots = [(NodeId(1), Boot(1))].into();
            Facts { node: NodeId(*node), membership, outages, linked: BTreeSet::new(), boots }
        }

        fn verdict(&self) -> VoterVerdict {
            self.inquiry.verdict(&self.facts(), at(NOW))
        }

        fn ask(&mut self, other: &Self) {
            let testimony = match other.verdict() {
                VoterVerdict::Serve => None,
                VoterVerdict::Testify(testimony) | VoterVerdict::Stop(testimony) => Some(testimony),
            };
            let reports = OwnReports { testimony, ..OwnReports::default() };
            let accepted = HelloAnswer::Accepted { profile: profile(other.node) };
            let response =
                reports.respond(&profile(self.node), profile(other.node), accepted, at(NOW));
            self.inquiry.record(NodeId(other.node), &response, at(NOW));
        }

        fn stops(&self) -> bool {
            matches!(self.verdict(), VoterVerdict::Stop(_))
        }
    }

    #[test]
    fn a_voter_stops_only_with_a_quorum_that_had_no_leader() {
        let mut voter = Voter::informed(2, 5, 100);
        voter.ask(&Voter::informed(3, 5, 100));
        assert!(!voter.stops(), "the recovered member does not count");
        voter.ask(&Voter::informed(4, 5, RECOVERY));
        assert!(!voter.stops(), "node 4 had a leader");
        voter.ask(&Voter::informed(5, 5, 150));
        assert!(voter.stops());
    }

    #[test]
    fn a_voter_testifies_only_if_one_outage_covers_the_recovery_and_the_first_start() {
        for (led, testifies) in [
            (FIRST_START + 10..=NOW, true),
            (RECOVERY + 10..=NOW, false),
            (RECOVERY + 10..=RECOVERY + 20, false),
        ] {
            let mut voter = Voter::informed(2, 3, 100);
            led.clone().for_each(|second| voter.outages.observe(Some(Term(2)), at(second)));
            voter.outages.observe(None, at(NOW));
            assert_eq!(voter.verdict() != VoterVerdict::Serve, testifies, "a leader in {led:?}");
        }
    }

    #[test]
    fn copies_that_had_no_leader_do_not_stop_a_voter_that_had_one() {
        let mut voter = Voter::informed(2, 5, RECOVERY);
        (3..=5).for_each(|copy| voter.ask(&Voter::informed(copy, 5, 100)));
        assert_eq!(voter.verdict(), VoterVerdict::Serve);
    }

    #[test]
    fn one_voter_that_reaches_the_member_is_enough_but_hearsay_ends_with_it() {
        let (mut near, mut far) = (Voter::informed(2, 3, 100), Voter::new(3, 3, 100));
        far.ask(&near);
        near.ask(&far);
        assert!(near.stops() && far.stops());

        near.inquiry.record(NodeId(1), &OTHER_CLUSTER, at(NOW));
        assert_eq!(near.verdict(), VoterVerdict::Serve);
        assert_eq!(far.inquiry.verdict(&far.facts(), at(NOW + 15)), VoterVerdict::Serve);
    }

    #[test]
    fn a_recovered_copy_counts_for_nothing_if_the_member_has_gone_on() {
        let voter = Voter::informed(2, 3, 100);
        assert!(matches!(voter.verdict(), VoterVerdict::Testify(_)));

        let linked = Facts { linked: [NodeId(1)].into(), ..voter.facts() };
        let restarted = Facts { boots: [(NodeId(1), Boot(2))].into(), ..voter.facts() };
        for facts in [linked, restarted] {
            assert_eq!(voter.inquiry.verdict(&facts, at(NOW)), VoterVerdict::Serve);
        }
    }

    #[test]
    fn only_the_dialed_incarnation_reports_and_only_to_the_cluster_that_it_has_left() {
        assert_eq!(recovered_from(7), OTHER_CLUSTER);

        let mut voter = Voter::new(2, 3, 100);
        voter.inquiry.record(NodeId(3), &recovered_from(1), at(NOW));
        assert_eq!(voter.verdict(), VoterVerdict::Serve);
    }
}
