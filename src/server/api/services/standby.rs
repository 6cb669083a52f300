//! Lists a host as a standby between the requests of its candidates, however slowly they call.
//!
//! The queue entry of a waiter cannot do that. It lasts only seconds, so that a dead waiter blocks
//! nobody, and another candidate may remove it. So the host also has a *marker*: the key
//! `_services/HOST/standby/SECONDS/ELECTION`, under a lease that each refused request renews.
//!
//! A supervisor that `follows` something is in no queue either, so its reports renew such a marker.

use bytes::Bytes;
use quorumd_base::{LeaseId, SERVICE_REPORT_PREFIX, Span};
use quorumd_client::messages::{ServiceId, ServiceKind};
use quorumd_engine::state::{Bind, Condition, NewLease, Operation, Outcome};

use super::facts::records;
use crate::node::Node;

/// A supervisor repeats its report every 10 s.
pub(super) const FOLLOWER_TTL: Span = Span::from_secs(24);

/// Returns the election by which the markers of a service are named.
pub(super) fn election_of(id: &ServiceId) -> Option<ServiceId> {
    Some(ServiceId { kind: ServiceKind::Election, name: id.queue_name()? })
}

/// Keeps this host listed for at least `ttl`. After a failure, the next request tries again.
pub(crate) async fn mark(node: &Node, id: &ServiceId, ttl: Span, timeout: Span) {
    let seconds = rounded_seconds(ttl);
    let key = Bytes::from(format!("{}{seconds}/{}", prefix(node), id.name));
    let marker = node.view().machine.get(&key, None).ok().flatten();
    if let Some(lease) = marker.and_then(|marker| marker.lease)
        && node.keepalive(lease, timeout).await != Ok(None)
    {
        return;
    }

    // The lease is not the caller's, so that it takes nothing of that user's `max_leases`.
    let ttl = Span::from_secs(seconds);
    let info = "lists a standby".to_owned();
    let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 0, info, process: None };
    let granted = node.submit(Operation::GrantLease(lease), None, timeout).await;
    let Ok(Outcome::Granted { lease, .. }) = granted else { return };

    // Several workers may do this at once.
    let condition = Condition::Absent;
    let put = Operation::Put { key, value: Bytes::new(), lease: Some(lease), condition };
    if !matches!(node.submit(put, None, timeout).await, Ok(Outcome::Put { .. })) {
        revoke(node, vec![lease], timeout).await;
    }
}

/// Removes this host's markers for an election.
pub(super) async fn unmark(node: &Node, id: &ServiceId, timeout: Span) {
    let prefix = prefix(node).into();
    let markers = records(&node.view().machine, prefix).into_iter();
    let of_election = markers.filter(|it| parse(&it.key).is_some_and(|(marked, _)| marked == *id));
    revoke(node, of_election.filter_map(|marker| marker.lease).collect(), timeout).await;
}

/// Returns the election and the host, if this is the key of a marker.
pub(super) fn parse(key: &[u8]) -> Option<(ServiceId, &str)> {
    let key = str::from_utf8(key).ok()?.strip_prefix(SERVICE_REPORT_PREFIX)?;
    let (host, rest) = key.split_once('/')?;
    let (_, name) = rest.strip_prefix("standby/")?.split_once('/')?;
    Some((ServiceId { kind: ServiceKind::Election, name: name.to_owned() }, host))
}

fn prefix(node: &Node) -> String {
    format!("{SERVICE_REPORT_PREFIX}{}/standby/", node.status().name)
}

/// Rounds up by at most a quarter, so that a `for` that keeps changing makes only a few markers.
fn rounded_seconds(ttl: Span) -> u64 {
    let seconds = ttl.as_millis().div_ceil(1_000);
    seconds.next_multiple_of(1 << seconds.ilog2().saturating_sub(2))
}

async fn revoke(node: &Node, leases: Vec<LeaseId>, timeout: Span) {
    if !leases.is_empty() {
        // If this fails, they expire.
        let _ = node.submit(Operation::RevokeLeases { leases, by: None }, None, timeout).await;
    }
}
