//! Takes quorumd and etcd in turns through the parts that have a table of their own.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::dead_hosts::{self, BATCH, Takeovers, VICTIMS};
use crate::etcd::Etcd;
use crate::sidecars::Sidecars;
use crate::system::{System, Turn};
use crate::{counts, stalls};

/// Returns the table of round trips and fsyncs.
pub async fn counts(turns: Vec<Turn<'_>>, runs: u32) -> Result<String> {
    let mut systems = BTreeMap::new();
    for turn in &turns {
        eprintln!("{}", turn.system.name());
        let places = match turn.system {
            System::Etcd => counts::measure(turn, Etcd::start, runs).await,
            _ => counts::measure(turn, Sidecars::start, runs).await,
        };
        systems.insert(turn.system, places.context(turn.system.name())?);
    }
    Ok(counts::report(&systems))
}

/// Returns the table of stalled disks.
pub async fn stalls(mut turns: Vec<Turn<'_>>, runs: u32) -> Result<String> {
    let mut systems = BTreeMap::<_, Vec<_>>::new();
    for run in 1..=runs {
        for turn in &turns {
            eprintln!("run {run} of {runs}: {}", turn.system.name());
            let costs = match turn.system {
                System::Etcd => stalls::measure(turn, Etcd::start).await,
                _ => stalls::measure(turn, Sidecars::start).await,
            };
            systems.entry(turn.system).or_default().push(costs.context(turn.system.name())?);
        }
        turns.reverse();
    }
    Ok(stalls::report(&systems))
}

/// Returns the table of takeovers, after this number of deaths for each of its cells.
pub async fn dead_hosts(mut turns: Vec<Turn<'_>>, deaths: u32) -> Result<String> {
    let mut takeovers = Takeovers::new();
    let phases = Vec::from_iter((0..deaths).map(|death| f64::from(death) / f64::from(deaths)));
    for (victim, name) in VICTIMS {
        for phases in phases.chunks(BATCH) {
            for turn in &turns {
                eprintln!("{} hosts with {name}: {}", phases.len(), turn.system.name());
                let all = &mut takeovers;
                let result = match turn.system {
                    System::Etcd => {
                        dead_hosts::measure(turn, Etcd::start, victim, phases, all).await
                    }
                    _ => dead_hosts::measure(turn, Sidecars::start, victim, phases, all).await,
                };
                result.context(turn.system.name())?;
            }
            turns.reverse();
        }
    }
    Ok(dead_hosts::report(&takeovers))
}
