//! Finds out whether a voter that has met copies of the volumes serves with them.
//!
//! Such a voter refuses the originals, and does not dial them. But it responds to a probe with its
//! profile. If it serves while it refuses the leader, it follows another leader.

use std::time::Duration;

use quorumd_engine::replica::Role;
use quorumd_engine::split_brain::rivals::Age;
use quorumd_engine::wire::{HelloAnswer, Profile};

use super::{Clock, Node, sleep_at_most};
use crate::peer::{Origin, identify};

const INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    /// Probes the voter that refuses this node, while this node leads. Never returns.
    pub(super) async fn observe_misled_voter(self) {
        loop {
            sleep_at_most(INTERVAL).await;
            let Some(name) = self.encounters().misled.get(Clock.instant()).cloned() else {
                continue;
            };
            if let Some(profile) = self.probe_unlinked(&name).await {
                let rivals = &mut self.shared.introducer.peer_auth.encounters().rivals;
                rivals.record(&name, &profile, Age::Established, Clock.instant());
            }
        }
    }

    /// Returns the profile of a member that cannot be following this node, although this node
    /// leads.
    async fn probe_unlinked(&self, name: &str) -> Option<Profile> {
        let status = self.status();
        let member = status.replica.members.iter().find(|member| member.name == name)?;
        let is_apart = || {
            let status = self.status();
            status.replica.role == Role::Leader && !status.has_link(member.node)
        };
        if !is_apart() {
            return None;
        }

        let introducer = &self.shared.introducer;
        let socket = introducer.hints.originals.connect(name, &member.address).await.ok()?;
        let mut hello = introducer.hello(name);
        hello.to_node = Some(member.node);
        match identify(&introducer.tls.current(), socket, Origin::Stated, &hello).await {
            Ok((HelloAnswer::Accepted { profile }, _)) if is_apart() => Some(profile),
            _ => None,
        }
    }
}
