//! Handles `/v1/management`: the steps of `quorumctl unmanage` and `quorumctl manage`.

use std::time::SystemTime;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{NodeId, StageChange, limits};
use quorumd_client::messages::ServiceKind;
use quorumd_engine::state::{ManageRequest, Operation, QueueKind, QueueName};
use quorumd_support::os::time_text;

use crate::api::context::Context;
use crate::api::health::cluster::name_if_responding;
use crate::api::rights::permit::use_queue;
use crate::api::services::id_of;
use crate::host::RequiredRight;
use crate::node::Consistency;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// Leaves room for the time in a note.
const REASON_BYTES_MAX: usize = limits::INFO_BYTES_MAX / 2;

/// `POST /v1/management/{kind}/{name}`
pub(crate) async fn take_step(context: &Context, request: ApiRequest) -> ApiResult {
    let id = id_of(&request)?;
    let name = Bytes::from(id.to_string());
    let params = request.params(&["if_revision", "reason", "step"])?;
    let step = params.bytes("step").unwrap_or_default();
    let step = str::from_utf8(&step).ok().and_then(StageChange::named).ok_or_else(|| {
        ApiError::invalid("\"step\" must be unmanage, block, confirm, manage, resume or force")
    })?;

    let right = if step.is_of_holder() {
        use_queue(&QueueName { kind: QueueKind::Election, name: name.clone() })
    } else {
        RequiredRight::Admin
    };
    context.permit(&request.subject, vec![right])?;

    if name.len() > limits::NAME_BYTES_MAX {
        return Err(ApiError::too_large("the name", limits::NAME_BYTES_MAX, "bytes"));
    }
    if !matches!(id.kind, ServiceKind::Service | ServiceKind::Address) {
        return Err(ApiError::precondition_unmet(
            "only a service with a service file can be unmanaged: write such a file, or stop the \
             work with `quorumctl pause`",
        ));
    }

    if step == StageChange::Force {
        // This node may not have applied the record yet.
        context.node.barrier(Consistency::Linearizable, params.timeout()?).await?;
        if let Some(holder) = holder(context, &name)
            && let Some(host) = name_if_responding(context, holder).await
        {
            return Err(ApiError::precondition_unmet(format!(
                "{id} stays unmanaged, because {host} is not off: its daemon responds. Start the \
                 supervisor there and run `quorumctl manage {id}`, or power the host off"
            )));
        }
    }

    let operation = Operation::Manage(ManageRequest {
        name,
        step,
        if_revision: params.revision("if_revision")?,
        by: request.subject.uid(),
        note: note(&params.bytes("reason").unwrap_or_default())?,
    });
    context.accepted_outcome(context.node.submit(operation, None, params.timeout()?).await?)?;

    let view = context.node.view();
    let response = serde_json::json!({ "revision": view.machine.revision().get() });
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&view)))
}

/// Returns the node on which an unmanaged service was left running.
fn holder(context: &Context, election: &[u8]) -> Option<NodeId> {
    let machine = &context.node.view().machine;
    Some(machine.lease(machine.maintenance(election)?.lease?)?.node)
}

fn note(reason: &[u8]) -> Result<String, ApiError> {
    let reason = String::from_utf8_lossy(reason);
    if reason.len() > REASON_BYTES_MAX {
        return Err(ApiError::too_large("the reason", REASON_BYTES_MAX, "bytes"));
    }

    let now = time_text(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let separator = if reason.is_empty() { "" } else { ": " };
    Ok(format!("since {now}{separator}{reason}"))
}
