//! Finds the method of a request, and runs it: for gRPC with tonic, and for the JSON gateway.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderMap, HeaderValue, Method as HttpMethod, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::rt::{Read, Write};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto;
use prost::Message;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};
use tonic::body::Body;
use tonic::server::{Grpc, StreamingService, UnaryService};
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;

use crate::api::http::body::{self, RequestBody};
use crate::api::http::connection::{Activity, Phase};
use crate::api::http::loopback::{is_from_web_page, is_loopback_name};
use crate::api::shared::context::Context;
use crate::api::shared::permit::{AccessPermit, Requester};
use crate::base::{Revision, Span, limits};
use crate::host::{Caller, Denied, RequiredRight, Subject};
use crate::node::Consistency;
use crate::state::{Operation, Outcome};

use super::fault::{Fault, TOO_MANY_REQUESTS, accepted, http_status};
use super::json::Json;
use super::messages::ResponseHeader;
use super::{cluster, kv, lease, lock, watch as watches};

/// The version that clients see. Some decide by it what they may use.
pub(super) const VERSION: &str = "3.5.13";
/// Maximum number of requests and streams at the same time on one connection.
const STREAMS_MAX: u32 = 1_000;
/// Number of requests that are received at the same time on one connection. Others wait, so that
/// incomplete requests occupy little memory.
const RECEIVED_MAX: usize = 16;
/// Answers of this size or less are not counted.
const SMALL_ANSWER_BYTES: usize = 64 * 1024;
/// Maximum size of all larger answers together that clients have not read yet, in units of one
/// small answer.
const LARGE_ANSWERS_MAX: usize = 256 * 1024 * 1024 / SMALL_ANSWER_BYTES;

/// The room for large answers.
static LARGE_ANSWERS: LazyLock<Arc<Semaphore>> =
    LazyLock::new(|| Arc::new(Semaphore::new(LARGE_ANSWERS_MAX)));
/// Maximum size of a message from a client. A transaction may contain a largest request and its
/// headers.
const MESSAGE_BYTES_MAX: usize = 2 * limits::REQUEST_BYTES_MAX;

/// The other end of a connection.
#[derive(Clone)]
pub(in crate::api) struct Client {
    pub(in crate::api) caller: Caller,
    pub(in crate::api) subject: Arc<Subject>,
    /// The address that it connected to.
    pub(in crate::api) address: SocketAddr,
    /// Has a permit for each request that is received now.
    receiving: Arc<Semaphore>,
}

impl Client {
    pub(in crate::api) fn new(caller: Caller, subject: Arc<Subject>, address: SocketAddr) -> Self {
        Self { caller, subject, address, receiving: Arc::new(Semaphore::new(RECEIVED_MAX)) }
    }

    /// Receives the body of a request.
    async fn receive(&self, body: Incoming) -> Result<Bytes, Fault> {
        let _permit = self.receiving.acquire().await;
        Ok(body::read(RequestBody::new(body), MESSAGE_BYTES_MAX, "the request").await?)
    }
}

/// A request, and who sent it.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) context: Arc<Context>,
    pub(super) client: Client,
    /// Maximum duration of the request.
    pub(super) timeout: Span,
    /// True if a stream must end when there is no leader.
    pub(super) requires_leader: bool,
}

impl Call {
    /// Returns a permit if the access rules allow all of this to the caller.
    pub(super) fn permit(&self, wanted: Vec<RequiredRight>) -> Result<AccessPermit, Fault> {
        Ok(self.context.permit(&self.client.subject, wanted)?)
    }

    /// Waits until the local state is as new as a read requires.
    pub(super) async fn barrier(&self, consistency: Consistency) -> Result<(), Fault> {
        let fresh = self.context.node.barrier(consistency, self.timeout).await;
        fresh.map_err(|error| Fault::from(error).of_read())
    }

    /// Submits an operation. Errors if the state machine refuses it.
    pub(super) async fn submit(&self, operation: Operation) -> Result<Outcome, Fault> {
        accepted(self.context.node.submit(operation, None, self.timeout).await?)
    }

    pub(super) fn requester(&self) -> Requester<'_> {
        Requester { subject: &self.client.subject, idempotency: None, timeout: self.timeout }
    }

    /// Returns the header of an answer that reflects this revision.
    pub(super) fn header(&self, revision: Revision) -> ResponseHeader {
        let status = self.context.node.status();
        ResponseHeader {
            cluster_id: status.replica.cluster.get(),
            member_id: status.replica.node.get(),
            revision: signed(revision.get()),
            raft_term: status.replica.term.get(),
        }
    }

    /// Returns the header of an answer that reflects the present state.
    pub(super) fn present(&self) -> ResponseHeader {
        let revision = self.context.node.view().machine.revision();
        self.header(revision)
    }
}

