//! Handles `/v1/ca`: shows the CA of the cluster, and rotates it.
//!
//! `enroll/` performs the rotation.

use http::{Response, StatusCode};
use quorumd_client::messages::{CaAnswer, CaFinishRequest, CaMemberView, CaPhase};

use crate::api::context::Context;
use crate::enroll::{CaMember, CaStatus, Phase};
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::http::stream::Body;

/// `GET /v1/ca`
pub(crate) async fn status(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    Ok(ca_response(context, context.services.enrolment.ca()))
}

/// `POST /v1/ca/rotate`
pub(crate) async fn rotate(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["force"])?;
    let is_forced = params.flag("force")?;
    let time_limit = params.timeout()?.as_duration() / 2;
    body::json::<EmptyBody>(request.body, context.options.request_bytes_max).await?;
    if !is_forced && crate::api::health::cluster::serves_agents(context, time_limit).await {
        return Err(ApiError::precondition_unmet(
            "the tokens of agents name the current CA, so after a rotation no agent can start with \
             them: run `quorumctl ca rotate --force`, and then give all agents new tokens from \
             `quorumd agent-token NEW --renew OLD`",
        ));
    }
    let seen = context.services.enrolment.rotate().await?;
    context.node.audit(request.caller.uid, "began to rotate the CA".to_owned()).await;
    Ok(ca_response(context, seen))
}

/// `POST /v1/ca/finish`
pub(crate) async fn finish(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let payload: CaFinishRequest =
        body::json(request.body, context.options.request_bytes_max).await?;
    if !payload.force {
        return Err(ApiError::invalid(
            "a rotation completes by itself; with \"force\", its current phase ends even if some \
             members have not completed it",
        ));
    }
    let seen = context.services.enrolment.force_rotation().await?;
    context.node.audit(request.caller.uid, "forced a phase of the CA rotation".to_owned()).await;
    Ok(ca_response(context, seen))
}

/// A request body without fields.
#[derive(Default, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyBody {}

fn ca_response(context: &Context, seen: CaStatus) -> Response<Body> {
    let CaStatus { pin, signers, rotation, members } = seen;
    let (phase, next_pin) = rotation.unzip();
    let phase = phase.map(|phase| match phase {
        Phase::Issue => CaPhase::Issue,
        Phase::Retire => CaPhase::Retire,
        Phase::Trust => CaPhase::Trust,
    });
    let view = |member: CaMember| CaMemberView {
        name: member.name,
        waits: member.waits,
        issuer: member.issuer,
        not_after_ms: member.not_after_ms,
    };
    let members = members.into_iter().map(view).collect();
    let response = CaAnswer { pin, signers, phase, next_pin, members };
    json(StatusCode::OK, &response, StoreVersion::of(&context.node.view()))
}
