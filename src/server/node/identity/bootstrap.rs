//! Finds the cluster of a blank node: queries the listed members until one of them provides the
//! cluster's identity.
//!
//! `replica::Bootstrap` decides what the responses mean.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorumd_base::Rng;
use quorumd_engine::replica::{Bootstrap, BootstrapStep, Seed};
use quorumd_engine::wire::{Claim, Genesis, Hello, HelloAnswer, HelloRefusal, LinkClass};
use quorumd_support::os::Backoff;
use tokio::task::JoinSet;

use super::empty_voter::Obstacle;
use super::peer_auth::NodePeerAuth;
use super::starting::{StartPhase, Starting};
use crate::node::process::clock::Clock;
use crate::node::process::error::StartError;
use crate::peer::{PeerAuth, PeerError, introduce};
use crate::pki::LiveTls;

/// The pauses between two rounds. They grow while nothing changes.
pub(super) const PAUSES: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// How long the first round waits for further responses once a running cluster has responded.
const FIRST_PATIENCE: Duration = Duration::from_millis(250);

/// What a host knows about earlier clusters without its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// It is one of `voters`, and keeps nothing outside of its data directory (`empty_voter.rs`).
    Declared,
    /// Like `Declared`, but with `bootstrap: never`, only an operator can request a cluster.
    DeclaredOnce,
    /// Like `Declared`, but `bootstrap: restore` says that a new cluster must wait for a backup.
    DeclaredForRestore,
    /// It has been a member, and bootstraps another cluster only at the request of an operator.
    Member {
        /// The members that it knew last.
        members: BTreeMap<String, Seed>,
    },
    /// `quorumd init` or `quorumd dev` has made it for a new cluster, which it bootstraps.
    New,
    /// It has no record. It may have been rebuilt, so only an operator can request a cluster.
    Unknown,
}

impl Past {
    /// Returns true if the node has a list of `voters`.
    pub(crate) fn has_voter_list(&self) -> bool {
        matches!(self, Self::Declared | Self::DeclaredOnce | Self::DeclaredForRestore)
    }
}

/// A blank node that looks for its cluster.
pub(crate) struct BlankNode<'a> {
    pub(crate) cluster_name: String,
    pub(crate) name: String,
    pub(crate) seeds: BTreeMap<String, Seed>,
    pub(crate) tls: &'a LiveTls,
    pub(crate) peer_auth: &'a Arc<NodePeerAuth>,
    pub(crate) starting: &'a Starting,
}

/// The result of one round of questions.
#[derive(Debug, Default)]
struct Round {
    /// Set if a running cluster does not have this node as a member: whether it has another member
    /// with this node's name, and the name of the member that responded.
    unlisted: Option<(bool, String)>,
    /// Set if another blank node rejected this one: its name and the reason.
    refused: Option<(String, HelloRefusal)>,
    /// True if some members had not responded yet.
    was_cut_short: bool,
}

/// Returns the cluster's identity once it is known. Retries for ever while members are missing, or
/// while the cluster does not know this node. Publishes what it waits for, because an operator may
/// start or add hosts at any time.
pub(crate) async fn run(newcomer: &BlankNode<'_>, rng: Rng) -> Result<Genesis, StartError> {
    let seeds = newcomer.seeds.clone();
    let own = newcomer.peer_auth.claim();
    let wall = Clock.now().wall;
    let mut bootstrap = Bootstrap::new(newcomer.name.clone(), &own, seeds, wall, rng);

    if matches!(newcomer.starting.past, Past::Member { .. } | Past::Unknown) {
        bootstrap.forbid_founding();
    }

    let mut pauses = PAUSES;
    let mut patience = FIRST_PATIENCE;
    loop {
        for (name, claim) in newcomer.peer_auth.hellos() {
            bootstrap.seen(&name, &claim);
        }
        // Decided after all hellos, because any of them may come from a running cluster.
        if let BootstrapStep::Adopt(genesis) = bootstrap.begin() {
            return Ok(genesis);
        }

        let mut round = Round::default();
        let introductions = newcomer.greet(&bootstrap.waiting_for(), &own);
        if let Some(genesis) = collect(introductions, &mut bootstrap, &mut round, patience).await {
            return Ok(genesis);
        }
        // The only member that knows this node may be the slowest one.
        if round.was_cut_short {
            patience *= 2;
        }
        newcomer.starting.waits(newcomer.phase_after(round, &bootstrap)?);

        tokio::select! {
            () = tokio::time::sleep(pauses.pause()) => {}
            () = newcomer.peer_auth.hellos_changed.notified() => pauses = PAUSES,
        }
    }
}

/// Collects the responses of one round. Returns the identity of the cluster as soon as it is known.
///
/// Once a member has responded, its cluster may add this node at any time. So the round then waits
/// only `patience` for each of the others.
async fn collect(
    mut introductions: JoinSet<(String, Result<HelloAnswer, PeerError>)>,
    bootstrap: &mut Bootstrap,
    round: &mut Round,
    patience: Duration,
) -> Option<Genesis> {
    // Members are not ready for this node while they commit its addition.
    let mut may_be_added = false;
    loop {
        // A refusal ends the process unless a member responds, so all responses count then.
        let is_in_hurry = round.unlisted.is_some() || (may_be_added && round.refused.is_none());
        let introduced = tokio::select! {
            introduced = introductions.join_next() => introduced?,
            () = tokio::time::sleep(patience), if is_in_hurry => {
                round.was_cut_short = true;
                return None;
            }
        };
        let Ok((name, Ok(response))) = introduced else { continue };
        may_be_added |= matches!(response, HelloAnswer::Refused(HelloRefusal::NotReady));
        match bootstrap.answered(&name, &response) {
            BootstrapStep::Adopt(genesis) => return Some(genesis),
            BootstrapStep::Refused { by, refusal } => round.refused = Some((by, refusal)),
            BootstrapStep::Unlisted { by, replaces } => {
                // A member that lags may not know the member of this name yet.
                round.unlisted = round.unlisted.take().max(Some((replaces, by)));
            }
            BootstrapStep::Wait => {}
        }
    }
}

