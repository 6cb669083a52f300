//! Tests which leases an announced restart prolongs, and that it ends despite further restarts.

use quorumd_base::{LeaseId, NodeId, Span, limits};
use quorumd_testkit::caught_by;

use crate::replica::tests::cluster::Cluster;
use crate::replica::{Options, Survey};
use crate::state::{Bind, Condition, Operation, check};
use crate::wire::FORMAT;

const TTL: Span = Span::from_secs(3);
const SECOND: Span = Span::from_secs(1);
const TICK: Span = Span::from_millis(100);

/// A daemon, and a holder on its host.
struct Host {
    cluster: Cluster,
    node: NodeId,
    lease: LeaseId,
    /// The lease of another holder, which is healthy.
    other: LeaseId,
    /// How long the first holder may still rely on what any boot has told it.
    valid_for: Span,
}

impl Host {
    fn new() -> Self {
        Self::of(Cluster::new(3))
    }

    fn of(mut cluster: Cluster) -> Self {
        let leader = cluster.elect();
        let is_alone = cluster.replicas.len() == 1;
        let node = if is_alone { leader } else { cluster.node_other_than(leader) };
        let [lease, other] = [(); 2].map(|()| cluster.grant(node, TTL, Bind::None));
        let mut host = Self { cluster, node, lease, other, valid_for: Span::ZERO };

        let (key, value) = ("lock".into(), "".into());
        host.submit(Operation::Put { key, value, lease: Some(lease), condition: Condition::None });
        host
    }

    fn submit(&mut self, operation: Operation) {
        self.cluster.submit(self.node, operation, TTL);
        self.cluster.settle();
        check(&self.cluster.replicas[&self.node].view().machine);
        self.valid_for = self.valid_for.max(self.reported());
    }

    fn reported(&self) -> Span {
        self.cluster.lease_deadline(self.node, self.lease).map_or(Span::ZERO, |it| it.valid_for)
    }

    fn announce(&mut self) {
        self.submit(self.cluster.announcement(self.node).expect("a holder has a deadline"));
    }

    fn take_over(&mut self) {
        let leases = vec![self.lease];
        self.submit(Operation::TakeOverLeases { leases, by: 0, spares_queues: false });
    }

    fn exists(&self, lease: LeaseId) -> bool {
        self.cluster.replicas[&self.node].view().machine.lease(lease).is_some()
    }

    /// Lets time pass, in which no holder may lose what it relies on.
    fn pass(&mut self, span: Span) {
        for _ in 0..span.as_millis() / TICK.as_millis() {
            self.cluster.keepalive(self.node, self.other, TICK);
            self.cluster.advance(TICK);
            self.valid_for = self.valid_for.less(TICK);

            let (sidecar, now) = (self.cluster.sidecar(self.node), self.cluster.moment().into());
            let survey = Survey { sidecar, now, exited: None, candidate: None };
            let due = survey.releases(self.node, &self.cluster.replicas[&self.node].view().machine);
            due.into_iter().for_each(|release| self.submit(release));

            assert!(self.exists(self.other), "the healthy holder has lost its lease");
            assert!(self.exists(self.lease) || self.valid_for == Span::ZERO, "ended too early");
        }
    }

    /// Restarts the daemon as planned, and lets the next boot run for `uptime`.
    fn restart(&mut self, uptime: Span) {
        self.announce();
        self.cluster.restart(self.node);
        self.pass(uptime);
    }
}

#[test]
fn a_loop_of_restarts_prolongs_a_dead_holder_once() {
    for voters in [3, 1] {
        let mut host = Host::of(Cluster::new(voters));
        host.restart(Span::from_secs(5));
        assert!(host.valid_for > TTL, "the holder was told of its extension");
        host.restart(Span::from_secs(5));
        host.restart(Span::from_secs(5));
        assert!(!host.exists(host.lease), "with {voters} voters");
    }
}

caught_by!(RestartCoversAll, a_loop_of_restarts_prolongs_a_dead_holder_once());

#[test]
fn each_of_two_quick_restarts_prolongs_a_holder_that_has_called() {
    let mut host = Host::new();
    host.restart(SECOND);
    host.cluster.keepalive(host.node, host.lease, TTL);
    host.pass(SECOND);
    host.restart(Span::from_secs(9));
    assert!(host.valid_for > Span::ZERO, "the second restart counts from its own announcement");
}

#[test]
fn an_announcement_after_a_takeover_does_not_prolong_it() {
    let mut host = Host::new();
    // The daemon does not know of the takeover when it lists its leases.
    let announcement = host.cluster.announcement(host.node).unwrap();
    host.take_over();
    host.submit(announcement);
    host.pass(TTL + TICK);
    assert!(!host.exists(host.lease));
}

#[test]
fn a_takeover_waits_for_an_earlier_announcement_but_no_later_one() {
    let mut host = Host::new();
    host.announce();
    host.take_over();
    assert!(host.valid_for > TTL);
    host.pass(TTL);
    host.restart(limits::RESTART_TTL.less(TTL) + TICK);
    assert!(!host.exists(host.lease));
}

#[test]
fn an_announcement_extends_no_deadline_of_a_lease_that_it_does_not_name() {
    let mut host = Host::new();
    host.restart(SECOND);
    let announcement = host.cluster.announcement(host.node).unwrap();
    host.cluster.keepalive(host.node, host.lease, TTL);
    host.cluster.settle();
    host.submit(announcement);
    assert!(Span::ZERO < host.reported() && host.reported() < TTL);
}

#[test]
fn a_pause_before_the_submission_extends_no_deadline_beyond_the_stored_end() {
    let mut host = Host::new();
    let announcement = host.cluster.announcement(host.node).unwrap();
    host.pass(SECOND.times(2));
    host.submit(announcement);
    host.cluster.restart(host.node);
    host.pass(limits::RESTART_TTL);
}

#[test]
fn an_announcement_of_format_9_keeps_its_effect_after_the_upgrade() {
    let mut host = Host::of(Cluster::with(3, &Options { format: 9, ..Options::default() }));
    let announcement = host.cluster.announcement(host.node).unwrap();
    assert!(matches!(announcement, Operation::GrantLease(_)));

    let mut host_of_format_10 = Host::new();
    assert_eq!(host_of_format_10.cluster.replicas[&host.node].view().machine.format(), FORMAT);
    for host in [&mut host, &mut host_of_format_10] {
        host.submit(announcement.clone());
        assert!(host.valid_for > TTL);
        host.cluster.restart(host.node);
        host.pass(limits::RESTART_TTL + TICK);
        assert!(!host.exists(host.lease));
    }
}
