//! Finds out whether another machine answers for a virtual IP of this host.
//!
//! That is only reported. The address stays, because a cloud answers for it until a unit of the
//! service has told the provider about the move, and a router with proxy ARP always does.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, ipproto};
use tokio::time::sleep;

use super::announce::{ADVERTISEMENT, Announcer, Mac, TYPE_ARP};
use super::interface::{Interface, own_hardware_addresses};

/// How long the other machines have to reply.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns a description of a machine that answers for `ip`, if there is one.
pub(super) async fn other_owner(ip: IpAddr, interface: &Interface) -> io::Result<Option<String>> {
    // The socket exists only for a moment, because it gets a copy of all such packets.
    let socket = listen(ip)?;
    Announcer::open()?.probe(ip, interface)?;
    sleep(RESPONSE_TIMEOUT).await;
    let own = own_hardware_addresses();
    let mut packet = [0; 64];
    // Each packet leaves room for a new one, so the loop needs a bound.
    for _ in 0..1_000 {
        let Ok((length, _)) = rustix::net::recv(&socket, &mut packet[..], RecvFlags::empty())
        else {
            break;
        };
        if let Some(mac) = claimant(ip, &packet[..length]).filter(|mac| !own.contains(mac)) {
            let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
            return Ok(Some(format!("another machine ({mac}) answers for {ip}")));
        }
    }
    Ok(None)
}

fn listen(ip: IpAddr) -> io::Result<OwnedFd> {
    let (family, kind, protocol) = match ip {
        IpAddr::V4(_) => {
            let arp =
                u32::from(u16::from_ne_bytes(TYPE_ARP)).try_into().ok().map(Protocol::from_raw);
            (AddressFamily::PACKET, SocketType::DGRAM, arp)
        }
        IpAddr::V6(_) => (AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6)),
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(family, kind, flags, protocol)?)
}

/// Returns the sender of an ARP packet or a neighbour advertisement that claims `ip`.
fn claimant(ip: IpAddr, packet: &[u8]) -> Option<Mac> {
    let (claimed, mac) = match ip {
        IpAddr::V4(ip) => (*packet.get(14..18)? == ip.octets(), packet.get(8..14)?),
        IpAddr::V6(ip) => {
            (*packet.get(8..24)? == ip.octets() && packet[0] == ADVERTISEMENT, packet.get(26..32)?)
        }
    };
    if claimed { mac.try_into().ok() } else { None }
}
