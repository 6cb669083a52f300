//! The file `diverged` in the data directory of a node whose state is wrong. A node does not start
//! while the file exists.
//!
//! `replica/divergence.rs` finds out whether a state is wrong. The content of the file is the
//! sentence that the node prints.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use quorumd_engine::replica::Divergence;

use crate::node::process::error::StartError;

const NAME: &str = "diverged";

/// Refuses the start if the state in this data directory is wrong.
pub fn refuse_diverged(data_dir: &Path) -> Result<(), StartError> {
    let path = data_dir.join(NAME);
    match fs::read(&path) {
        Ok(found) => Err(StartError::Diverged(String::from_utf8_lossy(&found).trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => {
            let what = format!("{} cannot be read", path.display());
            Err(StartError::Io { what, source })
        }
    }
}

/// Creates the file, and syncs it and the directory.
pub(super) fn write(data_dir: &Path, divergence: &Divergence) -> io::Result<()> {
    let mut file = File::create(data_dir.join(NAME))?;
    writeln!(file, "{divergence}")?;
    file.sync_all()?;
    File::open(data_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use quorumd_base::Index;
    use quorumd_engine::replica::Divergence;

    use super::{NAME, refuse_diverged, write};

    #[test]
    fn node_with_a_wrong_state_does_not_start_again() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path();
        refuse_diverged(path).expect("no file was written yet");
        let divergence = Divergence { index: Index(2_048), own: 10, expected: 7 };
        write(path, &divergence).expect("it can be written");
        let refused = refuse_diverged(path).expect_err("the file exists").to_string();
        for part in ["log entry 2048", "000000000000000a", "0000000000000007", "directory away"] {
            assert!(refused.contains(part), "{refused}");
        }
        std::fs::write(path.join(NAME), [0xff]).expect("it can be written");
        refuse_diverged(path).expect_err("the file counts even if its content is damaged");
    }
}
