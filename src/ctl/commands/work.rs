//! The options that `lock` and `elect` share: what runs while they hold, and on which host.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorumd_base::Priority;
use quorumd_supervisor::address::interface_name;
use quorumd_supervisor::candidate::Candidate;
use quorumd_supervisor::candidate::request::HoldRequest;
use quorumd_supervisor::candidate::requirement::Requirement;
use quorumd_supervisor::command::run_command;
use quorumd_supervisor::exit::{Failure, SUCCESS, USAGE};
use quorumd_supervisor::fence::fencer;
use quorumd_supervisor::policy::{Preference, Restart};
use quorumd_supervisor::unit::{guard_unit, stop_supervisor};
use rustix::process::Pid;

use crate::hints::missing_command;
use crate::session::{Session, duration};

/// The value of `--ttl`. `None` is `auto`, by which a unit file selects the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ttl(pub(crate) Option<Duration>);

impl Ttl {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        (text != "auto").then(|| duration(text)).transpose().map(Self)
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct WorkOptions {
    /// Wait and run CMD again when it fails, or when the lock or leadership is lost
    #[arg(long, requires = "command")]
    restart: bool,
    /// Command to run as the holder or leader; it is stopped before another caller can take over
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
    #[command(flatten)]
    host: CandidateOptions,
}

impl WorkOptions {
    /// Returns the share of the reserve. Commands that run once can pile up behind a stuck lock,
    /// and must leave room for services and administration.
    pub(crate) fn priority(&self) -> Priority {
        let runs_once = !self.command.is_empty() && !self.restart;
        if runs_once { Priority::Supervisor } else { Priority::System }
    }

    /// Waits for the lock or the election, and runs the work. Returns the exit status.
    pub(super) async fn run(
        self,
        session: &Session,
        request: HoldRequest,
        name: &[u8],
    ) -> Result<u8, Failure> {
        // Showing the list instead would let a script believe that it holds the name.
        if self.command.is_empty() {
            return Err(Failure::new(USAGE, missing_command(&request, name)));
        }

        let restart = if self.restart { Restart::OnFailure } else { Restart::Never };
        let candidate = self.host.candidate(request, name);
        run_command(&session.client, &session.own, candidate, &self.command, restart).await
    }
}

#[derive(Args, Clone, Debug)]
pub(super) struct NotesOption {
    /// Directory for the state file that `unit-stop` reads; it must be emptied at boot
    #[arg(long, value_name = "DIR", env = "RUNTIME_DIRECTORY", hide_env = true)]
    pub(super) notes: Option<PathBuf>,
}

/// The options of `unit-stop`, which systemd runs as `ExecStopPost=`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples (in a systemd unit that runs `quorumctl service` or `quorumctl once --unit`):
  NotifyAccess=exec
  ExecStop=-/usr/bin/quorumctl unit-stop --main $MAINPID
  ExecStopPost=/usr/bin/quorumctl unit-stop")]
pub(crate) struct UnitStop {
    /// For ExecStop=: only tell this main process to exit, and wait for it [default: $MAINPID]
    #[arg(long, value_name = "PID", value_parser = clap::value_parser!(i32).range(1..))]
    main: Option<Option<i32>>,
    /// For quorumd-fence.service: reset this host whenever units outlive their lease
    #[arg(long, hide = true, conflicts_with = "main")]
    fence: bool,
    #[command(flatten)]
    notes: NotesOption,
}

impl UnitStop {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        if self.fence {
            match fencer::run()? {}
        }
        let Some(main) = self.main else {
            return guard_unit(&session.client, self.notes.notes).await;
        };
        // systemd leaves $MAINPID out if that process has ended, and warns if a unit names it then.
        let main =
            main.or_else(|| std::env::var("MAINPID").ok()?.parse().ok().filter(|it| *it > 0));
        if let Some(supervisor) = main.and_then(Pid::from_raw) {
            stop_supervisor(supervisor, self.notes.notes)?;
        }
        Ok(SUCCESS)
    }
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Choosing the host")]
struct CandidateOptions {
    /// Priority, up to 65535; among waiting candidates, the highest goes first [default: 0]
    #[arg(long, value_name = "N", requires = "command")]
    priority: Option<u16>,
    /// Also take over from a running candidate with a lower priority
    #[arg(long, requires = "priority")]
    preempt: bool,
    /// Be a candidate only while this network interface has a carrier
    #[arg(long, value_name = "NAME", value_parser = interface_name, requires = "command")]
    interface: Option<String>,
}

impl CandidateOptions {
    fn candidate(self, request: HoldRequest, name: &[u8]) -> Candidate {
        let is_election = matches!(request, HoldRequest::Election(_));
        let mut candidate = Candidate::new(request, name);
        if is_election || self.priority.is_some() || self.interface.is_some() {
            let priority = self.priority.unwrap_or_default();
            *candidate.make_service() = Preference { priority, preempts: self.preempt };
        }
        candidate.requirements.extend(self.interface.map(Requirement::Carrier));
        candidate
    }
}
