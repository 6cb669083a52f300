//! Judges a round by the two guarantees under "Availability" in `docs/reference/guarantees.md`.

use super::round::{Round, stays};
use super::scenario::{Fault, SERVICES, Service};
use crate::checks::Violation;
use crate::history::{Event, SECOND, Time};
use crate::timeline::seconds;

/// A service has its TTL and this time to be recovered or reported.
pub const RECOVERY_TIME: Time = 15 * SECOND;
const SLOW_LEADER_TIME: Time = 10 * SECOND;
/// The time in which a connection that delivers nothing is replaced.
const REPLACEMENT_TIME: Time = 2 * SECOND;
/// A service that returns for less than this time is flapping, and has not recovered.
const STABLE_TIME: Time = 5 * SECOND;

pub struct Finding {
    pub violation: Violation,
    /// A broken assumption that was observed just before, and is large enough to be the cause.
    pub broken_assumption: Option<String>,
}

pub fn judge(round: &Round<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut violations = Vec::from_iter(slow_leader_replaced(round));
    for service in SERVICES {
        for violation in undisturbed(round, service) {
            let broken_assumption = broken_assumption(round, service, violation.at);
            findings.push(Finding { violation, broken_assumption });
        }
        violations.extend(recovered_or_reported(round, service));
        violations.extend(address_exclusive(round, service));
    }

    // These checks have seconds to spare or assume no timing, so nothing explains their failure.
    findings.extend(
        violations.into_iter().map(|violation| Finding { violation, broken_assumption: None }),
    );
    findings.sort_by_key(|finding| finding.violation.at);
    findings
}

fn undisturbed(round: &Round<'_>, service: &Service) -> Vec<Violation> {
    let violations = stays(round.history, service).into_iter().filter_map(|stay| {
        let at = stay.until?;
        let host = &stay.first.host;
        let may_stop = if host == round.victim {
            may_stop_on_victim(round, service)
        } else {
            is_cost_of_slow_leader(round, service, at)
        };

        // The last record of a command can be a little older than the fault that has killed it.
        let is_after_fault = at > round.began - SECOND / 2;
        if may_stop && is_after_fault {
            return None;
        }
        let after = seconds(at - round.began);
        let detail = format!("{} stopped on {host}, {after} s after the fault began", service.name);
        Some(Violation { at, check: "undisturbed", detail })
    });
    violations.collect()
}

fn may_stop_on_victim(round: &Round<'_>, service: &Service) -> bool {
    match round.fault {
        // Renewals need no disk, and a planned restart extends the leases.
        Fault::StorageStall | Fault::Restart => false,
        // Applications cannot use up what a supervisor needs.
        Fault::Runaway => false,
        Fault::ForgetConnections | Fault::SmallMtu => REPLACEMENT_TIME > service.survives,
        fault if fault.is_stall() => fault.length() > Some(service.survives),
        _ => true,
    }
}

/// A lease is short if it can run out before a slow leader has to be replaced.
fn is_cost_of_slow_leader(round: &Round<'_>, service: &Service, at: Time) -> bool {
    let earliest_renewal = round.began.max(at - service.ttl);
    round.fault.is_slowness()
        && service.ttl <= SLOW_LEADER_TIME
        && earliest_renewal <= round.began + SLOW_LEADER_TIME
        && round.victim_leads(earliest_renewal)
}

fn slow_leader_replaced(round: &Round<'_>) -> Option<Violation> {
    if !round.fault.is_slowness() {
        return None;
    }

    // The slow host must not be elected again either.
    let deadline = round.began + SLOW_LEADER_TIME;
    let elections = round.elections().into_iter().map(|(record, _)| record.at);
    let mut moments = [deadline].into_iter().chain(elections);
    let at = moments.find(|at| (deadline..round.healed).contains(at) && round.victim_leads(*at))?;
    let detail = format!("{} leads after {} s", round.victim, seconds(at - round.began));
    Some(Violation { at, check: "slow_leader_replaced", detail })
}

/// The time counts from the start of the outage, because renewals cannot be seen from outside.
fn recovered_or_reported(round: &Round<'_>, service: &Service) -> Option<Violation> {
    let name = service.name;
    let is_green = |event: &Event| {
        let Event::Listed { problems, starting } = event else { return false };
        let is_moving = starting.iter().any(|(it, host)| it == name && host != round.victim);
        !is_moving && !problems.iter().any(|it| it == name)
    };

    let mut outage_began = 0;
    let mut returned = None;
    for gap in round.gaps(service) {
        if returned.replace(gap.until).is_none_or(|returned| gap.from - returned >= STABLE_TIME) {
            outage_began = gap.from;
        }

        // After the repair, the victim is fit again, and gets the time to start the service.
        let is_overdue = |at: Time| {
            let since =
                if at < round.healed { outage_began } else { outage_began.max(round.healed) };
            (gap.from..gap.until).contains(&at) && at > since + service.ttl + RECOVERY_TIME
        };
        if let Some(list) = round.history.iter().find(|it| is_overdue(it.at) && is_green(&it.event))
        {
            let after = seconds(list.at - outage_began);
            let detail = format!("{name} is down without a problem, {after} s into its outage");
            return Some(Violation { at: list.at, check: "recovered_or_reported", detail });
        }
    }
    None
}

/// Availability must not be bought with a split brain. `checks/exclusion.rs` covers the command.
fn address_exclusive(round: &Round<'_>, service: &Service) -> Option<Violation> {
    let address = service.address?;
    let stays = stays(round.history, service);
    let [old, new] = stays.array_windows().find(|[old, new]| old.covers(new.first.at))?;
    let detail = format!("{} and {} have {address}", old.first.host, new.first.host);
    Some(Violation { at: new.first.at, check: "address_exclusive", detail })
}

/// A busy machine exceeds the assumed 10 ms all the time. A delay therefore counts only if it is a
/// tenth of the TTL or more, and falls into the last TTL before the interruption.
fn broken_assumption(round: &Round<'_>, service: &Service, stopped: Time) -> Option<String> {
    let delay = round.history.iter().find_map(|record| {
        let Event::Measured { delay, took } = record.event else { return None };
        let is_before = record.at - took <= stopped && stopped - service.ttl <= record.at;
        (is_before && took >= service.ttl / 10).then(|| format!("{delay:?} of {} s", seconds(took)))
    });

    // Further rounds matter only if the cluster was without a leader for much of the TTL.
    let election = round.elections().first().and_then(|(leader, terms)| {
        let has_lost_leader = round.victim_leads(round.began) && round.fault != Fault::StorageStall;
        let is_long = *terms > 1 && leader.at - round.began >= service.ttl / 3;
        let is_during = (round.began..leader.at + SECOND).contains(&stopped);
        (has_lost_leader && is_long && is_during).then(|| format!("an election of {terms} rounds"))
    });
    delay.or(election)
}
