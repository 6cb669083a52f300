//! The command line of `quorumd run`, which names a configuration file or stands in for one.
//!
//! Options and their variables become a file in the data directory. So the same code checks both,
//! and `quorumd recover` or `check` needs none of the options.

use std::env;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;

use super::node_files::quoted;
use crate::config::{self, Config, ConfigError, DATA_DIR};

/// The configuration of the packaged unit.
pub(crate) const CONFIG: &str = "/etc/quorumd/quorumd.yaml";
/// The name of the file that stands for the options.
pub(crate) const GENERATED: &str = "command-line.yaml";

/// The command line options of `quorumd run`.
#[derive(Args, Debug, Default)]
#[command(after_help = "\
Examples:
  quorumd run --voters q1,q2,q3 --secret-file cluster.secret
  quorumd run --token-file join.token
  quorumd run --config quorumd.yaml")]
pub struct RunOptions {
    /// Configuration file [default: /etc/quorumd/quorumd.yaml]
    #[arg(long, conflicts_with = "Declaration")]
    pub(crate) config: Option<PathBuf>,
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: Option<u32>,
    #[command(flatten, next_help_heading = "Without a configuration file")]
    pub(crate) declaration: Declaration,
}

// clap does not read the variables, because they must not affect a node with a configuration file.
#[derive(Args, Debug, Default, PartialEq)]
pub(crate) struct Declaration {
    /// All voters, separated by commas: NAME, reached at NAME:7400, or NAME=HOST:PORT (or set
    /// QUORUMD_VOTERS)
    #[arg(long, value_name = "LIST")]
    voters: Option<String>,
    /// For a voter: the file from `quorumd secret` (or set QUORUMD_SECRET_FILE)
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// For a voter: whether empty voters form a cluster without `quorumctl bootstrap`. "auto" is
    /// for throw-away clusters. With "restore", they form one that waits for a backup (or set
    /// QUORUMD_BOOTSTRAP) [default: never]
    #[arg(long, value_name = "auto|never|restore")]
    bootstrap: Option<String>,
    /// For a learner: the file with a join token (or set QUORUMD_TOKEN_FILE)
    #[arg(long, value_name = "FILE")]
    token_file: Option<String>,
    /// Name of this node (or set QUORUMD_NODE_NAME) [default: the host name]
    #[arg(long)]
    name: Option<String>,
    /// Address on which this node listens for other members (or set QUORUMD_LISTEN) [default: its
    /// address in --voters, or :7400]
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<String>,
    /// For a learner: the address at which voters reach it (or set QUORUMD_ADVERTISE) [default: the
    /// IP address from which it reaches them]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Directory for the node's data and certificates (or set QUORUMD_DATA_DIR) [default:
    /// /var/lib/quorumd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Path of the unix socket for local programs (or set QUORUMD_SOCKET) [default:
    /// /run/quorumd/quorumd.sock]
    #[arg(long, value_name = "PATH")]
    socket: Option<String>,
}

/// Where the configuration of a node comes from.
pub(crate) struct Source {
    pub path: PathBuf,
    /// What the file will contain, if it stands for options.
    pub generated: Option<String>,
}

/// Returns the file to read for `path`. If the usual file is missing, a node in the usual data
/// directory may have been started with options.
pub(super) fn or_generated(path: &Path) -> PathBuf {
    let data_dir = value(&None, "DATA_DIR").unwrap_or(DATA_DIR.to_owned());
    let generated = Path::new(&data_dir).join(GENERATED);
    let is_missing = path == Path::new(CONFIG) && !path.exists();
    if is_missing && generated.exists() { generated } else { path.to_owned() }
}

/// Returns an option, or else its variable. Templates leave unused variables empty.
pub(crate) fn value(option: &Option<String>, variable: &str) -> Option<String> {
    option
        .clone()
        .or_else(|| env::var(format!("QUORUMD_{variable}")).ok().filter(|it| !it.is_empty()))
}

fn quoted_path(path: String) -> anyhow::Result<String> {
    let path = absolute(&path).with_context(|| format!("cannot use the path {path:?}"))?;
    Ok(quoted(path.to_str().context("the working directory must be named in UTF-8")?))
}

