//! Tracks the activity of one connection, and detects if the connection is overdue.
//!
//! `base/limits.rs` defines the limits. `api/tables/admission.rs` closes connections that are
//! overdue.

use std::fmt::Display;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulConnection;
use quorumd_base::{Span, limits, log};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// Longest time for which the peer may take no data from a full socket or of an unread response.
const WRITE_TIMEOUT: Span = Span::from_secs(30);
/// A connection that has waited for a request for this long can be closed: in favour of a new one,
/// or because the daemon stops before its first request.
const SILENT_AFTER: Span = Span::from_secs(1);
/// How the response to a head that is too large begins. hyper sends it without asking the service.
const HEAD_REFUSAL: &[u8] = b"HTTP/1.1 431 ";

/// The current activity of a connection and its start.
///
/// The task of the connection writes these fields, with a few relaxed stores for each request. The
/// server checks them every other second. So no request needs a timer.
#[derive(Debug)]
pub struct Activity {
    started: Instant,
    phase: AtomicU8,
    since_millis: AtomicU64,
    /// When a write first found the buffer full, in milliseconds; 0 if no write is blocked.
    blocked_millis: AtomicU64,
    /// The number of [`UnreadResponse`]s.
    unread_responses: AtomicU32,
    /// While there is one: when the first was ready or the peer last took data, in milliseconds.
    taken_millis: AtomicU64,
    closing: AtomicBool,
    killed: AtomicBool,
    is_dropped: AtomicBool,
    wake: Notify,
    /// Has a permit from the first read on.
    received: Notify,
}

/// A response that the peer must go on reading until this is dropped. A full socket does not show
/// that it has stopped, because flow control of HTTP/2 can end the writes before that.
#[derive(Debug)]
pub struct UnreadResponse(Arc<Activity>);

impl UnreadResponse {
    /// Records such a response on a connection.
    pub fn on(activity: Arc<Activity>) -> Self {
        if !activity.has_unread_response() {
            activity.taken_millis.store(activity.millis(), Ordering::Relaxed);
        }
        activity.unread_responses.fetch_add(1, Ordering::Release);
        Self(activity)
    }
}

impl Drop for UnreadResponse {
    fn drop(&mut self) {
        self.0.unread_responses.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks a connection that is dropped before it has ended by itself: by a command, or with the
/// whole runtime.
struct Serving<'a>(&'a Activity);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Relaxed);
    }
}

/// The activity of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waits for the next request.
    Idle = 0,
    /// Receives the head of a request.
    Head = 1,
    /// Handles a request. The request has its own timeout.
    Request = 2,
    /// Waits for its first request, without a time limit.
    Unused = 3,
    /// Streams the state of a lease that depends on this connection. Its holder may work without
    /// reading, so a full socket only pauses the messages.
    Holding = 4,
}

/// A command to the task of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCommand {
    /// Finish the current request, or the first one of a new connection. Then close the connection.
    Close,
    /// Close the connection immediately.
    Kill,
}

impl Activity {
    /// Creates the activity of a new connection.
    pub fn new() -> Self {
        Self {
            started: Instant::now(),
            phase: AtomicU8::new(Phase::Idle as u8),
            since_millis: AtomicU64::new(0),
            blocked_millis: AtomicU64::new(0),
            unread_responses: AtomicU32::new(0),
            taken_millis: AtomicU64::new(0),
            closing: AtomicBool::new(false),
            killed: AtomicBool::new(false),
            is_dropped: AtomicBool::new(false),
            wake: Notify::new(),
            received: Notify::new(),
        }
    }

    /// Sets the phase, which starts now.
    pub fn enter(&self, phase: Phase) {
        self.since_millis.store(self.millis(), Ordering::Relaxed);
        // A thread that saw the new phase with the old start would close a healthy connection.
        self.phase.store(phase as u8, Ordering::Release);
    }

