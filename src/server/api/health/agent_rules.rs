//! Compares this member's rules for agents with those of the others, so that a key which was
//! revoked on only some members raises an alert.
//!
//! The rules are in files, so the log knows nothing of them. Each round requests the status of a
//! few members, which take turns in a large cluster. A member that does not respond never differs.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use quorumd_base::limits;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::replica::MemberStatus;
use quorumd_support::os::random_u64;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cluster::agent_rules_of;
use crate::api::context::services::Services;
use crate::node::sleep_at_most;

/// The time between two rounds while the rules agree. A reload starts a round at once.
const ROUND_EVERY: Duration = Duration::from_secs(30);
/// The same while they differ, or while this member is not ready.
const RECHECK_EVERY: Duration = Duration::from_secs(3);
/// The number of members in one round.
const MEMBERS_MAX: usize = 16;

/// Runs as long as the port for agents is open.
pub(crate) async fn compare_rules(services: &Services) -> Infallible {
    let mut reloads = services.host.access_changes();
    let mut turn = usize::from(random_u64() as u16);
    loop {
        let rules = reloads.borrow_and_update().clone();
        services.agents.forget_revoked_keys(&rules);

        let mut pause = RECHECK_EVERY;
        if services.host.node().status().replica.ready {
            let members = choose_members(services, turn);
            turn += members.iter().filter(|member| !member.voter).count();
            let differing = find_differing(services, members, &rules.agents_fingerprint()).await;
            if differing.is_empty() {
                pause = ROUND_EVERY;
            }
            services.agents.set_differing_members(differing);
        }
        tokio::select! {
            () = sleep_at_most(pause) => {}
            Ok(()) = reloads.changed() => {}
        }
    }
}

/// Returns the members that differed last time, the voters, and the learners whose turn it is.
fn choose_members(services: &Services, turn: usize) -> Vec<MemberStatus> {
    let status = services.host.node().status();
    let differing = services.agents.differing_members();
    let mut members = status.replica.members.to_vec();
    members.retain(|member| member.node != status.replica.node);

    let first = turn % members.len().max(1);
    members.rotate_left(first);
    members.sort_by_key(|member| (!differing.contains(&member.name), !member.voter));
    members.truncate(MEMBERS_MAX);
    members
}

async fn find_differing(
    services: &Services,
    members: Vec<MemberStatus>,
    own_rules: &str,
) -> BTreeSet<String> {
    let mut requests = JoinSet::new();
    for member in members {
        let node = services.host.node().clone();
        requests.spawn(async move {
            let time_limit = limits::MEMBER_STATUS_TIMEOUT.as_duration();
            let rules = timeout(time_limit, agent_rules_of(&node, &member)).await.ok()??;
            Some((member.name, rules))
        });
    }
    let responses = requests.join_all().await.into_iter().flatten();
    responses.filter(|(_, rules)| rules != own_rules).map(|(name, _)| name).collect()
}

/// Returns the problem that the last round has found.
pub(in crate::api) fn note(services: &Services) -> Option<HealthNote> {
    let names = Vec::from_iter(services.agents.differing_members()).join(", ");
    (!names.is_empty()).then(|| {
        HealthCode::AgentRulesDiffer.note(format!(
            "`agents.rules` differ from those of {names}: give all members the same rules; \
             `quorumctl agents` shows where each key is listed"
        ))
    })
}
