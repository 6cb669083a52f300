//! Opens a session with one member, and reads its beats.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorumd_client::messages::Problem;
use quorumd_support::os::random_u64;
use rustls::{CertificateError, Error as TlsError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::nearest::Connected;
use crate::peer::transport::counted::{ByteCounts, Counted};
use crate::peer::transport::stall::{Delivery, OneWayStall};
use crate::peer::transport::tcp_info::sending;
use crate::pki::{AgentToken, Pin, PkiError, Urgency};
use crate::sidecar::protocol::{
    BEAT_EVERY, Beat, CA_HEADER, HOST_HEADER, PROCESS_HEADER, PUBLIC_TOKEN_HEADER, SESSION_PATH,
    VERSION_HEADER,
};

/// The scheme and authority of all requests. HTTP/2 needs them, and members ignore them.
pub(super) const ORIGIN: &str = "https://quorumd";
/// Longest time for connecting, for the handshake, and for the member to become ready.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(8);
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// What the agent buffers for a caller that does not read.
const STREAM_WINDOW: u32 = 256 * 1024;
/// So large that such callers delay no others.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

static PROCESS: LazyLock<u64> = LazyLock::new(random_u64);

/// Why a member cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the connection has ended")]
    Closed,
    #[error("{0}")]
    Connect(#[from] io::Error),
    #[error("{}", explain_handshake(.0))]
    Handshake(io::Error),
    #[error("its message is invalid")]
    Malformed,
    #[error("{0}")]
    Refused(String),
    #[error("it does not respond")]
    Silent,
    #[error(
        "it does not respond to the handshake; unless it hangs, check the MTU of the path, and \
         that any proxy or load balancer reaches the member"
    )]
    SilentHandshake,
    #[error("its beats arrive, but it receives nothing; check the MTU of the path")]
    Stalled,
    #[error("{0}")]
    Token(#[from] PkiError),
    #[error("it is not ready")]
    Unready,
    #[error("its name has no address")]
    Unresolved,
}

/// Only a certificate can show that the token is for another cluster or CA.
fn explain_handshake(error: &io::Error) -> String {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<TlsError>()) {
        None => "no member has responded before the connection was closed: behind a load \
                 balancer or proxy, check that a member is running"
            .to_owned(),
        Some(TlsError::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => format!("its certificate is not valid now, so compare the clocks: {error}"),
        Some(TlsError::InvalidCertificate(_)) => {
            format!("no member of the token's cluster and CA has responded: {error}")
        }
        Some(_) => {
            format!("the TLS handshake has failed, so check that this is `agents.listen`: {error}")
        }
    }
}

impl From<hyper::Error> for Fault {
    fn from(_: hyper::Error) -> Self {
        Self::Closed
    }
}

