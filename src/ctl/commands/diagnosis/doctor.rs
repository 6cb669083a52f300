//! `quorumctl doctor`: collects facts about the cluster and this host, and prints the problems that
//! `findings.rs` finds in them.

use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output as ProcessOutput, Stdio};
use std::time::Duration;

use clap::Args;
use quorumd_client::messages::health::Platform;
use quorumd_client::{
    Client, ClusterAnswer, ClusterMemberView, Code, Error, MemberRole, NodeState, ReadOptions,
    StatusAnswer,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, SUCCESS};
use quorumd_support::terminal::print_note;
use serde::Serialize;
use tokio::process::Command;
use tokio::time::timeout;

use super::findings::{Check, Facts, Finding, findings, silent_agent, tiny_mtu};
use super::mtu::{self, Dropped};
use super::notes;
use crate::session::Session;

/// The configuration file of `quorumd.service`.
const CONFIG_DEFAULT: &str = "/etc/quorumd/quorumd.yaml";
/// The token of `quorumd-agent.service`.
const AGENT_TOKEN: &str = "/etc/quorumd/agent.token";
/// The file in the data directory that stands for the options of `quorumd run`.
const CONFIG_GENERATED: &str = "command-line.yaml";
const DATA_DIR_DEFAULT: &str = "/var/lib/quorumd";
/// How long another program may take.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
#[command(after_help = "\
Exit status: 0 without problems, 4 with problems.

Examples:
  quorumctl doctor
  quorumctl doctor --output json")]
pub struct Doctor {
    #[command(flatten)]
    config: ConfigArgs,
}

/// The option of commands that read the configuration of the daemon.
#[derive(Args, Debug)]
pub struct ConfigArgs {
    /// Configuration file of the daemon
    #[arg(long = "config", value_name = "FILE", default_value = CONFIG_DEFAULT)]
    path: PathBuf,
}

impl ConfigArgs {
    /// Returns the file that `quorumd check` would read, even for a daemon that has only options.
    pub fn file(&self) -> PathBuf {
        let data_dir = std::env::var_os("QUORUMD_DATA_DIR").filter(|it| !it.is_empty());
        let data_dir = PathBuf::from(data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into()));
        let generated = data_dir.join(CONFIG_GENERATED);
        let is_missing = self.path == Path::new(CONFIG_DEFAULT) && !self.path.exists();
        if is_missing && generated.exists() { generated } else { self.path.clone() }
    }

    /// Returns true under the conditions of `quorumd-agent.service`.
    fn is_agent_host(&self) -> bool {
        let file = self.file();
        file == Path::new(CONFIG_DEFAULT) && !file.exists() && Path::new(AGENT_TOKEN).exists()
    }
}

#[derive(Serialize)]
struct Report<'a> {
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    notes: &'a [String],
}

impl Doctor {
    pub async fn run(self, session: &Session) -> Result<u8, Failure> {
        let facts = collect(&session.client, &self.config).await?;
        let platform = Platform::detect();
        let paths = match &facts.cluster {
            Ok(cluster) => mtu::probe(cluster).await,
            Err(_) => Vec::new(),
        };
        let dropping = |dropped: Dropped| {
            Vec::from_iter(paths.iter().filter(|it| it.1 == dropped).map(|it| it.0.clone()))
        };

        let findings = match &facts.cluster {
            Err(error) if self.config.is_agent_host() => vec![silent_agent(error)],
            _ => findings(&facts),
        };
        let findings = tiny_mtu(&dropping(Dropped::Segments)).into_iter().chain(findings);
        let findings = Vec::from_iter(findings.map(|it| it.on(platform)));
        let status = if findings.is_empty() { SUCCESS } else { CONDITION_FAILED };
        let text = page(&findings, &facts);
        let mut notes = notes::collect(&session.client, &facts).await;
        notes.extend(notes::notices(&facts));
        notes.extend(notes::even_voters(&facts));
        notes.extend(notes::small_mtu(&dropping(Dropped::Large)));
        session.output.print(&Report { findings, notes: &notes }, text)?;
        for note in &notes {
            print_note(note);
        }

        // This is no problem yet, and is how `quorumd init` leaves a cluster.
        if facts.cluster.is_ok_and(|cluster| cluster.members.len() > 1)
            && let Ok(ca) = session.client.ca().await
            && let [only] = &ca.signers[..]
        {
            print_note(&format!(
                "only {only} has the key of the CA, so no host can join or renew its certificate \
                 while {only} is down: keep a copy, or give it to a second voter \
                 (docs/operations/cluster.md)"
            ));
        }
        Ok(status)
    }
}

