//! Recognizes the requests that may use the reserve above the shared limits.
//!
//! The caller claims the reserve, and its rights decide how much it gets. This protects against
//! accidents of root's applications, and against everything that other users send.

use http::HeaderName;
use quorumd_base::{Priority, RESERVE_HEADER};

use super::route::{Access, Route};
use crate::api::context::Context;
use crate::host::RequiredRight;
use crate::sidecar::http::request::ApiRequest;

/// Parsed once, because every request looks it up.
static RESERVE: HeaderName = HeaderName::from_static(RESERVE_HEADER);

/// Returns true if the request has the header that claims the reserve.
pub fn asks_for_reserve(request: &ApiRequest) -> bool {
    request.parts.headers.get(&RESERVE).is_some_and(|it| it == "true" || it == "half")
}

/// Returns the priority of a request.
pub fn of(context: &Context, request: &ApiRequest, route: &Route) -> Priority {
    if context.agent.is_some() {
        return Priority::Application;
    }
    if asks_for_reserve(request) || is_never_for_applications(route) {
        if context.may(&request.subject, RequiredRight::Admin) {
            let is_half = request.parts.headers.get(&RESERVE).is_some_and(|it| it == "half");
            return if is_half { Priority::Supervisor } else { Priority::System };
        }
        if context.services.host.access().may_supervise(&request.subject) {
            return Priority::Supervisor;
        }
    }

    // Monitoring sends no header and needs no rights.
    if route.access == Access::Anyone && route.method == http::Method::GET {
        return Priority::Supervisor;
    }
    Priority::Application
}

fn is_never_for_applications(route: &Route) -> bool {
    match route.pattern {
        "/v1/backup" => false,
        "/v1/addresses/{*rest}" | "/v1/management/{*rest}" | "/v1/reports/{*rest}" => true,
        _ => route.access.needs_admin(),
    }
}
