//! Computes the result of each round from the events of one cluster.
//!
//! An event is a line with the time in seconds, and one of:
//!
//! - `ready`: the cluster is set up, and waits for the others
//! - `fault HOST`, `repair`, `settled`: the beginning, the middle and the end of a round
//! - `kind NAME`: which fault this round has
//! - `has HOST`, `lacks HOST`: the address was added or removed
//! - `halts HOST`, `runs HOST`: between these the host is off or stopped, so its address is ignored
//! - `silent`, `answers HOST`: the client's last response before an outage, and the first after it
//! - `load NUMBER`: the load average of the machine
//! - `busy PERCENT`: how much of the machine's processor time was in use during this round

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};

/// How long something was wrong during a round.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Span {
    pub seconds: f64,
    /// It was wrong during the last second of the fault, so `seconds` depends on the fault's
    /// length. A short stall of the whole machine at that moment is not enough.
    pub until_repair: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Round {
    pub fault: String,
    /// The client got no responses.
    pub outage: Span,
    /// Two running hosts had the address.
    pub overlap: Span,
    pub load: f64,
    pub busy: f64,
}

/// Returns the complete rounds. Each counts from the end of the one before, so that nothing that
/// happens between two faults is lost.
pub fn read(text: &str) -> Result<Vec<Round>> {
    let parsed = text.lines().map(|line| parse(line).with_context(|| format!("no event: {line}")));
    let mut events = parsed.collect::<Result<Vec<_>>>()?;
    events.sort_by(|a, b| a.0.total_cmp(&b.0));

    let (mut rounds, mut round) = (Vec::new(), Round::default());
    let (mut holders, mut halted) = (BTreeSet::new(), BTreeSet::new());
    let (mut silent, mut before) = (false, 0.0);
    let (mut last_answered, mut last_single) = (0.0, 0.0);
    for (time, kind, argument) in events {
        let doubled = holders.difference(&halted).count() > 1;
        for (wrong, span, last_right) in [
            (silent, &mut round.outage, &mut last_answered),
            (doubled, &mut round.overlap, &mut last_single),
        ] {
            if wrong {
                span.seconds += time - before;
                span.until_repair |= kind == "repair" && time - *last_right >= 1.0;
            } else {
                *last_right = time;
            }
        }
        before = time;
        match kind {
            // The first start of the cluster is not measured.
            "fault" if rounds.is_empty() => round = Round { load: round.load, ..Round::default() },
            "ready" | "fault" | "repair" => {}
            "kind" => argument.clone_into(&mut round.fault),
            "settled" => rounds.push(std::mem::take(&mut round)),
            "has" => _ = holders.insert(argument),
            "lacks" => _ = holders.remove(argument),
            "halts" => _ = halted.insert(argument),
            "runs" => _ = halted.remove(argument),
            "silent" => silent = true,
            "answers" => silent = false,
            "load" => round.load = argument.parse()?,
            "busy" => round.busy = argument.parse()?,
            _ => bail!("unknown event {kind} at {time}"),
        }
    }
    Ok(rounds)
}

fn parse(line: &str) -> Option<(f64, &str, &str)> {
    let mut words = line.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?, words.next().unwrap_or_default()))
}
