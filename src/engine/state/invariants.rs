//! Checks the invariants of a whole state by reading all of it.
//!
//! Tests and the simulator call [`check`] after every step; release builds never call it. `apply`
//! itself asserts what it can check without extra cost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorumd_base::{LeaseId, Revision, limits};

use super::idempotency::outcome_bytes;
use super::queue::place_of;
use super::{
    Bind, Mode, QueueEntry, QueueKind, QueueName, QueueView, RevisionEvents, StateMachine,
    parse_queue_key,
};

/// Checks all invariants of a state. Panics with the first one that does not hold.
pub fn check(state: &StateMachine) {
    check_history(state);
    check_leases(state);
    check_queues(state);
    check_holds(state);
    check_requests(state);
    check_outcomes(state);
    // A second way to the same state: the rows alone must restore an equal state with an equal
    // digest.
    match StateMachine::restore(state.all_rows()) {
        Ok(restored) => check_same(state, &restored),
        Err(error) => panic!("the rows do not restore the state: {error}"),
    }
}

/// Checks that two states are equal in everything that depends on the log. Panics with the
/// difference.
pub(super) fn check_same(a: &StateMachine, b: &StateMachine) {
    assert_eq!(a.meta(), b.meta(), "the counters differ");
    assert_eq!(a.leases, b.leases, "the leases differ");
    assert_eq!(a.queues, b.queues, "the queues differ");
    assert_eq!(a.queue_usage, b.queue_usage, "the counts of the queues differ");
    assert_eq!(a.holds, b.holds, "the holds differ");
    assert_eq!(a.requests, b.requests, "the requests differ");
    assert_eq!(a.idempotency, b.idempotency, "the idempotency keys differ");
    assert_eq!(a.changed, b.changed, "the changed keys differ");
    assert_eq!(a.gaps, b.gaps, "the gaps differ");
    assert_eq!(a.late_holders, b.late_holders, "the late holders differ");
    assert_eq!(a.keys, b.keys, "the keys differ");
    assert_eq!(a.retained, b.retained, "the retained versions differ");
    assert_eq!(a.staged, b.staged, "the keys of a backup differ");
    assert_eq!(a.digest, b.digest, "the digests differ");
}

fn check_history(state: &StateMachine) {
    let compacted = state.compact_revision;
    let newest = state.revision;
    assert!(newest >= Revision(1), "revision {newest} is before the empty store");
    assert!(compacted <= newest, "compacted to {compacted} beyond {newest}");

    let mut changed: BTreeMap<Revision, Vec<Bytes>> = BTreeMap::new();
    let mut live = 0;
    let mut coordination = 0;
    let mut all = 0;
    for (key, history) in state.keys.all() {
        let mut last = None;
        for version in history.versions() {
            let revision = version.revision;
            assert!(last < Some(revision), "{key:?}: {revision} follows {last:?}");
            assert!(revision <= newest, "{key:?}: {revision} is after the last revision {newest}");
            if revision > compacted {
                changed.entry(revision).or_default().push(key.clone());
            } else {
                assert!(last.is_none(), "{key:?}: a version before {revision} kept at {compacted}");
                assert!(version.content.is_some(), "{key:?}: a tombstone at {revision} is kept");
            }
            all += version.bytes(key);
            last = Some(revision);
        }
        if history.newest().content.is_some() {
            live += history.newest().bytes(key);
            coordination += history.newest().coordination_bytes(key);
        }
    }

    assert_eq!(state.live_bytes(), live, "live bytes");
    assert_eq!(state.coordination_bytes(), coordination, "bytes of coordination keys");
    assert_eq!(state.history_bytes(), all, "history bytes");
    let unreserved = state.keys.all().filter(|(key, _)| !quorumd_base::is_reserved(key));
    let unreserved_bytes: u64 = unreserved.map(|(key, _)| state.bytes_of_key(key)).sum();
    assert_eq!(state.bytes_under(&Bytes::new()), unreserved_bytes, "bytes under a prefix");

    let first = state.first_retained();
    let keys = |events: &RevisionEvents| {
        events.events.iter().map(|event| event.record.key.clone()).collect::<Vec<Bytes>>()
    };
    let kept = state.changed.iter().map(|events| (events.revision, keys(events)));
    assert_eq!(kept.collect::<BTreeMap<_, _>>(), changed, "changed keys by revision");
    let gaps = state.gaps.iter().filter(|gap| gap.from >= first);
    let skipped: u64 = gaps.map(|gap| gap.to.get() - gap.from.get()).sum();
    assert_eq!(
        first.get() + state.changed.len() as u64 + skipped,
        newest.max(compacted).next().get(),
        "a revision after {compacted} is missing"
    );
}

