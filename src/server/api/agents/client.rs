//! Checks each request of a connected agent against its rule.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use http::header::CONTENT_LENGTH;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use prometheus_client::metrics::gauge::Gauge;
use quorumd_base::{AgentName, NODE_NAME_RULE, Priority, is_node_name, lock};

use super::port::Shared;
use super::routes::Offer;
use super::session;
use crate::api::context::Context;
use crate::api::rights::gate;
use crate::api::tables::agent::AgentHost;
use crate::api::tables::budget::{Budgets, Charge, ChargedBody, Class, Count, Slot, Ticket};
use crate::api::tables::roster::{Connection, Greeting, Handshake, Rejection, Roster};
use crate::host::{AgentRuleOptions, Caller, Subject};
use crate::peer::transport::counted::ByteCounts;
use crate::sidecar::http::body::RequestBody;
use crate::sidecar::http::connection::{Activity, CloseCommand, Phase};
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::stream::Body;
use crate::sidecar::protocol::{ALIVE_PATH, CLOCKS_HEADER, HOST_HEADER, SESSION_PATH, read_header};

/// Largest number of refusals that the agents of a rule may leave unread.
const UNREAD_REFUSALS_MAX: u64 = 16_384;
/// A longer query is charged like a body, because it can have the value of an election.
const FREE_QUERY_BYTES: usize = 512;
/// A larger renewal or release counts as an ordinary request.
const HOLDER_BYTES_MAX: u64 = 4_096;

/// What the agents of one rule use on this member.
#[derive(Default)]
pub(super) struct RuleUse {
    connections: Count,
    refusals: Count,
    budgets: Budgets,
}

/// One connected agent.
pub(super) struct Client {
    pub subject: Arc<Subject>,
    connection: Arc<Connection>,
    roster: Arc<Roster>,
    shared: Arc<Shared>,
    activity: Arc<Activity>,
    bytes: Arc<ByteCounts>,
    of_rule: Arc<RuleUse>,
    sessions: Count,
    /// The context of its last request.
    context: Mutex<Option<Arc<Context>>>,
    connected: Gauge,
    _connection: Slot,
}

impl Client {
    /// Admits the agent that has made this handshake.
    pub(super) fn admit(
        context: &Context,
        shared: Arc<Shared>,
        handshake: Handshake,
        activity: Arc<Activity>,
        bytes: Arc<ByteCounts>,
    ) -> Result<Self, ApiError> {
        let rules = context.services.host.access();
        let subject = rules.agent(&handshake.key).ok_or_else(|| unlisted(context, &handshake))?;
        let roster = context.services.agents.clone();
        roster.note_key_use(&handshake.key);
        let rule = rules.agent_rule(&subject).expect("these rules have the key");
        let of_rule = {
            let mut uses = lock(&shared.rules);
            uses.entry(subject.uid()).or_default().clone()
        };
        let slot = of_rule.connections.take(rule.max_connections);
        let _connection = slot.ok_or_else(|| exceeded(context, rule, "max_connections"))?;

        let labels = [("rule", rule.rights.name.clone())];
        let connected = context.metrics.agents.get_or_create_owned(&labels);
        connected.inc();
        Ok(Self {
            subject: Arc::new(subject),
            connection: roster.enter(&rule.rights.name, handshake),
            roster,
            shared,
            activity,
            bytes,
            of_rule,
            sessions: Count::default(),
            context: Mutex::default(),
            connected,
            _connection,
        })
    }

    pub(super) async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<ChargedBody>, Infallible> {
        self.activity.enter(Phase::Request);
        let method = request.method().clone();
        let (parts, body) = request.into_parts();
        let (body, discarded) = RequestBody::of_agent(body);
        let (result, charge) = self.serve(parts, body).await.unwrap_or_else(|refusal| {
            let slot = self.of_rule.refusals.take(UNREAD_REFUSALS_MAX);
            if slot.is_none() {
                self.activity.command(CloseCommand::Kill);
            }
            (Err(refusal), Charge::Slot { _slot: slot.map(Arc::new) })
        });
        let mut response = result.unwrap_or_else(|error| {
            if method.is_safe() { error } else { error.with_applied() }.into_response()
        });

        if let StatusCode::TOO_MANY_REQUESTS | StatusCode::INSUFFICIENT_STORAGE = response.status()
        {
            self.connection.refusals.fetch_add(1, Ordering::Relaxed);
        }

        // Otherwise a caller that retries at once would fill the connection with refused uploads.
        if !response.status().is_success() {
            discarded.wait().await;
        }

        // hyper does this only for HTTP/1.
        if method == Method::HEAD
            && let Body::Full(bytes) = std::mem::replace(response.body_mut(), Body::empty())
        {
            response.headers_mut().entry(CONTENT_LENGTH).or_insert(bytes.len().into());
        }
        Ok(response.map(|body| ChargedBody(body, charge)))
    }

