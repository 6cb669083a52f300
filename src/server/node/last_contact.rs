//! The file `last_contact`, in which a voter records when it last had a leader. An idle cluster
//! writes nothing else, so no other file tells how long a voter was down.
//!
//! `replica/history/epoch.rs` decides what a long absence means. Without the file there is none.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorumd_base::{WallMillis, log};
use quorumd_engine::replica::{CONTACT_INTERVAL, Role};
use tokio::task::spawn_blocking;

use super::{Clock, Node, Topic, sleep_at_most};

const NAME: &str = "last_contact";
/// The file has this many digits and a newline, so that it can be overwritten on a full disk.
const DIGITS: usize = 20;

pub(super) fn read(data_dir: &Path) -> Option<WallMillis> {
    let text = fs::read_to_string(data_dir.join(NAME)).ok()?;
    let digits = text.strip_suffix('\n').filter(|digits| digits.len() == DIGITS)?;
    digits.parse().ok().map(WallMillis)
}

fn write(data_dir: &Path, wall: WallMillis) -> io::Result<()> {
    let path = data_dir.join(NAME);
    let is_new = !path.exists();
    let file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all_at(format!("{:0DIGITS$}\n", wall.0).as_bytes(), 0)?;
    file.set_len(DIGITS as u64 + 1)?;
    file.sync_data()?;
    if is_new { File::open(data_dir)?.sync_all() } else { Ok(()) }
}

impl Node {
    /// Keeps the file current while this node is a voter and ready. Never returns.
    pub(super) async fn record_contact(self) {
        let mut changes = self.follow(Topic::Status);
        let data_dir = PathBuf::from(&self.status().storage.data_dir);
        loop {
            let status = self.status();
            if !status.replica.ready || status.replica.role == Role::Learner {
                changes.changed().await;
                continue;
            }

            let data_dir = data_dir.clone();
            let written = spawn_blocking(move || write(&data_dir, Clock.now().wall)).await;
            if let Ok(Err(error)) = written {
                log::warn!(%error, "cannot write the file `{NAME}` in the data directory");
            }
            sleep_at_most(CONTACT_INTERVAL.as_duration()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::WallMillis;

    use super::{NAME, read, write};

    #[test]
    fn a_damaged_file_tells_no_time_and_is_repaired() {
        let directory = tempfile::tempdir().unwrap();
        for text in ["", "17\n", "0000000180000000000", &"9".repeat(99)] {
            std::fs::write(directory.path().join(NAME), text).unwrap();
            assert_eq!(read(directory.path()), None, "{text:?}");
            write(directory.path(), WallMillis(17)).unwrap();
            assert_eq!(read(directory.path()), Some(WallMillis(17)));
        }
    }
}
