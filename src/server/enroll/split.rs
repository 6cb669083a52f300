//! Blocks a new cluster of one node that replaces another cluster's member, as after `quorumd init`
//! on a reinstalled host. Both clusters would run every service.
//!
//! The dialers' certificates cannot be verified, so any host could pretend to be one. Only a node
//! that is minutes old and has always been alone is therefore blocked. All others just report them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumd_base::{DRAINED_KEY, Index, Revision, log};
use quorumd_client::messages::Drained;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;

use super::store::{Change, find, now_ms};
use crate::node::{Node, NodeStatus};

/// How long after its first start a node can be blocked.
const YOUNG_FOR: Duration = Duration::from_secs(10 * 60);
/// Members dial again after at most a second. A new cluster has no history of jobs, so all of them
/// would run at once if it granted locks before that.
const DIALED_WITHIN: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Drains this node if it is dialed while it is young and alone. Returns when it no longer is.
/// Drops `undecided` when the other cluster would have dialed.
pub(super) async fn watch(
    node: Node,
    mut undecided: Option<watch::Sender<()>>,
    was_split: Arc<AtomicBool>,
) {
    loop {
        let status = node.status();
        let was_alone =
            status.replica.members.len() <= 1 && status.replica.membership_index <= Index(1);
        if !was_alone || age(&status) > YOUNG_FOR {
            return;
        }

        if let Some(note) = dialed_note(&status) {
            was_split.store(true, Ordering::SeqCst);
            let name = &status.name;
            let split = format!(
                "{note}. So it serves no keys, locks, services or jobs. To make it that \
                 member again, remove its configuration and data, and join with a token from \
                 `quorumctl token create --replace {name}`. If the other cluster is gone for good, \
                 restore a backup or run `quorumctl undrain {name}`"
            );
            let drained = json!({"hosts": {name: now_ms(&node)}, "split": split});
            // The key stays after `undrain`, so that a node is blocked only once.
            let change =
                Change::default().only_if(DRAINED_KEY, Revision(0)).put(DRAINED_KEY, &drained);
            match change.submit_to(&node).await {
                Ok(true) => return log::error!("{split}"),
                Ok(false) => return,
                Err(error) => log::debug!(%error, "cannot block this node; retrying"),
            }
        } else {
            undecided.take_if(|_| status.uptime.as_duration() > DIALED_WITHIN);
        }

        sleep(POLL_INTERVAL).await;
    }
}

/// Returns why this node serves no keys and grants no locks, if it is blocked.
pub(crate) fn split_block(node: &Node) -> Option<String> {
    find::<Drained>(node, DRAINED_KEY)?.record.split
}

/// Says that a member of another cluster dials this node, if one does.
pub(super) fn dialed_note(status: &NodeStatus) -> Option<String> {
    let from = status.foreign_dialer?;
    let name = &status.name;
    Some(format!(
        "{from} has another CA, and dials this node as the member {name} of its own cluster"
    ))
}

/// Returns the time since the first start. Not every file system knows when a file was created.
fn age(status: &NodeStatus) -> Duration {
    let created = Path::new(&status.storage.data_dir).join("state.redb").metadata();
    let age = created.and_then(|it| it.created()).ok().and_then(|at| at.elapsed().ok());
    age.unwrap_or_default().max(status.uptime.as_duration())
}
