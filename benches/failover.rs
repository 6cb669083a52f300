//! Measures how long a service is away when its host fails, and how long two hosts have its
//! address, with quorumd, keepalived and Patroni.
//!
//! `docs/benchmarks.md` explains the method. The script `failover/cluster` runs the rounds of one
//! system and one fault, and this program makes tables of the events that it prints.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

#[path = "failover/observer.rs"]
mod observer;
#[path = "failover/rounds.rs"]
mod rounds;

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};

use crate::rounds::{Round, Span};

/// The files in `failover/systems`.
const SYSTEMS: [&str; 4] = ["quorumd", "quorumd-leader", "keepalived", "patroni"];
/// The functions in `failover/faults.sh`.
const FAULTS: [&str; 7] = [
    "power-cut",
    "pulled-cable",
    "cannot-send",
    "cannot-receive",
    "stopped-host",
    "hung-disk",
    "killed-daemon",
];

/// Measures how an address moves when its host fails. Needs root
#[derive(Parser)]
struct Arguments {
    /// Systems to measure, one after the other
    #[arg(long, value_delimiter = ',', value_parser = SYSTEMS, default_values = SYSTEMS)]
    systems: Vec<String>,
    /// Faults to measure, side by side in a cluster each
    #[arg(long, value_delimiter = ',', value_parser = FAULTS, default_values = FAULTS)]
    faults: Vec<String>,
    /// Number of rounds for each system and fault
    #[arg(long, value_name = "N", default_value_t = 30)]
    rounds: usize,
    /// Directory with quorumd and quorumctl [default: those that cargo has built]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Directory for the events and the journals of each cluster
    #[arg(long, value_name = "DIR", default_value = "target/failover")]
    results: PathBuf,
    /// Measures nothing, and prints the tables of earlier runs
    #[arg(long)]
    report: bool,
    /// Cargo passes this option to each benchmark
    #[arg(long, hide = true)]
    bench: bool,
    #[command(subcommand)]
    part: Option<Part>,
}

/// What `failover/cluster` starts this program for.
#[derive(Subcommand)]
enum Part {
    #[command(hide = true)]
    Answer { name: String },
    #[command(hide = true)]
    Observe { address: Ipv4Addr, hosts: Vec<Ipv4Addr> },
}

impl Arguments {
    fn file(&self, system: &str, fault: &str, ending: &str) -> PathBuf {
        self.results.join(format!("{system}.{fault}.{ending}"))
    }
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match arguments.part {
        Some(Part::Answer { name }) => observer::answer(&name),
        Some(Part::Observe { address, hosts }) => observer::observe(address, hosts),
        // `cargo test --all-targets` runs benchmarks too, and should boot no machines.
        None if !arguments.bench => Ok(()),
        None if arguments.report => report(&arguments),
        None => measure(&arguments).and_then(|()| report(&arguments)),
    }
}

fn measure(arguments: &Arguments) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "only root can boot the machines");
    fs::create_dir_all(&arguments.results)?;
    if arguments.systems.iter().any(|system| system.starts_with("quorumd")) {
        let built = Path::new(env!("CARGO_BIN_EXE_quorumd")).parent();
        let programs = arguments.programs.as_deref().or(built).context("no programs")?;
        let status =
            Command::new("packaging/build-deb").arg("--programs").arg(programs).status()?;
        ensure!(status.success(), "cannot pack the programs in {}", programs.display());
    }
    let mut failed = Vec::new();
    for system in &arguments.systems {
        println!("{}", fs::read_to_string(format!("benches/failover/systems/{system}.sh"))?);
        eprintln!("measuring {system}: see {}", arguments.file(system, "*", "events").display());
        let clusters = arguments.faults.iter().map(|fault| start(arguments, system, fault));
        let clusters = clusters.collect::<Result<Vec<_>>>()?;
        for (fault, mut cluster) in arguments.faults.iter().zip(clusters) {
            if !cluster.wait()?.success() {
                failed.push(arguments.file(system, fault, "log"));
            }
        }
    }
    ensure!(failed.is_empty(), "some clusters did not finish: look for FAILED in {failed:?}");
    Ok(())
}

/// Starts a cluster, which removes itself if this program ends first.
fn start(arguments: &Arguments, system: &str, fault: &str) -> Result<Child> {
    Command::new("setpriv")
        .args(["--pdeathsig=TERM", "unshare", "--mount", "benches/failover/cluster"])
        .args([system, fault, &arguments.rounds.to_string()])
        .arg(std::env::current_exe()?)
        .stdin(Stdio::null())
        .stdout(File::create(arguments.file(system, fault, "events"))?)
        .stderr(File::create(arguments.file(system, fault, "log"))?)
        .spawn()
        .context("cannot start setpriv")
}

fn report(arguments: &Arguments) -> Result<()> {
    println!("Seconds without the service, median / worst:");
    table(arguments, |rounds| {
        let outages: Vec<Span> = rounds.iter().map(|round| round.outage).collect();
        summary(&outages, |seconds| format!("{seconds:.2}"))
    })?;
    println!("Milliseconds with the address on two hosts, median / worst:");
    table(arguments, |rounds| {
        let overlaps: Vec<Span> = rounds.iter().map(|round| round.overlap).collect();
        // Rounded up, so that 0 means never.
        summary(&overlaps, |seconds| (seconds * 1e3).ceil().to_string())
    })?;
    println!("Rounds, and the load average of this machine, median / worst:");
    table(arguments, |rounds| {
        let (median, worst) = median_and_worst(rounds.iter().map(|round| round.load));
        format!("{} at {median:.1} / {worst:.1}", rounds.len())
    })
}

fn table(arguments: &Arguments, cell: fn(&[Round]) -> String) -> Result<()> {
    println!("\n| fault | {} |", arguments.systems.join(" | "));
    println!("|---|{}", "--:|".repeat(arguments.systems.len()));
    for fault in &arguments.faults {
        let mut cells = Vec::new();
        for system in &arguments.systems {
            let path = arguments.file(system, fault, "events");
            let unreadable = || format!("cannot read {}", path.display());
            let events = fs::read_to_string(&path).with_context(unreadable)?;
            let rounds = rounds::read(&events).with_context(unreadable)?;
            cells.push(if rounds.is_empty() { "no rounds".to_owned() } else { cell(&rounds) });
        }
        println!("| {} | {} |", fault.replace('-', " "), cells.join(" | "));
    }
    println!();
    Ok(())
}

/// A span that only the repair has ended counts as longer than all others, and has no number.
fn summary(spans: &[Span], number: fn(f64) -> String) -> String {
    let length = |span: &Span| if span.until_repair { f64::INFINITY } else { span.seconds };
    let (median, worst) = median_and_worst(spans.iter().map(length));
    match spans.iter().filter(|span| span.until_repair).count() {
        0 => format!("{} / {}", number(median), number(worst)),
        count if median.is_finite() => format!("{} / until repair ({count}×)", number(median)),
        count => format!("until repair ({count}×)"),
    }
}

fn median_and_worst(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    (values[last / 2].midpoint(values[last.div_ceil(2)]), values[last])
}
