//! The command line of `quorumctl`: its global options, its commands, and how it reports errors.
//!
//! The file of each group of commands defines their arguments.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use quorumd_base::Priority;
use quorumd_client::Client;
use quorumd_supervisor::OwnProgram;
use quorumd_supervisor::command::guard::{exec, guard};
use quorumd_supervisor::exit::{FAILED, Failure, SUCCESS, USAGE};
use quorumd_supervisor::interrupt::end_if_interrupted;
use quorumd_support::secrets::{has_secret, without_secret};
use quorumd_support::terminal::print_note;

use super::VERSION;
use super::commands::access::AccessCommand;
use super::commands::agents::Agents;
use super::commands::backup::BackupCommand;
use super::commands::barrier::Barrier;
use super::commands::bootstrap::Bootstrap;
use super::commands::ca::CaCommand;
use super::commands::cluster::cluster_status;
use super::commands::diagnosis::debug::DebugArchive;
use super::commands::diagnosis::doctor::Doctor;
use super::commands::elect::Elect;
use super::commands::files::{Files, Templates};
use super::commands::key_log::{Forget, Log, Undo};
use super::commands::kv::{Compact, Delete, Get, List, Put, Txn};
use super::commands::lease::LeaseCommand;
use super::commands::lock::Lock;
use super::commands::members::Members;
use super::commands::node::{reload, status, until_ready};
use super::commands::once::Once;
use super::commands::pause::{Pause, Resume};
use super::commands::reboot::RebootCommand;
use super::commands::services::drain::{Drain, Undrain};
use super::commands::services::list::Services;
use super::commands::services::manage::{Manage, Unmanage};
use super::commands::services::moving::Move;
use super::commands::services::run::Service;
use super::commands::token::TokenCommand;
use super::commands::transfer::export::Export;
use super::commands::transfer::import::Import;
use super::commands::watch::command::Watch;
use super::commands::work::UnitStop;
use super::dashboard::top::top;
use super::dashboard::ui::Ui;
use super::generator::command::Generator;
use super::members_only::MembersOnly;
use super::output::Output;
use super::session::{Session, duration};
use super::{habits, yaml};

const EXIT_STATUS: &str = "\
Exit status: 0 success; 1 error; 2 usage error; 3 not found; 4 condition not met, lock not free, \
barrier not complete in time or problems found; 5 daemon unreachable, no leader or not ready \
(nothing was changed); 6 outcome of a write unknown; 7 lock or leadership lost while it was held. \
Otherwise, with -- CMD: the exit status of CMD, 128 plus the signal number if a signal killed \
CMD, 126 if CMD cannot be run, or 127 if CMD is not found. After SIGINT, quorumctl cleans up and \
then ends by that signal, unless CMD has handled it.";

/// Use leader election, distributed locks and live configuration through the local quorumd
#[derive(Debug, Parser)]
#[command(name = "quorumctl", version = VERSION, propagate_version = true)]
#[command(after_help = EXIT_STATUS)]
pub(super) struct CommandLine {
    /// Path of the daemon's socket
    #[arg(
        long,
        global = true,
        env = "QUORUMD_SOCKET",
        hide_env_values = true,
        default_value = "/run/quorumd/quorumd.sock",
        value_name = "PATH"
    )]
    socket: PathBuf,
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value_t)]
    output: Output,
    #[command(subcommand)]
    pub(super) command: Command,
}

