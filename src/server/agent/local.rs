//! Serves the connections of the agent's callers, and finds the handler of each request.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Either;
use hyper::body::{Body as HttpBody, Bytes, Frame, Incoming, SizeHint};
use hyper::service::service_fn;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use quorumd_base::{LeaseId, limits, log};
use quorumd_support::accept::next_connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::forward::{Call, Reply};
use super::linger::Intent;
use super::uplink::{Health, Uplink};
use super::{Grants, entries, leases, locks, steps};
use crate::api::routes::route::{Relay, Usage};
use crate::host::{AccessRules, Caller, Subject};
use crate::sidecar::http::body::{RequestBody, check_headers, read as read_body};
use crate::sidecar::http::connection::{Activity, MonitoredSocket, Phase};
use crate::sidecar::http::head::http1_builder;
use crate::sidecar::http::loopback::LoopbackAuth;
use crate::sidecar::http::params::{Params, lease_id, path_bytes};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::text;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::AGENT_HEADER;
use crate::sidecar::workers::Workers;

/// The time that requests get when the agent stops. No step is served meanwhile.
const REQUESTS_GRACE: Duration = Duration::from_millis(200);
/// The time that the agent's own releases get after that. It covers a change of members.
const RELEASES_GRACE: Duration = Duration::from_secs(5);
/// A pod's application exits just before its sidecar is stopped, which must still see that.
const EXIT_NOTICE: Duration = Duration::from_millis(20);
/// For how long a user without rights may occupy a connection.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The sockets on which an agent accepts its callers. All of them have the rights of the token.
pub struct Sockets {
    /// The permissions of its file determine who may connect.
    pub unix: UnixListener,
    /// A loopback port, and the rules that say which users may use it.
    pub tcp: Option<(TcpListener, Arc<AccessRules>)>,
}

/// What all connections share.
struct Agent {
    uplink: Arc<Uplink>,
    grants: Arc<Grants>,
    workers: Arc<Workers>,
}

/// The state of one connection.
struct Connection {
    activity: Arc<Activity>,
    /// True while it streams the wait for a lock, an election or a barrier.
    is_waiting: AtomicBool,
}

