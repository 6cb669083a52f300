//! The files in which both sides remember a `quorumd recover` (`split_brain/replaced.rs`).
//!
//! - `recoveries`, on the recovered member, says when it has left which cluster. Without the file,
//!   the old voters are not told.
//! - `replaced`, on an old voter, keeps it stopped. An operator deletes the file to undo that.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorumd_base::{Boot, ClusterId, NodeId, Span, Term};
use quorumd_engine::replica::LastMember;
use quorumd_engine::wire::RecoveryReport;
use quorumd_support::os::replace_file;
use serde::{Deserialize, Serialize};

use super::process::clock::{Clock, Reading};
use super::process::error::StartError;
use super::split_brain::replaced::DatedReport;

const RECOVERIES: &str = "recoveries";
pub(crate) const REPLACED_FILE: &str = "replaced";

#[derive(Serialize, Deserialize)]
struct Recovery {
    /// The cluster that the member has left.
    cluster: u64,
    member: u64,
    boot: u64,
    last_term: u64,
    at: Reading,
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
        at: Clock.reading(),
    });

    let path = data_dir.join(RECOVERIES);
    replace_file(&path, 0o600, serde_json::to_vec(&list)?)?;
    Ok(path)
}

/// Returns the recoveries of this data directory, by the cluster that each has left.
pub(super) fn read_recoveries(data_dir: &Path) -> BTreeMap<ClusterId, DatedReport> {
    let report = |Recovery { cluster, member, boot, last_term, at }| {
        let report = RecoveryReport {
            member: NodeId(member),
            boot: Boot(boot),
            last_term: Term(last_term),
            at: at.wall(),
            age: Span::ZERO,
            is_first_hand: true,
        };
        (ClusterId(cluster), DatedReport { report, at })
    };
    read_list(data_dir).into_iter().map(report).collect()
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