/// The sections of `quorumctl --help`. `command_test.rs` checks that each command is in one.
pub(super) const SECTIONS: &[(&str, &[&str])] = &[
    ("Elect a leader", &["elect"]),
    ("Take a lock, or wait for others", &["lock", "barrier"]),
    (
        "Store and watch configuration",
        &["get", "put", "delete", "list", "watch", "txn", "files", "export", "import"],
    ),
    ("See and undo changes", &["log", "undo", "forget"]),
    ("Run a service or job on exactly one host", &["service", "once"]),
    (
        "See and change where it runs",
        &[
            "services", "move", "drain", "undrain", "pause", "resume", "unmanage", "manage",
            "reboot",
        ],
    ),
    (
        "Manage the cluster",
        &[
            "status",
            "top",
            "ui",
            "doctor",
            "debug",
            "members",
            "agents",
            "reload",
            "compact",
            "bootstrap",
            "backup",
            "lease",
        ],
    ),
    ("Control access", &["access", "token", "ca"]),
    ("Other commands", &["completions", "help"]),
];

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show the access rules of this host, and check what they allow
    #[command(subcommand)]
    Access(AccessCommand),
    /// List the connected agents, and when each key was last used
    Agents(Agents),
    /// Back up all keys to a file, or restore them
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Wait until a given number of participants have arrived, then run a command
    Barrier(Barrier),
    /// Start a new, empty cluster on voters that have no data
    Bootstrap(Bootstrap),
    /// Show or rotate the cluster's certificate authority (CA)
    #[command(subcommand)]
    Ca(CaCommand),
    /// Delete the history before a revision
    Compact(Compact),
    /// Print a completion script for a shell
    #[command(
        after_help = "Examples:\n  quorumctl completions bash > /etc/bash_completion.d/quorumctl"
    )]
    Completions {
        /// Shell to print the script for
        shell: Shell,
    },
    /// Write an archive for a bug report, without keys, values or secrets
    Debug(DebugArchive),
    /// Delete a key, or all keys with a prefix
    Delete(Delete),
    /// Check all members for problems, and suggest commands that fix them
    Doctor(Doctor),
    /// Move all services and jobs off a host until it is undrained
    Drain(Drain),
    /// Become the leader of an election, and run a command; --list only shows the leader
    Elect(Elect),
    #[command(name = "__exec", hide = true)]
    Exec {
        #[arg(long)]
        parent: i32,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Export the keys under a prefix to JSON, YAML or a directory
    Export(Export),
    /// Render files from keys, and publish directories as keys
    Files(Files),
    /// Erase the previous values of a key, such as an old password
    Forget(Forget),
    #[command(name = "__generator", hide = true)]
    Generator(Generator),
    /// Print the value of a key
    Get(Get),
    #[command(name = "__guard", hide = true)]
    Guard {
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Import keys from JSON, YAML, .env, .properties, a directory, or a Consul or etcd dump
    Import(Import),
    /// Grant, renew, revoke and show leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// List keys and their values
    List(List),
    /// Acquire a lock, and run a command; --list only shows who holds it
    Lock(Lock),
    /// Show who changed a key or prefix, when, and to what
    Log(Log),
    /// Supervise an unmanaged service again
    Manage(Manage),
    /// List and change the members of the cluster
    #[command(subcommand_precedence_over_arg = true)]
    Members(Members),
    /// Move a service to another host
    Move(Move),
    /// Run a scheduled job on only one host each time it is due
    Once(Once),
    /// Stop a service or job on all hosts until it is resumed
    Pause(Pause),
    /// Set a key
    Put(Put),
    /// Coordinate rolling reboots
    #[command(subcommand)]
    Reboot(RebootCommand),
    /// Reload the daemon's configuration, certificates and token
    Reload,
    /// Resume a paused service or job
    Resume(Resume),
    /// Run a service (units, virtual IPs and a health check) on one host, with failover
    Service(Service),
    /// Show all services and jobs, where they run, and their problems
    Services(Services),
    /// Show the state of this node and its cluster
    #[command(after_help = "Examples:\n  quorumctl status\n  quorumctl status --cluster")]
    Status {
        /// Query all members, and show one line for each
        #[arg(long)]
        cluster: bool,
        /// First wait up to this long for the node to become ready; exit with status 5 on timeout
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        #[arg(num_args = 0..=1, default_missing_value = "1m")]
        wait: Option<Duration>,
    },
    #[command(name = "__templates", hide = true)]
    Templates(Templates),
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show a live view of services, members and locks in the terminal; press q to quit
    #[command(after_help = "Examples:\n  quorumctl top\n  quorumctl top | head -n 20")]
    Top,
    /// Run several operations as one transaction
    Txn(Txn),
    /// Show a live view of services, members, locks and keys in a browser
    Ui(Ui),
    /// Restore the previous state of a key or prefix
    Undo(Undo),
    /// Let a drained host run services and jobs again
    Undrain(Undrain),
    /// Leave a service as it is for maintenance, without checks, failover or fencing
    Unmanage(Unmanage),
    /// Stop the systemd unit that ran under a lock or election, then release the lease
    #[command(hide = true)]
    UnitStop(UnitStop),
    /// Write the man pages to a directory
    #[command(hide = true)]
    Manual { directory: PathBuf },
    /// Print changes to keys as they happen, or run a command for each change
    Watch(Watch),
}

/// Returns the definition of the command line, whose help lists the commands in sections.
pub(super) fn definition() -> clap::Command {
    let mut command = CommandLine::command();
    // `help` exists only after this.
    command.build();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in SECTIONS {
        text.push_str(&format!("\n{title}:\n"));
        for name in *names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            text.push_str(&format!("  {name:<12} {about}\n"));
        }
    }
    text.push_str("\nOptions:\n{options}{after-help}");
    CommandLine::command().help_template(text)
}

