//! Assembles the process: start order, signals, systemd notifications, exit codes, and clusters for
//! developers.
//!
//! - `run` is `quorumd run`. The order of its steps is: configuration, logging, certificates, data
//!   directory, sockets, node. It checks everything that it can before it changes anything. A stop
//!   goes through the steps in reverse.
//! - A node with `voters` or `token_file` sets itself up at its start (`volume`, `learner`), from
//!   the file of `secret` or from a join token.
//! - `agent` is `quorumd agent`, which starts no node.
//! - `check` does the checks of a start, and starts nothing.
//! - `reload` reads the files of a running daemon again, and applies the settings that may change.
//! - `init` and `join` create the files of a node (`node_files`), and start nothing.
//! - `new_authority` replaces a lost CA key.
//! - `recover` works on the files of a stopped node, and starts nothing.
//! - `dev` starts several ordinary daemons, each as its own process. `dev_files` creates their
//!   files from a plan that is written only once. Such a daemon differs from others only in that it
//!   ends with its parent process (`parent`).

mod admission;
mod agent;
mod agent_token;
mod arguments;
mod check;
mod daemon_user;
mod descriptors;
mod dev;
mod dev_files;
mod exit;
mod init;
mod join;
mod learner;
mod new_authority;
mod node_files;
mod parent;
mod prompt;
mod recover;
mod reload;
mod run;
mod run_options;
mod secret;
mod services;
mod signals;
mod sockets;
mod volume;
mod watchdog;

#[cfg(test)]
mod dev_files_test;

pub use crate::node::Allocator;
pub use agent::{AgentOptions, agent};
pub use agent_token::{AgentTokenOptions, agent_token};
pub use arguments::parse_arguments;
pub use check::check;
pub use dev::{DevOptions, dev};
pub use exit::{ExitCode, version, write_manual};
pub use init::{InitOptions, init};
pub use join::{JoinOptions, join};
pub use new_authority::new_authority;
pub use recover::{RecoverOptions, recover};
pub use run::{run, run_with};
pub use run_options::RunOptions;
pub use secret::{SecretOptions, secret};
