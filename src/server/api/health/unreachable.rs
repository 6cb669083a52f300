//! Marks the queue entries whose hosts the leader cannot reach, so that no member shows their work
//! as running until their leases end.
//!
//! A member is missing if it does not respond to the leader, and an agent if no responding member
//! has a connection with it. The leader stores one key for each long lease of a missing host, and
//! deletes the key when the host is back or the lease has ended. So a healthy cluster writes
//! nothing, and a new leader continues with the same marks. No mark ends or shortens a lease. But
//! whatever reads the list of services, such as a drain, stops counting on a marked standby.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use quorumd_base::{AgentName, Feature, LeaseId, NodeId, Span, limits, log};
use quorumd_client::messages::Unreachable;
use quorumd_engine::replica::{RequestError, Role};
use quorumd_engine::state::{Operation, Selection, StateMachine, Txn, TxnOperation};
use quorumd_support::os::millis_since_1970;

use super::agent_list;
use crate::api::context::marks::mark_key;
use crate::api::context::services::Services;
use crate::host::is_agent_uid;
use crate::node::{Node, NodeStatus, sleep_at_most};

const LOOK_EVERY: Span = Span::from_secs(2);
/// An agent that has renewed a lease within this time is not searched for.
const RECENT: Span = Span::from_secs(3);
/// A learner that serves no agents is queried again after this time, if an agent is missing.
const REQUERY_AFTER: Duration = Duration::from_secs(60);
/// A restart, or an agent's switch to another member, is over before this time.
const MISSING_MIN: Span = Span::from_secs(5);
/// A lease that ends sooner gets no mark, because the failover is about to show what has happened.
const LEFT_MIN: Span = Span::from_secs(5);
/// Two readings of the same time can differ by this much.
const TOLERANCE: Span = Span::from_secs(2);
/// Largest number of marks. Each costs the leader a query in every round.
const MARKS_MAX: usize = 10_000;

/// The marks by their keys. `None` for a value that is no mark.
type Marks = BTreeMap<Bytes, Option<Unreachable>>;

/// An agent or a silent member, with the time to live of each lease that could get a mark.
struct Suspect {
    name: String,
    leases: Vec<(LeaseId, Span)>,
}

/// What one leader remembers between two rounds.
#[derive(Default)]
struct Search {
    missing_since: BTreeMap<NodeId, Instant>,
    /// When each member has said that it serves no agents. There may be a thousand learners.
    without_agents: BTreeMap<String, Instant>,
    /// True if a member has failed to name its agents in the last query.
    is_incomplete: bool,
    /// The hosts whose absence was logged.
    logged: BTreeSet<String>,
}

/// What the leader sees of one lease of a missing host.
#[derive(Clone, Copy)]
struct Observation {
    now_ms: u64,
    missing_for: Span,
    ttl: Span,
    left: Span,
}

/// Runs as long as the API is served.
pub(in crate::api) async fn mark_unreachable(services: &Services) -> Infallible {
    let mut search = Search::default();
    loop {
        sleep_at_most(LOOK_EVERY.as_duration()).await;
        let status = services.host.node().status();
        let replica = &status.replica;

        // A leader of an earlier version would never delete a mark.
        let may_mark = Feature::UnreachableHolders.is_in(replica.format);
        if replica.role != Role::Leader || !replica.ready || !may_mark {
            search = Search::default();
        } else if let Err(error) = search.update_marks(services, &status).await {
            log::debug!(%error, "cannot update the marks of unreachable holders");
        }
    }
}

impl Search {
    async fn update_marks(
        &mut self,
        services: &Services,
        status: &NodeStatus,
    ) -> Result<(), RequestError> {
        let node = services.host.node();
        let stored = stored_marks(&node.view().machine);
        let mut missing = suspects(&node.view().machine, status);
        self.drop_connected(&mut missing, &stored, services, status).await?;

        // A missing agent may use a member that has begun to serve agents.
        if !missing.is_empty() {
            self.without_agents.retain(|_, since| since.elapsed() < REQUERY_AFTER);
        }
        self.missing_since.retain(|host, _| missing.contains_key(host));

        let mut wanted = Marks::new();
        let mut last_marks = BTreeMap::<String, Unreachable>::new();
        for (host, Suspect { name, leases }) in missing {
            let since = self.missing_since.entry(host).or_insert_with(Instant::now);
            let missing_for = Span::from_duration(since.elapsed());
            for (lease, ttl) in leases.into_iter().take(MARKS_MAX - wanted.len()) {
                let Some(left) = time_left(node, lease).await? else { continue };
                let now_ms = millis_since_1970(SystemTime::now());
                let seen = Observation { now_ms, missing_for, ttl, left };

                let key = mark_key(lease);
                let Some(mark) = seen.mark(stored.get(&key).copied().flatten()) else { continue };
                wanted.insert(key, Some(mark));
                let last = last_marks.entry(name.clone()).or_insert(mark);
                last.lease_ends_ms = last.lease_ends_ms.max(mark.lease_ends_ms);
            }
        }
        self.log_changes(last_marks);
        store(node, &stored, &wanted).await
    }

