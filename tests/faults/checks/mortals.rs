//! Checks that a grant lasts until its time or the exit of its `pid`, and that its queue entry then
//! ends: at once after the exit, and within a second after the time of a lock. Until then, no
//! unrelated process is served under the `id` of a step.
//!
//! A grant can last until its TTL while its sidecar is down or reaches no majority. So lateness is
//! counted in writes through that sidecar, which a busy machine delays as much as the release.
//! Restarts and lost responses excuse only a grant that several processes have used.

use std::collections::{BTreeMap, BTreeSet};

use super::losses::Losses;
use super::{Violation, steps};
use crate::history::{Event, Found, MortalGrant, Record, SECOND, Time};
use crate::timeline::seconds;

/// A timed lock ends within this time after `until_ms`.
const GRACE: Time = SECOND;
/// The manual gives a lock from before a restart of its sidecar this much more.
const AFTER_RESTART: Time = SECOND;
/// "At once" after an exit. The benchmark measures the milliseconds.
const AT_ONCE: Time = SECOND / 2;
/// So many probes in a row may overtake a release.
const LATE_PROBES_MAX: usize = 3;
/// A daemon counts as healthy while its successful probes are at most this far apart.
const PROBE_GAP_MAX: Time = 3 * SECOND;
/// The time that a daemon gets to repeat a release, once it is healthy again.
const TIME_TO_REPEAT: Time = 5 * SECOND;
/// A grant can be recorded after the end of its process. An older end belongs to a reused id.
const RECORD_DELAY_MAX: Time = 60 * SECOND;

/// When processes were about to be killed, and when they were seen to have exited.
#[derive(Default)]
struct Deaths {
    announced: BTreeSet<(u32, Time)>,
    seen: BTreeSet<(u32, Time)>,
}

/// The span in which a grant must end.
#[derive(Clone, Copy)]
struct End {
    earliest: Time,
    /// `Time::MAX` if it is left to the lease.
    by_time: Time,
    /// `Time::MAX` unless the exit of `process` must end it.
    by_exit: Time,
    process: Option<u32>,
}

impl End {
    /// Returns the end of the span, and the name of the guarantee that sets it.
    fn latest(&self, extra: Time) -> (Time, &'static str) {
        (self.by_time.saturating_add(extra), "ends_on_time").min((self.by_exit, "ends_at_exit"))
    }
}

/// What is known about a queue entry so far.
#[derive(Default)]
struct Entry {
    ends: Vec<End>,
    /// The end of an extension that has had no response, and may have been granted.
    in_doubt: Option<End>,
    /// The first and the last of the current series of successful probes.
    healthy: Option<(Time, Time)>,
    late_probes: usize,
    /// The time that the entry gets besides [`GRACE`].
    extra: Time,
}

pub fn check(history: &[Record], losses: &Losses) -> Vec<Violation> {
    let deaths = Deaths::of(history);
    let twins = check_twins(history, &deaths, losses);
    [check_exclusion(history, &deaths, losses), twins, check_ends(history, &deaths)].concat()
}

/// Returns each handover from a watched process: the queue, and the time that its grant had left.
pub fn handovers(history: &[Record]) -> impl Iterator<Item = (&str, Time)> {
    let mut last_grants = BTreeMap::new();
    grants(history).filter_map(move |(record, grant)| {
        let last = last_grants.insert(&grant.name, grant)?;
        let is_handover = last.process.is_some() && last.token < grant.token;
        is_handover.then_some((grant.name.as_str(), last.until - record.at))
    })
}

fn grants(history: &[Record]) -> impl Iterator<Item = (&Record, &MortalGrant)> {
    history.iter().filter_map(|record| match &record.event {
        Event::MortalGrant(grant) => Some((record, grant)),
        _ => None,
    })
}

/// Each grant is as exclusive as a step that ends with its process.
fn check_exclusion(history: &[Record], deaths: &Deaths, losses: &Losses) -> Vec<Violation> {
    let as_steps = grants(history).map(|(record, grant)| {
        let event = Event::Step {
            election: grant.name.clone(),
            candidate: record.host.clone(),
            token: grant.token,
            until: deaths.end_of(grant, record.at).earliest,
        };
        Record { event, ..record.clone() }
    });
    steps::check(&as_steps.collect::<Vec<_>>(), losses)
}

