//! Adds up the silence of an ephemeral learner over the terms of several leaders.
//!
//! A leader measures a silence only from its own election, so it leaves its total in the learner's
//! record. A date would not do: a wrong clock or an outage of the cluster would count as silence.

use quorumd_base::{Index, Span, Term};
use quorumd_engine::raft::Progress;

use crate::enroll::state::records::Silence;

/// A silence is recorded each time it has grown by this, or by an eighth of the limit if that is
/// less. So the restart of a learner costs no write.
const STEP_MS: u64 = 30_000;

/// Returns the silence so far, as the leader of `term` knows it. `None` means that the learner
/// responds.
pub(super) fn measure(
    recorded: Option<Silence>,
    term: Term,
    progress: Progress,
) -> Option<Silence> {
    let term = term.get();
    // A new leader takes all members for active, so only a matched entry shows a response.
    let earlier_ms = match recorded {
        Some(_) if progress.matched > Index(0) => 0,
        Some(recorded) if progress.recent_active => return Some(recorded),
        Some(recorded) if recorded.term == term => recorded.earlier_ms,
        Some(recorded) => recorded.total_ms,
        None => 0,
    };
    let total_ms = earlier_ms.saturating_add(progress.silent_for.as_millis());
    (!progress.recent_active).then_some(Silence { term, earlier_ms, total_ms })
}

/// Returns true if the record should change to the `measured` silence. The steps grow, so that a
/// month takes some dozens of writes, and a change of the leader loses at most a fifth of its term.
pub(super) fn is_worth_recording(
    recorded: Option<Silence>,
    measured: Option<Silence>,
    limit: Span,
) -> bool {
    let total = |silence: Option<Silence>| silence.map_or(0, |it| it.total_ms);
    let Some(growth) = total(measured).checked_sub(total(recorded)) else { return true };

    let of_this_term = measured.map_or(0, |it| it.total_ms.saturating_sub(it.earlier_ms));
    growth >= STEP_MS.min(limit.as_millis() / 8).max(of_this_term / 5)
}

#[cfg(test)]
mod tests {
    use quorumd_engine::raft::ProgressState;

    use super::*;

    const DAY: u64 = 24 * 60 * 60;

    fn progress(matched: u64, silent_seconds: u64) -> Progress {
        Progress {
            state: ProgressState::Probe,
            matched: Index(matched),
            next: Index(matched + 1),
            recent_active: silent_seconds == 0,
            silent_for: Span::from_secs(silent_seconds),
            cut_off: false,
        }
    }

    #[test]
    fn daily_leader_changes_lose_little_of_a_silence_and_cost_few_writes() {
        let mut recorded = None;
        let mut writes = 0;
        for term in 1..=10 {
            for seconds in (0..DAY).step_by(2) {
                let measured = measure(recorded, Term(term), progress(0, seconds));
                if is_worth_recording(recorded, measured, Span::from_secs(30 * DAY)) {
                    recorded = measured;
                    writes += 1;
                }
            }
        }
        let days = recorded.unwrap().total_ms / 1_000 / DAY;
        assert!((8..10).contains(&days) && writes < 400, "{days} days, {writes} writes");
    }

    #[test]
    fn only_a_response_ends_a_silence() {
        let recorded = Some(Silence { term: 1, earlier_ms: 0, total_ms: 60_000 });
        for (matched, seconds, total_ms) in
            [(0, 0, Some(60_000)), (0, 5, Some(65_000)), (7, 0, None), (7, 5, Some(5_000))]
        {
            let measured = measure(recorded, Term(2), progress(matched, seconds));
            assert_eq!(measured.map(|it| it.total_ms), total_ms);
            assert_eq!(is_worth_recording(recorded, measured, Span::from_secs(DAY)), matched > 0);
        }
    }
}
