//! Reads what the kernel knows about a TCP connection (tcp(7), `TCP_INFO`).

#![expect(unsafe_code, reason = "neither rustix nor nix has TCP_INFO")]

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::libc;

use super::stall::Sending;

/// The state of an open connection, `TCP_ESTABLISHED`.
const ESTABLISHED: u8 = 1;

/// What a kernel does not report stays zero.
fn info(socket: impl AsFd) -> libc::tcp_info {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: The struct has only integers, so all bytes are valid for it. The kernel writes at
    // most `length` of them.
    unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (fd, value) = (socket.as_fd().as_raw_fd(), (&raw mut info).cast());
        libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, value, &mut length);
        info
    }
}

fn micros(micros: u32) -> Duration {
    Duration::from_micros(micros.into())
}

/// Returns the mean round trip, which a busy process does not distort. Zero if it is unknown.
pub(crate) fn round_trip(socket: impl AsFd) -> Duration {
    micros(info(socket).tcpi_rtt)
}

/// Returns how the sent data of a socket fares. If the kernel reports nothing, the result says that
/// everything was delivered, and that the connection may have ended.
pub(crate) fn sending(socket: impl AsFd) -> Sending {
    let info = info(socket);
    Sending {
        is_open: info.tcpi_state == ESTABLISHED,
        unacknowledged: info.tcpi_unacked,
        retransmissions: info.tcpi_retransmits,
        probes: info.tcpi_probes,
        since_sent: Duration::from_millis(info.tcpi_last_data_sent.into()),
        timeout: micros(info.tcpi_rto),
        round_trip: micros(info.tcpi_rtt) + 4 * micros(info.tcpi_rttvar),
    }
}
