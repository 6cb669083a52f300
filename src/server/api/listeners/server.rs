//! Accepts connections to the local API, and closes them when the daemon stops.
//!
//! | task | owns | ends |
//! |---|---|---|
//! | `serve` | the listeners | after `stop`, at the latest after the grace period |
//! | one for each connection | its socket and its current request | with the connection |
//! | one for each abandoned request (`tables/bound.rs`) | that request | with its response |

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use quorumd_base::{Priority, log};
use quorumd_support::accept::next_connection;
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{OnceCell, Semaphore, watch};

use super::{loopback_port, metrics_port};
use crate::api::agents::port::AgentPort;
use crate::api::context::Context;
use crate::api::context::services::Services;
use crate::api::health::journal::log_problems;
use crate::api::health::relay::relay_concerns;
use crate::api::health::rivals::state_service;
use crate::api::health::unreachable::mark_unreachable;
use crate::api::routes::{priority, route};
use crate::api::services::behind;
use crate::api::tables::admission::{
    Arrival, ConnectionEntry, ConnectionGroup, Connections, Shortage,
};
use crate::api::tables::counters::RequestMetrics;
use crate::api::tables::options::Options;
use crate::api::{elections, etcd};
use crate::host::{Caller, Subject, priority_for_file};
use crate::node::sleep_at_most;
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::connection::{CloseCommand, MonitoredSocket, Phase};
use crate::sidecar::http::head::http1_builder;
use crate::sidecar::http::loopback::LoopbackAuth;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;

/// The sockets on which the API accepts connections.
pub struct Listeners {
    /// The local socket. The permissions of its file determine who may connect.
    pub unix: UnixListener,
    /// A loopback port, with the token that its callers must send. The sender of the channel
    /// updates the token when the token file changes. Without a token, callers are identified by
    /// user.
    pub tcp: Option<(TcpListener, Option<watch::Receiver<String>>)>,
    /// A port on which everybody may read `/metrics` and check the listed elections.
    pub metrics: Option<TcpListener>,
    /// A loopback port with the API of etcd.
    pub etcd: Option<TcpListener>,
    /// The port for agents.
    pub agents: Option<AgentPort>,
}

/// The socket through which a connection arrived. It determines who the caller is, and which
/// requests are accepted.
#[derive(Clone)]
enum Entrance {
    /// The port with the API of etcd, at this address.
    Etcd(SocketAddr),
    /// The loopback port, with the checks for its requests.
    Loopback(Arc<LoopbackAuth>),
    /// The port for metrics.
    Metrics,
    /// The unix socket.
    Unix,
}

impl Entrance {
    /// Identifies the caller of a new TCP connection.
    fn caller(&self, socket: &TcpStream) -> io::Result<Caller> {
        match self {
            Self::Etcd(_) => Caller::of_loopback(socket),
            Self::Loopback(auth) => auth.caller(socket),
            Self::Metrics | Self::Unix => Ok(Caller::unknown()),
        }
    }

    /// Handles a request, unless this socket does not accept it.
    async fn respond(
        &self,
        context: &Arc<Context>,
        request: ApiRequest,
        entry: &ConnectionEntry,
        admitted: &OnceCell<()>,
    ) -> ApiResult {
        // Boxing keeps the rarer cases from enlarging every connection to the unix socket.
        match self {
            Self::Etcd(_) => unreachable!("`etcd/` serves these connections"),
            Self::Loopback(auth) => {
                let Some(shortage) = entry.shortage else {
                    return Box::pin(loopback_port::respond(auth, context, request, admitted))
                        .await;
                };
                Ok(closing(match spare_context(context, &request, entry, shortage) {
                    Ok(spare) => {
                        Box::pin(loopback_port::respond(auth, &spare, request, admitted)).await
                    }
                    Err(refusal) => Err(refusal),
                }))
            }
            Self::Metrics => Box::pin(metrics_port::respond(context, request)).await,
            Self::Unix if entry.shortage.is_some() || priority::asks_for_reserve(&request) => {
                Ok(Box::pin(respond_with_reserve(context, request, entry)).await)
            }
            Self::Unix => Ok(route::respond(context, request).await),
        }
    }

    /// Returns the group of connections to which a new connection of this caller belongs.
    fn group(&self, caller: &Caller) -> ConnectionGroup {
        match self {
            Self::Loopback(_) if caller.is_user_only => ConnectionGroup::User(caller.uid),
            Self::Loopback(_) => ConnectionGroup::Loopback,
            Self::Metrics => ConnectionGroup::Metrics,
            Self::Etcd(_) | Self::Unix => ConnectionGroup::User(caller.uid),
        }
    }
}

/// Interval at which overdue connections are closed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time for responding to a connection that exceeds a limit.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest number of such connections whose request is awaited. Further ones get their response and
/// are closed immediately.
const REFUSALS_MAX: usize = 64;
static REFUSALS: Semaphore = Semaphore::const_new(REFUSALS_MAX);

