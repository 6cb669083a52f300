//! Opens, reuses and closes the HTTP connections to the daemon.
//!
//! `call.rs` builds the requests and parses the responses.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use quorumd_base::lock;
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::error::Error;

/// An agent adds this header to every response.
const AGENT_HEADER: &str = "quorumd-agent";
/// Says whether the exit of the process in `pid` ends the queue entry of a stream.
const WATCHES_PID_HEADER: &str = "quorumd-watches-pid";
/// Maximum number of idle connections that are kept for later requests.
const IDLE_CONNECTIONS_MAX: usize = 8;
/// Maximum idle time of a connection before its next request. The daemon closes connections after
/// 300 s. A write that is sent at that moment would have an unknown outcome.
const IDLE_FOR_MAX: Duration = Duration::from_secs(60);
/// Maximum length in bytes of a response that is not a stream. A page of a list has up to 4 MiB of
/// keys and values, which become longer in JSON, but not this long.
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum length in bytes of a line in a stream. The largest are changes with up to 16 MiB of
/// previous values, which become longer in JSON.
const LINE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The body of a request.
pub(super) enum RequestBody {
    /// Chunks, until the sender is dropped.
    Chunks(mpsc::Receiver<Bytes>),
    /// The whole body.
    Whole(Bytes),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = match self.get_mut() {
            Self::Chunks(chunks) => std::task::ready!(chunks.poll_recv(context)),
            Self::Whole(bytes) if bytes.is_empty() => None,
            Self::Whole(bytes) => Some(std::mem::take(bytes)),
        };
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Chunks(_) => SizeHint::default(),
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
        }
    }
}

/// A connection to the daemon. Dropping it closes the connection.
struct Connection {
    sender: SendRequest<RequestBody>,
    driver: JoinHandle<()>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// The connections of one client to one socket.
///
/// - A connection is in `idle` only after its last response was read to the end.
pub(super) struct Connections {
    socket: PathBuf,
    idle: Mutex<Vec<(Instant, Connection)>>,
    /// True if the latest response came from an agent.
    is_agent: AtomicBool,
    /// True once a connection was opened.
    was_reached: AtomicBool,
    newest_epoch: Mutex<SeenEpoch>,
}

/// The newest epoch that a response has named. Zero before the first one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SeenEpoch {
    pub(super) epoch: u64,
    /// The revision of the first such response. Every greater token belongs to this epoch.
    pub(super) revision: u64,
}

impl SeenEpoch {
    fn of(headers: &http::HeaderMap) -> Option<Self> {
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse().ok();
        Some(Self { epoch: number("quorumd-epoch")?, revision: number("quorumd-revision")? })
    }
}

/// The status, headers and whole body of a response.
pub(super) struct RawResponse {
    pub(super) head: http::response::Parts,
    pub(super) body: Bytes,
}

impl Connections {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            idle: Mutex::new(Vec::new()),
            is_agent: AtomicBool::new(false),
            was_reached: AtomicBool::new(false),
            newest_epoch: Mutex::default(),
        }
    }

    pub(super) fn newest_epoch(&self) -> SeenEpoch {
        *lock(&self.newest_epoch)
    }

    /// Epochs only grow, but responses may overtake each other or come from a member that lags.
    fn note_epoch(&self, headers: &http::HeaderMap) {
        let mut newest = lock(&self.newest_epoch);
        if let Some(seen) = SeenEpoch::of(headers).filter(|seen| seen.epoch > newest.epoch) {
            *newest = seen;
        }
    }

    pub(super) fn is_agent(&self) -> bool {
        self.is_agent.load(Ordering::Relaxed)
    }

    pub(super) fn socket(&self) -> &Path {
        &self.socket
    }

    /// Sends a request and reads the whole response. Later requests can reuse the connection.
    pub(super) async fn send_request(
        &self,
        request: Request<RequestBody>,
    ) -> Result<RawResponse, Error> {
        let (response, connection) = self.send(request).await?;
        let (head, body) = response.into_parts();
        let body = read_whole(body, head.status.as_u16()).await?;
        if !connection.sender.is_closed() {
            self.keep_idle(connection);
        }
        Ok(RawResponse { head, body })
    }

    /// Sends a request whose response is a stream. The returned stream owns its connection.
    pub(super) async fn open_stream(
        &self,
        request: Request<RequestBody>,
    ) -> Result<(http::response::Parts, Lines), Error> {
        let (response, connection) = self.send(request).await?;
        let (head, body) = response.into_parts();
        let lines = Lines {
            body,
            buffer: BytesMut::new(),
            searched: 0,
            last: None,
            peeked: None,
            watches_pid: head.headers.get(WATCHES_PID_HEADER).is_some_and(|it| it == "true"),
            _connection: connection,
        };
        Ok((head, lines))
    }

    async fn send(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<(Response<Incoming>, Connection), Error> {
        loop {
            let (mut connection, reused) = match self.pop_idle() {
                Some(connection) => (connection, true),
                None => (self.open().await?, false),
            };
            if let Err(error) = connection.sender.ready().await {
                if reused {
                    continue;
                }
                return Err(self.not_sent(io::Error::other(error)));
            }

            match connection.sender.try_send_request(request).await {
                Ok(response) => {
                    let is_agent = response.headers().contains_key(AGENT_HEADER);
                    self.is_agent.store(is_agent, Ordering::Relaxed);
                    self.note_epoch(response.headers());
                    return Ok((response, connection));
                }
                Err(mut failed) => match failed.take_message() {
                    // Nothing of the request was sent, so another connection can send it.
                    Some(unsent) if reused => request = unsent,
                    Some(_) => return Err(self.not_sent(io::Error::other(failed.into_error()))),
                    None => {
                        return Err(Error::Broken { detail: failed.into_error().to_string() });
                    }
                },
            }
        }
    }

    /// Fails if no connection was ever opened, and none can be opened now.
    pub(super) async fn reach(&self) -> Result<(), Error> {
        if !self.was_reached.load(Ordering::Relaxed) {
            self.keep_idle(self.open().await?);
        }
        Ok(())
    }

    async fn open(&self) -> Result<Connection, Error> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|e| self.not_sent(e))?;
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| self.not_sent(io::Error::other(error)))?;
        let driver = tokio::spawn(async move {
            // The request on this connection gets the error too.
            let _ = connection.await;
        });
        self.was_reached.store(true, Ordering::Relaxed);
        Ok(Connection { sender, driver })
    }

    fn not_sent(&self, source: io::Error) -> Error {
        Error::Connect { socket: self.socket.clone(), source }
    }

    fn pop_idle(&self) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        idle.retain(|(since, connection)| {
            since.elapsed() < IDLE_FOR_MAX && !connection.sender.is_closed()
        });
        idle.pop().map(|(_, connection)| connection)
    }

    fn keep_idle(&self, connection: Connection) {
        let mut idle = lock(&self.idle);
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push((Instant::now(), connection));
        }
    }
}

