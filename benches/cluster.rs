//! Measures a cluster of three daemons on this machine, with etcd for comparison, or the cost of
//! learners.
//!
//! `docs/benchmarks.md` explains how to run it and what each row means. `cluster/rows.rs` lists the
//! rows, and `cluster/scenario.rs` measures them.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

#[path = "cluster/etcd.rs"]
mod etcd;
#[path = "cluster/grpc.rs"]
mod grpc;
#[path = "cluster/http1.rs"]
mod http1;
#[path = "cluster/limit.rs"]
mod limit;
#[path = "cluster/messages.rs"]
mod messages;
#[path = "cluster/picture.rs"]
mod picture;
#[path = "cluster/process.rs"]
mod process;
#[path = "cluster/quorumd.rs"]
mod quorumd;
#[path = "cluster/report.rs"]
mod report;
#[path = "cluster/rows.rs"]
mod rows;
#[path = "cluster/scenario.rs"]
mod scenario;
#[path = "cluster/service.rs"]
mod service;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Parser;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::LocalSet;

use crate::etcd::{Etcd, EtcdPorts};
use crate::picture::Bars;
use crate::quorumd::Quorumd;
use crate::report::{number, table};
use crate::rows::{Quantity, Row};
use crate::scenario::Scenario;
use crate::service::Cluster;

/// Measures a cluster of three daemons on this machine
#[derive(Parser)]
struct Arguments {
    /// Measures this etcd program too
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Measures the cost of this number of learners instead
    #[arg(long, value_name = "N", conflicts_with = "etcd")]
    learners: Option<usize>,
    /// Measures only the rows whose names contain this text. May be repeated
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    only: Vec<String>,
    /// Number of runs. The table shows the medians
    #[arg(long, value_name = "N", default_value_t = 3)]
    runs: usize,
    /// Duration of each measurement in seconds. A shorter one may miss the saving of the state
    #[arg(long, value_name = "N", default_value_t = 4)]
    seconds: u64,
    /// Writes the results as a picture
    #[arg(long, value_name = "FILE", requires = "etcd")]
    svg: Option<PathBuf>,
    /// Measures this daemon instead of the one just built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_quorumd"))]
    quorumd: PathBuf,
    /// Directory for the files of the clusters, on the disk to be measured
    #[arg(long, value_name = "DIR", default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    if let [_, role, directory] = &std::env::args().collect::<Vec<_>>()[..] {
        match role.as_str() {
            limit::LEADER => return limit::lead(Path::new(directory)),
            limit::FOLLOWER => return limit::follow(Path::new(directory)),
            _ => {}
        }
    }
    let arguments = Arguments::parse();
    // Each client needs an open file.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    std::fs::create_dir_all(&arguments.dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        match arguments.learners {
            None => compare(&arguments).await,
            Some(learners) => grow(&arguments, learners).await,
        }
    })
}

