//! Serves a connection: finds the method of each request, and hands the request to it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue, Method as HttpMethod, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::rt::{Read, Write};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorumd_base::{Span, limits};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Client, Protocol};
use super::transport::{failure, stream, unary};
use super::wire::authority::AnyAuthority;
use super::wire::fault::{AUTH_OFF, Fault, NO_LEADER, PERMISSION_DENIED, WEB_PAGE, http_status};
use super::{alarm, cluster, health, kv, lease, lock, range, snapshot, txn, watch as watches};
use crate::api::context::Context;
use crate::api::rights::gate::{self, Purpose};
use crate::host::Denied;
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::connection::Phase;
use crate::sidecar::http::head;
use crate::sidecar::http::http2::{CANCELLED_MAX, STREAM_ERRORS_MAX, Turns, window_for};
use crate::sidecar::http::loopback::{is_from_web_page, is_loopback_name};
use crate::sidecar::http::memory::Account;

/// Maximum number of requests and streams at the same time on one connection.
const STREAMS_MAX: u32 = 1_000;
/// Maximum size of a request's headers in HTTP/2, where each of the streams can have that much.
const HEADER_LIST_BYTES_MAX: u32 = 16 * 1024;
/// How much of one stream a client may send before it is read, as in etcd. That is about 4,000
/// keepalives, which wait in small frames while the leader does not respond.
const STREAM_WINDOW_BYTES: u32 = 64 * 1024;
/// Maximum number of unread small messages on one connection.
const SMALL_FRAMES_MAX: u32 = 16 * 1024;
/// Size of the unsent messages at which a stream makes no further ones.
const UNSENT_BYTES_MAX: usize = 16 * 1024;

type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// A method with its name in gRPC and its path in the JSON gateway.
struct Method {
    name: &'static str,
    path: &'static str,
    run: fn(Call, Request<Incoming>) -> ResponseFuture,
}

macro_rules! methods {
    ($($package:literal {
        $($name:literal $path:literal $kind:ident $method:path;)*
    })*) => {
        &[$($(Method {
            name: concat!($package, ".", $name),
            path: $path,
            run: |call, request| Box::pin($kind(call, request, $method)),
        }),*),*]
    };
}

#[rustfmt::skip]
const METHODS: &[Method] = methods! {
    "etcdserverpb" {
        "KV/Range"               "kv/range"                        unary  range::range;
        "KV/Put"                 "kv/put"                          unary  kv::put;
        "KV/DeleteRange"         "kv/deleterange"                  unary  kv::delete;
        "KV/Txn"                 "kv/txn"                          unary  txn::txn;
        "KV/Compact"             "kv/compaction"                   unary  kv::compact;
        "Watch/Watch"            "watch"                           stream watches::watch;
        "Lease/LeaseGrant"       "lease/grant"                     unary  lease::grant;
        "Lease/LeaseRevoke"      "lease/revoke"                    unary  lease::revoke;
        "Lease/LeaseKeepAlive"   "lease/keepalive"                 stream lease::keep_alive;
        "Lease/LeaseTimeToLive"  "lease/timetolive"                unary  lease::time_to_live;
        "Lease/LeaseLeases"      "lease/leases"                    unary  lease::leases;
        "Cluster/MemberList"     "cluster/member/list"             unary  cluster::members;
        "Cluster/MemberAdd"      "cluster/member/add"              unary  cluster::add;
        "Cluster/MemberRemove"   "cluster/member/remove"           unary  cluster::remove;
        "Cluster/MemberUpdate"   "cluster/member/update"           unary  cluster::update;
        "Cluster/MemberPromote"  "cluster/member/promote"          unary  cluster::promote;
        "Maintenance/Status"     "maintenance/status"              unary  cluster::status;
        "Maintenance/Alarm"      "maintenance/alarm"               unary  alarm::alarm;
        "Maintenance/Defragment" "maintenance/defragment"          unary  cluster::defragment;
        "Maintenance/Hash"       "maintenance/hash"                unary  cluster::hash;
        "Maintenance/HashKV"     "maintenance/hashkv"              unary  cluster::hash_kv;
        "Maintenance/Snapshot"   "maintenance/snapshot"            stream snapshot::snapshot;
        "Maintenance/MoveLeader" "maintenance/transfer-leadership" unary  cluster::move_leader;
        "Maintenance/Downgrade"  "maintenance/downgrade"           unary  cluster::downgrade;
        "Auth/AuthStatus"        "auth/status"                     unary  cluster::auth_status;
    }
    "v3lockpb" {
        "Lock/Lock"              "lock/lock"                       unary  lock::lock;
        "Lock/Unlock"            "lock/unlock"                     unary  lock::unlock;
    }
    "v3electionpb" {
        "Election/Campaign"      "election/campaign"               unary  lock::campaign;
        "Election/Proclaim"      "election/proclaim"               unary  lock::proclaim;
        "Election/Leader"        "election/leader"                 unary  lock::leader;
        "Election/Observe"       "election/observe"                stream lock::observe;
        "Election/Resign"        "election/resign"                 unary  lock::resign;
    }
    "grpc.health.v1" {
        "Health/Check"           "health/check"                    unary  health::check;
        "Health/Watch"           "health/watch"                    stream health::watch;
    }
};

