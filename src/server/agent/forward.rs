//! Sends one request to the current member. If that member fails, the request is sent to the next
//! one only if a second execution changes nothing for the caller.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use quorumd_base::{Span, limits};
use quorumd_client::messages::{Code, Problem};
use quorumd_engine::replica::{Inheritance, Moment, Survey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::dial::{Link, ORIGIN, jittered};
use super::uplink::{Health, Uplink};
use crate::api::routes::route::{Relay, Usage, find as find_route};
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::http::params::{Params, find_param};
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::http::response::encode;
use crate::sidecar::http::stream::Body;
use crate::sidecar::key_scope::KeyScope;
use crate::sidecar::protocol::{GRANTS_PATH, PID_HEADER, SURVEY_HEADER, write_header};
use crate::sidecar::watched_leases::LeaseProcess;

pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The longest wait for a member. With the time until a silent one is given up, a long poll ends
/// within ten seconds.
const MEMBER_WAIT_MAX: Span = Span::from_secs(5);
/// The least `timeout` with which a request is sent again.
const REPEATED_TIMEOUT_MIN: Span = Span::from_secs(1);
/// Bounds the repetitions of a request that breaks each connection.
const ATTEMPTS_MAX: usize = 4;
/// The longest pause between two attempts of a release.
const RELEASE_PAUSE: Duration = Duration::from_millis(500);

/// A whole body, or a stream from the member.
pub(super) type Reply = Response<Either<Body, Incoming>>;

/// A request on its way to a member.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    pub(super) arrived: Moment,
}

impl Call {
    /// Takes only the headers of the API, so that no caller speaks for the agent.
    pub(super) fn of(parts: &Parts, body: Bytes) -> Self {
        let passed = parts.headers.iter().filter(|(name, _)| {
            [ACCEPT, CONTENT_TYPE, IDEMPOTENCY_KEY, IF_MATCH, IF_NONE_MATCH].contains(name)
                || ["last-event-id", "quorumd-takeover"].contains(&name.as_str())
        });
        Self {
            method: parts.method.clone(),
            query: parts.uri.query().unwrap_or_default().to_owned(),
            headers: passed.map(|(name, value)| (name.clone(), value.clone())).collect(),
            body,
            ..Self::delete(parts.uri.path().to_owned())
        }
    }

    /// Returns a request of the agent itself.
    pub(super) fn delete(path: String) -> Self {
        let (query, headers, body) = Default::default();
        Self { method: Method::DELETE, path, query, headers, body, arrived: Clock.moment() }
    }

    /// Returns the part of the query that has this parameter.
    pub(super) fn param(&self, name: &str) -> Option<&str> {
        find_param(&self.query, name)
    }

    /// Replaces or removes a parameter. The value must need no escapes.
    pub(super) fn set_param(&mut self, name: &str, value: Option<String>) {
        let new = value.map(|value| format!("{name}={value}"));
        let others = self.query.split('&').filter(|part| part.split('=').next() != Some(name));
        self.query = Vec::from_iter(others.chain(new.as_deref())).join("&");
    }

    /// Tells the member which process to show in lists.
    pub(super) fn name_process(&mut self, pid: Option<u32>) {
        if let Some(pid) = pid {
            write_header(&mut self.headers, PID_HEADER, &pid);
        }
    }

