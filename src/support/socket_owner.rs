//! Finds the user at the other end of a loopback connection, in the kernel's table of sockets
//! (sock_diag(7)).

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use rustix::net::netlink::{SOCK_DIAG, SocketAddrNetlink};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use tokio::net::TcpStream;

/// `SOCK_DIAG_BY_FAMILY`: the type of the request and of its response.
const BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST`.
const REQUEST: u16 = 1;
const PROTOCOL_TCP: u8 = 6;
/// `INET_DIAG_NOCOOKIE`, twice: the kernel compares only the addresses.
const NO_COOKIE: [u8; 8] = [0xff; 8];
const ESTABLISHED: u8 = 1;

/// The length of a message's head, and the offsets of the fields in the kernel's response
/// (`struct inet_diag_msg` in linux/inet_diag.h).
const HEAD_BYTES: usize = 16;
const STATE: usize = HEAD_BYTES + 1;
const UID: usize = HEAD_BYTES + 64;
const INODE: usize = HEAD_BYTES + 68;

/// Returns the user that made a connection to a loopback port.
pub fn loopback_user(socket: &TcpStream) -> io::Result<u32> {
    let uid = socket_owner(socket.peer_addr()?, socket.local_addr()?)?;
    // If the connection is closed by now, another user's socket may have the same port.
    socket.peer_addr()?;
    Ok(uid)
}

/// Returns the user that owns the socket at `client`, which is connected with `server`.
///
/// Fails if the socket is not open any more. The kernel reports user 0 for a closed socket, and a
/// process could close its socket directly after sending a request.
fn socket_owner(client: SocketAddr, server: SocketAddr) -> io::Result<u32> {
    let flags = SocketFlags::CLOEXEC;
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        flags,
        Some(SOCK_DIAG),
    )?;
    let kernel = SocketAddrNetlink::new(0, 0);
    rustix::net::sendto(&socket, &question(client, server), SendFlags::empty(), &kernel)?;
    let mut response = [0; 512];
    let (length, _) = rustix::net::recv(&socket, &mut response[..], RecvFlags::empty())?;
    read_owner(&response[..length])
        .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the socket of the caller is not open"))
}

/// Returns a message with `struct inet_diag_req_v2`.
fn question(client: SocketAddr, server: SocketAddr) -> Vec<u8> {
    let family = if client.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let family = u8::try_from(family.as_raw()).expect("the families of addresses are small");
    let mut message = vec![0; HEAD_BYTES];
    let every_state = u32::MAX;
    message.extend([family, PROTOCOL_TCP, 0, 0]);
    message.extend(every_state.to_ne_bytes());
    message.extend(client.port().to_be_bytes());
    message.extend(server.port().to_be_bytes());
    message.extend(address(client.ip()));
    message.extend(address(server.ip()));
    let any_interface = 0_u32;
    message.extend(any_interface.to_ne_bytes());
    message.extend(NO_COOKIE);
    let length = u32::try_from(message.len()).expect("the message is short");
    message[..4].copy_from_slice(&length.to_ne_bytes());
    message[4..6].copy_from_slice(&BY_FAMILY.to_ne_bytes());
    message[6..8].copy_from_slice(&REQUEST.to_ne_bytes());
    message
}

fn address(address: IpAddr) -> [u8; 16] {
    let mut bytes = [0; 16];
    match address {
        IpAddr::V4(address) => bytes[..4].copy_from_slice(&address.octets()),
        IpAddr::V6(address) => bytes = address.octets(),
    }
    bytes
}

fn read_owner(response: &[u8]) -> Option<u32> {
    let number = |at: usize| {
        let bytes = response.get(at..at + 4)?;
        Some(u32::from_ne_bytes(bytes.try_into().ok()?))
    };
    let is_answer = response.get(4..6)? == BY_FAMILY.to_ne_bytes();
    let is_open = *response.get(STATE)? == ESTABLISHED && number(INODE)? != 0;
    if is_answer && is_open { number(UID) } else { None }
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

    use super::socket_owner;

    fn connect(listener: &TcpListener) -> (TcpStream, SocketAddr, SocketAddr) {
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let addresses = (client.local_addr().unwrap(), client.peer_addr().unwrap());
        (client, addresses.0, addresses.1)
    }

    #[test]
    fn the_kernel_knows_the_user_of_a_connection() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let (_client, from, to) = connect(&listener);
            let uid = rustix::process::geteuid().as_raw();
            assert_eq!(socket_owner(from, to).unwrap(), uid, "{address}");
        }
    }

    /// The kernel says that such sockets belong to root.
    #[test]
    fn a_closed_socket_has_no_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (client, from, to) = connect(&listener);
        client.shutdown(Shutdown::Write).unwrap();
        assert!(socket_owner(from, to).is_err(), "it can no longer send");
        drop(client);
        assert!(socket_owner(from, to).is_err(), "it is closed");
        let (_other, from, _) = connect(&listener);
        let nobody = SocketAddr::from(([127, 0, 0, 1], 1));
        assert!(socket_owner(from, nobody).is_err(), "there is no such connection");
    }
}
