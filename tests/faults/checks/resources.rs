//! Checks that memory and file descriptors stay flat. The data of a run does not grow, so a process
//! must sometimes be as small at the end of its life as it was at its largest in the first half.

use std::collections::BTreeMap;

use super::Violation;
use crate::history::{Event, Record};

/// Shorter lives consist of warming up. There is a sample every five seconds.
const SAMPLES_MIN: usize = 36;
/// The keys of an hour, the idempotency keys of ten minutes, and one flood that came late.
const MEMORY_SLACK_KIB: u64 = 32 * 1024;
const DESCRIPTORS_SLACK: u64 = 16;

/// Samples of memory and file descriptors, each with its record.
type Life<'a> = Vec<(&'a Record, [u64; 2])>;

/// Returns the processes that have lived long enough to be judged, with their programs.
pub fn long_lives(history: &[Record]) -> BTreeMap<(&str, u32), Life<'_>> {
    let mut lives: BTreeMap<(&str, u32), Life<'_>> = BTreeMap::new();
    for record in history {
        if let Event::Usage { program, process, memory_kib, descriptors } = &record.event {
            lives
                .entry((program, *process))
                .or_default()
                .push((record, [*memory_kib, *descriptors]));
        }
    }
    lives.retain(|_, samples| samples.len() >= SAMPLES_MIN);
    lives
}

pub fn check(history: &[Record]) -> Vec<Violation> {
    let mut violations = Vec::new();
    let checks = [("memory_flat", MEMORY_SLACK_KIB), ("descriptors_flat", DESCRIPTORS_SLACK)];
    for ((program, _), samples) in long_lives(history) {
        let (first_half, rest) = samples.split_at(samples.len() / 2);
        let last_quarter = &rest[rest.len() / 2..];
        for (column, (check, slack)) in checks.into_iter().enumerate() {
            let early = first_half.iter().map(|(_, usage)| usage[column]).max().unwrap();
            let late = last_quarter.iter().map(|(_, usage)| usage[column]).min().unwrap();
            if late > early + slack {
                let Record { at, host, .. } = last_quarter[0].0;
                let detail = format!("{program} on {host} has grown from {early} to {late}");
                violations.push(Violation { at: *at, check, detail });
            }
        }
    }
    violations
}