    /// Fails if the request is not admitted.
    async fn serve(
        &self,
        parts: Parts,
        body: RequestBody,
    ) -> Result<(ApiResult, Charge), ApiError> {
        let mut request = ApiRequest {
            caller: Caller { uid: self.subject.uid(), ..Caller::unknown() },
            subject: self.subject.clone(),
            connection: self.activity.clone(),
            priority: Priority::Application,
            parts,
            body,
            rest: String::new(),
        };
        let member = self.shared.contexts.borrow().clone();
        let rules = member.services.host.access();
        let rule = rules
            .agent_rule(&self.subject)
            .ok_or_else(|| unlisted(&member, &self.connection.handshake))?;
        let context = self.context(&member, rule, &request)?;
        let exceeded = |limit| exceeded(&member, rule, limit);

        if let Some(agent) = &context.agent {
            agent.note_request();
            if let Some(sign) = read_header(&request.parts.headers, CLOCKS_HEADER) {
                agent.note_sign(sign);
            }
        }
        // This costs no more than a refusal, and must not use up the rate of the rule's callers.
        if request.parts.uri.path() == ALIVE_PATH {
            let slot = self
                .of_rule
                .refusals
                .take(UNREAD_REFUSALS_MAX)
                .ok_or_else(|| exceeded("unread responses"))?;
            return Ok((
                Ok(Response::new(Body::empty())),
                Charge::Slot { _slot: Some(Arc::new(slot)) },
            ));
        }

        // The agents of a rule that is at its limits must still be able to change their member.
        if request.parts.method == Method::GET && request.parts.uri.path() == SESSION_PATH {
            // Unlike a beat, a refusal has a reason, which the agent passes on to its callers.
            if gate::surely_awaits_restore(&context.node) {
                return Err(ApiError::unavailable(gate::AWAITS_RESTORE));
            }
            let slot = self.sessions.take(1).ok_or_else(|| exceeded("sessions of one agent"))?;
            let beats = session::stream(&context, self.shared.news.clone(), self.bytes.clone());
            return Ok((Ok(beats), Charge::Slot { _slot: Some(Arc::new(slot)) }));
        }

        let offer = Offer::of(&context, &mut request)?;
        let budgets = [&self.of_rule.budgets, &self.connection.budgets];
        let query_bytes = request.parts.uri.query().map_or(0, str::len);
        let body_bytes = request.body.announced_bytes().unwrap_or(u64::MAX);
        let is_small = body_bytes.saturating_add(query_bytes as u64) <= HOLDER_BYTES_MAX;
        let class = if is_small { offer.class() } else { Class::Ordinary };
        let ticket = Ticket::new(rule, class, budgets, Instant::now()).map_err(exceeded)?;
        offer.check_state(&context, rule, &mut request).map_err(exceeded)?;

        if query_bytes >= FREE_QUERY_BYTES {
            ticket.charge_received(query_bytes);
        }
        ticket.until_due().await;
        let ticket = Arc::new(ticket);
        let charge = Charge::Request(ticket.clone());
        request.body.meter(move |bytes| ticket.charge_received(bytes));
        Ok((offer.serve(&context, request).await, charge))
    }

    /// Returns the context for a request. The first request names the host for all later ones.
    fn context(
        &self,
        member: &Context,
        rule: &AgentRuleOptions,
        request: &ApiRequest,
    ) -> Result<Arc<Context>, ApiError> {
        let mut last = lock(&self.context);
        if let Some(context) = last.as_ref().filter(|it| it.options == member.options) {
            return Ok(context.clone());
        }

        let host = last.as_ref().and_then(|it| it.agent.clone()).or_else(|| {
            let headers = &request.parts.headers;
            let name = headers.get(HOST_HEADER)?.to_str().ok().filter(|name| is_node_name(name))?;
            if self.roster.greet(&self.connection, Greeting::new(name, headers)) {
                self.connected.dec();
            }
            Some(Arc::new(AgentHost::new(AgentName { host: Some(name), rule: &rule.rights.name })))
        });
        let invalid = || ApiError::invalid(format!("{HOST_HEADER} must be {NODE_NAME_RULE}"));
        Ok(last.insert(member.for_agent(host.ok_or_else(invalid)?)).clone())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.roster.leave(&self.connection) {
            self.connected.dec();
        }
    }
}

fn unlisted(context: &Context, Handshake { key, ip }: &Handshake) -> ApiError {
    context.services.agents.note_rejection(Rejection::UnknownKey, *ip);
    context.metrics.count_agent_refusal("", "unknown key");
    ApiError::forbidden(format!(
        "the agent's token is unknown or revoked: no rule in the member's `agents.rules` has its \
         key \"{key}\""
    ))
}

fn exceeded(context: &Context, rule: &AgentRuleOptions, limit: &'static str) -> ApiError {
    let rule = &rule.rights.name;
    context.metrics.count_agent_refusal(rule, limit);
    context.services.agents.note_reached_limit(rule, limit);
    ApiError::too_many(format!(
        "a limit of `agents.rules.{rule}` has been reached ({limit}): try again later"
    ))
}
