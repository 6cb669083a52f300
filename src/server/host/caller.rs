//! Identifies the process at the other end of a local connection, by what the kernel reports.
//!
//! `access.rs` decides what a caller may do.

use std::io;
use std::sync::Arc;

use quorumd_base::log;
use quorumd_support::socket_owner::loopback_user;
use tokio::net::{TcpStream, UnixStream};

use super::Process;
use super::process::is_no_process;

/// The process that called `connect(2)`, as the kernel recorded it then (unix(7), `SO_PEERCRED`).
///
/// The record does not change if the process passes its connection to another one, or later runs a
/// program of another user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The id of the user. A caller with the token of the loopback port has the daemon's own user,
    /// because reading the file with the token needs that user's rights.
    pub uid: u32,
    /// The id of the user's effective group.
    pub gid: u32,
    /// The supplementary groups of the process. Empty on a TCP port.
    pub supplementary_groups: Arc<[u32]>,
    /// The process id in the daemon's pid namespace. `None` on the TCP port, and for a process that
    /// this namespace does not show.
    pub pid: Option<u32>,
    /// The process itself, which stays the same even if the kernel reuses its id. `None` on the TCP
    /// port, if the process has already ended, or if the daemon has too many open files.
    pub process: Option<Arc<Process>>,
    /// True if only the user is known. The groups of the user then apply. The process may have
    /// fewer.
    pub is_user_only: bool,
}

impl Caller {
    /// Identifies the process that made the connection. Fails if the connection is already closed.
    pub fn of(socket: &UnixStream) -> io::Result<Self> {
        let credentials = socket.peer_cred()?;
        let pid = credentials.pid().and_then(|pid| u32::try_from(pid).ok()).filter(|pid| *pid > 0);
        let uid = credentials.uid();
        let gid = credentials.gid();
        let supplementary_groups = supplementary_groups(socket);
        let process = match Process::of_peer(socket, pid.unwrap_or(0), uid) {
            Ok(process) => Some(Arc::new(process)),
            Err(error) => {
                log::debug!(%error, ?pid, "cannot open the process of a caller");
                None
            }
        };
        Ok(Self { uid, gid, supplementary_groups, pid, process, is_user_only: false })
    }

    /// Returns true if the process that has connected had this id, and has exited.
    pub(crate) fn is_dead_process(&self, pid: u32) -> bool {
        self.pid == Some(pid)
            && match &self.process {
                Some(process) => !process.is_alive(),
                None => Process::open(pid).is_err_and(|error| is_no_process(&error)),
            }
    }

    /// Identifies the user that made a connection to a loopback port.
    pub fn of_loopback(socket: &TcpStream) -> io::Result<Self> {
        let uid = loopback_user(socket)?;
        Ok(Self { uid, is_user_only: true, ..Self::unknown() })
    }

    /// Creates a caller who may do nothing: the user and the group are `nobody` (65534).
    pub fn unknown() -> Self {
        Self {
            uid: 65_534,
            gid: 65_534,
            supplementary_groups: Arc::default(),
            pid: None,
            process: None,
            is_user_only: false,
        }
    }

    /// Creates the caller for a request with the token of the loopback port.
    pub fn with_token() -> Self {
        let uid = rustix::process::getuid();
        let gid = rustix::process::getgid();
        Self { uid: uid.as_raw(), gid: gid.as_raw(), ..Self::unknown() }
    }
}

/// Returns the groups that the caller had when it connected (`SO_PEERGROUPS`). `/proc` would not
/// show a caller outside the daemon's pid namespace.
///
/// The user and the pidfd are not taken from this call. It fails as a whole when open files run
/// out, and does not tell a kernel without pidfds from a process that has ended.
fn supplementary_groups(socket: &UnixStream) -> Arc<[u32]> {
    match zocket::peer_credentials(socket) {
        Ok(peer) => peer.groups.into_iter().flatten().map(zocket::Gid::as_raw).collect(),
        // Rules only ever allow, so a caller gains nothing from missing groups.
        Err(error) => {
            log::debug!(%error, "cannot read the groups of a caller");
            Arc::default()
        }
    }
}
