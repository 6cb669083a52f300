//! The file that names the lease of a service, from its grant until its release.
//!
//! The lease outlives its supervisor. Without this file, the queue entry of a killed holder or
//! standby would block the other hosts until the lease expires.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;

use quorumd_client::{HexId, Hold, HoldNote, ServiceId};
use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::timing::WorkKind;
use crate::unit::notes::{LEASE, RuntimeDir};

/// After an upgrade, the next version reads it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LeaseNote {
    pub(super) election: String,
    pub(super) ips: Vec<IpAddr>,
    pub(super) lease: HexId,
    pub(super) stage: Stage,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// Nothing runs under the lease, except for units, which have a note of their own.
    Granted,
    /// The lease has no units, and this host may have its virtual IPs.
    Held(HoldNote),
    /// The guard has left the virtual IPs to the next supervisor.
    Left(HoldNote),
}

impl LeaseNote {
    /// Returns the note of a supervisor that has ended. The lease of an unreadable note expires.
    pub(super) fn orphaned(notes: &RuntimeDir) -> Option<Self> {
        let directory = notes.path()?;
        let note = serde_json::from_slice(&fs::read(directory.join(LEASE)).ok()?).ok()?;
        File::open(directory).ok()?.try_lock().is_ok().then_some(note)
    }

    pub(super) fn write(&self, notes: &RuntimeDir) -> io::Result<()> {
        notes.replace(LEASE, &serde_json::to_vec(self)?)
    }
}

/// Keeps the note of a running supervisor up to date.
pub(crate) struct LeaseRecorder {
    notes: RuntimeDir,
    election: String,
    ips: Vec<IpAddr>,
    /// Shows that a supervisor is alive. Those that were started by hand may share the directory.
    _lock: File,
}

impl LeaseRecorder {
    /// Returns `None` without a usable directory.
    pub(super) fn new(notes: &RuntimeDir, id: &ServiceId, addresses: &[Address]) -> Option<Self> {
        let lock = File::open(notes.path()?).ok()?;
        lock.lock_shared().ok()?;

        let ips = addresses.iter().map(|address| address.ip).collect();
        Some(Self { notes: notes.clone(), election: id.to_string(), ips, _lock: lock })
    }

    pub(crate) fn granted(&self, lease: HexId) {
        self.record(lease, Stage::Granted);
    }

    pub(crate) fn held(&self, hold: &Hold, kind: WorkKind) {
        let stage = if kind.is_units() { Stage::Granted } else { Stage::Held(hold.note()) };
        self.record(hold.lease(), stage);
    }

    pub(crate) fn released(&self) {
        self.notes.forget_lease();
    }

    fn record(&self, lease: HexId, stage: Stage) {
        let note =
            LeaseNote { election: self.election.clone(), ips: self.ips.clone(), lease, stage };
        // With an older note or none, a failover only takes longer.
        let _ = note.write(&self.notes);
    }
}
