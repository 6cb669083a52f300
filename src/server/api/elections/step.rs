//! Reads a request for a step, and chooses who serves it: `local.rs` or `relayed.rs`.

use std::sync::Arc;

use quorumd_engine::replica::{StepCaller, StepRequest};
use quorumd_engine::state::Candidacy;

use super::campaign::Campaign;
use super::candidate::NamedCandidate;
use super::local::Local;
use super::relayed::Relayed;
use crate::api::context::Context;
use crate::api::queues::agent_grants::owner_of;
use crate::api::queues::new_lease::listed_pid;
use crate::api::rights::permit::use_queue;
use crate::host::Caller;
use crate::node::Clock;
use crate::sidecar::candidate::{PARAMETERS, requested_step};
use crate::sidecar::http::body::{self, RequestBody};
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;

/// `POST /v1/lead/{name}?for=DURATION`
pub(crate) async fn request_step(context: &Arc<Context>, request: ApiRequest) -> ApiResult {
    let params = request.params(PARAMETERS)?;
    let (candidate, order) = NamedCandidate::of(context, &request, &params)?;
    let permit = context.permit(&request.subject, vec![use_queue(&candidate.queue)])?;
    let mut step = step_request(&request.caller, &candidate, &params)?;
    let pid = context.workers.named_by(&request.caller, &params)?;
    step.caller = pid.step_caller();
    step.candidacy.pid = listed_pid(context, &request, &pid);
    let owner = pid.worker().map(|_| pid.owner()).or_else(|| owner_of(context, &request));
    step.candidacy.owner = owner.map(Box::new);
    context.check_value(&step.candidacy.value)?;
    let campaign = Campaign {
        context,
        candidate,
        caller: Caller::clone(&request.caller),
        pid,
        step: step.step,
        permit,
        timeout: params.timeout()?,
        wait: params.duration("wait")?.unwrap_or_default(),
    };

    let body_checked = check_no_body(&campaign, request.body);
    match order {
        Some(order) => {
            body_checked.await?;
            Relayed::new(&campaign, order).serve(step).await
        }
        None => {
            // A `DELETE` counts from here on, even while the body is on its way.
            let local = Local::open(&campaign, step.arrived);
            body_checked.await?;
            local.serve(step).await
        }
    }
    .map_err(|error| campaign.with_leader(error))
}

async fn check_no_body(campaign: &Campaign<'_>, body: RequestBody) -> Result<(), ApiError> {
    // An `id` in a body must not be ignored, because two threads would then be one candidate.
    let body = body::read(body, campaign.context.options.request_bytes_max, "the body").await?;
    if !matches!(body.trim_ascii(), b"" | b"{}") {
        return Err(ApiError::invalid("this request has no body: put its parameters in the query"));
    }
    Ok(())
}

fn step_request(
    caller: &Caller,
    candidate: &NamedCandidate,
    params: &Params<'_>,
) -> Result<StepRequest, ApiError> {
    let step = requested_step(params)?;
    let info = candidate.id.as_ref().map(|id| format!("id={id}")).unwrap_or_default();
    let value = params.bytes("value");
    let candidacy = Candidacy {
        name: candidate.queue.name.clone(),
        identity: candidate.identity.clone(),
        ttl: step.ttl(),
        pid: None,
        uid: caller.uid,
        info,
        value: value.clone().unwrap_or_default(),
        owner: None,
        bounds: None,
    };
    Ok(StepRequest {
        candidacy,
        step,
        arrived: Clock.instant(),
        value,
        caller: StepCaller::default(),
    })
}
