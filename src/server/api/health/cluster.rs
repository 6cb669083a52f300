//! Handles `/v1/cluster`: requests the status of all members. Also prepares the status of this node
//! for other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::StatusCode;
use quorumd_base::{NodeId, Span, limits};
use quorumd_client::messages::health::HealthCode;
use quorumd_client::messages::{
    ClusterAnswer, ClusterMemberView, Incarnation, MemberView, StatusAnswer,
};
use quorumd_engine::replica::MemberStatus;
use quorumd_support::os::millis_since_1970;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::status::status_of;
use super::symptoms::Observations;
use crate::api::context::Context;
use crate::api::context::services::Services;
use crate::api::context::views::member_views;
use crate::api::services::{behind, departed};
use crate::api::tables::handovers::Handover;
use crate::enroll::has_left;
use crate::enroll::members::member_status::{self, NoStatus};
use crate::node::Node;
use crate::node::handle::agent_names::has_agent_names;
use crate::sidecar::http::problem::ApiResult;
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// Leaves room for the frame around a status.
const STATUS_BYTES_MAX: usize = limits::JOIN_ANSWER_BYTES_MAX - 1024;

/// A leader names so many silent members, which keeps its status short enough.
const SILENT_MAX: usize = 100;

/// What a node adds to its status for other members.
#[derive(Default, Serialize, Deserialize)]
struct Extras {
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    silent_ms: BTreeMap<String, u64>,
    /// The fingerprint of its rules, if it serves agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    agent_rules: Option<String>,
}

fn extras(services: &Services) -> Extras {
    let status = services.host.node().status();
    let agent_rules = services.serves_agents.then(|| services.host.access().agents_fingerprint());
    let silent = status.silences().map(|(member, time)| (member.name.clone(), time.as_millis()));
    Extras { silent_ms: silent.take(SILENT_MAX).collect(), agent_rules }
}

/// `GET /v1/cluster`. The members are queried at the same time. If the caller disconnects, the
/// remaining ones are not queried.
pub(crate) async fn cluster(context: &Context, request: ApiRequest) -> ApiResult {
    let time_limit = request.params(&[])?.timeout()?.as_duration();
    let (response, _) = survey(context, time_limit).await;
    Ok(json(StatusCode::OK, &response, StoreVersion::of(&context.node.view())))
}

/// Returns true if a member serves agents, or if there have been agents and a member is silent.
pub(crate) async fn serves_agents(context: &Context, time_limit: Duration) -> bool {
    context.services.serves_agents || survey(context, time_limit).await.1
}

/// Returns the status of all members, and whether one of them may serve agents.
async fn survey(context: &Context, time_limit: Duration) -> (ClusterAnswer, bool) {
    let enrolment = &context.services.enrolment;
    let status = context.node.status();

    let permits = Arc::new(Semaphore::new(limits::MEMBERS_ASKED_AT_ONCE_MAX));
    let mut requests = JoinSet::new();
    for member in member_views(&status) {
        if member.incarnation == Incarnation(status.replica.node.get()) {
            // Nothing relayed is included, because each member speaks for itself here.
            let mut own = status_of(&context.services, &Observations::of(&context.services).await);
            own.notes.extend(departed::notes(&context.node));
            let own = shorten(own);
            let extras = extras(&context.services);
            requests.spawn(async { (view(member, Ok((own, 0))), extras, false) });
            continue;
        }

        let node = context.node.clone();
        let permits = Arc::clone(&permits);
        requests.spawn(async move {
            let request = async {
                // The semaphore is never closed.
                let _permit = permits.acquire().await;
                timeout(limits::MEMBER_STATUS_TIMEOUT.as_duration(), request_status(&node, &member))
                    .await
            };

            let late = || NoStatus::because("it did not answer in time");
            let response = timeout(time_limit, request).await;
            let response = response.ok().and_then(Result::ok).unwrap_or_else(|| Err(late()));
            match response {
                Ok((status, difference, extras)) => {
                    (view(member, Ok((status, difference))), extras, false)
                }
                Err(NoStatus { reason, has_lost_data }) => {
                    (view(member, Err(reason)), Extras::default(), has_lost_data)
                }
            }
        });
    }

    // The responses are in the order in which they arrived.
    let mut responses = requests.join_all().await;
    responses.sort_by(|(one, ..), (other, ..)| one.name.cmp(&other.name));
    compare_agent_rules(&mut responses);
    let had_agents = has_agent_names(&context.node.view().machine);
    let serves_agents = responses.iter().any(|(member, extras, _)| {
        extras.agent_rules.is_some() || (had_agents && member.status.is_none())
    });

    let silent = status.replica.members.iter().filter_map(|member| {
        let silent_ms = responses.iter().find_map(|(_, it, _)| it.silent_ms.get(&member.name));
        // The leader takes a moment to miss a learner that has left.
        let silent_ms = silent_ms.or_else(|| has_left(&context.node, member.node).then_some(&0))?;
        let mut silent = enrolment.describe_silent(member, Span::from_millis(*silent_ms));
        silent.has_lost_data =
            responses.iter().any(|(it, _, lost)| *lost && it.name == member.name);
        Some(silent)
    });
    let silent = silent.collect();
    let members = responses.into_iter().map(|(member, ..)| member).collect();
    (ClusterAnswer::new(status.name.clone(), members, silent), serves_agents)
}

