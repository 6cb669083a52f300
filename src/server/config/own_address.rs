//! Finds the address of a learner whose configuration has none.
//!
//! The sockets here only look routes up, and send nothing.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use crate::node::saved_ips;

/// Any port does for the lookup of a route.
const PORT: u16 = 9;

/// Returns the address at which the voters should dial this host: its last one, or else the IP
/// address from which it reaches them. Only a host that has never had an address waits for DNS.
pub(super) fn find(
    data_dir: &Path,
    last_address: Option<String>,
    voters: &BTreeMap<String, String>,
    port: u16,
) -> Option<String> {
    let ip_of = |address: &String| address.parse().ok().map(|it: SocketAddr| it.ip());
    let last_ip = last_address.as_ref().and_then(ip_of);

    let ip = last_ip.filter(|ip| is_local(*ip)).or_else(|| {
        let known = voters.values().filter_map(ip_of).chain(saved_ips(data_dir).into_values());
        // The voters have reached the last address, so the route to it probably leads to them too.
        known.chain(last_ip).find_map(source_for)
    });
    if ip.is_none() && last_address.is_some() {
        return last_address;
    }

    let resolved = voters.values().filter_map(|address| address.to_socket_addrs().ok());
    let ip = ip.or_else(|| resolved.flatten().find_map(|voter| source_for(voter.ip())))?;
    Some(SocketAddr::new(ip, port).to_string())
}

/// Returns true if this host has the IP address. Binding it proves nothing, because of
/// `ip_nonlocal_bind`.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    match ip {
        // There is no route from an address that the host does not have.
        IpAddr::V4(_) => UdpSocket::bind((ip, 0)).and_then(|it| it.connect((ip, PORT))).is_ok(),
        // A host reaches its own address from that address (RFC 6724, section 5, rule 1).
        IpAddr::V6(_) => source_for(ip) == Some(ip),
    }
}

/// Returns the IP address from which this host reaches `target`.
fn source_for(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, PORT)).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}
