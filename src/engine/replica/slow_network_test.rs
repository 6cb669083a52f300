//! What slow links and slow disks do to the leadership and to leases, with the default settings.

use quorumd_base::{LeaseId, NodeId, Rng, Span, Term, limits};

use super::tests::cluster::{Cluster, put};
use super::{DeadlineState, Event, Options};
use crate::state::Bind;

const STEP: Span = Span::from_millis(10);
const SECOND: Span = Span::from_secs(1);
const LONG: Span = Span::from_secs(30);
const DELAY: Span = Span::from_millis(400);
const ADDRESS_TTL: Span = Span::from_millis(2_800);
/// 20 Mbit/s, divided between two followers.
const BYTES_PER_SECOND: u64 = 1_250_000;

/// Returns three voters, the leader first.
fn three() -> (Cluster, [NodeId; 3]) {
    let (cluster, leader) = Cluster::with_leader();
    let mut nodes = [1, 2, 3].map(NodeId);
    nodes.sort_by_key(|&node| node != leader);
    (cluster, nodes)
}

fn term(cluster: &Cluster) -> Term {
    cluster.replicas.values().map(|replica| replica.raft().term()).max().unwrap()
}

/// Advances time, and calls `before_step` every 10 ms.
fn run(cluster: &mut Cluster, span: Span, mut before_step: impl FnMut(&mut Cluster)) {
    let end = cluster.now + span;
    while cluster.now < end {
        before_step(cluster);
        cluster.advance(STEP);
    }
}

fn assert_active(cluster: &Cluster, node: NodeId, lease: LeaseId) {
    assert_eq!(cluster.lease_deadline(node, lease).map(|it| it.state), Some(DeadlineState::Active));
}

/// Blocks the links about once a second for 200 ms, as TCP does after a loss.
fn stall_at_random(cluster: &mut Cluster, links: &[(NodeId, NodeId)], rng: &mut Rng) {
    if rng.chance(1, 80) {
        let until = cluster.now + Span::from_millis(200);
        cluster.stalled_until.extend(links.iter().map(|&link| (link, until)));
    }
}

fn write_megabytes(cluster: &mut Cluster, node: NodeId, count: usize) {
    for _ in 0..count {
        cluster.submit(node, put("large", &"v".repeat(1_000_000)), LONG);
    }
}

#[test]
#[ignore = "slow"]
fn delayed_leader_is_replaced_under_writes_and_is_not_chosen_again() {
    let (mut cluster, [slow, one, two]) = three();
    let before = term(&cluster);
    cluster.latency.insert(slow, DELAY);
    run(&mut cluster, SECOND.times(5), |cluster| _ = cluster.submit(one, put("k", "v"), LONG));
    let next = cluster.leader().unwrap();
    assert_ne!(next, slow);

    cluster.advance(LONG);
    assert_eq!(term(&cluster), before.next());
    assert!(cluster.answers.values().all(Result::is_ok));
    assert_eq!(cluster.replicas[&next].slow_voters(cluster.now), [slow]);

    cluster.event(next, Event::TransferLeadership);
    cluster.advance(SECOND);
    assert_eq!(cluster.leader(), Some(if next == one { two } else { one }));
}

#[test]
fn each_leader_in_turn_is_replaced_when_it_becomes_slow() {
    let (mut cluster, _) = three();
    for _ in 0..4 {
        let slow = cluster.leader().unwrap();
        cluster.latency = [(slow, DELAY)].into();
        cluster.advance(SECOND.times(10));
        assert_ne!(cluster.leader().unwrap(), slow);
        cluster.advance(SECOND);
    }
}

