//! Explores the scenarios of the lease model, and shows that each rule of the protocol is needed.

// The numbers of states and the steps to each violation are for `--nocapture`.
#![allow(clippy::print_stdout)]

use quorumd_base::mutation::Mutation;
use stateright::{Checker, HasDiscoveries, Model};

use super::{
    Budget, Clock, Event, FAST, FIRST_LEADER, Fact, HOLDER, Hop, LeaseModel, NODES, PROPERTIES,
    Removed, Request, SLOW, Scenario, THIRD,
};
use crate::state::Bind;

const ALL_CLOCKS: &[[Clock; NODES]] = &[
    [SLOW, SLOW, SLOW],
    [SLOW, SLOW, FAST],
    [SLOW, FAST, SLOW],
    [SLOW, FAST, FAST],
    [FAST, SLOW, SLOW],
    [FAST, SLOW, FAST],
    [FAST, FAST, SLOW],
    [FAST, FAST, FAST],
];

const fn budget(ticks: u8, keepalives: u8) -> Budget {
    Budget { ticks, keepalives, corrections: 0, expiries: 1 }
}

const BOUND: Scenario = Scenario {
    name: "renewals of a bound lease",
    bind: Bind::Process,
    before: &[Request::Acquire],
    script: &[],
    budget: budget(2, 2),
    late: &[Hop::Keepalive, Hop::Acknowledgement, Hop::Expiry],
    lagging: None,
    // The reported validity lasts longest, and the leaders count fastest.
    clocks: &[[SLOW, FAST, FAST]],
    reaches: &[Fact::Extended, Fact::Expired, Fact::ReportedLost, Fact::LeftOut],
};

const UNBOUND: Scenario = Scenario {
    name: "renewals of an unbound lease",
    bind: Bind::None,
    late: &[Hop::Acknowledgement, Hop::Response, Hop::Expiry],
    reaches: &[Fact::Extended, Fact::Expired, Fact::RefusedWhileExpiring],
    ..BOUND
};

const ABANDONED: Scenario = Scenario {
    name: "a lease that is reported lost early",
    bind: Bind::Connection,
    script: &[Event::Abandon, Event::Election],
    budget: budget(1, 2),
    late: &[Hop::Response],
    ..BOUND
};

const DRIFT: Scenario = Scenario {
    name: "two elections with all clocks",
    script: &[Event::Election, Event::Election],
    budget: budget(1, 1),
    late: &[],
    clocks: ALL_CLOCKS,
    reaches: &[Fact::Extended, Fact::Expired, Fact::VoteKnewBetter],
    ..BOUND
};

const DEPOSED: Scenario = Scenario {
    name: "an election during a renewal",
    script: &[Event::Election],
    budget: budget(2, 1),
    late: &[Hop::Heartbeat, Hop::Acknowledgement, Hop::Response],
    reaches: &[Fact::Expired, Fact::VoteKnewBetter, Fact::DeposedLeaderConfirmed],
    ..BOUND
};

const STALE_EXPIRY: Scenario = Scenario {
    name: "an election during an expiry",
    script: &[Event::Election],
    budget: Budget { expiries: 2, ..budget(1, 1) },
    late: &[Hop::Expiry],
    reaches: &[Fact::Extended, Fact::Expired, Fact::ExpiryVoid],
    ..UNBOUND
};

const RESTARTED_VOTER: Scenario = Scenario {
    name: "a restarted voter",
    script: &[Event::Restart(THIRD), Event::Election],
    budget: Budget { corrections: 1, ..budget(1, 1) },
    late: &[Hop::Acknowledgement],
    reaches: &[Fact::Extended, Fact::Expired, Fact::Corrected, Fact::UninformedVoter],
    ..BOUND
};

const LATE_AGES: Scenario = Scenario {
    name: "a restarted voter that gets the ages late",
    late: &[Hop::Response],
    ..RESTARTED_VOTER
};

const ANNOUNCED: Scenario = Scenario {
    name: "an announced restart and an adoption",
    script: &[
        Event::Commit(Request::AnnounceRestart),
        Event::Restart(HOLDER),
        Event::Commit(Request::Adopt),
    ],
    budget: Budget { expiries: 2, ..budget(2, 1) },
    late: &[Hop::Keepalive, Hop::Expiry],
    reaches: &[Fact::Prolonged, Fact::Adopted, Fact::Expired, Fact::ExpiryVoid],
    ..BOUND
};

const ANNOUNCED_UNBOUND: Scenario = Scenario {
    name: "an announced restart and an election",
    script: &[Event::Commit(Request::AnnounceRestart), Event::Restart(HOLDER), Event::Election],
    budget: Budget { expiries: 2, ..budget(1, 1) },
    late: &[Hop::Expiry],
    reaches: &[Fact::Prolonged, Fact::Expired, Fact::ExpiryVoid],
    ..UNBOUND
};

const ADOPTED: Scenario = Scenario {
    name: "a voter that lacks the adoption",
    script: &[Event::Restart(HOLDER), Event::Commit(Request::Adopt), Event::Election],
    budget: budget(2, 1),
    late: &[],
    lagging: Some(THIRD),
    reaches: &[Fact::Adopted, Fact::Extended, Fact::Expired, Fact::UninformedVoter],
    ..BOUND
};

const REVOKED: Scenario = Scenario {
    name: "a lagging holder and a forced revoke",
    before: &[],
    script: &[Event::Commit(Request::Acquire), Event::Commit(Request::ForcedRevoke)],
    budget: budget(3, 2),
    late: &[Hop::Response],
    lagging: Some(HOLDER),
    reaches: &[Fact::Extended, Fact::Expired, Fact::LeftOut],
    ..BOUND
};

