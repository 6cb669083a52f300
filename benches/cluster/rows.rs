//! Lists the rows of the tables: a name, what happens meanwhile, and the quantity that is shown.

use crate::scenario::Place::{Follower, Leader, Learners, Voters};
use crate::scenario::Scenario::{
    FullStore, Idle, Keepalives, LeaderKilled, Load, OneLock, ShortLeases, Watch,
};
use crate::scenario::Work::{Get, Lock, LonePut, Put};
use crate::scenario::{Measured, Scenario};

use self::Quantity::{
    Cores, CpuPerOperation, DiskPerOperation, LeaderCpu, LeaderMemory, Memory, P50, P99, Rate,
    WriteP50,
};

/// A row of a table.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    pub name: &'static str,
    pub scenario: Scenario,
    pub quantity: Quantity,
    /// True if the picture shows this row.
    pub drawn: bool,
}

/// A quantity that is derived from the result of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantity {
    /// Processor cores that all nodes use.
    Cores,
    /// Processor time of all nodes for each operation.
    CpuPerOperation,
    /// Bytes written to the disk for each operation.
    DiskPerOperation,
    /// Share of a processor core that the leader uses.
    LeaderCpu,
    /// Resident memory of the leader.
    LeaderMemory,
    /// Resident memory of a node, on average.
    Memory,
    /// The time that half of the operations did not exceed.
    P50,
    P99,
    /// Operations per second.
    Rate,
    /// The median time of an operation that waits for one replicated write. The physical limit is
    /// shown beside it.
    WriteP50,
}

const fn row(name: &'static str, scenario: Scenario, quantity: Quantity) -> Row {
    Row { name, scenario, quantity, drawn: false }
}

const fn drawn(name: &'static str, scenario: Scenario, quantity: Quantity) -> Row {
    Row { name, scenario, quantity, drawn: true }
}

/// The rows for which both systems have the same clients, which speak the protocol of etcd.
pub const ETCD_CLIENTS: &[Row] = &[
    row("etcd client, 1 put at the leader: p50", Load(Put, 1, Leader), P50),
    row("etcd clients, 64 put: rate", Load(Put, 64, Voters), Rate),
    row("etcd clients, 64 put: p99", Load(Put, 64, Voters), P99),
    row("etcd clients, 64 get: rate", Load(Get, 64, Voters), Rate),
];

/// The rows that compare quorumd with etcd. Consecutive rows with the same scenario share one run.
pub const COMPARISON: &[Row] = &[
    drawn("idle: memory", Idle, Memory),
    drawn("put, 1 client at the leader: p50", Load(Put, 1, Leader), WriteP50),
    row("put, 1 client at the leader: disk", Load(Put, 1, Leader), DiskPerOperation),
    drawn("put, 1 client at a follower: p50", Load(Put, 1, Follower), WriteP50),
    drawn("put, 64 clients: rate", Load(Put, 64, Voters), Rate),
    row("put, 64 clients: p99", Load(Put, 64, Voters), P99),
    row("put, 64 clients: server CPU", Load(Put, 64, Voters), CpuPerOperation),
    row("put, 64 clients: disk", Load(Put, 64, Voters), DiskPerOperation),
    row("put, 64 clients at the leader: rate", Load(Put, 64, Leader), Rate),
    row("put, 64 clients at a follower: rate", Load(Put, 64, Follower), Rate),
    drawn("put, 256 clients: rate", Load(Put, 256, Voters), Rate),
    row("put, 256 clients: p99", Load(Put, 256, Voters), P99),
    row("put, 256 clients at the leader: rate", Load(Put, 256, Leader), Rate),
    row("put, 256 clients at a follower: rate", Load(Put, 256, Follower), Rate),
    row("get, 1 client at the leader: p50", Load(Get, 1, Leader), P50),
    drawn("get, 1 client at a follower: p50", Load(Get, 1, Follower), P50),
    drawn("get, 64 clients: rate", Load(Get, 64, Voters), Rate),
    drawn("lock acquired, 1 client: p50", Load(Lock, 1, Follower), WriteP50),
    drawn("lock and unlock, 32 locks: rate", Load(Lock, 32, Voters), Rate),
    row("hand-over of one lock, 32 waiters: p50", OneLock(32), WriteP50),
    row("write until 1 watcher has it: p50", Watch(1, Follower), WriteP50),
    drawn("write until 1,000 watchers have it: p50", Watch(1_000, Voters), P50),
    drawn("1,500 keepalives per second: server CPU", Keepalives, Cores),
    row("leader killed: first write", LeaderKilled, P50),
    drawn("100,000 keys written twice: memory", FullStore, Memory),
    drawn("restart with 100,000 keys: first write", FullStore, P50),
];

/// Returns the rows that show the cost of this number of learners.
pub fn growth(learners: usize) -> Vec<Row> {
    vec![
        row("idle: CPU of the leader", Idle, LeaderCpu),
        row("idle: memory of the leader", Idle, LeaderMemory),
        row("leases of 3 s: CPU of the leader", ShortLeases, LeaderCpu),
        row("10 puts per second: p50", Load(LonePut, 1, Leader), P50),
        row("10 puts per second: CPU of the leader", Load(LonePut, 1, Leader), LeaderCpu),
        row("until the last learner has a key: p50", Watch(learners, Learners), P50),
        row("until the last learner has a key: p99", Watch(learners, Learners), P99),
    ]
}

impl Quantity {
    /// Returns the unit of [`Quantity::of`].
    pub fn unit(self) -> &'static str {
        match self {
            Self::Cores => "cores",
            Self::CpuPerOperation => "µs",
            Self::DiskPerOperation => "KB",
            Self::LeaderCpu => "% core",
            Self::LeaderMemory | Self::Memory => "MB",
            Self::P50 | Self::P99 | Self::WriteP50 => "ms",
            Self::Rate => "/s",
        }
    }

    /// Returns the value of this quantity, or NaN if nothing was measured.
    pub fn of(self, measured: &Measured) -> f64 {
        let Measured { times, seconds, cpu_seconds, resident_mb, disk_bytes, leader } = measured;
        let quantile = |part: usize| times.get(times.len() * part / 100).copied();
        let count = times.len() as f64;
        match self {
            Self::Cores => cpu_seconds.iter().sum::<f64>() / seconds,
            Self::CpuPerOperation => cpu_seconds.iter().sum::<f64>() * 1e6 / count,
            Self::DiskPerOperation => disk_bytes / 1e3 / count,
            Self::LeaderCpu => cpu_seconds[*leader] * 100.0 / seconds,
            Self::LeaderMemory => resident_mb[*leader],
            Self::Memory => resident_mb.iter().sum::<f64>() / resident_mb.len() as f64,
            Self::P50 | Self::WriteP50 => quantile(50).unwrap_or(f64::NAN),
            Self::P99 => quantile(99).unwrap_or(f64::NAN),
            Self::Rate => count / seconds,
        }
    }
}