async fn read_whole(mut body: Incoming, status: u16) -> Result<Bytes, Error> {
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::Broken { detail: error.to_string() })?;
        if let Ok(data) = frame.into_data() {
            if whole.len() + data.len() > RESPONSE_BYTES_MAX {
                let detail = format!("longer than {RESPONSE_BYTES_MAX} bytes");
                return Err(Error::unexpected(status, detail));
            }
            whole.extend_from_slice(&data);
        }
    }
    Ok(whole.freeze())
}

/// A response that is a stream, with one JSON message per line. Dropping it closes the connection.
pub(super) struct Lines {
    body: Incoming,
    buffer: BytesMut,
    /// Number of bytes at the start of the buffer that were searched and contain no end of line.
    searched: usize,
    /// What [`Lines::repeats`] was given last.
    last: Option<Bytes>,
    peeked: Option<Bytes>,
    pub(super) watches_pid: bool,
    _connection: Connection,
}

impl Lines {
    /// Returns the next line that is not empty, or `None` when the stream has ended properly. This
    /// future may be dropped at any time without losing data.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(line) = self.peeked.take().or_else(|| self.pop_line()) {
                if line.is_empty() {
                    continue;
                }
                return Ok(Some(line));
            }
            let Some(data) = self.chunk().await? else { return Ok(None) };
            if self.buffer.len() + data.len() > LINE_BYTES_MAX {
                let detail = format!("a line is longer than {LINE_BYTES_MAX} bytes");
                return Err(Error::unexpected(200, detail));
            }
            self.buffer.extend_from_slice(&data);
        }
    }

    /// Like [`Lines::next`], but leaves the line for the next read.
    pub(super) async fn peek(&mut self) -> Result<Option<Bytes>, Error> {
        self.peeked = self.next().await?;
        Ok(self.peeked.clone())
    }

    /// Like [`Lines::next`], but skips repetitions, which only keep a connection from being idle.
    pub(super) async fn next_different(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let line = self.next().await?;
            if !line.as_ref().is_some_and(|line| self.repeats(line)) {
                return Ok(line);
            }
        }
    }

    /// Returns true if the previous call had the same line.
    pub(super) fn repeats(&mut self, line: &Bytes) -> bool {
        self.last.replace(line.clone()).as_ref() == Some(line)
    }

    /// Returns the next bytes of the response, regardless of lines, or `None` at its end.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(frame) = self.body.frame().await {
            let frame = frame.map_err(|error| Error::Broken { detail: error.to_string() })?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    fn pop_line(&mut self) -> Option<Bytes> {
        let end = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n');
        let Some(end) = end else {
            self.searched = self.buffer.len();
            return None;
        };
        let mut line = self.buffer.split_to(self.searched + end);
        self.buffer.advance(1);
        self.searched = 0;
        if line.last() == Some(&b'\r') {
            line.truncate(line.len() - 1);
        }
        Some(line.freeze())
    }

    /// Returns the rest of the response as a whole, if the response is not a stream but an error.
    pub(super) async fn rest(self) -> Result<Bytes, Error> {
        read_whole(self.body, 200).await
    }
}