/// Returns the response to a connection that exceeds a limit. `detail` must need no escapes in
/// JSON.
fn refusal(detail: &str) -> String {
    let body = format!(
        "{{\"type\":\"/problems/too_many_requests\",\"title\":\"Too many requests\",\
         \"status\":429,\"detail\":\"{detail}\",\"code\":\"too_many_requests\",\
         \"applied\":\"no\"}}\n"
    );
    format!(
        "HTTP/1.1 429 Too Many Requests\r\ncontent-type: application/problem+json\r\n\
         retry-after: 1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Serves the API until `stop` resolves. Then it ends all streams with a message, completes the
/// current requests, and closes the remaining connections after the grace period. Fails only if a
/// listener cannot be used.
///
/// New `options` apply to all later requests.
pub async fn serve(
    services: Services,
    mut listeners: Listeners,
    mut options: watch::Receiver<Options>,
    stop: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let loopback = match &listeners.tcp {
        Some((listener, token)) => {
            let auth = LoopbackAuth::new(listener.local_addr()?.port(), token.clone());
            Some((listener, Entrance::Loopback(Arc::new(auth))))
        }
        None => None,
    };

    let (stopping, stopped) = watch::channel(false);
    let initial_options = options.borrow_and_update().clone();
    let metrics = Arc::new(RequestMetrics::default());
    let connections = Arc::new(Connections::new(metrics.connections.clone()));
    let contexts =
        watch::Sender::new(Arc::new(Context::new(services, initial_options, metrics, stopped)));

    let agents = listeners.agents.take().map(|it| it.start(contexts.subscribe())).transpose()?;

    // Only `accepting` ever ends. The background work is dropped with it.
    {
        let context = contexts.borrow().with_priority(Priority::System);
        context.report_usage(connections.clone(), options.clone());
        let accepting = accept(&contexts, &connections, &listeners, loopback, stop);
        tokio::select! {
            () = accepting => {}
            never = close_overdue(&connections) => match never {},
            never = apply_options(&contexts, options.clone()) => match never {},
            never = behind::attend(context.clone()) => match never {},
            never = log_problems(context.clone()) => match never {},
            never = relay_concerns(&context.node) => match never {},
            never = mark_unreachable(&context.services) => match never {},
            never = state_service(&context.node) => match never {},
            never = context.grants.end_locks() => match never {},
            never = context.grants.clone().end_inherited() => match never {},
            never = elections::hand_over(context.clone()) => match never {},
        }
    }

    // Nothing accepts connections any more, so their number can only fall. New ones wait in the
    // backlog, where the next daemon finds them if the socket belongs to systemd.
    let grace = options.borrow().grace.as_duration();
    stopping.send_replace(true);
    connections.command(CloseCommand::Close);
    if tokio::time::timeout(grace, connections.wait_until_empty()).await.is_err() {
        connections.command(CloseCommand::Kill);
        connections.wait_until_empty().await;
    }
    if let Some(agents) = agents {
        agents.await?;
    }
    Ok(())
}

async fn close_overdue(connections: &Connections) -> Infallible {
    loop {
        sleep_at_most(SWEEP_INTERVAL).await;
        connections.sweep();
    }
}

/// Applies new limits as they arrive. Never returns.
async fn apply_options(
    contexts: &watch::Sender<Arc<Context>>,
    mut options: watch::Receiver<Options>,
) -> Infallible {
    while options.changed().await.is_ok() {
        let options = options.borrow_and_update().clone();
        contexts.send_modify(|context| *context = Arc::new(context.with(options)));
    }
    // No more changes can arrive: keep the last limits.
    std::future::pending().await
}

async fn accept(
    contexts: &watch::Sender<Arc<Context>>,
    connections: &Arc<Connections>,
    listeners: &Listeners,
    loopback: Option<(&TcpListener, Entrance)>,
    stop: impl Future<Output = ()> + Send,
) {
    let metrics = listeners.metrics.as_ref().map(|listener| (listener, Entrance::Metrics));
    let etcd = listeners.etcd.as_ref().and_then(|listener| {
        let address = listener.local_addr().ok()?;
        Some((listener, Entrance::Etcd(address)))
    });
    tokio::pin!(stop);

    let make_room = |error: &io::Error| {
        log::warn!(%error, "cannot accept a connection to the local API");
        connections.close_most_silent();
    };
    let admit_tcp = |socket: TcpStream, entrance: Entrance| match entrance.caller(&socket) {
        Ok(caller) if matches!(entrance, Entrance::Loopback(_)) => {
            serve_http(contexts, connections, socket, caller, entrance);
        }
        Ok(caller) => serve_tcp(contexts, connections, socket, caller, entrance),
        Err(error) => log::debug!(%error, "cannot identify a caller"),
    };

    loop {
        tokio::select! {
            () = &mut stop => return,
            (socket, _) = next_connection(|| listeners.unix.accept(), make_room) => {
                accept_unix(contexts, connections, socket);
            }
            (socket, entrance) = next_connection(|| accept_tcp(loopback.as_ref()), make_room) => {
                admit_tcp(socket, entrance);
            }
            (socket, entrance) = next_connection(|| accept_tcp(etcd.as_ref()), make_room) => {
                admit_tcp(socket, entrance);
            }
            (socket, entrance) = next_connection(|| accept_tcp(metrics.as_ref()), make_room) => {
                admit_tcp(socket, entrance);
            }
        }
    }
}

async fn accept_tcp(port: Option<&(&TcpListener, Entrance)>) -> io::Result<(TcpStream, Entrance)> {
    let Some((listener, entrance)) = port else { return std::future::pending().await };
    let (socket, _) = listener.accept().await?;
    socket.set_nodelay(true)?;
    Ok((socket, entrance.clone()))
}

fn accept_unix(
    contexts: &watch::Sender<Arc<Context>>,
    connections: &Arc<Connections>,
    socket: UnixStream,
) {
    let Ok(caller) = Caller::of(&socket) else {
        log::debug!("a caller disconnected before its user could be read");
        return;
    };

    serve_http(contexts, connections, socket, caller, Entrance::Unix);
}

/// Starts the task of a connection to the HTTP API. A connection beyond a limit may get a trial,
/// because only its request shows whether it is served.
fn serve_http(
    contexts: &watch::Sender<Arc<Context>>,
    connections: &Arc<Connections>,
    socket: impl Socket,
    caller: Caller,
    entrance: Entrance,
) {
    let arrival = arrival(&socket, &caller, &entrance);
    let entered = connections.enter(arrival, &contexts.borrow().options);
    let entry = match entered.or_else(|shortage| connections.enter_on_trial(arrival, shortage)) {
        Ok(entry) => entry,
        // Waiting for the request would keep a descriptor that the daemon needs.
        Err(shortage) => return refuse_at_once(&socket, shortage),
    };

    let contexts = contexts.subscribe();
    tokio::spawn(async move {
        // If a trial ends before its request arrives, the caller must still learn the reason.
        if let Some(shortage) = entry.shortage {
            tokio::select! {
                biased;
                _ = socket.first_byte() => {}
                _ = entry.activity.next_command() => return refuse_at_once(&socket, shortage),
            }
        }
        serve_connection(contexts, socket, caller, entrance, entry).await;
    });
}

/// A connection of a caller.
trait Socket: AsFd + AsyncRead + AsyncWrite + Send + Unpin + 'static {
    /// Waits until the caller sends or leaves. `readable` does not wait on a newly accepted socket.
    fn first_byte(&self) -> impl Future<Output = io::Result<()>> + Send;
}

impl Socket for UnixStream {
    async fn first_byte(&self) -> io::Result<()> {
        let peek = || -> io::Result<()> {
            recv(self, &mut [0_u8; 1][..], RecvFlags::PEEK)?;
            Ok(())
        };
        self.async_io(Interest::READABLE, peek).await
    }
}

impl Socket for TcpStream {
    async fn first_byte(&self) -> io::Result<()> {
        self.peek(&mut [0]).await.map(drop)
    }
}

/// Starts the task of a connection to another port, or responds with 429 if it exceeds a limit.
fn serve_tcp(
    contexts: &watch::Sender<Arc<Context>>,
    connections: &Arc<Connections>,
    socket: TcpStream,
    caller: Caller,
    entrance: Entrance,
) {
    let arrival = arrival(&socket, &caller, &entrance);
    let entered = connections.enter(arrival, &contexts.borrow().options);
    match entered {
        Ok(entry) => {
            tokio::spawn(serve_connection(contexts.subscribe(), socket, caller, entrance, entry));
        }
        Err(shortage) => refuse(socket, shortage),
    }
}

/// Describes a new connection for the check against the limits.
fn arrival(socket: &impl AsFd, caller: &Caller, entrance: &Entrance) -> Arrival {
    let for_process =
        caller.process.as_ref().map_or(Some(Priority::Application), priority_for_file);
    let for_socket = priority_for_file(socket);

    // The connection keeps both descriptors open, so the stricter requirement counts.
    let files_for = match (for_socket, for_process) {
        (Some(for_socket), Some(for_process)) => Some(for_socket.max(for_process)),
        _ => None,
    };
    Arrival { group: entrance.group(caller), pid: caller.pid, files_for }
}

/// Handles a request that claims the reserve, or whose connection needs the reserve.
async fn respond_with_reserve(
    context: &Arc<Context>,
    request: ApiRequest,
    entry: &ConnectionEntry,
) -> Response<Body> {
    let result = match entry.admit(route::priority_of(context, &request)) {
        Ok(()) if priority::asks_for_reserve(&request) => {
            return route::respond(context, request).await;
        }
        Ok(()) => Ok(route::respond(context, request).await),
        Err(shortage) => match spare_context(context, &request, entry, shortage) {
            Ok(spare) => Ok(route::respond(&spare, request).await),
            Err(refusal) => Err(refusal),
        },
    };
    closing(result)
}

/// Refuses a request beyond the limits of applications, unless it gets a spare connection.
fn spare_context(
    context: &Context,
    request: &ApiRequest,
    entry: &ConnectionEntry,
    shortage: Shortage,
) -> Result<Arc<Context>, ApiError> {
    if route::may_use_spare_connection(request) && entry.take_spare() {
        Ok(context.with_shortage(shortage))
    } else {
        Err(ApiError::too_many(shortage.detail()).with_applied())
    }
}

/// Ends a connection beyond the limits with this response. An application that leaks a connection
/// with each health check must not fill the reserve.
fn closing(result: ApiResult) -> Response<Body> {
    let mut response = result.unwrap_or_else(ApiError::into_response);
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

fn refuse_at_once(socket: &impl AsFd, shortage: Shortage) {
    // The response fits in the empty buffer of the socket. A caller that has left needs none.
    let _ = rustix::io::write(socket, refusal(shortage.detail()).as_bytes());
}

/// Responds to a connection with 429, and closes it.
fn refuse(mut socket: TcpStream, shortage: Shortage) {
    // The wait for the request must not occupy the reserve of open files.
    let (Shortage::Connections, Ok(permit)) = (shortage, REFUSALS.try_acquire()) else {
        return refuse_at_once(&socket, shortage);
    };
    tokio::spawn(async move {
        // Wait for the request first: some clients treat a response before it as an error.
        let mut head = [0; 1024];
        let send_refusal = async {
            if socket.read(&mut head).await? == 0 {
                return Ok(());
            }
            socket.write_all(refusal(shortage.detail()).as_bytes()).await?;
            socket.shutdown().await?;
            // A client that is still sending reads the response only afterwards.
            tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
        };
        let _ = tokio::time::timeout(REFUSAL_TIMEOUT, send_refusal).await;
        drop(permit);
    });
}

/// Serves the requests of one connection until it closes.
async fn serve_connection(
    contexts: watch::Receiver<Arc<Context>>,
    socket: impl Socket,
    caller: Caller,
    entrance: Entrance,
    entry: ConnectionEntry,
) {
    let activity = entry.activity.clone();
    let io = MonitoredSocket::new(socket, activity.clone());
    let subject = Arc::new(Subject::of(caller.clone()));

    if let Entrance::Etcd(address) = entrance {
        let client = etcd::Client::new(caller, subject, address, activity);
        return etcd::serve_connection(contexts, io.with_copied_messages(), client).await;
    }

    let admitted = OnceCell::new();
    let service = service_fn(|request: Request<Incoming>| {
        // All requests share these values, so `async move` must capture references to them.
        let entrance = &entrance;
        let activity = &activity;
        let entry = &entry;
        let admitted = &admitted;

        // Each request takes the current context, so that a reload reaches open connections too.
        let context = contexts.borrow().clone();
        let caller = caller.clone();
        let subject = subject.clone();
        async move {
            activity.enter(Phase::Request);
            let (parts, body) = request.map(RequestBody::new).into_parts();
            let request = ApiRequest {
                caller,
                subject,
                connection: activity.clone(),
                parts,
                body,
                // `route::respond` sets these two when it has found the route.
                priority: Priority::Application,
                rest: String::new(),
            };
            let result = entrance.respond(&context, request, entry, admitted).await;
            let mut response = result.unwrap_or_else(ApiError::into_response);

            // A connection with a stream is not idle before the stream has ended.
            match response.body_mut() {
                Body::Full(_) => activity.enter(Phase::Idle),
                Body::Stream(stream) => {
                    let activity = activity.clone();
                    stream.at_end(move || activity.enter(Phase::Idle));
                }
            }
            Ok::<_, Infallible>(response)
        }
    });

    // `close_overdue` closes slow connections, so hyper needs no timer of its own.
    let connection = http1_builder().header_read_timeout(None).serve_connection(io, service);
    activity.serve(connection).await;
}

#[cfg(test)]
mod tests {
    use quorumd_client::messages::{Code, Problem};

    use super::refusal;

    #[test]
    fn the_refusal_is_a_valid_response() {
        let text = refusal("a limit is reached");
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}", body.len())), "{}", body.len());
        let problem: Problem = serde_json::from_str(body).unwrap();
        assert_eq!((problem.code, problem.status), (Code::TooManyRequests, 429));
    }
}