/// Gives a problem to the members that serve agents, if their rules differ.
fn compare_agent_rules(responses: &mut [(ClusterMemberView, Extras, bool)]) {
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for (member, extras, _) in &*responses {
        if let Some(rules) = &extras.agent_rules {
            groups.entry(rules).or_default().push(&member.name);
        }
    }
    if groups.len() < 2 {
        return;
    }

    let mut groups = Vec::from_iter(groups.values().map(|names| names.join(", ")));
    groups.sort();
    let note = HealthCode::AgentRulesDiffer.note(format!(
        "`agents.rules` differ between ({}): give all of them the same rules",
        groups.join(") and (")
    ));
    for (member, ..) in responses.iter_mut().filter(|(_, it, _)| it.agent_rules.is_some()) {
        member.status.iter_mut().for_each(|status| status.health.push(note.clone()));
    }
}

/// Returns the fingerprint of a member's rules, if it responds and serves agents.
pub(super) async fn agent_rules_of(node: &Node, member: &MemberStatus) -> Option<String> {
    let text = member_status::poll(node, member).await?;
    let status: StatusAnswer = serde_json::from_slice(&text).ok()?;
    let extras: Extras = serde_json::from_slice(&text).ok()?;
    extras.agent_rules.filter(|_| status.incarnation == Incarnation(member.node.get()))
}

/// Returns the name of a member if its daemon responds now.
pub(crate) async fn name_if_responding(context: &Context, node: NodeId) -> Option<String> {
    let status = context.node.status();
    let mut members = member_views(&status).into_iter();
    let member = members.find(|member| member.incarnation == Incarnation(node.get()))?;
    if node != status.replica.node {
        let request = request_status(&context.node, &member);
        timeout(limits::MEMBER_STATUS_TIMEOUT.as_duration(), request).await.ok()?.ok()?;
    }
    Some(member.name)
}

/// Returns the status of a member, how far its clock is ahead in milliseconds, and whom it misses.
async fn request_status(
    node: &Node,
    member: &MemberView,
) -> Result<(StatusAnswer, i64, Extras), NoStatus> {
    let before = millis_since_1970(SystemTime::now());
    let text = member_status::request(node, &member.name, &member.address).await?;
    let after = millis_since_1970(SystemTime::now());
    let status: StatusAnswer = serde_json::from_slice(&text).map_err(|error| {
        NoStatus::because(format!(
            "its response is invalid ({error}): compare the versions of both nodes"
        ))
    })?;
    if status.incarnation != member.incarnation {
        return Err(NoStatus::because("the node there has another data directory than the member"));
    }
    let difference = clock_difference(status.time_ms, before, after);
    Ok((status, difference, serde_json::from_slice(&text).unwrap_or_default()))
}

