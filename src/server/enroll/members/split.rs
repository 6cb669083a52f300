//! Blocks a new cluster that has taken the place of another one: gathers the facts for
//! `engine/split_brain/second.rs`, and records its verdict in the store. A restore ends the block.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use quorumd_base::{DRAINED_KEY, Index, Revision, Span, WallMillis, log};
use quorumd_client::messages::Drained;
use quorumd_engine::split_brain::second::{
    Declared, DeclaredVerdict, LoneNode, LoneVerdict, RESOLVED_WITHIN,
};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::enroll::state::store::{Change, Stored, drained, now_ms};
use crate::node::{Clock, Node, NodeStatus, sleep_at_most};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How soon a member notices that another one has blocked the cluster.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);

/// Blocks the cluster if it turns out to be a second one. Returns when it no longer can.
/// Drops `undecided` when a cluster with another CA would have dialed.
pub(crate) async fn watch(node: Node, undecided: Option<watch::Sender<()>>) {
    tokio::join!(watch_lone_node(&node, undecided), watch_declared(&node));
}

async fn watch_lone_node(node: &Node, mut undecided: Option<watch::Sender<()>>) {
    let mut previous = LoneVerdict::AwaitDial;
    loop {
        let status = node.status();
        let replica = &status.replica;
        let facts = LoneNode {
            was_always_alone: replica.members.len() <= 1 && replica.membership_index <= Index(1),
            age: age(&status),
            uptime: status.uptime.as_duration(),
            foreign_dialer: status.foreign_dialer,
            has_foreign_ip: status.has_foreign_ip,
        };

        let verdict = facts.verdict();
        match verdict {
            LoneVerdict::AwaitLookup if verdict != previous && undecided.is_some() => log::warn!(
                "another cluster had a member at this IP address; requests wait for up to \
                 {RESOLVED_WITHIN:?}, in case that cluster dials this node by name"
            ),
            LoneVerdict::AwaitDial | LoneVerdict::AwaitLookup => {}
            LoneVerdict::Serve => drop(undecided.take()),
            LoneVerdict::Block { dialer } => {
                // The key stays after `undrain` or a restore, so that a node is blocked only once.
                let seen = drained(node);
                let was_blocked = seen.revision != Revision(0);
                if was_blocked || block(node, seen, lone_node_reason(dialer, &status.name)).await {
                    return;
                }
            }
            LoneVerdict::Established => return,
        }

        previous = verdict;
        sleep(POLL_INTERVAL).await;
    }
}

async fn watch_declared(node: &Node) {
    let Some(first_epoch) = node.first_epoch() else { return };
    let mut was_blocked = false;
    loop {
        // Read the record first, and then the epoch, uncached. If the epoch predates a restore, so
        // does `seen`, and `end_split_block` makes the block fail.
        let seen = drained(node);
        // Any member may have blocked the cluster, and this one may learn of that much later.
        was_blocked |= seen.record.split.is_some();
        let status = node.current_status();
        let facts = Declared {
            first_epoch,
            epoch: status.epoch,
            age: age(&status),
            is_ready: status.replica.ready,
            voters: status.replica.membership.voter_names(),
            overlap: node.encounters().overlap.get(Clock.instant()).cloned(),
        };

        match facts.verdict(WallMillis(now_ms(node))) {
            DeclaredVerdict::Block if !was_blocked => {
                was_blocked = block(node, seen, declared_reason(&status.name)).await;
            }
            DeclaredVerdict::Block | DeclaredVerdict::Serve => {}
            DeclaredVerdict::Established => return,
        }

        tokio::select! {
            () = node.until_overlap() => {}
            () = sleep_at_most(FOLLOW_INTERVAL) => {}
        }
    }
}

fn lone_node_reason(dialer: IpAddr, name: &str) -> String {
    format!(
        "{}. So this node serves no keys, locks, services or jobs. To make it that member again, \
         remove its configuration and data, and join with a token from `quorumctl token create \
         --replace {name}` in that cluster. If that cluster is gone for good, restore a backup, or \
         run on this host: quorumctl undrain {name}",
        describe_dialer(dialer, name),
    )
}

fn declared_reason(name: &str) -> String {
    format!(
        "this cluster has just bootstrapped itself at the addresses of an older one with the same \
         secret. So it serves no keys, locks, services or jobs. Stop its daemons, and mount the \
         old volumes or move the new data away. If the older cluster should go, stop it, and \
         restore a backup, or run on this host: quorumctl undrain {name}"
    )
}

/// Records why the cluster is blocked. Returns false if that has failed, as when the record has
/// been written since it was `seen`.
async fn block(node: &Node, seen: Stored<Drained>, reason: String) -> bool {
    let Stored { record: mut drained, revision } = seen;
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

/// Ends the block after a restore, which shows that this cluster is meant to replace the other one.
///
/// In a declared cluster, this writes the record even if there is no block. A member that has not
/// applied the restore may be about to block, and the new revision makes its write fail.
///
/// A host that `stays_drained` is drained for another reason than the block.
pub(crate) async fn end_split_block(
    node: &Node,
    stays_drained: impl Fn(&str) -> bool,
    timeout: Span,
) {
    loop {
        let Stored { mut record, revision } = drained(node);
        if record.split.is_none() && node.first_epoch().is_none() {
            return;
        }
        remove_split_block(&mut record, &stays_drained);

        let change = Change::default().only_if(DRAINED_KEY, revision).put(DRAINED_KEY, &record);
        match change.submit_within(node, timeout).await {
            Ok(false) if drained(node).revision != revision => {}
            Ok(_) => return,
            // The status of a blocked cluster still names the command that ends the block.
            Err(error) => return log::warn!(%error, "the restored cluster may be blocked"),
        }
    }
}

/// Takes the block out of a record, with a drain that belongs to it unless that `stays`.
pub(crate) fn remove_split_block(record: &mut Drained, stays: impl Fn(&str) -> bool) {
    let blocked = record.clone();
    record.hosts.retain(|host, _| stays(host) || !blocked.is_drained_by_block(host));
    record.split = None;
}

/// Says that a member of another cluster dials this node, if one does.
pub(crate) fn dialed_note(status: &NodeStatus) -> Option<String> {
    Some(describe_dialer(status.foreign_dialer?, &status.name))
}

fn describe_dialer(from: IpAddr, name: &str) -> String {
    format!("{from} has another CA, and dials this node as the member {name} of its own cluster")
}

/// Returns the time since the first start. Not every file system knows when a file was created.
fn age(status: &NodeStatus) -> Duration {
    let file = Path::new(&status.storage.data_dir).join("state.redb");
    let created = block_in_place(|| file.metadata());
    let age = created.and_then(|it| it.created()).ok().and_then(|at| at.elapsed().ok());
    age.unwrap_or_default().max(status.uptime.as_duration())
}

#[cfg(test)]
mod tests {
    use super::{Drained, declared_reason, lone_node_reason, remove_split_block};

    #[test]
    fn only_a_block_of_an_earlier_version_takes_a_drain_with_it() {
        for (reason, remaining) in [
            (declared_reason("q1"), 2),
            (lone_node_reason([10, 0, 0, 2].into(), "q1"), 2),
            ("restore a backup or run `quorumctl undrain q1`".to_owned(), 1),
        ] {
            let hosts = [("q1".to_owned(), 1), ("q2".to_owned(), 1)].into();
            let mut record = Drained { hosts, split: Some(reason) };
            remove_split_block(&mut record, |_| false);
            assert_eq!((record.split, record.hosts.len()), (None, remaining));
        }
    }
}