/// What an agent tells a member about itself, and whom it trusts.
pub(super) struct Introduction {
    pub(super) host: String,
    pub(super) token: AgentToken,
    pub(super) has_public_token: bool,
    /// Trusted besides the token's CA.
    pub(super) cas: Vec<Pin>,
    pub(super) urgency: Urgency,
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
    pub(super) ip: SocketAddr,
    /// Where the member has said that others serve agents.
    pub(super) hints: Vec<String>,
    /// The CAs that members trust, as far as the agent knows.
    pub(super) cas: Vec<Pin>,
    /// What the members call this agent.
    pub(super) name: String,
    pub(super) token: AgentToken,
    /// What the agent has told the member.
    pub(super) has_public_token: bool,
    /// The candidates that may not lead, according to the last beat.
    pub(super) barred: Vec<String>,
    beats: Incoming,
    /// hyper's task that sends the requests, until it has ended.
    dispatcher: Option<JoinHandle<hyper::Result<()>>>,
    unread: BytesMut,
    socket: Closing,
    bytes: Arc<ByteCounts>,
    /// How many of the written bytes the member has read, if it reports that.
    received: Option<u64>,
    stall: OneWayStall,
    last_beat_at: Instant,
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
    ///
    /// After the last stream id or a GOAWAY, a connection takes no requests, but its beats go on.
    /// It then counts as not ready, and later as silent, so the open requests can still finish.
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
                if !beat.cas.is_empty() {
                    self.cas = beat.cas.iter().filter_map(|pin| Pin::parse(pin)).collect();
                }
                self.barred = beat.barred;
                self.received = beat.received.or(self.received);
                if self.dispatcher.is_some() {
                    return Ok(beat.ready);
                }
                continue;
            }
            if self.unread.len() > MESSAGE_BYTES_MAX {
                return Err(Fault::Malformed);
            }
            let frame = tokio::select! {
                biased;
                frame = self.beats.frame() => frame.ok_or(Fault::Closed)??,
                Some(_) = async { Some(self.dispatcher.as_mut()?.await) } => {
                    self.dispatcher = None;
                    return Ok(false);
                }
            };
            self.unread.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }

    /// Returns true if the member receives nothing from this agent. Must follow each beat.
    pub(super) fn has_stalled(&mut self) -> bool {
        let gap = std::mem::replace(&mut self.last_beat_at, Instant::now()).elapsed();
        let written = self.bytes.written();
        let delivery = self.received.map(|received| Delivery { written, received });
        self.stall.beat(gap, sending(&self.socket.0), delivery)
    }

    /// Returns true if the kernel holds back all requests for over a second, as after a partition.
    pub(super) fn has_backed_off(&self) -> bool {
        sending(&self.socket.0).has_backed_off()
    }

    /// Waits until the member is ready.
    pub(super) async fn ready(mut self) -> Result<Self, Fault> {
        let ready = async {
            while !self.next_beat().await? {}
            Ok(self)
        };
        timeout(ATTEMPT_TIMEOUT, ready).await.map_err(|_| Fault::Unready)?
    }

    /// Opens a session for the agent of this host.
    pub(super) async fn open(connected: Connected, agent: Introduction) -> Result<Self, Fault> {
        let handshake = Self::handshake(connected, agent);
        timeout(ATTEMPT_TIMEOUT, handshake).await.map_err(|_| Fault::SilentHandshake)?
    }

    async fn handshake(connected: Connected, agent: Introduction) -> Result<Self, Fault> {
        let Connected { address, ip, tcp } = connected;
        let Introduction { host, token, has_public_token, cas, urgency } = agent;
        let tls = token.client_config_with(&cas, urgency)?;
        tcp.set_nodelay(true)?;
        let socket = Closing(tcp.as_fd().try_clone_to_owned()?.into());
        let stream = TlsConnector::from(tls).connect(ip.ip().into(), tcp).await;
        let (stream, bytes) = Counted::new(stream.map_err(Fault::Handshake)?);

        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            // h2 counts a response to a cancelled request as an error of the member, and by default
            // closes the connection after 1,024 of them in its whole life.
            .max_local_error_reset_streams(None)
            .handshake(TokioIo::new(stream))
            .await?;
        let dispatcher = Some(tokio::spawn(connection));

        let host = host.parse().expect("the name of a node is a valid header");
        let link = Arc::new(Link { address, host, sender });
        let mut request = Request::get(format!("{ORIGIN}{SESSION_PATH}"))
            .header(VERSION_HEADER, quorumd_base::VERSION)
            .header(PROCESS_HEADER, *PROCESS)
            .header(CA_HEADER, token.ca().to_string());
        if has_public_token {
            request = request.header(PUBLIC_TOKEN_HEADER, "1");
        }
        let request = request.body(Full::default());
        let (head, beats) = link.send(request.expect("its parts are valid")).await?.into_parts();
        if !head.status.is_success() {
            let body = Limited::new(beats, MESSAGE_BYTES_MAX).collect().await.ok();
            let problem =
                body.and_then(|it| serde_json::from_slice::<Problem>(&it.to_bytes()).ok());
            return Err(Fault::Refused(problem.map_or(head.status.to_string(), |it| it.detail)));
        }
        Ok(Self {
            link,
            ip,
            hints: Vec::new(),
            cas,
            name: String::new(),
            token,
            has_public_token,
            barred: Vec::new(),
            beats,
            dispatcher,
            unread: BytesMut::new(),
            socket,
            bytes,
            received: None,
            stall: OneWayStall::new(BEAT_EVERY),
            last_beat_at: Instant::now(),
        })
    }
}

/// Returns a random time from half of `most` to `most`, so that agents do not dial together.
pub(super) fn jittered(most: Duration) -> Duration {
    most / 2 + most * u32::from(random_u64() as u8) / 510
}
