//! Accepts connections to the local API, limits their number, and closes them when the daemon
//! stops.
//!
//! | task | owns | ends |
//! |---|---|---|
//! | `serve` | the listeners | after `stop`, at the latest after the grace period |
//! | one for each connection | its socket and its current request | with the connection |
//! | one for each abandoned request (`shared/bound.rs`) | that request | with its response |

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Notify, OnceCell, Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::body::RequestBody;
use super::connection::{Activity, CloseCommand, MonitoredSocket, Phase};
use super::loopback::LoopbackAuth;
use super::problem::{ApiError, ApiResult};
use super::request::ApiRequest;
use super::stream::Body;
use super::{metrics_port, route};
use crate::base::limits;
use crate::server::api::services::behind;
use crate::server::api::shared::context::{Context, Options};
use crate::server::api::shared::counters::RequestMetrics;
use crate::server::api::shared::services::Services;
use crate::server::api::{etcd, lead};
use crate::server::host::{Caller, Subject, is_reserved_file};
use crate::support::accept::next_connection;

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
    async fn answer(
        &self,
        context: &Arc<Context>,
        request: ApiRequest,
        admitted: &OnceCell<()>,
    ) -> ApiResult {
        // Boxing keeps the rarer cases from enlarging every connection to the unix socket.
        match self {
            Self::Etcd(_) => unreachable!("`etcd/` serves these connections"),
            Self::Loopback(auth) => Box::pin(auth.answer(context, request, admitted)).await,
            Self::Metrics => Box::pin(metrics_port::answer(context, request)).await,
            Self::Unix => Ok(route::answer(context, request).await),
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
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for responding to a connection that exceeds a limit.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest number of such connections whose request is awaited. Further ones get their response and
/// are closed immediately.
const REFUSALS_MAX: usize = 64;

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
/// current requests, and closes the remaining connections after the grace period. Fails only if the
/// loopback listener has no address.
///
/// New `options` apply to all later requests.
pub async fn serve(
    services: Services,
    listeners: Listeners,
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
    let first = options.borrow_and_update().clone();
    let metrics = Arc::new(RequestMetrics::default());
    let connections = Arc::new(Connections::new(metrics.connections.clone()));
    let contexts = watch::Sender::new(Arc::new(Context::new(services, first, metrics, stopped)));
    {
        let context = contexts.borrow().clone();
        let accepting = accept(&contexts, &connections, &listeners, loopback, stop);
        tokio::select! {
            () = accepting => {}
            never = apply_options(&contexts, options.clone()) => match never {},
            never = behind::attend(context.clone()) => match never {},
            never = lead::hand_over(context) => match never {},
        }
    }
    let grace = options.borrow().grace.as_duration();
    // The listeners are closed, so no further connection can arrive.
    stopping.send_replace(true);
    connections.command(CloseCommand::Close);
    if tokio::time::timeout(grace, connections.wait_until_empty()).await.is_err() {
        connections.command(CloseCommand::Kill);
        connections.wait_until_empty().await;
    }
    Ok(())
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
    let mut sweep = tokio::time::interval_at(Instant::now() + SWEEP_INTERVAL, SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::pin!(stop);
    let make_room = |error: &io::Error| {
        tracing::warn!(%error, "cannot accept a connection to the local API");
        connections.table().close_most_silent(None);
    };
    let admit_tcp = |socket: TcpStream, entrance: Entrance| match entrance.caller(&socket) {
        Ok(caller) => admit(contexts, connections, socket, caller, entrance),
        Err(error) => tracing::debug!(%error, "cannot identify a caller"),
    };
    loop {
        tokio::select! {
            () = &mut stop => return,
            _ = sweep.tick() => connections.sweep(),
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
        tracing::debug!("a caller disconnected before its user could be read");
        return;
    };
    admit(contexts, connections, socket, caller, Entrance::Unix);
}

/// Starts the task of a connection. If the connection exceeds a limit, responds with 429 instead.
fn admit<S>(
    contexts: &watch::Sender<Arc<Context>>,
    connections: &Arc<Connections>,
    socket: S,
    caller: Caller,
    entrance: Entrance,
) where
    S: AsFd + AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    if is_reserved_file(&socket) || caller.process.as_ref().is_some_and(is_reserved_file) {
        // This makes room for the caller's next attempt.
        connections.table().close_most_silent(None);
        let detail = "the daemon has reached its limit of open files: raise LimitNOFILE=";
        return refuse(connections, socket, detail);
    }
    let group = entrance.group(&caller);
    let Some(connection_entry) = connections.enter(group, &contexts.borrow().options) else {
        let detail = "the connection limit of this node or user has been reached";
        return refuse(connections, socket, detail);
    };
    let contexts = contexts.subscribe();
    tokio::spawn(async move {
        run(contexts, socket, caller, entrance, connection_entry.activity.clone()).await;
        drop(connection_entry);
    });
}

/// Responds to a connection with 429, and closes it.
fn refuse<S>(connections: &Connections, mut socket: S, detail: &'static str)
where
    S: AsFd + AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let Ok(permit) = connections.refusals.clone().try_acquire_owned() else {
        // The response fits in the empty buffer of the socket. A caller that has left needs none.
        let _ = rustix::io::write(&socket, refusal(detail).as_bytes());
        return;
    };
    tokio::spawn(async move {
        // Wait for the request first: some clients treat a response before it as an error.
        let mut head = [0; 1024];
        let send_refusal = async {
            if socket.read(&mut head).await? == 0 {
                return Ok(());
            }
            socket.write_all(refusal(detail).as_bytes()).await?;
            socket.shutdown().await?;
            // A client that is still sending reads the response only afterwards.
            tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
        };
        let _ = tokio::time::timeout(REFUSAL_TIMEOUT, send_refusal).await;
        drop(permit);
    });
}

async fn run<S>(
    contexts: watch::Receiver<Arc<Context>>,
    socket: S,
    caller: Caller,
    entrance: Entrance,
    activity: Arc<Activity>,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let io = MonitoredSocket::new(socket, activity.clone());
    let subject = Arc::new(Subject::of(caller.clone()));
    if let Entrance::Etcd(address) = entrance {
        let client = etcd::Client::new(caller, subject, address, activity);
        return etcd::serve_connection(contexts, io.with_copied_messages(), client).await;
    }
    let admitted = OnceCell::new();
    let service = service_fn(|request: Request<Incoming>| {
        let (entrance, activity, admitted) = (&entrance, &activity, &admitted);
        let context = contexts.borrow().clone();
        let (caller, subject) = (caller.clone(), subject.clone());
        async move {
            activity.enter(Phase::Request);
            let (parts, body) = request.map(RequestBody::new).into_parts();
            let (connection, rest) = (activity.clone(), String::new());
            let request = ApiRequest { caller, subject, connection, parts, body, rest };
            let result = entrance.answer(&context, request, admitted).await;
            let mut response = result.unwrap_or_else(ApiError::into_response);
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
    let connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_headers(limits::HEADERS_MAX)
        .max_buf_size(limits::HEAD_BYTES_MAX)
        .serve_connection(io, service);
    activity.serve(connection).await;
}

/// All open connections.
struct Connections {
    table: Mutex<Table>,
    /// Notified when the last connection closes.
    all_closed: Notify,
    refusals: Arc<Semaphore>,
    /// The number of connections, for the metrics.
    count: Gauge,
}

/// A group of connections with a common limit, so that no group can use up all connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ConnectionGroup {
    /// All connections to a loopback port with a token. Any user can connect to it, and the caller
    /// is unknown until a request has the token.
    Loopback,
    /// All connections to the port for metrics.
    Metrics,
    /// The connections of one user, to the local socket and to the ports that identify users.
    User(u32),
}

#[derive(Default)]
struct Table {
    next: u64,
    activities: BTreeMap<u64, (ConnectionGroup, Arc<Activity>)>,
    open_by_group: BTreeMap<ConnectionGroup, usize>,
}

impl Table {
    /// Closes the connection that has waited longest for a request, in one group or in all. Returns
    /// false if all are in use. A stream is always in use, so nobody loses a lock.
    fn close_most_silent(&self, among: Option<ConnectionGroup>) -> bool {
        let fitting =
            self.activities.values().filter(|(group, _)| among.is_none_or(|it| it == *group));
        let silent = fitting.filter_map(|(_, activity)| Some((activity.silence()?, activity)));
        let Some((_, activity)) = silent.max_by_key(|(silence, _)| *silence) else { return false };
        activity.command(CloseCommand::Kill);
        true
    }
}

/// The entry of one connection in the table. Dropping it removes the entry.
struct ConnectionEntry {
    connections: Arc<Connections>,
    number: u64,
    group: ConnectionGroup,
    activity: Arc<Activity>,
}

impl Connections {
    fn new(count: Gauge) -> Self {
        let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
        Self { table: Mutex::default(), all_closed: Notify::new(), refusals, count }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // Each change is a single step, so the table stays consistent if another thread panics.
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(
        self: &Arc<Self>,
        group: ConnectionGroup,
        options: &Options,
    ) -> Option<ConnectionEntry> {
        let mut table = self.table();
        let open_in_group = table.open_by_group.get(&group).copied().unwrap_or_default();
        let group_max = match group {
            ConnectionGroup::Metrics => metrics_port::connections_max(options),
            ConnectionGroup::Loopback | ConnectionGroup::User(_) => options.connections_per_uid_max,
        };
        let full_group = (open_in_group >= group_max).then_some(group);
        let is_full = full_group.is_some() || table.activities.len() >= options.connections_max;
        if is_full && !table.close_most_silent(full_group) {
            return None;
        }
        let number = table.next;
        table.next += 1;
        let activity = Arc::new(Activity::new());
        table.activities.insert(number, (group, activity.clone()));
        table.open_by_group.insert(group, open_in_group + 1);
        self.count.inc();
        Some(ConnectionEntry { connections: self.clone(), number, group, activity })
    }

    fn sweep(&self) {
        for (_, activity) in self.table().activities.values() {
            if activity.is_overdue() {
                activity.command(CloseCommand::Kill);
            }
        }
    }

    fn command(&self, command: CloseCommand) {
        for (_, activity) in self.table().activities.values() {
            activity.command(command);
        }
    }

    async fn wait_until_empty(&self) {
        loop {
            let all_closed = self.all_closed.notified();
            if self.table().activities.is_empty() {
                return;
            }
            all_closed.await;
        }
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        let mut table = self.connections.table();
        table.activities.remove(&self.number);
        self.connections.count.dec();
        if let Some(count) = table.open_by_group.get_mut(&self.group) {
            *count -= 1;
            if *count == 0 {
                table.open_by_group.remove(&self.group);
            }
        }
        let last = table.activities.is_empty();
        drop(table);
        if last {
            self.connections.all_closed.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::refusal;
    use crate::client::messages::{Code, Problem};

    #[test]
    fn the_refusal_is_a_valid_response() {
        let text = refusal("a limit is reached");
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("content-length: {}", body.len())), "{}", body.len());
        let problem: Problem = serde_json::from_str(body).unwrap();
        assert_eq!((problem.code, problem.status), (Code::TooManyRequests, 429));
    }
}
