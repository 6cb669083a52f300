//! Handles `GET /v1/agents`: collects the agents and keys of all members, which send them in pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{AgentName, NodeId, Span, limits};
use quorumd_client::messages::{
    AgentKeyView, AgentMemberView, AgentView, AgentsAnswer, DisconnectedAgent,
};
use quorumd_engine::replica::MemberStatus;
use quorumd_engine::state::StateMachine;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::api::context::Context;
use crate::api::context::marks::mark_of;
use crate::api::context::services::Services;
use crate::api::tables::roster::Connection;
use crate::enroll::has_left;
use crate::enroll::members::member_status;
use crate::host::is_agent_uid;
use crate::node::handle::agent_names::agent_name;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// Leaves room for the other fields of a page, and for its frame.
const ROWS_BYTES_MAX: usize = limits::JOIN_ANSWER_BYTES_MAX - 2_048;
/// Enough for about 100,000 agents on one member.
const PAGES_MAX: usize = 512;
const LATE: &str = "it did not respond in time";

/// Where a page begins. Rows that come and go meanwhile make no other row repeat or vanish.
#[derive(Default, Serialize, Deserialize)]
struct Cursor {
    after_key: String,
    first_connection: u64,
    #[serde(default)]
    contents: Contents,
}

/// What the pages have.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Contents {
    /// The keys and the agents.
    #[default]
    All,
    /// Only the names of the agents, of which thousands fit into a page.
    Names,
}

/// A part of what one member knows.
#[derive(Default, Serialize, Deserialize)]
struct Page {
    incarnation: u64,
    /// `None` if the member serves no agents.
    uptime_ms: Option<u64>,
    keys: Vec<AgentKeyView>,
    agents: Vec<AgentView>,
    #[serde(default)]
    names: Vec<String>,
    next: Option<Cursor>,
}

/// `GET /v1/agents`. Needs no leader.
pub(in crate::api) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let time_limit = request.params(&[])?.timeout()?.as_duration();
    let mut members = context.node.status().replica.members.to_vec();
    members.retain(|member| !has_left(&context.node, member.node));

    // This is read first, so that an agent which arrives meanwhile is not missed.
    let mut owners = lease_owners(&context.node.view().machine);
    let mut response = merge(collect(&context.services, members, Contents::All, time_limit).await);
    for agent in &response.agents {
        owners.remove(&(agent.rule.clone(), agent.host.clone().unwrap_or_default()));
    }
    response.disconnected = owners.into_values().collect();

    let version = StoreVersion::of(&context.node.view());
    Ok(json(StatusCode::OK, &response, version))
}

/// Returns the agents that have leases, by rule and host.
fn lease_owners(machine: &StateMachine) -> BTreeMap<(String, String), DisconnectedAgent> {
    let mut by_id = BTreeMap::<NodeId, DisconnectedAgent>::new();
    for lease in machine.leases().filter(|lease| is_agent_uid(lease.uid)) {
        let agent = by_id.entry(lease.node).or_default();
        let end_ms = mark_of(machine, lease.id).map(|mark| mark.lease_ends_ms);
        agent.leases += 1;
        agent.held_until_ms = agent.held_until_ms.max(end_ms);
    }

    let named = |(id, mut agent): (NodeId, DisconnectedAgent)| {
        let name = agent_name(machine, id)?;
        let AgentName { host, rule } = AgentName::parse(&name)?;
        agent.host = host?.to_owned();
        agent.rule = rule.to_owned();
        Some(((agent.rule.clone(), agent.host.clone()), agent))
    };
    by_id.into_iter().filter_map(named).collect()
}

/// Returns for each member the names of its agents, or `None` if it serves no agents.
pub(super) async fn connected_names(
    services: &Services,
    members: Vec<MemberStatus>,
) -> Vec<(String, Result<Option<Vec<String>>, String>)> {
    let time_limit = limits::TIMEOUT_DEFAULT.as_duration();
    let responses = collect(services, members, Contents::Names, time_limit).await;
    let names = |page: Page| page.uptime_ms.map(|_| page.names);
    responses.into_iter().map(|(member, response)| (member, response.map(names))).collect()
}

/// Queries these members at the same time.
async fn collect(
    services: &Services,
    members: Vec<MemberStatus>,
    contents: Contents,
    time_limit: Duration,
) -> Vec<(String, Result<Page, String>)> {
    let permits = Arc::new(Semaphore::new(limits::MEMBERS_ASKED_AT_ONCE_MAX));
    let mut requests = JoinSet::new();
    for member in members {
        let (services, permits) = (services.clone(), permits.clone());
        requests.spawn(async move {
            let request = async {
                // The semaphore is never closed.
                let _permit = permits.acquire().await;
                all_pages(&services, &member, contents).await
            };
            let response = timeout(time_limit, request).await;
            (member.name, response.unwrap_or_else(|_| Err(LATE.to_owned())))
        });
    }

    requests.join_all().await
}

/// Returns the pages of a member as one.
async fn all_pages(
    services: &Services,
    member: &MemberStatus,
    contents: Contents,
) -> Result<Page, String> {
    let mut all = Page::default();
    let mut cursor = Cursor { contents, ..Cursor::default() };
    for _ in 0..PAGES_MAX {
        let page = request_page(services, member, cursor).await?;
        if page.incarnation != member.node.get() {
            return Err("the node there has another data directory than the member".to_owned());
        }
        all.uptime_ms = page.uptime_ms;
        all.keys.extend(page.keys);
        all.agents.extend(page.agents);
        all.names.extend(page.names);
        let Some(next) = page.next else { return Ok(all) };
        cursor = next;
    }
    Err(format!("its list has more than {PAGES_MAX} pages"))
}

