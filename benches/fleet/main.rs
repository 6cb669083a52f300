//! Runs hundreds of real daemons on this machine, and shows how their cost grows with their number.
//!
//! ```sh
//! cargo bench --bench fleet -- --hosts 30 --hosts 300
//! cargo bench --bench fleet -- --hosts 300 --phase churn
//! ```
//!
//! Every host holds a lock under a lease of 3 s, and the run fails if a host loses its lease.
//! `fleet/phases.rs` lists what happens meanwhile.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the lints are for the pure folders; this program measures time and runs processes"
)]

mod api;
mod churn;
mod figures;
mod holder;
mod host;
mod hosts;
mod meter;
mod phases;
mod watchers;

#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/http1.rs"]
mod http1;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/process.rs"]
mod process;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/report.rs"]
mod report;

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum, value_parser};
use tokio::task::LocalSet;

use crate::figures::Column;
use crate::holder::Bind;
use crate::hosts::{Fleet, Learners};
use crate::phases::Phase;

/// Runs a cluster of three voters and many learners on this machine
#[derive(Parser)]
struct Arguments {
    /// Number of hosts, including the three voters. Repeat it to compare sizes
    // One token admits up to 500 permanent learners.
    #[arg(long, value_name = "N", default_values_t = [30, 300])]
    #[arg(value_parser = value_parser!(u16).range(4..=503))]
    hosts: Vec<u16>,
    /// What happens after the hosts have joined. Repeat it for several phases
    #[arg(long, value_enum, default_values_t = Phase::value_variants().to_vec())]
    phase: Vec<Phase>,
    /// How the learners join and leave
    #[arg(long, value_enum, default_value_t = Learners::Ephemeral)]
    learners: Learners,
    /// What keeps the leases alive
    #[arg(long, value_enum, default_value_t = Bind::Process)]
    bind: Bind,
    /// Measures this daemon instead of the one just built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_quorumd"))]
    quorumd: PathBuf,
    /// Directory for the files of the hosts
    #[arg(long, value_name = "DIR", default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    // Each holder and each watcher needs an open file.
    process::raise_open_files_limit()?;
    fs::create_dir_all(&arguments.dir)?;
    // Holders and watchers run on the worker thread, so starting a process does not delay them.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut columns = Vec::new();
    let result = arguments.hosts.iter().try_for_each(|&size| {
        let mut column = Column::new(size.into());
        let result = LocalSet::new().block_on(&runtime, run(&arguments, &mut column));
        columns.push(column);
        result
    });
    // The figures up to a failure help to explain it.
    print!("{}", figures::table(&columns));
    result
}

/// Fills the column of one size. Keeps the files of the hosts if the run fails.
async fn run(arguments: &Arguments, column: &mut Column) -> Result<()> {
    let directory = tempfile::Builder::new().prefix("fleet-").tempdir_in(&arguments.dir)?.keep();
    let run = async {
        let mut fleet =
            Fleet::new(&arguments.quorumd, &directory, arguments.bind, arguments.learners);
        phases::run(&arguments.phase, &mut fleet, column).await?;
        let losses = fleet.losses().await?;
        ensure!(losses.is_empty(), "locks lost: {}\n{}", losses.len(), losses.join("\n"));
        Ok(())
    };
    run.await.with_context(|| format!("the run failed; see {}/*/log", directory.display()))?;
    Ok(fs::remove_dir_all(&directory)?)
}
