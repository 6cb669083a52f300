//! Measures what one phase costs the daemons, and how close it brings a lease to its end.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::Result;

use crate::figures::Figure;
use crate::host::Host;
use crate::hosts::{Fleet, VOTERS};

/// How many times something happens in a phase, and its name. A larger fleet has more joins and
/// restarts, so only the cost of a single one can be compared with the number of hosts.
#[derive(Clone, Copy)]
pub struct Events(pub usize, pub &'static str);

/// The counters at the start of a phase.
pub struct Meter {
    started: Instant,
    /// By the name of the host.
    cpu_seconds: BTreeMap<String, f64>,
}

impl Meter {
    pub fn start(fleet: &Fleet) -> Result<Self> {
        let counter = |host: &Host| Ok((host.name.clone(), host.cpu_seconds()?));
        let cpu_seconds = fleet.hosts.iter().map(counter).collect::<Result<_>>()?;
        Ok(Self { started: Instant::now(), cpu_seconds })
    }

    /// Returns the figures of the phase. "The leader" is the voter that leads at its end.
    pub async fn stop(
        self,
        fleet: &mut Fleet,
        Events(count, event): Events,
    ) -> Result<Vec<Figure>> {
        let seconds = self.started.elapsed().as_secs_f64();
        let leader = fleet.leader().await?;
        let leader_cpu = self.cpu_seconds_used(fleet, leader)?;
        let learner_cpu = mean_of_learners(fleet, |index| self.cpu_seconds_used(fleet, index))?;
        let learner_memory = mean_of_learners(fleet, |index| fleet.hosts[index].resident_mb())?;
        let time_left = fleet.take_least_time_left();
        let per_event = format!("CPU time of the leader per {event}");
        Ok(vec![
            Figure::new("duration", "s", seconds),
            Figure::new("CPU time of the leader", "s", leader_cpu),
            Figure::new(&per_event, "ms", 1e3 * leader_cpu / count as f64),
            Figure::new("CPU of the leader", "% core", 100.0 * leader_cpu / seconds),
            Figure::new("memory of the leader", "MB", fleet.hosts[leader].resident_mb()?),
            Figure::new("CPU of a learner", "% core", 100.0 * learner_cpu / seconds),
            Figure::new("memory of a learner", "MB", learner_memory),
            Figure::millis("least time left of a lease", time_left),
        ])
    }

    fn cpu_seconds_used(&self, fleet: &Fleet, index: usize) -> Result<f64> {
        // A host that has joined during the phase has no earlier counter.
        let host = &fleet.hosts[index];
        Ok(host.cpu_seconds()? - self.cpu_seconds.get(&host.name).unwrap_or(&0.0))
    }
}

fn mean_of_learners(fleet: &Fleet, value: impl Fn(usize) -> Result<f64>) -> Result<f64> {
    let learners = VOTERS..fleet.hosts.len();
    Ok(learners.clone().map(value).sum::<Result<f64>>()? / learners.len() as f64)
}
