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
/// After a second, the kernel would repeat the first packet, and then be slow to repeat others.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
/// The limit for all probes together, with the lookups of names.
const TIMEOUT: Duration = Duration::from_secs(10);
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

/// What has become of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Arrived,
    /// The connection was made, but the member has not closed it in time.
    Stuck,
    /// No connection was made, or it was reset. That says nothing about sizes.
    Failed,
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
            let dropped = judge(|bytes| send_probe(address, bytes))?;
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

/// Blames a size only if it is stuck twice, and a smaller probe arrives after each time. Lost
/// packets and a member that pauses do not choose by size.
fn judge(mut probe: impl FnMut(usize) -> Outcome) -> Option<Dropped> {
    use Outcome::{Arrived, Failed, Stuck};

    if probe(LARGE_BYTES) != Stuck {
        return None;
    }
    let (dropped, suspect, smaller) = match probe(SEGMENT_BYTES) {
        Arrived => (Dropped::Large, LARGE_BYTES, SEGMENT_BYTES),
        Stuck if probe(HEADER.len()) == Arrived => (Dropped::Segments, SEGMENT_BYTES, HEADER.len()),
        Stuck | Failed => return None,
    };
    (probe(suspect) == Stuck && probe(smaller) == Arrived).then_some(dropped)
}

/// Returns the first IP address at which the smallest probe arrives. Loopback has no path.
fn reachable(address: &str) -> Option<SocketAddr> {
    let mut remote = address.to_socket_addrs().ok()?.filter(|it| !it.ip().is_loopback());
    remote.find(|address| {
        let began = Instant::now();
        // On a slower path, a large probe could be stuck only for lack of time.
        send_probe(*address, HEADER.len()) == Outcome::Arrived
            && began.elapsed() < PROBE_TIMEOUT / 2
    })
}

fn send_probe(address: SocketAddr, bytes: usize) -> Outcome {
    let Ok(socket) = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT) else {
        return Outcome::Failed;
    };
    match send_until_closed(socket, bytes) {
        Ok(()) => Outcome::Arrived,
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Outcome::Stuck,
        Err(_) => Outcome::Failed,
    }
}

fn send_until_closed(mut socket: TcpStream, bytes: usize) -> io::Result<()> {
    socket.set_write_timeout(Some(PROBE_TIMEOUT))?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    // The member must not wait for the rest of a probe that has failed.
    set_socket_linger(&socket, Some(Duration::ZERO))?;

    let mut probe = HEADER.to_vec();
    probe.resize(bytes, 0);
    socket.write_all(&probe)?;
    socket.shutdown(Shutdown::Write)?;
    socket.read(&mut [0]).map(drop)
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Arrived, Failed, Stuck};
    use super::{Dropped, judge};

    #[test]
    fn the_size_is_blamed_only_while_smaller_probes_arrive() {
        let up_to = |most: usize| judge(|bytes| if bytes <= most { Arrived } else { Stuck });
        assert_eq!(up_to(usize::MAX), None);
        assert_eq!(up_to(1_348), Some(Dropped::Large));
        assert_eq!(up_to(500), Some(Dropped::Segments));
        assert_eq!(up_to(0), None);
    }

    #[test]
    fn neither_failed_dials_nor_a_pause_are_blamed_on_the_size() {
        assert_eq!(judge(|bytes| if bytes < 100 { Arrived } else { Failed }), None);
        for length in 1..=5 {
            let mut paused = std::iter::repeat_n(Stuck, length);
            assert_eq!(judge(|_| paused.next().unwrap_or(Arrived)), None, "for {length} probes");
        }

        let mut paused_again = [Stuck, Arrived].into_iter();
        assert_eq!(judge(|_| paused_again.next().unwrap_or(Stuck)), None);
    }
}
