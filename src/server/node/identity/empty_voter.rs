//! Finds or bootstraps the cluster of an empty node that is one of `voters`.
//!
//! Such a node cannot know whether it is new or has lost its data, so only the present counts. It
//! calls itself blank while no member of a cluster dials it. By default, only an operator starts a
//! new cluster (`requested.rs`). If no voter has `bootstrap: never`, the first one does so when all
//! others have called themselves blank in one round. In a cluster that still runs, the leader takes
//! the node in (`enroll/members/replace_voters.rs`).

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use quorumd_base::Rng;
use quorumd_engine::replica::{Bootstrap, BootstrapStep};
use quorumd_engine::wire::{ClaimedState, Genesis, HelloAnswer, HelloRefusal};

use super::bootstrap::{BlankNode, PAUSES, Past};
use super::consent::Cause;
use super::starting::{NO_MAJORITY, StartPhase};
use crate::node::process::clock::Clock;
use crate::peer::{Links, PeerAuth, PeerError, PeerFault};

/// How long an empty node listens before it takes part in a new cluster. Members dial a lost peer
/// at least once a second, and give up an attempt after two.
const LISTEN: Duration = Duration::from_secs(4);
/// A member that has dialed this node does so again within this time, even if DNS is slow.
const DIALS_AGAIN_WITHIN: Duration = Duration::from_secs(10);

/// The response of each other voter in one round.
type Responses = BTreeMap<String, Result<HelloAnswer, PeerError>>;

/// The last sign that a cluster exists.
#[derive(Debug)]
pub(super) struct Signs {
    quiet_from: Instant,
    dialer: Option<Obstacle>,
    /// A member outside of the list, which no round asks whether it still has its data. It counts
    /// until this daemon restarts, because it falls silent while an operator recovers from it.
    survivor: Option<String>,
}

impl Signs {
    pub(super) fn new() -> Self {
        Self { quiet_from: Instant::now() + LISTEN, dialer: None, survivor: None }
    }

    pub(crate) fn dialed(&mut self, dialer: Obstacle) {
        self.quiet_from = Instant::now() + DIALS_AGAIN_WITHIN;
        self.dialer = Some(dialer);
    }

    /// Returns the sign that has been seen since that time, or that never ends.
    pub(super) fn obstacle_since(&self, since: Instant) -> Option<Obstacle> {
        let is_recent = self.quiet_from >= since + DIALS_AGAIN_WITHIN;
        self.survivor.clone().map(Obstacle::Member).or(self.dialer.clone().filter(|_| is_recent))
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.survivor.is_none() && Instant::now() >= self.quiet_from
    }
}

/// What an empty voter waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This member has the data of a cluster, and dials the node.
    Member(String),
    /// This host has another CA, and dials the node as its peer.
    Stranger(IpAddr),
    /// This voter has another CA.
    OtherSecret(String),
    /// The leader has yet to put the node in place of the member with this name.
    NotReplaced(String),
    /// The cluster has no member of this name. Contains `NAME=ADDRESS`.
    NotMember(String),
    /// No member responds, and no operator has requested a new cluster.
    Forbidden,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(name) => write!(
                f,
                "no new cluster is bootstrapped, because {name} has the data of one: start its \
                 voters with their volumes mounted, and list them in `voters`; {NO_MAJORITY}; to \
                 begin without data, stop all members that have any, and then restart the empty \
                 voters"
            ),
            Self::Stranger(ip) => write!(
                f,
                "no new cluster is bootstrapped, because {ip} has another secret and dials this \
                 node as its peer: use the secret of that cluster, or stop the daemon there"
            ),
            Self::OtherSecret(name) => write!(
                f,
                "wrong secret: {name} has another one than this node; give all voters the same \
                 file and restart this daemon (after `quorumctl ca rotate`, `quorumd secret \
                 --current -` prints it on the host of that command)"
            ),
            Self::NotReplaced(name) => write!(
                f,
                "this node is empty, and waits for the leader to replace the old {name} with it. \
                 Check that the old {name} is stopped, that the leader can reach this node, and \
                 that a majority of the voters are running with their data. If volumes are not \
                 mounted, mount them and restart the daemons; {NO_MAJORITY}. If {name} was \
                 demoted, run `quorumctl members replace {name}` on a voter"
            ),
            Self::Forbidden => write!(
                f,
                "this node is empty, and no member of a cluster responds: if the cluster has \
                 data, mount the volumes and restart the daemons, or start the other voters; if \
                 all data is lost, run `quorumctl backup restore FILE` on one voter; to begin a \
                 new, empty cluster, run `quorumctl bootstrap` on one voter"
            ),
            Self::NotMember(voter) => write!(
                f,
                "waiting to be added: the cluster exists, and has no member of this name; run on a \
                 voter: quorumctl members add {voter} --voter"
            ),
        }
    }
}