#[test]
fn leader_that_loses_packets_is_replaced() {
    for seed in 0..5 {
        let (mut cluster, [lossy, one, two]) = three();
        let before = term(&cluster);
        let rng = &mut Rng::new(seed);
        run(&mut cluster, SECOND.times(10), |cluster| {
            stall_at_random(cluster, &[(lossy, one)], rng);
            stall_at_random(cluster, &[(lossy, two)], rng);
        });
        assert_ne!(cluster.leader().unwrap(), lossy, "seed {seed}");
        assert_eq!(term(&cluster), before.next(), "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn leader_stays_if_no_voter_is_better_connected() {
    for positions in [&[0, 1, 2][..], &[1], &[1, 2]] {
        let (mut cluster, nodes) = three();
        let before = term(&cluster);
        cluster.latency = positions.iter().map(|&it| (nodes[it], DELAY.divided_by(2))).collect();
        cluster.advance(LONG);
        cluster.latency.clear();
        cluster.advance(LONG);
        assert_eq!(term(&cluster), before, "{positions:?}");

        let mut replicas = cluster.replicas.values();
        assert!(replicas.all(|it| it.transfer.pings.next_deadline().is_none()), "pings go on");
    }
}

/// A process that gets no CPU time stalls all its links at once.
#[test]
#[ignore = "slow"]
fn leader_stays_on_overloaded_hosts() {
    for overloaded in [1, 3] {
        let (mut cluster, nodes) = three();
        let before = term(&cluster);
        let rng = &mut Rng::new(1);
        run(&mut cluster, LONG, |cluster| {
            for &node in &nodes[..overloaded] {
                stall_at_random(cluster, &nodes.map(|other| (node, other)), rng);
            }
        });
        assert_eq!(term(&cluster), before, "{overloaded} hosts");
    }
}

#[test]
fn delay_that_follows_the_leadership_causes_one_transfer() {
    let (mut cluster, _) = three();
    let before = term(&cluster);
    run(&mut cluster, LONG, |cluster| {
        cluster.latency = cluster.leader().map(|leader| (leader, DELAY)).into_iter().collect();
    });
    assert_eq!(term(&cluster), before.next());
}

#[test]
fn leader_that_stops_while_a_voter_lags_costs_no_lease() {
    let (mut cluster, [leader, next, lagging]) = three();
    let leases = [next, lagging].map(|it| (it, cluster.grant(it, ADDRESS_TTL, Bind::Connection)));
    cluster.bandwidth.insert(lagging, BYTES_PER_SECOND);
    write_megabytes(&mut cluster, leader, 14);
    cluster.advance(STEP);

    cluster.latency.insert(next, STEP.times(2));
    cluster.event(leader, Event::TransferLeadership);
    run(&mut cluster, SECOND.times(5), |cluster| {
        if !cluster.replicas[&leader].is_handing_over() {
            cluster.isolate(leader);
        }
        leases.iter().for_each(|&(node, lease)| assert_active(cluster, node, lease));
    });
    assert!(!cluster.cut.is_empty(), "the leader has not stopped");
}

#[test]
fn leader_stays_if_the_other_disks_hang_just_after_its_own() {
    let (mut cluster, nodes @ [leader, holder, _]) = three();
    let lease = cluster.grant(holder, ADDRESS_TTL, Bind::Connection);
    cluster.slow.insert(leader, LONG);
    cluster.submit(leader, put("k", "v"), LONG);
    cluster.settle();

    cluster.slow = nodes.map(|node| (node, LONG)).into();
    run(&mut cluster, SECOND.times(20), |cluster| assert_active(cluster, holder, lease));
}

#[test]
fn lease_expires_in_time_behind_megabytes_of_writes() {
    let (mut cluster, [leader, one, two]) = three();
    let ttl = SECOND.times(3);
    let lease = cluster.grant(one, ttl, Bind::None);
    cluster.bandwidth = [(one, BYTES_PER_SECOND), (two, BYTES_PER_SECOND)].into();
    write_megabytes(&mut cluster, leader, 12);

    cluster.advance(ttl + SECOND);
    assert!(cluster.replicas.values().all(|it| it.view().machine.lease(lease).is_none()));

    // The links need 9.6 s for the writes.
    cluster.advance(SECOND.times(6));
    assert_eq!(cluster.replicas[&leader].status().pending, 0);
    assert!(cluster.answers.values().all(Result::is_ok));
}

#[test]
fn large_writes_are_pipelined_on_a_fast_link() {
    let (mut cluster, [leader, ..]) = three();
    cluster.latency.insert(leader, STEP);
    write_megabytes(&mut cluster, leader, 16);
    cluster.advance(STEP.times(6));
    assert_eq!(cluster.replicas[&leader].status().pending, 0);
}

#[test]
fn renewal_time_is_two_round_trips() {
    let (mut cluster, [leader, holder, _]) = three();
    assert_eq!(cluster.replicas[&holder].status().renewal_time, None);
    cluster.grant(holder, ADDRESS_TTL, Bind::Connection);
    cluster.latency.insert(leader, STEP);
    cluster.advance(SECOND.times(5));
    assert_eq!(cluster.replicas[&holder].status().renewal_time, Some(STEP.times(2)));
}

/// Checks the table in `docs/internals/supervisor.md`, with round trips of 10 ms and fsyncs of 50
/// ms. `supervisor/slew_test.rs` checks that a virtual IP outlasts this time.
#[test]
fn election_interrupts_renewals_for_at_most_1320_ms() {
    let interval = limits::SHORT_TTL_RENEWAL_INTERVAL;
    for phase in 0..10 {
        // The worst case: only a witness, which campaigns last, has the last entry.
        let (mut cluster, [leader, witness, holder]) = three();
        let mut options = Options::default();
        options.raft.is_witness = true;
        cluster.replicas.get_mut(&witness).unwrap().options = options;
        cluster.restart(witness);
        cluster.advance(SECOND);
        let lease = cluster.grant(holder, ADDRESS_TTL, Bind::None);
        for node in [leader, witness, holder] {
            cluster.latency.insert(node, Span::from_millis(5));
            cluster.slow.insert(node, Span::from_millis(50));
        }

        let fails_at = cluster.now + SECOND + STEP.times(phase);
        let mut renew_at = cluster.now;
        let full = cluster.lease_deadline(holder, lease).unwrap().valid_for;
        run(&mut cluster, SECOND.times(4), |cluster| {
            if cluster.now == renew_at {
                cluster.keepalive(holder, lease, LONG);
                renew_at += interval;
            }
            if cluster.now == fails_at {
                cluster.cut.insert((leader, holder));
                cluster.submit(leader, put("last", "v"), LONG);
                cluster.settle();
                cluster.isolate(leader);
            }
            let age = full.less(cluster.lease_deadline(holder, lease).unwrap().valid_for);
            assert!(age + STEP <= Span::from_millis(1_320), "phase {phase}: {age}");
        });
    }
}
