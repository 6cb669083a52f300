//! Adds up the rounds of a run: the gaps in service, the assumptions, and the verdict.

use std::collections::BTreeMap;
use std::fmt;

use super::judge::Finding;
use super::round::Round;
use super::scenario::{SERVICES, Scenario};
use crate::history::{Delay, Event, MILLISECOND, Time};
use crate::timeline::seconds;

/// A run fails if more than one in this many rounds is inconclusive.
const ROUNDS_PER_INCONCLUSIVE: usize = 50;

#[derive(Default)]
pub struct Report {
    /// For each round of a scenario, the time without each service.
    gaps: BTreeMap<String, Vec<[Time; SERVICES.len()]>>,
    delays: BTreeMap<Delay, Vec<Time>>,
    /// The number of terms that each election took.
    elections: Vec<u64>,
    rounds: usize,
    failed: usize,
    /// The rounds in which a broken assumption preceded each violation.
    inconclusive: usize,
}

impl Report {
    /// Returns the text that describes the round.
    pub fn add(&mut self, scenario: Scenario, round: &Round<'_>, findings: &[Finding]) -> String {
        self.rounds += 1;
        if findings.iter().any(|finding| finding.broken_assumption.is_none()) {
            self.failed += 1;
        } else if !findings.is_empty() {
            self.inconclusive += 1;
        }

        let mut longest_delay = 0;
        for record in round.history {
            if let Event::Measured { delay, took } = record.event {
                self.delays.entry(delay).or_default().push(took);
                longest_delay = took.max(longest_delay);
            }
        }

        let gaps = SERVICES.map(|it| round.gaps(it).iter().map(|gap| gap.until - gap.from).sum());
        self.gaps.entry(scenario.to_string()).or_default().push(gaps);
        let mut text = format!("round {}: {scenario} on {}", self.rounds, round.victim);
        for (service, gap) in SERVICES.iter().zip(gaps).filter(|(_, gap)| *gap > 0) {
            text += &format!(", {} s without {}", seconds(gap), service.name);
        }
        for (leader, terms) in round.elections() {
            self.elections.push(terms);
            text +=
                &format!(", {} leads after {} s", leader.host, seconds(leader.at - round.began));
        }
        text += &format!(", delays up to {} ms", longest_delay / MILLISECOND);

        for Finding { violation, broken_assumption } in findings {
            text += &match broken_assumption {
                Some(cause) => format!("\n  INCONCLUSIVE after {cause}: {violation}"),
                None => format!("\n  VIOLATION {violation}"),
            };
        }
        text
    }

    pub fn has_passed(&self) -> bool {
        self.rounds > 0
            && self.failed == 0
            && self.inconclusive <= self.rounds / ROUNDS_PER_INCONCLUSIVE
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "\nSeconds without each service, median / worst:")?;
        let names = SERVICES.map(|service| format!("{:>17}", service.name));
        writeln!(out, "{:24} rounds{}", "fault/victim", names.concat())?;
        for (scenario, rounds) in &self.gaps {
            write!(out, "{scenario:24} {:6}", rounds.len())?;
            for column in 0..SERVICES.len() {
                let mut gaps: Vec<Time> = rounds.iter().map(|gaps| gaps[column]).collect();
                gaps.sort_unstable();
                let cell = [gaps[gaps.len() / 2], gaps[gaps.len() - 1]].map(seconds).join(" / ");
                write!(out, "{cell:>17}")?;
            }
            writeln!(out)?;
        }

        let repeated = self.elections.iter().filter(|terms| **terms > 1).count();
        writeln!(
            out,
            "\nElections: {repeated} of {} took more than one term",
            self.elections.len()
        )?;
        for (delay, samples) in &self.delays {
            let assumed = if *delay == Delay::Fsync { 50 } else { 10 };
            let above = samples.iter().filter(|took| **took > assumed * MILLISECOND).count();
            let worst = samples.iter().max().unwrap_or(&0) / MILLISECOND;
            let all = samples.len();
            writeln!(
                out,
                "{delay:?}: {above} of {all} samples above {assumed} ms, worst {worst} ms"
            )?;
        }

        let Self { rounds, failed, inconclusive, .. } = self;
        write!(out, "{rounds} rounds, {failed} failed, {inconclusive} inconclusive")
    }
}
