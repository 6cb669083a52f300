//! The `quorumd` program: parses the command line. The code of its commands is in
//! `quorumd::server::daemon`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use quorumd::server::daemon;

/// Returns freed memory to the system, while the allocator of glibc keeps most of it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Cluster coordination as a sidecar: one daemon per host.
#[derive(Parser)]
#[command(name = "quorumd", version = quorumd::ctl::VERSION)]
enum Command {
    /// Run one node in the foreground
    Run {
        /// Configuration file
        #[arg(long, default_value = "/etc/quorumd/quorumd.yaml")]
        config: PathBuf,
        #[arg(long, hide = true)]
        exit_with_parent: Option<u32>,
    },
    /// Check a configuration file and print its mistakes, without starting a node
    Check {
        #[arg(long, default_value = "/etc/quorumd/quorumd.yaml")]
        config: PathBuf,
        /// Read certificates and keys as this user [default for root: the user of the daemon]
        #[arg(long)]
        user: Option<String>,
    },
    /// Create the first node of a new cluster, with a certificate authority of its own
    Init(daemon::InitOptions),
    /// Create a node on this host that joins a cluster with a token
    Join(daemon::JoinOptions),
    /// Create a certificate authority on this voter, after the key of the old one was lost
    NewAuthority {
        /// Configuration file
        #[arg(long, default_value = "/etc/quorumd/quorumd.yaml")]
        config: PathBuf,
    },
    /// Inspect a stopped node's data, or restart the cluster from it after a permanent loss of
    /// quorum
    Recover(daemon::RecoverOptions),
    /// Run a local cluster on loopback addresses, for trials and tests
    Dev(daemon::DevOptions),
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Manual { directory: PathBuf },
    /// Print the version
    Version,
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Run { config, exit_with_parent } => daemon::run(&config, exit_with_parent),
        Command::Check { config, user } => daemon::check(&config, user.as_deref()),
        Command::Dev(options) => daemon::dev(&options),
        Command::Init(options) => daemon::init(&options),
        Command::Join(options) => daemon::join(&options),
        Command::Manual { directory } => daemon::write_manual(Command::command(), &directory),
        Command::NewAuthority { config } => daemon::new_authority(&config),
        Command::Recover(options) => daemon::recover(&options),
        Command::Version => daemon::version(),
    }
    .into()
}
