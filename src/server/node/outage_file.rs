//! The file `outages`, in which a voter keeps the record of `split_brain/outages.rs`.
//!
//! A file that is missing or damaged proves no outage, and so stops nothing.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use quorumd_base::{Boot, log};
use quorumd_engine::split_brain::outages::{NOTE_EVERY, Outages};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::{Clock, Node, Topic, sleep_at_most};

const NAME: &str = "outages";
/// The file is padded to this length, so that it can be overwritten on a full disk.
const BYTES: usize = 4_096;

fn read(data_dir: &Path) -> Option<Outages> {
    serde_json::from_slice(&fs::read(data_dir.join(NAME)).ok()?).ok()
}

/// Writes the record, and returns the one that is then certainly on the disk.
fn write(data_dir: &Path, outages: Outages, synced: Option<Outages>) -> io::Result<Outages> {
    let mut text = serde_json::to_vec(&outages)?;
    text.resize(text.len().max(BYTES), b' ');
    let path = data_dir.join(NAME);
    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.write_all_at(&text, 0)?;

    match synced {
        Some(synced) if !outages.needs_sync(&synced) => return Ok(synced),
        Some(_) => file.sync_data()?,
        None => {
            file.set_len(text.len() as u64)?;
            file.sync_all()?;
            File::open(data_dir)?.sync_all()?;
        }
    }
    Ok(outages)
}

/// Continues the record in `boot`. Must be called as soon as `raft.log` is open, which counts a
/// boot even if the process gets no further. The next boot trusts only a record of this one.
pub(crate) fn resume_outages(data_dir: &Path, boot: Boot) {
    let Some(earlier) = read(data_dir) else { return };
    if let Err(error) = write_or_remove(data_dir, earlier.resume(boot, Clock.host_time()), None) {
        log::warn!(%error, "cannot write the file `{NAME}` in the data directory");
    }
}

/// An outdated file would pass off the time since its last note as an outage.
fn write_or_remove(
    data_dir: &Path,
    outages: Outages,
    synced: Option<Outages>,
) -> io::Result<Outages> {
    write(data_dir, outages, synced).inspect_err(|_| {
        let _ = fs::remove_file(data_dir.join(NAME));
    })
}

/// Writes each version of the record, or the latest one if the disk is slow.
async fn save(data_dir: PathBuf, mut record: watch::Receiver<Outages>) {
    let (mut synced, mut has_warned) = (None, false);
    while record.changed().await.is_ok() {
        let (data_dir, outages) = (data_dir.clone(), record.borrow_and_update().clone());
        let before = synced.take();
        match spawn_blocking(move || write_or_remove(&data_dir, outages, before)).await {
            Ok(Ok(on_disk)) => (synced, has_warned) = (Some(on_disk), false),
            Ok(Err(error)) if !has_warned => {
                log::warn!(%error, "cannot write the file `{NAME}` in the data directory");
                has_warned = true;
            }
            Ok(Err(_)) => {}
            Err(_) => return,
        }
    }
}

impl Node {
    /// Starts the tasks that keep the record, and returns it. A disk that hangs delays no note.
    pub(super) fn record_outages(&self) -> watch::Receiver<Outages> {
        let status = self.status();
        let (data_dir, boot) = (PathBuf::from(&status.storage.data_dir), status.replica.boot);
        let resumed = read(&data_dir).filter(|outages| outages.belong_to(boot));

        let (sender, record) = watch::channel(resumed.unwrap_or_else(|| Outages::new(boot)));
        tokio::spawn(save(data_dir, record.clone()));
        tokio::spawn(self.clone().note_leaders(sender));
        record
    }

    async fn note_leaders(self, record: watch::Sender<Outages>) {
        let mut changes = self.follow(Topic::Status);
        loop {
            let status = self.status();
            let replica = &status.replica;
            let votes = replica.membership.is_voter(replica.node);

            // A cluster does not depend on a learner, so a learner's outages say nothing about it.
            let mut outages = Outages::new(replica.boot);
            if votes {
                outages.clone_from(&record.borrow());
                outages.observe(replica.leader.map(|_| replica.term), Clock.host_time());
            }
            if outages != *record.borrow() {
                record.send_replace(outages);
            }

            tokio::select! {
                () = changes.changed() => {}
                () = sleep_at_most(NOTE_EVERY.as_duration()), if votes => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::Term;
    use quorumd_engine::split_brain::HostTime;

    use super::*;
    use crate::fixtures::host_time_at as at;

    #[test]
    fn the_record_outlasts_incomplete_starts_but_no_start_that_ignores_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut outages = Outages::new(Boot(1));
        outages.observe(Some(Term(1)), at(100));
        outages.observe(None, at(200));
        write(directory.path(), outages.clone(), None).unwrap();

        for boot in [Boot(2), Boot(3)] {
            resume_outages(directory.path(), boot);
            outages = outages.resume(boot, at(200));
            assert_eq!(read(directory.path()).as_ref(), Some(&outages));
        }
        resume_outages(directory.path(), Boot(5));
        assert_eq!(read(directory.path()), Some(Outages::new(Boot(5))));
    }

    #[test]
    fn a_damaged_file_is_repaired_and_the_longest_record_needs_no_more_space() {
        let mut outages = Outages::new(Boot(u64::MAX));
        for day in 1..100 {
            let wall_ms = 1_800_000_000_000 + day * 86_400_000;
            let now = HostTime { kernel: u64::MAX, uptime_ms: wall_ms, wall_ms };
            outages.observe(Some(Term(u64::MAX)), now);
        }

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(NAME);
        for text in ["", "{\"boot\": 1", &"x".repeat(2 * BYTES)] {
            fs::write(&path, text).unwrap();
            assert_eq!(read(directory.path()), None);
            write(directory.path(), outages.clone(), None).unwrap();
            assert_eq!(read(directory.path()).as_ref(), Some(&outages));
            assert_eq!(fs::read(&path).unwrap().len(), BYTES);
        }
    }
}
