//! Creates a cluster when an operator requests one: `quorumctl bootstrap`, or a restore on an empty
//! voter.
//!
//! The node that has the request creates the cluster itself, so that nothing can happen after the
//! request has ended (`request.rs`). It needs the consent of all listed members (`consent.rs`), and
//! no sign of an existing cluster. Meanwhile the node keeps looking for such a cluster as usual.

use std::collections::BTreeSet;
use std::time::Instant;

use quorumd_base::{Feature, Rng, log};
use quorumd_engine::replica::{Beginning, Bootstrap, BootstrapStep};
use quorumd_engine::wire::{Claim, ClaimedState, Genesis, HelloAnswer, HelloRefusal};

use super::bootstrap::{BlankNode, PAUSES, Past};
use super::consent::Cause;
use super::empty_voter::{Obstacle, update_signs};
use super::request::{BootstrapOutcome, BootstrapRefusal, Request};
use crate::node::process::clock::Clock;
use crate::peer::{Links, PeerAuth, PeerError};

/// The name of a node and its response. A name can have two addresses.
type Response = (String, Result<HelloAnswer, PeerError>);

/// The result of one round of hellos.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All other listed members are empty, and have consented with these claims.
    Agreed(Vec<(String, Claim)>),
    /// This member has the data of a cluster.
    HasData(String),
    /// A restore waits on this node, which therefore objects to an empty cluster.
    Restoring(String),
    /// Contains what is missing.
    Wait(String),
}

/// Executes requests until one of them has created a cluster, and returns its identity.
pub(crate) async fn run(node: &BlankNode<'_>, links: &Links, mut rng: Rng) -> Genesis {
    loop {
        let mut request = node.starting.requests.next().await;
        let abandoned = request.abandoned();
        log::info!("an operator has requested a new cluster");

        let executed = tokio::select! {
            executed = execute(node, links, &mut request, &mut rng) => Some(executed),
            () = abandoned => None,
        };
        node.peer_auth.consent().set_request(None);

        match executed {
            Some(Ok(genesis)) => return genesis,
            Some(Err(refusal)) => {
                log::warn!("no cluster was created, because {refusal}");
                request.finish(BootstrapOutcome::Refused(refusal));
            }
            None => {
                let missing = request.missing.borrow().clone();
                log::info!("the request has ended, and no cluster was created: {missing}");
            }
        }
    }
}

/// Sends rounds of hellos until the request succeeds or is refused.
async fn execute(
    node: &BlankNode<'_>,
    links: &Links,
    request: &mut Request,
    rng: &mut Rng,
) -> Result<Genesis, BootstrapRefusal> {
    check_host(node)?;
    node.peer_auth.consent().set_request(Some(request.beginning));
    request.missing.send_replace("not all other voters have responded".to_owned());

    let listed = BTreeSet::from_iter(node.seeds.keys().filter(|it| **it != node.name).cloned());
    let members_digest = node.peer_auth.consent().request_digest();
    let state = ClaimedState::Blank { members_digest };
    let awaits_restore = request.beginning == Beginning::Backup;
    let own = Claim { state, has_request: true, awaits_restore, ..node.peer_auth.claim() };
    let since = Instant::now();
    let mut pauses = PAUSES;
    loop {
        // A dialer counts only if it is known before the round. It may be the creator of a cluster
        // that has this node as a member, and then says so in its response.
        update_signs(node, links);
        let dialer = node.peer_auth.signs().obstacle_since(since);

        let round = node.peer_auth.consent().begin(Cause::Request);
        let responses = node.greet(&Vec::from_iter(listed.clone()), &own).join_all().await;
        update_signs(node, links);
        let is_member = responses.iter().any(|(_, it)| matches!(it, Ok(HelloAnswer::Genesis(_))));

        let missing = match (judge(&listed, &responses), dialer) {
            _ if is_member => "this node is joining an existing cluster".to_owned(),
            (Verdict::HasData(name), _) | (_, Some(Obstacle::Member(name))) => {
                return Err(BootstrapRefusal::HasData(name));
            }
            (_, Some(Obstacle::Stranger(ip))) => return Err(BootstrapRefusal::Stranger(ip)),
            (Verdict::Restoring(name), _) => return Err(BootstrapRefusal::Restoring(Some(name))),
            (Verdict::Wait(missing), _) => missing,
            (Verdict::Agreed(_), _) if !node.peer_auth.signs().is_quiet() => {
                "this node is still listening for members of an earlier cluster".to_owned()
            }
            (Verdict::Agreed(claims), _) => {
                let genesis = propose(node, request, &own, &claims, rng.fork())?;
                let confirm = || request.finish(BootstrapOutcome::Created);
                if node.peer_auth.consent().decide(round, confirm) {
                    return Ok(genesis);
                }
                "the last attempt was interrupted, perhaps by a request on another voter".to_owned()
            }
        };
        request.missing.send_replace(missing);
        tokio::time::sleep(pauses.pause()).await;
    }
}

