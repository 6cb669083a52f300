//! Waits for the other generators, whose units may need drop-ins too.
//!
//! systemd runs all generators at once, as children of one process, and offers no order among them.

use std::fs;
use std::os::unix::process::parent_id;
use std::time::{Duration, Instant};

use quorumd_support::os::ProcessStat;

use quorumd_support::terminal::print_note;

/// Well below the time after which systemd gives up on all generators.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns when this is the last generator that runs, or at once if systemd has not started it.
pub(super) fn wait_for_other_generators() {
    let parent = parent_id();
    let name = fs::read(format!("/proc/{parent}/comm")).unwrap_or_default();
    if !name.starts_with(b"(sd-") {
        return;
    }

    let deadline = Instant::now() + WAIT_MAX;
    while !is_last_child(parent) {
        if Instant::now() >= deadline {
            print_note("another systemd generator hangs, so its units may start on a standby");
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn is_last_child(parent: u32) -> bool {
    // The parent sleeps only after it has started the last generator.
    if !ProcessStat::read(parent).is_ok_and(|stat| stat.state == 'S') {
        return false;
    }

    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| *pid != std::process::id())
        .filter_map(|pid| ProcessStat::read(pid).ok())
        .all(|stat| stat.parent.cast_unsigned() != parent || stat.has_ended())
}
