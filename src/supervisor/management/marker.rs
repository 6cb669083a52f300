//! The file that tells the next supervisor, even after a reboot, that its service is unmanaged.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use quorumd_client::{HexId, ServiceId};
use quorumd_support::os::replace_file;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::parts::Parts;
use crate::fence::record::boot_id;

/// The default is stored as no file. After an upgrade, the next version reads it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    /// The lease that this host may have pinned.
    pub(super) lease: Option<HexId>,
    pub(super) is_hands_off: bool,
    pub(super) work: Option<LeftWork>,
}

/// What was running when the supervision ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeftWork {
    pub(super) boot: String,
    pub(super) token: u64,
    pub(super) ttl: Duration,
    pub(super) parts: Parts,
    pub(super) was_moved_here: bool,
}

impl Marker {
    /// Returns the work, unless a reboot has ended it.
    pub(super) fn running_work(&self) -> Option<&LeftWork> {
        self.work.as_ref().filter(|work| work.boot == boot_id())
    }
}

/// Stores a marker in two files: one with only the lease, and one that overrides it while the host
/// keeps its hands off. So `manage` only removes files, which works on a full disk.
pub(super) struct MarkerFile {
    /// The overriding file. `None` if the supervisor has no directory.
    path: Option<PathBuf>,
    /// Keeps a write that nobody waits for any more from undoing a later one.
    turn: Arc<Mutex<()>>,
}

impl MarkerFile {
    /// Prefers the state directory, because systemd removes the notes when the supervisor stops.
    pub(super) fn of(id: &ServiceId, notes: Option<&Path>) -> Self {
        let state = env::var_os("STATE_DIRECTORY");
        let directory = state.as_deref().map(Path::new).or(notes);

        // Supervisors that were started by hand may share the directory.
        let name = format!("unmanaged-{id}.json").replace('/', "-");
        Self { path: directory.map(|directory| directory.join(name)), turn: Arc::default() }
    }

    pub(super) fn read(&self) -> io::Result<Marker> {
        let mut paths = self.path.iter().flat_map(|path| [path.clone(), lease_path(path)]);
        let Some(path) = paths.find(|path| path.exists()) else { return Ok(Marker::default()) };
        serde_json::from_slice(&fs::read(&path)?)
            .map_err(|error| io::Error::other(format!("{} is damaged: {error}", path.display())))
    }

    /// Uses another thread, because this one renews the lease and the disk may hang.
    pub(super) async fn write(&self, marker: &Marker) -> io::Result<()> {
        let path = self.path.clone();
        let marker = marker.clone();
        let turn = self.turn.clone().lock_owned().await;

        let written = spawn_blocking(move || {
            let _turn = turn;
            match path {
                Some(path) if marker.is_hands_off => store(&path, &marker),
                Some(path) => {
                    store(&lease_path(&path), &marker)?;
                    store(&path, &Marker::default())
                }
                None if marker == Marker::default() => Ok(()),
                None => Err(io::Error::new(ErrorKind::NotFound, "STATE_DIRECTORY is not set")),
            }
        });
        written.await?
    }
}

fn lease_path(path: &Path) -> PathBuf {
    path.with_extension("lease")
}

fn store(path: &Path, marker: &Marker) -> io::Result<()> {
    if *marker == Marker::default() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }

    let content = serde_json::to_vec(marker)?;
    if fs::read(path).is_ok_and(|stored| stored == content) {
        return Ok(());
    }
    replace_file(path, 0o600, content)
}
