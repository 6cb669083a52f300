//! The table of routes: each method and path with the function that handles it.

use std::pin::Pin;
use std::sync::{Arc, LazyLock};

use http::{Method, Response};
use matchit::Router;
use quorumd_base::Priority;
use tokio::time::Instant;

use super::trace::Trace;
use super::{help, priority};
use crate::api::admin::{bootstrap, ca, management, tokens};
use crate::api::context::Context;
use crate::api::context::views::full_entry;
use crate::api::elections::{self, election};
use crate::api::health::{self, cluster, metrics, status};
use crate::api::keys::{key_log, kv, kv_list, txn, watch};
use crate::api::leases::{lease, lease_list, takeover, user_leases};
use crate::api::locks::{barrier, lock};
use crate::api::rights::access;
use crate::api::rights::gate::{self, Purpose};
use crate::api::{backup, members, services};
use crate::host::RequiredRight;
use crate::sidecar::http::body;
use crate::sidecar::http::foreign;
use crate::sidecar::http::params::find_param;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::StoreVersion;
use crate::sidecar::http::room::within_memory;
use crate::sidecar::http::stream::Body;

/// Who may send a request, and whether it passes a closed gate (`rights/gate.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Administrators, unless the state has an old format.
    Administrator,
    /// Administrators, at any time. The route uses nothing from the store, and helps to bring a
    /// quorum together.
    Rescue,
    /// Everybody who may connect, at any time.
    Anyone,
    /// Everybody whom the access rules allow to use the names in the request. The handler checks
    /// the rules, because only the handler knows these names.
    Rules,
    /// Like `Rules`, but it counts as administration if an administrator sends it.
    Mixed,
    /// Like `Rules`, but it counts as administration, so that supervisors can say that they wait.
    Supervision,
}

impl Access {
    /// Returns true if only administrators may send the request.
    pub fn needs_admin(self) -> bool {
        matches!(self, Self::Administrator | Self::Rescue)
    }
}

/// What a request counts as for the limits of a sidecar, and of a member's port for agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Agents may not send it.
    Closed,
    Read,
    Write,
    /// A write that adds a queue entry.
    Enter,
    /// A renewal, a release, or a supervisor's report. A refused report would turn an orderly end
    /// into an alert.
    Hold,
    /// `Hold` with a `token`, and otherwise `Enter`.
    Lock,
    /// `Hold` if the candidate has something to lose, and otherwise `Enter`.
    Step,
    /// The status, without the member's own details.
    Status,
}

impl Usage {
    /// Returns true if a request keeps or releases a lock, a leadership or a lease, or reports on
    /// the work under one. Overload and shutdown must not keep such a request out.
    ///
    /// A first step looks like a renewal, so `is_renewal` decides for steps.
    pub fn is_for_holders(self, query: &str, is_renewal: impl FnOnce() -> bool) -> bool {
        match self {
            Self::Hold => true,
            Self::Lock => find_param(query, "token").is_some(),
            Self::Step => is_renewal(),
            Self::Closed | Self::Read | Self::Write | Self::Enter | Self::Status => false,
        }
    }
}

/// What an agent does with the request of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relay {
    /// Sends it to one member. If that member fails, the outcome is unknown.
    Once,
    /// Sends it again if the member fails.
    Again,
    /// `Once`, and notes the new lease.
    Lease,
    /// `Again`, and notes the lease's new deadline.
    Renew,
    /// `Once`, and forgets the lease.
    Revoke,
    /// Keeps track of a timed lock. `Again` for its extensions and waiters, and otherwise `Once`.
    Lock,
    /// `Once`, and watches the process in `pid`, as `Lock` does without `for`.
    Elect,
    /// `Once`, and forgets a timed lock, or the process of a queue entry.
    Unlock,
    /// `Again`, in the name of the caller's candidate.
    Step,
    /// `Again`, and checks that the leader is behind this agent.
    Probe,
    /// Responds itself that it runs.
    Alive,
    /// Responds itself whether it has a member.
    Ready,
}

/// The response that a handler prepares.
type ResponseFuture<'a> = Pin<Box<dyn Future<Output = ApiResult> + Send + 'a>>;

/// One method of one path.
pub struct Route {
    pub method: Method,
    /// The path as `matchit` reads it. The part called `rest` is in [`ApiRequest::rest`].
    pub pattern: &'static str,
    pub access: Access,
    pub usage: Usage,
    pub relay: Relay,
    handler: for<'a> fn(&'a Arc<Context>, ApiRequest) -> ResponseFuture<'a>,
}