/// Returns the findings as text for people.
pub fn page(findings: &[Finding], facts: &Facts) -> String {
    match findings {
        [] if notes::has_holder_at_risk(facts) => {
            "the cluster is healthy, but a lock holder or leader needs attention".to_owned()
        }
        [] => "no problems found".to_owned(),
        findings => findings.iter().map(Finding::page).collect::<Vec<_>>().join("\n\n"),
    }
}

/// Queries the daemon about all members. If the daemon does not respond, checks its configuration
/// instead. Fails if this user is not an administrator.
pub async fn collect(client: &Client, config: &ConfigArgs) -> Result<Facts, Failure> {
    let mut silent = Vec::new();
    // This request has a short time limit, because a hung daemon would never respond.
    let response = match client.status().await {
        // The node is not a member, so the members would not respond to it either.
        Ok(status) if status.state == NodeState::Removed => Ok(alone(status)),
        Ok(status) => match client.cluster().await {
            // While it starts, the daemon knows only itself.
            Err(error) if error.code() == Some(Code::NotReady) => Ok(alone(status)),
            response => response.map(|mut cluster| {
                silent = std::mem::take(&mut cluster.silent);
                cluster
            }),
        },
        Err(error) => Err(error),
    };

    let cluster = match response {
        Ok(cluster) => Ok(cluster),
        Err(Error::Connect { socket, source })
            if source.kind() != io::ErrorKind::PermissionDenied =>
        {
            Err(format!("{}: {source}", socket.display()))
        }
        Err(error @ (Error::Broken { .. } | Error::TimedOut { .. })) => Err(error.to_string()),
        Err(error) => return Err(error.into()),
    };

    let check = if cluster.is_err() { Some(check(&config.file()).await) } else { None };
    // A daemon that starts has no list.
    let services = match &cluster {
        Ok(_) => client.services(&ReadOptions::local()).await.ok(),
        Err(_) => None,
    };
    Ok(Facts {
        cluster,
        silent,
        check,
        services: services.map(|all| all.services).unwrap_or_default(),
    })
}

/// Returns the response of a cluster of which only one member is known.
fn alone(status: StatusAnswer) -> ClusterAnswer {
    let node = status.node.clone();
    let member = ClusterMemberView {
        name: node.clone(),
        role: MemberRole::Unknown,
        address: String::new(),
        status: Some(status),
        error: None,
        clock_difference_ms: 0,
    };
    ClusterAnswer::new(node, vec![member], Vec::new())
}

/// Runs `quorumd check`.
async fn check(config: &Path) -> Check {
    if let Ok(false) = config.try_exists() {
        let line = format!(
            "{} does not exist: this host is not part of a cluster, or doctor needs --config \
             (DATA_DIR/{CONFIG_GENERATED} for a daemon that has only options)",
            config.display()
        );
        let command = "quorumd join --help".to_owned();
        return Check { command, can_start: false, lines: vec![line] };
    }

    // The program is beside this one, which need not be in `PATH`.
    let own = std::env::current_exe().ok();
    let daemon = own.map(|own| own.with_file_name("quorumd")).filter(|path| path.exists());
    let daemon = daemon.unwrap_or_else(|| "quorumd".into());
    let words = [daemon.as_os_str(), "check".as_ref(), "--config".as_ref(), config.as_os_str()];
    let command = words.iter().map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");

    let (can_start, text) = match output_of(&words).await {
        Ok(output) if output.status.success() => (true, output.stdout),
        Ok(output) => (false, output.stderr),
        Err(error) => (false, format!("cannot run `{command}`: {error}").into_bytes()),
    };

    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines();
    if can_start {
        // All lines are warnings, except the last one, which says that the node can start.
        lines.next_back();
    }
    let bare =
        |line: &str| line.trim_start_matches("quorumd: ").trim_end_matches(" (warning)").to_owned();
    Check { command, can_start, lines: lines.map(bare).collect() }
}

/// Runs a program until it ends, and returns its output.
pub async fn output_of(words: &[impl AsRef<OsStr>]) -> io::Result<ProcessOutput> {
    let [program, arguments @ ..] = words else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "no program"));
    };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    timeout(PROGRAM_TIMEOUT, command.output()).await.map_err(|_| io::ErrorKind::TimedOut)?
}
