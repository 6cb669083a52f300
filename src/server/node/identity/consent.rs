//! Ensures that at most one of the empty nodes creates a cluster.
//!
//! A node that responds `Blank` to another node consents to that node's bootstrap. The creator of a
//! cluster needs the consent of all listed members, in one round of hellos. Two nodes cannot both
//! succeed, because each needs the other's consent:
//!
//! - A node that has a cluster consents no more.
//! - A node that consents to an operator's request on another node gives up its own round.
//! - While a node has a request, it consents only to requests that rank higher: a restore before an
//!   empty cluster, and then the smaller name. So one of several requests wins, and neither
//!   `quorumctl bootstrap` nor `bootstrap: auto` can overtake a restore.
//!
//! None of this is stored. A node that restarts has no round, and has a cluster only if it has made
//! that durable.

use quorumd_engine::replica::Beginning;

/// What asks for a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The configuration.
    Setting,
    /// An operator.
    Request,
}

/// The start of a round of hellos.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    cause: Cause,
    interruptions: u64,
}

/// The state of one node.
#[derive(Debug, Default)]
pub(crate) struct Consent {
    /// The hash of the listed members.
    pub(crate) members_digest: u64,
    has_cluster: bool,
    request: Option<Beginning>,
    /// Counts the events that end a round.
    interruptions: u64,
}

impl Consent {
    /// Returns the hash in the hello of a request. It differs from that of a first boot, so that
    /// 0.7.0, which knows no requests, does not count the sender towards an empty cluster.
    pub(super) fn request_digest(&self) -> u64 {
        !self.members_digest
    }

    pub(super) fn set_request(&mut self, request: Option<Beginning>) {
        self.request = request;
        self.interruptions += 1;
    }

    pub(super) fn has_restore(&self) -> bool {
        self.request == Some(Beginning::Backup)
    }

    /// Notes that this node has adopted the identity of a cluster.
    pub(crate) fn end(&mut self) {
        self.has_cluster = true;
    }

    /// Returns true if this node consents to a bootstrap that no operator has requested.
    pub(super) fn allows_setting(&self) -> bool {
        !self.has_cluster && self.request.is_none()
    }

    /// Returns true if the node `own` consents to the request on `other`.
    pub(super) fn give(&mut self, own: &str, other: &str, wanted: Beginning) -> bool {
        let ranks_higher = |request: Beginning| {
            if request == wanted { other < own } else { wanted == Beginning::Backup }
        };
        let consents = !self.has_cluster && self.request.is_none_or(ranks_higher);
        self.interruptions += u64::from(consents);
        consents
    }

    pub(super) fn begin(&self, cause: Cause) -> Round {
        Round { cause, interruptions: self.interruptions }
    }

    /// Ends a round in which all others have consented. Returns true if this node creates the
    /// cluster. `confirm` has the last word, and is called only if nothing else is in the way.
    pub(super) fn decide(&mut self, round: Round, confirm: impl FnOnce() -> bool) -> bool {
        let is_valid = !self.has_cluster
            && round.interruptions == self.interruptions
            && self.request.is_some() == (round.cause == Cause::Request);
        let creates = is_valid && confirm();
        self.has_cluster |= creates;
        creates
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::Rng;

    use super::{Beginning, Cause, Consent, Round};

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// A node, and its round with the nodes that it has yet to query.
    #[derive(Default)]
    struct Voter {
        consent: Consent,
        round: Option<(Round, Vec<usize>)>,
    }

    /// Lets one node take its next step. Only the first one bootstraps without a request.
    fn step(voters: &mut [Voter; 3], own: usize) {
        let Some((round, mut others)) = voters[own].round.take() else {
            let consent = &voters[own].consent;
            let cause = if consent.request.is_some() { Cause::Request } else { Cause::Setting };
            let others = Vec::from_iter((0..3).filter(|other| *other != own));
            let round = (consent.begin(cause), others);
            voters[own].round = (own == 0 || cause == Cause::Request).then_some(round);
            return;
        };
        let Some(other) = others.pop() else {
            voters[own].consent.decide(round, || true);
            return;
        };
        let consents = match round.cause {
            Cause::Setting => voters[other].consent.allows_setting(),
            Cause::Request => {
                let wanted = voters[own].consent.request.unwrap_or(Beginning::Empty);
                voters[other].consent.give(NAMES[other], NAMES[own], wanted)
            }
        };
        voters[own].round = consents.then_some((round, others));
    }

    #[test]
    fn exactly_one_node_creates_a_cluster_however_requests_come_and_go() {
        for seed in 0..20_000 {
            let mut rng = Rng::new(seed);
            let mut voters = <[Voter; 3]>::default();
            for _ in 0..40 {
                let own = rng.below(3) as usize;
                if rng.chance(1, 5) {
                    let requests = [None, Some(Beginning::Empty), Some(Beginning::Backup)];
                    voters[own].consent.set_request(requests[rng.below(3) as usize]);
                } else {
                    step(&mut voters, own);
                }
            }
            (0..60).for_each(|turn| step(&mut voters, turn % 3));

            let creators = voters.iter().filter(|it| it.consent.has_cluster).count();
            assert_eq!(creators, 1, "seed {seed}");
        }
    }
}