/// Refuses a learner, and a host that takes part in a first boot without any request.
fn check_host(node: &BlankNode<'_>) -> Result<(), BootstrapRefusal> {
    if !node.seeds[&node.name].voter {
        return Err(BootstrapRefusal::NoVoter);
    }
    if node.starting.past == Past::New {
        return Err(BootstrapRefusal::NewHost);
    }
    Ok(())
}

/// Decides what the responses of one round mean. A former voter that is not `listed` can object,
/// but need not respond, because its host may be gone for good.
fn judge(listed: &BTreeSet<String>, responses: &[Response]) -> Verdict {
    use HelloRefusal::{Format, Incarnation, ListedMembersDiffer, NotReady, Removed, Unknown};

    let mut claims = Vec::new();
    let mut missing = Vec::new();
    for (name, response) in responses {
        let reason = match response {
            Ok(HelloAnswer::Refused(Format | Incarnation | Removed | Unknown)) => {
                return Verdict::HasData(name.clone());
            }
            Ok(HelloAnswer::Blank { claim }) if claim.has_request => {
                return Verdict::Restoring(name.clone());
            }
            Ok(HelloAnswer::Refused(NotReady)) => {
                "it is starting, has heard of another cluster, or runs an older version: see \
                 `quorumctl status` there"
                    .to_owned()
            }
            _ if !listed.contains(name) => continue,
            Ok(HelloAnswer::Blank { claim }) if Feature::RequestedBootstrap.is_in(claim.format) => {
                claims.push((name.clone(), claim.clone()));
                continue;
            }
            Ok(HelloAnswer::Blank { .. }) => "it runs an older version".to_owned(),
            Ok(HelloAnswer::Refused(ListedMembersDiffer)) => {
                "its list of voters differs from this node's, or it runs an older version"
                    .to_owned()
            }
            Ok(HelloAnswer::Refused(refusal)) => refusal.to_string(),
            Ok(_) => "it belongs to a cluster".to_owned(),
            Err(error) => error.to_string(),
        };
        missing.push((name, reason));
    }

    missing.retain(|(name, _)| claims.iter().all(|(other, _)| other != *name));
    if missing.is_empty() {
        return Verdict::Agreed(claims);
    }
    missing.sort();
    let missing = Vec::from_iter(missing.iter().map(|(name, why)| format!("{name} ({why})")));
    Verdict::Wait(format!("all voters must be up and empty; waiting for {}", missing.join(", ")))
}

/// Returns the identity of the cluster to which all listed members have consented.
fn propose(
    node: &BlankNode<'_>,
    request: &Request,
    own: &Claim,
    claims: &[(String, Claim)],
    rng: Rng,
) -> Result<Genesis, BootstrapRefusal> {
    let seeds = node.seeds.clone();
    let mut bootstrap = Bootstrap::new(node.name.clone(), own, seeds, Clock.now().wall, rng);
    bootstrap.date_revisions();
    bootstrap.request(request.beginning);
    for (name, claim) in claims {
        bootstrap.seen(name, claim);
    }
    match bootstrap.begin() {
        BootstrapStep::Adopt(genesis) => Ok(genesis),
        _ => Err(BootstrapRefusal::Copied),
    }
}

#[cfg(test)]
mod tests {
    use quorumd_base::{Boot, NodeId};
    use quorumd_engine::wire::{FORMAT, FORMAT_MIN};

    use super::*;

    #[test]
    fn listed_members_must_consent_and_former_ones_may_object() {
        let blank = |format| {
            let state = ClaimedState::Blank { members_digest: 0 };
            Ok(HelloAnswer::Blank { claim: Claim::new(NodeId(2), Boot(1), format, state) })
        };
        let refused = |refusal| Ok(HelloAnswer::Refused(refusal));
        let silent = || Err(PeerError::TimedOut);

        for (listed, former, expected) in [
            (blank(FORMAT), silent(), "Agreed"),
            (blank(FORMAT), refused(HelloRefusal::ListedMembersDiffer), "Agreed"),
            (blank(FORMAT), refused(HelloRefusal::Incarnation), "HasData(\"former\")"),
            (blank(FORMAT), refused(HelloRefusal::NotReady), "waiting for former"),
            (blank(FORMAT_MIN), silent(), "listed (it runs an older version)"),
            (silent(), blank(FORMAT), "waiting for listed"),
            (refused(HelloRefusal::Unknown), silent(), "HasData(\"listed\")"),
        ] {
            let responses = [("listed".to_owned(), listed), ("former".to_owned(), former)];
            let verdict = format!("{:?}", judge(&["listed".to_owned()].into(), &responses));
            assert!(verdict.contains(expected), "{verdict}");
        }
    }
}
