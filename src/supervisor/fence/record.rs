//! Tells the next boot that the host was fenced.
//!
//! The reset waits for no write, because the disk may be what hangs. So a note is written in the
//! background from the first SIGKILL on, and removed if the units do stop. After a reset, the note
//! is there if its write was fast enough.

use std::fs;
use std::path::PathBuf;
use std::sync::mpsc::{Sender, channel};
use std::time::SystemTime;

use quorumd_client::ServiceFailure;
use quorumd_support::os::{ProcessStat, kernel_boot_id, millis_since_1970, replace_file};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Note {
    boot: String,
    failure: ServiceFailure,
}

/// Removes the note when it is dropped.
#[derive(Debug)]
pub(crate) struct PendingReset {
    _ends_thread: Sender<()>,
}

impl PendingReset {
    /// Writes the note in the background. `units` are those that still run.
    pub(crate) fn begin(units: &str) -> Self {
        let detail = format!("this host was fenced: {units} did not stop in time");
        let failure = ServiceFailure { at_ms: millis_since_1970(SystemTime::now()), detail };
        let (sender, dropped) = channel();
        std::thread::spawn(move || {
            let Some(path) = note_path() else { return };
            let note = serde_json::to_vec(&Note { boot: boot_id(), failure }).unwrap_or_default();
            // Without the note, the history only says that the lease has expired.
            let _ = replace_file(&path, 0o600, &note);
            let _ = dropped.recv();
            let _ = fs::remove_file(path);
        });
        Self { _ends_thread: sender }
    }
}

/// Returns the reset that has ended an earlier boot, and forgets it.
pub(crate) fn last_reset() -> Option<ServiceFailure> {
    let path = note_path()?;
    let note = fs::read(&path).ok()?;
    fs::remove_file(path).ok()?;
    let note: Note = serde_json::from_slice(&note).ok()?;
    (note.boot != boot_id()).then_some(note.failure)
}

fn note_path() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("STATE_DIRECTORY")?).join("fenced.json"))
}

/// Returns a text that differs after each boot. A container keeps the kernel's id, but its first
/// process has another start time. The next version compares with this text after an upgrade.
pub(crate) fn boot_id() -> String {
    let kernel = kernel_boot_id().map(|id| id + "\n");
    let started = ProcessStat::read(1).map(|stat| stat.start_ticks.to_string());
    kernel.unwrap_or_default() + &started.unwrap_or_default()
}