fn check_twins(history: &[Record], deaths: &Deaths, losses: &Losses) -> Vec<Violation> {
    let check = |Record { at, host, event, .. }: &Record| {
        let Event::TwinServed { name, token, process: twin } = event else { return None };
        let (_, grant) = grants(history).find(|(granted, grant)| {
            (&grant.name, grant.token) == (name, *token)
                && grant.process.is_some_and(|process| process != *twin)
                && *at < deaths.end_of(grant, granted.at).earliest
                && !losses.may_forget(granted.at, *at)
        })?;
        let detail = format!("{host} serves {twin} in {name} during a step of {:?}", grant.process);
        Some(Violation { at: *at, check: "one_process", detail })
    };
    history.iter().filter_map(check).collect()
}

fn check_ends(history: &[Record], deaths: &Deaths) -> Vec<Violation> {
    let mut entries: BTreeMap<(&String, u64), Entry> = BTreeMap::new();
    let mut violations = Vec::new();
    for Record { at, host, event, .. } in history {
        match event {
            Event::Extending { name, token, is_owned } => {
                let entry = entries.entry((name, *token)).or_default();
                entry.in_doubt = entry.ends.last().map(|last| {
                    let by_exit = if *is_owned { last.by_exit } else { Time::MAX };
                    End { by_time: Time::MAX, by_exit, ..*last }
                });
            }
            Event::NotExtended { name, token, over_by } => {
                if let Some(end) = &mut entries.entry((name, *token)).or_default().in_doubt {
                    end.by_time = over_by + GRACE;
                }
            }
            Event::MortalGrant(grant) => {
                let entry = entries.entry((&grant.name, grant.token)).or_default();
                entry.granted(deaths.end_of(grant, *at), *at);
            }
            Event::Probed { name, token, sent, found, has_restarted } => {
                let entry = entries.entry((name, *token)).or_default();
                entry.extra = if *has_restarted { AFTER_RESTART } else { 0 };
                if let Some((latest, check)) = entry.probed(*sent, *at, *found) {
                    let late = seconds(sent - latest);
                    let detail =
                        format!("{host} keeps {name} with token {token} {late} s too long");
                    violations.push(Violation { at: *at, check, detail });
                }
            }
            _ => {}
        }
    }
    violations
}

impl Entry {
    fn granted(&mut self, end: End, at: Time) {
        // A grant lasts its time if a later request has named another process, or none.
        for earlier in self.ends.iter_mut().filter(|earlier| earlier.process != end.process) {
            earlier.by_exit = Time::MAX;
        }
        // The first grant is a write, so it shows as much health as a probe.
        if self.ends.is_empty() {
            self.healthy = Some((at, at));
        }

        self.ends.push(end);
        self.in_doubt = None;
    }

    /// Returns the end that the entry has missed, if this probe is the one that proves it.
    fn probed(&mut self, sent: Time, at: Time, found: Found) -> Option<(Time, &'static str)> {
        let series = self.healthy.filter(|(_, last)| at - last <= PROBE_GAP_MAX);
        let since = series.map_or(at, |(first, _)| first);
        self.healthy = (found != Found::Failure).then_some((since, at));

        let earliest = self.ends.iter().map(|end| end.earliest).max()?;
        let (latest, check) =
            self.ends.iter().chain(&self.in_doubt).map(|end| end.latest(self.extra)).max()?;
        let may_have_lost_release = since > earliest && sent < since + TIME_TO_REPEAT;
        let is_late = found == Found::Held && sent >= latest && !may_have_lost_release;

        self.late_probes = if is_late { self.late_probes + 1 } else { 0 };
        (self.late_probes == LATE_PROBES_MAX + 1).then_some((latest, check))
    }
}

impl Deaths {
    fn of(history: &[Record]) -> Self {
        let mut deaths = Self::default();
        for record in history {
            match record.event {
                Event::Ending { process } => deaths.announced.extend([(process, record.at)]),
                Event::Exited { process } => deaths.seen.extend([(process, record.at)]),
                _ => {}
            }
        }
        deaths
    }

    fn end_of(&self, grant: &MortalGrant, granted: Time) -> End {
        let find = |deaths: &BTreeSet<(u32, Time)>| {
            let process = grant.process?;
            let span = (process, granted - RECORD_DELAY_MAX)..=(process, Time::MAX);
            deaths.range(span).next().map(|(_, at)| *at)
        };
        let earliest = grant.until.min(find(&self.announced).unwrap_or(Time::MAX));
        let by_time = grant.over_by.map_or(Time::MAX, |over| over + GRACE);

        // A step that is over no longer needs its process to be watched.
        let exited = find(&self.seen).filter(|exited| *exited < grant.until);
        let by_exit = exited.map_or(Time::MAX, |exited| exited.max(granted) + AT_ONCE);
        End { earliest, by_time, by_exit, process: grant.process }
    }
}
