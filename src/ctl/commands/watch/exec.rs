//! Runs a command for each change of a key: `watch --exec`.
//!
//! - The command handles one event at a time, in order, and misses none. An event comes twice only
//!   if this program dies after the command has succeeded and before the state file is updated.
//! - Without `--coalesce`, nothing is read from the daemon while the command runs. If the daemon
//!   has to buffer too much, it ends the stream. The client then reconnects, and continues after
//!   the last revision that it has received.
//!
//! `event.rs` defines the events, `cursor.rs` the state file.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Seek as _, Write as _};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorumd_client::{Code, Error, Record, Target, Watch, WatchMessage, WatchOptions, WatchStep};
use quorumd_supervisor::GuardedCommand;
use quorumd_supervisor::exit::{CANNOT_RUN, Failure, SUCCESS};
use quorumd_supervisor::reporter::Reporter;
use quorumd_supervisor::signals::{Signals, ends_waiting};
use quorumd_support::os::Backoff;
use quorumd_support::terminal::escaped;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::time::Instant;

use super::cursor::CursorFile;
use super::event::{Event, Reason};
use crate::session::Session;

/// The pauses before a failed command runs again.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// Pause before each attempt to reach the daemon.
const CONNECT_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Pause between two updates of the state file while no key changes. They keep its revision young
/// enough for the next start to find it in the history.
const NOTE_PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// The reaction to a command that fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum OnError {
    /// Run the command again for the same change, after a pause, until it succeeds
    Retry,
    /// Continue with the next change
    Skip,
    /// Exit with the status of the command; the next start repeats the change
    #[default]
    Stop,
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Running a command for each change")]
pub struct ExecOptions {
    /// Merge changes that arrive while the command runs, keeping only the newest for each key
    #[arg(long, requires = "command")]
    coalesce: bool,
    /// File that records the last handled revision; the next start resumes after that revision
    #[arg(long, value_name = "FILE", requires = "command", conflicts_with = "from")]
    state: Option<PathBuf>,
    /// What to do when the command fails
    #[arg(long, value_enum, value_name = "WHAT", default_value_t)]
    on_error: OnError,
    /// Command to run for each change, with the change as JSON on standard input; must be the last
    /// option
    #[arg(
        long = "exec", id = "command", value_name = "CMD", num_args = 1..,
        allow_hyphen_values = true
    )]
    pub command: Vec<OsString>,
}

struct Handler<'a> {
    session: &'a Session,
    target: Target,
    exec_options: ExecOptions,
    cursor: Option<CursorFile>,
    guarded: GuardedCommand,
    reporter: Reporter,
    /// The event that the command handles now, or will handle again after a failure.
    current: Option<Event>,
    is_running: bool,
    retry_at: Option<Instant>,
    pauses: Backoff,
    /// The next event. Without `--coalesce`, there is one only while `current` is `None`.
    next: Option<Event>,
    epoch: u64,
    /// The part of a snapshot that has arrived, and the reason for the snapshot.
    state: Option<(Reason, Vec<Record>)>,
    /// The revision up to which all changes have been handled, and when it was recorded. `None`:
    /// not known yet.
    recorded: Option<(u64, Instant)>,
    /// A later revision than `recorded`, up to which no watched key has changed.
    unrecorded: Option<u64>,
    is_ending: bool,
}

