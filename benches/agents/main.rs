//! Measures one agent, and then thousands of them, with three voters on this machine.
//!
//! ```sh
//! cargo bench --bench agents -- --agents 5000 --etcd /usr/bin/etcd
//! ```
//!
//! `agents/single.rs`, `agents/death.rs` and `agents/crowd.rs` say what is measured.

mod callers;
mod crowd;
mod death;
mod etcd;
mod shard;
mod single;
mod voters;

#[path = "../fleet/api.rs"]
mod api;
#[path = "../cluster/etcd_server.rs"]
mod etcd_server;
#[path = "../fleet/figures.rs"]
mod figures;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/grpc.rs"]
mod grpc;
#[allow(dead_code, reason = "shared with the fleet benchmark")]
#[path = "../fleet/host.rs"]
mod host;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/http1.rs"]
mod http1;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/messages.rs"]
mod messages;
#[allow(dead_code, reason = "shared with the cluster benchmark")]
#[path = "../cluster/process.rs"]
mod process;
#[path = "../cluster/report.rs"]
mod report;
#[path = "../cluster/servers.rs"]
mod servers;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum, value_parser};
use quorumd::server::daemon::Allocator;
use tokio::task::LocalSet;

use crate::figures::Column;
use crate::voters::Voters;

/// The agents in this program allocate as they do in `quorumd`.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// The start and the memory of one agent
    Idle,
    /// A lock and its release, with one client
    Lock,
    /// Locks and releases per second, with 1 and 32 clients
    Rate,
    /// From the SIGKILL of a holder until a waiter has the lock, also after a sidecar's restart
    Death,
    /// Many agents: changes, the death of a member, and a restart of all agents
    Crowd,
}

/// Runs three voters and many agents on this machine
#[derive(Parser)]
struct Arguments {
    /// Number of agents. All follow a prefix, and a fifth of them campaign, two in each election
    #[arg(long, value_name = "N", default_value_t = 5_000)]
    #[arg(value_parser = value_parser!(u16).range(10..=20_000))]
    agents: u16,
    /// What is measured. Repeat it for several parts
    #[arg(long, value_enum, default_values_t = Part::value_variants().to_vec())]
    part: Vec<Part>,
    /// Number of holders that the part `death` kills for each figure
    #[arg(long, value_name = "N", default_value_t = 30)]
    #[arg(value_parser = value_parser!(u16).range(1..=200))]
    rounds: u16,
    /// Runs the voters and the single agent with this daemon instead of the one just built
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_quorumd"))]
    quorumd: PathBuf,
    /// Measures the lock of this etcd program too, with TLS
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Directory for the files of the voters and agents
    #[arg(long, value_name = "DIR", default_value = env!("CARGO_TARGET_TMPDIR"))]
    dir: PathBuf,
    /// Only serves this share of the agents
    #[arg(long, hide = true)]
    shard: Option<usize>,
    /// Only holds a lock through this socket
    #[arg(long, hide = true)]
    hold: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    process::raise_open_files_limit()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if let Some(socket) = &arguments.hold {
        return runtime.block_on(death::hold(socket));
    }
    if let Some(shard) = arguments.shard {
        let serving = shard::serve(&arguments.dir, arguments.agents.into(), shard);
        return runtime.block_on(serving);
    }

    fs::create_dir_all(&arguments.dir)?;
    let mut column = Column::new(arguments.agents.into());
    let result = arguments.part.iter().try_for_each(|&part| {
        let directory =
            tempfile::Builder::new().prefix("agents-").tempdir_in(&arguments.dir)?.keep();
        LocalSet::new()
            .block_on(&runtime, run(&arguments, part, &directory, &mut column))
            .with_context(|| format!("the run failed; see the logs in {}", directory.display()))?;
        Ok(fs::remove_dir_all(&directory)?)
    });
    // The figures up to a failure help to explain it.
    print!("{}", figures::table(&[column]));
    result
}

/// Each part has new voters, so that memory which an earlier part has freed hides no growth.
async fn run(given: &Arguments, part: Part, directory: &Path, column: &mut Column) -> Result<()> {
    let mut voters = Voters::start(&given.quorumd, directory, given.agents.into()).await?;
    match part {
        Part::Idle => column.add("one agent", single::idle(&voters).await?),
        Part::Lock => {
            column.add("lock and release", single::lock(&voters, given.etcd.as_deref()).await?);
        }
        Part::Rate => column.add("locks and releases", single::rates(&voters).await?),
        Part::Death => {
            column.add("holder killed", death::measure(&mut voters, given.rounds).await?)
        }
        Part::Crowd => crowd::run(&mut voters, given.agents.into(), column).await?,
    }
    Ok(())
}

/// Returns the median and the greatest of some times.
fn median_and_worst(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort_unstable();
    (times[times.len() / 2], times[times.len() - 1])
}
