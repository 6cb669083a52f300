//! Listens for peers, dials them, and sets the options of their TCP sockets.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::socket::sockopt::TcpMaxSeg;
use nix::sys::socket::{getsockopt, setsockopt};
use quorumd_base::limits::SEGMENT_BYTES_MAX;
use quorumd_base::log;
use rustix::io::Errno;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::error::PeerError;
use super::resolver::resolve;

/// Idle time after which the kernel sends the first keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
/// Time between two keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of unanswered probes after which the connection ends: five seconds with the values above.
const KEEPALIVE_COUNT: u32 = 3;
/// How long sent data may stay unacknowledged, in milliseconds (tcp(7), TCP_USER_TIMEOUT).
const USER_TIMEOUT_MILLIS: u32 = 5_000;
/// A connection whose other end is gone ends within this time: twice the two timeouts above.
pub(crate) const DEAD_WITHIN: Duration = Duration::from_secs(10);

/// How long an address may be silent before the next one is tried beside it (RFC 8305).
pub(crate) const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);
/// Shortly after this time, the kernel repeats the first packet of a dial. A connection that takes
/// longer does not show when the path began to work.
pub(crate) const SYN_REPEATED_AFTER: Duration = Duration::from_millis(900);
/// Number of connections that may wait to be accepted.
const BACKLOG: u32 = 1_024;
/// Timeout for opening a connection to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The error if there is nothing to dial.
const NO_ADDRESS: PeerError = PeerError::Unreachable(io::ErrorKind::NotFound);

/// Sets the options with which small frames are sent at once, and a peer that vanished without
/// closing is detected.
pub(crate) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_COUNT)?;
    sockopt::set_tcp_user_timeout(socket, USER_TIMEOUT_MILLIS)?;
    Ok(())
}

/// Limits the segments of a socket that will connect to `ip`, or that listens there. The limit
/// holds for both directions, because the kernel announces it to the other side.
///
/// Many tunnels silently drop large packets, and the segments of an open connection cannot be made
/// smaller. So they are small from the start, which adds 1.5 % to the bytes on an Ethernet.
pub(in crate::peer) fn limit_segments(socket: &impl AsFd, ip: IpAddr) {
    if ip.to_canonical().is_loopback() {
        return;
    }
    // Some sandboxes lack the option, and most paths do not need it.
    if let Err(error) = setsockopt(socket, TcpMaxSeg, &(SEGMENT_BYTES_MAX as u32)) {
        log::debug!(%error, "cannot limit the size of segments");
    }
}

/// Returns true if a connection from `ip` lacks the limit of [`limit_segments`].
pub(in crate::peer) fn has_large_segments(socket: &TcpStream, ip: IpAddr) -> bool {
    !ip.to_canonical().is_loopback()
        && getsockopt(socket, TcpMaxSeg).is_ok_and(|bytes| bytes as usize > SEGMENT_BYTES_MAX)
}

/// Opens a connection with small segments.
pub(crate) async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = new_socket(address)?;
    limit_segments(&socket, address.ip());
    socket.connect(address).await
}

fn new_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }
}

/// Listens on a TCP port. `[::]` means all addresses of IPv4 and IPv6, whatever `bindv6only` says,
/// and also on a host without IPv6. Needs a running tokio runtime.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    bind_any_family(address)?.listen(BACKLOG)
}

/// Like [`listen`], but each connection has small segments, whoever dials it.
pub(crate) fn listen_with_small_segments(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind_any_family(address)?;
    limit_segments(&socket, address.ip());
    socket.listen(BACKLOG)
}

fn bind_any_family(address: SocketAddr) -> io::Result<TcpSocket> {
    let lacks_family = |error: &io::Error| {
        matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL))
    };
    match bind(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_family(&error) => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = new_socket(address)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Resolves `address` ("host:port") and connects to the first IP address that responds.
pub(crate) async fn connect(address: &str) -> Result<TcpStream, PeerError> {
    let socket = connect_to_any(resolve(address).await?).await?;
    prepare(&socket)?;
    Ok(socket)
}

/// Connects to one of the IP addresses of a name. Fails with the error of the last address.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> Result<TcpStream, PeerError> {
    let connect = |address| reach(CONNECT_TIMEOUT, connect_to(address));
    let connected = first_success(addresses, connect).await;
    connected.map_err(|errors| errors.into_values().next_back().unwrap_or(NO_ADDRESS))
}

