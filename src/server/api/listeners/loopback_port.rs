//! Serves a member's loopback TCP port to the callers that a token or an access rule admits.

use std::sync::Arc;

use http::HeaderValue;
use http::header::CONNECTION;
use tokio::sync::OnceCell;

use crate::api::context::Context;
use crate::api::routes::route;
use crate::host::{Denied, Subject};
use crate::sidecar::http::loopback::LoopbackAuth;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;

/// Explains why a process may be served on the socket, and yet be refused here.
const ONLY_THE_USER: &str = "this port knows only the user of a process and the groups that \
                             `id USER` prints, so a container needs a rule with its `uid`";

/// Handles a request. `admitted` belongs to the connection, and is set once an access rule has
/// matched its user.
pub async fn respond(
    auth: &LoopbackAuth,
    context: &Arc<Context>,
    request: ApiRequest,
    admitted: &OnceCell<()>,
) -> ApiResult {
    if !auth.has_token() {
        let subject = request.subject.clone();
        if let Err(denied) = admitted.get_or_try_init(|| admit(context, subject)).await {
            // Users without rights must not occupy connections by repeating their requests.
            let refusal = ApiError::from(denied).with_advice(Some(ONLY_THE_USER));
            let mut response = refusal.into_response();
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            return Ok(response);
        }
    }

    auth.check(&request.parts)?;
    Ok(route::respond(context, request).await)
}

/// Refuses a user whom no access rule matches. This takes the place of the unix socket's file mode,
/// which protects the routes that need no right.
async fn admit(context: &Context, subject: Arc<Subject>) -> Result<(), Denied> {
    let host = &context.services.host;
    let rules = host.access();
    let uid = subject.uid();

    // The database of users may be slow.
    let has_rule = tokio::task::spawn_blocking(move || rules.has_rule_for(&subject));
    if has_rule.await.unwrap_or(false) {
        return Ok(());
    }

    let denied = Denied { uid, what: "use the loopback port", name: None, rule: None };
    host.log_refusal(&denied, None, None);
    Err(denied)
}
