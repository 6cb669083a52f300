//! Lists the rows of the table: a name, what happens meanwhile, and the quantity that is shown.

use std::time::Duration;

use crate::death::Grant;
use crate::footprint::Store;
use crate::quantity::Quantity::{
    CpuPerOperation, DiskPerOperation, KeepaliveCores, Memory, P50, P99, Rate, Worst, WriteP50,
};
use crate::quantity::{Quantity, StoreQuantity};
use crate::report::number;
use crate::scenario::Place::{Agent, Agents, Follower, Leader, Voters};
use crate::scenario::Scenario::{
    self, HolderKilled, Idle, Keepalives, LeaderKilled, Load, OneLock, Poll, Watch,
};
use crate::scenario::Work::{FencedPut, Get, Lead, Lock, LockWithPid, Put};

/// A row of the table. Rows with the same scenario or store share one measurement.
pub struct Row {
    pub name: String,
    pub figure: Figure,
    /// True if the picture shows this row.
    pub drawn: bool,
}

/// What a row shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Figure {
    /// Each system is used through its own API.
    Native(Scenario, Quantity),
    /// quorumd and etcd have the same clients, which speak the protocol of etcd.
    EtcdClients(Scenario, Quantity),
    Footprint(Store, StoreQuantity),
    /// The rate in this tenth of a million lock names, counted from 0.
    NamesRate(usize),
    /// The memory after that tenth.
    NamesMemory(usize),
}

/// The direction in which a figure improves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Better {
    Higher,
    Lower,
}

/// Returns the rows that are measured by default.
pub fn comparison() -> Vec<Row> {
    vec![
        row("idle: memory", Idle, Memory).drawn(),
        row("put, 1 client at the leader: p50", Load(Put, 1, Leader), WriteP50).drawn(),
        row("put, 1 client at the leader: disk", Load(Put, 1, Leader), DiskPerOperation),
        row("put, 1 client at a follower: p50", Load(Put, 1, Follower), WriteP50).drawn(),
        row("fenced put, 1 client at a follower: p50", Load(FencedPut, 1, Follower), WriteP50),
        row("put, 64 clients: rate", Load(Put, 64, Voters), Rate).drawn(),
        row("fenced put, 64 clients: rate", Load(FencedPut, 64, Voters), Rate),
        row("put, 64 clients: p99", Load(Put, 64, Voters), P99),
        row("put, 64 clients: server CPU", Load(Put, 64, Voters), CpuPerOperation),
        row("put, 64 clients: disk", Load(Put, 64, Voters), DiskPerOperation),
        row("put, 256 clients: rate", Load(Put, 256, Voters), Rate).drawn(),
        row("put, 256 clients: p99", Load(Put, 256, Voters), P99),
        row("get, 1 client at a follower: p50", Load(Get, 1, Follower), P50).drawn(),
        row("lead repeated, 1 client at a follower: p50", Load(Lead, 1, Follower), P50),
        row("get, 64 clients: rate", Load(Get, 64, Voters), Rate).drawn(),
        row("lock and release, 1 client: p50", Load(Lock, 1, Follower), P50).drawn(),
        row("lock and release, 32 clients: rate", Load(Lock, 32, Voters), Rate).drawn(),
        row(
            "hand-over of one lock, 32 waiters: p50",
            OneLock(32, Duration::ZERO, Voters),
            WriteP50,
        ),
        row("write until 1 watcher has it: p50", Watch(1, Follower), WriteP50),
        row("write until 1,000 watchers have it: p50", Watch(1_000, Voters), P50).drawn(),
        row("write until 1,000 long polls have 100 keys: p50", Poll(1_000), P50),
        row("1,500 keepalives per second: server CPU", Keepalives, KeepaliveCores).drawn(),
        row("leader killed: first write", LeaderKilled, P50),
        etcd_row("etcd clients, 64 put: rate", Load(Put, 64, Voters), Rate),
        etcd_row("etcd clients, 64 put: p99", Load(Put, 64, Voters), P99),
        etcd_row("etcd clients, 64 get: rate", Load(Get, 64, Voters), Rate),
    ]
}

/// Returns the rows that are measured in zones.
pub fn zones() -> Vec<Row> {
    vec![
        row("idle: memory", Idle, Memory).drawn(),
        row("put, 1 client at the leader: p50", Load(Put, 1, Leader), WriteP50).drawn(),
        row("put, 1 client at a follower: p50", Load(Put, 1, Follower), WriteP50).drawn(),
        row("put, 64 clients: rate", Load(Put, 64, Voters), Rate).drawn(),
        row("put, 256 clients: rate", Load(Put, 256, Voters), Rate).drawn(),
        row("put, 256 clients: p99", Load(Put, 256, Voters), P99).drawn(),
        row("get, 1 client at a follower: p50", Load(Get, 1, Follower), P50).drawn(),
        row("get, 64 clients: rate", Load(Get, 64, Voters), Rate).drawn(),
        row("lock and release, 1 client: p50", Load(Lock, 1, Follower), P50).drawn(),
        row("lock and release, 1 client at an agent: p50", Load(Lock, 1, Agent), P50),
        row("lock and release, 32 clients: rate", Load(Lock, 32, Voters), Rate).drawn(),
        row("one lock, 32 contenders: rate", OneLock(32, Duration::ZERO, Voters), Rate).drawn(),
        row("one lock, 32 contenders at agents: rate", OneLock(32, Duration::ZERO, Agents), Rate),
        row("write until 1 watcher has it: p50", Watch(1, Follower), WriteP50),
        row("write until 1,000 watchers have it: p50", Watch(1_000, Voters), P50).drawn(),
        row("death of a holder, for=5s: p50", HolderKilled(Grant::Lock(5)), P50),
        row("leader killed: first write", LeaderKilled, P50),
    ]
}

