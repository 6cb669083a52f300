//! Keeps the bursts of ordinary HTTP/2 clients within the limits of the crate `h2`.
//!
//! `h2` ends a connection, and with it the keepalives of all its leases, if one of these is
//! exceeded. They bound its memory, so none is switched off:
//!
//! | limit of `h2` | ordinary cause | remedy |
//! |---|---|---|
//! | streams that were cancelled before they were accepted | timeouts during a stall | [`Turns`] |
//! | unread small DATA frames | keepalives, or a contended window | [`window_for`] |
//! | frames for a stream that the server has left | an early response | `body.rs` discards them |
//! | streams refused in the connection's life | requests before our SETTINGS | a higher limit |
//! | empty DATA frames in the connection's life | none | |

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How much a connection reads before its requests get their turn.
const TURN_BYTES: usize = 16 * 1024;
/// The size of the shortest HEADERS frame and of the RST_STREAM frame that cancels it.
const CANCELLED_BYTES_MIN: usize = 12 + 13;
/// What `h2` charges for a small DATA frame until it is read.
const SMALL_FRAME_COST: u32 = 256;

/// Maximum number of streams that are cancelled before they are accepted. No client can reach it,
/// even if `h2` still has the bytes of the previous turn.
pub(crate) const CANCELLED_MAX: usize = 2 * TURN_BYTES / CANCELLED_BYTES_MIN + 1;
/// Maximum number of streams that `h2` refuses or resets in the life of a connection. Each takes
/// memory for as long as the client does not read.
pub(crate) const STREAM_ERRORS_MAX: usize = 10_000;

/// Returns the window of a connection that can have so many unread small DATA frames. `h2` grants
/// them half of the window, and hyper has no separate setting.
pub(crate) const fn window_for(small_frames: u32) -> u32 {
    2 * SMALL_FRAME_COST * small_frames
}

/// Lets a connection and its requests take turns. By itself, `h2` reads until the socket is empty
/// before it accepts a stream, and after a stall the socket can have megabytes.
#[derive(Default)]
pub(crate) struct Turns {
    bytes_left: Arc<AtomicUsize>,
}

impl Turns {
    /// Returns a socket that can be read only within [`Self::run`].
    pub(crate) fn pace<S>(&self, socket: S) -> Paced<S> {
        Paced { socket, bytes_left: self.bytes_left.clone() }
    }

    /// Runs the connection. Each poll is a turn, in which hyper accepts all streams that were read.
    pub(crate) async fn run(self, connection: impl Future<Output = ()>) {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            self.bytes_left.store(TURN_BYTES, Ordering::Relaxed);
            connection.as_mut().poll(context)
        })
        .await;
    }
}

/// A socket that has a limited number of bytes in each turn.
pub(crate) struct Paced<S> {
    socket: S,
    bytes_left: Arc<AtomicUsize>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = self.bytes_left.load(Ordering::Relaxed);
        if left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(left.min(buffer.remaining())));
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut part))?;
        let read = part.filled().len();
        buffer.advance(read);
        self.bytes_left.store(left - read, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Paced<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