macro_rules! routes {
    ($($method:ident $pattern:literal $access:ident $usage:ident $relay:ident $handler:path;)*) => {
        &[$(Route {
            method: Method::$method,
            pattern: $pattern,
            access: Access::$access,
            usage: Usage::$usage,
            relay: Relay::$relay,
            handler: |context, request| Box::pin($handler(context, request)),
        }),*]
    };
}

/// All routes, with their [`Access`], [`Usage`] and [`Relay`].
/// Every `GET` route also serves `HEAD`.
#[rustfmt::skip]
pub const ROUTES: &[Route] = routes! {
    GET    "/v1/kv/{*rest}"               Mixed         Read   Again  kv::get;
    PUT    "/v1/kv/{*rest}"               Mixed         Write  Once   kv::put;
    DELETE "/v1/kv/{*rest}"               Mixed         Write  Once   kv::delete;
    GET    "/v1/kv"                       Mixed         Read   Again  kv_list::list;
    DELETE "/v1/kv"                       Mixed         Write  Once   kv::delete_prefix;
    GET    "/v1/log/{*rest}"              Rules         Read   Again  key_log::get;
    DELETE "/v1/log/{*rest}"              Administrator Closed Once   key_log::forget_key;
    GET    "/v1/log"                      Rules         Read   Again  key_log::get_prefix;
    GET    "/v1/diff"                     Rules         Read   Again  key_log::diff;
    DELETE "/v1/log"                      Administrator Closed Once   key_log::forget_prefix;
    GET    "/v1/jumps"                    Anyone        Read   Again  key_log::jumps;
    POST   "/v1/txn"                      Mixed         Write  Once   txn::txn;
    GET    "/v1/watch"                    Rules         Read   Again  watch::watch;
    GET    "/v1/leases"                   Mixed         Read   Again  lease_list::list;
    POST   "/v1/leases"                   Rules         Write  Lease  lease::grant;
    DELETE "/v1/users/{rest}/leases"      Administrator Closed Once   user_leases::revoke;
    GET    "/v1/leases/{rest}"            Rules         Read   Again  lease_list::get;
    DELETE "/v1/leases/{rest}"            Rules         Hold   Revoke lease::revoke;
    GET    "/v1/leases/{rest}/events"     Rules         Read   Again  lease::events;
    POST   "/v1/leases/{rest}/keepalive"  Rules         Hold   Renew  lease::keepalive;
    POST   "/v1/leases/{rest}/tether"     Rules         Closed Once   lease::tether;
    GET    "/v1/takeover"                 Rules         Read   Again  takeover::get;
    POST   "/v1/takeover"                 Rules         Hold   Once   takeover::begin;
    GET    "/v1/locks"                    Mixed         Read   Again  lock::list;
    GET    "/v1/locks/{*rest}"            Rules         Read   Again  lock::get;
    POST   "/v1/locks/{*rest}"            Rules         Lock   Lock   lock::acquire;
    DELETE "/v1/locks/{*rest}"            Rules         Hold   Unlock lock::release;
    GET    "/v1/elections"                Mixed         Read   Again  election::list;
    GET    "/v1/elections/{*rest}"        Rules         Read   Again  election::get;
    POST   "/v1/elections/{*rest}"        Rules         Enter  Elect  election::campaign;
    PUT    "/v1/elections/{*rest}"        Rules         Write  Once   election::proclaim;
    DELETE "/v1/elections/{*rest}"        Rules         Hold   Unlock election::resign;
    GET    "/v1/lead/{*rest}"             Rules         Read   Probe  elections::get;
    POST   "/v1/lead/{*rest}"             Rules         Step   Step   elections::request_step;
    DELETE "/v1/lead/{*rest}"             Rules         Hold   Step   elections::leave;
    GET    "/v1/barriers"                 Rules         Read   Again  barrier::list;
    GET    "/v1/barriers/{*rest}"         Rules         Read   Again  barrier::get;
    POST   "/v1/barriers/{*rest}"         Rules         Enter  Once   barrier::enter;
    DELETE "/v1/barriers/{*rest}"         Rules         Hold   Once   barrier::remove_place;
    GET    "/v1/services"                 Supervision   Closed Again  services::list;
    DELETE "/v1/services/{*rest}"         Administrator Closed Once   services::remove;
    GET    "/v1/addresses/{*rest}"        Supervision   Closed Again  services::addresses::list;
    POST   "/v1/management/{*rest}"       Rules         Closed Once   management::take_step;
    PUT    "/v1/reports/{*rest}"          Supervision   Hold   Again  services::put_report;
    DELETE "/v1/reports/{*rest}"          Supervision   Hold   Again  services::delete_report;
    GET    "/v1/status"                   Anyone        Status Again  status::status;
    GET    "/v1/cluster"                  Rescue        Closed Again  cluster::cluster;
    GET    "/v1/agents"                   Administrator Closed Again  health::agent_list::list;
    GET    "/v1/members"                  Anyone        Closed Again  members::list;
    PUT    "/v1/members"                  Administrator Closed Once   members::put;
    POST   "/v1/members/cancel"           Administrator Closed Once   members::cancel;
    POST   "/v1/leader"                   Administrator Closed Once   members::transfer;
    POST   "/v1/reload"                   Rescue        Closed Once   status::reload;
    POST   "/v1/compact"                  Administrator Closed Once   txn::compact;
    POST   "/v1/bootstrap"                Administrator Closed Once   bootstrap::on_member;
    GET    "/v1/backup"                   Administrator Closed Again  backup::save;
    PUT    "/v1/backup"                   Administrator Closed Once   backup::restore;
    GET    "/v1/access"                   Administrator Closed Again  access::list;
    POST   "/v1/access/check"             Anyone        Read   Once   access::check;
    GET    "/v1/ca"                       Administrator Closed Again  ca::status;
    POST   "/v1/ca/finish"                Administrator Closed Once   ca::finish;
    POST   "/v1/ca/rotate"                Administrator Closed Once   ca::rotate;
    GET    "/v1/tokens"                   Administrator Closed Again  tokens::list;
    POST   "/v1/tokens"                   Administrator Closed Once   tokens::create;
    DELETE "/v1/tokens/{rest}"            Administrator Closed Once   tokens::revoke;
    GET    "/v1/joins"                    Anyone        Closed Again  tokens::joins;
    DELETE "/v1/joins/{rest}"             Administrator Closed Once   tokens::cancel;
    GET    "/healthz"                     Anyone        Closed Alive  health::healthz;
    GET    "/readyz"                      Anyone        Closed Ready  health::readyz;
    GET    "/metrics"                     Anyone        Closed Again  metrics::metrics;
    GET    "/problems/{rest}"             Anyone        Read   Again  help::problem;
};

