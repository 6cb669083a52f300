//! Measures a cluster of daemons on this machine, with etcd, ZooKeeper, Redis and another
//! build of quorumd for comparison.
//!
//! `docs/reference/benchmarks.md` explains how to run it, and `docs/internals/benchmark-methods.md`
//! what each row means. `cluster/rows.rs` lists the rows, and `cluster/scenario.rs` and
//! `cluster/footprint.rs` measure them. `cluster/zones/` delays links and disks, and
//! `cluster/parts.rs` leads to the other tables.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

mod counts;
mod dead_hosts;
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
mod parts;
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
mod sidecars;
mod site;
mod stalls;
mod system;
mod zones;
mod zookeeper;

use std::cell::RefCell;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum, value_parser};
use tokio::task::LocalSet;

use crate::machine::Sample;
use crate::results::Results;
use crate::rows::Row;
use crate::scenario::Window;
use crate::site::{MEMBERS, Sites};
use crate::system::{System, Turn};
use crate::zones::Overshoot;
use crate::zones::delays::Delays;

/// Marks the table and the picture after `--allow-busy`.
const BUSY_WARNING: &str = "Trial with --allow-busy: other work may have distorted these figures.";
/// Marks the picture if the hypervisor has disturbed one of its values.
const STEAL_WARNING: &str = "The hypervisor has disturbed some of these measurements.";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Latencies, rates and costs on the loopback interface and the real disk
    Loopback,
    /// Latencies and rates with delayed links and fsyncs
    Zones,
    /// The round trips and serial fsyncs of each operation
    Counts,
    /// How long requests wait while disks stall
    Stalls,
    /// From the death of a host until a standby leads its election
    DeadHosts,
}

/// Measures a cluster of daemons on this machine
#[derive(Parser)]
struct Arguments {
    /// What is measured. All parts but the first need root, iproute2 and Linux 5.19
    #[arg(long, value_enum, default_value_t = Part::Loopback)]
    part: Part,
    /// Number of servers of each cluster, for the parts loopback and zones
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u8).range(3..=5))]
    voters: u8,
    /// Round trip between two zones, an even number
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 2)]
    #[arg(value_parser = value_parser!(u64).range(..=200))]
    round_trip: u64,
    /// Duration of an fsync in the zones
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u64).range(..=200))]
    fsync: u64,
    /// Number of hosts that the part `dead-hosts` kills for each figure
    #[arg(long, value_name = "N", default_value_t = 30)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    deaths: u32,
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
    /// Duration of each round of ZooKeeper's warm-up, which goes on until its rate stops rising
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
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
    let sites = arguments.sites()?;
    prepare(&arguments, &sites)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        tokio::select! {
            biased;
            // Dropping the measurement stops its servers and removes their files.
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            result = run(&arguments, &sites, &rows) => result,
        }
    })
}

/// Measures the chosen part, and prints its table.
async fn run(arguments: &Arguments, sites: &Sites, rows: &[Row]) -> Result<()> {
    let turns = arguments.turns(sites);
    match arguments.part {
        Part::Loopback | Part::Zones => {
            publish(arguments, rows, &measure(arguments, sites, rows).await?)?;
        }
        Part::Counts => print!("{}", parts::counts(turns, arguments.runs).await?),
        Part::Stalls => print!("{}", parts::stalls(turns, arguments.runs).await?),
        Part::DeadHosts => print!("{}", parts::dead_hosts(turns, arguments.deaths).await?),
    }
    // The counts have their own delays.
    if let Some(delays) = sites.median_delays().filter(|_| arguments.part != Part::Counts) {
        println!("\nThe hosts have measured {delays}.");
    }
    if arguments.allow_busy {
        println!("\n{BUSY_WARNING}");
    }
    Ok(())
}

