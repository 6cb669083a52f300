//! Finds members that are connected but do not answer, such as a stopped process, whose kernel
//! keeps its connections alive. They have to be asked, because followers send each other nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, timeout};

use crate::api::shared::context::Context;
use crate::base::{NodeId, limits};

use super::call::Call;

/// Time that a member has for its answer.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Time for which all callers share a result, because each question costs a handshake of TLS.
const SHARED_TIME: Duration = Duration::from_secs(2);

/// The last result, and when it was found. Locked while the members are asked.
static FOUND: Mutex<Option<(Instant, BTreeSet<NodeId>)>> = Mutex::const_new(None);

/// Returns the members that hang, or none if finding them takes half of the caller's time.
pub(super) async fn hung_members(call: &Call) -> BTreeSet<NodeId> {
    let waiting = async {
        let mut found = FOUND.lock().await;
        if let Some((_, hung)) = found.as_ref().filter(|(at, _)| at.elapsed() < SHARED_TIME) {
            return Some(hung.clone());
        }
        let context = call.context.clone();
        // The task outlives a caller in a hurry, who then gets the result with the next request.
        let asking = tokio::spawn(async move {
            let hung = ask_members(context).await;
            *found = Some((Instant::now(), hung.clone()));
            hung
        });
        asking.await.ok()
    };
    timeout(call.timeout.as_duration() / 2, waiting).await.ok().flatten().unwrap_or_default()
}

async fn ask_members(context: Arc<Context>) -> BTreeSet<NodeId> {
    let status = context.node.status();
    let connected = status.links.iter().filter(|link| link.connected.is_some());
    let connected: BTreeSet<_> = connected.map(|link| &link.name).collect();
    let mut members = status.replica.members.clone();
    members.retain(|member| connected.contains(&member.name));
    members.sort_by_key(|member| !member.voter);
    let mut asking = JoinSet::new();
    for member in members.into_iter().take(limits::MEMBERS_ASKED_AT_ONCE_MAX) {
        let enrolment = context.services.enrolment.clone();
        asking.spawn(async move {
            // A refusal is a sign of life too.
            let answer = enrolment.member_status(&member.name, &member.address);
            timeout(ANSWER_TIME, answer).await.is_err().then_some(member.node)
        });
    }
    asking.join_all().await.into_iter().flatten().collect()
}