/// Returns the method and the pattern of each route.
pub fn route_patterns() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.method.as_str(), route.pattern))
}

/// The routes of each path.
static ROUTER: LazyLock<Router<Vec<&'static Route>>> = LazyLock::new(|| {
    let mut router = Router::new();
    for (index, route) in ROUTES.iter().enumerate() {
        let same_path = |other: &&Route| other.pattern == route.pattern;
        if !ROUTES[..index].iter().any(|other| same_path(&other)) {
            let routes = ROUTES.iter().filter(same_path).collect();
            router.insert(route.pattern, routes).expect("the patterns above do not overlap");
        }
    }
    router
});

/// Finds the route of a request, and the part of the path that the pattern calls `rest`.
pub fn find<'p>(method: &Method, path: &'p str) -> Result<(&'static Route, &'p str), ApiError> {
    let found = ROUTER
        .at(path)
        .map_err(|_| ApiError::no_such_route().with_advice(foreign::for_path(path).as_deref()))?;
    let method = if method == Method::HEAD { &Method::GET } else { method };
    match found.value.iter().find(|route| route.method == method) {
        Some(route) => Ok((route, found.params.get("rest").unwrap_or_default())),
        None => Err(ApiError::method_not_allowed(&allow(found.value))),
    }
}

/// Returns the `Allow` header for the routes of one path.
fn allow(routes: &[&Route]) -> String {
    let mut methods = Vec::new();
    for route in routes {
        methods.push(route.method.as_str());
        if route.method == Method::GET {
            methods.push("HEAD");
        }
    }
    methods.join(", ")
}

/// Returns the priority with which a request would be handled.
pub fn priority_of(context: &Context, request: &ApiRequest) -> Priority {
    let found = find(&request.parts.method, request.parts.uri.path());
    found.map_or(Priority::Application, |(route, _)| priority::of(context, request, route))
}

/// Returns true if a request may use a spare connection. Every step may, because one that would
/// have to wait there is refused.
pub fn may_use_spare_connection(request: &ApiRequest) -> bool {
    let found = find(&request.parts.method, request.parts.uri.path());
    found.is_ok_and(|(route, _)| route.usage.is_for_holders(request.query(), || true))
}

/// Handles a request.
pub async fn respond(context: &Arc<Context>, mut request: ApiRequest) -> Response<Body> {
    let start = Instant::now();
    let route = match find(&request.parts.method, request.parts.uri.path()) {
        Ok((route, rest)) => {
            request.rest = rest.to_owned();
            route
        }
        Err(failure) => {
            let response = failure.into_response();
            context.metrics.count_response("other", "other", response.status(), start.elapsed());
            return response;
        }
    };

    request.priority = priority::of(context, &request, route);
    let context = &context.with_priority(request.priority);
    let serve = |request| serve_route(context, request, route);
    let serve_again =
        |request| async move { serve_route(&context.for_repeated_read(), request, route).await };
    let response = within_memory(request, serve, serve_again).await;

    // On every standby this check returns 503, which the alerts would take for a failure.
    if route.method == Method::GET && route.pattern == "/v1/lead/{*rest}" {
        return response;
    }
    context.metrics.count_response(
        route.method.as_str(),
        route.pattern,
        response.status(),
        start.elapsed(),
    );
    response
}