/// Checks the programs and the machine, so that a mistyped path does not fail a long run midway.
fn prepare(arguments: &Arguments, sites: &Sites) -> Result<()> {
    for Turn { system, program, .. } in arguments.turns(sites) {
        ensure!(program.is_file(), "{}: {} is not a file", system.name(), program.display());
        let is_in_all_parts = matches!(system, System::Etcd | System::Quorumd);
        ensure!(
            arguments.has_rows() || is_in_all_parts,
            "this part cannot measure {}",
            system.name()
        );
    }
    if sites.delays.is_some() {
        zones::isolate()?;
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
    process::raise_open_files_limit()
}

/// Measures the systems in turns.
async fn measure(arguments: &Arguments, sites: &Sites, rows: &[Row]) -> Result<Results> {
    let mut results = Results::default();
    let mut turns = arguments.turns(sites);
    for run in 1..=arguments.runs {
        if sites.delays.is_none() && rows.iter().any(|row| row.figure.has_limit()) {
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
        // In zones, the least that a replicated write needs is one round trip and one fsync.
        results.limits.extend(sites.median_delays().map(|delays| Sample {
            value: (delays.round_trip + delays.fsync).as_secs_f64() * 1e3,
            steal: 0.0,
        }));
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
    if let Some(file) = &arguments.svg {
        let drawn = rows.iter().filter(|row| row.drawn);
        let warning = warning.or(results.disturbances(drawn).first().map(|_| STEAL_WARNING));
        fs::write(file, picture::draw(rows, results, warning))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

impl Arguments {
    fn has_rows(&self) -> bool {
        matches!(self.part, Part::Loopback | Part::Zones)
    }

    /// Returns the rows to measure.
    fn rows(&self) -> Result<Vec<Row>> {
        let uses_rows = !self.only.is_empty() || self.svg.is_some();
        ensure!(self.has_rows() || !uses_rows, "--only and --svg need the part loopback or zones");
        let mut rows = if self.part == Part::Zones { rows::zones() } else { rows::comparison() };
        if self.only.is_empty() {
            return Ok(rows);
        }
        rows.extend(rows::hand_overs());
        if self.part == Part::Loopback {
            rows.extend(rows::variants());
            let quiet_time = Duration::from_secs(self.quiet_time);
            rows.extend(rows::footprint(self.keys.try_into()?, quiet_time));
        }
        for text in &self.only {
            if !rows.iter().any(|row| row.name.contains(text)) {
                let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
                bail!("no row contains {text:?}; the rows are:\n{}", names.join("\n"));
            }
        }
        rows.retain(|row| self.only.iter().any(|text| row.name.contains(text)));
        Ok(rows)
    }

    fn sites(&self) -> Result<Sites> {
        let round_trip = self.round_trip;
        ensure!(
            round_trip.is_multiple_of(2),
            "--round-trip {round_trip} is odd, but each direction takes whole milliseconds"
        );
        let members = usize::from(self.voters);
        ensure!(self.has_rows() || members == MEMBERS, "--voters needs the part loopback or zones");
        fs::create_dir_all(&self.dir)?;
        Ok(Sites {
            members,
            directory: std::path::absolute(&self.dir)?,
            delays: (self.part != Part::Loopback).then_some(Delays::millis(round_trip, self.fsync)),
            overshoot: if self.allow_busy { Overshoot::IsTolerated } else { Overshoot::Fails },
            measured: RefCell::default(),
        })
    }

    fn window(&self) -> Window {
        Window { time: Duration::from_secs(self.seconds), attempts: self.attempts }
    }

    /// Returns the turns of one run.
    fn turns<'a>(&'a self, sites: &'a Sites) -> Vec<Turn<'a>> {
        let programs = [
            (System::Etcd, self.etcd.as_ref()),
            (System::ZooKeeper, self.zookeeper.as_ref()),
            (System::Redis, self.redis.as_ref()),
            (System::Baseline, self.baseline.as_ref()),
            (System::Quorumd, Some(&self.quorumd)),
        ];
        let (window, warm_up) = (self.window(), Duration::from_secs(self.warm_up));
        let turns = programs.into_iter().filter_map(|(system, program)| {
            Some(Turn { system, program: program?, sites, window, warm_up })
        });
        turns.collect()
    }
}
