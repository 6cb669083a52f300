//! Finds out whether the control group of a unit still has processes, and whether they hang.

use std::io::ErrorKind;
use std::path::Path;

use rustix::process::Pid;
use serde::{Deserialize, Serialize};

use super::procfs::{describe, entries, field, parse_id, read};

/// Where systemd keeps its hierarchy in the unified, the hybrid and the legacy layout.
const HIERARCHIES: [&str; 3] =
    ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];

/// A control group with all its descendants, named as in systemd's property `ControlGroup`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cgroup(pub(crate) String);

/// A thread in uninterruptible sleep. If two samples are equal, it has not run in between.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BlockedThread {
    pub(crate) description: String,
    pub(crate) context_switches: String,
}

impl Cgroup {
    pub(crate) fn is_populated(&self) -> bool {
        let Some(directory) = self.directory() else { return false };

        // Unlike the lists of members, this flag includes a process that hangs while it exits.
        match std::fs::read_to_string(format!("{directory}/cgroup.events")) {
            Ok(events) => !events.contains("populated 0"),
            Err(error) if error.kind() == ErrorKind::NotFound => !threads(&directory).is_empty(),
            Err(_) => true,
        }
    }

    /// Names one of its processes.
    pub(crate) fn describe_member(&self) -> String {
        self.threads().first().map_or("a process that exits".to_owned(), |&id| describe(id))
    }

    pub(crate) fn blocked_threads(&self) -> Vec<BlockedThread> {
        let sample = |id: Pid| {
            let status = read(&format!("/proc/{id}/status"));
            if !field(&status, "State")?.starts_with('D') {
                return None;
            }
            let context_switches = field(&status, "voluntary_ctxt_switches")?.to_owned();
            Some(BlockedThread { description: describe(id), context_switches })
        };
        self.threads().into_iter().filter_map(sample).collect()
    }

    fn threads(&self) -> Vec<Pid> {
        self.directory().map(|directory| threads(&directory)).unwrap_or_default()
    }

    /// Returns `None` if the group was removed, which the kernel allows only when it is empty.
    fn directory(&self) -> Option<String> {
        let mut candidates = HIERARCHIES.iter().map(|root| format!("{root}{}", self.0));
        candidates.find(|directory| Path::new(directory).exists())
    }
}

fn threads(directory: &str) -> Vec<Pid> {
    let lists = ["cgroup.threads", "tasks"].map(|name| read(&format!("{directory}/{name}")));
    let mut found: Vec<Pid> = lists.concat().lines().filter_map(parse_id).collect();

    for child in entries(directory).filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir())) {
        found.extend(threads(&child.path().to_string_lossy()));
    }
    found
}