/// Returns the cluster's identity once it is known, and publishes meanwhile what is missing.
pub(crate) async fn run(node: &BlankNode<'_>, links: &Links, mut rng: Rng) -> Genesis {
    let mut pauses = PAUSES;
    loop {
        let own = node.peer_auth.claim();
        let mut bootstrap = Bootstrap::new(
            node.name.clone(),
            &own,
            node.seeds.clone(),
            Clock.now().wall,
            rng.fork(),
        );
        bootstrap.date_revisions();

        let mut responses = Responses::new();
        let round = node.peer_auth.consent().begin(Cause::Setting);
        let mut introductions = node.greet(&[], &own);
        while let Some(Ok((name, response))) = introductions.join_next().await {
            if let Ok(answer @ HelloAnswer::Genesis(_)) = &response
                && let BootstrapStep::Adopt(genesis) = bootstrap.answered(&name, answer)
            {
                return genesis;
            }
            responses.insert(name, response);
        }

        // Decided after the round, because a member may have dialed during it.
        update_signs(node, links);
        let step = found(&mut bootstrap, &responses);
        if node.starting.past != Past::DeclaredOnce
            && node.peer_auth.signs().is_quiet()
            && let BootstrapStep::Adopt(genesis) = step
            && node.peer_auth.consent().decide(round, || true)
        {
            return genesis;
        }
        node.starting.waits(phase(node, &responses));

        tokio::select! {
            () = tokio::time::sleep(pauses.pause()) => {}
            () = node.peer_auth.hellos_changed.notified() => pauses = PAUSES,
        }
    }
}

/// Adds the signs of a cluster that no single hello shows.
pub(super) fn update_signs(node: &BlankNode<'_>, links: &Links) {
    node.peer_auth.signs().survivor = survivor(node);
    if let Some(ip) = links.foreign_dialer_within(LISTEN) {
        node.peer_auth.signs().dialed(Obstacle::Stranger(ip));
    }
}

/// Returns a member that has dialed this node, and is not in its list.
fn survivor(node: &BlankNode<'_>) -> Option<String> {
    let mut hellos = node.peer_auth.hellos().into_iter();
    let found = hellos.find(|(name, claim)| {
        matches!(claim.state, ClaimedState::Member { .. }) && !node.seeds.contains_key(name)
    });
    found.map(|(name, _)| name)
}

/// Proposes a new cluster if this node is the first voter, and all others are blank.
fn found(bootstrap: &mut Bootstrap, responses: &Responses) -> BootstrapStep {
    for (name, response) in responses {
        if let Ok(HelloAnswer::Blank { claim }) = response {
            bootstrap.seen(name, claim);
        }
    }
    bootstrap.begin()
}

/// Returns what the node waits for, the most telling reason first.
fn phase(node: &BlankNode<'_>, responses: &Responses) -> StartPhase {
    let own = &node.name;
    let sender_of = |wanted| responses.iter().find(|(_, it)| **it == wanted).map(|(name, _)| name);
    let is_refused = |refusal| sender_of(Ok(HelloAnswer::Refused(refusal))).is_some();

    let signs = node.peer_auth.signs();
    let obstacle = if is_refused(HelloRefusal::Incarnation) {
        Some(Obstacle::NotReplaced(own.clone()))
    } else if is_refused(HelloRefusal::Unknown) {
        Some(Obstacle::NotMember(format!("{own}={}", node.seeds[own].address)))
    } else if let Some(name) = sender_of(Err(PeerFault::CertificateIssuer.into())) {
        Some(Obstacle::OtherSecret(name.clone()))
    } else {
        let dialer = signs.survivor.clone().map(Obstacle::Member).or(signs.dialer.clone());
        let forbidden = (node.starting.past == Past::DeclaredOnce).then_some(Obstacle::Forbidden);
        let obstacle = dialer.filter(|_| !signs.is_quiet()).or(forbidden);
        obstacle.filter(|_| !is_refused(HelloRefusal::Format))
    };
    if let Some(obstacle) = obstacle {
        return StartPhase::EmptyVoter(obstacle);
    }

    let missing = responses.iter().filter_map(|(name, response)| match response {
        Ok(HelloAnswer::Refused(HelloRefusal::NotReady)) => Some(format!("{name} (starting)")),
        Ok(HelloAnswer::Refused(HelloRefusal::ListedMembersDiffer)) => {
            Some(format!("{name} (its list of voters differs from this node's)"))
        }
        Ok(HelloAnswer::Refused(refusal)) => Some(format!("{name} ({refusal})")),
        Ok(_) => None,
        Err(error) => Some(format!("{name} ({error})")),
    });
    match Vec::from_iter(missing) {
        waiting_for if waiting_for.is_empty() => StartPhase::Listening,
        waiting_for => StartPhase::FirstBoot { waiting_for },
    }
}