/// Runs a command line, whose first argument is the name of the program. Returns the exit status.
pub fn run(own: OwnProgram, arguments: impl IntoIterator<Item = OsString>) -> u8 {
    run_collected(own, arguments.into_iter().collect())
}

/// Not generic, because each caller would otherwise compile the futures of all commands again.
fn run_collected(own: OwnProgram, mut arguments: Vec<OsString>) -> u8 {
    let line = match parse(&mut arguments) {
        Ok(Ok(line)) => line,
        Ok(Err(error)) => return print_help_or_error(error, &arguments),
        Err(advice) => return report_failure(Output::Text, Failure::new(USAGE, advice)),
    };
    let output = line.output;
    if has_secret(&line.socket.to_string_lossy()) || has_secret_as_path(&arguments) {
        let advice = "a path looks like a secret or a join token";
        return report_failure(output, Failure::new(USAGE, advice));
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_failure(Output::Text, Failure::from(error)),
    };
    // A guard that a signal ends counts as killed, so it only passes SIGINT on.
    let is_guard = matches!(line.command, Command::Guard { .. });
    let status = runtime
        .block_on(line.run(own, &arguments))
        .unwrap_or_else(|failure| report_failure(output, failure));
    drop(runtime);
    if !is_guard {
        end_if_interrupted();
    }
    status
}

/// Parses a command line. An invalid one is first translated from the words of other tools, or
/// refused with advice.
pub(super) fn parse(
    arguments: &mut Vec<OsString>,
) -> Result<clap::error::Result<CommandLine>, String> {
    match CommandLine::try_parse_from(&*arguments) {
        Err(error) if error.use_stderr() => {
            *arguments = habits::translate(CommandLine::command(), arguments)?;
            Ok(CommandLine::try_parse_from(&*arguments))
        }
        parsed => Ok(parsed),
    }
}

/// Commands create and print their paths. A secret as a value, as for `put`, is the user's choice.
fn has_secret_as_path(arguments: &[OsString]) -> bool {
    if !arguments.iter().any(|word| has_secret(&word.to_string_lossy())) {
        return false;
    }
    let matches = CommandLine::command().try_get_matches_from(arguments).ok();
    std::iter::successors(matches.as_ref(), |it| Some(it.subcommand()?.1)).any(|matches| {
        let paths = matches.ids().filter_map(|id| matches.try_get_many(id.as_str()).ok()?);
        paths.flatten().any(|path: &PathBuf| has_secret(&path.to_string_lossy()))
    })
}

fn print_help_or_error(error: clap::Error, arguments: &[OsString]) -> u8 {
    // Only help and errors need the definition with the sections, which is slow to build.
    let error = definition().try_get_matches_from(arguments).err().unwrap_or(error);
    if has_secret(&error.to_string()) {
        return report_failure(Output::Text, Failure::new(USAGE, error.to_string()));
    }
    // This fails only if the output is closed.
    let _ = error.print();
    if error.use_stderr() {
        return USAGE;
    }
    // No script must believe that `put KEY --help` has stored this value.
    Put::check_value(CommandLine::command(), arguments)
        .map_or_else(|it| report_failure(Output::Text, it), |()| SUCCESS)
}

fn report_failure(output: Output, mut failure: Failure) -> u8 {
    failure.message = without_secret(&failure.message).into_owned();
    match output {
        _ if failure.message.is_empty() => {}
        Output::Json => {
            let line = serde_json::to_string(&failure).unwrap_or_default();
            // If standard error is closed, the error is lost.
            let _ = writeln!(std::io::stderr(), "{line}");
        }
        Output::Text => print_note(&failure.message),
        Output::Yaml => {
            let _ = writeln!(std::io::stderr(), "{}", yaml::document(&failure).unwrap_or_default());
        }
    }
    failure.status
}

impl Command {
    /// Returns how much of the reserve the command claims. With some commands a script acts as an
    /// application, and a faulty script can run them without end.
    fn priority(&self) -> Priority {
        match self {
            Self::Barrier(_)
            | Self::Delete(_)
            | Self::Export(_)
            | Self::Get(_)
            | Self::Import(_)
            | Self::Lease(
                LeaseCommand::Events { .. }
                | LeaseCommand::Grant { .. }
                | LeaseCommand::Keepalive { .. },
            )
            | Self::List(_)
            | Self::Log(_)
            | Self::Put(_)
            | Self::Txn(_)
            | Self::Undo(_)
            | Self::Watch(_) => Priority::Application,
            Self::Elect(elect) if elect.observe => Priority::Application,
            Self::Elect(elect) => elect.work.priority(),
            Self::Lock(lock) => lock.work.priority(),
            _ => Priority::System,
        }
    }
}

