//! The times at which the fencer resets the host, one for each lease under which units run.
//!
//! A deadline is a symbolic link in `/run` whose target is `FENCE MICROSECONDS_SINCE_BOOT`. It
//! outlives a crash of either process, and the kernel never moves so short a link to swap space.
//! After an upgrade, a fencer and a supervisor of different versions share these links.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_client::{BootInstant, HexId};

use super::Fence;
use super::host::runtime_directory;
use super::schedule::Deadline;

/// The deadline of a host that must be reset at once. No renewal postpones it.
const AT_ONCE: Duration = Duration::ZERO;

/// The link of one lease.
#[derive(Debug)]
pub(crate) struct DeadlineLink(PathBuf);

impl DeadlineLink {
    pub(crate) fn of(lease: HexId) -> Self {
        Self(directory().join(lease.to_string()))
    }

    pub(crate) fn create(&self, fence: Fence, at: BootInstant) -> io::Result<()> {
        create_directory()?;
        self.write(Deadline { fence, at })
    }

    /// Moves an existing deadline. One that was removed stays so, because its units have stopped.
    pub(crate) fn postpone(&self, at: BootInstant) -> io::Result<()> {
        match read(&self.0) {
            Some(old) if old.at < at && old.at.since_boot() != AT_ONCE => {
                self.write(Deadline { at, ..old })
            }
            _ => Ok(()),
        }
    }

    /// Has the host reset now, if the deadline exists.
    pub(crate) fn expire(&self) -> io::Result<()> {
        let Some(old) = read(&self.0) else { return Ok(()) };
        self.write(Deadline { at: BootInstant::from_since_boot(AT_ONCE), ..old })
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        if self.0.is_symlink() { fs::remove_file(&self.0) } else { Ok(()) }
    }

    fn write(&self, Deadline { fence, at }: Deadline) -> io::Result<()> {
        let new = self.0.with_extension("new");
        // It exists only after a crash.
        let _ = fs::remove_file(&new);

        symlink(format!("{} {}", fence.name(), at.since_boot().as_micros()), &new)?;
        fs::rename(new, &self.0)
    }
}

pub(super) fn directory() -> PathBuf {
    runtime_directory().join("deadlines")
}

/// Fails on a host on which the fencer is not installed.
pub(super) fn create_directory() -> io::Result<()> {
    for path in [runtime_directory(), directory()] {
        match fs::create_dir(path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// The deadlines of all leases, as the fencer reads them.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    links: Vec<PathBuf>,
}

impl Deadlines {
    pub(super) fn read(&mut self, directory: &Path) -> Vec<Deadline> {
        // A listing can miss a link that is being replaced, so it only ever adds links.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let link = entry.path();
            if link.extension().is_none() && !self.links.contains(&link) {
                self.links.push(link);
            }
        }
        self.links.retain(|link| link.is_symlink());
        self.links.iter().filter_map(|link| read(link)).collect()
    }
}

fn read(link: &Path) -> Option<Deadline> {
    let target = fs::read_link(link).ok()?;
    let (fence, micros) = target.to_str()?.split_once(' ')?;
    let at = BootInstant::from_since_boot(Duration::from_micros(micros.parse().ok()?));
    Some(Deadline { fence: Fence::named(fence)?, at })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_takes_back_neither_a_reset_nor_a_removal() {
        let directory = tempfile::tempdir().unwrap();
        let link = DeadlineLink(directory.path().join("1f"));
        let second = |count| BootInstant::from_since_boot(Duration::from_secs(count));
        let mut deadlines = Deadlines::default();
        let mut after_renewal = |until| {
            link.postpone(second(until)).unwrap();
            Vec::from_iter(deadlines.read(directory.path()).iter().map(|it| it.at))
        };
        symlink("reboot 1", directory.path().join("crashed.new")).unwrap();

        link.write(Deadline { fence: Fence::Watchdog, at: second(10) }).unwrap();
        assert_eq!(after_renewal(20), [second(20)]);
        assert_eq!(after_renewal(15), [second(20)]);
        link.expire().unwrap();
        assert_eq!(after_renewal(30), [second(0)]);
        link.remove().unwrap();
        assert_eq!(after_renewal(40), []);
    }
}
