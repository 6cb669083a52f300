//! `quorumctl lock`: runs a command while holding a lock, or lists its holders.

#[cfg(test)]
mod lock_scene;
#[cfg(test)]
mod lock_test;
#[cfg(test)]
mod running_test;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorumd_client::messages::LockView;
use quorumd_client::{AcquireOptions, Mode, Place, TakeoverTarget, WriteOptions};
use quorumd_supervisor::candidate::queue::entry_line;
use quorumd_supervisor::candidate::request::HoldRequest;
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::{escaped, print_note};

use super::entries::entry_lines;
use super::history::{history_page, timed_text, unreleased_note};
use super::pause::note_pause;
use super::takeover::Takeover;
use super::work::{Ttl, WorkOptions};
use crate::output::bytes_of;
use crate::session::{Session, duration};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl lock nightly -- ./backup.sh
  quorumctl lock nightly --wait 0s -- ./backup.sh
  quorumctl lock nightly -- sleep infinity
  quorumctl lock nightly --list
  quorumctl lock nightly --history")]
pub(crate) struct Lock {
    /// Name of the lock
    #[arg(required_unless_present = "list")]
    name: Option<OsString>,
    /// How long to wait for the lock; 0s: do not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How many callers can hold the lock at once; all must pass the same number [default: 1]
    #[arg(long, value_name = "N")]
    slots: Option<u32>,
    /// Share the lock with all other callers that use --shared
    #[arg(long, conflicts_with = "slots")]
    shared: bool,
    /// How long the lock stays held after this host fails [default: auto, which is 6s with
    /// --restart, --priority or --interface, otherwise 10s]
    #[arg(long, value_name = "DURATION", value_parser = Ttl::parse)]
    ttl: Option<Ttl>,
    /// Free-form description, visible to other users
    #[arg(long)]
    info: Option<String>,
    /// List the holders and waiters of this lock, or of all locks, without acquiring it
    #[arg(long, conflicts_with_all = ["command", "release"])]
    #[arg(conflicts_with_all = ["wait", "slots", "shared", "ttl", "info"])]
    list: bool,
    /// Show the current and previous holders of this lock, and why each one stopped holding it
    #[arg(long, requires = "name", conflicts_with_all = ["list", "command"])]
    #[arg(conflicts_with_all = ["release", "wait", "slots", "shared", "ttl", "info"])]
    history: bool,
    /// Take the lock from the holder with this token, even another user's: stop its renewals, and
    /// wait until it has stopped or its lease has expired
    #[arg(long, value_name = "TOKEN", requires = "name")]
    #[arg(conflicts_with_all = ["command"])]
    #[arg(conflicts_with_all = ["wait", "slots", "shared", "ttl", "info"])]
    release: Option<u64>,
    /// With --release, pass the lock on at once; only for a holder that is known to be dead
    #[arg(long, requires = "release")]
    now: bool,
    /// Do not ask for confirmation of --release
    #[arg(long, requires = "release")]
    yes: bool,
    #[command(flatten)]
    pub(crate) work: WorkOptions,
}

impl Lock {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Some(name) = self.name.as_deref().map(bytes_of) else {
            return list(session).await.map_err(Failure::into_read_failure);
        };
        if self.list {
            return view(session, &name).await.map_err(Failure::into_read_failure);
        }
        if self.history {
            return history(session, &name).await.map_err(Failure::into_read_failure);
        }

        if let Some(token) = self.release {
            let takeover = Takeover {
                target: TakeoverTarget::Lock { name: &name, token },
                action: format!("releasing token {token}"),
                options: WriteOptions::default(),
                is_immediate: self.now,
                is_confirmed: self.yes,
            };
            return takeover.run(session).await;
        }

        let mode = if self.shared { Mode::Shared } else { Mode::Exclusive };
        let request = HoldRequest::Lock(AcquireOptions {
            ttl: self.ttl.and_then(|ttl| ttl.0),
            wait: self.wait,
            slots: self.slots,
            mode,
            info: self.info,
            outlives_process: false,
        });
        self.work.run(session, request, &name).await
    }
}

async fn list(session: &Session) -> Result<u8, Failure> {
    let response = session.client.locks().await?;
    session.output.print_pages(&response, response.locks.iter().map(page))?;
    Ok(SUCCESS)
}

async fn view(session: &Session, name: &[u8]) -> Result<u8, Failure> {
    let view = session.client.listed_lock(name).await?;
    session.output.print(&view, page(&view))?;
    note_pause(session, name).await;
    Ok(SUCCESS)
}

async fn history(session: &Session, name: &[u8]) -> Result<u8, Failure> {
    let view = session.client.listed_lock(name).await?;
    let past = view.history.as_deref().unwrap_or_default();
    session.output.print(&view, history_page(&view.holders, past))?;
    if let Some(note) = unreleased_note(&view) {
        print_note(&note);
    }
    note_pause(session, name).await;
    Ok(SUCCESS)
}

fn page(view: &LockView) -> String {
    let line = |entry: &Place| match entry.timed {
        Some(timed) => format!("{} {}", entry_line(entry), timed_text(timed)),
        None => entry_line(entry),
    };
    let slots = if view.slots == 1 { String::new() } else { format!(" ({} slots)", view.slots) };
    let mut lines = vec![format!("{}{slots}", escaped(&view.name))];
    lines.extend(view.holders.iter().map(|it| entry_lines("held", &line(it), it)));
    lines.extend(view.waiters.iter().map(|it| entry_lines("waiting", &line(it), it)));
    if view.holders.is_empty() && view.waiters.is_empty() {
        lines.push("  free".to_owned());
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_shown_with_its_queue() {
        let view: LockView = serde_json::from_str(
            r#"{"name":"l","slots":2,
                "holders":[{"token":3,"lease":"2","node":"n1","pid":4,"uid":0}],
                "waiters":[{"token":5,"lease":"4","node":null,"pid":null,"uid":null}],
                "revision":9}"#,
        )
        .unwrap();
        assert_eq!(
            page(&view),
            "l (2 slots)\n  held: token 3 on n1 pid 4 uid 0 lease 2\n  \
             waiting: token 5 on ? lease 4"
        );
        let free = LockView::free(view.name, 9);
        assert_eq!(page(&free), "l\n  free");
    }
}