/// Calls the handler of a route, and turns its error into a response.
async fn serve_route(context: &Arc<Context>, request: ApiRequest, route: &Route) -> Response<Body> {
    match check_and_handle(context, request, route).await {
        Ok(response) => response,
        Err(failure) => {
            // The caller of a failed write must know whether the write may have been applied.
            let failure =
                if route.method == Method::GET { failure } else { failure.with_applied() };
            failure
                .with_store_version(|| StoreVersion::of(&context.node.view()))
                .into_response_with(|holder| full_entry(&context.node.view(), holder))
        }
    }
}

/// Makes the checks that all routes share, and then calls the handler.
async fn check_and_handle(context: &Arc<Context>, request: ApiRequest, route: &Route) -> ApiResult {
    // After a restart, this adopts the leases of a process that the daemon could not find itself.
    if let Some(process) = &request.caller.process {
        context.services.host.bindings().recognize(process);
    }

    let takes_body = matches!(route.method, Method::POST | Method::PUT);
    if !takes_body && !request.body.is_empty() {
        return Err(ApiError::invalid(format!("a {} request has no body", request.parts.method)));
    }
    body::check_headers(&request.parts.headers)?;
    if route.access.needs_admin() {
        drop(context.permit(&request.subject, vec![RequiredRight::Admin])?);
    }
    let purpose = match route.access {
        Access::Rescue | Access::Anyone => None,
        Access::Administrator | Access::Supervision => Some(Purpose::Administration),
        Access::Rules if matches!(route.usage, Usage::Enter | Usage::Lock | Usage::Step) => {
            Some(Purpose::Grant)
        }
        Access::Rules => Some(Purpose::Application),
        Access::Mixed => Some(Purpose::Mixed(&request.subject)),
    };
    if let Some(purpose) = purpose {
        gate::check(context, purpose).await?;
    }

    let trace = Trace::begin(&context.node, &request, route);
    let result = (route.handler)(context, request).await;
    if let Some(trace) = trace {
        trace.end(&result);
    }
    result
}

#[cfg(test)]
mod tests {
    use http::Method;
    use quorumd_client::messages::Code;

    use super::find;

    #[test]
    fn each_path_leads_to_its_route() {
        for (method, path, pattern, rest) in [
            ("GET", "/v1/kv/a/b%2Fc", "/v1/kv/{*rest}", "a/b%2Fc"),
            ("GET", "/v1/kv//a/", "/v1/kv/{*rest}", "/a/"),
            ("PUT", "/v1/kv/keepalive", "/v1/kv/{*rest}", "keepalive"),
            ("DELETE", "/v1/kv", "/v1/kv", ""),
            ("POST", "/v1/leases/1f/keepalive", "/v1/leases/{rest}/keepalive", "1f"),
            ("GET", "/v1/leases/1f", "/v1/leases/{rest}", "1f"),
            ("POST", "/v1/locks/a/b", "/v1/locks/{*rest}", "a/b"),
        ] {
            let method = method.parse().expect("a method");
            let (route, found) = find(&method, path).expect("the route exists");
            assert_eq!((&route.method, route.pattern, found), (&method, pattern, rest), "{path}");
        }
        let (route, _) = find(&Method::HEAD, "/v1/kv/a").expect("HEAD is answered as GET is");
        assert_eq!(route.method, Method::GET);
    }

    #[test]
    fn unknown_paths_and_methods_are_refused() {
        for path in [
            "/",
            "/v1",
            "/v1/",
            "/v1/kv/",
            "/v2/kv/a",
            "/v1/leases/a/b",
            "/v1/backups",
            "/v1/leader/",
            "/v1/txn/",
            "/v1/locks/",
        ] {
            let failure = find(&Method::GET, path).map(drop).unwrap_err();
            assert_eq!(failure.code(), Code::NoSuchRoute, "{path}");
        }
        for (path, allow) in [("/v1/status", "GET, HEAD"), ("/v1/kv", "GET, HEAD, DELETE")] {
            let response = find(&Method::PATCH, path).map(drop).unwrap_err().into_response();
            assert_eq!(response.status(), 405);
            assert_eq!(response.headers()["allow"], allow);
        }
    }
}