const WAITER: Scenario = Scenario {
    name: "a lagging waiter whose turn comes",
    before: &[Request::RivalAcquires, Request::Acquire],
    script: &[Event::Commit(Request::RivalLeaves), Event::Commit(Request::Unrelated)],
    budget: budget(2, 2),
    reaches: &[Fact::ExtendedWhileBehind, Fact::Expired, Fact::LeftOut],
    ..REVOKED
};

const UNBOUND_WAITER: Scenario = Scenario {
    name: "a lagging waiter and a restarted leader",
    bind: Bind::None,
    script: &[Event::Commit(Request::RivalLeaves), Event::Restart(FIRST_LEADER), Event::Election],
    budget: budget(1, 1),
    reaches: &[Fact::ExtendedWhileBehind, Fact::Expired],
    ..WAITER
};

#[test]
#[ignore = "slow"]
fn renewals_keep_the_properties() {
    [BOUND, UNBOUND, ABANDONED].into_iter().for_each(explore);
}

#[test]
#[ignore = "long: a search"]
fn long_elections_keep_the_properties() {
    [DRIFT, DEPOSED, STALE_EXPIRY].into_iter().for_each(explore);
}

#[test]
#[ignore = "slow"]
fn restarts_of_a_voter_keep_the_properties() {
    [RESTARTED_VOTER, LATE_AGES].into_iter().for_each(explore);
}

#[test]
fn a_keepalive_of_the_holder_does_not_renew_a_lease_that_was_lost_meanwhile() {
    explore(Scenario {
        name: "a holder's keepalive that waits for a leader",
        script: &[Event::HolderKeepalive],
        budget: budget(2, 1),
        late: &[Hop::Response],
        ..BOUND
    });
}

#[test]
#[ignore = "long: a search"]
fn long_restarts_of_the_holder_keep_the_properties() {
    [ANNOUNCED, ANNOUNCED_UNBOUND, ADOPTED].into_iter().for_each(explore);
}

#[test]
#[ignore = "slow"]
fn lagging_nodes_keep_the_properties() {
    [REVOKED, WAITER, UNBOUND_WAITER].into_iter().for_each(explore);
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "needs debug assertions")]
fn each_deliberate_error_violates_a_property() {
    let errors = [
        (Mutation::AgesInVotesIgnored, DEPOSED, Fact::DoubleHolder),
        (Mutation::ElectionForgetsAges, DEPOSED, Fact::CountRestarted),
        (Mutation::ExpiryIgnoresTerm, STALE_EXPIRY, Fact::DoubleHolder),
        (Mutation::LostLeaseRenewed, ABANDONED, Fact::LostLeaseExtended),
        (Mutation::NewLeaderRestartsLeases, DEPOSED, Fact::CountRestarted),
        (Mutation::RenewalIgnoresEntries, REVOKED, Fact::ExtendedWithoutEntry),
        (Mutation::RenewalIgnoresEntries, WAITER, Fact::ExtendedWithoutEntry),
        (Mutation::RenewalIgnoresEntries, UNBOUND_WAITER, Fact::ExtendedWithoutEntry),
        (Mutation::RestartEndsLeases, ANNOUNCED, Fact::DoubleHolder),
    ];
    for (error, scenario, violation) in errors {
        find(scenario, Removed::InCode(error), violation);
    }
}

#[test]
#[ignore = "slow"]
fn each_removed_rule_violates_a_property() {
    find(BOUND, Removed::CountingFromSending, Fact::DoubleHolder);
    find(BOUND, Removed::Margin, Fact::DoubleHolder);
    find(DEPOSED, Removed::Quorum, Fact::DoubleHolder);
    find(DEPOSED, Removed::LeasesInHeartbeats, Fact::DoubleHolder);
    find(RESTARTED_VOTER, Removed::EstimateAfterRestart, Fact::DoubleHolder);
    find(RESTARTED_VOTER, Removed::Correction, Fact::CountRestarted);
    find(LATE_AGES, Removed::KeepingLaterRenewals, Fact::DoubleHolder);
}

/// Explores all states of a scenario.
fn explore(scenario: Scenario) {
    let name = scenario.name;
    let checker = LeaseModel::new(scenario, None).checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{name}: {} states", checker.unique_state_count());
    let mut found = checker.discoveries();
    for (fact, property, _) in PROPERTIES {
        let steps = found.remove(property).map(|path| path.into_actions());
        if fact.is_violation() {
            assert!(steps.is_none(), "{name}: \"{property}\" is violated by {steps:?}");
        } else if scenario.reaches.contains(fact) {
            assert!(steps.is_some(), "{name}: it never happens that {property}");
        }
    }
}

/// Explores a scenario without one rule, until it finds the violation.
fn find(scenario: Scenario, removed: Removed, violation: Fact) {
    let (_, property, _) = PROPERTIES.iter().find(|(fact, ..)| *fact == violation).unwrap();
    let checker = LeaseModel::new(scenario, Some(removed)).checker();
    let checker = checker.finish_when(HasDiscoveries::AnyOf([*property].into())).spawn_bfs().join();
    let Some(path) = checker.discovery(property) else {
        panic!("{}: \"{property}\" holds with {removed:?} removed", scenario.name);
    };
    println!("{removed:?}: {violation:?} after {:?}", path.into_actions());
}
