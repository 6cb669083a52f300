//! Leaves a line in the journal for an operator's request that may take effect without one: its
//! outcome is unknown, or it is a takeover that the cluster's format cannot record.

use quorumd_base::Feature;
use quorumd_client::messages::Code;
use tokio::runtime::Handle;

use super::route::{Access, Route};
use crate::node::Node;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::http::request::ApiRequest;

/// Writes the line when it is dropped, as it also is when the caller disconnects.
pub(super) struct Trace {
    node: Node,
    uid: u32,
    /// Has no part of the path, which may be a secret that was given in place of a name.
    request: String,
    is_takeover: bool,
    outcome: Option<&'static str>,
}

impl Trace {
    /// The caller has the right that the route requires.
    pub(super) fn begin(node: &Node, request: &ApiRequest, route: &Route) -> Option<Self> {
        let is_takeover = route.method == http::Method::DELETE
            && (request.takeover_by().is_some() || route.pattern == "/v1/users/{rest}/leases")
            && !Feature::Audit.is_in(node.status().replica.format);
        let is_action = route.access == Access::Administrator && !route.method.is_safe();
        (is_takeover || is_action).then(|| Self {
            node: node.clone(),
            uid: request.caller.uid,
            request: format!("{} {}", route.method, route.pattern),
            is_takeover,
            outcome: Some("whose outcome is unknown"),
        })
    }

    pub(super) fn end(mut self, result: &ApiResult) {
        match result {
            Err(error) if matches!(error.code(), Code::OutcomeUnknown | Code::Timeout) => {}
            Ok(_) if self.is_takeover => self.outcome = Some("which took over the work of others"),
            Ok(_) | Err(_) => self.outcome = None,
        }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if let (Some(outcome), Ok(runtime)) = (self.outcome, Handle::try_current()) {
            let (node, uid) = (self.node.clone(), self.uid);
            let action = format!("sent {}, {outcome}", self.request);
            runtime.spawn(async move { node.audit(uid, action).await });
        }
    }
}
