//! Measures a cluster of three daemons on this machine, with etcd, ZooKeeper, Redis and another
//! build of quorumd for comparison.
//!
//! `docs/reference/benchmarks.md` explains how to run it and what each row means. `cluster/rows.rs`
//! lists the rows, and `cluster/scenario.rs` and `cluster/footprint.rs` measure them.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

mod death;
mod etcd;
mod etcd_server;
mod footprint;
mod grpc;
mod http1;
mod jute;
mod limit;
mod machine;
mod messages;
mod names;
mod picture;
mod process;
mod quantity;
mod quorumd;
mod redis;
mod report;
mod results;
mod rows;
mod scenario;
mod servers;
mod service;
mod system;
mod zookeeper;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, value_parser};
use tokio::task::LocalSet;

use crate::results::Results;
use crate::rows::Row;
use crate::scenario::Window;
use crate::system::{System, Turn};

/// Marks the table and the picture after `--allow-busy`.
const BUSY_WARNING: &str = "Trial with --allow-busy: other work may have distorted these figures.";
/// Marks the picture if the hypervisor has disturbed one of its values.
const STEAL_WARNING: &str = "The hypervisor has disturbed some of these measurements.";

/// Measures a cluster of three daemons on this machine
#[derive(Parser)]
struct Arguments {
    /// Measures this etcd program too
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Measures ZooKeeper too. Debian's package has /usr/share/java/zookeeper.jar
    #[arg(long, value_name = "JAR")]
    zookeeper: Option<PathBuf>,
    /// Measures the locks of this redis-server program too
    #[arg(long, value_name = "PATH")]
    redis: Option<PathBuf>,
    /// Measures this other build of quorumd too. It must be optimized like the one just built, and
    /// needs timed locks for the rows about locks. It never gets `pid`
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// Measures this daemon instead of the one just built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_quorumd"))]
    quorumd: PathBuf,
    /// Measures the rows whose names contain this text, instead of the default rows. May be
    /// repeated. `footprint` selects the rows about memory and disk space
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Number of runs. The table shows the median, the lowest and the highest value
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each measurement in seconds. A shorter one may miss the saving of the state
    #[arg(long, value_name = "N", default_value_t = 4)]
    #[arg(value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of attempts at a measurement, if the hypervisor takes processor time away meanwhile
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    attempts: u32,
    /// Duration of the load that warms ZooKeeper up in each run
    #[arg(long, value_name = "SECONDS", default_value_t = 40)]
    warm_up: u64,
    /// Number of keys in the footprint rows
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    #[arg(value_parser = value_parser!(u32).range(100..))]
    keys: u32,
    /// Time without writes before the footprint is measured for the last time
    #[arg(long, value_name = "SECONDS", default_value_t = 90)]
    quiet_time: u64,
    /// Writes the results as a picture
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Directory for the files of the clusters, on the disk to be measured
    #[arg(long, value_name = "DIR", default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Starts even if the machine is busy, and marks the results as a trial
    #[arg(long)]
    allow_busy: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    if let [_, role, argument] = &std::env::args().collect::<Vec<_>>()[..] {
        match role.as_str() {
            death::HOLDER => return death::hold(argument),
            limit::LEADER => return limit::lead(Path::new(argument)),
            limit::FOLLOWER => return limit::follow(Path::new(argument)),
            _ => {}
        }
    }
    let arguments = Arguments::parse();
    let rows = arguments.rows()?;
    prepare(&arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let results = LocalSet::new().block_on(&runtime, async {
        tokio::select! {
            biased;
            // Dropping the measurement stops its servers and removes their files.
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            results = measure(&arguments, &rows) => results,
        }
    })?;
    publish(&arguments, &rows, &results)
}

/// Checks the programs and the machine, so that a mistyped path does not fail a long run midway.
fn prepare(arguments: &Arguments) -> Result<()> {
    for Turn { system, program, .. } in arguments.turns() {
        ensure!(program.is_file(), "{}: {} is not a file", system.name(), program.display());
    }
    if !arguments.allow_busy {
        machine::require_idle()?;
    }
    if let Some(file) = &arguments.svg {
        // An existing picture stays as it is until the results are complete.
        let opened = File::options().create(true).append(true).open(file);
        opened.with_context(|| format!("cannot write {}", file.display()))?;
    }
    // Each client needs an open file.
    process::raise_open_files_limit()?;
    Ok(fs::create_dir_all(&arguments.dir)?)
}

/// Measures the systems in turns.
async fn measure(arguments: &Arguments, rows: &[Row]) -> Result<Results> {
    let mut results = Results::default();
    let mut turns = arguments.turns();
    for run in 1..=arguments.runs {
        if rows.iter().any(|row| row.figure.has_limit()) {
            let Window { time, attempts } = arguments.window();
            let next =
                async || machine::sample(async { limit::measure(&arguments.dir, time) }).await;
            results.limits.push(machine::least_disturbed(attempts, next).await?);
        }
        for turn in &turns {
            let name = turn.system.name();
            eprintln!("run {run} of {}: {name}", arguments.runs);
            let outcome = turn.run(rows).await.with_context(|| format!("cannot measure {name}"))?;
            results.outcomes.entry(turn.system).or_default().push(outcome);
        }
        if run < arguments.runs {
            eprint!("after run {run}:\n{}", results.table(rows));
        }
        // A machine that slows down during a run must not always hurt the same system.
        turns.reverse();
    }
    Ok(results)
}

/// Prints the table and writes the picture.
fn publish(arguments: &Arguments, rows: &[Row], results: &Results) -> Result<()> {
    let warning = arguments.allow_busy.then_some(BUSY_WARNING);
    print!("{}", results.table(rows));
    let disturbances = results.disturbances(rows);
    if !disturbances.is_empty() {
        println!("\nDisturbed by the hypervisor:\n- {}", disturbances.join("\n- "));
    }
    if let Some(warning) = warning {
        println!("\n{warning}");
    }
    if let Some(file) = &arguments.svg {
        let drawn = rows.iter().filter(|row| row.drawn);
        let warning = warning.or(results.disturbances(drawn).first().map(|_| STEAL_WARNING));
        fs::write(file, picture::draw(rows, results, warning))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

impl Arguments {
    /// Returns the rows to measure.
    fn rows(&self) -> Result<Vec<Row>> {
        let mut rows = rows::comparison();
        if self.only.is_empty() {
            return Ok(rows);
        }
        rows.extend(rows::variants());
        rows.extend(rows::footprint(self.keys.try_into()?, Duration::from_secs(self.quiet_time)));
        for text in &self.only {
            if !rows.iter().any(|row| row.name.contains(text)) {
                let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
                bail!("no row contains {text:?}; the rows are:\n{}", names.join("\n"));
            }
        }
        rows.retain(|row| self.only.iter().any(|text| row.name.contains(text)));
        Ok(rows)
    }

    fn window(&self) -> Window {
        Window { time: Duration::from_secs(self.seconds), attempts: self.attempts }
    }

    /// Returns the turns of one run.
    fn turns(&self) -> Vec<Turn<'_>> {
        let programs = [
            (System::Etcd, self.etcd.as_ref()),
            (System::ZooKeeper, self.zookeeper.as_ref()),
            (System::Redis, self.redis.as_ref()),
            (System::Baseline, self.baseline.as_ref()),
            (System::Quorumd, Some(&self.quorumd)),
        ];
        let (window, warm_up) = (self.window(), Duration::from_secs(self.warm_up));
        let turns = programs.into_iter().filter_map(|(system, program)| {
            Some(Turn { system, program: program?, directory: &self.dir, window, warm_up })
        });
        turns.collect()
    }
}
