//! Adds and removes addresses, and hears of changes of links (rtnetlink(7)).
//!
//! An IPv4 address is always added as /32. With the prefix of its subnet it would become the
//! primary address whenever it is there first: the source of the host's own connections, whose
//! removal takes the host's own address and routes with it. A route of the lowest priority stands
//! in for the prefix, and the kernel removes it together with the address.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use quorumd_support::os::watch_readable;
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::ip::Address;

// From linux/netlink.h, linux/rtnetlink.h and linux/if_addr.h.
const HEAD_BYTES: usize = 16;
const NLM_F_REQUEST: u16 = 0x1;
const NLM_F_ACK: u16 = 0x4;
const NLM_F_REPLACE: u16 = 0x100;
const NLM_F_CREATE: u16 = 0x400;
const NLM_F_APPEND: u16 = 0x800;
const RTM_NEWLINK: u16 = 16;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_NEWROUTE: u16 = 24;
const RTMGRP_LINK: u32 = 0x1;
const RTMGRP_IPV4_IFADDR: u32 = 0x10;
const RTMGRP_IPV6_IFADDR: u32 = 0x100;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
/// The fields of `struct rtmsg` after the prefix: main table, static, on the link, unicast.
const ROUTE_KIND: [u8; 10] = [0, 0, 254, 4, 253, 1, 0, 0, 0, 0];
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
const IFA_F_NODAD: u32 = 0x2;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;

/// An address on an interface.
pub(crate) struct Assignment {
    socket: OwnedFd,
    /// `struct ifaddrmsg` and the address, with which each request begins.
    subject: Vec<u8>,
    /// The request for the route to the subnet, if an IPv4 address has a prefix.
    route: Option<Vec<u8>>,
    ip: IpAddr,
    was_added: bool,
}

impl Assignment {
    /// Adds nothing yet.
    pub(crate) fn new(address: Address, interface_index: u32) -> io::Result<Self> {
        let (family, octets) = match address.ip {
            IpAddr::V4(ip) => (AddressFamily::INET, ip.octets().to_vec()),
            IpAddr::V6(ip) => (AddressFamily::INET6, ip.octets().to_vec()),
        };
        let family = u8::try_from(family.as_raw()).expect("the families of addresses are small");

        // An IPv4 address must not become the primary one, so a route stands in for its prefix.
        let length = if address.ip.is_ipv4() { 32 } else { address.prefix_length };
        let route = match address.ip {
            IpAddr::V4(ip) if address.prefix_length < 32 => {
                let subnet = ip.to_bits() & !(u32::MAX >> address.prefix_length);
                let attributes = [
                    attribute(RTA_DST, &subnet.to_be_bytes()),
                    attribute(RTA_OIF, &interface_index.to_ne_bytes()),
                    attribute(RTA_PRIORITY, &i32::MAX.to_ne_bytes()),
                    attribute(RTA_PREFSRC, &octets),
                ];
                Some(
                    [&[family, address.prefix_length][..], &ROUTE_KIND, &attributes.concat()]
                        .concat(),
                )
            }
            _ => None,
        };

        let mut subject = vec![family, length, 0, 0];
        subject.extend(interface_index.to_ne_bytes());
        subject.extend(attribute(IFA_LOCAL, &octets));
        Ok(Self { socket: socket()?, subject, route, ip: address.ip, was_added: false })
    }