/// Returns variants of the default rows, which are measured only if `--only` selects them.
pub fn variants() -> Vec<Row> {
    vec![
        row("put, 64 clients at the leader: rate", Load(Put, 64, Leader), Rate),
        row("put, 64 clients at a follower: rate", Load(Put, 64, Follower), Rate),
        row("put, 256 clients at the leader: rate", Load(Put, 256, Leader), Rate),
        row("put, 256 clients at a follower: rate", Load(Put, 256, Follower), Rate),
        row("get, 1 client at the leader: p50", Load(Get, 1, Leader), P50),
        row("lock and release with pid, 1 client: p50", Load(LockWithPid, 1, Follower), P50),
        row("lock and release with pid, 32 clients: rate", Load(LockWithPid, 32, Voters), Rate),
        row("death of a holder, for=5s: p50", HolderKilled(Grant::Lock(5)), P50),
        row("death of a holder, for=5s: worst", HolderKilled(Grant::Lock(5)), Worst),
        row("death of a holder, for=1h: p50", HolderKilled(Grant::Lock(3_600)), P50),
        row("death of a holder, for=1h: worst", HolderKilled(Grant::Lock(3_600)), Worst),
        row("death of a leader, for=5s: p50", HolderKilled(Grant::Step(5)), P50),
        row("death of a leader, for=5s: worst", HolderKilled(Grant::Step(5)), Worst),
        row("death of a leader, for=1h: p50", HolderKilled(Grant::Step(3_600)), P50),
        row("death of a leader, for=1h: worst", HolderKilled(Grant::Step(3_600)), Worst),
        etcd_row("etcd client, 1 put at the leader: p50", Load(Put, 1, Leader), P50),
        Row::new("a million lock names, first tenth: rate", Figure::NamesRate(0)),
        Row::new("a million lock names, last tenth: rate", Figure::NamesRate(9)),
        Row::new("a million lock names, after half of them: memory", Figure::NamesMemory(4)),
        Row::new("a million lock names, after all: memory", Figure::NamesMemory(9)),
    ]
}

/// Returns further rows about one contended lock, which are measured only if `--only` selects them.
pub fn hand_overs() -> Vec<Row> {
    // Behind holds of 600 ms, the last of 300 contenders would wait for three minutes.
    let contended = [(2, 0), (2, 20), (2, 600), (8, 0), (8, 20), (8, 600), (300, 0), (300, 20)];
    Vec::from(contended.map(|(contenders, hold)| {
        let name = format!("hand-over among {contenders}, holds of {hold} ms: p50");
        row(&name, OneLock(contenders, Duration::from_millis(hold), Voters), P50)
    }))
}

/// Returns the rows about memory and disk space, which are measured only if `--only` selects them.
pub fn footprint(keys: usize, quiet: Duration) -> Vec<Row> {
    use StoreQuantity::{
        Disk, IdleMemory, Memory, MemoryPerData, QuietDisk, QuietDiskPerData, QuietMemory,
        QuietMemoryPerIdle, Restart,
    };
    let (count, later) = (number(keys as f64), format!("after {} s", quiet.as_secs()));
    let written = (format!("{count} keys written twice"), Store::Restarted(keys));
    let deleted = (format!("{count} keys deleted, {later}"), Store::Purged(keys, quiet));
    let kept = (format!("{}, {later}", written.0), deleted.1);
    let large = ("400 values of 1 MiB".to_owned(), Store::LargeValues(quiet));
    let large_later = (format!("{}, {later}", large.0), large.1);
    let row = |(subject, store): &(String, Store), name: &str, quantity| {
        Row::new(&format!("footprint, {subject}: {name}"), Figure::Footprint(*store, quantity))
    };
    vec![
        row(&("idle".to_owned(), written.1), "memory", IdleMemory),
        row(&written, "memory", Memory).drawn(),
        row(&written, "restart", Restart).drawn(),
        row(&kept, "memory", Memory),
        row(&kept, "memory above idle", MemoryPerData),
        row(&kept, "disk", Disk),
        row(&deleted, "memory", QuietMemory),
        row(&deleted, "relative memory", QuietMemoryPerIdle),
        row(&deleted, "disk", QuietDisk),
        row(&large, "disk", Disk),
        row(&large_later, "disk", QuietDisk),
        row(&large_later, "relative disk", QuietDiskPerData),
    ]
}

fn row(name: &str, scenario: Scenario, quantity: Quantity) -> Row {
    Row::new(name, Figure::Native(scenario, quantity))
}

fn etcd_row(name: &str, scenario: Scenario, quantity: Quantity) -> Row {
    Row::new(name, Figure::EtcdClients(scenario, quantity))
}

impl Row {
    fn new(name: &str, figure: Figure) -> Self {
        Self { name: name.to_owned(), figure, drawn: false }
    }

    fn drawn(self) -> Self {
        Self { drawn: true, ..self }
    }
}

impl Figure {
    /// Returns the unit of the values.
    pub fn unit(self) -> &'static str {
        match self {
            Self::Native(_, quantity) | Self::EtcdClients(_, quantity) => quantity.unit(),
            Self::Footprint(_, quantity) => quantity.unit(),
            Self::NamesRate(_) => Rate.unit(),
            Self::NamesMemory(_) => Memory.unit(),
        }
    }

    /// Returns the direction in which the values improve.
    pub fn better(self) -> Better {
        match self {
            Self::Native(_, Rate) | Self::EtcdClients(_, Rate) | Self::NamesRate(_) => {
                Better::Higher
            }
            _ => Better::Lower,
        }
    }

    /// Returns true if the physical limit of a replicated write applies.
    pub fn has_limit(self) -> bool {
        matches!(self, Self::Native(_, WriteP50))
    }
}
