//! The network interfaces of this host, as getifaddrs(3) lists them.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage};

/// An interface that is up and has a carrier.
#[derive(Clone, Debug)]
pub struct Interface {
    pub(super) name: String,
    pub(super) index: u32,
    /// `None` for other kinds of links, such as tunnels.
    pub(super) ethernet: Option<LinkAddr>,
}

impl Interface {
    pub(crate) fn exists(name: &str) -> bool {
        nix::net::if_::if_nametoindex(name).is_ok()
    }

    /// Returns the interface, or the reason why it cannot carry traffic.
    pub fn working(name: &str) -> Result<Self, String> {
        let failed = |error| format!("cannot look at the interface {name}: {error}");
        // The entry of a link comes before those of its addresses.
        let entry = getifaddrs().map_err(failed)?.find(|entry| entry.interface_name == name);
        let entry = entry.ok_or_else(|| format!("there is no interface {name}"))?;
        if !entry.flags.contains(InterfaceFlags::IFF_UP) {
            return Err(format!("{name} is down"));
        }
        if !entry.flags.contains(InterfaceFlags::IFF_RUNNING) {
            return Err(format!("{name} has no carrier"));
        }
        let link = entry.address.and_then(|address| address.as_link_addr().copied());
        Ok(Self {
            name: name.to_owned(),
            index: nix::net::if_::if_nametoindex(name).map_err(failed)?,
            ethernet: link.filter(|link| link.hatype() == libc::ARPHRD_ETHER),
        })
    }
}

/// Returns the name of an interface that has this address.
pub fn interface_with(ip: IpAddr) -> io::Result<Option<String>> {
    let is_it = |address: SockaddrStorage| match ip {
        IpAddr::V4(ip) => address.as_sockaddr_in().is_some_and(|it| it.ip() == ip),
        IpAddr::V6(ip) => address.as_sockaddr_in6().is_some_and(|it| it.ip() == ip),
    };
    Ok(getifaddrs()?.find(|it| it.address.is_some_and(is_it)).map(|it| it.interface_name))
}

/// Returns the hardware addresses of all interfaces of this host.
pub(super) fn own_hardware_addresses() -> Vec<[u8; 6]> {
    let all = getifaddrs().into_iter().flatten();
    all.filter_map(|entry| entry.address?.as_link_addr()?.addr()).collect()
}

/// Parses the name of an interface.
pub fn interface_name(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
    match (1..libc::IFNAMSIZ).contains(&text.len()) && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err("the name of an interface as `ip link` shows it, such as eth0".to_owned()),
    }
}