async fn request_page(
    services: &Services,
    member: &MemberStatus,
    cursor: Cursor,
) -> Result<Page, String> {
    let node = services.host.node();
    if member.node == node.status().replica.node {
        tokio::task::yield_now().await;
        return Ok(own_page(services, cursor));
    }

    let request = member_status::request_agents(node, member, encode(&cursor));
    let response = timeout(limits::MEMBER_STATUS_TIMEOUT.as_duration(), request).await;
    let text = response.map_err(|_| LATE)?.map_err(|error| error.reason)?;
    serde_json::from_slice(&text).map_err(|error| format!("its response is invalid ({error})"))
}

fn merge(mut responses: Vec<(String, Result<Page, String>)>) -> AgentsAnswer {
    responses.sort_by(|(one, _), (other, _)| one.cmp(other));
    let mut all = AgentsAnswer::default();
    let mut keys = BTreeMap::new();
    for (name, response) in responses {
        let mut member = AgentMemberView::default();
        member.name.clone_from(&name);
        member.error = response.as_ref().err().cloned();
        let page = response.unwrap_or_default();
        member.uptime_ms = page.uptime_ms;
        if member.uptime_ms.is_some() || member.error.is_some() {
            all.members.push(member);
        }

        for key in page.keys {
            let unused_ms = key.unused_ms;
            let merged = keys.entry((key.rule.clone(), key.key.clone())).or_insert(key);
            merged.unused_ms = merged.unused_ms.into_iter().chain(unused_ms).min();
            merged.members.push(name.clone());
        }
        for mut agent in page.agents {
            if let Some(key) = keys.get_mut(&(agent.rule.clone(), agent.key.clone())) {
                key.agents = key.agents.saturating_add(1);
                key.unused_ms = Some(0);
            }
            agent.member.clone_from(&name);
            all.agents.push(agent);
        }
    }
    all.agents.sort_by(|one, other| (&one.rule, &one.host).cmp(&(&other.rule, &other.host)));
    all.keys = keys.into_values().collect();
    all
}

/// Returns a page as JSON, for another member. An invalid cursor gets `null`.
pub(crate) fn agents_for_member(services: &Services, cursor: &[u8]) -> Bytes {
    encode(&serde_json::from_slice(cursor).ok().map(|cursor| own_page(services, cursor)))
}

fn own_page(services: &Services, mut cursor: Cursor) -> Page {
    let node = services.host.node();
    let status = node.current_status();
    let mut page = Page { incarnation: status.replica.node.get(), ..Page::default() };
    if !services.serves_agents {
        return page;
    }
    page.uptime_ms = Some(status.uptime.as_millis());

    let mut bytes = 0;
    let mut fits = |row: Bytes| {
        bytes += row.len() + 1;
        bytes <= ROWS_BYTES_MAX
    };

    if cursor.contents == Contents::Names {
        for connection in services.agents.connections(cursor.first_connection) {
            let Some(greeting) = connection.greeting.get() else { continue };
            let name = AgentName { host: Some(&greeting.host), rule: &connection.rule }.to_string();
            if !fits(encode(&name)) {
                cursor.first_connection = connection.number;
                return Page { next: Some(cursor), ..page };
            }
            page.names.push(name);
        }
        return page;
    }

    let rules = services.host.access();
    let keys = rules.agent_rules().flat_map(|rule| rule.keys.iter().map(move |key| (key, rule)));
    let keys = BTreeMap::from_iter(keys.filter(|(key, _)| **key > cursor.after_key));
    for (key, rule) in keys {
        let mut view = AgentKeyView::default();
        view.rule.clone_from(&rule.rights.name);
        view.key.clone_from(key);
        view.unused_ms = services.agents.last_key_use(key).map(millis_since);
        if !fits(encode(&view)) {
            return Page { next: Some(cursor), ..page };
        }
        cursor.after_key.clone_from(key);
        page.keys.push(view);
    }

    let tls = node.tls().current();
    for connection in services.agents.connections(cursor.first_connection) {
        let view = agent_view(&connection, tls.issuer.as_deref());
        if !fits(encode(&view)) {
            cursor.first_connection = connection.number;
            return Page { next: Some(cursor), ..page };
        }
        page.agents.push(view);
    }
    page
}

fn agent_view(connection: &Connection, current_ca: Option<&str>) -> AgentView {
    let mut view = AgentView::default();
    if let Some(greeting) = connection.greeting.get() {
        view.host = Some(greeting.host.clone());
        view.version.clone_from(&greeting.version);
    }
    view.rule.clone_from(&connection.rule);
    view.key.clone_from(&connection.handshake.key);
    view.address = connection.handshake.ip.to_string();
    view.connected_ms = millis_since(connection.since);
    view.open_requests = connection.budgets.iter().map(|budget| budget.open_requests()).sum();
    view.refusals = connection.refusals.load(Ordering::Relaxed);
    view.outdated_ca = connection.has_outdated_ca(current_ca);
    view
}

fn millis_since(moment: Instant) -> u64 {
    Span::from_duration(moment.elapsed()).as_millis()
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("texts and numbers can be serialized").into()
}
