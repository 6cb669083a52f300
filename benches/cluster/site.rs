//! Says where the servers and clients of one cluster run: on the loopback interface, or in zones.
//!
//! The first nodes are the members. In zones, further nodes are hosts without a member. Each of
//! them uses one member over the network: through an agent for quorumd, and directly for its peers.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::net::{TcpSocket, TcpStream};

use crate::servers::free_ports;
use crate::zones::delays::Delays;
use crate::zones::host::within;
use crate::zones::{Overshoot, Zones};

/// The number of members, except where `--voters` applies.
pub const MEMBERS: usize = 3;

/// Creates the sites of a benchmark.
pub struct Sites {
    /// The directory in which each site gets its own.
    pub directory: PathBuf,
    pub members: usize,
    /// The delays of new sites, or `None` for the loopback interface and the real disk.
    pub delays: Option<Delays>,
    pub overshoot: Overshoot,
    /// What the hosts of all new sites have measured.
    pub measured: RefCell<Vec<Delays>>,
}

/// The hosts and the empty directory for one cluster.
pub struct Site {
    pub members: usize,
    zones: Option<Zones>,
    overshoot: Overshoot,
    directory: TempDir,
}

/// A server's TCP port, as the clients on one host reach it.
#[derive(Clone, Deserialize, Serialize)]
pub struct Endpoint {
    namespace: Option<PathBuf>,
    pub address: SocketAddr,
}

/// Returns the node without a member that uses this member.
pub fn remote_host_of(member: usize, members: usize) -> usize {
    members + member
}

impl Sites {
    /// Creates a site, and verifies its delays. Only zones have a number of hosts.
    pub fn create(&self, hosts: usize) -> Result<Site> {
        let directory = tempfile::Builder::new().prefix("bench-").tempdir_in(&self.directory)?;
        let Self { members, overshoot, .. } = *self;
        let mut site = Site { members, zones: None, overshoot, directory };
        if let Some(delays) = self.delays {
            site.zones = Some(Zones::new(hosts)?);
            self.measured.borrow_mut().push(site.set_delays(delays)?);
        }
        Ok(site)
    }

    /// Returns the median of the delays that were measured in new sites.
    pub fn median_delays(&self) -> Option<Delays> {
        median(&self.measured.borrow())
    }
}

impl Site {
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn zones(&self) -> Result<&Zones> {
        self.zones.as_ref().context("this measurement needs zones")
    }

    pub fn nodes(&self) -> usize {
        self.zones.as_ref().map_or(self.members, |zones| zones.hosts.len())
    }

    /// Changes the delays of all hosts, and returns the median of what they have then measured.
    pub fn set_delays(&mut self, delays: Delays) -> Result<Delays> {
        let zones = self.zones.as_mut().context("only zones have delays")?;
        let measured = zones.set(delays, self.directory.path(), self.overshoot)?;
        median(&measured).context("the zones have no hosts")
    }

    /// Returns the number of fsyncs that the disks in the zones have delayed, for each host.
    pub fn fsyncs(&self) -> Vec<u64> {
        self.zones.iter().flat_map(|zones| &zones.hosts).map(|host| host.disk.fsyncs()).collect()
    }

    /// Fails unless each of the first `servers` hosts has had an fsync since `before`.
    pub fn require_fsyncs(&self, before: &[u64], servers: usize) -> Result<()> {
        let is_bypassed = before.iter().zip(self.fsyncs()).take(servers).any(|(a, b)| *a == b);
        ensure!(!is_bypassed, "a server has not called fsync, so its disk would have no delay");
        Ok(())
    }

    /// Returns the address of each member with its port.
    pub fn addresses(&self, ports: impl IntoIterator<Item = u16>) -> Vec<SocketAddr> {
        self.ips().into_iter().zip(ports).map(SocketAddr::from).collect()
    }

    /// Returns `N` groups of addresses, each with an unused port for each member.
    pub fn free_addresses<const N: usize>(&self) -> Result<[Vec<SocketAddr>; N]> {
        Ok(free_ports(self.members)?.map(|ports| self.addresses(ports)))
    }

    pub fn ips(&self) -> Vec<IpAddr> {
        let ip = |member: usize| match &self.zones {
            Some(zones) => zones.hosts[member].ip,
            None => Ipv4Addr::LOCALHOST.into(),
        };
        (0..self.members).map(ip).collect()
    }

    /// Returns, for each node, how its clients reach their member.
    pub fn endpoints(&self, members: &[SocketAddr]) -> Vec<Endpoint> {
        let endpoint = |node: usize| Endpoint {
            namespace: self.zones.as_ref().map(|zones| zones.hosts[node].namespace()),
            address: members[node % self.members],
        };
        (0..self.nodes()).map(endpoint).collect()
    }

    /// Makes each command run on the host of its position.
    pub fn place(&self, commands: impl IntoIterator<Item = Command>) -> Result<Vec<Command>> {
        let mut commands = Vec::from_iter(commands);
        let hosts = self.zones.iter().flat_map(|zones| &zones.hosts);
        hosts.zip(&mut commands).try_for_each(|(host, command)| host.adopt(command))?;
        Ok(commands)
    }
}

impl Endpoint {
    pub fn loopback(port: u16) -> Self {
        Self { namespace: None, address: (Ipv4Addr::LOCALHOST, port).into() }
    }

    pub async fn connect(&self) -> Result<TcpStream> {
        let socket = match &self.namespace {
            Some(namespace) => within(namespace, TcpSocket::new_v4)?,
            None => TcpSocket::new_v4()?,
        };
        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

fn median(measured: &[Delays]) -> Option<Delays> {
    let of = |part: fn(&Delays) -> _| {
        let mut times = Vec::from_iter(measured.iter().map(part));
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    };
    Some(Delays { round_trip: of(|it| it.round_trip)?, fsync: of(|it| it.fsync)? })
}
