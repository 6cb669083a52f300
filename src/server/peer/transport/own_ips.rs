//! Looks up this host's own IP addresses in its routes. The sockets here send nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Any port does for the lookup of a route.
const PORT: u16 = 9;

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
pub(crate) fn source_for(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, PORT)).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}
