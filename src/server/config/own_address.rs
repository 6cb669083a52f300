//! Finds the address of a learner whose configuration has none.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

/// Returns the address at which the voters should dial this host.
pub(super) fn find(
    _data_dir: &Path,
    last_address: Option<String>,
    voters: &BTreeMap<String, String>,
    port: u16,
) -> Option<String> {
    let ip = own_ip(last_address.as_deref(), voters);
    ip.map(|ip| SocketAddr::new(ip, port).to_string()).or(last_address)
}

/// Returns true if this host has the IP address.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Returns the IP address from which this host reaches a voter. It keeps its last one if it can,
/// so that a restart does not wait for DNS.
fn own_ip(last_address: Option<&str>, voters: &BTreeMap<String, String>) -> Option<IpAddr> {
    let last = last_address.and_then(|address| address.parse::<SocketAddr>().ok());
    if let Some(ip) = last.map(|address| address.ip()).filter(|ip| is_local(*ip)) {
        return Some(ip);
    }

    let mut targets =
        voters.values().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    targets.find_map(|target| {
        let any: IpAddr = if target.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        // This only looks the route up, and sends nothing.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
    })
}