/// Runs the command for each change until a signal comes or the command fails.
pub async fn watch_and_run(
    session: &Session,
    target: Target,
    mut options: WatchOptions,
    exec_options: ExecOptions,
) -> Result<u8, Failure> {
    let mut handler = Handler::new(session, target, exec_options, &mut options)?;
    let mut watch = session.client.watch(handler.target.clone(), options);
    let mut signals = Signals::listen()?;

    loop {
        handler.start_next()?;
        if handler.is_ending && !handler.is_running {
            if let Some(revision) = handler.unrecorded {
                handler.record_progress(revision, handler.epoch)?;
            }
            return Ok(SUCCESS);
        }

        let reads = handler.wants_more();
        let runs = handler.is_running;
        let retry_at = handler.retry_at;
        tokio::select! {
            status = end_of_command(&mut handler.guarded, runs) => {
                if let Some(status) = handler.ended(status?)? {
                    return Ok(status);
                }
            }
            signal = signals.next() => {
                if handler.is_ending {
                    handler.guarded.forward(signal);
                }
                handler.is_ending |= ends_waiting(signal);
            }
            () = wait_until(retry_at) => handler.retry_at = None,
            step = step(&mut watch), if reads => match step {
                Ok(WatchStep::Message(message)) => handler.take(message)?,
                Ok(WatchStep::Interrupted(error)) => {
                    handler.reporter.print_note(&format!("interrupted, reconnecting: {error}"));
                }
                // This watch began without a snapshot, and has missed changes. Now it needs one.
                Err(error) if error.code() == Some(Code::Compacted) && !options.initial => {
                    options = WatchOptions { initial: true, from: None, ..options };
                    watch = session.client.watch(handler.target.clone(), options);
                    handler.state = Some((Reason::Resync, Vec::new()));
                }
                Err(error) => return Err(error.into()),
            },
        }
    }
}

/// Returns the exit status if the command runs. Meanwhile, reaps the daemons that earlier runs have
/// left behind.
async fn end_of_command(guarded: &mut GuardedCommand, runs: bool) -> std::io::Result<u8> {
    if runs { guarded.ended().await } else { match guarded.reap_orphans().await? {} }
}

/// Returns the next step. If the daemon cannot be reached, returns an interruption after a pause.
async fn step(watch: &mut Watch) -> Result<WatchStep, Error> {
    match watch.step().await {
        Err(error) if error.is_transient() => {
            tokio::time::sleep(CONNECT_AGAIN_AFTER).await;
            Ok(WatchStep::Interrupted(error))
        }
        other => other,
    }
}

async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Returns the watched key or prefix as the state file contains it.
fn name(target: &Target) -> String {
    match target {
        Target::Key(key) => format!("key {}", escaped(key)),
        Target::Prefix(prefix) => format!("prefix {}", escaped(prefix)),
    }
}

impl<'a> Handler<'a> {
    /// Creates a handler. If there is a state file, `options` are changed to continue after it.
    fn new(
        session: &'a Session,
        target: Target,
        exec_options: ExecOptions,
        options: &mut WatchOptions,
    ) -> Result<Self, Failure> {
        let mut cursor = None;
        let mut recorded = None;
        if let Some(path) = &exec_options.state {
            let (file, found) = CursorFile::open(path, &name(&target))?;
            cursor = Some(file);
            if let Some(found) = found {
                options.from = Some(found.revision.saturating_add(1));
                options.epoch = Some(found.epoch);
                options.initial = true;
                recorded = Some((found.revision, Instant::now()));
            }
        }

        let is_fresh = options.initial && options.from.is_none();
        Ok(Self {
            session,
            target,
            exec_options,
            cursor,
            guarded: GuardedCommand::new(session.own.clone())?,
            reporter: Reporter::start(),
            current: None,
            is_running: false,
            retry_at: None,
            pauses: PAUSES,
            next: None,
            epoch: options.epoch.unwrap_or(0),
            state: is_fresh.then_some((Reason::Initial, Vec::new())),
            recorded,
            unrecorded: None,
            is_ending: false,
        })
    }

    fn wants_more(&self) -> bool {
        let is_free = self.current.is_none() && self.next.is_none();
        !self.is_ending && (is_free || self.exec_options.coalesce)
    }