/// Converts a number for a message. The store counts from one, and ids of leases have 63 bits, so
/// nothing is lost.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts a number of a message. Negative numbers mean zero, as in etcd.
pub(super) fn unsigned(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// An HTTP request with the protocol in which it is answered.
struct Ask {
    call: Call,
    request: Request<Incoming>,
    is_json: bool,
}

type Answer = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// A method with its name in gRPC and its path in the JSON gateway.
struct Method {
    name: &'static str,
    path: &'static str,
    run: fn(Ask) -> Answer,
}

macro_rules! methods {
    ($($package:ident {
        $($name:literal $path:literal $kind:ident $method:path;)*
    })*) => {
        &[$($(Method {
            name: concat!(stringify!($package), ".", $name),
            path: $path,
            run: |ask| Box::pin($kind(ask, $method)),
        }),*),*]
    };
}

#[rustfmt::skip]
const METHODS: &[Method] = methods! {
    etcdserverpb {
        "KV/Range"               "kv/range"                        unary  kv::range;
        "KV/Put"                 "kv/put"                          unary  kv::put;
        "KV/DeleteRange"         "kv/deleterange"                  unary  kv::delete;
        "KV/Txn"                 "kv/txn"                          unary  kv::txn;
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
        "Maintenance/Alarm"      "maintenance/alarm"               unary  cluster::alarm;
        "Maintenance/Defragment" "maintenance/defragment"          unary  cluster::defragment;
        "Maintenance/Hash"       "maintenance/hash"                unary  cluster::hash;
        "Maintenance/HashKV"     "maintenance/hashkv"              unary  cluster::hash_kv;
        "Maintenance/Snapshot"   "maintenance/snapshot"            stream cluster::snapshot;
        "Maintenance/MoveLeader" "maintenance/transfer-leadership" unary  cluster::move_leader;
        "Maintenance/Downgrade"  "maintenance/downgrade"           unary  cluster::downgrade;
        "Auth/AuthStatus"        "auth/status"                     unary  cluster::auth_status;
    }
    v3lockpb {
        "Lock/Lock"              "lock/lock"                       unary  lock::lock;
        "Lock/Unlock"            "lock/unlock"                     unary  lock::unlock;
    }
    v3electionpb {
        "Election/Campaign"      "election/campaign"               unary  lock::campaign;
        "Election/Proclaim"      "election/proclaim"               unary  lock::proclaim;
        "Election/Leader"        "election/leader"                 unary  lock::leader;
        "Election/Observe"       "election/observe"                stream lock::observe;
        "Election/Resign"        "election/resign"                 unary  lock::resign;
    }
};

/// The methods by their names and by their paths.
static BY_NAME: LazyLock<BTreeMap<&'static str, &'static Method>> =
    LazyLock::new(|| METHODS.iter().flat_map(|it| [(it.name, it), (it.path, it)]).collect());

/// Finds the method of a path: `/service/method`, or `/v3/…` for the JSON gateway.
fn find(path: &str, is_json: bool) -> Option<&'static Method> {
    let path = path.strip_prefix('/')?;
    if !is_json {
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

/// Serves one connection until it is closed. Each request takes the newest limits. Closes the
/// connection of a user who may do nothing at all.
pub(in crate::api) async fn serve_connection<S>(
    contexts: watch::Receiver<Arc<Context>>,
    io: S,
    client: Client,
    activity: Arc<Activity>,
) where
    S: Read + Write + Send + Unpin + 'static,
{
    // Clients keep a connection open without using it, and their requests have their own timeouts.
    activity.enter(Phase::Unused);
    let (context, subject) = (contexts.borrow().clone(), client.subject.clone());
    // The database of users may be slow.
    let known =
        tokio::task::spawn_blocking(move || context.services.host.access().has_rule_for(&subject));
    if !known.await.unwrap_or(false) {
        let (uid, what) = (client.caller.uid, "use the port for etcd");
        contexts
            .borrow()
            .services
            .host
            .log_refusal(&Denied { uid, what, name: None, rule: None }, None);
        return;
    }
    let service = service_fn(|request: Request<Incoming>| {
        activity.enter(Phase::Request);
        let (context, client) = (contexts.borrow().clone(), client.clone());
        async move { Ok::<_, Infallible>(answer(context, client, request).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_headers(limits::HEADERS_MAX).max_buf_size(limits::HEAD_BYTES_MAX);
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX);
    let connection = builder.serve_connection(io, service);
    activity.serve(connection).await;
}

async fn answer(
    context: Arc<Context>,
    client: Client,
    request: Request<Incoming>,
) -> Response<Body> {
    let headers = request.headers();
    let media_type = headers.get(CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    // Browsers can send any media type, but only over HTTP/1.1.
    let is_json =
        !media_type.starts_with(b"application/grpc") || request.version() != Version::HTTP_2;
    if is_json && !is_from_program(headers) {
        return Fault {
            code: tonic::Code::PermissionDenied,
            text: "web pages may not use this port".into(),
        }
        .into_json();
    }
    let path = request.uri().path();
    if *request.method() == HttpMethod::GET {
        return information(&context, path);
    }
    let Some(method) = find(path, is_json) else {
        let fault = match path.contains("Auth/") || path.contains("/auth/") {
            true => super::fault::AUTH_OFF,
            false => Fault::unsupported("quorumd does not have this method: see docs/etcd.md"),
        };
        return if is_json { fault.into_json() } else { Status::from(fault).into_http() };
    };
    let timeout = headers.get("grpc-timeout").and_then(read_timeout);
    let has_leader = ["hasleader", "grpc-metadata-hasleader"];
    let call = Call {
        context,
        client,
        timeout: timeout.unwrap_or(limits::TIMEOUT_DEFAULT),
        requires_leader: has_leader.iter().any(|name| headers.contains_key(*name)),
    };
    let (metrics, start) = (Arc::clone(&call.context.metrics), Instant::now());
    let response = (method.run)(Ask { call, request, is_json }).await;
    let status = match Status::from_header_map(response.headers()) {
        Some(status) => http_status(status.code()),
        None => response.status(),
    };
    metrics.answered_etcd(method.name, status, start.elapsed());
    response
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

/// Answers the paths that clients and probes read with `GET`.
fn information(context: &Context, path: &str) -> Response<Body> {
    let is_ready = context.node.status().replica.leader.is_some();
    let (status, text) = match path {
        "/version" => (200, json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" }).to_string()),
        "/health" | "/livez" | "/readyz" if is_ready => {
            (200, json!({ "health": "true", "reason": "" }).to_string())
        }
        "/health" | "/readyz" => {
            (503, json!({ "health": "false", "reason": "no leader" }).to_string())
        }
        "/livez" => (200, json!({ "health": "true", "reason": "" }).to_string()),
        _ => (404, "quorumd does not have this path: see docs/etcd.md\n".to_owned()),
    };
    json_response(StatusCode::from_u16(status).expect("these are valid statuses"), text.into())
}

pub(super) fn json_response(status: StatusCode, text: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Reads the body of a request to the JSON gateway. Clients send it with any media type.
async fn read_json<Q: Json>(client: &Client, body: Incoming) -> Result<Q, Fault> {
    let text = client.receive(body).await?;
    let text = if text.is_empty() { Bytes::from_static(b"{}") } else { text };
    let value = serde_json::from_slice(&text).map_err(|error| Fault::invalid(error.to_string()))?;
    Q::read(&value).map_err(Fault::invalid)
}

fn grpc<A, Q>() -> Grpc<ProstCodec<A, Q>>
where
    A: Message + 'static,
    Q: Message + Default + 'static,
{
    Grpc::new(ProstCodec::default())
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(usize::MAX)
}

/// Runs a method with one request and one answer.
async fn unary<Q, A, F>(ask: Ask, method: fn(Call, Q) -> F) -> Response<Body>
where
    Q: Message + Json + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Fault>> + Send + 'static,
{
    let Ask { call, request, is_json } = ask;
    if !is_json {
        let (parts, body) = request.into_parts();
        let body = match call.client.receive(body).await {
            Ok(body) => Full::new(body),
            Err(fault) => return Status::from(fault).into_http(),
        };
        let request = Request::from_parts(parts, body);
        let mut response = grpc::<A, Q>().unary(Unary { call, method }, request).await;
        let room = response.extensions_mut().remove::<AnswerRoom>();
        // The closure keeps the room until the client has read the answer.
        return response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _ = &room;
                frame
            }))
        });
    }
    let client = call.client.clone();
    let answer = async { method(call, read_json(&client, request.into_body()).await?).await };
    match answer.await {
        Ok(answer) => json_response(StatusCode::OK, answer.write().to_string().into()),
        Err(fault) => fault.into_json(),
    }
}

struct Unary<Q, F> {
    call: Call,
    method: fn(Call, Q) -> F,
}

/// The room that a large answer occupies.
type AnswerRoom = Arc<OwnedSemaphorePermit>;

/// Reserves room for an answer, unless it is small.
fn room_for(answer: &impl Message) -> Result<Option<AnswerRoom>, Fault> {
    let units = answer.encoded_len() / SMALL_ANSWER_BYTES;
    if units == 0 {
        return Ok(None);
    }
    let units = u32::try_from(units).map_err(|_| TOO_MANY_REQUESTS)?;
    let room = LARGE_ANSWERS.clone().try_acquire_many_owned(units);
    room.map(|room| Some(Arc::new(room))).map_err(|_| TOO_MANY_REQUESTS)
}

impl<Q, A, F> UnaryService<Q> for Unary<Q, F>
where
    A: Message + 'static,
    F: Future<Output = Result<A, Fault>> + Send + 'static,
{
    type Response = A;
    type Future = Pin<Box<dyn Future<Output = Result<tonic::Response<A>, Status>> + Send>>;

    fn call(&mut self, request: tonic::Request<Q>) -> Self::Future {
        let answer = (self.method)(self.call.clone(), request.into_inner());
        Box::pin(async move {
            let answer = answer.await?;
            let room = room_for(&answer)?;
            let mut response = tonic::Response::new(answer);
            room.map(|room| response.extensions_mut().insert(room));
            Ok(response)
        })
    }
}

/// The requests of a stream.
pub(super) enum Requests<Q> {
    Grpc(Box<Streaming<Q>>),
    /// The JSON gateway accepts only one request.
    Json(Option<Q>),
}

impl<Q> Requests<Q> {
    /// Returns the next request, or `None` if the client sends no more.
    pub(super) async fn next(&mut self) -> Result<Option<Q>, Fault> {
        match self {
            Self::Grpc(stream) => stream.message().await.map_err(|status| {
                let text = status.message().to_owned();
                Fault { code: status.code(), text: text.into() }
            }),
            Self::Json(request) => Ok(request.take()),
        }
    }
}

/// The work of a stream, which ends with an error or without one.
type Run = Pin<Box<dyn Future<Output = Result<(), Fault>> + Send>>;

/// Sends the answers of a stream. Waits while the client does not read.
pub(super) type Answers<A> = mpsc::Sender<A>;

/// The answers of a stream, and the future that sends them. If the client disconnects, this is
/// dropped, and with it everything that belongs to the stream.
struct AnswerStream<A> {
    run: Option<Run>,
    answers: mpsc::Receiver<A>,
    end: Option<Fault>,
}

impl<A> AnswerStream<A> {
    fn new<F>(run: impl FnOnce(Answers<A>) -> F) -> Self
    where
        F: Future<Output = Result<(), Fault>> + Send + 'static,
    {
        let (sender, answers) = mpsc::channel(1);
        Self { run: Some(Box::pin(run(sender))), answers, end: None }
    }
}

impl<A> Stream for AnswerStream<A> {
    type Item = Result<A, Fault>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Self::Item>> {
        if let Some(run) = &mut self.run
            && let Poll::Ready(end) = run.as_mut().poll(context)
        {
            self.run = None;
            self.end = end.err();
        }
        match self.answers.poll_recv(context) {
            Poll::Ready(Some(answer)) => Poll::Ready(Some(Ok(answer))),
            Poll::Ready(None) => Poll::Ready(self.end.take().map(Err)),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// Runs a method with a stream of requests and a stream of answers.
async fn stream<Q, A, F>(ask: Ask, method: fn(Call, Requests<Q>, Answers<A>) -> F) -> Response<Body>
where
    Q: Message + Json + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    let Ask { call, request, is_json } = ask;
    if !is_json {
        return grpc::<A, Q>().streaming(Streamed { call, method }, request).await;
    }
    let request = match read_json(&call.client, request.into_body()).await {
        Ok(request) => Requests::Json(Some(request)),
        Err(fault) => return fault.into_json(),
    };
    // Each message is a chunk of its own, because some clients read no further than to its end.
    let line = |answer: Result<A, Fault>| {
        let message = match answer {
            Ok(answer) => json!({ "result": answer.write() }),
            Err(fault) => fault.to_message(),
        };
        Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{message}\n"))))
    };
    let answers = AnswerStream::new(|answers| method(call, request, answers)).map(line);
    let mut response = Response::new(Body::new(StreamBody::new(answers)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

struct Streamed<Q, A, F> {
    call: Call,
    method: fn(Call, Requests<Q>, Answers<A>) -> F,
}

type StatusStream<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

impl<Q, A, F> StreamingService<Q> for Streamed<Q, A, F>
where
    A: Send + 'static,
    F: Future<Output = Result<(), Fault>> + Send + 'static,
{
    type Response = A;
    type ResponseStream = StatusStream<A>;
    type Future = std::future::Ready<Result<tonic::Response<StatusStream<A>>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Q>>) -> Self::Future {
        let requests = Requests::Grpc(Box::new(request.into_inner()));
        let (call, method) = (self.call.clone(), self.method);
        let answers = AnswerStream::new(|answers| method(call, requests, answers));
        let answers: StatusStream<A> = Box::pin(answers.map(|answer| answer.map_err(Status::from)));
        std::future::ready(Ok(tonic::Response::new(answers)))
    }
}
