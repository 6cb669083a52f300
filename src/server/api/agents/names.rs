//! Stores the names of agents' hosts, so that leases and histories need only their ids.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorumd_base::{AGENT_PREFIX, Priority, limits};
use quorumd_engine::replica::RequestError;
use quorumd_engine::state::{Condition, Operation, Selection, Txn, TxnOperation};

use crate::api::context::Context;
use crate::node::Node;
use crate::node::handle::agent_names::name_key;
use crate::sidecar::http::problem::ApiError;

/// The newest names of hosts without leases are kept up to this number.
const UNUSED_MAX: usize = 8_192;
/// After so many new names, a member forgets up to twice as many old ones.
const FORGET_EVERY: usize = limits::TXN_OPERATIONS_MAX / 2;

static RECORDED: AtomicUsize = AtomicUsize::new(0);

/// Stores the name of the request's agent, unless it is known.
pub(in crate::api) async fn record(context: &Context) -> Result<(), ApiError> {
    let Some(agent) = &context.agent else { return Ok(()) };
    let key = name_key(agent.id);
    if matches!(context.node.view().machine.get(&key, None), Ok(Some(_))) {
        return Ok(());
    }

    let node = context.services.host.node().with_priority(Priority::Application);
    if RECORDED.fetch_add(1, Ordering::Relaxed).is_multiple_of(FORGET_EVERY) {
        tokio::spawn(forget_oldest(node.clone()));
    }
    let value = agent.name.clone().into();
    let put = Operation::Put { key, value, lease: None, condition: Condition::Absent };
    match node.submit(put, None, limits::TIMEOUT_DEFAULT).await {
        // A full store must not keep an agent from deleting keys.
        Ok(_) | Err(RequestError::QuotaExceeded) => Ok(()),
        // The caller's own write has not been submitted.
        Err(RequestError::OutcomeUnknown | RequestError::Timeout) => Err(ApiError::no_leader()),
        Err(error) => Err(error.into()),
    }
}

async fn forget_oldest(node: Node) {
    let (mut names, owners) = {
        let machine = &node.view().machine;
        let all = Selection::Prefix(AGENT_PREFIX.into());
        let names = machine.records(&all, None, machine.revision()).into_iter().flatten();
        let names = Vec::from_iter(names.map(|record| (record.mod_revision, record.key)));
        if names.len() <= UNUSED_MAX {
            return;
        }
        (names, BTreeSet::from_iter(machine.leases().map(|lease| lease.node)))
    };

    let used = BTreeSet::from_iter(owners.into_iter().map(name_key));
    names.retain(|(_, key)| !used.contains(key));
    names.sort_unstable();
    names.truncate(names.len().saturating_sub(UNUSED_MAX).min(2 * FORGET_EVERY));
    let deletions = names.into_iter().map(|(_, key)| TxnOperation::Delete(Selection::Key(key)));
    let txn = Txn { then: deletions.collect(), ..Txn::default() };

    // After a failure, a later round forgets these names.
    if txn.writes() {
        let _ = node.submit(Operation::Txn(txn), None, limits::TIMEOUT_DEFAULT).await;
    }
}