    /// Finds the process in `pid`, limits the idempotency key to it, and names it to the member.
    pub(super) fn resolve_process(&mut self, caller: &Caller) -> Result<LeaseProcess, ApiError> {
        let params = Params::parse(self.param("pid"), &["pid"])?;
        let process = LeaseProcess::named_by(caller, &params)?;
        KeyScope::of_pid(process.process(), caller, &params).narrow_header(&mut self.headers)?;
        self.name_process(process.pid().or(caller.pid));
        Ok(process)
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Span>, ApiError> {
        Params::parse(self.param(name), &[name])?.duration(name)
    }

    /// The member explains what is wrong with an invalid `wait`.
    fn wait(&self) -> Span {
        self.duration("wait").ok().flatten().unwrap_or_default()
    }

    /// Returns how the agent treats the request, and the name or lease in its path.
    pub(super) fn relay(&self) -> (Relay, &str) {
        let find = |method| find_route(method, &self.path).ok().map(|(it, rest)| (it.relay, rest));
        find(&self.method).unwrap_or_else(|| match find(&Method::GET) {
            // Load balancers also check with other methods.
            Some(check @ (Relay::Alive | Relay::Ready, _)) => check,
            // A newer member may know the route.
            _ if self.method.is_safe() => (Relay::Again, ""),
            _ => (Relay::Once, ""),
        })
    }

    /// Returns what a member counts the request as, if this version knows the route.
    pub(super) fn usage(&self) -> Option<Usage> {
        find_route(&self.method, &self.path).ok().map(|(route, _)| route.usage)
    }

    /// Returns true if the request may wait in the queue of a timed lock.
    pub(super) fn is_timed_waiter(&self) -> bool {
        self.relay().0 == Relay::Lock
            && self.param("for").is_some()
            && self.param("token").is_none()
            && self.wait() > Span::ZERO
    }

    /// Callers count a grant from when they sent the request, so a later one covers that time too.
    /// `locks.rs` gives each waiter an idempotency key.
    fn is_repeatable(&self) -> bool {
        match self.relay().0 {
            Relay::Again | Relay::Renew | Relay::Step | Relay::Probe => true,
            Relay::Lock => self.param("token").is_some() || self.is_timed_waiter(),
            Relay::Once
            | Relay::Elect
            | Relay::Lease
            | Relay::Revoke
            | Relay::Unlock
            | Relay::Alive
            | Relay::Ready => false,
        }
    }

    /// Returns true if the member would say that nothing was applied, which it cannot know.
    fn misleads_if_repeated(&self, status: StatusCode) -> bool {
        !self.method.is_safe() && (!is_decided(status) || status == StatusCode::FORBIDDEN)
    }

    /// Returns what is left of `timeout`, which begins when `wait` is over.
    fn timeout_left(&self) -> Result<Span, ApiError> {
        let timeout = self.duration("timeout")?.unwrap_or(limits::TIMEOUT_DEFAULT);
        let used = Clock.moment().since(self.arrived).less(self.wait());
        Ok(timeout.less(used).max(timeout.min(REPEATED_TIMEOUT_MIN)))
    }

    /// Returns the same request with what is left of its times.
    pub(super) fn repeated(&self) -> Result<Self, ApiError> {
        let wait_left = self.wait().less(Clock.moment().since(self.arrived));
        let mut call = self.clone();
        for (name, left) in [("timeout", self.timeout_left()?), ("wait", wait_left)] {
            call.set_param(name, self.param(name).map(|_| format!("{}ms", left.as_millis())));
        }
        Ok(call)
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, ApiError> {
        let uri = format!("{ORIGIN}{}?{}", self.path, self.query).try_into();
        let mut request = Request::new(Full::new(self.body.clone()));
        *request.uri_mut() = uri.map_err(|_| ApiError::invalid("the URL is invalid"))?;
        *request.method_mut() = self.method.clone();
        *request.headers_mut() = self.headers.clone();
        Ok(request)
    }
}

impl Uplink {
    /// Returns the member's response, and when the request was last sent.
    pub(super) async fn forward(&self, call: &Call) -> Result<(Reply, Moment), ApiError> {
        self.forward_with(call, |_, _| {}).await
    }

    /// Like [`forward`](Self::forward). `sending` gets the headers and the time of each attempt.
    pub(super) async fn forward_with(
        &self,
        call: &Call,
        sending: impl Fn(&mut HeaderMap, Moment),
    ) -> Result<(Reply, Moment), ApiError> {
        let is_repeatable = call.is_repeatable();
        // A member that is not ready may still renew leases.
        let least =
            if is_repeatable && !call.is_timed_waiter() { Health::Unready } else { Health::Ready };

        let mut first_refusal = None;
        for attempt in 0..ATTEMPTS_MAX {
            let patience = call.timeout_left()?.min(MEMBER_WAIT_MAX);
            let link = match self.link(least, patience.as_duration()).await {
                Ok(link) => link,
                Err(error) if attempt == 0 => return Err(error),
                Err(_) => break,
            };

            let sent = Clock.moment();
            let mut request =
                if attempt == 0 { call.request() } else { call.repeated()?.request() }?;
            sending(request.headers_mut(), sent);
            first_refusal = None;
            let left = call.timeout_left()?;
            let overdue = async {
                sleep(left.as_duration()).await;
                self.until_lost(&link, Health::Unready).await;
            };
            tokio::select! {
                biased;
                result = exchange(&link, request) => match result {
                    Ok(reply) if is_repeatable && is_stopping(&reply) => {
                        first_refusal = (attempt == 0).then_some((reply, sent));
                        let replaced = self.until_lost(&link, Health::Silent);
                        let _ = tokio::time::timeout(patience.as_duration(), replaced).await;
                    }
                    Ok(reply) if attempt > 0 && call.misleads_if_repeated(reply.status()) => break,
                    Ok(reply) => return Ok((reply, sent)),
                    // The session learns of a broken connection a moment later.
                    Err(_) => sleep(Duration::from_millis(5)).await,
                },
                () = self.until_lost(&link, Health::Silent), if is_repeatable => {}
                () = overdue => {}
            }
            if !is_repeatable {
                break;
            }
        }

        first_refusal.ok_or_else(|| match call.method.is_safe() {
            true => self.unavailable(),
            false => ApiError::outcome_unknown("the agent has lost its member during this request"),
        })
    }

    /// Sends a release until a member has decided it, or until the lease has expired anyway. A
    /// cluster that was down starts its leases again, so that time does not count. Returns the
    /// status of the decision. A stopping agent waits for it only inside [`owe`](Self::owe).
    pub(super) async fn release(self: Arc<Self>, call: Call, ttl: Span) -> Option<StatusCode> {
        let mut left = ttl;
        while left > Span::ZERO {
            if let Some(status) = self.decision(&call).await {
                return Some(status);
            }
            sleep(jittered(RELEASE_PAUSE)).await;
            if self.link(Health::Ready, Duration::ZERO).await.is_ok() {
                left = left.less(Span::from_duration(RELEASE_PAUSE / 2));
            }
        }
        None
    }

    /// Sends a release once, and returns the status if a member has decided it.
    pub(super) async fn decision(&self, call: &Call) -> Option<StatusCode> {
        let call = Call { arrived: Clock.moment(), ..call.clone() };
        Some(self.forward(&call).await.ok()?.0.status()).filter(|status| is_decided(*status))
    }

    /// Lets a member serve a survey. After a refusal, the earlier grants expire by themselves.
    pub(super) async fn survey(self: Arc<Self>, survey: Survey) -> Option<Inheritance> {
        let mut call = Call::delete(format!("{GRANTS_PATH}/"));
        write_header(&mut call.headers, SURVEY_HEADER, &survey);
        let (reply, _) = self.forward(&call).await.ok()?;
        is_decided(reply.status()).then(|| granted(&reply).unwrap_or_default())
    }
}

/// Returns true if the member has ended a wait because it stops.
fn is_stopping(reply: &Reply) -> bool {
    match reply.body() {
        Either::Left(Body::Full(json)) if reply.status() == StatusCode::SERVICE_UNAVAILABLE => {
            serde_json::from_slice(json).is_ok_and(|it: Problem| it.code == Code::ShuttingDown)
        }
        _ => false,
    }
}

/// Returns false if the same request may succeed later.
pub(super) fn is_decided(status: StatusCode) -> bool {
    !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS
}

/// Reads the whole response unless it is a stream, so that no caller gets half of one.
async fn exchange(link: &Link, request: Request<Full<Bytes>>) -> hyper::Result<Reply> {
    let (mut head, body) = link.send(request).await?.into_parts();
    head.version = http::Version::HTTP_11;
    let body = match head.headers.contains_key(CONTENT_LENGTH) {
        true => Either::Left(Body::full(body.collect().await?.to_bytes())),
        false => Either::Right(body),
    };
    Ok(Response::from_parts(head, body))
}

/// Returns the JSON of a response with status 200.
pub(super) fn granted<T: DeserializeOwned>(reply: &Reply) -> Option<T> {
    match reply.body() {
        Either::Left(Body::Full(json)) if reply.status() == StatusCode::OK => {
            serde_json::from_slice(json).ok()
        }
        _ => None,
    }
}

/// Replaces the JSON of a response.
pub(super) fn replace_json(reply: &mut Reply, value: &impl Serialize) {
    reply.headers_mut().remove(CONTENT_LENGTH);
    *reply.body_mut() = Either::Left(Body::full(encode(value)));
}
