//! The file that tells the next supervisor, even after a reboot, that its service is unmanaged.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::parts::Parts;
use crate::client::{HexId, ServiceId};
use crate::supervisor::fence::record::boot_id;
use crate::support::os::replace_file;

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
}

/// `None` if the supervisor has no directory.
pub(super) struct MarkerFile(Option<PathBuf>);

impl MarkerFile {
    /// Prefers the state directory, because systemd removes the notes when the supervisor stops.
    pub(super) fn of(id: &ServiceId, notes: Option<&Path>) -> Self {
        let state = env::var_os("STATE_DIRECTORY");
        let directory = state.as_deref().map(Path::new).or(notes);

        // Supervisors that were started by hand may share the directory.
        let name = format!("unmanaged-{id}.json").replace('/', "-");
        Self(directory.map(|directory| directory.join(name)))
    }

    pub(super) fn read(&self) -> io::Result<Marker> {
        let Some(path) = self.0.as_ref().filter(|path| path.exists()) else {
            return Ok(Marker::default());
        };
        let mut marker: Marker = serde_json::from_slice(&fs::read(path)?)
            .map_err(|error| io::Error::other(format!("{} is damaged: {error}", path.display())))?;
        marker.work.take_if(|work| work.boot != boot_id());
        Ok(marker)
    }

    /// Uses another thread, because this one renews the lease and the disk may hang.
    pub(super) async fn write(&self, marker: &Marker) -> io::Result<()> {
        let path = self.0.clone();
        let is_empty = *marker == Marker::default();
        let content = serde_json::to_vec(marker)?;

        let written = spawn_blocking(move || match path {
            Some(path) if is_empty && path.exists() => fs::remove_file(path),
            _ if is_empty => Ok(()),
            Some(path) => replace_file(&path, 0o600, content),
            None => Err(io::Error::new(ErrorKind::NotFound, "STATE_DIRECTORY is not set")),
        });
        written.await?
    }
}