    /// Removes the agents that are connected to a member, or may be.
    async fn drop_connected(
        &mut self,
        suspects: &mut BTreeMap<NodeId, Suspect>,
        stored: &Marks,
        services: &Services,
        status: &NodeStatus,
    ) -> Result<(), RequestError> {
        // A recent renewal saves the requests to other members.
        let is_agent = |suspect: &Suspect| AgentName::parse(&suspect.name).is_some();
        let mut renewing = BTreeSet::new();
        for (id, suspect) in suspects.iter().filter(|(_, suspect)| is_agent(suspect)) {
            let (lease, ttl) = suspect.leases[0];
            let left = time_left(services.host.node(), lease).await?;
            renewing.extend(left.filter(|left| ttl.less(*left) < RECENT).map(|_| *id));
        }
        suspects.retain(|id, _| !renewing.contains(id));
        if !suspects.values().any(is_agent) {
            return Ok(());
        }

        let connected = self.connected_agents(services, status).await;
        suspects.retain(|_, suspect| {
            // Without the list of every member, nothing new is known about an agent.
            let is_marked = suspect.leases.iter().any(|it| stored.contains_key(&mark_key(it.0)));
            let is_uncertain = self.is_incomplete && is_agent(suspect) && !is_marked;
            !connected.contains(&suspect.name) && !is_uncertain
        });
        Ok(())
    }

    async fn connected_agents(
        &mut self,
        services: &Services,
        status: &NodeStatus,
    ) -> BTreeSet<String> {
        // A silent member renews no lease for its agents.
        let silent = BTreeSet::from_iter(status.silences().map(|(member, _)| member.node));
        let mut members = status.replica.members.to_vec();
        members
            .retain(|it| !silent.contains(&it.node) && !self.without_agents.contains_key(&it.name));

        let mut connected = BTreeSet::new();
        let mut failure = None;
        for (member, response) in agent_list::connected_names(services, members).await {
            match response {
                Ok(Some(names)) => connected.extend(names),
                Ok(None) => _ = self.without_agents.insert(member, Instant::now()),
                Err(error) => failure = Some((member, error)),
            }
        }

        let was_incomplete = std::mem::replace(&mut self.is_incomplete, failure.is_some());
        if let Some((member, error)) = failure.filter(|_| !was_incomplete) {
            log::info!(%member, %error, "cannot check for disconnected agents");
        }
        connected
    }

    fn log_changes(&mut self, last_marks: BTreeMap<String, Unreachable>) {
        for (host, mark) in last_marks.iter().filter(|(host, _)| !self.logged.contains(*host)) {
            log::warn!(%host, detail = mark.describe(host), "a host with locks is unreachable");
        }
        for host in self.logged.iter().filter(|host| !last_marks.contains_key(*host)) {
            log::info!(%host, "an unreachable host has returned, or its leases have ended");
        }
        self.logged = last_marks.into_keys().collect();
    }
}

impl Observation {
    /// Returns the mark that the lease should have, given the one that it has.
    fn mark(self, stored: Option<Unreachable>) -> Option<Unreachable> {
        // An unbound lease can be renewed through any member, so its holder may have moved on.
        let unrenewed_for = self.ttl.less(self.left);
        let has_been_renewed = unrenewed_for + TOLERANCE < self.missing_for;
        if has_been_renewed && unrenewed_for < self.left {
            return None;
        }

        // Views show whole seconds, and must not promise an end that is too early.
        let ends_ms = (self.now_ms + self.left.as_millis()).next_multiple_of(1_000);
        match stored {
            Some(mark) if mark.lease_ends_ms.abs_diff(ends_ms) < TOLERANCE.as_millis() => stored,
            Some(mark) => Some(Unreachable::new(mark.since_ms, ends_ms)),
            None if self.missing_for < MISSING_MIN || self.left < LEFT_MIN => None,
            None => {
                let quiet_ms = self.missing_for.min(unrenewed_for).as_millis();
                Some(Unreachable::new(self.now_ms.saturating_sub(quiet_ms), ends_ms))
            }
        }
    }
}

