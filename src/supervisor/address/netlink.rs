//! Adds and removes addresses, and hears of changes of links (rtnetlink(7)).

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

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
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTMGRP_LINK: u32 = 1;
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
        let mut subject = vec![family, address.prefix_length, 0, 0];
        subject.extend(interface_index.to_ne_bytes());
        subject.extend(attribute(IFA_LOCAL, &octets));
        Ok(Self { socket: socket()?, subject, ip: address.ip, was_added: false })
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
        self.request(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, &more.concat())?;
        self.was_added = true;
        Ok(())
    }

    /// Removes the address, unless it or its interface is gone already.
    pub(crate) fn remove(self) -> io::Result<()> {
        if self.was_added { self.remove_leftover() } else { Ok(()) }
    }

    /// The same for an address that another process has added.
    pub(crate) fn remove_leftover(self) -> io::Result<()> {
        match self.request(RTM_DELADDR, 0, &[]) {
            Ok(()) | Err(Errno::ADDRNOTAVAIL | Errno::NODEV | Errno::NXIO) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The kernel has done the work and queued its answer when `send` returns.
    fn request(&self, kind: u16, flags: u16, attributes: &[u8]) -> Result<(), Errno> {
        let mut message = [&[0; HEAD_BYTES][..], &self.subject, attributes].concat();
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

/// Tells when an interface appears, disappears, or changes its state.
pub(crate) struct LinkChanges(AsyncFd<OwnedFd>);

impl LinkChanges {
    #[expect(deprecated, reason = "the replacement is unsafe, and an OwnedFd keeps its contract")]
    pub(crate) fn listen() -> io::Result<Self> {
        let socket = socket()?;
        rustix::net::bind(&socket, &SocketAddrNetlink::new(0, RTMGRP_LINK))?;
        AsyncFd::new(socket).map(Self)
    }

    /// Waits for a change. Fails if changes were lost. This future may be dropped at any time.
    pub(crate) async fn next(&self) -> io::Result<()> {
        let discard = |socket: &OwnedFd| {
            Ok(rustix::net::recv(socket, &mut [0; 1][..], RecvFlags::empty()).map(drop)?)
        };
        self.0.async_io(Interest::READABLE, discard).await
    }
}
