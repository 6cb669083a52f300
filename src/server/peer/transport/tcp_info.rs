//! Reads what the kernel knows about a TCP connection (tcp(7), `TCP_INFO`).

#![expect(unsafe_code, reason = "neither rustix nor nix has TCP_INFO")]

use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::libc;

use super::stall::Sending;

/// The state of an open connection, `TCP_ESTABLISHED`.
const ESTABLISHED: u8 = 1;

/// Returns how the sent data of a socket fares. What a kernel does not report stays zero, which
/// means that everything was delivered, and that the connection may have ended.
pub(crate) fn sending(socket: impl AsFd) -> Sending {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: The struct has only integers, so all bytes are valid for it. The kernel writes at
    // most `length` of them.
    let info = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let (fd, value) = (socket.as_fd().as_raw_fd(), (&raw mut info).cast());
        libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, value, &mut length);
        info
    };

    let micros = |micros: u32| Duration::from_micros(micros.into());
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
