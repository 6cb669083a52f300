//! Checks the calculation of `docs/operations/failover.md` with the default settings: a host is
//! partitioned, its lease ends in time, and no other host loses its lease, although one of them is
//! busy or its disk hangs.

use quorumd_base::{LeaseId, Span};
use quorumd_engine::state::{Bind, NewLease, Operation};

use crate::clocks::DRIFT_PPM_MAX;
use crate::cluster::{Cluster, SimEvent};
use crate::invariants::histories::Requested;
use crate::workload::{Purpose, read};

const MILLISECOND: u64 = 1_000;
/// The lease of an address.
const TTL: u64 = 2_800 * MILLISECOND;
/// The lease on the slowest clock, and 40 ms for the entry that ends it.
const FAILOVER_MAX: u64 = TTL * 1_000_000 / (1_000_000 - DRIFT_PPM_MAX) + 40 * MILLISECOND;
/// What a change of the leader leaves of every living host's promise.
pub(crate) const PROMISE_LEFT_MIN: u64 = 1_200 * MILLISECOND;
const PAUSE: u64 = 500 * MILLISECOND;
const DISK_HANG: u64 = 1_000 * MILLISECOND;
pub(crate) const STEP: u64 = 5 * MILLISECOND;

impl Cluster {
    /// Cuts off one host of a quiet cluster, and checks the leases of all.
    pub(crate) fn fail_over(&mut self) {
        let leases = self.lease_on_each_host();
        // A host has no lease deadline before the response to its grant arrives, which can take
        // until a heartbeat.
        while !self.workload.pending.is_empty() {
            self.run_until(self.now + STEP);
        }
        let hosts = leases.len() as u64;
        let dead = match self.rng.chance(3, 4) {
            true => self.leader().expect("a quiet cluster has a leader"),
            false => self.rng.below(hosts) as usize,
        };
        let troubled = self.rng.below(hosts) as usize;
        let trouble = [0, PAUSE, DISK_HANG][self.rng.below(3) as usize];
        let cut = self.now + DISK_HANG;
        let trouble_at = self.now + self.rng.below((DISK_HANG + TTL) / STEP) * STEP;
        // A voter that has missed the last renewals, but no entry, may become the next leader.
        let deaf = (trouble == 0 && self.rng.chance(1, 2)).then_some(troubled);
        if let Some(deaf) = deaf {
            self.network.cut(dead, deaf);
        }
        // If all voters that are left are needed, the trouble of one delays everything.
        while self.now < cut + FAILOVER_MAX + trouble {
            if self.now == trouble_at {
                self.begin_trouble(troubled, trouble);
            }
            if self.now == cut {
                self.log(|| format!("n{} is cut off", self.nodes[dead].id));
                for other in 0..leases.len() {
                    self.network.cut(dead, other);
                    self.network.cut(other, dead);
                }
            }
            if self.rng.chance(1, 30) && self.now < cut && deaf.is_none() {
                self.put_fresh(dead, "k");
            }
            self.run_until(self.now + STEP);
            for (node, &lease) in leases.iter().enumerate() {
                let left = self.promise_left(node, lease);
                let is_kept =
                    node == dead || Some(node) == deaf || left + trouble >= PROMISE_LEFT_MIN;
                crate::ensure!(is_kept, "lease_kept", "{lease}: {left} us, trouble {trouble}");
            }
        }
        let has_ended = self.oracle.has_ended(leases[dead]);
        crate::ensure!(has_ended, "failover_in_time", "{} lives, trouble {trouble}", leases[dead]);
    }

    /// Grants the leases at random times, so that their keepalives are not in step.
    pub(crate) fn lease_on_each_host(&mut self) -> Vec<LeaseId> {
        self.run_until(self.now + 3_000 * MILLISECOND);
        let hosts = 0..self.nodes.len();
        let grant = |node: usize| {
            let (ttl, bind, info) = (Span::from_micros(TTL), Bind::Connection, String::new());
            let lease = NewLease { ttl, bind, pid: None, uid: 7, info, process: None };
            self.workload.last_number += 1;
            let request = (self.workload.last_number, Requested::Other, Purpose::Write(None));
            self.submit(0, node, request, Operation::GrantLease(lease), None);
            let pause = self.rng.between(50, 330) * MILLISECOND;
            self.run_until(self.now + pause);
            let mut leases = self.oracle.truth.machine().leases();
            let found = leases.find(|it| (it.node, it.bind) == (self.nodes[node].id, bind));
            found.expect("a quiet cluster grants a lease").id
        };
        hosts.map(grant).collect()
    }

    fn begin_trouble(&mut self, node: usize, trouble: u64) {
        self.log(|| format!("n{} has trouble for {trouble} us", self.nodes[node].id));
        if trouble == PAUSE {
            self.nodes[node].paused = true;
            self.plan(PAUSE, SimEvent::Resume { node, boot: self.nodes[node].boot });
        } else {
            self.nodes[node].hangs_until = self.now + trouble;
        }
    }

    /// Returns the true time for which a host promises its lease, and has that promise checked.
    pub(crate) fn promise_left(&mut self, node: usize, lease: LeaseId) -> u64 {
        let host = &self.nodes[node];
        let view = read(&host.process.as_ref().expect("all hosts run").view);
        let now = host.clock.instant(self.now);
        let valid_for =
            view.deadlines.lease_deadline(lease, now).map_or(Span::ZERO, |it| it.valid_for);
        let until = host.clock.truth(now + valid_for);
        self.oracle.holders.promised(self.now, lease, until);
        until.saturating_sub(self.now)
    }
}