/// Dials a member at each of its possible addresses. `dial` must check the certificate, because an
/// address may now belong to another member. Fails with the error of the first address.
pub(crate) async fn dial_member<A, T, F>(
    addresses: Vec<A>,
    dial: impl Fn(A) -> F,
) -> Result<T, PeerError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, PeerError>> + Send + 'static,
{
    let dialed = first_success(addresses, dial).await;
    dialed.map_err(|errors| errors.into_values().next().unwrap_or(NO_ADDRESS))
}

/// Tries the addresses in order, without waiting for the end of a silent attempt. Fails with all
/// errors, by the position of their address.
pub(crate) async fn first_success<A, T, E, F>(
    addresses: Vec<A>,
    mut dial: impl FnMut(A) -> F,
) -> Result<T, BTreeMap<usize, E>>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut untried = addresses.into_iter().enumerate();
    let mut attempts = JoinSet::new();
    let mut errors = BTreeMap::new();

    loop {
        if let Some((position, address)) = untried.next() {
            let attempt = dial(address);
            attempts.spawn(async move { (position, attempt.await) });
        }

        tokio::select! {
            ended = attempts.join_next() => match ended {
                Some(Ok((_, Ok(connection)))) => return Ok(connection),
                Some(Ok((position, Err(error)))) => {
                    errors.insert(position, error);
                }
                Some(Err(_)) | None => return Err(errors),
            },
            () = sleep(NEXT_ADDRESS_AFTER), if untried.len() > 0 => {}
        }
    }
}

/// Runs a step before a connection exists. A reset then counts as unreachable, and not as closed.
async fn reach<T>(
    limit: Duration,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, PeerError> {
    let result = timeout(limit, step).await.map_err(|_| PeerError::TimedOut)?;
    result.map_err(|error| PeerError::Unreachable(error.kind()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::net::sockopt;
    use tokio::net::{TcpListener, TcpSocket, TcpStream};

    use super::{connect, connect_to_any};

    #[tokio::test]
    async fn an_address_is_reached_behind_silent_and_refusing_ones() {
        let sockets = [(); 3].map(|()| TcpSocket::new_v4().unwrap());
        let addresses = sockets.each_ref().map(|socket| {
            socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
            socket.local_addr().unwrap()
        });
        let [silent, _refusing, good] = sockets;
        // The kernel drops the packets for a listener whose backlog is full.
        let _listeners = (silent.listen(0).unwrap(), good.listen(1).unwrap());
        let _in_the_backlog = TcpStream::connect(addresses[0]).await.unwrap();
        let socket = connect_to_any(addresses.to_vec()).await.unwrap();
        assert_eq!(socket.peer_addr().unwrap(), addresses[2]);
        assert!(connect_to_any(vec![addresses[1]; 2]).await.is_err());
    }

    #[tokio::test]
    async fn a_name_that_does_not_resolve_has_its_own_error() {
        // The resolver refuses an empty name without asking a server.
        assert_eq!(connect(":7400").await.unwrap_err(), super::PeerError::Unresolved);
    }

    #[tokio::test]
    async fn a_vanished_peer_is_noticed_within_some_five_seconds() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let socket = connect(&address).await.unwrap();
        assert!(socket.nodelay().unwrap());
        assert!(sockopt::socket_keepalive(&socket).unwrap());
        let idle = sockopt::tcp_keepidle(&socket).unwrap();
        let interval = sockopt::tcp_keepintvl(&socket).unwrap();
        let silence = idle + interval * sockopt::tcp_keepcnt(&socket).unwrap();
        assert!(silence <= Duration::from_secs(5), "{silence:?}");
        assert!(sockopt::tcp_user_timeout(&socket).unwrap() <= 5_000);
    }
}
