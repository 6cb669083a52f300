//! The `quorumd` program: parses the command line. The code of its commands is in
//! `quorumd_server::daemon`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use quorumd_server::daemon;

#[global_allocator]
static ALLOCATOR: daemon::Allocator = daemon::Allocator;

/// The loader calls this before mimalloc's constructor, which already touches the heap.
// SAFETY: the function makes one system call, and needs neither the heap nor Rust's runtime.
#[used]
#[unsafe(link_section = ".init_array.00100")]
static BEFORE_ALLOCATOR: extern "C" fn() = disable_huge_pages;

/// Where transparent huge pages are always on, as in Debian, they double an idle daemon's memory.
extern "C" fn disable_huge_pages() {
    // A refusal costs only memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// A sidecar for leader election, distributed locks, live configuration and high availability.
#[derive(Parser)]
#[command(name = "quorumd", version = quorumd_base::VERSION)]
#[command(after_help = daemon::DevOptions::examples())]
enum Command {
    /// Run one node in the foreground
    Run(daemon::RunOptions),
    /// Run a sidecar that is no member, and has only the rights of its token
    Agent(daemon::AgentOptions),
    /// Create the secret with which voters form a cluster
    Secret(daemon::SecretOptions),
    /// Create the token of an agent, and print the key for its rule
    AgentToken(daemon::AgentTokenOptions),
    /// Validate a configuration file and print its errors, without starting a node
    Check {
        /// Configuration file
        #[arg(long, default_value = "/etc/quorumd/quorumd.yaml")]
        config: PathBuf,
        /// Read certificates and keys as this user [default for root: the daemon's user]
        #[arg(long)]
        user: Option<String>,
    },
    /// Bootstrap a new cluster: create its first node and its certificate authority (CA)
    Init(daemon::InitOptions),
    /// Set up a node on this host and join it to a cluster with a join token
    Join(daemon::JoinOptions),
    /// Create a new certificate authority (CA) on this voter, after the old CA key was lost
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
    /// Write the man pages to a directory
    #[command(hide = true)]
    Manual { directory: PathBuf },
    /// Print the version
    Version,
}

fn main() -> ExitCode {
    #[cfg(any(feature = "faults", feature = "mutants"))]
    quorumd_base::mutation::switch_on_for_process(std::env::var("QUORUMD_MUTATION").ok());

    let command = match daemon::parse_arguments() {
        Ok(command) => command,
        Err(code) => return code.into(),
    };
    match command {
        Command::Run(options) => daemon::run(&options),
        Command::Agent(options) => daemon::agent(&options),
        Command::Secret(options) => daemon::secret(&options),
        Command::AgentToken(options) => daemon::agent_token(&options),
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