/// Returns the path of each method in the JSON gateway, without its version.
pub fn etcd_paths() -> impl Iterator<Item = &'static str> {
    METHODS.iter().map(|method| method.path)
}

/// The methods by their names and by their paths.
static BY_NAME: LazyLock<BTreeMap<&'static str, &'static Method>> =
    LazyLock::new(|| METHODS.iter().flat_map(|it| [(it.name, it), (it.path, it)]).collect());

/// Finds the method of a path: `/service/method`, or `/v3/…` for the JSON gateway.
fn find(path: &str, protocol: Protocol) -> Option<&'static Method> {
    let path = path.strip_prefix('/')?;
    if protocol == Protocol::Grpc {
        return BY_NAME.get(path).copied();
    }
    let (version, rest) = path.split_once('/')?;
    // Older clients use other versions of the path, and some of the methods of leases have a second
    // path.
    let rest = match rest.strip_prefix("kv/lease/") {
        Some(rest) => &format!("lease/{rest}"),
        None => rest,
    };
    let found = BY_NAME.get(rest).copied();
    found.filter(|method| method.path == rest && ["v3", "v3beta", "v3alpha"].contains(&version))
}

/// Serves one connection until it is closed. Each request takes the newest limits.
pub(crate) async fn serve_connection<S>(
    contexts: watch::Receiver<Arc<Context>>,
    io: S,
    client: Client,
) where
    S: Read + Write + Send + Unpin + 'static,
{
    let activity = &client.activity;
    // Clients keep a connection open without using it, and their requests have their own timeouts.
    activity.enter(Phase::Unused);

    let admitted = Arc::new(OnceCell::new());
    let service = service_fn(|request: Request<Incoming>| {
        let call = call_of(contexts.borrow().clone(), client.clone(), &request);
        let admitted = admitted.clone();
        async move {
            if head::is_too_large(&request) {
                let mut response = refuse(&call, request, Fault::invalid("headers are too large"));
                *response.status_mut() = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
                return Ok(response);
            }
            Ok::<_, Infallible>(match admitted.get_or_try_init(|| admit(&call)).await {
                Ok(()) => respond(call, request).await,
                Err(fault) => refuse(&call, request, fault),
            })
        }
    });

    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_headers(limits::HEADERS_MAX).max_buf_size(limits::HEAD_BYTES_MAX);
    // A copy of a large response would no longer occupy its room (`sidecar/http/memory.rs`).
    builder.http1().writev(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_local_error_reset_streams(STREAM_ERRORS_MAX)
        .max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_send_buf_size(UNSENT_BYTES_MAX)
        .initial_connection_window_size(window_for(SMALL_FRAMES_MAX))
        .initial_stream_window_size(STREAM_WINDOW_BYTES);

    let turns = Turns::default();
    let io = TokioIo::new(AnyAuthority::new(turns.pace(TokioIo::new(io))));
    turns.run(activity.serve(builder.serve_connection(io, service))).await;
}

/// Refuses a user who may do nothing at all. Such a connection still counts as unused, so that it
/// is closed in favour of others when connections run short.
async fn admit(call: &Call) -> Result<(), Fault> {
    let rules = call.context.services.host.access();
    let subject = call.client.subject.clone();
    // The database of users may be slow.
    let known = tokio::task::spawn_blocking(move || rules.has_rule_for(&subject));
    if known.await.unwrap_or(false) {
        call.client.activity.enter(Phase::Request);
        return Ok(());
    }
    let uid = call.client.caller.uid;
    let what = "use the port for etcd";
    let denied = Denied { uid, what, name: None, rule: None };
    call.context.services.host.log_refusal(&denied, None, None);
    // `etcdctl endpoint health` takes the usual refusal as a sign of a quorum.
    Err(if call.has_leader() { PERMISSION_DENIED } else { NO_LEADER })
}

fn call_of(context: Arc<Context>, client: Client, request: &Request<Incoming>) -> Call {
    let headers = request.headers();
    let media_type = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    // Browsers can send any media type, but only over HTTP/1.1.
    let is_grpc =
        media_type.starts_with(b"application/grpc") && request.version() == Version::HTTP_2;
    let timeout = headers.get("grpc-timeout").and_then(read_timeout);
    let has_leader = ["hasleader", "grpc-metadata-hasleader"];
    Call {
        context,
        account: Account::of_etcd(client.activity.clone(), client.allowance.clone(), timeout),
        client,
        protocol: if is_grpc { Protocol::Grpc } else { Protocol::Json },
        timeout: timeout.unwrap_or(limits::TIMEOUT_DEFAULT),
        requires_leader: has_leader.iter().any(|name| headers.contains_key(*name)),
    }
}

fn refuse(call: &Call, request: Request<Incoming>, fault: Fault) -> Response<Body> {
    // This discards the body, because a client that is still sending would not read the response.
    drop(RequestBody::new(request.into_body()));
    failure(call, fault)
}

async fn respond(call: Call, request: Request<Incoming>) -> Response<Body> {
    if call.protocol == Protocol::Json && !is_from_program(request.headers()) {
        return refuse(&call, request, WEB_PAGE);
    }

    let path = request.uri().path();
    if *request.method() == HttpMethod::GET {
        return health::information(&call, request.uri());
    }

    let Some(method) = find(path, call.protocol) else {
        let fault = match path.contains("Auth/") || path.contains("/auth/") {
            true => AUTH_OFF,
            false => {
                Fault::unsupported("quorumd does not have this method: see docs/reference/etcd.md")
            }
        };
        return refuse(&call, request, fault);
    };

    let metrics = Arc::clone(&call.context.metrics);
    let start = Instant::now();
    let response = match check_available(&call, method).await {
        Ok(()) => (method.run)(call, request).await,
        Err(fault) => refuse(&call, request, fault),
    };

    let status = match Status::from_header_map(response.headers()) {
        Some(status) => http_status(status.code()),
        None => response.status(),
    };
    metrics.count_etcd_response(method.name, status, start.elapsed());
    response
}

/// Refuses a whole stream too. Clients would not retry a single watch that was canceled.
async fn check_available(call: &Call, method: &Method) -> Result<(), Fault> {
    call.check_leader().await?;
    let service = method.path.split('/').next();
    if !matches!(service, Some("auth" | "cluster" | "health" | "maintenance")) {
        // Clients make their locks from leases and transactions.
        gate::check(&call.context, Purpose::Grant).await?;
    }
    Ok(())
}

/// Returns false for requests of web pages. A browser on this host runs as a local user too, so the
/// kernel does not distinguish it from a program. It cannot send gRPC.
fn is_from_program(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
    let is_local = name.is_empty() || is_loopback_name(name);
    is_local && !is_from_web_page(headers)
}

/// Reads `grpc-timeout`: up to eight digits and a unit.
fn read_timeout(value: &HeaderValue) -> Option<Span> {
    let text = value.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u64 = number.parse().ok()?;
    let span = match unit {
        "H" => Span::from_secs(number.saturating_mul(3_600)),
        "M" => Span::from_secs(number.saturating_mul(60)),
        "S" => Span::from_secs(number),
        "m" => Span::from_millis(number),
        "u" => Span::from_micros(number),
        "n" => Span::from_micros(number / 1_000),
        _ => return None,
    };
    Some(span.min(limits::TIMEOUT_MAX))
}
