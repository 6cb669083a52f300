//! Tells the neighbours and the switches that an address is on this host now.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{MsgFlags, sendto};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::interface::Interface;

pub(super) type Mac = [u8; 6];

pub(super) const TYPE_ARP: [u8; 2] = [0x08, 0x06];
const TYPE_IPV6: [u8; 2] = [0x86, 0xdd];
/// Ethernet and IPv4, and the lengths of their addresses.
const ARP_HEAD: [u8; 6] = [0, 1, 0x08, 0x00, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_REPLY: [u8; 2] = [0, 2];
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
pub(super) const ADVERTISEMENT: u8 = 136;
const ROUTER: u8 = 0x80;
const OVERRIDE: u8 = 0x20;
/// The type and the length of the option "target link-layer address".
const TARGET_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// A socket that sends Ethernet frames and receives none (packet(7)).
pub(crate) struct Announcer(OwnedFd);

impl Announcer {
    pub(crate) fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        Ok(Self(socket_with(AddressFamily::PACKET, SocketType::RAW, flags, None)?))
    }

    /// Sends one announcement, if the interface is an Ethernet.
    pub(crate) fn announce(&self, ip: IpAddr, interface: &Interface) -> io::Result<()> {
        let Some((link, mac)) = interface.ethernet.and_then(|it| Some((it, it.addr()?))) else {
            return Ok(());
        };
        let frames = match ip {
            // RFC 5227 asks for a request, but some devices learn only from replies.
            IpAddr::V4(ip) => vec![arp(ARP_REQUEST, ip, mac, [0; 6]), arp(ARP_REPLY, ip, mac, mac)],
            IpAddr::V6(ip) => vec![advertisement(ip, mac, OVERRIDE | router_flag(interface))],
        };
        for frame in frames {
            sendto(self.0.as_raw_fd(), &frame, &link, MsgFlags::empty())?;
        }
        Ok(())
    }

    /// Probes for another owner of the address, in a way that changes no neighbour's cache (RFC
    /// 5227, RFC 4862).
    pub(super) fn probe(&self, ip: IpAddr, interface: &Interface) -> io::Result<()> {
        let Some((link, mac)) = interface.ethernet.and_then(|it| Some((it, it.addr()?))) else {
            return Ok(());
        };
        let frame = match ip {
            IpAddr::V4(ip) => {
                let head = [&[0xff; 6][..], &mac, &TYPE_ARP, &ARP_HEAD, &ARP_REQUEST, &mac];
                [&head.concat()[..], &[0; 4], &[0; 6], &ip.octets()].concat()
            }
            IpAddr::V6(ip) => {
                let group =
                    Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | ip.to_bits() & 0xff_ffff);
                let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
                multicast(mac, Ipv6Addr::UNSPECIFIED, group, message)
            }
        };
        Ok(sendto(self.0.as_raw_fd(), &frame, &link, MsgFlags::empty()).map(drop)?)
    }
}

fn arp(operation: [u8; 2], ip: Ipv4Addr, mac: Mac, target: Mac) -> Vec<u8> {
    let ip = ip.octets();
    [&[0xff; 6][..], &mac, &TYPE_ARP, &ARP_HEAD, &operation, &mac, &ip, &target, &ip].concat()
}

/// Without this flag, neighbours would stop using the address as their gateway.
fn router_flag(interface: &Interface) -> u8 {
    let setting = std::fs::read(format!("/proc/sys/net/ipv6/conf/{}/forwarding", interface.name));
    if setting.is_ok_and(|text| text != b"0\n") { ROUTER } else { 0 }
}

/// Returns an unsolicited neighbour advertisement (RFC 4861).
fn advertisement(ip: Ipv6Addr, mac: Mac, flags: u8) -> Vec<u8> {
    let head = [ADVERTISEMENT, 0, 0, 0, flags, 0, 0, 0];
    multicast(mac, ip, ALL_NODES, [&head[..], &ip.octets(), &TARGET_OPTION, &mac].concat())
}

/// Returns the Ethernet frame of an ICMPv6 message to a group.
fn multicast(mac: Mac, from: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let length = u8::try_from(message.len()).expect("the message is short");
    let addresses = [from.octets(), group.octets()].concat();
    let sum = checksum(&[&addresses[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let version = 0x60;
    let hop_limit = 255;
    let ip_head = [version, 0, 0, 0, 0, length, ICMPV6, hop_limit];
    [&[0x33, 0x33][..], &group.octets()[12..], &mac, &TYPE_IPV6, &ip_head, &addresses, &message]
        .concat()
}

/// Returns the Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    !bytes.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}
