//! Measures how long a service is away when its host fails, and how long two hosts have its
//! address, with quorumd, keepalived, Pacemaker and Patroni.
//!
//! `docs/internals/benchmark-methods.md` explains the method. The script `failover/cluster` runs
//! the rounds of one cluster, and this program makes tables of the events that it prints.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

mod observer;
mod rounds;

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{io, thread};

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};

use crate::observer::Service;
use crate::rounds::{Round, Span};

/// The files in `failover/systems`.
const SYSTEMS: [&str; 5] = ["quorumd", "quorumd-leader", "keepalived", "pacemaker", "patroni"];
/// The functions in `failover/faults.sh`.
const FAULTS: [&str; 12] = [
    "power-cut",
    "pulled-cable",
    "cannot-send",
    "cannot-receive",
    "stopped-host",
    "hung-disk",
    "killed-daemon",
    "killed-supervisor",
    "killed-both",
    "hung-service",
    "storage-stall",
    "slow-leader",
];

/// Measures how an address moves when its host fails. Needs root
#[derive(Parser)]
struct Arguments {
    /// Systems to measure, side by side
    #[arg(long, value_delimiter = ',', value_parser = SYSTEMS, default_values = SYSTEMS)]
    systems: Vec<String>,
    /// Faults to measure, which take turns in each cluster
    #[arg(long, value_delimiter = ',', value_parser = FAULTS, default_values = FAULTS)]
    faults: Vec<String>,
    /// What the client uses. Patroni cannot run nginx, and is then left out
    #[arg(long, default_value = "responder")]
    service: Service,
    /// Number of rounds for each system and fault
    #[arg(long, value_name = "N", default_value_t = 4)]
    rounds: usize,
    /// Directory with quorumd and quorumctl [default: those that cargo has built]
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Directory for the events and the journals of each cluster
    #[arg(long, value_name = "DIR", default_value = "target/failover")]
    results: PathBuf,
    /// Waits for Enter when all clusters are ready, so that you can end other work first
    #[arg(long)]
    wait: bool,
    /// Measures nothing, and prints the tables of an earlier run with the same options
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
    Check,
    #[command(hide = true)]
    Observe { service: Service, address: Ipv4Addr, hosts: Vec<Ipv4Addr> },
}

impl Arguments {
    fn file(&self, system: &str, cluster: usize, ending: &str) -> PathBuf {
        self.results.join(format!("{system}.{}.{cluster}.{ending}", self.service.name()))
    }

    /// Shares the rounds of a system among its clusters, and returns the faults of each cluster.
    fn plan(&self, system: &str) -> Vec<Vec<&str>> {
        // Systems with longer rounds get more clusters, so that all finish at about the same time.
        // More clusters would keep two cores too busy.
        let clusters = match system {
            "patroni" => 3,
            "pacemaker" => 2,
            _ => 1,
        };
        let count = self.faults.len() * self.rounds;
        let faults: Vec<&str> = self.faults.iter().cycle().take(count).map(|f| &**f).collect();
        let shares = faults.chunks(count.div_ceil(clusters).max(1)).map(<[_]>::to_vec);
        let mut shares: Vec<_> = shares.collect();
        // Otherwise all clusters would reboot a host at the same moment.
        for (cluster, share) in shares.iter_mut().enumerate() {
            let offset = (cluster + system.len()) % share.len();
            share.rotate_left(offset);
        }
        shares
    }
}

fn main() -> Result<()> {
    let mut arguments = Arguments::parse();
    if arguments.service != Service::Responder {
        arguments.systems.retain(|system| system != "patroni");
    }

    match arguments.part {
        Some(Part::Answer { name }) => observer::answer(&name),
        Some(Part::Check) => observer::check(),
        Some(Part::Observe { service, address, hosts }) => {
            observer::observe(service, address, hosts)
        }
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
    let mut clusters = Vec::new();
    for system in &arguments.systems {
        println!("{}", fs::read_to_string(format!("benches/failover/systems/{system}.sh"))?);
        for (cluster, faults) in arguments.plan(system).iter().enumerate() {
            let log = arguments.file(system, cluster, "log");
            eprintln!("setting up {system}: see {}", log.display());
            clusters.push((start(arguments, system, cluster, faults)?, log));
        }
    }
    for (child, log) in &mut clusters {
        wait_until_ready(child, log)?;
    }
    if arguments.wait {
        eprintln!("all clusters are ready: press Enter to begin");
        io::stdin().read_line(&mut String::new())?;
    }
    eprintln!("measuring: see the events in {}", arguments.results.display());
    for (child, _) in &mut clusters {
        drop(child.stdin.take());
    }
    let mut failed = Vec::new();
    for (mut child, log) in clusters {
        if !child.wait()?.success() {
            failed.push(log);
        }
    }
    ensure!(failed.is_empty(), "some clusters did not finish: look for FAILED in {failed:?}");
    Ok(())
}

/// Starts a cluster, which begins its rounds when its standard input is closed. It removes itself
/// if this program ends first.
fn start(arguments: &Arguments, system: &str, cluster: usize, faults: &[&str]) -> Result<Child> {
    Command::new("setpriv")
        .args(["--pdeathsig=TERM", "unshare", "--mount", "benches/failover/cluster", system])
        .arg(arguments.service.name())
        .arg(std::env::current_exe()?)
        .args(faults)
        .stdin(Stdio::piped())
        .stdout(File::create(arguments.file(system, cluster, "events"))?)
        .stderr(File::create(arguments.file(system, cluster, "log"))?)
        .spawn()
        .context("cannot start setpriv")
}

/// Setting up a cluster takes much processor time, so no round may begin before all are ready.
fn wait_until_ready(child: &mut Child, log: &Path) -> Result<()> {
    while !fs::read_to_string(log.with_extension("events"))?.contains(" ready\n") {
        ensure!(child.try_wait()?.is_none(), "cannot set up a cluster: see {}", log.display());
        thread::sleep(Duration::from_millis(200));
    }
    Ok(())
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
    })?;
    println!("Percent of this machine's processor time in use during a round, median / worst:");
    table(arguments, |rounds| {
        let (median, worst) = median_and_worst(rounds.iter().map(|round| round.busy));
        format!("{median:.0} / {worst:.0}")
    })
}

fn table(arguments: &Arguments, cell: fn(&[Round]) -> String) -> Result<()> {
    println!("\n| fault | {} |", arguments.systems.join(" | "));
    println!("|---|{}", "--:|".repeat(arguments.systems.len()));
    for fault in &arguments.faults {
        let mut cells = Vec::new();
        for system in &arguments.systems {
            let mut rounds = read_rounds(arguments, system)?;
            rounds.retain(|round| round.fault == *fault);
            cells.push(if rounds.is_empty() { "no rounds".to_owned() } else { cell(&rounds) });
        }
        println!("| {} | {} |", fault.replace('-', " "), cells.join(" | "));
    }
    println!();
    Ok(())
}

fn read_rounds(arguments: &Arguments, system: &str) -> Result<Vec<Round>> {
    let mut rounds = Vec::new();
    for cluster in 0..arguments.plan(system).len() {
        let path = arguments.file(system, cluster, "events");
        let unreadable = || format!("cannot read {}", path.display());
        let events = fs::read_to_string(&path).with_context(unreadable)?;
        rounds.extend(rounds::read(&events).with_context(unreadable)?);
    }
    Ok(rounds)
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
