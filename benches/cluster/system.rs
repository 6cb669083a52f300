//! Takes one system through one run: starts its clusters, and measures what the rows need.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::etcd::{Etcd, EtcdPorts};
use crate::footprint::{Footprint, Store};
use crate::quorumd::Quorumd;
use crate::rows::{Figure, Row};
use crate::scenario::{Measured, Scenario, wait_until_ready, warm_up};
use crate::service::Cluster;
use crate::zookeeper::ZooKeeper;

/// A system that has a column in the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum System {
    Etcd,
    ZooKeeper,
    /// Another build of quorumd.
    Baseline,
    Quorumd,
}

/// One run of one system.
pub struct Turn<'a> {
    pub system: System,
    pub program: &'a Path,
    /// The directory in which each cluster gets its own.
    pub directory: &'a Path,
    /// Duration of each scenario.
    pub time: Duration,
    /// Duration of ZooKeeper's warm-up. The other systems have no JIT compiler, and need none.
    pub warm_up: Duration,
}

/// The raw results of a turn.
#[derive(Default)]
pub struct Outcome {
    native: BTreeMap<Scenario, Measured>,
    etcd_clients: BTreeMap<Scenario, Measured>,
    stores: BTreeMap<Store, Footprint>,
}

/// The measurements that a turn has to make.
#[derive(Default)]
struct Plan {
    native: BTreeSet<Scenario>,
    etcd_clients: BTreeSet<Scenario>,
    stores: BTreeSet<Store>,
}

impl System {
    /// Returns the heading of the system's column.
    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::Baseline => "baseline",
            Self::Quorumd => "quorumd",
        }
    }

    /// Returns the figure to measure for a row, or `None` if the row does not apply to the system.
    pub fn figure(self, row: &Row) -> Option<Figure> {
        match (self, row.figure) {
            (Self::Etcd, Figure::EtcdClients(scenario, quantity)) => {
                Some(Figure::Native(scenario, quantity))
            }
            (
                Self::ZooKeeper,
                Figure::EtcdClients(..) | Figure::Native(Scenario::Keepalives, _),
            )
            | (
                Self::Etcd | Self::ZooKeeper,
                Figure::Footprint(Store::Purged(..) | Store::LargeValues(_), _),
            ) => None,
            (_, figure) => Some(figure),
        }
    }

    fn plan(self, rows: &[Row]) -> Plan {
        let mut plan = Plan::default();
        for figure in rows.iter().filter_map(|row| self.figure(row)) {
            match figure {
                Figure::Native(scenario, _) => plan.native.insert(scenario),
                Figure::EtcdClients(scenario, _) => plan.etcd_clients.insert(scenario),
                Figure::Footprint(store, _) => plan.stores.insert(store),
            };
        }
        plan
    }
}

impl Outcome {
    /// Returns the value of a figure, if it was measured.
    pub fn value(&self, figure: Figure) -> Option<f64> {
        match figure {
            Figure::Native(scenario, quantity) => quantity.of(self.native.get(&scenario)?),
            Figure::EtcdClients(scenario, quantity) => {
                quantity.of(self.etcd_clients.get(&scenario)?)
            }
            Figure::Footprint(store, quantity) => quantity.of(self.stores.get(&store)?),
        }
    }
}

/// A function that starts a program as a cluster in an empty directory.
type Start<C> = fn(&Path, &Path) -> Result<C>;

impl Turn<'_> {
    /// Measures the rows that apply to the system.
    pub async fn run(&self, rows: &[Row]) -> Result<Outcome> {
        let plan = self.system.plan(rows);
        match self.system {
            System::Etcd => self.measure(Etcd::start, &plan).await,
            System::ZooKeeper => self.measure(ZooKeeper::start, &plan).await,
            System::Baseline | System::Quorumd => {
                let mut outcome = self.measure(Quorumd::start, &plan).await?;
                outcome.etcd_clients = self.scenarios(EtcdPorts::start, &plan.etcd_clients).await?;
                Ok(outcome)
            }
        }
    }

    /// Measures the scenarios of the system's own API, and then each store in a new cluster.
    async fn measure<C: Cluster>(&self, start: Start<C>, plan: &Plan) -> Result<Outcome> {
        let native = self.scenarios(start, &plan.native).await?;
        let mut outcome = Outcome { native, ..Outcome::default() };
        for store in &plan.stores {
            eprintln!("  {store:?}");
            let directory = self.new_directory()?;
            let mut cluster = self.start(start, directory.path()).await?;
            outcome.stores.insert(*store, store.run(&mut cluster, directory.path()).await?);
        }
        Ok(outcome)
    }

    /// Measures scenarios one after the other in one new cluster.
    async fn scenarios<C: Cluster>(
        &self,
        start: Start<C>,
        scenarios: &BTreeSet<Scenario>,
    ) -> Result<BTreeMap<Scenario, Measured>> {
        let mut results = BTreeMap::new();
        if scenarios.is_empty() {
            return Ok(results);
        }
        let directory = self.new_directory()?;
        let mut cluster = self.start(start, directory.path()).await?;
        let first_busy = scenarios.iter().find(|scenario| **scenario != Scenario::Idle);
        for scenario in scenarios {
            if self.system == System::ZooKeeper && Some(scenario) == first_busy {
                eprintln!("  warm-up");
                warm_up(&mut cluster, directory.path(), self.warm_up).await?;
            }
            eprintln!("  {scenario:?}");
            let measured = scenario.run(&mut cluster, directory.path(), self.time).await?;
            results.insert(*scenario, measured);
        }
        Ok(results)
    }

    async fn start<C: Cluster>(&self, start: Start<C>, directory: &Path) -> Result<C> {
        let cluster = start(self.program, directory)?;
        wait_until_ready(&cluster).await.context("the cluster did not become ready")?;
        Ok(cluster)
    }

    fn new_directory(&self) -> Result<TempDir> {
        Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(self.directory)?)
    }
}
