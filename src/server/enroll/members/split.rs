//! Blocks a new cluster that has taken the place of another one. Both would run every service.
//!
//! Nobody else may stop a cluster by talking to it, so only one that is minutes old is blocked:
//!
//! - A node that has always been alone, if a cluster with another CA dials it as its member, as
//!   after `quorumd init` on a reinstalled host. Any host could pretend that.
//! - A cluster that has bootstrapped itself and was never recovered or restored, if most of its
//!   voters respond at the listed addresses of an older cluster with the same CA.
//!
//! All other clusters only report such dialers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumd_base::{DRAINED_KEY, Epoch, Index, Revision, log};
use quorumd_client::messages::Drained;
use quorumd_engine::state::EpochStart;
use quorumd_engine::wire::Overlap;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::enroll::state::store::{Change, Stored, find, now_ms};
use crate::node::{Node, NodeStatus, sleep_at_most};

/// How long after its first start a cluster can be blocked.
const YOUNG_FOR: Duration = Duration::from_secs(10 * 60);
/// Members dial again after at most a second. A new cluster has no history of jobs, so all of them
/// would run at once if it granted locks before that.
const DIALED_WITHIN: Duration = Duration::from_millis(1_500);
/// Replaces that time if another cluster looks for a member at this IP address. The address may
/// only be recycled, so the member's host name decides, which can take two slow lookups.
const RESOLVED_WITHIN: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How soon a member notices that another one has blocked the cluster.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);

/// Blocks the cluster if it turns out to be a second one. Returns when it no longer can.
/// Drops `undecided` when a cluster with another CA would have dialed.
pub(crate) async fn watch(
    node: Node,
    undecided: Option<watch::Sender<()>>,
    was_split: Arc<AtomicBool>,
) {
    tokio::join!(watch_lone_node(&node, undecided, &was_split), watch_declared(&node, &was_split));
}

async fn watch_lone_node(
    node: &Node,
    mut undecided: Option<watch::Sender<()>>,
    was_split: &AtomicBool,
) {
    let mut within = DIALED_WITHIN;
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
            let reason = format!(
                "{note}. So it serves no keys, locks, services or jobs. To make it that \
                 member again, remove its configuration and data, and join with a token from \
                 `quorumctl token create --replace {name}`. If the other cluster is gone for good, \
                 restore a backup or run `quorumctl undrain {name}`"
            );
            // The key stays after `undrain`, so that a node is blocked only once.
            if find::<Drained>(node, DRAINED_KEY).is_some() || block(node, reason).await {
                return;
            }
        } else {
            if status.has_foreign_ip && undecided.is_some() && within < RESOLVED_WITHIN {
                within = RESOLVED_WITHIN;
                log::warn!(
                    "another cluster had a member at this IP address; requests wait for up to \
                     {within:?}, in case that cluster dials this node by name"
                );
            }
            undecided.take_if(|_| status.uptime.as_duration() > within);
        }

        sleep(POLL_INTERVAL).await;
    }
}

async fn watch_declared(node: &Node, was_split: &AtomicBool) {
    let Some(first_epoch) = node.first_epoch() else { return };
    loop {
        // Any member may have blocked the cluster, and this one may learn of that much later.
        was_split.fetch_or(split_block(node).is_some(), Ordering::SeqCst);
        let status = node.status();
        if !is_young(node, &status, first_epoch) {
            if status.replica.ready {
                return;
            }
        } else if !was_split.load(Ordering::SeqCst)
            && node.encounters().overlap.get().is_some_and(|it| yields(&status, first_epoch, it))
        {
            let reason = format!(
                "this cluster has just bootstrapped itself at the addresses of an older one with \
                 the same secret. So it serves no keys, locks, services or jobs. Stop its daemons, \
                 and mount the old volumes or move the new data away. If the older cluster \
                 should go, stop it, and restore a backup or run `quorumctl undrain {}`",
                status.name
            );
            was_split.fetch_or(block(node, reason).await, Ordering::SeqCst);
        }

        tokio::select! {
            () = node.until_overlap() => {}
            () = sleep_at_most(FOLLOW_INTERVAL) => {}
        }
    }
}

/// Returns true if the cluster has bootstrapped itself lately, and is still in its first epoch.
fn is_young(node: &Node, status: &NodeStatus, first_epoch: Epoch) -> bool {
    // A voter that replaces another one is young itself, and its clock may be wrong.
    let age_ms = now_ms(node).saturating_sub(EpochStart::time_of(first_epoch).0);
    status.epoch == first_epoch && age(status).max(Duration::from_millis(age_ms)) <= YOUNG_FOR
}

/// Returns true if an older cluster has found most of this cluster's voters at its own addresses.
fn yields(status: &NodeStatus, first_epoch: Epoch, overlap: &Overlap) -> bool {
    overlap.first_epoch < first_epoch && overlap.covers(&status.replica.membership.voter_names())
}

/// Drains this node, and records why the cluster is blocked. Returns false if that has failed.
async fn block(node: &Node, reason: String) -> bool {
    let Stored { record: mut drained, revision } = find::<Drained>(node, DRAINED_KEY)
        .unwrap_or(Stored { record: Drained::default(), revision: Revision(0) });
    drained.hosts.insert(node.status().name.clone(), now_ms(node));
    drained.split = Some(reason.clone());

    let change = Change::default().only_if(DRAINED_KEY, revision).put(DRAINED_KEY, &drained);
    let written = change.submit_to(node).await;
    match &written {
        Ok(true) => log::error!("{reason}"),
        Ok(false) => {}
        Err(error) => log::debug!(%error, "cannot block this cluster; retrying"),
    }
    written == Ok(true)
}

/// Returns why this node serves no keys and grants no locks, if it is blocked.
pub(crate) fn split_block(node: &Node) -> Option<String> {
    find::<Drained>(node, DRAINED_KEY)?.record.split
}

/// Says that a member of another cluster dials this node, if one does.
pub(crate) fn dialed_note(status: &NodeStatus) -> Option<String> {
    let from = status.foreign_dialer?;
    let name = &status.name;
    Some(format!(
        "{from} has another CA, and dials this node as the member {name} of its own cluster"
    ))
}

/// Returns the time since the first start. Not every file system knows when a file was created.
fn age(status: &NodeStatus) -> Duration {
    let file = Path::new(&status.storage.data_dir).join("state.redb");
    let created = block_in_place(|| file.metadata());
    let age = created.and_then(|it| it.created()).ok().and_then(|at| at.elapsed().ok());
    age.unwrap_or_default().max(status.uptime.as_duration())
}