/// The body of a response, whose messages the agent observes. Its connection is idle afterwards.
struct Observed<B> {
    body: B,
    agent: Arc<Agent>,
    connection: Arc<Connection>,
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Observed<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(message) = frame.data_ref()
        {
            self.agent.observe(&self.connection, message);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    /// Without this, responses would lose their `Content-Length`.
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for Observed<B> {
    fn drop(&mut self) {
        self.connection.activity.enter(Phase::Idle);
    }
}

/// How a caller has connected.
enum Entrance {
    Loopback(LoopbackAuth),
    /// The loopback port, as a user whom it does not admit.
    Refused,
    Unix,
}

/// Serves until a stop signal, then for at most `linger` while callers have grants.
pub(super) async fn serve(
    uplink: Arc<Uplink>,
    grants: Arc<Grants>,
    sockets: Sockets,
    linger: Duration,
    mut stop_signal: impl AsyncFnMut(),
) {
    let workers = Arc::new(Workers::new(grants.clone()));
    let agent = Arc::new(Agent { uplink, grants, workers });
    let shutdown = GracefulShutdown::new();
    let mut connections = JoinSet::new();
    let mut stop = Box::pin(async {
        stop_signal().await;
        if !linger.is_zero() {
            agent.linger(linger, stop_signal()).await;
        }
    });

    let warn = |error: &io::Error| log::warn!(%error, "cannot accept a connection");
    let accept_tcp = || async {
        let Some((listener, rules)) = &sockets.tcp else { return std::future::pending().await };
        Ok((listener.accept().await?.0, rules.clone()))
    };
    loop {
        tokio::select! {
            () = &mut stop => break,
            Some(_) = connections.join_next() => {}
            (socket, _) = next_connection(|| sockets.unix.accept(), warn) => {
                connections.spawn(agent.clone().serve_unix(socket, shutdown.watcher()));
            }
            (socket, rules) = next_connection(accept_tcp, warn) => {
                connections.spawn(agent.clone().serve_tcp(socket, rules, shutdown.watcher()));
            }
        }
    }
    drop(stop);

    let _ = timeout(REQUESTS_GRACE, shutdown.shutdown()).await;
    connections.shutdown().await;
    sleep(EXIT_NOTICE).await;
    // The releases get their time only once they can be sent. `--linger` has limited that wait.
    if linger.is_zero() {
        tokio::select! {
            () = agent.grants.candidates.until_marked() => {}
            () = stop_signal() => {}
        }
    }
    let delivered = timeout(RELEASES_GRACE, agent.uplink.until_nothing_is_owed()).await;
    if delivered.is_err() || agent.grants.candidates.owes_delete() {
        log::warn!("some releases were not delivered; their grants last until their TTL");
    }
}

impl Agent {
    async fn linger(&self, limit: Duration, second_signal: impl Future<Output = ()>) {
        log::info!("stopping when no caller has a grant; a second signal stops immediately");
        self.grants.candidates.dismiss_standbys();
        let is_needed = || self.grants.has_holders() || self.uplink.owes_releases();
        let inherited = self.grants.until_inherited_are_over(&self.uplink);
        tokio::select! {
            () = self.grants.linger.run(inherited, is_needed) => {}
            () = second_signal => {}
            () = sleep(limit) => log::warn!("--linger is over; the remaining grants will expire"),
        }
    }

    async fn serve_unix(self: Arc<Self>, socket: UnixStream, stop: Watcher) -> io::Result<()> {
        let caller = Caller::of(&socket)?;
        self.serve_connection(socket, &caller, &Entrance::Unix, stop).await
    }

    async fn serve_tcp(
        self: Arc<Self>,
        socket: TcpStream,
        rules: Arc<AccessRules>,
        stop: Watcher,
    ) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let caller = Caller::of_loopback(&socket)?;
        let subject = Subject::of(caller.clone());

        // The database of users may be slow.
        if spawn_blocking(move || rules.has_rule_for(&subject)).await? {
            let entrance = Entrance::Loopback(LoopbackAuth::new(socket.local_addr()?.port(), None));
            return self.serve_connection(socket, &caller, &entrance, stop).await;
        }
        timeout(REFUSAL_TIMEOUT, self.serve_connection(socket, &caller, &Entrance::Refused, stop))
            .await?
    }

    async fn serve_connection(
        self: &Arc<Self>,
        socket: impl AsyncRead + AsyncWrite + Unpin + 'static,
        caller: &Caller,
        entrance: &Entrance,
        stop: Watcher,
    ) -> io::Result<()> {
        let activity = Arc::new(Activity::new());
        let socket = MonitoredSocket::new(socket, activity.clone());
        let state = &Arc::new(Connection { activity, is_waiting: AtomicBool::new(false) });

        let service = service_fn(|request: Request<Incoming>| async move {
            state.activity.enter(Phase::Request);
            state.is_waiting.store(false, Ordering::Relaxed);
            let is_write = !request.method().is_safe();
            let result = self.respond(caller, entrance, state, request).await;
            let mut reply = result.unwrap_or_else(|error| {
                let error = if is_write { error.with_applied() } else { error };
                error.into_response().map(Either::Left)
            });
            reply.headers_mut().insert(AGENT_HEADER, HeaderValue::from_static("1"));
            if matches!(entrance, Entrance::Refused) {
                reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            let (agent, connection) = (self.clone(), state.clone());
            Ok::<_, Infallible>(reply.map(|body| Observed { body, agent, connection }))
        });
        let connection =
            http1_builder().header_read_timeout(None).serve_connection(socket, service);

        let must_stop_waiting = async {
            self.grants.linger.until_begun().await;
            state.is_waiting.load(Ordering::Relaxed)
        };
        tokio::select! {
            biased;
            true = must_stop_waiting => Ok(()),
            result = stop.watch(connection) => result.map_err(io::Error::other),
            // An unread stream occupies memory on the member, which all agents of the rule share.
            () = state.activity.until_stalled() => Ok(()),
        }
    }

    /// Notices the message with which a waiter becomes a holder.
    fn observe(&self, connection: &Connection, message: &[u8]) {
        if connection.is_waiting.load(Ordering::Relaxed) && self.grants.linger.note_lease(message) {
            connection.is_waiting.store(false, Ordering::Relaxed);
            connection.activity.enter(Phase::Holding);
        }
    }

    async fn respond(
        &self,
        caller: &Caller,
        entrance: &Entrance,
        connection: &Connection,
        request: Request<Incoming>,
    ) -> Result<Reply, ApiError> {
        let (parts, body) = request.map(RequestBody::new).into_parts();
        match entrance {
            Entrance::Loopback(auth) => auth.check(&parts)?,
            Entrance::Refused => return Err(not_admitted(caller.uid)),
            Entrance::Unix => {}
        }

        check_headers(&parts.headers)?;
        let call =
            Call::of(&parts, read_body(body, limits::REQUEST_BYTES_MAX, "the request").await?);
        if Params::parse(call.param("consistency"), &["consistency"])?.consistency()?.local {
            return Err(ApiError::invalid(
                "an agent has no copy of the store: leave out \"consistency\", or make this host a \
                 learner",
            ));
        }

        if call.path.starts_with("/agent/") || !call.path.starts_with('/') {
            return Err(ApiError::no_such_route());
        }

        let intent = self.intent(caller, &call);
        let reply = self.grants.linger.admit(intent, pin!(self.relay(caller, call))).await?;
        if matches!(intent, Intent::AcquireTimed | Intent::AcquireLeased)
            && reply.status().is_success()
        {
            self.uplink.note_holder();
        }
        if intent == Intent::AcquireLeased {
            match reply.body() {
                Either::Left(Body::Full(json)) => _ = self.grants.linger.note_lease(json),
                _ => connection.is_waiting.store(true, Ordering::Relaxed),
            }
        }
        Ok(reply)
    }

    fn intent(&self, caller: &Caller, call: &Call) -> Intent {
        let (relay, name) = call.relay();
        let leads = || steps::is_of_leader(&self.grants, caller, name, call);
        match call.usage() {
            Some(usage) if usage.is_for_holders(&call.query, leads) => Intent::Hold,
            Some(Usage::Step) => Intent::AcquireTimed,
            Some(Usage::Lock) if call.param("for").is_some() => Intent::AcquireTimed,
            Some(Usage::Lock | Usage::Enter) => Intent::AcquireLeased,
            _ if relay == Relay::Lease => Intent::AcquireLeased,
            _ => Intent::Other,
        }
    }

    /// Treats a request as the table of routes says.
    async fn relay(&self, caller: &Caller, call: Call) -> Result<Reply, ApiError> {
        let Self { uplink, grants, workers } = self;
        let linger = &grants.linger;
        let (relay, name) = call.relay();
        let name = &name.to_owned();
        if matches!(relay, Relay::Step | Relay::Lock | Relay::Lease | Relay::Renew) {
            grants.requested.notify_one();
            grants.files.mark_as_used().await;
        }
        match relay {
            Relay::Alive => Ok(plain("ok\n")),
            Relay::Ready if linger.has_begun() => Err(ApiError::shutting_down()),
            Relay::Ready => {
                uplink.link(Health::Ready, Duration::ZERO).await.map(|_| plain("ready\n"))
            }
            Relay::Step => steps::respond(grants, workers, caller, name, call).await,
            Relay::Probe => steps::probe(grants, &call).await,
            Relay::Elect => entries::forward(grants, uplink, caller, call).await,
            Relay::Lock if call.param("for").is_none() => {
                entries::forward(grants, uplink, caller, call).await
            }
            Relay::Lock | Relay::Unlock => {
                locks::respond(grants, workers, caller, name, call).await
            }
            Relay::Renew | Relay::Revoke => match lease_in_path(name) {
                Some(lease) if relay == Relay::Renew => self.renew(caller, lease, call).await,
                Some(lease) => self.revoke(lease, &call).await,
                // The member explains what is wrong with the id.
                None => Ok(uplink.forward(&call).await?.0),
            },
            Relay::Lease => leases::forward(grants, uplink, caller, call).await,
            Relay::Once | Relay::Again => Ok(uplink.forward(&call).await?.0),
        }
    }

    /// `POST /v1/leases/{id}/keepalive`
    async fn renew(&self, caller: &Caller, lease: LeaseId, call: Call) -> Result<Reply, ApiError> {
        let linger = &self.grants.linger;
        let reply = leases::forward(&self.grants, &self.uplink, caller, call).await?;
        match (reply.status(), reply.body()) {
            (StatusCode::OK, Either::Left(Body::Full(json))) => _ = linger.note_lease(json),
            (StatusCode::NOT_FOUND, _) => linger.note_end(lease, &self.uplink),
            _ => {}
        }
        Ok(reply)
    }

    /// `DELETE /v1/leases/{id}`
    async fn revoke(&self, lease: LeaseId, call: &Call) -> Result<Reply, ApiError> {
        let has_ended = |status| matches!(status, StatusCode::OK | StatusCode::NOT_FOUND);
        // No lease id is used twice, so a late revocation ends nothing else.
        let take_over = || {
            if !self.grants.linger.begin_delivery(lease) {
                return;
            }
            let delivery = self.uplink.clone().release(call.clone(), limits::TTL_MAX);
            let grants = self.grants.clone();
            self.uplink.owe(async move {
                if delivery.await.is_some_and(has_ended) {
                    grants.linger.note_end(lease, &grants.candidates.uplink);
                }
                grants.linger.end_delivery(lease);
            });
        };
        let reply = self.uplink.forward_release(call, take_over).await?;
        if has_ended(reply.status()) {
            self.grants.watched_leases.forget(lease);
            self.grants.watched_locks.forget_lease(lease);
            self.grants.linger.note_end(lease, &self.uplink);
        }
        Ok(reply)
    }
}

fn lease_in_path(rest: &str) -> Option<LeaseId> {
    lease_id(&path_bytes(rest, "lease").ok()?, "lease").ok()
}

fn not_admitted(uid: u32) -> ApiError {
    let advice = if uid == Caller::unknown().uid {
        "this ID also stands for all unknown users, so run the program as another user".to_owned()
    } else {
        format!(
            "TCP does not show the groups of a process, and the agent's user database does not \
             list this user in the socket's group. Start the agent with `--http-uids {uid}`"
        )
    };
    ApiError::forbidden(format!("user {uid} may not use this port: {advice}, or use the socket"))
}

fn plain(line: &'static str) -> Reply {
    text(line, HeaderValue::from_static("text/plain; charset=utf-8")).map(Either::Left)
}
