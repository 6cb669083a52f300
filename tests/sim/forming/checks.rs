//! What `bootstrap/` and `split_brain/` promise about each creation, block and stop of a cluster.

use quorumd_base::ClusterId;
use quorumd_engine::bootstrap::{Beginning, StartMode};
use quorumd_engine::wire::Genesis;

use super::world::{Host, SECOND, World};
use crate::ensure;

/// A consent is outdated after this time: a pause between two hellos, and two timeouts.
const CONSENT_AGE_MAX: u64 = 5 * SECOND;
/// An empty node listens for this long.
const LISTEN: u64 = 4 * SECOND;
pub const YOUNG_FOR: u64 = 600 * SECOND;

impl World {
    /// Notes which blank nodes the members of a cluster can reach.
    pub fn observe_reach(&mut self) {
        for host in 0..self.hosts.len() {
            let Host { name, side, .. } = &self.hosts[host];
            let is_reached = self.cluster_of(host).is_none()
                && self.clusters.keys().any(|cluster| {
                    let members = self.active(*cluster, *side);
                    let finds = |member: &usize| self.hosts[*member].names[name] == host;
                    !members.is_empty() && members.iter().all(finds)
                });
            if let Some(daemon) = &mut self.hosts[host].daemon {
                daemon.reached_since =
                    daemon.reached_since.or(Some(self.now)).filter(|_| is_reached);
            }
        }
    }

    pub fn check_creation(&self, creator: usize, genesis: &Genesis) {
        let daemon = self.hosts[creator].daemon.as_ref().expect("it runs");

        let mut earlier = self.clusters.values();
        let is_only = !earlier.any(|earlier| genesis.membership.contains(earlier.creator));
        ensure!(is_only, "one_creator", "a founder has created another cluster");

        // A node that has just started must wait until the members could dial it.
        let is_unreached = daemon.reached_since.is_none_or(|since| {
            self.now - since < LISTEN && since > daemon.started + super::world::TICK
        });
        ensure!(is_unreached, "no_second_cluster", "a member reaches host {creator}");

        let is_current = self.hosts[creator].names.values().all(|host| {
            let volume = &self.hosts[*host].volume;
            genesis.membership.contains(volume.node) || self.now - volume.created <= CONSENT_AGE_MAX
        });
        ensure!(is_current, "consents_are_current", "a founder has long had another volume");

        let still_waits = |(host, at): (usize, u64)| {
            let request = self.hosts[host].daemon.as_ref().and_then(|daemon| daemon.request);
            request == Some((Beginning::Backup, at))
        };
        let overtakes = !genesis.awaits_restore && daemon.heard_restore.is_some_and(still_waits);
        ensure!(!overtakes, "restore_wins", "an empty cluster has overtaken a restore");

        let has_mode = |mode: StartMode| self.hosts.iter().any(|host| host.mode == mode);
        let wanted = match daemon.request {
            Some((beginning, _)) => Some(beginning),
            None if has_mode(StartMode::Never) => None,
            None if has_mode(StartMode::Restore) => Some(Beginning::Backup),
            None => Some(Beginning::Empty),
        };
        let begins = Beginning::of(genesis);
        ensure!(wanted == Some(begins), "created_as_wanted", "{begins:?} instead of {wanted:?}");
    }

    pub fn check_block(&self, id: ClusterId) {
        let created = self.clusters[&id].created;
        let is_second = self.clusters.values().any(|other| other.created < created);
        let is_young = self.now - created <= YOUNG_FOR;
        ensure!(is_second && is_young, "block_is_due", "{id} is no young second cluster");
    }

    /// A cluster counts as replaced only if it had no leader from `recover` until the next start.
    pub fn check_stop(&self, host: usize) {
        let id = self.cluster_of(host).expect("it is a member");
        let mut recoveries = self.hosts.iter().filter_map(|host| host.volume.recovery);
        let is_replaced = recoveries.any(|recovery| {
            let Some(started) = recovery.started.filter(|_| recovery.from == id) else {
                return false;
            };
            let meanwhile = recovery.at.uptime_ms..=started.uptime_ms;
            !self.clusters[&id].led_at.iter().any(|time| meanwhile.contains(time))
        });
        ensure!(is_replaced, "stop_is_due", "host {host} has stopped, but {id} was not replaced");
    }

    pub fn check_exit_as_copy(&self, host: usize) {
        ensure!(self.hosts[host].is_copy, "original_stays", "host {host} has exited as a copy");
    }
}
