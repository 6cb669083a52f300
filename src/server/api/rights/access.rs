//! Handles `/v1/access`: shows the access rules, and explains what they allow to a process.
//!
//! `permit.rs` applies the same rules to each request.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{AgentName, KeyRange};
use quorumd_client::messages::{
    AccessAnswer, AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView, AccessSubject,
};

use super::reservation;
use crate::api::context::Context;
use crate::api::tables::agent::AgentHost;
use crate::host::{
    AccessRuleOptions, AgentRuleOptions, Facts, RequiredRight, Subject, sees_all_users,
};
use crate::sidecar::http::body;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// `GET /v1/access`
pub(crate) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let rules = context.services.host.access();
    let of_agents = rules.agent_rules().map(agent_rule_view);
    let rules = rules.list().map(rule_view).chain(of_agents).collect();
    let response = AccessAnswer { rules, sees_all_users: sees_all_users() };
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

/// The `@` distinguishes it from a local rule of the same name.
fn agent_rule_view(rule: &AgentRuleOptions) -> AccessRuleView {
    let name = AgentName::of_rule(&rule.rights.name).to_string();
    AccessRuleView { name, uids: vec![(rule.uid(), rule.uid())], ..rule_view(&rule.rights) }
}

fn rule_view(rule: &AccessRuleOptions) -> AccessRuleView {
    let rule = rule.clone();
    AccessRuleView {
        name: rule.name,
        uids: rule.uids,
        gids: rule.gids,
        unit: rule.unit,
        cgroup: rule.cgroup,
        read: rule.read,
        write: rule.write,
        lock: rule.lock,
        campaign: rule.campaign,
        admin: rule.admin,
    }
}

/// Leaves out the conditions, which can tell who else has these rights.
fn rights_view((rule, name): (&AccessRuleOptions, &String)) -> AccessRuleView {
    let AccessRuleView { read, write, lock, campaign, admin, .. } = rule_view(rule);
    let name = name.clone();
    AccessRuleView { name, read, write, lock, campaign, admin, ..AccessRuleView::default() }
}

/// `POST /v1/access/check`: any caller may check itself. Only administrators may check others.
pub(crate) async fn check(context: &Context, request: ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let max = context.options.request_bytes_max;
    let payload: AccessCheckRequest = body::json(request.body, max).await?;
    let wanted = wanted(&payload)?;
    let described = described(&payload)?;

    if described.is_some() {
        context.permit(&request.subject, vec![RequiredRight::Admin])?;
    }

    // The user id of a rule for agents stands for an agent with one of its tokens.
    let rules = context.services.host.access();
    let of_uid = rules.agent_rules().find(|rule| payload.uid.is_some_and(|uid| uid == rule.uid()));
    let described = of_uid.and_then(|rule| rules.agent(rule.keys.first()?)).or(described);
    let host = of_uid.map(|rule| AgentHost::new(AgentName::of_rule(&rule.rights.name)));
    let as_agent = host.map(|host| context.for_agent(Arc::new(host)));
    let context = as_agent.as_deref().unwrap_or(context);

    let subject = described.as_ref().unwrap_or(&request.subject);
    let mut decision = rules.decide(subject, &wanted);
    if context.agent.is_some() {
        for name in decision.allowed_by.iter_mut().chain(&mut decision.applies) {
            *name = AgentName::of_rule(name).to_string();
        }
    }
    let rights = rules.rules_for(subject).zip(&decision.applies).map(rights_view).collect();
    let facts = subject.facts();
    let response = AccessCheckAnswer {
        allowed: decision.allowed_by.is_some() && reservation::is_free(context, &wanted),
        rule: decision.allowed_by,
        applies: decision.applies,
        rights,
        subject: AccessSubject {
            uid: subject.uid(),
            gids: facts.groups.iter().copied().collect(),
            cgroup: facts.cgroup.clone(),
            unit: facts.unit.clone(),
        },
    };
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

fn wanted(request: &AccessCheckRequest) -> Result<RequiredRight, ApiError> {
    let name = request.name.clone().map(Bytes::from);
    let is_range = matches!(request.right, AccessRight::Read | AccessRight::Write);
    if request.prefix && !is_range {
        return Err(ApiError::invalid("\"prefix\" requires the right \"read\" or \"write\""));
    }
    let name = match (request.right, name) {
        (AccessRight::Admin, None) => return Ok(RequiredRight::Admin),
        (AccessRight::Admin, Some(_)) => {
            return Err(ApiError::invalid("the right \"admin\" does not accept \"name\""));
        }
        (_, None) => return Err(ApiError::invalid("\"name\" is missing")),
        (_, Some(name)) => name,
    };
    let range = |name| if request.prefix { KeyRange::Prefix(name) } else { KeyRange::Key(name) };
    Ok(match request.right {
        AccessRight::Admin => RequiredRight::Admin,
        AccessRight::Campaign => RequiredRight::Campaign(name),
        AccessRight::Lock => RequiredRight::Lock(name),
        AccessRight::Read => RequiredRight::Read(range(name)),
        AccessRight::Write => RequiredRight::Write(range(name)),
    })
}

fn described(request: &AccessCheckRequest) -> Result<Option<Subject>, ApiError> {
    let Some(uid) = request.uid else {
        if !request.gids.is_empty() || request.cgroup.is_some() || request.unit.is_some() {
            return Err(ApiError::invalid("\"gids\", \"cgroup\" and \"unit\" require \"uid\""));
        }
        return Ok(None);
    };
    let facts = Facts::new(request.gids.iter().copied(), request.cgroup.clone());
    let unit = request.unit.clone().or(facts.unit.clone());
    Ok(Some(Subject::described(uid, Facts { unit, ..facts })))
}
