//! Assembles the process: start order, signals, systemd notifications, exit codes, and clusters for
//! developers.
//!
//! - Start at `run`, which is `quorumd run`. The order of its steps is: configuration, logging,
//!   certificates, data directory, sockets, node. It checks everything that it can before it
//!   changes anything. A stop goes through the steps in reverse.
//! - A node with `voters` or `token_file` sets itself up at its start (`volume`, `learner`), from
//!   the file of `secret` or from a join token.
//! - `agent` is `quorumd agent`, which starts no node.
//! - `check` does the checks of a start, and starts nothing.
//! - `reload` reads the files of a running daemon again, and applies the settings that may change.
//! - `init` and `join` create the files of a node (`node_files`), and start nothing.
//! - `new_authority` replaces a lost CA key.
//! - `recover` works on the files of a stopped node, and starts nothing.
//! - `dev` starts several ordinary daemons, each as its own process. `dev_files` creates their
//!   files from a plan that is written only once, and `dev_agent` those of their agent. Each of
//!   these processes ends with its parent (`parent`).

mod agent;
mod agent_token;
mod dev;
mod files;
mod init;
mod join;
mod learner;
mod new_authority;
mod process;
mod recover;
mod reload;
mod run;
mod secret;
mod services;

pub use crate::node::Allocator;
pub use agent::{AgentOptions, agent};
pub use agent_token::{AgentTokenOptions, agent_token};
pub use dev::{DevOptions, dev};
pub use files::check::check;
pub use files::run_options::RunOptions;
pub use init::{InitOptions, init};
pub use join::{JoinOptions, join};
pub use new_authority::new_authority;
pub use process::arguments::parse_arguments;
pub use process::exit::{ExitCode, version, write_manual};
pub use recover::{RecoverOptions, recover};
pub use run::run;
pub use secret::{SecretOptions, secret};
