//! Checks isolation with the default settings: one host has a link of 10 Mbit/s, clients write
//! megabytes through any host, and no host loses the lease of its virtual IP.

use bytes::Bytes;
use quorumd_engine::state::{Condition, Operation};

use crate::cluster::Cluster;
use crate::failover::{PROMISE_LEFT_MIN, STEP};
use crate::invariants::histories::Requested;
use crate::workload::Purpose;

const BYTES_PER_SECOND: u64 = 10_000_000 / 8;
const FLOOD_BYTES: u64 = 3 << 20;

impl Cluster {
    /// Floods a quiet cluster, and checks the leases of all hosts until the flood has drained.
    pub(crate) fn flood(&mut self) {
        let leases = self.lease_on_each_host();
        while !self.workload.pending.is_empty() {
            self.run_until(self.now + STEP);
        }
        let hosts = leases.len() as u64;
        let leader = self.leader().expect("a quiet cluster has a leader");
        let slow = if self.rng.chance(1, 3) { leader } else { self.rng.below(hosts) as usize };
        let writer = if self.rng.chance(1, 3) { slow } else { self.rng.below(hosts) as usize };
        self.log(|| format!("n{} has a slow link", self.nodes[slow].id));
        self.network.limit_bandwidth(slow, BYTES_PER_SECOND);
        let value_bytes = [12 << 10, 200 << 10, 1 << 20][self.rng.below(3) as usize];
        for _ in 0..FLOOD_BYTES / value_bytes {
            self.put_large(writer, value_bytes as usize);
        }
        // The slow link carries the flood once for each other host at most, and once to the leader.
        let deadline = self.now + (hosts + 1) * FLOOD_BYTES * 1_000_000 / BYTES_PER_SECOND;
        while !self.has_drained() {
            crate::ensure!(self.now < deadline, "flood_drains", "{value_bytes} bytes per value");
            self.run_until(self.now + STEP);
            for (node, &lease) in leases.iter().enumerate() {
                let left = self.promise_left(node, lease);
                crate::ensure!(left >= PROMISE_LEFT_MIN, "lease_isolated", "{lease}: {left} us");
            }
        }
    }

    fn put_large(&mut self, node: usize, bytes: usize) {
        self.workload.last_number += 1;
        let op = self.workload.last_number;
        let mut value = format!("v{op}").into_bytes();
        value.resize(bytes, b' ');
        let (key, value) = (Bytes::from_static(b"flood"), Bytes::from(value));
        let requested = Requested::Put(key.clone(), value.clone(), Condition::None);
        let operation = Operation::Put { key, value, lease: None, condition: Condition::None };
        self.submit(0, node, (op, requested, Purpose::Write(None)), operation, None);
    }

    /// Returns true if no request is open, and all hosts have applied all entries.
    fn has_drained(&self) -> bool {
        let mut replicas = self.nodes.iter().flat_map(|host| &host.process);
        let last = self.oracle.committed.last();
        self.workload.pending.is_empty()
            && self.network.is_idle(self.now)
            && replicas.all(|process| {
                let raft = process.replica.raft();
                raft.commit() == last && raft.last_index() == last
            })
    }
}