    /// Adds the address if it is missing, and lets it live for `seconds` from now.
    pub(crate) fn renew(&mut self, seconds: u32) -> io::Result<()> {
        let (preferred, flags) = match self.ip {
            IpAddr::V4(_) => (seconds, 0),
            // A preferred address would become the source of this host's own connections. The
            // search for duplicates takes longer than the address lives, and the route to the
            // prefix, which the host's own address needs too, would get the short lifetime.
            IpAddr::V6(_) => (0, IFA_F_NODAD | IFA_F_NOPREFIXROUTE),
        };
        let times = [preferred, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        let more = [attribute(IFA_CACHEINFO, &times), attribute(IFA_FLAGS, &flags.to_ne_bytes())];
        self.request(
            RTM_NEWADDR,
            NLM_F_CREATE | NLM_F_REPLACE,
            &[&self.subject[..], &more.concat()].concat(),
        )?;
        self.was_added = true;
        let Some(route) = &self.route else { return Ok(()) };
        match self.request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_APPEND, route) {
            // A network manager may just have removed the address again, or set the link down.
            Ok(()) | Err(Errno::EXIST | Errno::INVAL | Errno::NETDOWN) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the address, unless it or its interface is gone already.
    pub(crate) fn remove(self) -> io::Result<()> {
        if self.was_added { self.remove_leftover() } else { Ok(()) }
    }

    /// The same for an address that another process has added.
    pub(crate) fn remove_leftover(self) -> io::Result<()> {
        match self.request(RTM_DELADDR, 0, &self.subject) {
            Ok(()) | Err(Errno::ADDRNOTAVAIL | Errno::NODEV | Errno::NXIO) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The kernel has done the work and queued its reply when `send` returns.
    fn request(&self, kind: u16, flags: u16, content: &[u8]) -> Result<(), Errno> {
        let mut message = [&[0; HEAD_BYTES][..], content].concat();
        let length = u32::try_from(message.len()).expect("the message is short");
        message[..4].copy_from_slice(&length.to_ne_bytes());
        message[4..6].copy_from_slice(&kind.to_ne_bytes());
        message[6..8].copy_from_slice(&(NLM_F_REQUEST | NLM_F_ACK | flags).to_ne_bytes());
        rustix::net::send(&self.socket, &message, SendFlags::empty())?;
        let mut response = [0; HEAD_BYTES + 4];
        let (length, _) = rustix::net::recv(&self.socket, &mut response[..], RecvFlags::empty())?;
        let code = response[..length].get(HEAD_BYTES..).and_then(|code| code.try_into().ok());
        match code.map(i32::from_ne_bytes) {
            Some(0) => Ok(()),
            Some(code @ -4_095..0) => Err(Errno::from_raw_os_error(-code)),
            _ => Err(Errno::PROTO),
        }
    }
}

/// All values here have a multiple of four bytes, and so need no padding.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).expect("the value is short");
    [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat()
}

fn socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, None)?)
}

/// Detects when an interface appears, disappears, or changes its state.
pub(crate) struct LinkChanges(AsyncFd<OwnedFd>);

impl LinkChanges {
    pub(crate) fn listen() -> io::Result<Self> {
        Self::listen_to(RTMGRP_LINK)
    }

    /// Also hears of addresses, for [`disturbance`](Self::disturbance).
    pub(crate) fn listen_with_addresses() -> io::Result<Self> {
        Self::listen_to(RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR)
    }

    fn listen_to(groups: u32) -> io::Result<Self> {
        let socket = socket()?;
        rustix::net::bind(&socket, &SocketAddrNetlink::new(0, groups))?;
        watch_readable(socket).map(Self)
    }

    /// Waits for a change, and returns its type and its interface. Fails if changes were lost. This
    /// future may be dropped at any time.
    pub(crate) async fn next(&self) -> io::Result<(u16, u32)> {
        let read = |socket: &OwnedFd| {
            // `struct ifinfomsg` and `struct ifaddrmsg` both have the index after four bytes.
            let mut start = [0; HEAD_BYTES + 8];
            rustix::net::recv(socket, &mut start[..], RecvFlags::empty())?;
            let [_, _, _, _, kind @ .., a, b, c, d] = start;
            Ok((u16::from_ne_bytes([kind[0], kind[1]]), u32::from_ne_bytes([a, b, c, d])))
        };
        self.0.async_io(Interest::READABLE, read).await
    }

    /// Waits until an interface may have changed or lost an address.
    pub(crate) async fn disturbance(&self, index: u32) {
        while let Ok((kind, of)) = self.next().await {
            if of == index && matches!(kind, RTM_NEWLINK | RTM_DELADDR) {
                return;
            }
        }
    }
}