    /// Returns true if the connection exceeds a time limit.
    pub fn is_overdue(&self) -> bool {
        let now = self.millis();
        let is_old = |since| now.saturating_sub(since) > WRITE_TIMEOUT.as_millis();
        let blocked = self.blocked_millis.load(Ordering::Relaxed);
        let phase = self.phase.load(Ordering::Acquire);
        if (blocked > 0 && is_old(blocked) && phase != Phase::Holding as u8)
            || (self.has_unread_response() && is_old(self.taken_millis.load(Ordering::Relaxed)))
        {
            return true;
        }
        let limit = match phase {
            phase if phase == Phase::Idle as u8 => limits::IDLE_TIMEOUT,
            phase if phase == Phase::Head as u8 => limits::HEAD_TIMEOUT,
            _ => return false,
        };
        now.saturating_sub(self.since_millis.load(Ordering::Relaxed)) > limit.as_millis()
    }

    /// Waits until a connection that no server checks exceeds a time limit.
    pub async fn until_stalled(&self) {
        /// The head of a request can begin at any time.
        const CHECK_EVERY: Span = Span::from_secs(5);

        while !self.is_overdue() {
            let blocked_for = match self.blocked_millis.load(Ordering::Relaxed) {
                0 => Span::ZERO,
                since => Span::from_millis(self.millis().saturating_sub(since)),
            };
            let left = WRITE_TIMEOUT.less(blocked_for).clamp(Span::from_secs(1), CHECK_EVERY);
            tokio::time::sleep(left.as_duration()).await;
        }
    }

    /// Returns for how many milliseconds the connection has waited for a request, if that is long
    /// enough to close it in favour of a new one.
    pub fn silence(&self) -> Option<u64> {
        if [Phase::Request as u8, Phase::Holding as u8]
            .contains(&self.phase.load(Ordering::Acquire))
            || self.blocked_millis.load(Ordering::Relaxed) > 0
            || self.killed.load(Ordering::Relaxed)
        {
            return None;
        }
        let silence = self.millis().saturating_sub(self.since_millis.load(Ordering::Relaxed));
        (silence >= SILENT_AFTER.as_millis()).then_some(silence)
    }

    /// Returns true if the daemon has dropped the connection, although its client had not left.
    pub fn is_dropped_by_daemon(&self) -> bool {
        self.is_dropped.load(Ordering::Relaxed)
    }

    /// Sends a command to the task of the connection.
    pub fn command(&self, command: CloseCommand) {
        match command {
            CloseCommand::Close => self.closing.store(true, Ordering::Relaxed),
            CloseCommand::Kill => self.killed.store(true, Ordering::Relaxed),
        }
        self.wake.notify_one();
    }

    /// Serves the connection until it ends or a command ends it.
    pub async fn serve<C>(&self, connection: C)
    where
        C: GracefulConnection<Error: Display>,
    {
        let mut connection = pin!(connection);
        // Dropped before the connection, so that its requests can tell who has ended them.
        let serving = Serving(self);
        let mut must_close = false;
        loop {
            tokio::select! {
                biased;
                result = connection.as_mut() => {
                    if let Err(error) = result {
                        log::debug!(%error, "a client connection failed");
                    }
                    // The daemon has not dropped this connection, so `ReleaseGuard` releases its
                    // locks at once instead of letting them expire (`api/tables/bound.rs`).
                    std::mem::forget(serving);
                    return;
                }
                command = self.next_command() => match command {
                    CloseCommand::Close => must_close = true,
                    CloseCommand::Kill => return,
                },
                () = self.until_used_or_silent(), if must_close => {
                    must_close = false;
                    connection.as_mut().graceful_shutdown();
                }
            }
        }
    }

    /// Gives a new connection the time to send its first request. hyper would close it at once, and
    /// clients repeat a request only if a connection that they have used before is closed.
    async fn until_used_or_silent(&self) {
        let silent_at = self.started + SILENT_AFTER.as_duration();
        let _ = tokio::time::timeout_at(silent_at.into(), self.received.notified()).await;
    }

    /// Waits for the next command.
    pub async fn next_command(&self) -> CloseCommand {
        loop {
            self.wake.notified().await;
            if self.killed.load(Ordering::Relaxed) {
                return CloseCommand::Kill;
            }
            if self.closing.swap(false, Ordering::Relaxed) {
                return CloseCommand::Close;
            }
        }
    }

