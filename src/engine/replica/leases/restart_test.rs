//! When and why a planned restart ends its announcements. `tests/sim/restart.rs` checks the leases.

use quorumd_base::Span;

use crate::replica::tests::cluster::Cluster;
use crate::replica::{PlannedRestart, Polls, RestartAction, StopReason};
use crate::state::Bind;

const NEVER: u64 = u64::MAX;

/// A stop with one lease. The times are milliseconds after the signal.
struct Stop {
    ttl: Span,
    polls_at: fn(u64) -> bool,
    /// When the stop gets no CPU time.
    is_starved_at: fn(u64) -> bool,
    /// From this time on, announcements are lost, but the lease is renewed.
    stalled_at: u64,
    /// From this time on, all messages are lost, but no connection breaks.
    partitioned_at: u64,
    disconnected_at: u64,
    /// When further holders get leases, which they never poll.
    grants_at: fn(u64) -> bool,
}

const HEALTHY: Stop = Stop {
    ttl: Span::from_secs(3),
    polls_at: |millis| millis.is_multiple_of(300),
    is_starved_at: |_| false,
    stalled_at: NEVER,
    partitioned_at: NEVER,
    disconnected_at: NEVER,
    grants_at: |_| false,
};

impl Stop {
    /// Returns why and when the daemon stops.
    fn run(self) -> (StopReason, u64) {
        self.run_and_record(&mut Vec::new())
    }

    /// Returns the times of the announcements that reach the cluster.
    fn announcements(self) -> Vec<u64> {
        let mut announcements = Vec::new();
        assert_eq!(self.run_and_record(&mut announcements).0, StopReason::Ready);
        announcements
    }

    fn run_and_record(self, announcements: &mut Vec<u64>) -> (StopReason, u64) {
        let (mut cluster, node) = Cluster::with_leader();
        let ttl = self.ttl;
        let lease = cluster.grant(node, ttl, Bind::None);

        let boot = cluster.replicas[&node].status().boot;
        let began = cluster.now;
        let (sidecar, election) = (cluster.sidecar(node), Span::from_millis(600));
        let mut restart = PlannedRestart::new(node, boot, sidecar, election, began);
        let mut polls = Polls::default();

        loop {
            let millis = cluster.now.since(began).as_millis();
            assert!(millis < 10_000, "the daemon does not stop");
            if millis == self.partitioned_at {
                cluster.isolate(node);
            }
            if (self.grants_at)(millis) {
                cluster.grant(node, ttl, Bind::None);
            }

            let view = cluster.replicas[&node].view();
            if (self.polls_at)(millis) {
                polls.fetch(&view, lease, cluster.now);
            }
            let step = if (self.is_starved_at)(millis) {
                RestartAction::Wait
            } else {
                restart.step(&view, &polls, || millis >= self.disconnected_at, cluster.moment())
            };
            drop(view);

            match step {
                RestartAction::Announce(operation) if millis < self.stalled_at => {
                    announcements.push(millis);
                    cluster.submit(node, *operation, ttl);
                }
                RestartAction::Announce(_) | RestartAction::Wait => {}
                RestartAction::Stop(reason) => return (reason, millis),
            }
            cluster.keepalive(node, lease, ttl);
            cluster.advance(PlannedRestart::STEP_EVERY);
        }
    }
}

#[test]
fn a_stop_takes_a_fifth_of_the_ttl_whether_or_not_the_holder_polls() {
    assert_eq!(HEALTHY.run(), (StopReason::Ready, 650));
    assert_eq!(Stop { polls_at: |_| false, ..HEALTHY }.run(), (StopReason::Ready, 650));
}

#[test]
fn a_quick_stop_announces_once() {
    for ttl in [1_000, 2_800, 3_000].map(Span::from_millis) {
        let polls_at = |millis: u64| millis.is_multiple_of(100);
        assert_eq!(Stop { ttl, polls_at, ..HEALTHY }.announcements(), [0], "{ttl:?}");
    }
}

#[test]
fn a_longer_stop_keeps_its_announcement_recent() {
    let late_holder = Stop { polls_at: |millis| millis.is_multiple_of(1_300), ..HEALTHY };
    assert_eq!(late_holder.announcements(), [0, 650, 900, 1_150]);

    // This stop takes 1,650 ms.
    let long_lease = Stop { ttl: Span::from_secs(8), ..HEALTHY };
    assert_eq!(long_lease.announcements(), [0, 250, 500, 750, 1_000]);
}

#[test]
fn a_stop_announces_once_more_for_leases_that_have_begun_since() {
    assert_eq!(Stop { grants_at: |millis| millis == 300, ..HEALTHY }.announcements(), [0, 650]);
    assert_eq!(Stop { grants_at: |_| true, ..HEALTHY }.announcements(), [0, 650]);
}

#[test]
fn a_stop_waits_for_a_late_holder_until_that_has_given_up() {
    let late = Stop { polls_at: |millis| millis.is_multiple_of(2_500), ..HEALTHY };
    assert_eq!(late.run(), (StopReason::Ready, 2_500));

    let stuck = Stop { polls_at: |millis| millis == 0, ..HEALTHY };
    assert_eq!(stuck.run(), (StopReason::Ready, 2_850));
}

#[test]
fn a_pause_of_the_daemon_does_not_count_as_silence_of_the_cluster() {
    let starved = Stop {
        polls_at: |millis| millis.is_multiple_of(2_500),
        is_starved_at: |millis| (600..1_500).contains(&millis),
        ..HEALTHY
    };
    assert_eq!(starved.run(), (StopReason::Ready, 2_500));
}

#[test]
fn a_stop_waits_for_the_cluster_only_while_that_costs_nothing() {
    assert_eq!(Stop { stalled_at: 0, ..HEALTHY }.run(), (StopReason::TimedOut, 5_000));
    assert_eq!(Stop { partitioned_at: 0, ..HEALTHY }.run(), (StopReason::NoMajority, 1_500));
    assert_eq!(Stop { disconnected_at: 0, ..HEALTHY }.run(), (StopReason::NoMajority, 0));

    // The second announcement is sent at 650 ms, and the cluster gets the time of an election.
    let extended = Stop { polls_at: |millis| millis == 0, stalled_at: 100, ..HEALTHY };
    assert_eq!(extended.run(), (StopReason::NoMajority, 1_250));
}

#[test]
fn holders_can_fetch_their_extension_after_the_majority_has_gone() {
    let last = Stop { partitioned_at: 100, disconnected_at: 100, ..HEALTHY };
    assert_eq!(last.run(), (StopReason::Ready, 650));
}
