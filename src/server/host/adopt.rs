//! Keeps leases alive over a restart of the daemon, if they are bound to processes that still run.
//!
//! After a restart nobody renews such a lease until it is *adopted* here: it then ends with the
//! host lease of the new boot. So a lease that is found too late, or not at all, expires by itself.
//! `state/lease.rs` and `replica/` explain why this is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use quorumd_base::{LeaseId, Span, limits, log};
use quorumd_engine::state::Bind;

use super::fd_store::STORED_PROCESS_PREFIX;
use super::{Bindings, Found, Process, ProcessIdentity, lost_leases};
use crate::node::{Consistency, Node};

/// Time limit of one attempt to get the complete state.
const STATE_TIMEOUT: Span = Span::from_secs(10);
/// Time between two attempts.
const STATE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The leases of earlier boots, by what happened to their processes.
#[derive(Debug, Default)]
struct CheckedLeases {
    alive: Vec<(LeaseId, Arc<Process>)>,
    ended: Vec<LeaseId>,
    unknown: usize,
    /// The leases of another boot of the kernel. They expire, because a reboot cannot be told from
    /// the boot of a clone, whose original still relies on them.
    of_other_kernel: usize,
    /// Those of the unknown leases whose processes can be recognized, with the inode of the pidfd.
    recognizable: Vec<(LeaseId, u64)>,
}

impl Bindings {
    /// Finds the leases that earlier boots bound to processes. Ends the lease if the process has
    /// ended, and adopts it if the process still runs. If neither can be determined, the lease
    /// expires unless its process [calls](Self::recognize). A lease that was lost expires.
    ///
    /// `stored` contains the pidfds that systemd kept, with their names. Returns once the complete
    /// state was read, which needs a leader. The leases are ended and adopted in the background.
    pub async fn adopt(&self, stored: Vec<(String, OwnedFd)>) {
        let node = self.node();
        let lost = lost_leases::read(node).await;
        tokio::spawn(lost_leases::record(node.clone(), lost.clone()));

        // Any lease that an earlier boot reported to a caller was committed before this barrier.
        while node.barrier(Consistency::Linearizable, STATE_TIMEOUT).await.is_err() {
            if node.is_draining() {
                return;
            }
            tokio::time::sleep(STATE_RETRY_INTERVAL).await;
        }

        // The announcement of this stop has not covered these leases. The next daemon adopts them.
        if node.is_draining() {
            return;
        }

        let mut kept: BTreeMap<ProcessIdentity, OwnedFd> = BTreeMap::new();
        for (name, descriptor) in stored {
            let identity = name.strip_prefix(STORED_PROCESS_PREFIX).map(str::parse);
            match identity {
                Some(Ok(identity)) => drop(kept.insert(identity, descriptor)),
                _ => self.store().drop_name(&name),
            }
        }

        let names: BTreeSet<ProcessIdentity> = kept.keys().cloned().collect();
        let mut checked_leases = check_leases(former_leases(node), kept);
        checked_leases.alive.retain(|(lease, _)| !lost.contains(lease));

        let still_running: BTreeSet<&ProcessIdentity> =
            checked_leases.alive.iter().map(|(_, process)| process.identity()).collect();
        for identity in names.iter().filter(|name| !still_running.contains(name)) {
            self.store().drop_process(identity);
        }

        for (lease, inode) in checked_leases.recognizable.iter().filter(|it| !lost.contains(&it.0))
        {
            self.unrecognized().entry(*inode).or_default().push(*lease);
        }

        self.end_and_adopt(&checked_leases);
    }

    /// Adopts the leases of a caller that [`adopt`](Self::adopt) could not find. A daemon in a pid
    /// namespace of its own cannot open the processes of the host, but gets a pidfd for each
    /// caller.
    pub fn recognize(&self, process: &Arc<Process>) {
        let inode = process.identity().inode();
        let Some(mut leases) = inode.and_then(|inode| self.unrecognized().remove(&inode)) else {
            return;
        };
        leases.retain(|lease| self.node().view().machine.lease(*lease).is_some());
        let alive = leases.into_iter().map(|lease| (lease, process.clone())).collect();
        self.end_and_adopt(&CheckedLeases { alive, ..CheckedLeases::default() });
    }

    fn end_and_adopt(&self, checked_leases: &CheckedLeases) {
        let node = self.node();
        for ended in checked_leases.ended.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            node.end_leases(ended.to_vec());
        }

