//! Measures for how long the agent has had no member that is ready, and remembers why.

use std::fmt;
use std::time::{Duration, Instant};

use crate::sidecar::protocol::BEAT_EVERY;

/// After so long without a beat, the agent looks for another member. A shorter interruption, such
/// as the switch from a member that stops, is ordinary.
pub(super) const SILENT_AFTER: Duration = BEAT_EVERY.saturating_add(Duration::from_millis(700));
/// An agent that has noticed neither a beat nor its absence for so long has not been running.
const PAUSED_AFTER: Duration = SILENT_AFTER.saturating_add(Duration::from_millis(500));
/// For so long after its end, an interruption may explain a loss: callers pause between attempts.
const RECENT_FOR: Duration = Duration::from_secs(10);

/// What began an interruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    AgentPaused,
    Closed,
    Silent,
    Unready,
}

/// A time without a member that is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interruption {
    cause: Cause,
    length: Duration,
}

/// Follows the beats of the agent's members.
#[derive(Default)]
pub(super) struct Interruptions {
    /// `None` until the first member is ready.
    last_ready: Option<Instant>,
    /// The current interruption, with its beginning.
    open: Option<(Cause, Instant)>,
    /// The last interruption, with its end.
    last: Option<(Interruption, Instant)>,
}

impl Interruptions {
    /// Notes that the member cannot be used.
    pub(super) fn failed(&mut self, cause: Cause, now: Instant) {
        let Some(last_ready) = self.last_ready else { return };
        let began = if cause == Cause::Silent { last_ready } else { now };
        self.open = self.beginning(now).or(Some((cause, began)));
    }

    /// Notes that a member is ready. Returns the interruption that this ends, unless it was short.
    pub(super) fn ready(&mut self, now: Instant) -> Option<Interruption> {
        let ended = self.current(now);
        self.last_ready = Some(now);
        self.open = None;
        self.last = ended.map(|ended| (ended, now)).or(self.last);
        ended
    }

    /// Returns the interruption that lasts, or has just ended.
    pub(super) fn recent(&self, now: Instant) -> Option<Interruption> {
        let last = self.last.filter(|&(_, ended)| now.duration_since(ended) < RECENT_FOR);
        self.current(now).or(last.map(|(last, _)| last))
    }

    fn current(&self, now: Instant) -> Option<Interruption> {
        let (cause, began) = self.beginning(now)?;
        let length = now.duration_since(began);
        (length >= SILENT_AFTER).then_some(Interruption { cause, length })
    }

    fn beginning(&self, now: Instant) -> Option<(Cause, Instant)> {
        let last_ready = self.last_ready?;
        let was_paused = now.duration_since(last_ready) >= PAUSED_AFTER;
        self.open.or(was_paused.then_some((Cause::AgentPaused, last_ready)))
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            Cause::AgentPaused => "this agent was stopped or overloaded",
            Cause::Closed => "the connection to the member ended",
            Cause::Silent => "the member or the network was silent",
            Cause::Unready => "the member was not ready",
        };
        write!(f, "{:.1}s: {cause}", self.length.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes times in milliseconds after a beat, and returns what the next ready member ends.
    fn ended(failures: &[(Cause, u64)], ready_at: u64) -> Option<(Cause, u128)> {
        let (mut interruptions, start) = (Interruptions::default(), Instant::now());
        assert_eq!(interruptions.ready(start), None);
        for &(cause, at) in failures {
            interruptions.failed(cause, start + Duration::from_millis(at));
        }
        let ended = interruptions.ready(start + Duration::from_millis(ready_at))?;
        Some((ended.cause, ended.length.as_millis()))
    }

    #[test]
    fn beats_and_quick_switches_are_no_interruptions() {
        assert_eq!(ended(&[], 500), None);
        assert_eq!(ended(&[(Cause::Unready, 450), (Cause::Closed, 900)], 1_400), None);
        assert_eq!(ended(&[(Cause::Closed, 490)], 1_600), None);
    }

    #[test]
    fn the_first_cause_counts_and_a_silence_begins_with_the_last_beat() {
        let silence = [(Cause::Silent, 1_200), (Cause::Closed, 4_200)];
        assert_eq!(ended(&silence, 5_000), Some((Cause::Silent, 5_000)));
        assert_eq!(ended(&[(Cause::Closed, 400)], 3_400), Some((Cause::Closed, 3_000)));
    }

    #[test]
    fn an_agent_does_not_blame_its_own_pause_on_the_member() {
        assert_eq!(ended(&[], 3_000), Some((Cause::AgentPaused, 3_000)));
        for cause in [Cause::Closed, Cause::Silent] {
            assert_eq!(ended(&[(cause, 3_000)], 3_100), Some((Cause::AgentPaused, 3_100)));
        }
    }

    #[test]
    fn an_interruption_explains_losses_while_it_lasts_and_shortly_afterwards() {
        let (mut interruptions, mut now) = (Interruptions::default(), Instant::now());
        interruptions.failed(Cause::Closed, now);
        now += RECENT_FOR;
        assert_eq!(interruptions.ready(now), None, "the start is no interruption");

        interruptions.failed(Cause::Unready, now);
        now += SILENT_AFTER;
        let unready = Some(Interruption { cause: Cause::Unready, length: SILENT_AFTER });
        assert_eq!(interruptions.recent(now), unready);

        let forgotten_at = now + RECENT_FOR;
        while now < forgotten_at {
            interruptions.ready(now);
            assert_eq!(interruptions.recent(now), unready);
            now += BEAT_EVERY;
        }
        assert_eq!(interruptions.recent(now), None);
    }
}
