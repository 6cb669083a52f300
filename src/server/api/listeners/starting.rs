//! Responds to requests on the local socket and the metrics port while the node is still starting.
//!
//! A start can take as long as people need: the first boot of a cluster waits until all members are
//! up, and a new node waits until an operator adds it. Callers and systemd must be able to
//! distinguish this from a daemon that hangs. After the start, `server.rs` uses the same listeners.
//!
//! An administrator can also request a new cluster here (`api/admin/bootstrap.rs`).

use std::convert::Infallible;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorumd_base::{Epoch, Revision, limits, log};
use quorumd_support::accept::next_connection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::api::admin::bootstrap;
use crate::api::health;
use crate::api::health::status::starting_view;
use crate::host::{AccessRules, Caller, RequiredRight, Subject};
use crate::node::{StartPhase, StartStatus, Starting};
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::head::http1_builder;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::Body;

/// Largest number of connections that are served at the same time. Further ones wait in the backlog
/// of the listener.
const CONNECTIONS_MAX: usize = 256;
/// How long callers stay in the backlog while the node loads its files, so that an ordinary restart
/// only delays them.
const LOADING_WAIT_MAX: Duration = Duration::from_secs(2);

/// Serves callers of `listener` until this future is dropped, which may happen at any await.
/// Accepted connections still get their responses. The others stay in the backlog for the next user
/// of the listener.
pub async fn answer_not_ready(
    listener: &UnixListener,
    starting: &Starting,
    rules: AccessRules,
) -> Infallible {
    let rules = Arc::new(rules);
    let serve = |stream| serve_local(stream, starting.clone(), Arc::clone(&rules));
    accept(|| listener.accept(), starting, serve).await
}

/// Does the same for the metrics port, if there is one. All but `/healthz` gets 503.
pub async fn fail_health_checks(listener: Option<&TcpListener>, starting: &Starting) -> Infallible {
    let Some(listener) = listener else { return std::future::pending().await };

    // The start phase may name members and their addresses, and these callers are anonymous.
    let not_ready = |request: Request<RequestBody>| {
        std::future::ready(match request.uri().path() {
            "/healthz" => health::alive(),
            _ => ApiError::unavailable("this node is starting").into_response(),
        })
    };
    accept(|| listener.accept(), starting, |stream| serve(stream, not_ready)).await
}

async fn accept<S, A, F, T>(
    next: impl Fn() -> F,
    starting: &Starting,
    serve: impl Fn(S) -> T,
) -> Infallible
where
    F: Future<Output = std::io::Result<(S, A)>>,
    T: Future<Output = ()> + Send + 'static,
{
    let mut changes = starting.subscribe();
    let waits_for_others = changes.wait_for(|status| !matches!(status.phase, StartPhase::Loading));
    let _ = timeout(LOADING_WAIT_MAX, waits_for_others).await;

    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let warn = |error: &std::io::Error| {
        log::warn!(%error, "cannot accept a connection to the local API");
    };

    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            // The semaphore is never closed.
            return std::future::pending().await;
        };
        let (stream, _) = next_connection(&next, warn).await;
        let serving = serve(stream);
        tokio::spawn(async move {
            serving.await;
            drop(permit);
        });
    }
}

async fn serve_local(stream: UnixStream, starting: Starting, rules: Arc<AccessRules>) {
    // This fails if the caller has gone, or if there are too many open files.
    let (Ok(caller), Ok(connection)) = (Caller::of(&stream), stream.as_fd().try_clone_to_owned())
    else {
        return;
    };
    let (subject, connection) = (Subject::of(caller), Arc::new(connection));

    let (starting, rules, subject, connection) = (&starting, &rules, &subject, &connection);
    let respond_to = |request: Request<RequestBody>| async move {
        if request.method() != Method::POST || request.uri().path() != "/v1/bootstrap" {
            return respond(&request, &starting.status());
        }
        let result = match rules.authorize(subject, &[RequiredRight::Admin]) {
            Ok(()) => bootstrap::while_starting(starting, request, Arc::clone(connection)).await,
            Err(denied) => Err(denied.into()),
        };
        result.unwrap_or_else(|failure| failure.with_applied().into_response())
    };
    serve(stream, respond_to).await;
}

/// Responds to one request.
async fn serve<F: Future<Output = Response<Body>>>(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request<RequestBody>) -> F,
) {
    let service = service_fn(|request: Request<_>| {
        let response = respond(request.map(RequestBody::new));
        async move { Ok::<_, Infallible>(response.await) }
    });
    // An error concerns only the connection of this caller.
    let _ = http1_builder()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEAD_TIMEOUT.as_duration())
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn respond(request: &Request<RequestBody>, starting: &StartStatus) -> Response<Body> {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    match request.uri().path() {
        "/healthz" => return health::alive(),
        "/v1/status" if reads => {
            let nothing = StoreVersion { revision: Revision(0), epoch: Epoch(0) };
            return json(StatusCode::OK, &starting_view(starting), nothing);
        }
        _ => {}
    }
    let failure = ApiError::from(&starting.phase);
    if reads { failure.into_response() } else { failure.with_applied().into_response() }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{UnixListener, UnixStream};

    use super::answer_not_ready;
    use crate::host::AccessRules;
    use crate::node::Starting;

    async fn send(socket: &std::path::Path, request: &str) -> String {
        let mut stream = UnixStream::connect(socket).await.expect("cannot connect to the socket");
        stream.write_all(request.as_bytes()).await.expect("cannot send the request");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("cannot read the answer");
        response
    }

    #[tokio::test]
    async fn a_starting_node_answers_not_ready() {
        let directory = tempfile::tempdir().expect("cannot create a temporary directory");
        let socket = directory.path().join("s");
        let listener = UnixListener::bind(&socket).expect("cannot bind the socket");
        let starting = Starting::new("n1", "blue");
        let asks = async {
            let alive = send(&socket, "GET /healthz HTTP/1.1\r\nHost: q\r\n\r\n").await;
            assert!(alive.starts_with("HTTP/1.1 200 "), "{alive}");
            let ready = send(&socket, "GET /readyz HTTP/1.1\r\nHost: q\r\n\r\n").await;
            assert!(ready.starts_with("HTTP/1.1 503 "), "{ready}");
            assert!(ready.contains("not_ready") && !ready.contains("applied\":"), "{ready}");
            let status = send(&socket, "GET /v1/status HTTP/1.1\r\nHost: q\r\n\r\n").await;
            assert!(status.contains(r#""state":"starting""#), "{status}");
            let put = "PUT /v1/kv/a HTTP/1.1\r\nHost: q\r\nContent-Length: 2\r\n\r\nhi";
            let refused = send(&socket, put).await;
            assert!(refused.contains(r#""applied":"no""#), "{refused}");
            let denied = send(&socket, "POST /v1/bootstrap HTTP/1.1\r\nHost: q\r\n\r\n").await;
            assert!(denied.starts_with("HTTP/1.1 403 "), "{denied}");
        };
        tokio::select! {
            _ = answer_not_ready(&listener, &starting, AccessRules::only(Vec::new())) => {}
            () = asks => {}
        }
    }
}
