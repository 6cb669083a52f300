//! Handles `/v1/tokens` and `/v1/joins`: join tokens, and the pending joins of their hosts.
//!
//! `enroll/` decides what a token allows, and makes sure that it is used only once.

use http::StatusCode;
use quorumd_base::Span;
use quorumd_client::messages::{
    DurationText, JoinView, JoinsAnswer, MemberRole, TokenAnswer, TokenPhase, TokenRequest,
    TokenView, TokensAnswer,
};
use quorumd_engine::replica::Gate;

use crate::api::context::Context;
use crate::api::rights::gate;
use crate::enroll::{
    EnrollError, NewToken, PendingJoin, Role, TokenInfo, TokenState, cancel_join, create_token,
    list_joins, list_tokens, revoke_token,
};
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// The life of a token if the request contains none.
const LIFE_DEFAULT: Span = Span::from_secs(60 * 60);

/// `POST /v1/tokens`
pub(crate) async fn create(context: &Context, request: ApiRequest) -> ApiResult {
    let params = request.params(&["hosts", "ephemeral"])?;
    let hosts = params.number("hosts")?.unwrap_or(1);
    let ephemeral = params.duration("ephemeral")?;
    params.timeout()?;
    if request.idempotency()?.is_some() {
        let sentence = "a token is returned only once: \"Idempotency-Key\" is not accepted";
        return Err(ApiError::invalid(sentence));
    }

    let payload: TokenRequest = body::json(request.body, context.options.request_bytes_max).await?;
    let life = |DurationText(ttl): DurationText| Span::from_duration(ttl);
    let order = NewToken {
        role: match payload.role {
            Some(MemberRole::Voter) => Role::Voter,
            Some(MemberRole::Learner) | None => Role::Learner,
            Some(MemberRole::Unknown) => {
                return Err(ApiError::invalid("\"role\" is neither \"learner\" nor \"voter\""));
            }
        },
        life: payload.ttl.map_or(LIFE_DEFAULT, life),
        name: payload.name,
        replace: payload.replace,
        hosts: hosts.try_into().unwrap_or(usize::MAX),
        uid: request.caller.uid,
        ephemeral,
    };

    if ephemeral.is_some() && payload.ttl.is_some() {
        return Err(ApiError::invalid("an ephemeral token does not expire: omit \"ttl\""));
    }
    if let blocked @ Gate::Blocked(_) = gate::settled(context).await {
        gate::check_open(&context.node, &blocked)?;
    }
    let (token, seen) = create_token(&context.node, &order).await?;
    let role = if order.role == Role::Voter { "voter" } else { "learner" };
    let purpose = match &order.name {
        Some(name) if order.replace => format!(" to replace {name}"),
        Some(name) => format!(" for {name}"),
        None => String::new(),
    };
    let action = format!("created the {role} join token {}{purpose}", seen.id);
    context.node.audit(request.caller.uid, action).await;
    let response = TokenAnswer { token, seen: view(seen) };
    Ok(json(StatusCode::CREATED, &response, stamp(context)))
}

/// `GET /v1/tokens`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let listed = |token: TokenInfo| {
        let ephemeral_ms = token.ephemeral_ms;
        let mut listed = view(token);
        listed.ephemeral_ms = ephemeral_ms;
        listed
    };
    let tokens = list_tokens(&context.node).await?.into_iter().map(listed).collect();
    Ok(json(StatusCode::OK, &TokensAnswer::new(tokens), stamp(context)))
}

/// `DELETE /v1/tokens/{id}`
pub(crate) async fn revoke(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let seen = revoke_token(&context.node, &request.rest).await?;
    if matches!(seen.state, TokenState::Revoked) {
        context.node.audit(request.caller.uid, format!("revoked the join token {}", seen.id)).await;
    }
    Ok(json(StatusCode::OK, &view(seen), stamp(context)))
}

/// `GET /v1/joins`: like the list of members, this needs no leader.
pub(crate) async fn joins(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let joins = list_joins(&context.node).into_iter().map(join_view).collect();
    Ok(json(StatusCode::OK, &JoinsAnswer::new(joins), stamp(context)))
}

/// `DELETE /v1/joins/{name}`
pub(crate) async fn cancel(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let cancelled = cancel_join(&context.node, &request.rest).await?;
    context
        .node
        .audit(request.caller.uid, format!("cancelled the join of {}", cancelled.name))
        .await;
    Ok(json(StatusCode::OK, &join_view(cancelled), stamp(context)))
}

fn join_view(PendingJoin { name, address, token }: PendingJoin) -> JoinView {
    JoinView::new(name, address, token)
}

fn stamp(context: &Context) -> StoreVersion {
    StoreVersion::of(&context.node.view())
}

fn view(seen: TokenInfo) -> TokenView {
    let TokenInfo { id, role, name, replace, expires_ms, remaining_ms, state, hosts_left, .. } =
        seen;
    let (state, used_by) = match state {
        TokenState::Used { name, .. } => (TokenPhase::Used, Some(name)),
        TokenState::Revoked => (TokenPhase::Revoked, None),
        TokenState::Open if remaining_ms == 0 => (TokenPhase::Expired, None),
        TokenState::Open => (TokenPhase::Open, None),
    };
    let role = match role {
        Role::Learner => MemberRole::Learner,
        Role::Voter => MemberRole::Voter,
    };
    let mut view = TokenView::new(id, role, state, expires_ms);
    view.name = name;
    view.replace = replace;
    view.used_by = used_by;
    view.remaining_ms = remaining_ms;
    view.hosts_left = hosts_left as u64;
    view
}

impl From<EnrollError> for ApiError {
    fn from(error: EnrollError) -> Self {
        match error {
            EnrollError::Invalid(detail) => ApiError::invalid(detail),
            EnrollError::Request(error) => error.into(),
            EnrollError::Unmet(detail) => ApiError::precondition_unmet(detail),
            other => ApiError::token_not_found(other.to_string()),
        }
    }
}
