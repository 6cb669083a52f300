//! Decides whether a host may reboot now.

use quorumd_client::messages::{Reboot, Reboots};
use quorumd_supervisor::voters::{self, Downtime, Voter};

/// A waiting host stays listed for this long after its request. Update agents retry every few
/// minutes.
const LISTED_FOR_MS: u64 = 15 * 60_000;
/// The entry of a waiting host is rewritten at this age, rather than on every request.
const RENEWED_AFTER_MS: u64 = LISTED_FOR_MS / 3;
/// Further hosts wait without being listed, so that the key stays small.
const LISTED_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Decision {
    Granted,
    Wait(Obstacle),
}

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("the group {0} has no slots: see `quorumctl reboot slots`")]
    NoSlots(String),
    #[error("all slots are taken, by {}", .0.join(", "))]
    Taken(Vec<String>),
    #[error("the cluster needs this voter for its majority, because of {}", .0.join(", "))]
    VotersAway(Vec<String>),
    /// The host has its slot, but must not go down yet.
    #[error("{0}")]
    Busy(String),
}

/// Gives `host` a slot, or lists it as waiting. Slots go to whoever asks next, because an updater
/// at the head of a queue would keep a free slot unused until it asks again.
pub(super) fn ask(reboots: &mut Reboots, host: &Reboot, voters: &[Voter]) -> Decision {
    let is_same = |other: &Reboot| (&other.id, &other.node) == (&host.id, &host.node);
    if let Some(own) = reboots.rebooting.iter_mut().find(|other| is_same(other)) {
        // The time stays, so that a host that reboots again and again becomes overdue.
        own.boot.clone_from(&host.boot);
        // Other voters may have failed since the slot was granted.
        return needed_for_majority(reboots, host, voters)
            .map_or(Decision::Granted, Decision::Wait);
    }
    reboots.forget_silent(host.since_ms);
    let Some(obstacle) = obstacle(reboots, host, voters) else {
        reboots.waiting.retain(|other| !is_same(other));
        reboots.rebooting.push(host.clone());
        return Decision::Granted;
    };
    let waiting = &mut reboots.waiting;
    waiting.retain(|it| !is_same(it) || it.since_ms.abs_diff(host.since_ms) < RENEWED_AFTER_MS);
    if !waiting.iter().any(is_same) && waiting.len() < LISTED_MAX {
        waiting.push(Reboot { within_ms: LISTED_FOR_MS, ..host.clone() });
    }
    Decision::Wait(obstacle)
}

fn obstacle(reboots: &Reboots, host: &Reboot, voters: &[Voter]) -> Option<Obstacle> {
    let holders = reboots.rebooting.iter().filter(|other| other.group == host.group);
    let holders: Vec<String> = holders.map(|other| other.node.clone()).collect();
    match reboots.slots.get(&host.group).copied().unwrap_or(1) {
        0 => return Some(Obstacle::NoSlots(host.group.clone())),
        slots if holders.len() >= slots => return Some(Obstacle::Taken(holders)),
        _ => {}
    }
    needed_for_majority(reboots, host, voters)
}

fn needed_for_majority(reboots: &Reboots, host: &Reboot, voters: &[Voter]) -> Option<Obstacle> {
    voters::needed_for_majority(&host.node, Downtime::Reboot, voters, reboots)
        .map(Obstacle::VotersAway)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(name: &str, group: &str, since_ms: u64) -> Reboot {
        let [id, node, group, boot] = [name, name, group, "b"].map(str::to_owned);
        Reboot { id, node, group, boot, since_ms, within_ms: 1_000, no_jobs_until_ms: None }
    }

    #[test]
    fn voters_keep_their_majority_across_groups() {
        for (count, down, granted) in
            [(1, 0, 1), (2, 0, 1), (3, 0, 1), (3, 1, 0), (4, 0, 1), (5, 0, 2), (5, 1, 1)]
        {
            let voter = |at: usize| Voter { name: at.to_string(), is_up: at >= down };
            let voters: Vec<Voter> = (0..count).map(voter).collect();
            let mut reboots = Reboots::default();
            for Voter { name, .. } in &voters[down..] {
                ask(&mut reboots, &host(name, name, 0), &voters);
            }
            assert_eq!(reboots.rebooting.len(), granted, "{down} of {count} are down");
            assert_eq!(ask(&mut reboots, &host("learner", "g", 0), &voters), Decision::Granted);
        }
    }

    #[test]
    fn a_voter_that_has_kept_its_slot_waits_for_the_majority_again() {
        let voters = |down| ["a", "b", "c"].map(|it| Voter { name: it.into(), is_up: it != down });
        let (mut reboots, host) = (Reboots::default(), host("a", "g", 0));
        assert_eq!(ask(&mut reboots, &host, &voters("")), Decision::Granted);
        let away = Decision::Wait(Obstacle::VotersAway(vec!["c".to_owned()]));
        assert_eq!(ask(&mut reboots, &host, &voters("c")), away);
    }

    #[test]
    fn a_slot_never_expires_but_a_wait_does() {
        const YEAR: u64 = 365 * 86_400_000;
        let mut reboots = Reboots::default();
        ask(&mut reboots, &host("a", "g", YEAR), &[]);
        for (name, now) in [("b", 0), ("c", 2 * YEAR)] {
            let taken = Decision::Wait(Obstacle::Taken(vec!["a".to_owned()]));
            assert_eq!(ask(&mut reboots, &host(name, "g", now), &[]), taken);
            assert_eq!(ask(&mut reboots, &host("a", "g", now), &[]), Decision::Granted);
            assert!(reboots.rebooting[0].is_overdue(now));
            assert_eq!(Vec::from_iter(reboots.waiting.iter().map(|it| &it.id)), [name]);
        }
    }
}