    fn millis(&self) -> u64 {
        // Starts at 1, because 0 means "not blocked".
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
    }

    fn has_unread_response(&self) -> bool {
        self.unread_responses.load(Ordering::Acquire) > 0
    }

    fn record_read(&self) {
        self.received.notify_one();
        if self.phase.load(Ordering::Relaxed) == Phase::Idle as u8 {
            self.enter(Phase::Head);
        }
    }

    fn record_write<T>(&self, poll: Poll<T>) -> Poll<T> {
        if poll.is_ready() && self.has_unread_response() {
            self.taken_millis.store(self.millis(), Ordering::Relaxed);
        }
        let blocked = self.blocked_millis.load(Ordering::Relaxed);
        match &poll {
            Poll::Pending if blocked == 0 => {
                self.blocked_millis.store(self.millis(), Ordering::Relaxed);
            }
            Poll::Ready(_) if blocked != 0 => self.blocked_millis.store(0, Ordering::Relaxed),
            _ => {}
        }
        poll
    }
}

/// A socket that records reads and writes in an [`Activity`].
pub struct MonitoredSocket<S> {
    io: TokioIo<S>,
    activity: Arc<Activity>,
    is_vectored: bool,
    /// True if the last write was the response to a head that is too large.
    has_refused_head: bool,
}

impl<S> MonitoredSocket<S> {
    /// Wraps a socket.
    pub fn new(socket: S, activity: Arc<Activity>) -> Self {
        Self { io: TokioIo::new(socket), activity, is_vectored: true, has_refused_head: false }
    }

    /// Makes HTTP/2 copy small messages, so that it sends a response with one write. Otherwise it
    /// sends the trailers of gRPC with a second one.
    pub fn with_copied_messages(self) -> Self {
        Self { is_vectored: false, ..self }
    }
}

