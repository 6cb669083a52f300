//! Forwards the requests for a lock or an election under a lease, and releases the queue entry
//! after the exit of the process in `pid`.

use std::sync::Arc;

use http::{Method, StatusCode};
use http_body_util::Either;
use quorumd_base::limits;
use quorumd_client::messages::HexId;

use super::Grants;
use super::forward::{Call, Reply};
use super::uplink::Uplink;
use crate::host::Caller;
use crate::sidecar::http::problem::ApiError;
use crate::sidecar::protocol::{EXITED_HEADER, write_header};
use crate::sidecar::watched_locks::{WatchedEntry, require_stream};

/// `POST /v1/elections/{name}`, and `POST /v1/locks/{name}` without `for`
pub(super) async fn forward(
    grants: &Arc<Grants>,
    uplink: &Arc<Uplink>,
    caller: &Caller,
    mut call: Call,
) -> Result<Reply, ApiError> {
    if call.param("pid").is_some() {
        require_stream(&call.headers, &call.query)?;
    }
    let process = call.resolve_process(caller)?;
    call.set_param("pid", None);

    let (own_grants, own_uplink, path) = (grants.clone(), uplink.clone(), call.path.clone());
    let on_exit = move |entry| release(own_grants.clone(), &own_uplink, path.clone(), entry);
    let uplink = uplink.clone();
    let reply = async move { Ok(uplink.forward(&call).await?.0) };
    grants.watched_locks.serve(process, reply, Either::Left, on_exit).await
}

/// Sends the caller's own release, so that any member serves it, and checks the rule's rights. A
/// stopping agent still delivers it.
fn release(grants: Arc<Grants>, uplink: &Arc<Uplink>, path: String, entry: WatchedEntry) {
    let mut release = Call::delete(path);
    release.set_param("token", Some(entry.token.get().to_string()));
    write_header(&mut release.headers, EXITED_HEADER, &true);

    let own_uplink = uplink.clone();
    uplink.owe(async move {
        own_uplink.clone().release(release, limits::TTL_MAX).await;

        // A lease that has stayed may have other holders, which still need this agent.
        let path = format!("/v1/leases/{}", HexId(entry.lease.get()));
        let read = Call { method: Method::GET, ..Call::delete(path) };
        if own_uplink.decision(&read).await == Some(StatusCode::NOT_FOUND) {
            grants.linger.note_end(entry.lease, &own_uplink);
        }
    });
}