/// Returns how far a clock is ahead of this node's clock. It showed `time` at some moment between
/// `before` and `after`, so a time between them shows no difference.
fn clock_difference(time: u64, before: u64, after: u64) -> i64 {
    let difference = |ahead: u64| i64::try_from(ahead).unwrap_or(i64::MAX);
    match time {
        _ if time < before => -difference(before - time),
        _ if time > after => difference(time - after),
        _ => 0,
    }
}

fn view(member: MemberView, response: Result<(StatusAnswer, i64), String>) -> ClusterMemberView {
    let (response, error) = match response {
        Ok(response) => (Some(response), None),
        Err(error) => (None, Some(error)),
    };
    let (status, clock_difference_ms) = response.unzip();
    ClusterMemberView {
        name: member.name,
        role: member.role,
        address: member.address,
        status,
        error,
        clock_difference_ms: clock_difference_ms.unwrap_or_default(),
    }
}

/// Returns the status of this node as JSON, for another member that requests it.
pub async fn status_for_member(services: &Services) -> Bytes {
    #[derive(Serialize)]
    struct Response {
        #[serde(flatten)]
        status: StatusAnswer,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        handovers: Vec<Handover>,
        #[serde(flatten)]
        extras: Extras,
    }

    let observations = Observations::of(services).await;
    let handovers = behind::handovers(services.host.node());
    let extras = extras(services);
    let status = shorten(status_of(services, &observations));
    let mut response = Response { status, handovers, extras };
    loop {
        let json = serde_json::to_vec(&response).expect("the types of the API can be serialized");
        if json.len() <= STATUS_BYTES_MAX || response.handovers.is_empty() {
            return json.into();
        }
        // The others follow when these are done.
        response.handovers.truncate(response.handovers.len() / 2);
    }
}

/// Removes what is the same on all members, and limits the length of the rest. With 1,000 members,
/// the full status is too long for a response.
fn shorten(mut status: StatusAnswer) -> StatusAnswer {
    status.members.clear();
    status.links.retain(|link| !link.connected);
    status.links.truncate(limits::MEMBER_STATUS_LINKS_MAX);
    status.health.retain(|note| HealthCode::of(note) != HealthCode::PeerUnreachable);
    for note in status.health.iter_mut().chain(&mut status.notes) {
        let end = note.detail.floor_char_boundary(limits::MEMBER_STATUS_DETAIL_BYTES_MAX);
        note.detail.truncate(end);
    }
    status
}

#[cfg(test)]
mod tests {
    use quorumd_base::limits;
    use quorumd_client::messages::{HealthNote, LinkView};

    use super::{clock_difference, shorten};
    use crate::api::health::status::starting_view;
    use crate::node::Starting;

    #[test]
    fn only_a_time_outside_of_the_request_shows_a_difference() {
        for (time, difference) in [(99, -1), (100, 0), (150, 0), (200, 0), (260, 60)] {
            assert_eq!(clock_difference(time, 100, 200), difference, "{time}");
        }
    }

    /// The longest possible names and messages must not make a response too long.
    #[test]
    fn status_for_members_fits_in_an_answer() {
        let mut status = starting_view(&Starting::new("n1", "blue").status());
        let note = |code: &str| HealthNote::new(code, "ü".repeat(9_000));
        status.health = vec![note("reload_failed"); 16];
        status.health.extend(vec![note("peer_unreachable"); limits::MEMBERS_MAX]);
        let link = |connected| LinkView {
            name: "n".repeat(limits::NODE_NAME_BYTES_MAX),
            connected,
            last_error: Some("e".repeat(200)),
        };
        status.links = vec![link(true), link(false)];
        status.links.extend(vec![link(false); limits::MEMBERS_MAX]);
        let short = shorten(status);
        assert_eq!(short.health.len(), 16);
        assert!(short.links.iter().all(|link| !link.connected));
        let length = serde_json::to_vec(&short).expect("JSON").len();
        assert!(length < limits::JOIN_ANSWER_BYTES_MAX, "{length} bytes");
    }
}