impl<S: AsyncRead + Unpin> Read for MonitoredSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let poll = Pin::new(&mut this.io).poll_read(context, buffer);
        if poll.is_ready() {
            this.activity.record_read();
        }
        poll
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Write for MonitoredSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.has_refused_head = buffer.starts_with(HEAD_REFUSAL);
        let poll = Pin::new(&mut this.io).poll_write(context, buffer);
        this.activity.record_write(poll)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(Pin::new(&mut this.io).poll_shutdown(context))?;
        if !this.has_refused_head {
            return Poll::Ready(Ok(()));
        }

        // A client that is still sending would report a broken pipe instead of the refusal. So
        // discard what it sends, until it closes the connection or the time for a head is over.
        if this.activity.phase.load(Ordering::Relaxed) != Phase::Head as u8 {
            this.activity.enter(Phase::Head);
        }
        let mut discarded = [0; 4096];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            ready!(Pin::new(this.io.inner_mut()).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.is_vectored && self.io.is_write_vectored()
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.has_refused_head = buffers.first().is_some_and(|it| it.starts_with(HEAD_REFUSAL));
        let poll = Pin::new(&mut this.io).poll_write_vectored(context, buffers);
        this.activity.record_write(poll)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::Ordering;
    use std::task::Poll;
    use std::time::{Duration, Instant};

    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use quorumd_base::{Span, limits};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::{
        Activity, CloseCommand, MonitoredSocket, Phase, SILENT_AFTER, UnreadResponse, WRITE_TIMEOUT,
    };

    fn aged(phase: Phase, span: Span) -> Activity {
        let age = span.as_duration();
        let started = Instant::now().checked_sub(age).expect("the clock started earlier");
        let activity = Activity { started, ..Activity::new() };
        activity.phase.store(phase as u8, Ordering::Relaxed);
        activity.since_millis.store(1, Ordering::Relaxed);
        activity
    }

    /// Serves a connection that has been told to close before it has received anything.
    async fn serve_closing(activity: Activity, socket: DuplexStream) {
        let activity = Arc::new(activity);
        let service =
            service_fn(|_| async { Ok::<_, Infallible>(http::Response::new(String::new())) });
        let socket = MonitoredSocket::new(socket, activity.clone());

        activity.command(CloseCommand::Close);
        let served = activity.serve(http1::Builder::new().serve_connection(socket, service));
        tokio::time::timeout(Duration::from_secs(20), served).await.expect("it is still open");
    }

    #[tokio::test]
    async fn a_new_connection_closes_only_after_its_first_request() {
        // The connection stays new, however slowly the test runs.
        let started = Instant::now() + Duration::from_secs(3_600);
        let (mut client, socket) = duplex(1024);
        let request = async {
            // The connection sees the command before the request.
            tokio::task::yield_now().await;
            client.write_all(b"GET / HTTP/1.1\r\nHost: q\r\n\r\n").await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            response
        };

        let server = serve_closing(Activity { started, ..Activity::new() }, socket);
        let ((), response) = tokio::join!(server, request);
        assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
    }

    #[tokio::test]
    async fn a_silent_connection_closes_without_a_request() {
        let (mut client, socket) = duplex(1024);
        serve_closing(aged(Phase::Idle, SILENT_AFTER), socket).await;
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }

    /// A client that sends its head very slowly (slowloris) is disconnected early. An idle
    /// connection may wait longer, and a request has its own timeout.
    #[test]
    fn heads_and_idle_connections_time_out() {
        let second = Span::from_secs(1);
        assert!(!aged(Phase::Head, limits::HEAD_TIMEOUT.less(second)).is_overdue());
        assert!(aged(Phase::Head, limits::HEAD_TIMEOUT + second).is_overdue());
        assert!(!aged(Phase::Idle, limits::HEAD_TIMEOUT + second).is_overdue());
        assert!(aged(Phase::Idle, limits::IDLE_TIMEOUT + second).is_overdue());
        assert!(!aged(Phase::Request, limits::IDLE_TIMEOUT + second).is_overdue());
    }

    #[test]
    fn a_peer_that_does_not_read_is_overdue() {
        let activity = aged(Phase::Request, WRITE_TIMEOUT + Span::from_secs(1));
        activity.blocked_millis.store(1, Ordering::Relaxed);
        assert!(activity.is_overdue());
        let _ = activity.record_write(Poll::Ready(()));
        assert!(!activity.is_overdue(), "the peer has accepted data again");
        let _ = activity.record_write::<()>(Poll::Pending);
        assert!(!activity.is_overdue(), "the write is blocked only since now");
    }

    #[test]
    fn a_peer_may_read_an_answer_slowly_but_not_stop() {
        let activity = Arc::new(aged(Phase::Request, WRITE_TIMEOUT + Span::from_secs(1)));
        let stall = || activity.taken_millis.store(1, Ordering::Relaxed);
        let response = UnreadResponse::on(activity.clone());
        assert!(!activity.is_overdue(), "the time before the answer does not count");
        stall();
        drop(UnreadResponse::on(activity.clone()));
        assert!(activity.is_overdue(), "asking for more is not reading");
        let _ = activity.record_write(Poll::Ready(()));
        assert!(!activity.is_overdue());
        stall();
        drop(response);
        assert!(!activity.is_overdue());
    }

    #[test]
    fn a_head_begins_with_its_first_byte() {
        let activity = aged(Phase::Idle, limits::HEAD_TIMEOUT + Span::from_secs(1));
        activity.record_read();
        assert!(!activity.is_overdue());
        assert_eq!(activity.phase.load(Ordering::Relaxed), Phase::Head as u8);
    }

    #[test]
    fn only_a_holder_may_leave_its_socket_full() {
        for (phase, is_overdue) in [(Phase::Request, true), (Phase::Holding, false)] {
            let activity = aged(phase, super::WRITE_TIMEOUT + Span::from_secs(1));
            assert_eq!(activity.silence(), None);
            activity.blocked_millis.store(1, std::sync::atomic::Ordering::Relaxed);
            assert_eq!(activity.is_overdue(), is_overdue);
        }
    }
}
