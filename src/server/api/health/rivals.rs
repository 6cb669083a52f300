//! Reports another cluster that serves in place of this one, and the tokens that it leaves behind.
//!
//! `engine/split_brain/` weighs the evidence. Unless that proves this cluster replaced, both go on,
//! because only an operator knows which one is right.

use std::convert::Infallible;
use std::time::Duration;

use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::split_brain::rivals::revision_to_remember;

use super::serves;
use crate::node::{
    Clock, Node, NodeStatus, REPLACED_FILE, RIVAL_REVISION_FILE, Topic, sleep_at_most,
};

const GUIDE: &str = "see \"Two clusters are running\" in docs/operations/recovery.md";
/// How soon hellos show that the cluster has been blocked or restored.
const INTERVAL: Duration = Duration::from_secs(2);

/// Makes the hellos of this node say whether it serves. Runs as long as the API is served.
pub(in crate::api) async fn state_service(node: &Node) -> Infallible {
    let mut changes = node.follow(Topic::Status);
    loop {
        node.state_whether_serving(serves(node, &node.status()));
        tokio::select! {
            () = changes.changed() => {}
            () = sleep_at_most(INTERVAL) => {}
        }
    }
}

pub(super) fn notes(node: &Node, status: &NodeStatus) -> Vec<HealthNote> {
    let encounters = node.encounters();
    if let Some(member) = &encounters.replaced_by {
        return vec![HealthCode::ClusterReplaced.note(format!(
            "`quorumd recover` on {member} has replaced this cluster while it had no leader, so \
             this voter has stopped. Save its keys, empty its data directory, and add it to the \
             new cluster. To keep this cluster instead, stop the new one, and delete the file \
             `{REPLACED_FILE}` in the data directories; see \"Old voters have returned\" in \
             docs/operations/recovery.md"
        ))];
    }

    let mut notes = Vec::new();
    if !serves(node, status) {
        return notes;
    }
    if let Some(name) = encounters.rivals.serving(Clock.instant()) {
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
