//! Finds members that are connected but do not respond, such as a stopped process, whose kernel
//! keeps its connections alive. Such members have to be polled, because followers send each other
//! nothing.

use std::collections::BTreeSet;

use quorumd_base::{NodeId, limits};
use tokio::sync::{Mutex, watch};
use tokio::time::{Duration, Instant, timeout};

use super::call::Call;
use crate::api::context::Context;

/// Time that a member has for its response.
const RESPONSE_TIME: Duration = Duration::from_secs(1);
/// Time for which all callers share a result, because each question costs a handshake of TLS.
const SHARED_TIME: Duration = Duration::from_secs(2);

/// The members that have not responded yet. It is closed when all have, or their time is over.
type Silent = watch::Receiver<BTreeSet<NodeId>>;

/// The last query, and when it was sent.
static LAST_PROBE: Mutex<Option<(Instant, Silent)>> = Mutex::const_new(None);

/// Returns the members that are still silent after their time, or after half of the caller's.
pub(super) async fn hung_members(call: &Call) -> BTreeSet<NodeId> {
    let mut silent = {
        let mut last_probe = LAST_PROBE.lock().await;
        last_probe.take_if(|(at, _)| at.elapsed() >= SHARED_TIME);
        last_probe.get_or_insert_with(|| (Instant::now(), probe_members(&call.context))).1.clone()
    };
    let _ = timeout(call.timeout.as_duration() / 2, silent.wait_for(BTreeSet::is_empty)).await;
    silent.borrow().clone()
}

fn probe_members(context: &Context) -> Silent {
    let status = context.node.status();
    let connected = status.links.iter().filter(|link| link.connected.is_some());
    let connected: BTreeSet<_> = connected.map(|link| &link.name).collect();
    let mut members = status.replica.members.clone();
    members.retain(|member| connected.contains(&member.name));
    members.sort_by_key(|member| !member.voter);
    members.truncate(limits::MEMBERS_ASKED_AT_ONCE_MAX);
    let (sender, silent): (_, Silent) = watch::channel(members.iter().map(|it| it.node).collect());
    for member in members {
        let enrolment = context.services.enrolment.clone();
        let sender = sender.clone();
        tokio::spawn(timeout(RESPONSE_TIME, async move {
            // A refusal is a sign of life too.
            let _ = enrolment.member_status(&member.name, &member.address).await;
            sender.send_if_modified(|silent| silent.remove(&member.node));
        }));
    }
    silent
}
