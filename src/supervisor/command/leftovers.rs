//! Names the processes that a command has left behind, and for which its lock is kept.

use std::fs;
use std::future::pending;
use std::time::Duration;

use quorumd_support::os::ProcessStat;
use quorumd_support::terminal::escaped;
use rustix::process::{Pid, getpid};
use tokio::task::{JoinHandle, spawn_blocking};

use super::processes::descendants;

/// Pause before a search, in which a daemon forks and a straggler ends.
const SETTLE_FOR: Duration = Duration::from_secs(1);
/// Maximum number of processes in a note.
const NAMED_MAX: usize = 5;

/// The children of a guard whose command has ended.
#[derive(Default)]
pub(super) struct Leftovers {
    /// A search has its own thread, so that it cannot delay a takeover.
    search: Option<JoinHandle<Option<String>>>,
    last_note: Option<String>,
}

impl Leftovers {
    /// Begins a search, because a child has ended.
    pub(super) fn look(&mut self) {
        self.search.get_or_insert_with(|| {
            tokio::spawn(async {
                tokio::time::sleep(SETTLE_FOR).await;
                spawn_blocking(describe).await.ok()?
            })
        });
    }

    /// Returns a note that differs from the last one. This future may be dropped at any time.
    pub(super) async fn next_note(&mut self) -> String {
        let Some(search) = &mut self.search else { return pending().await };
        let found = search.await.ok().flatten();
        self.search = None;
        match found {
            Some(note) if self.last_note.as_ref() != Some(&note) => {
                self.last_note.insert(note).clone()
            }
            _ => pending().await,
        }
    }
}

fn describe() -> Option<String> {
    let guard = getpid();
    let is_child =
        |pid: &Pid| ProcessStat::read(pid).is_ok_and(|stat| stat.parent == guard.as_raw_pid());
    // Other users read the note, so it has no arguments, which may be secrets.
    let named = |pid: Pid| {
        let name = fs::read(format!("/proc/{pid}/comm")).ok()?;
        Some(format!("process {pid} ({})", escaped(name.trim_ascii_end())))
    };

    let children = descendants(guard).ok()?.into_iter().filter(is_child);
    let names: Vec<String> = children.filter_map(named).take(NAMED_MAX).collect();
    let note = format!("the command has ended, but the lock waits for {}", names.join(", "));
    (!names.is_empty()).then_some(note)
}
