//! Tests whether the paths from this host to the members silently drop large packets.
//!
//! A probe is the start of a TLS record, after which the connection is closed. Every release closes
//! its side when all of that has arrived, and logs nothing. So the probe needs no certificate, and
//! works even if no handshake gets through.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use quorumd_base::limits::SEGMENT_BYTES_MAX;
use quorumd_client::{ClusterAnswer, MemberRole};
use rustix::net::sockopt::set_socket_linger;
use tokio::sync::mpsc;
use tokio::time::timeout;

/// The header of a handshake record of 16 KiB, which no probe completes.
const HEADER: [u8; 5] = [22, 3, 1, 0x40, 0];
/// The data in a full segment of members, besides TCP's timestamps.
const SEGMENT_BYTES: usize = SEGMENT_BYTES_MAX - 12;
/// More than a jumbo frame.
const LARGE_BYTES: usize = 10_000;
/// Leaves time for several retransmissions. A member closes the connection after five seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for all probes together, with the lookups of names.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Hosts of one network share its MTU, so some of them are enough.
const MEMBERS_MAX: usize = 32;

/// The packets that a path drops, although it delivers smaller ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dropped {
    /// Those of full size, which members do not send.
    Large,
    /// Even those of members.
    Segments,
}

/// Returns the names of the members whose paths drop packets because of their size.
pub(super) async fn probe(cluster: &ClusterAnswer) -> Vec<(String, Dropped)> {
    let mut others = Vec::from_iter(cluster.members.iter().filter(|it| it.name != cluster.node));
    others.sort_by_key(|member| (member.role != MemberRole::Voter, member.error.is_none()));

    let (sender, mut results) = mpsc::channel(MEMBERS_MAX);
    for member in others.into_iter().take(MEMBERS_MAX) {
        let (sender, name, address) = (sender.clone(), member.name.clone(), member.address.clone());
        // Unlike a blocking task, a thread whose lookup hangs does not delay the exit. A member
        // that gets no thread is not probed.
        let _ = std::thread::Builder::new().spawn(move || {
            let address = reachable(&address)?;
            let dropped = judge(|bytes| arrives(address, bytes).is_ok())?;
            sender.try_send((name, dropped)).ok()
        });
    }
    drop(sender);

    let mut found = Vec::new();
    let collecting = async {
        while let Some(result) = results.recv().await {
            found.push(result);
        }
    };
    // What is still unknown then is not reported.
    let _ = timeout(TIMEOUT, collecting).await;
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

/// Blames the size only if a small probe still arrives after the larger ones have failed. Otherwise
/// the member may just have stopped.
fn judge(mut arrives: impl FnMut(usize) -> bool) -> Option<Dropped> {
    if arrives(LARGE_BYTES) {
        return None;
    }
    if arrives(SEGMENT_BYTES) {
        return Some(Dropped::Large);
    }
    arrives(HEADER.len()).then_some(Dropped::Segments)
}

/// Returns the first IP address at which the smallest probe arrives. Loopback has no path.
fn reachable(address: &str) -> Option<SocketAddr> {
    let mut remote = address.to_socket_addrs().ok()?.filter(|it| !it.ip().is_loopback());
    // On a slower path, a large probe could fail only for lack of time.
    let is_quick = |time: Duration| time < PROBE_TIMEOUT / 2;
    remote.find(|address| arrives(*address, HEADER.len()).is_ok_and(is_quick))
}

/// Sends a probe of this size, and returns how long it has taken.
fn arrives(address: SocketAddr, bytes: usize) -> io::Result<Duration> {
    let began = Instant::now();
    let mut socket = TcpStream::connect_timeout(&address, PROBE_TIMEOUT / 2)?;
    socket.set_write_timeout(Some(PROBE_TIMEOUT))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    // The member must not wait for the rest of a probe that has failed.
    set_socket_linger(&socket, Some(Duration::ZERO))?;

    let mut probe = HEADER.to_vec();
    probe.resize(bytes, 0);
    socket.write_all(&probe)?;
    socket.shutdown(Shutdown::Write)?;
    socket.read(&mut [0]).map(|_| began.elapsed())
}

#[cfg(test)]
mod tests {
    use super::{Dropped, judge};

    #[test]
    fn the_size_is_blamed_only_while_smaller_probes_arrive() {
        let up_to = |most: usize| judge(|bytes| bytes <= most);
        assert_eq!(up_to(usize::MAX), None);
        assert_eq!(up_to(1_348), Some(Dropped::Large));
        assert_eq!(up_to(500), Some(Dropped::Segments));
        assert_eq!(up_to(0), None);
    }
}