impl BlankNode<'_> {
    /// Queries the voters and the `wanted` nodes at the same time, so that hosts that are gone do
    /// not delay the others.
    pub(super) fn greet(
        &self,
        wanted: &[String],
        own: &Claim,
    ) -> JoinSet<(String, Result<HelloAnswer, PeerError>)> {
        let mut introductions = JoinSet::new();
        for (name, address) in self.contacts(wanted) {
            let tls = self.tls.current();
            let hello = self.hello(&name, own);
            introductions.spawn(async move { (name, introduce(&tls, &address, &hello).await) });
        }
        introductions
    }

    /// Returns the members that this host knew before it lost its data.
    fn remembered(&self) -> impl Iterator<Item = (&String, &Seed)> {
        match &self.starting.past {
            Past::Member { members } => members.iter(),
            _ => Default::default(),
        }
    }

    /// Returns the names and addresses of the `wanted` nodes, and of the voters that this host knew
    /// last. A name can have two addresses, because either source may be the outdated one.
    fn contacts(&self, wanted: &[String]) -> BTreeSet<(String, String)> {
        let all = self.seeds.iter().chain(self.remembered());
        all.filter(|(name, seed)| **name != self.name && (seed.voter || wanted.contains(name)))
            .map(|(name, seed)| (name.clone(), seed.address.clone()))
            .collect()
    }

    /// Returns what the node waits for after a round that brought no identity.
    fn phase_after(&self, round: Round, bootstrap: &Bootstrap) -> Result<StartPhase, StartError> {
        if let Some((replaces, by)) = round.unlisted {
            return Ok(self.to_be_added(by, replaces));
        }
        let name = self.name.clone();
        if let Some(by) = bootstrap.dialed_by()
            && !self.contacts(&bootstrap.waiting_for()).iter().any(|(other, _)| other == by)
        {
            return Ok(StartPhase::AddressMissing { by: by.clone() });
        }
        let is_too_old = matches!(round.refused, Some((_, HelloRefusal::Format)));
        match (&self.starting.past, round.refused) {
            // Other blank nodes refuse such hosts, and so may a stranger at an old address.
            (Past::Member { .. }, _) if !is_too_old => Ok(StartPhase::DataLost { name }),
            (Past::Unknown, _) if !is_too_old => Ok(match self.seeds[&name].voter {
                true => StartPhase::EmptyVoter(Obstacle::Forbidden),
                false => StartPhase::FirstBoot { waiting_for: bootstrap.missing() },
            }),
            // Without a running cluster, blank nodes that reject each other can never form one.
            (_, Some((by, refusal))) => Err(StartError::Refused { by, refusal }),
            (_, None) => Ok(StartPhase::FirstBoot { waiting_for: bootstrap.missing() }),
        }
    }

    fn to_be_added(&self, by: String, replaces: bool) -> StartPhase {
        let name = &self.name;
        let command = if replaces && matches!(self.starting.past, Past::Member { .. }) {
            format!("quorumctl members replace {name}")
        } else if replaces {
            // Another host had this name, perhaps at another address.
            format!("quorumctl members replace {name} {}", self.seeds[name].address)
        } else {
            let has_voted = self.remembered().any(|(other, seed)| other == name && seed.voter);
            let role = if has_voted { " --voter" } else { "" };
            format!("quorumctl members add {name}={}{role}", self.seeds[name].address)
        };
        StartPhase::WaitingToBeAdded { by, replaces, command }
    }

    fn hello(&self, to_name: &str, own: &Claim) -> Hello {
        Hello {
            class: LinkClass::Bootstrap,
            cluster_name: self.cluster_name.clone(),
            name: self.name.clone(),
            to_name: to_name.to_owned(),
            to_node: None,
            claim: own.clone(),
            overlap: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, NodeId, WallMillis};
    use quorumd_engine::wire::{ClaimedState, FORMAT};

    use super::*;

    #[tokio::test]
    async fn no_round_waits_for_a_hung_voter_while_this_node_is_being_added() {
        for refusal in [HelloRefusal::Unknown, HelloRefusal::NotReady] {
            let blank = ClaimedState::Blank { members_digest: 0 };
            let own = Claim::new(NodeId(1), Boot::default(), FORMAT, blank);
            let seed = |name: &str| (name.into(), Seed { address: name.into(), voter: true });
            let seeds = ["new", "leader", "hung"].map(seed).into();
            let mut bootstrap =
                Bootstrap::new("new".into(), &own, seeds, WallMillis(0), Rng::new(1));

            let mut introductions = JoinSet::new();
            introductions
                .spawn(async move { ("leader".into(), Ok(HelloAnswer::Refused(refusal))) });
            introductions.spawn(std::future::pending());

            let mut round = Round::default();
            let collected = collect(introductions, &mut bootstrap, &mut round, Duration::ZERO);
            let ended = tokio::time::timeout(Duration::from_secs(30), collected).await;
            assert!(ended.is_ok() && round.was_cut_short, "{refusal:?}");
        }
    }
}