fn check_leases(state: &StateMachine) {
    let mut keys: BTreeMap<LeaseId, BTreeSet<Bytes>> = BTreeMap::new();
    for (key, history) in state.keys.all() {
        if let Some(lease) = history.newest().content.as_ref().and_then(|content| content.lease) {
            keys.entry(lease).or_default().insert(key.clone());
        }
    }

    for lease in state.leases() {
        let id = lease.id;
        assert!(id != LeaseId(0), "a lease has the id zero");
        assert_eq!(lease.keys, keys.remove(&id).unwrap_or_default(), "keys of lease {id}");
        let bound = matches!(lease.bind, Bind::Connection | Bind::Process);
        assert_eq!(bound, lease.parent.is_some(), "lease {id} and its parent");
        if let Some(parent) = lease.parent {
            let host = state.lease(parent);
            let host = host.unwrap_or_else(|| panic!("lease {id} has no parent {parent}"));
            assert_eq!(host.bind, Bind::Node, "lease {id} is a child of {parent}");
            assert_eq!((host.node, host.boot), (lease.node, lease.boot), "host of lease {id}");
            assert!(state.children(parent).any(|child| child == id), "{parent} lacks child {id}");
        }
        for child in state.children(id) {
            let parent = state.lease(child).and_then(|child| child.parent);
            assert_eq!(parent, Some(id), "the parent of {child}");
        }
    }

    assert!(keys.is_empty(), "keys are attached to leases that do not exist: {keys:?}");
}

fn check_queues(state: &StateMachine) {
    let mut places: BTreeMap<QueueName, Vec<QueueEntry>> = BTreeMap::new();
    for (key, history) in state.keys.all() {
        let Some(record) = history.newest().record(key) else { continue };
        if place_of(&record).is_some() {
            let (name, lease, mode) = parse_queue_key(key).expect("a place has a queue key");
            let token = quorumd_base::Token(record.create_revision.get());
            let entry = QueueEntry { token, lease, mode, value: record.value };
            places.entry(name).or_default().push(entry);
        }
    }

    for kind in [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock] {
        for name in state.queues(kind) {
            let view = state.queue(&name).expect("a listed queue exists");
            let mut expected = places.remove(&name).unwrap_or_default();
            expected.sort_by_key(|entry| (entry.token, entry.lease, entry.mode));
            assert!(!expected.is_empty(), "{name:?} exists without places");
            assert!(view.slots > 0, "{name:?} has no slots");
            assert_eq!(view.holders, holders(&view, &expected), "{name:?}: holders");
            let mut all_places: Vec<QueueEntry> =
                view.holders.iter().chain(&view.waiters).cloned().collect();
            all_places.sort_by_key(|entry| (entry.token, entry.lease, entry.mode));
            assert_eq!(all_places, expected, "{name:?}: places and keys");
            for entry in all_places {
                assert!(state.lease(entry.lease).is_some(), "{name:?}: {entry:?} has no lease");
            }
        }
    }

    assert!(places.is_empty(), "keys are places in no queue: {places:?}");
}

/// Returns the expected holders, given all entries of a queue in order. For a barrier: the
/// participants that it has released.
fn holders(view: &QueueView, places: &[QueueEntry]) -> Vec<QueueEntry> {
    let shared = places.first().is_some_and(|place| place.mode == Mode::Shared);
    let holds = |(rank, place): &(usize, &QueueEntry)| match view.queue.kind {
        QueueKind::Barrier => place.value == "ready",
        _ if view.slots == 1 && shared => {
            places[..=*rank].iter().all(|place| place.mode == Mode::Shared)
        }
        _ => *rank < view.slots as usize,
    };
    places.iter().enumerate().filter(holds).map(|(_, place)| place.clone()).collect()
}

/// Checks that the open holder records are those of the current exclusive holders.
fn check_holds(state: &StateMachine) {
    let mut holding = BTreeSet::new();
    for name in state.queues(QueueKind::Lock).chain(state.queues(QueueKind::Election)) {
        let holders = state.holders(&name).into_iter();
        let exclusive = holders.filter(|holder| holder.mode == Mode::Exclusive);
        holding.extend(exclusive.map(|holder| (holder.token, name.clone())));
    }
    for hold in state.holds.all.values().filter(|hold| hold.end.is_none()) {
        assert!(holding.contains(&(hold.token, hold.queue.clone())), "{hold:?} holds no longer");
    }
    for (token, name) in holding {
        // Two queue entries can have the same token only if a transaction has made them.
        assert!(state.holds.all.contains_key(&token), "the holder {token} of {name:?} is missing");
        let past = state.past_holds(&name).count();
        assert!(past <= limits::PAST_HOLDS_OF_QUEUE_MAX, "{past} past holds of {name:?}");
    }
}

fn check_requests(state: &StateMachine) {
    for (node, requests) in &state.requests {
        let first = requests.applied.first();
        let floor = requests.floor;
        assert!(first.is_none_or(|first| *first >= floor), "{node}: {first:?} is below {floor}");
        let count = requests.applied.len();
        assert!(count <= limits::DEDUPE_WINDOW_MAX, "{node}: {count} requests are remembered");
    }
}

fn check_outcomes(state: &StateMachine) {
    let stored: Vec<_> = state.idempotency.all().collect();
    let oldest = stored.iter().map(|(_, it)| it.wall).min();
    assert_eq!(state.oldest_idempotency(), oldest, "the oldest idempotency key");
    assert_eq!(state.idempotency_len(), stored.len(), "idempotency keys");
    let bytes: u64 = stored.iter().map(|(_, it)| outcome_bytes(&it.outcome)).sum();
    assert_eq!(state.idempotency.bytes, bytes, "bytes of remembered results");
    assert!(bytes <= limits::IDEMPOTENCY_BYTES_MAX, "{bytes} bytes of outcomes are remembered");
}
