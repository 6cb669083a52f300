//! The files in which both sides remember a `quorumd recover` (`split_brain/replaced.rs`).
//!
//! - `recoveries`, on the recovered member, says when it has left which cluster, and when its
//!   daemon first started after that. Without the file, the old voters are not told.
//! - `replaced`, on an old voter, keeps it stopped. An operator deletes the file to undo that.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorumd_base::{Boot, ClusterId, NodeId, Span, Term, log};
use quorumd_engine::replica::LastMember;
use quorumd_engine::split_brain::HostTime;
use quorumd_engine::split_brain::replaced::DatedReport;
use quorumd_engine::wire::RecoveryReport;
use quorumd_support::os::replace_file;
use serde::{Deserialize, Serialize};

use super::process::clock::Clock;
use super::process::error::StartError;

const RECOVERIES: &str = "recoveries";
pub(crate) const REPLACED_FILE: &str = "replaced";

#[derive(Serialize, Deserialize)]
struct Recovery {
    /// The cluster that the member has left.
    cluster: u64,
    member: u64,
    boot: u64,
    last_term: u64,
    at: HostTime,
    /// The daemon's first start after `recover`.
    started: Option<HostTime>,
}

#[derive(Serialize, Deserialize)]
struct Replaced {
    /// The file says nothing about a cluster that the data directory joins or starts later.
    cluster: u64,
    /// The name of the recovered member.
    by: String,
}

fn read_list(data_dir: &Path) -> Vec<Recovery> {
    let text = fs::read(data_dir.join(RECOVERIES)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn write_list(data_dir: &Path, list: &[Recovery]) -> io::Result<()> {
    replace_file(&data_dir.join(RECOVERIES), 0o600, serde_json::to_vec(list)?)
}

/// Records that a member leaves its cluster now, and returns the path of the file. The record has
/// no effect while the member's log still belongs to that cluster.
pub(crate) fn record_recovery(data_dir: &Path, member: &LastMember) -> io::Result<PathBuf> {
    let cluster = member.cluster().get();
    let mut list = read_list(data_dir);
    list.retain(|earlier| earlier.cluster != cluster);
    list.push(Recovery {
        cluster,
        member: member.log().identity.node.get(),
        boot: member.log().boot.get(),
        last_term: member.all.term.get(),
        at: Clock.host_time(),
        started: None,
    });

    write_list(data_dir, &list)?;
    Ok(data_dir.join(RECOVERIES))
}

/// Records `now` if this is the daemon's first start after a recovery. Returns the recoveries of
/// this data directory, by the cluster that each has left.
pub(super) fn record_start(data_dir: &Path, now: HostTime) -> BTreeMap<ClusterId, DatedReport> {
    let mut list = read_list(data_dir);
    if list.iter().any(|recovery| recovery.started.is_none()) {
        for recovery in &mut list {
            recovery.started.get_or_insert(now);
        }
        // If this fails, a later start counts as the first, which stops no further cluster.
        if let Err(error) = write_list(data_dir, &list) {
            log::warn!(%error, "cannot write the file `{RECOVERIES}` in the data directory");
        }
    }

    let report = |Recovery { cluster, member, boot, last_term, at, started }| {
        let started = started.unwrap_or(now);
        let report = RecoveryReport {
            member: NodeId(member),
            boot: Boot(boot),
            last_term: Term(last_term),
            at: at.wall(),
            age: started.since(at),
            is_first_hand: true,
            started_at: started.wall(),
            start_age: Span::ZERO,
        };
        (ClusterId(cluster), DatedReport { report, at: started })
    };
    list.into_iter().map(report).collect()
}

pub(super) fn write_replaced(data_dir: &Path, cluster: ClusterId, by: String) -> io::Result<()> {
    let text = serde_json::to_vec(&Replaced { cluster: cluster.get(), by })?;
    replace_file(&data_dir.join(REPLACED_FILE), 0o600, text)
}

/// Returns the name of the member whose recovery has replaced `cluster`. Fails if the file exists
/// and cannot be read, because the node must then not serve.
pub(super) fn read_replaced(
    data_dir: &Path,
    cluster: Option<ClusterId>,
) -> Result<Option<String>, StartError> {
    let path = data_dir.join(REPLACED_FILE);
    let read = || -> io::Result<Replaced> { Ok(serde_json::from_slice(&fs::read(&path)?)?) };
    match read() {
        Ok(file) => Ok((cluster == Some(ClusterId(file.cluster))).then_some(file.by)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => {
            let what = format!(
                "{} cannot be read, so `quorumd recover` may have replaced this cluster (see \
                 \"Old voters have returned\" in docs/operations/recovery.md)",
                path.display()
            );
            Err(StartError::Io { what, source })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::host_time_at as at;

    #[test]
    fn only_the_first_start_after_a_recovery_is_recorded() {
        let directory = tempfile::tempdir().unwrap();
        let recovery =
            Recovery { cluster: 7, member: 1, boot: 2, last_term: 1, at: at(100), started: None };
        write_list(directory.path(), &[recovery]).unwrap();

        for second in [130, 900] {
            let dated = record_start(directory.path(), at(second))[&ClusterId(7)];
            assert_eq!((dated.at, dated.report.started_at), (at(130), at(130).wall()));
            assert_eq!((dated.report.at, dated.report.age), (at(100).wall(), Span::from_secs(30)));
        }
    }

    #[test]
    fn a_stop_holds_for_its_cluster_and_a_damaged_file_does_not_end_it() {
        let directory = tempfile::tempdir().unwrap();
        let read = |cluster| read_replaced(directory.path(), Some(ClusterId(cluster)));
        assert_eq!(read(7).unwrap(), None);

        write_replaced(directory.path(), ClusterId(7), "q1".to_owned()).unwrap();
        assert_eq!(read(7).unwrap().as_deref(), Some("q1"));
        assert_eq!(read(8).unwrap(), None);

        fs::write(directory.path().join(REPLACED_FILE), "").unwrap();
        assert!(read(7).unwrap_err().to_string().contains("may have replaced this cluster"));
    }
}
