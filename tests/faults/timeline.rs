//! Turns a history into text for people: faults, changes of holders, and violations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use crate::checks::{Violation, exclusion, mortals, resources};
use crate::clients::counters::COUNTER;
use crate::history::{Event, MortalGrant, Record, Request, Response, SECOND, Time};
use crate::machine::programs::{LOCKS, SHORT_TTL_ELECTIONS};

/// Returns one line for each event that helps to understand a violation.
pub fn timeline(history: &[Record], violations: &[Violation]) -> String {
    let mut lines: Vec<(Time, &str, String)> = Vec::new();
    let (mut holders, mut address_host, mut last_write) = (BTreeSet::new(), "", None);
    let mut reported = None;
    for Record { at, host, pid, event } in history {
        let text = match event {
            Event::Valid { lock, token, .. }
            | Event::Working { lock, token }
            | Event::Step { election: lock, token, .. }
                if holders.insert((lock, token)) =>
            {
                format!("process {pid} holds {lock} with token {token}")
            }
            Event::MortalGrant(MortalGrant { name, token, until, process, .. }) => {
                let left = seconds(until - at);
                format!("is granted {name} with token {token} for {left} s, with pid {process:?}")
            }
            Event::Exited { process } => format!("process {process} has exited"),
            Event::Releasing { lock, token } => format!("releases {lock} with token {token}"),
            Event::HasAddress { .. } if std::mem::replace(&mut address_host, host) != host => {
                "has the virtual IP".to_owned()
            }
            Event::Address { service, is_present: true } => format!("adds the IP of {service}"),
            Event::Address { service, .. } => format!("removes the IP of {service}"),
            Event::Leads { term } => format!("leads in term {term}"),
            Event::Followed => "is named by the followed key".to_owned(),
            Event::Listed { problems, .. } if reported.replace(problems) != Some(problems) => {
                format!("lists problems for {problems:?}")
            }
            Event::Measured { delay, took } if *took > SECOND / 20 => {
                format!("{delay:?} of {} s", seconds(*took))
            }
            Event::Return { response: Response::Written { .. }, .. } => {
                match last_write.replace(*at).filter(|last| at - last > SECOND) {
                    Some(last) => format!("first write for {} s", seconds(at - last)),
                    None => continue,
                }
            }
            Event::Fault { kind, detail } => format!("FAULT {kind} {detail}"),
            Event::Note(text) | Event::Crashed { detail: text } => text.clone(),
            Event::WentBack { to: None } => "all data is lost".to_owned(),
            Event::WentBack { to: Some(kept) } => {
                format!("the data of the last {} s may be lost", seconds(at - kept.start))
            }
            Event::Healed => "the faults have ended".to_owned(),
            _ => continue,
        };
        lines.push((*at, host, text));
    }
    lines.extend(violations.iter().map(|it| (it.at, "", format!("VIOLATION {it}"))));
    lines.sort_by_key(|line| line.0);
    let start = history.first().map_or(0, |record| record.at);
    lines.iter().fold(format!("seconds since {start}\n"), |mut all, (at, host, text)| {
        writeln!(all, "{:>9} {host:2} {text}", seconds(at - start)).unwrap();
        all
    })
}

/// Returns one line that counts the faults and the checked events.
pub fn summary(history: &[Record]) -> String {
    let mut faults: BTreeMap<&str, usize> = BTreeMap::new();
    let (mut operations, mut changes, mut holds) = (0, 0, BTreeSet::new());
    let (mut steps, mut leaders) = (0, BTreeSet::new());
    let mut timed = 0;
    let (mut increments, mut fenced) = (0, 0);
    for record in history {
        match &record.event {
            Event::Fault { kind, .. } => *faults.entry(kind).or_default() += 1,
            Event::Step { token, .. } => {
                steps += 1;
                leaders.insert(token);
            }
            Event::Granted { name, .. } if LOCKS.contains(&name.as_str()) => timed += 1,
            Event::Call { client, request, .. } => {
                operations += 1;
                increments += usize::from(client == COUNTER && *request != Request::Read);
            }
            Event::Fenced => fenced += 1,
            Event::Watched { changes: seen, .. } => changes += seen.len(),
            Event::Valid { lock, token, .. } | Event::Working { lock, token } => {
                holds.insert((lock, token));
            }
            _ => {}
        }
    }
    let short = holds.iter().filter(|(lock, _)| SHORT_TTL_ELECTIONS.contains(&lock.as_str()));
    let short = short.count();
    let (holds, count) = (holds.len(), faults.values().sum::<usize>());
    let leaders = leaders.len();
    let handovers = mortals::handovers(history).filter(|(_, left)| *left > 0).count();
    let (refused, lives) =
        (exclusion::refused_writes(history), resources::long_lives(history).len());
    format!(
        "{operations} operations, {changes} watched changes, {holds} holds, {timed} grants of \
         timed locks, {steps} steps of {leaders} leaders, {short} leaders with a short TTL, \
         {handovers} early handovers, \
         {increments} increments of which {fenced} came too late, \
         {refused} writes with old tokens, {lives} processes old enough to show leaks, \
         {count} faults {faults:?}"
    )
}

pub fn seconds(span: Time) -> String {
    format!("{:.3}", span as f64 / SECOND as f64)
}