impl RunOptions {
    pub(crate) fn source(&self) -> anyhow::Result<Source> {
        let file = |path| Ok(Source { path, generated: None });
        if let Some(path) = &self.config {
            return file(path.clone());
        }

        let given = &self.declaration;
        let voters = value(&given.voters, "VOTERS");
        let secret_file = value(&given.secret_file, "SECRET_FILE");
        let token_file = value(&given.token_file, "TOKEN_FILE");
        let is_declared = voters.is_some() || secret_file.is_some() || token_file.is_some();
        if !is_declared && *given == Declaration::default() {
            return file(or_generated(Path::new(CONFIG)));
        }
        if !is_declared {
            bail!("these options need --voters and --secret-file, or --token-file");
        }

        let data_dir = value(&given.data_dir, "DATA_DIR").unwrap_or(DATA_DIR.to_owned());
        if Path::new(&data_dir) == Path::new(DATA_DIR) && Path::new(CONFIG).exists() {
            bail!(
                "{CONFIG} would be ignored: write `voters` and `secret_file`, or `token_file`, \
                 in that file instead of options and variables, or remove it"
            );
        }

        let list = |voters: String| Vec::from_iter(voters.split(',').map(quoted)).join(", ");
        let socket = value(&given.socket, "SOCKET").map(quoted_path).transpose()?;
        let settings = [
            ("voters", voters.map(|voters| format!("[{}]", list(voters)))),
            ("secret_file", secret_file.map(quoted_path).transpose()?),
            ("bootstrap", value(&given.bootstrap, "BOOTSTRAP").as_deref().map(quoted)),
            ("token_file", token_file.map(quoted_path).transpose()?),
            ("name", value(&given.name, "NODE_NAME").as_deref().map(quoted)),
            ("listen", value(&given.listen, "LISTEN").as_deref().map(quoted)),
            ("advertise", value(&given.advertise, "ADVERTISE").as_deref().map(quoted)),
            ("data_dir", Some(quoted_path(data_dir.clone())?)),
            ("socket", socket.map(|path| format!("{{path: {path}}}"))),
        ];

        let mut text =
            "# `quorumd run` writes its options to this file at each start.\n".to_owned();
        text.extend(settings.into_iter().filter_map(|(key, it)| Some(format!("{key}: {}\n", it?))));
        Ok(Source { path: absolute(data_dir)?.join(GENERATED), generated: Some(text) })
    }
}

impl Source {
    /// Says how to keep an edit of the file, if the next start would undo it.
    pub(crate) fn advice_on_edits(&self) -> Option<String> {
        self.generated.is_some().then(|| {
            format!(
                "this daemon runs with options, so its next start overwrites {}: copy that file, \
                 and start the daemon with only `--config COPY`",
                self.path.display()
            )
        })
    }

    /// Returns the configuration and its warnings.
    pub(crate) fn read(&self) -> anyhow::Result<(Config, Vec<String>)> {
        let Some(text) = &self.generated else {
            let (config, warnings) =
                config::load(&self.path).map_err(|error| anyhow!("{error}"))?;
            return Ok((config, warnings.iter().map(ToString::to_string).collect()));
        };

        let messages = |findings: Vec<config::Finding>| {
            Vec::from_iter(findings.into_iter().map(|it| about_options(it.message)))
        };
        match config::parse(text.as_bytes(), &self.path, Path::new("/")) {
            Ok((config, warnings)) => Ok((config, messages(warnings))),
            Err(ConfigError::Invalid(errors)) => bail!(messages(errors).join("\n")),
            Err(error) => bail!("{error}"),
        }
    }
}

/// Replaces the keys in a message with the options that the user has typed.
fn about_options(mut message: String) -> String {
    let of_role = ["voters", "secret_file", "bootstrap", "token_file", "advertise"];
    for key in of_role.into_iter().chain(["name", "listen", "data_dir"]) {
        message = message.replace(&format!("`{key}`"), &format!("--{}", key.replace('_', "-")));
    }
    message.replace("`socket.path`", "--socket").replace("`each of voters`", "each of --voters")
}
