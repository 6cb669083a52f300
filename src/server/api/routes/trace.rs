//! Leaves a line in the journal for an operator's request whose outcome is unknown, because it may
//! take effect without one.

use quorumd_client::messages::Code;
use tokio::runtime::Handle;

use super::route::Route;
use crate::node::Node;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::http::request::ApiRequest;

/// Writes the line when it is dropped, as it also is when the caller disconnects.
pub(super) struct Trace {
    node: Node,
    uid: u32,
    /// Has no part of the path, which may be a secret that was given in place of a name.
    request: String,
    is_outcome_known: bool,
}

impl Trace {
    /// The caller has the right that the route requires.
    pub(super) fn begin(node: &Node, request: &ApiRequest, route: &Route) -> Option<Self> {
        let is_action = route.access.needs_admin() && !route.method.is_safe();
        is_action.then(|| Self {
            node: node.clone(),
            uid: request.caller.uid,
            request: format!("{} {}", route.method, route.pattern),
            is_outcome_known: false,
        })
    }

    pub(super) fn end(mut self, result: &ApiResult) {
        let code = result.as_ref().err().map(|error| error.code());
        self.is_outcome_known = !matches!(code, Some(Code::OutcomeUnknown | Code::Timeout));
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        if !self.is_outcome_known
            && let Ok(runtime) = Handle::try_current()
        {
            let (node, uid) = (self.node.clone(), self.uid);
            let action = format!("sent {}, whose outcome is unknown", self.request);
            runtime.spawn(async move { node.audit(uid, action).await });
        }
    }
}