    fn take(&mut self, message: WatchMessage) -> Result<(), Failure> {
        match message {
            WatchMessage::Changes { revision, events } => {
                let epoch = self.epoch;
                self.push(Event::Changes { revision, epoch, revisions: 1, events });
            }
            WatchMessage::Resync { .. } => self.state = Some((Reason::Resync, Vec::new())),
            WatchMessage::Snapshot { revision, epoch, keys, more, stale } => {
                self.unrecorded = None;
                self.epoch = epoch;
                let (reason, mut all) = self.state.take().unwrap_or((Reason::Resync, Vec::new()));
                all.extend(keys);
                if more {
                    self.state = Some((reason, all));
                } else {
                    self.push(Event::Snapshot { revision, epoch, reason, keys: all, stale });
                }
            }
            WatchMessage::Synced { revision, epoch } => {
                self.epoch = epoch;
                if self.recorded.is_none() && self.current.is_none() && self.next.is_none() {
                    self.record_progress(revision, epoch)?;
                }
            }
            WatchMessage::Progress { revision } => {
                let is_due =
                    self.recorded.is_none_or(|(_, at)| at.elapsed() >= NOTE_PROGRESS_EVERY);
                let is_idle = self.current.is_none() && self.next.is_none();
                if is_idle && is_due {
                    self.record_progress(revision, self.epoch)?;
                } else if is_idle {
                    self.unrecorded = Some(revision);
                }
            }
            WatchMessage::Leader { .. } => {
                self.reporter.print_note(super::command::note(&message).unwrap_or_default());
            }
            WatchMessage::Error(_) | WatchMessage::Unknown => {}
        }
        Ok(())
    }

    fn push(&mut self, event: Event) {
        self.unrecorded = None;
        match &mut self.next {
            Some(next) => next.merge(event),
            None => self.next = Some(event),
        }
    }

    /// Records that all changes up to `revision` have been handled.
    fn record_progress(&mut self, revision: u64, epoch: u64) -> Result<(), Failure> {
        if let Some(cursor) = &self.cursor {
            cursor.save(revision, epoch)?;
        }
        self.recorded = Some((revision, Instant::now()));
        self.unrecorded = None;
        Ok(())
    }

    fn start_next(&mut self) -> Result<(), Failure> {
        if self.is_running || self.retry_at.is_some() || self.is_ending {
            return Ok(());
        }
        match (&mut self.current, self.next.take()) {
            (Some(current), Some(next)) if self.exec_options.coalesce => current.merge(next),
            (Some(_), next) => self.next = next,
            (None, next) => self.current = next,
        }
        let Some(event) = &self.current else { return Ok(()) };
        let input = event_file(event)?;
        let revision = event.revision().to_string();
        let socket = std::path::absolute(self.session.client.socket())?;
        let environment: [(&str, &OsStr); 3] = [
            ("QUORUMD_EVENT", event.name().as_ref()),
            ("QUORUMD_REVISION", revision.as_ref()),
            ("QUORUMD_SOCKET", socket.as_os_str()),
        ];
        let started =
            self.guarded.start(&self.exec_options.command, &environment, input.as_fd(), None);
        started.map_err(|error| Failure::new(CANNOT_RUN, format!("cannot start: {error}")))?;
        self.is_running = true;
        Ok(())
    }

    /// Handles the end of the command. Returns the exit status of `quorumctl` if it must end too.
    fn ended(&mut self, status: u8) -> Result<Option<u8>, Failure> {
        self.is_running = false;
        let event = self.current.as_ref().expect("a running command handles an event");
        let revision = event.revision();
        let epoch = event.epoch();

        let failed = |next: &str| {
            format!("the command failed with status {status} for revision {revision}: {next}")
        };
        match self.exec_options.on_error {
            _ if status == SUCCESS => {}
            OnError::Retry => {
                let pause = self.pauses.pause();
                let line = failed(&format!("retrying in {} ms", pause.as_millis()));
                self.reporter.print_note(&line);
                self.retry_at = Some(Instant::now() + pause);
                return Ok(None);
            }
            OnError::Skip => self.reporter.print_note(&failed("skipped")),
            OnError::Stop => {
                self.reporter.print_note(&failed("stopping"));
                return Ok(Some(status));
            }
        }

        self.pauses = PAUSES;
        self.current = None;
        self.record_progress(revision, epoch)?;
        Ok(None)
    }
}

/// Writes an event to a file in memory, from which the command can read it.
fn event_file(event: &Event) -> Result<File, Failure> {
    let mut file =
        File::from(memfd_create("event", MemfdFlags::CLOEXEC).map_err(std::io::Error::from)?);
    let text = serde_json::to_string(event).map_err(std::io::Error::from)?;
    file.write_all(text.as_bytes())?;
    file.write_all(b"\n")?;
    file.rewind()?;
    Ok(file)
}
