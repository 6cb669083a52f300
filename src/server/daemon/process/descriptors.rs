//! Receives the open descriptors that systemd passes to a new process (sd_listen_fds(3)): the
//! listening socket of `quorumd.socket`, and those that an earlier process saved in the descriptor
//! store.
//!
//! `sockets` uses the socket, and `host/adopt.rs` the saved descriptors.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;

use anyhow::{Context, bail};
use quorumd_base::log;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::sockopt::socket_acceptconn;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::host::STORED_PROCESS_PREFIX;

/// Raises the soft limit on open files to the hard limit. Each caller needs descriptors, and
/// systemd starts processes with a soft limit of 1024.
pub(crate) fn raise_descriptor_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        log::warn!(%error, "cannot raise the limit on open files");
    }
}

/// The descriptors that this process received from systemd.
#[derive(Debug, Default)]
pub(crate) struct Descriptors {
    /// The listening socket for local callers.
    pub local: Option<UnixListener>,
    /// Pidfds of processes to which an earlier daemon had bound leases, with the names under which
    /// it stored them.
    pub processes: Vec<(String, OwnedFd)>,
}

impl Descriptors {
    /// Receives the descriptors. Must be called only once, before the process opens other
    /// descriptors. Outside systemd there are none.
    pub fn take() -> anyhow::Result<Self> {
        let given = sd_listen_fds::get().context("cannot read LISTEN_FDS and LISTEN_PID")?;
        Self::sort(given.into_iter().map(|(name, descriptor)| (name, descriptor.into_std())))
    }

    fn sort(given: impl Iterator<Item = (Option<String>, OwnedFd)>) -> anyhow::Result<Self> {
        let mut local = None;
        let mut processes = Vec::new();
        for (name, descriptor) in given {
            let name = name.unwrap_or_default();
            // systemd passes descriptors without this flag. Commands that the daemon starts must
            // not inherit them.
            fcntl_setfd(&descriptor, FdFlags::CLOEXEC)
                .with_context(|| format!("cannot use the descriptor {name:?} from systemd"))?;
            if name.starts_with(STORED_PROCESS_PREFIX) {
                processes.push((name, descriptor));
            } else if socket_acceptconn(&descriptor).unwrap_or(false) {
                if local.replace(UnixListener::from(descriptor)).is_some() {
                    bail!("systemd passed more than one socket: configure only one");
                }
            } else {
                // An older version does not know all names, for example after a downgrade.
                log::warn!(name, "closed a descriptor from systemd that has no known purpose");
            }
        }
        Ok(Self { local, processes })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::{UnixListener, UnixStream};

    use rustix::io::{FdFlags, fcntl_getfd, fcntl_setfd};

    use super::Descriptors;

    fn named(name: &str, descriptor: impl Into<OwnedFd>) -> (Option<String>, OwnedFd) {
        (Some(name.to_owned()), descriptor.into())
    }

    #[test]
    fn descriptors_are_known_by_their_names_and_kinds() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("s");
        let listener = UnixListener::bind(&path).expect("a free path");
        fcntl_setfd(&listener, FdFlags::empty()).expect("a descriptor has flags");
        let null = || File::open("/dev/null").expect("every system has /dev/null");
        let (stream, _other) = UnixStream::pair().expect("two sockets");
        let given = vec![
            named("process-7", null()),
            named("quorumd.socket", listener),
            named("unheard-of", stream),
            (None, null().into()),
        ];
        let found = Descriptors::sort(given.into_iter()).expect("one socket is allowed");
        let local = found.local.expect("the socket is listening");
        assert_eq!(local.local_addr().unwrap().as_pathname(), Some(&*path));
        assert_eq!(fcntl_getfd(&local).unwrap(), FdFlags::CLOEXEC);
        let names: Vec<&str> = found.processes.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["process-7"]);
    }

    #[test]
    fn two_sockets_are_refused() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let listen = |name| UnixListener::bind(directory.path().join(name)).expect("a free path");
        let given = vec![named("a", listen("a")), named("b", listen("b"))];
        let said = Descriptors::sort(given.into_iter()).expect_err("two sockets").to_string();
        assert!(said.contains("more than one socket"), "{said}");
    }
}