/// Returns the agents and the silent members that have a long lease in a queue.
fn suspects(machine: &StateMachine, status: &NodeStatus) -> BTreeMap<NodeId, Suspect> {
    // A new leader counts every member as active at first, which must not delete its marks.
    let others = status.replica.members.iter().filter(|it| it.node != status.replica.node);
    let unheard = others.filter(|it| it.progress.is_some_and(|it| it.matched.get() == 0));
    let silent = status.silences().map(|(member, _)| member).chain(unheard);
    let silent = BTreeSet::from_iter(silent.map(|member| member.node));
    if silent.is_empty() && !machine.leases_by_user().all().any(|(uid, _)| is_agent_uid(uid)) {
        return BTreeMap::new();
    }

    let mut by_host = BTreeMap::<NodeId, Vec<_>>::new();
    for lease in machine.leases().filter(|it| is_agent_uid(it.uid) || silent.contains(&it.node)) {
        // The lease of an unmanaged service has no end.
        let is_long = lease.ttl > MISSING_MIN + LEFT_MIN;
        if is_long && lease.is_in_queue() && !machine.is_pinned(lease.id) {
            by_host.entry(lease.node).or_default().push((lease.id, lease.ttl));
        }
    }

    let named =
        |(id, leases)| Some((id, Suspect { name: status.recorded_name(machine, id)?, leases }));
    by_host.into_iter().filter_map(named).collect()
}

async fn time_left(node: &Node, lease: LeaseId) -> Result<Option<Span>, RequestError> {
    node.lease_time(lease, limits::TIMEOUT_DEFAULT).await
}

fn stored_marks(machine: &StateMachine) -> Marks {
    let all = Selection::Prefix(Unreachable::KEY_PREFIX.into());
    let records = machine.records(&all, None, machine.revision()).into_iter().flatten();
    records.map(|record| (record.key, serde_json::from_slice(&record.value).ok())).collect()
}

/// Writes the difference. Deletions come first and apart, so that a full store keeps no old mark.
async fn store(node: &Node, stored: &Marks, wanted: &Marks) -> Result<(), RequestError> {
    let obsolete = stored.keys().filter(|key| !wanted.contains_key(*key));
    let deletions = obsolete.map(|key| TxnOperation::Delete(Selection::Key(key.clone())));
    let changed = wanted.iter().filter(|(key, mark)| stored.get(*key) != Some(mark));
    let puts = changed.map(|(key, mark)| {
        let value = serde_json::to_vec(mark).expect("numbers can be serialized").into();
        TxnOperation::Put { key: key.clone(), value, lease: None }
    });

    for operations in [Vec::from_iter(deletions), Vec::from_iter(puts)] {
        for batch in operations.chunks(limits::TXN_OPERATIONS_MAX) {
            let txn = Txn { then: batch.to_vec(), ..Txn::default() };
            node.submit(Operation::Txn(txn), None, limits::TIMEOUT_DEFAULT).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a lease of 100 s at the second 1,000. All times are in seconds.
    fn mark(missing_for: u64, left: u64, stored: Option<(u64, u64)>) -> Option<(u64, u64)> {
        let [missing_for, ttl, left] = [missing_for, 100, left].map(Span::from_secs);
        let stored = stored.map(|(since, end)| Unreachable::new(since * 1_000, end * 1_000));
        let mark = Observation { now_ms: 1_000_000, missing_for, ttl, left }.mark(stored)?;
        Some((mark.since_ms / 1_000, mark.lease_ends_ms / 1_000))
    }

    #[test]
    fn only_a_lasting_absence_with_time_left_is_marked() {
        assert_eq!(mark(4, 80, None), None, "a restart");
        assert_eq!(mark(6, 80, None), Some((994, 1_080)));
        assert_eq!(mark(6, 4, None), None, "the failover is near");
        assert_eq!(mark(82, 4, Some((918, 1_004))), Some((918, 1_004)));
    }

    #[test]
    fn a_new_leader_keeps_a_mark_and_corrects_only_a_wrong_end() {
        assert_eq!(mark(0, 50, Some((960, 1_051))), Some((960, 1_051)));
        assert_eq!(mark(0, 9, Some((960, 1_002))), Some((960, 1_009)));
    }

    #[test]
    fn a_lease_that_is_renewed_elsewhere_is_marked_only_when_that_stops() {
        assert_eq!(mark(30, 99, Some((970, 1_060))), None);
        assert_eq!(mark(300, 66, None), None);
        assert_eq!(mark(300, 40, None), Some((940, 1_040)));
    }
}
