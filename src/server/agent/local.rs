//! Serves the connections of the agent's callers, and finds the handler of each request.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use http::{HeaderValue, Method, Request};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use quorumd_base::{limits, log};
use quorumd_support::accept::next_connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::forward::{Call, Reply};
use super::uplink::{Health, Uplink};
use super::{Grants, locks, steps};
use crate::api::for_agent::protocol::AGENT_HEADER;
use crate::api::for_agent::{
    ApiError, LoopbackAuth, Params, RequestBody, Workers, read_body, text,
};
use crate::host::{AccessRules, Caller, Subject};

/// The time that requests get when the agent stops. No step is served meanwhile.
const REQUESTS_GRACE: Duration = Duration::from_millis(200);
/// The time that the agent's own releases get after that.
const RELEASES_GRACE: Duration = Duration::from_secs(1);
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

/// How a caller has connected.
enum Entrance {
    Loopback(LoopbackAuth),
    /// The loopback port, as a user who could not use the unix socket.
    Refused,
    Unix,
}

/// Serves until `stop` resolves, and a little longer.
pub(super) async fn serve(
    uplink: Arc<Uplink>,
    grants: Grants,
    sockets: Sockets,
    stop: impl Future<Output = ()>,
) {
    let grants = Arc::new(grants);
    let agent = Arc::new(Agent { uplink, workers: Arc::new(Workers::new(grants.clone())), grants });
    let shutdown = GracefulShutdown::new();
    let mut connections = JoinSet::new();
    let mut stop = pin!(stop);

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

    let _ = timeout(REQUESTS_GRACE, shutdown.shutdown()).await;
    connections.shutdown().await;
    sleep(EXIT_NOTICE).await;
    drop(timeout(RELEASES_GRACE, agent.uplink.releases.write()).await);
}

impl Agent {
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
        let service = service_fn(|request: Request<Incoming>| async move {
            let is_write = !request.method().is_safe();
            let mut reply = self.respond(caller, entrance, request).await.unwrap_or_else(|error| {
                let error = if is_write { error.with_applied() } else { error };
                error.into_response().map(Either::Left)
            });
            reply.headers_mut().insert(AGENT_HEADER, HeaderValue::from_static("1"));
            if matches!(entrance, Entrance::Refused) {
                reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(reply)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(limits::IDLE_TIMEOUT.as_duration())
            .max_headers(limits::HEADERS_MAX)
            .max_buf_size(limits::HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), service);
        stop.watch(connection).await.map_err(io::Error::other)
    }

    async fn respond(
        &self,
        caller: &Caller,
        entrance: &Entrance,
        request: Request<Incoming>,
    ) -> Result<Reply, ApiError> {
        let (parts, body) = request.map(RequestBody::new).into_parts();
        match entrance {
            Entrance::Loopback(auth) => auth.check(&parts)?,
            Entrance::Refused => {
                return Err(ApiError::forbidden(format!(
                    "user {} may not use this port: it serves the agent's user and the group of \
                     its socket",
                    caller.uid
                )));
            }
            Entrance::Unix => {}
        }

        let call =
            Call::of(&parts, read_body(body, limits::REQUEST_BYTES_MAX, "the request").await?);
        if Params::parse(call.param("consistency"), &["consistency"])?.consistency()?.local {
            return Err(ApiError::invalid(
                "an agent has no copy of the store: leave out \"consistency\", or make this host a \
                 learner",
            ));
        }

        let path = parts.uri.path();
        let is_delete = call.method == Method::DELETE;
        let is_post = call.method == Method::POST;
        let Self { uplink, grants, workers } = self;
        match (path, path.strip_prefix("/v1/lead/"), path.strip_prefix("/v1/locks/")) {
            ("/healthz", ..) => Ok(plain("ok\n")),
            ("/readyz", ..) => {
                uplink.link(Health::Ready, Duration::ZERO).await.map(|_| plain("ready\n"))
            }
            (_, Some(name), _) if is_post || is_delete => {
                steps::respond(grants, workers, caller, name, call).await
            }
            (_, Some(_), _) => grants.candidates.probe(&call).await,
            (_, _, Some(name)) if is_delete || is_post && call.param("for").is_some() => {
                locks::respond(grants, workers, caller, name, call).await
            }
            _ if path.starts_with("/agent/") || !path.starts_with('/') => {
                Err(ApiError::no_such_route())
            }
            _ => Ok(uplink.forward(&call).await?.0),
        }
    }
}

fn plain(line: &'static str) -> Reply {
    text(line, HeaderValue::from_static("text/plain; charset=utf-8")).map(Either::Left)
}
