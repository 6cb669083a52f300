//! Reports another cluster that serves in place of this one, and the tokens that it leaves behind.
//!
//! `node/split_brain/rivals.rs` weighs the evidence. Neither problem stops or changes anything,
//! because only an operator knows which cluster is the right one.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;

use super::check_ready;
use crate::enroll::split_block;
use crate::node::split_brain::rivals::revision_to_remember;
use crate::node::{Node, NodeStatus, RIVAL_REVISION_FILE, Topic, sleep_at_most};

const GUIDE: &str = "see \"Two clusters are running\" in docs/operations/recovery.md";
/// How soon hellos show that the cluster has been blocked or restored.
const INTERVAL: Duration = Duration::from_secs(2);

/// Returns true if applications get keys and locks from this node.
fn serves(node: &Node, status: &NodeStatus) -> bool {
    check_ready(status).is_ok() && split_block(node).is_none() && !node.awaits_restore()
}

/// Makes the hellos of this node say whether it serves. Runs as long as the API is served.
pub(in crate::api) async fn claim_service(node: &Node) -> Infallible {
    let mut changes = node.follow(Topic::Status);
    loop {
        node.claim_to_serve(serves(node, &node.status()));
        tokio::select! {
            () = changes.changed() => {}
            () = sleep_at_most(INTERVAL) => {}
        }
    }
}

pub(super) fn notes(node: &Node, status: &NodeStatus) -> Vec<HealthNote> {
    let mut notes = Vec::new();
    if !serves(node, status) {
        return notes;
    }

    let encounters = node.encounters();
    if let Some(name) = encounters.rivals.serving(Instant::now()) {
        notes.push(HealthCode::SplitBrain.note(format!(
            "two clusters serve: this one, and that of a node {name} whose address is in the \
             journal or in `voters`; decide which one to keep, and stop the daemons of the other; \
             {GUIDE}"
        )));
    }
    if revision_to_remember(status.revision, encounters.rival_revision, None).is_some() {
        notes.push(HealthCode::TokensBehind.note(format!(
            "another cluster has run in place of this one, with higher fencing tokens. First stop \
             that cluster, and all programs that write to this one. Then save a backup and \
             restore it, which raises the tokens, but loses any write in between. If nothing has \
             seen the other tokens, delete the file `{RIVAL_REVISION_FILE}` in the data directory \
             instead; {GUIDE}"
        )));
    }
    notes
}
