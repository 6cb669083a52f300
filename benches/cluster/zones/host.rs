//! Gives a host its own network namespace and disk, runs programs there, and measures its delays.

use std::fs::File;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::delays::Delays;
use super::disk::Disk;
use super::network::{Network, address};

/// Number of round trips and of fsyncs whose median is a host's delay.
const PROBES: usize = 9;
const ECHO_TIMEOUT: Duration = Duration::from_secs(10);

/// A host. Its namespace is deleted when it is dropped.
pub struct Host {
    name: String,
    pub ip: IpAddr,
    pub disk: Disk,
}

impl Host {
    /// Creates a host, and plugs it into a network under this number.
    pub fn new(network: &Arc<Network>, number: usize) -> Result<Self> {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let name = format!("host{}", CREATED.fetch_add(1, Ordering::Relaxed));
        network.plug(number, &name);
        Ok(Self { name, ip: address(number).parse()?, disk: Disk::new()? })
    }

    /// Returns the file of the host's network namespace.
    pub fn namespace(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.name)
    }

    /// Makes a command run on this host.
    pub fn adopt(&self, command: &mut Command) -> Result<()> {
        let (namespace, disk) = (File::open(self.namespace())?, self.disk.clone());
        // SAFETY: Both functions only make system calls.
        unsafe { command.pre_exec(move || enter(&namespace).and_then(|()| disk.attach())) };
        Ok(())
    }

    /// Measures round trips to another host, and fsyncs of a file in `directory`. The calling
    /// thread keeps this host's disk.
    pub fn measure(&self, other: &Self, directory: &Path) -> Result<Delays> {
        let (near, far) = (self.bind()?, other.bind()?);
        near.connect(far.local_addr()?)?;
        far.connect(near.local_addr()?)?;
        let round_trip = median_time(|| {
            near.send(&[0])?;
            far.recv(&mut [0])?;
            far.send(&[0])?;
            near.recv(&mut [0]).map(drop)
        })?;

        self.disk.attach().context("cannot delay fsyncs, which needs Linux 5.19 with seccomp")?;
        let file = tempfile::tempfile_in(directory)?;
        Ok(Delays { round_trip, fsync: median_time(|| file.sync_data())? })
    }

    fn bind(&self) -> io::Result<UdpSocket> {
        let socket = within(&self.namespace(), || UdpSocket::bind((self.ip, 0)))?;
        socket.set_read_timeout(Some(ECHO_TIMEOUT))?;
        Ok(socket)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        // As `ip netns delete` does. The namespace ends with its last process and socket.
        let _ = nix::mount::umount2(&self.namespace(), nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Creates a socket in a network namespace. It stays there, whichever thread uses it.
pub fn within<T>(namespace: &Path, create: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let own = File::open("/proc/thread-self/ns/net")?;
    enter(&File::open(namespace)?)?;
    let socket = create();
    enter(&own)?;
    socket
}

fn enter(namespace: &File) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

fn median_time(probe: impl Fn() -> io::Result<()>) -> io::Result<Duration> {
    let mut times = [Duration::ZERO; PROBES];
    for time in &mut times {
        let began = Instant::now();
        probe()?;
        *time = began.elapsed();
    }
    times.sort_unstable();
    Ok(times[PROBES / 2])
}
