//! Serves the requests of agents as the table of routes classifies them.

use std::sync::Arc;

use http::{Method, StatusCode};
use quorumd_client::messages::{HexId, NodeState, StatusAnswer};

use super::{names, session};
use crate::api::context::Context;
use crate::api::elections;
use crate::api::health::status::starting_view;
use crate::api::leases::exits;
use crate::api::queues::agent_grants;
use crate::api::rights::gate::{self, Purpose};
use crate::api::routes::route::{self, Route, Usage};
use crate::api::tables::budget::{Class, idempotency_keys_max};
use crate::host::{AgentRuleOptions, RequiredRight};
use crate::node::Starting;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};
use crate::sidecar::protocol::{EXITS_PATH, GRANTS_PATH};

/// Besides `max_bytes`, a rule's queue entries may take so many bytes for each of `max_leases`.
const QUEUE_BYTES_PER_LEASE: u64 = 4_096;

/// How the port serves a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Offer {
    Read,
    /// A read that waits for a change.
    Poll,
    Write,
    /// A write that adds a queue entry.
    Enter,
    /// A renewal, a release or a report.
    Hold,
    EndGrant,
    /// The process of a lease has exited.
    ReportExit,
    Status,
}

impl Offer {
    /// Finds the offer for a request, and sets its `rest`.
    pub(super) fn of(context: &Context, request: &mut ApiRequest) -> Result<Self, ApiError> {
        let (method, path) = (&request.parts.method, request.parts.uri.path());
        for (prefix, offer) in [(GRANTS_PATH, Self::EndGrant), (EXITS_PATH, Self::ReportExit)] {
            let rest = path.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('/'));
            if let (&Method::DELETE, Some(name)) = (method, rest) {
                request.rest = name.to_owned();
                return Ok(offer);
            }
        }
        let (route, rest) = route::find(method, path)?;
        request.rest = rest.to_owned();

        let is_queued = || elections::is_queued(context, request);
        let is_for_holders = route.usage.is_for_holders(request.query(), is_queued);
        Ok(match route.usage {
            Usage::Closed => return Err(closed(route)),
            Usage::Read if request.has_param("wait_after") => Self::Poll,
            Usage::Read => Self::Read,
            Usage::Write => Self::Write,
            Usage::Hold => Self::Hold,
            Usage::Lock | Usage::Step if is_for_holders => Self::Hold,
            Usage::Enter | Usage::Lock | Usage::Step => Self::Enter,
            Usage::Status => Self::Status,
        })
    }

    pub(super) fn class(self) -> Class {
        match self {
            Self::Hold | Self::EndGrant | Self::ReportExit => Class::Holder,
            Self::Poll => Class::Poll,
            Self::Read | Self::Write | Self::Enter | Self::Status => Class::Ordinary,
        }
    }

    /// Returns the name of the limit if the rule has too much of what its quotas do not count.
    pub(super) fn check_state(
        self,
        context: &Context,
        rule: &AgentRuleOptions,
        request: &mut ApiRequest,
    ) -> Result<(), &'static str> {
        if !matches!(self, Self::Write | Self::Enter | Self::Hold) {
            return Ok(());
        }
        let uid = request.caller.uid;
        let key = request.idempotency().ok().flatten();
        let machine = &context.node.view().machine;

        // A repeated request adds nothing, and must get its first response.
        if key.as_ref().is_some_and(|key| machine.idempotent_outcome(key).is_some()) {
            return Ok(());
        }

        // One lease can have any number of queue entries.
        let bytes_max = rule.rights.max_bytes.unwrap_or(0)
            + rule.rights.max_leases.unwrap_or(0) * QUEUE_BYTES_PER_LEASE;
        if self == Self::Enter && machine.queue_bytes_by_user().of(uid) >= bytes_max {
            return Err("max_bytes");
        }

        if key.is_some() && machine.idempotency_keys_of(uid) >= idempotency_keys_max(rule) {
            if self != Self::Hold {
                return Err("idempotency keys");
            }
            // Repeating a renewal, a release or a report does no harm.
            request.parts.headers.remove("idempotency-key");
        }
        Ok(())
    }

    pub(super) async fn serve(self, context: &Arc<Context>, request: ApiRequest) -> ApiResult {
        gate::check(context, Purpose::Administration).await?;
        match self {
            Self::EndGrant => return agent_grants::end(context, request).await,
            Self::ReportExit => return exits::report(context, request).await,
            Self::Status => return status(context, &request),
            Self::Write | Self::Enter if context.may(&request.subject, RequiredRight::Lease) => {
                names::record(context).await?;
            }
            Self::Read | Self::Poll | Self::Write | Self::Enter | Self::Hold => {}
        }
        Ok(route::respond(context, request).await)
    }
}

fn closed(route: &Route) -> ApiError {
    let alternative = match route.pattern.split('/').nth(2) {
        Some("access") => "`quorumctl access check read KEY` shows the rights of this agent",
        Some("leases") => "renew the lease with keepalives, or use a lock with \"for\" and \"pid\"",
        Some("addresses" | "management" | "services") => {
            "services and virtual IPs run on a member; here, use `quorumctl elect` or /v1/lead"
        }
        _ => "send it to the socket of a member, as by running `quorumctl` there",
    };
    ApiError::forbidden(format!("an agent does not offer this request: {alternative}"))
}

/// Begins with an empty status, so that a new field reveals nothing.
fn status(context: &Context, request: &ApiRequest) -> ApiResult {
    request.refuse_params()?;
    let own = context.node.current_status();
    let name = context.agent.as_ref().map_or("", |agent| &agent.name);
    let status = StatusAnswer {
        cluster_id: HexId(own.replica.cluster.get()),
        state: NodeState::Member,
        revision: own.revision.get(),
        compact_revision: own.compact_revision.get(),
        epoch: own.epoch.get(),
        format: own.replica.format,
        ready: session::is_ready(context),
        health: Vec::new(),
        ..starting_view(&Starting::new(name, &own.cluster_name).status())
    };
    Ok(json(StatusCode::OK, &status, StoreVersion { revision: own.revision, epoch: own.epoch }))
}
