//! Finds a member that is ready, and opens a session with it.

use std::io;
use std::net::Shutdown;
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
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::Options;
use super::names::MemberNames;
use crate::api::for_agent::protocol::{Beat, HOST_HEADER, SESSION_PATH};
use crate::pki::{AgentToken, PkiError};

/// The scheme and authority of all requests. HTTP/2 needs them, and members ignore them.
pub(super) const ORIGIN: &str = "https://quorumd";
/// The longest wait for each attempt that is still open, before another address is dialed.
const STAGGER: Duration = Duration::from_millis(400);
/// The pause after a pass doubles up to this. It is well below what the shortest step has to spare.
const PAUSE_MAX: Duration = Duration::from_millis(1_600);
/// The longest wait for each member that has accepted the connection, before another is dialed.
/// Such a member is more often busy than hung, and quick attempts of thousands of agents would keep
/// all members busy for ever.
const PATIENCE: Duration = Duration::from_millis(1_600);
/// How often the agent looks whether its token was replaced.
const READ_TOKEN_EVERY: Duration = Duration::from_secs(2);
/// Longest time for connecting, for the handshake, and for the member to become ready.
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

    async fn open(target: Target, tcp: TcpStream) -> Result<Self, Fault> {
        let Target { address, host, token } = target;
        let tls = token.client_config()?;
        tcp.set_nodelay(true)?;
        let socket = Closing(tcp.as_fd().try_clone_to_owned()?.into());
        let stream = TlsConnector::from(tls).connect(tcp.peer_addr()?.ip().into(), tcp).await;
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

/// When a member last accepted a connection. Each attempt in its handshake has a receiver.
type Accepted = watch::Sender<Instant>;

impl Target {
    /// Connects to one IP address of the name, because a name may stand for several members.
    async fn attempt(
        self,
        pass: usize,
        names: MemberNames,
        accepted: Accepted,
    ) -> Result<Session, Fault> {
        let ips = names.resolve(&self.address).await.ok_or(Fault::Unresolved)?;
        let connecting = timeout(ATTEMPT_TIMEOUT, TcpStream::connect(ips[pass % ips.len()]));
        let tcp = connecting.await.map_err(|_| Fault::Silent)??;
        accepted.send_replace(Instant::now());
        let waiting = accepted.subscribe();

        let opening = timeout(ATTEMPT_TIMEOUT, Session::open(self, tcp));
        let mut session = opening.await.map_err(|_| Fault::Silent)??;
        drop(waiting);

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
    names: MemberNames,
    hints: Vec<String>,
    /// The member that the agent is leaving.
    last: Option<String>,
    /// Selects among the addresses of a name. A search begins after that of the last session.
    first_pass: usize,
    token_read_at: Instant,
}

impl Dialer {
    pub(super) fn new(options: Options) -> Self {
        let (names, hints, last) = Default::default();
        let first_pass = usize::from(random_u64() as u16);
        let dialer =
            Self { options, names, hints, last, first_pass, token_read_at: Instant::now() };
        // DNS may be down by the time that the agent needs a second member.
        for address in dialer.addresses() {
            dialer.names.look_up(address);
        }
        dialer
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

    /// Dials until a member is ready. An attempt that hangs only delays the next one.
    pub(super) async fn search(&mut self, report: impl Fn(String)) -> Session {
        let mut attempts = JoinSet::<(usize, _)>::new();
        let accepted = Accepted::new(Instant::now());
        let patience = jittered(PATIENCE);
        let mut pause = STAGGER / 4;
        let mut pass = self.first_pass;
        let mut untried = self.addresses().into_iter();
        let mut next_at = Instant::now();
        loop {
            tokio::select! {
                () = sleep_until(next_at) => {}
                Some(Ok((its_pass, result))) = attempts.join_next() => {
                    self.first_pass = its_pass + 1;
                    match result {
                        Ok(session) => return session,
                        Err(fault) => report(fault),
                    }
                    if untried.as_slice().is_empty() {
                        next_at = next_at.min(Instant::now() + pause);
                        continue;
                    }
                }
            }

            next_at = *accepted.borrow() + patience * accepted.receiver_count() as u32;
            if Instant::now() < next_at {
                continue;
            }

            if untried.as_slice().is_empty() {
                self.read_token();
                untried = self.addresses().into_iter();
                pass += 1;
            }
            let address = untried.next().expect("a token has at least one address");
            let Options { name, token, .. } = &self.options;
            let target =
                Target { address: address.clone(), host: name.clone(), token: token.clone() };
            let attempt = target.attempt(pass, self.names.clone(), accepted.clone());
            attempts.spawn(async move {
                (pass, attempt.await.map_err(|it| format!("{address}: {it}")))
            });

            next_at = Instant::now() + jittered(STAGGER) * attempts.len() as u32;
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
