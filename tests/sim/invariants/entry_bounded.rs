//! Checks that no entry does more than a bounded amount of work, however large the store is. Each
//! member applies every entry, and applies some of them again after a restart.

use quorumd_engine::raft::Entry;
use quorumd_engine::state::{Applied, Outcome, TxnResult};

/// Largest number of keys that one entry reads or changes, together with the leases that it begins
/// or ends.
const WORK_MAX: usize = 20_000;

/// Checks an entry after it was applied.
pub fn check(entry: &Entry, applied: &Applied) {
    let events = applied.events.as_ref().map_or(0, |events| events.events.len());
    let read = match &applied.outcome {
        Outcome::Txn { results, .. } => results.iter().map(records).sum(),
        _ => 0,
    };
    crate::ensure!(
        events + read + applied.leases.len() <= WORK_MAX,
        "entry_bounded",
        "entry {} changes {events} keys and {} leases, and reads {read} keys",
        entry.index,
        applied.leases.len()
    );
}

fn records(result: &TxnResult) -> usize {
    match result {
        TxnResult::Got(records) => records.len(),
        _ => 0,
    }
}