/// Compares quorumd with etcd and with the physical limit.
async fn compare(arguments: &Arguments) -> Result<()> {
    let rows = selected(&[rows::COMPARISON, rows::ETCD_CLIENTS].concat(), arguments)?;
    let speaks_etcd = |row: &&Row| rows::ETCD_CLIENTS.iter().any(|other| other.name == row.name);
    let (ported, local): (Vec<Row>, Vec<Row>) = rows.iter().partition(speaks_etcd);
    let (mut limits, mut theirs, mut ours) = (Vec::new(), Vec::new(), Vec::new());
    for run in 1..=arguments.runs {
        if rows.iter().any(|row| row.quantity == Quantity::WriteP50) {
            limits.push(vec![limit::measure(&arguments.dir, time(arguments))?]);
        }
        if let Some(etcd) = &arguments.etcd {
            eprintln!("run {run} of {}: etcd", arguments.runs);
            theirs.push(measure(&rows, arguments, |directory| Etcd::start(etcd, directory)).await?);
        }
        eprintln!("run {run} of {}: quorumd", arguments.runs);
        let start = |directory: &Path| Quorumd::start(&arguments.quorumd, directory, 0);
        let mut values = measure(&local, arguments, start).await?;
        let start = |directory: &Path| start(directory).map(EtcdPorts);
        values.extend(measure(&ported, arguments, start).await?);
        ours.push(values);
    }
    let limit = median(&limits, 0);
    let mut lines = Vec::new();
    let mut bars = (Vec::new(), Vec::new());
    for (index, row) in rows.iter().enumerate() {
        let limit = if row.quantity == Quantity::WriteP50 { limit } else { f64::NAN };
        let (etcd, quorumd) = (median(&theirs, index), median(&ours, index));
        let values = [limit, etcd, quorumd, quorumd / limit, quorumd / etcd];
        lines.push(line(row, &values));
        if row.drawn {
            let group = if row.quantity == Quantity::Rate { &mut bars.0 } else { &mut bars.1 };
            group.push(Bars { name: row.name, unit: row.quantity.unit(), etcd, quorumd, limit });
        }
    }
    let headers = ["", "unit", "limit", "etcd", "quorumd", "× limit", "× etcd"];
    print!("{}", table(&headers.map(str::to_owned), &lines));
    if let Some(file) = &arguments.svg {
        std::fs::write(file, picture::draw([&bars.0, &bars.1]))
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

/// Compares a cluster of three voters with one that also has learners.
async fn grow(arguments: &Arguments, learners: usize) -> Result<()> {
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for run in 1..=arguments.runs {
        for (learners, results) in [(0, &mut without), (learners, &mut with)] {
            eprintln!("run {run} of {}: {learners} learners", arguments.runs);
            let start = |directory: &Path| Quorumd::start(&arguments.quorumd, directory, learners);
            let rows = selected(&rows::growth(learners), arguments)?;
            results.push(measure(&rows, arguments, start).await?);
        }
    }
    let rows = selected(&rows::growth(learners), arguments)?;
    let lines = rows.iter().enumerate().map(|(index, row)| {
        let (before, after) = (median(&without, index), median(&with, index));
        line(row, &[before, after, after / before, (after - before) / learners as f64])
    });
    let headers = ["", "unit", "without", "with", "ratio", "each learner"];
    print!("{}", table(&headers.map(str::to_owned), &lines.collect::<Vec<_>>()));
    Ok(())
}

fn selected(rows: &[Row], arguments: &Arguments) -> Result<Vec<Row>> {
    let wanted = |row: &&Row| arguments.only.iter().any(|text| row.name.contains(text));
    let selected: Vec<Row> = rows.iter().filter(wanted).copied().collect();
    if selected.is_empty() {
        let names: Vec<_> = rows.iter().map(|row| row.name).collect();
        bail!("no row contains any of {:?}; the rows are:\n{}", arguments.only, names.join("\n"));
    }
    Ok(selected)
}

fn time(arguments: &Arguments) -> Duration {
    Duration::from_secs(arguments.seconds)
}

/// Returns the value of each row, from one run. The store is filled in a cluster of its own.
async fn measure<C: Cluster>(
    rows: &[Row],
    arguments: &Arguments,
    start: impl Fn(&Path) -> Result<C>,
) -> Result<Vec<f64>> {
    let fills = |row: &Row| row.scenario == Scenario::FullStore;
    let mut values = Vec::new();
    for rows in rows.chunk_by(|before, row| fills(before) == fills(row)) {
        let directory = tempfile::Builder::new().prefix("bench-").tempdir_in(&arguments.dir)?;
        let mut cluster = start(directory.path())?;
        scenario::wait_until_ready(&cluster).await?;
        for rows in rows.chunk_by(|before, row| before.scenario == row.scenario) {
            eprintln!("  {}", rows[0].name);
            let scenario = rows[0].scenario;
            let measured = scenario.run(&mut cluster, directory.path(), time(arguments)).await?;
            values.extend(rows.iter().map(|row| row.quantity.of(&measured)));
        }
    }
    Ok(values)
}

/// Returns the median of one row over all runs, or NaN if there were no runs.
fn median(runs: &[Vec<f64>], row: usize) -> f64 {
    let mut values: Vec<f64> = runs.iter().map(|values| values[row]).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

fn line(row: &Row, values: &[f64]) -> Vec<String> {
    let mut cells = vec![row.name.to_owned(), row.quantity.unit().to_owned()];
    cells.extend(values.iter().map(|value| number(*value)));
    cells
}