        let mut alive = Vec::with_capacity(checked_leases.alive.len());
        for (lease, process) in &checked_leases.alive {
            // Watch the process first: if it exits from now on, its lease ends, adopted or not.
            match self.bind(*lease, process) {
                Ok(()) => alive.push(*lease),
                Err(error) => log::error!(%error, %lease, "cannot adopt a lease"),
            }
        }
        for alive in alive.chunks(limits::BOUND_LEASES_BATCH_MAX) {
            node.adopt_leases(alive.to_vec());
        }

        if !alive.is_empty() || !checked_leases.ended.is_empty() || checked_leases.unknown > 0 {
            log::info!(
                alive = alive.len(),
                ended = checked_leases.ended.len(),
                unknown = checked_leases.unknown,
                "checked the leases that were bound to processes before this start"
            );
        }
        if checked_leases.of_other_kernel > 0 {
            log::info!(
                leases = checked_leases.of_other_kernel,
                "leases that were bound to processes before this host booted are left to expire"
            );
        }
        if checked_leases.unknown > 0 {
            log::warn!(
                leases = checked_leases.unknown,
                recognizable = checked_leases.recognizable.len(),
                "cannot find the processes of some leases after the restart. These leases will \
                 expire, unless the daemon recognizes the process by its next request. If this \
                 daemon runs in a container, start it with --pid=host"
            );
        }
    }
}

/// Returns the leases that earlier boots of this node bound to processes, each with the identity of
/// its process.
fn former_leases(node: &Node) -> Vec<(LeaseId, String)> {
    let status = node.status();
    let own = status.replica.node;
    let boot = status.replica.boot;
    let view = node.view();
    let former = view.machine.leases().filter(|it| it.node == own && it.boot < boot);
    let bound = former.filter(|lease| lease.bind == Bind::Process);
    bound.filter_map(|lease| Some((lease.id, lease.process.clone()?))).collect()
}

fn check_leases(
    leases: Vec<(LeaseId, String)>,
    mut kept: BTreeMap<ProcessIdentity, OwnedFd>,
) -> CheckedLeases {
    enum Known {
        Alive(Arc<Process>),
        Ended,
        OtherKernel,
        Unknown(Option<u64>),
    }

    let mut known: BTreeMap<String, Known> = BTreeMap::new();
    let mut checked_leases = CheckedLeases::default();
    for (lease, text) in leases {
        let found = known.entry(text).or_insert_with_key(|text| {
            // Another version of this program may have written a text that this one cannot parse.
            let Ok(identity) = text.parse::<ProcessIdentity>() else { return Known::Unknown(None) };
            let kept = kept.remove(&identity);
            match Process::find(&identity, kept) {
                Found::Alive(process) => Known::Alive(Arc::new(process)),
                Found::Ended => Known::Ended,
                Found::Unknown if identity.is_of_this_kernel() == Some(false) => Known::OtherKernel,
                Found::Unknown => Known::Unknown(identity.inode()),
            }
        });

        match found {
            Known::Alive(process) => checked_leases.alive.push((lease, process.clone())),
            Known::Ended => checked_leases.ended.push(lease),
            Known::OtherKernel => checked_leases.of_other_kernel += 1,
            Known::Unknown(inode) => {
                checked_leases.unknown += 1;
                checked_leases.recognizable.extend(inode.map(|inode| (lease, inode)));
            }
        }
    }
    checked_leases
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::process::Command;

    use quorumd_base::LeaseId;

    use super::check_leases;
    use crate::host::Process;

    #[test]
    fn each_lease_follows_its_process_and_unknown_texts_are_ignored() {
        let mut children: Vec<_> =
            (0..2).map(|_| Command::new("sleep").arg("600").spawn().unwrap()).collect();
        let identity = |pid| Process::open(pid).unwrap().identity().to_string();
        let (a, b) = (identity(children[0].id()), identity(children[1].id()));
        children[1].kill().unwrap();
        children[1].wait().unwrap();
        let leases = vec![
            (LeaseId(1), a.clone()),
            (LeaseId(2), b),
            (LeaseId(3), a),
            (LeaseId(4), "from-the-future".to_owned()),
        ];
        let checked_leases = check_leases(leases, BTreeMap::new());
        let alive: Vec<LeaseId> = checked_leases.alive.iter().map(|(lease, _)| *lease).collect();
        assert_eq!(alive, vec![LeaseId(1), LeaseId(3)]);
        assert_eq!(checked_leases.alive[0].1.pid(), children[0].id());
        assert_eq!(checked_leases.ended, vec![LeaseId(2)]);
        assert_eq!(checked_leases.unknown, 1);
        children[0].kill().unwrap();
        children[0].wait().unwrap();
    }
}
