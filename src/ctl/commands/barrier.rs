//! `quorumctl barrier`: waits until a number of participants has arrived, then runs a command.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::Args;
use quorumd_client::messages::BarrierView;
use quorumd_client::{BarrierOptions, BarrierState, Place, WriteOptions};
use quorumd_supervisor::candidate::queue::entry_line;
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;

use super::entries::entry_lines;
use super::node::until_ready;
use crate::output::bytes_of;
use crate::session::{Session, duration};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl barrier upgrade --count 3 --wait 10m -- ./migrate
  quorumctl barrier upgrade --list")]
pub(crate) struct Barrier {
    /// Name of the barrier
    #[arg(required_unless_present = "list")]
    name: Option<OsString>,
    /// Number of participants to wait for; all participants must pass the same number
    #[arg(long, value_name = "N", required_unless_present_any = ["list", "leave"])]
    count: Option<u32>,
    /// How long to wait for the other participants [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How long this participant still counts after its host fails [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    ttl: Option<Duration>,
    /// Free-form description, visible to other users
    #[arg(long)]
    info: Option<String>,
    /// List the participants of this barrier, or of all barriers, instead of waiting
    #[arg(long, conflicts_with_all = ["count", "wait", "ttl", "info", "command", "leave"])]
    list: bool,
    /// Remove the participant with this place number, even another user's, instead of waiting
    #[arg(long, value_name = "PLACE", requires = "name")]
    #[arg(conflicts_with_all = ["count", "wait", "ttl", "info", "command"])]
    leave: Option<u64>,
    /// Command to run once all participants have arrived
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// The state of a participant, as it is printed.
#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum PrintedState {
    Ready { token: u64 },
    Waiting { present: u64, count: u32 },
}

impl PrintedState {
    fn line(&self) -> String {
        match self {
            Self::Ready { token } => format!("ready, token {token}"),
            Self::Waiting { present, count } => format!("waiting, {present} of {count}"),
        }
    }
}

impl Barrier {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Some(name) = self.name.as_deref().map(bytes_of) else {
            return list(session).await.map_err(Failure::into_read_failure);
        };

        if let Some(place) = self.leave {
            let options = WriteOptions::default();
            let response =
                session.client.taking_over().leave_barrier(&name, place, &options).await?;
            session.output.print(&response, format!("revision {}", response.revision))?;
            return Ok(SUCCESS);
        }

        let Some(count) = self.count else {
            let view = session.client.barrier(&name).await;
            let view = view.map_err(|error| Failure::from(error).into_read_failure())?;
            session.output.print(&view, page(&view))?;
            return Ok(SUCCESS);
        };

        let wait = wait_for_sidecar(session, self.wait).await?;
        let options = BarrierOptions { ttl: self.ttl, wait, info: self.info };
        let mut barrier_wait = session.client.enter_barrier(&name, count, &options).await?;
        loop {
            let barrier_state = barrier_wait.next().await?;
            let printed_state = match barrier_state {
                BarrierState::Ready { token } => PrintedState::Ready { token },
                BarrierState::Waiting { present, count } => {
                    PrintedState::Waiting { present, count }
                }
            };
            if self.command.is_empty() {
                session.output.print(&printed_state, printed_state.line())?;
            } else {
                // Only the command writes to standard output.
                print_note(&format!("\"{}\": {}", escaped(&name), printed_state.line()));
            }

            if let BarrierState::Ready { token } = barrier_state {
                return match self.command.split_first() {
                    Some((program, arguments)) => {
                        Err(replace_process(session, &name, token, program, arguments))
                    }
                    None => Ok(SUCCESS),
                };
            }
        }
    }
}

/// Spends a limited wait on a sidecar that is still starting, and returns the rest. A failed entry
/// is not repeated instead, because the barrier could count it twice.
async fn wait_for_sidecar(
    session: &Session,
    wait: Option<Duration>,
) -> Result<Option<Duration>, Failure> {
    let Some(limit) = wait.filter(|limit| !limit.is_zero()) else { return Ok(wait) };
    let began = Instant::now();
    until_ready(&session.client, limit).await?;
    // The API takes whole milliseconds.
    let waited = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    Ok(Some(limit.saturating_sub(Duration::from_millis(waited))))
}

/// Replaces this process with the command (execve(2)). Returns only if that fails.
fn replace_process(
    session: &Session,
    name: &[u8],
    token: u64,
    program: &OsStr,
    arguments: &[OsString],
) -> Failure {
    use std::os::unix::ffi::OsStrExt;
    // A barrier protects nothing, so the command never has to be stopped and needs no guard.
    let socket = std::path::absolute(session.client.socket());
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env("QUORUMD_NAME", OsStr::from_bytes(name))
        .env("QUORUMD_TOKEN", token.to_string());
    if let Ok(socket) = socket {
        command.env("QUORUMD_SOCKET", socket);
    }
    Failure::cannot_run(program, &command.exec())
}

async fn list(session: &Session) -> Result<u8, Failure> {
    let response = session.client.barriers().await?;
    session.output.print_pages(&response, response.barriers.iter().map(page))?;
    Ok(SUCCESS)
}

fn page(view: &BarrierView) -> String {
    let present = match view.count {
        Some(count) => format!(" ({} of {count})", view.waiting.len()),
        None => String::new(),
    };
    let mut lines = vec![format!("{}{present}", escaped(&view.name))];
    let show = |role, entry: &Place| entry_lines(role, &entry_line(entry), entry);
    lines.extend(view.waiting.iter().map(|entry| show("waiting", entry)));
    lines.extend(view.ready.iter().map(|entry| show("ready", entry)));
    if view.waiting.is_empty() && view.ready.is_empty() {
        lines.push("  nobody".to_owned());
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_lists_the_participants() {
        let view: BarrierView = serde_json::from_str(
            r#"{"name":"b","count":3,
                "waiting":[{"token":5,"lease":"4","node":"n2","pid":6,"uid":0,"info":"db"}],
                "ready":[{"token":3,"lease":"2","node":"n1","pid":4,"uid":0}],
                "revision":9}"#,
        )
        .unwrap();
        assert_eq!(
            page(&view),
            "b (1 of 3)\n  waiting: token 5 on n2 pid 6 uid 0 lease 4 (db)\n  \
             ready: token 3 on n1 pid 4 uid 0 lease 2"
        );
    }
}