impl CommandLine {
    async fn run(self, own: OwnProgram, arguments: &[OsString]) -> Result<u8, Failure> {
        let members_only = MembersOnly::of(&self.command);
        let mut client = Client::new(&self.socket).with_priority(self.command.priority());
        if let Some(members_only) = members_only {
            client = client.refusing_agents(members_only.message());
        }

        let session = Session { client, output: self.output, own };
        let command = Box::pin(self.dispatch(&session, arguments));
        match members_only {
            Some(members_only) => members_only.run(&session.client, command).await,
            None => command.await,
        }
    }

    async fn dispatch(self, session: &Session, arguments: &[OsString]) -> Result<u8, Failure> {
        match self.command {
            Command::Access(access) => {
                access.run(session).await.map_err(Failure::into_read_failure)
            }
            Command::Agents(list) => list.run(session).await.map_err(Failure::into_read_failure),
            Command::Backup(command) => command.run(session).await,
            Command::Barrier(barrier) => barrier.run(session).await,
            Command::Bootstrap(bootstrap) => bootstrap.run(session).await,
            Command::Ca(command) => command.run(session).await,
            Command::Compact(compact) => compact.run(session).await,
            Command::Completions { shell } => completions(shell),
            Command::Debug(archive) => archive.run(session).await,
            Command::Delete(delete) => delete.run(session).await,
            Command::Doctor(doctor) => {
                doctor.run(session).await.map_err(Failure::into_read_failure)
            }
            Command::Drain(drain) => drain.run(session).await,
            Command::Elect(elect) => elect.run(session).await,
            Command::Exec { parent, command } => Err(exec(parent, &command)),
            Command::Export(export) => export.run(session).await,
            Command::Files(files) => files.run(session).await,
            Command::Forget(forget) => forget.run(session).await,
            Command::Generator(generator) => Ok(generator.run()),
            Command::Get(get) => get.run(session).await.map_err(Failure::into_read_failure),
            Command::Guard { command } => guard(&session.own, &command).await,
            Command::Import(import) => import.run(session).await,
            Command::Lease(lease) => lease.run(session).await,
            Command::List(list) => list.run(session).await.map_err(Failure::into_read_failure),
            Command::Lock(lock) => lock.run(session).await,
            Command::Log(log) => log.run(session).await.map_err(Failure::into_read_failure),
            Command::Manual { directory } => {
                clap_mangen::generate_to(CommandLine::command(), directory)?;
                Ok(SUCCESS)
            }
            Command::Manage(manage) => manage.run(session).await,
            Command::Members(members) => members.run(session).await,
            Command::Move(command) => command.run(session).await,
            Command::Once(once) => once.run(session).await,
            Command::Pause(pause) => pause.run(session).await,
            Command::Put(put) => {
                put.run(session, || Put::check_value(Self::command(), arguments)).await
            }
            Command::Reboot(command) => command.run(session).await,
            Command::Reload => reload(session).await,
            Command::Resume(resume) => resume.run(session).await,
            Command::Service(service) => service.run(session).await,
            Command::Services(services) => services.run(session).await,
            Command::Status { cluster, wait } => {
                if let Some(limit) = wait {
                    until_ready(&session.client, limit).await?;
                }
                let shown =
                    if cluster { cluster_status(session).await } else { status(session).await };
                shown.map_err(Failure::into_read_failure)
            }
            Command::Templates(templates) => templates.run(),
            Command::Token(token) => token.run(session).await,
            Command::Top => top(session).await,
            Command::Txn(txn) => txn.run(session).await,
            Command::Ui(ui) => ui.run(session).await,
            Command::Undo(undo) => undo.run(session).await,
            Command::Undrain(undrain) => undrain.run(session).await,
            Command::UnitStop(stop) => stop.run(session).await,
            Command::Unmanage(unmanage) => unmanage.run(session).await,
            Command::Watch(watch) => watch.run(session).await.map_err(Failure::into_read_failure),
        }
    }
}

fn completions(shell: Shell) -> Result<u8, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), "quorumctl", &mut script);
    std::io::stdout().lock().write_all(&script)?;
    Ok(if script.is_empty() { FAILED } else { SUCCESS })
}
