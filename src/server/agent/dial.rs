//! Finds a member that is ready, and opens a session with it.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorumd_client::messages::Problem;
use quorumd_support::os::random_u64;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::Options;
use crate::api::for_agent::protocol::{Beat, HOST_HEADER, SESSION_PATH};
use crate::peer::resolve;
use crate::pki::{AgentToken, PkiError};

/// The scheme and authority of all requests. HTTP/2 needs them, and members ignore them.
pub(super) const ORIGIN: &str = "https://quorumd";
/// The longest time between two attempts of one pass through the addresses.
const STAGGER: Duration = Duration::from_millis(400);
/// The pause after a pass doubles up to this. It is well below what the shortest step has to spare.
const PAUSE_MAX: Duration = Duration::from_millis(1_600);
/// So many attempts may wait for one address. The second may reach another member behind a load
/// balancer, and further ones would only add to the work of a busy member.
const PENDING_MAX: usize = 2;
/// How often the agent looks whether its token was replaced.
const READ_TOKEN_EVERY: Duration = Duration::from_secs(2);
/// Longest time for connecting, and for the member to become ready.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// What the agent buffers for a caller that does not read.
const STREAM_WINDOW: u32 = 256 * 1024;
/// So large that such callers delay no others.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

/// Why a member cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the connection has ended")]
    Closed,
    #[error("{0}")]
    Connect(#[from] io::Error),
    #[error("no member of the token's cluster and CA has responded: {0}")]
    Handshake(io::Error),
    #[error("its message is invalid")]
    Malformed,
    #[error("{0}")]
    Refused(String),
    #[error("it does not respond")]
    Silent,
    #[error("{0}")]
    Token(#[from] PkiError),
    #[error("it is not ready")]
    Unready,
    #[error("its name has no address")]
    Unresolved,
}

impl From<hyper::Error> for Fault {
    fn from(_: hyper::Error) -> Self {
        Self::Closed
    }
}

/// The side of a connection on which requests are sent.
pub(super) struct Link {
    pub(super) address: String,
    host: HeaderValue,
    sender: http2::SendRequest<Full<Bytes>>,
}

/// A connection to a member. Dropping it breaks all its requests and streams.
pub(super) struct Session {
    pub(super) link: Arc<Link>,
    /// Where the member has said that others serve agents.
    pub(super) hints: Vec<String>,
    /// What the members call this agent.
    pub(super) name: String,
    pub(super) token: AgentToken,
    beats: Incoming,
    unread: BytesMut,
    _socket: Closing,
}

/// Closes a socket that hyper's tasks would keep open.
struct Closing(std::net::TcpStream);

impl Drop for Closing {
    fn drop(&mut self) {
        // This fails only if the connection has ended already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

impl Link {
    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(super) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> hyper::Result<Response<Incoming>> {
        request.headers_mut().insert(HOST_HEADER, self.host.clone());
        self.sender.clone().send_request(request).await
    }
}

impl Session {
    /// Waits for the next beat, and returns true if the member is ready. Cancel-safe.
    pub(super) async fn next_beat(&mut self) -> Result<bool, Fault> {
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                let beat: Beat = serde_json::from_slice(&self.unread.split_to(end + 1))
                    .map_err(|_| Fault::Malformed)?;
                if !beat.name.is_empty() {
                    self.name = beat.name;
                }
                if !beat.addresses.is_empty() {
                    self.hints = beat.addresses;
                }
                return Ok(beat.ready);
            }
            if self.unread.len() > MESSAGE_BYTES_MAX {
                return Err(Fault::Malformed);
            }
            let frame = self.beats.frame().await.ok_or(Fault::Closed)??;
            self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }

    async fn open(target: Target, ip: SocketAddr) -> Result<Self, Fault> {
        let Target { address, host, token } = target;
        let tls = token.client_config()?;
        let tcp = TcpStream::connect(ip).await?;
        tcp.set_nodelay(true)?;
        let socket = Closing(tcp.as_fd().try_clone_to_owned()?.into());
        let stream = TlsConnector::from(tls).connect(ip.ip().into(), tcp).await;
        let stream = stream.map_err(Fault::Handshake)?;

        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(connection);

        let host = host.parse().expect("the name of a node is a valid header");
        let link = Arc::new(Link { address, host, sender });
        let request = Request::get(format!("{ORIGIN}{SESSION_PATH}")).body(Full::default());
        let (head, beats) = link.send(request.expect("the URL is valid")).await?.into_parts();
        if !head.status.is_success() {
            let body = Limited::new(beats, MESSAGE_BYTES_MAX).collect().await.ok();
            let problem =
                body.and_then(|it| serde_json::from_slice::<Problem>(&it.to_bytes()).ok());
            return Err(Fault::Refused(problem.map_or(head.status.to_string(), |it| it.detail)));
        }
        Ok(Self {
            link,
            hints: Vec::new(),
            name: String::new(),
            token,
            beats,
            unread: BytesMut::new(),
            _socket: socket,
        })
    }
}

/// What one attempt needs.
struct Target {
    address: String,
    host: String,
    token: AgentToken,
}

impl Target {
    /// Connects to one IP address of the name, because a name may stand for several members.
    async fn attempt(self, pass: usize) -> Result<Session, Fault> {
        let mut ips = resolve(&self.address).await.map_err(|_| Fault::Unresolved)?;
        ips.sort_unstable();

        let opening = timeout(ATTEMPT_TIMEOUT, Session::open(self, ips[pass % ips.len()]));
        let mut session = opening.await.map_err(|_| Fault::Silent)??;
        let ready = async {
            while !session.next_beat().await? {}
            Ok::<_, Fault>(())
        };
        timeout(ATTEMPT_TIMEOUT, ready).await.map_err(|_| Fault::Unready)??;
        Ok(session)
    }
}

/// Knows where members may be.
pub(super) struct Dialer {
    options: Options,
    hints: Vec<String>,
    /// The member that the agent is leaving.
    last: Option<String>,
    token_read_at: Instant,
}

impl Dialer {
    pub(super) fn new(options: Options) -> Self {
        Self { options, hints: Vec::new(), last: None, token_read_at: Instant::now() }
    }

    /// Remembers what the next search needs from the current session.
    pub(super) fn learn(&mut self, session: &Session) {
        self.hints.clone_from(&session.hints);
        self.last = Some(session.link.address.clone());
    }

    /// Returns true if the file has another valid token than the session has used.
    pub(super) fn has_new_token(&mut self, session: &Session) -> bool {
        self.read_token();
        self.options.token != session.token
    }

    /// A file that is just being written, or a pipe, leaves the last token in use.
    fn read_token(&mut self) {
        if self.token_read_at.elapsed() >= READ_TOKEN_EVERY {
            self.token_read_at = Instant::now();
            let file = &self.options.token_file;
            if file.is_file()
                && let Ok(token) = AgentToken::load(file)
            {
                self.options.token = token;
            }
        }
    }

    /// Dials until a member is ready. An attempt that hangs delays no other.
    pub(super) async fn search(&mut self, report: impl Fn(String)) -> Session {
        let mut attempts = JoinSet::new();
        let mut pending: Vec<(String, AbortHandle)> = Vec::new();
        let mut pause = STAGGER / 4;
        let mut pass = usize::from(random_u64() as u16);
        let mut untried = self.addresses().into_iter();
        let mut next_at = Instant::now();
        loop {
            tokio::select! {
                () = sleep_until(next_at) => {}
                Some(Ok(result)) = attempts.join_next() => {
                    match result {
                        Ok(session) => return session,
                        Err(fault) => report(fault),
                    }
                    if untried.as_slice().is_empty() {
                        continue;
                    }
                }
            }

            if untried.as_slice().is_empty() {
                self.read_token();
                untried = self.addresses().into_iter();
                pass += 1;
            }
            let address = untried.next().expect("a token has at least one address");
            pending.retain(|(_, attempt)| !attempt.is_finished());
            if pending.iter().filter(|(to, _)| *to == address).count() < PENDING_MAX {
                let Options { name, token, .. } = &self.options;
                let target =
                    Target { address: address.clone(), host: name.clone(), token: token.clone() };
                let to = address.clone();
                let attempt =
                    async move { target.attempt(pass).await.map_err(|it| format!("{to}: {it}")) };
                pending.push((address, attempts.spawn(attempt)));
            }

            next_at = Instant::now() + jittered(STAGGER);
            if untried.as_slice().is_empty() {
                next_at += jittered(pause);
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }

    /// Returns the addresses in a random order, which spreads the agents over the members. Hints
    /// may lead nowhere, so they come later.
    fn addresses(&self) -> Vec<String> {
        let Options { members, token, .. } = &self.options;
        let (given, hints) = match members.is_empty() {
            true => (&token.addresses, &self.hints[..]),
            false => (members, &[][..]),
        };
        let others = hints.iter().filter(|hint| !given.contains(hint));
        let mut all = Vec::from_iter(given.iter().chain(others).cloned());
        all.sort_by_cached_key(|it| {
            (self.last.as_ref() == Some(it), !given.contains(it), random_u64())
        });
        all
    }
}

/// Returns a random time from half of `most` to `most`, so that agents do not dial together.
pub(super) fn jittered(most: Duration) -> Duration {
    most / 2 + most * u32::from(random_u64() as u8) / 510
}
