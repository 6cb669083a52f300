//! Shows the current and previous holders of a lock or election, and why each of them ended.

use std::time::Duration;

use quorumd_base::AgentName;
use quorumd_client::messages::{CauseCode, LockView, Timed};
use quorumd_client::{EndReason, PastHolder, Place};
use quorumd_supervisor::candidate::queue::holder;
use quorumd_support::os::time_text;
use quorumd_support::terminal::escaped;

use crate::output::table;

/// Stands for a former member whose name is forgotten.
const REMOVED: &str = "a removed node";
/// A single timed lock that runs out may only have been slow.
const UNRELEASED_TURNS_MIN: usize = 2;

/// Returns `@RULE` for the host of an agent. Lists show that in place of the rule's user id.
pub(crate) fn agent_rule(host: Option<&str>) -> Option<String> {
    Some(AgentName::parse(host?)?.without_host().to_string())
}

/// Returns a table of the current and previous holders, newest first.
pub(crate) fn history_page(holders: &[Place], past: &[PastHolder]) -> String {
    if holders.is_empty() && past.is_empty() {
        return "no holders are on record".to_owned();
    }
    let mut rows = vec![["HELD BY", "SINCE", "UNTIL", "END", "INFO"].map(str::to_owned).to_vec()];
    rows.extend(holders.iter().rev().map(|place| {
        let timed = place.timed;
        // A shared holder may have waited for any time after it has joined the queue.
        let joined = place.joined_ms.map(|at| format!("{} or later", time(at)));
        let since = place.since_ms.map(time).or(joined).unwrap_or_default();
        let holder = holder(place.node.as_deref().unwrap_or(REMOVED), place.pid, place.uid);
        let until = timed.and_then(|it| it.ends_at_ms).map_or_else(|| "now".to_owned(), time);
        let end = match timed {
            Some(timed) => format!("still held, timed{}", expiry(timed)),
            None => String::new(),
        };
        vec![holder, since, until, end, escaped(place.info.as_bytes())]
    }));
    rows.extend(past.iter().map(|past| {
        let holder = holder(host_of(past), past.pid, Some(past.uid));
        let since = time(past.since_ms);
        let until = time(past.until_ms);
        let unreleased = if has_run_out(past) { ", but was never released" } else { "" };
        vec![holder, since, until, reason(past) + unreleased, escaped(past.info.as_bytes())]
    }));
    table(&rows)
}

/// Names a process that lets one turn after the other run out, and still has entries in the queue.
pub(crate) fn unreleased_note(lock: &LockView) -> Option<String> {
    let history = lock.history.as_deref()?;
    let last = history.first()?;
    let process = (&last.node, Some(last.pid?));

    let is_unreleased = |it: &&PastHolder| (&it.node, it.pid) == process && has_run_out(it);
    let turns = history.iter().take_while(is_unreleased).count();
    let entries = lock.holders.iter().chain(&lock.waiters);
    let left = entries.filter(|it| (&it.node, it.pid) == process).count();

    (turns >= UNRELEASED_TURNS_MIN && left > 0).then(|| {
        format!(
            "{} has not released the lock in its last {turns} turns, and has {left} more in the \
             queue. If it normally releases the lock, that process hangs",
            holder(host_of(last), last.pid, Some(last.uid))
        )
    })
}

/// Says that a lock is timed, and when it ends if that is known.
pub(crate) fn timed_text(timed: Timed) -> String {
    let end = timed.ends_at_ms.map(|at| format!(", ends {}", time(at))).unwrap_or_default();
    format!("timed{end}{}", expiry(timed))
}

fn expiry(timed: Timed) -> String {
    let text = |at| format!(" (by {} if its daemon fails or restarts)", time(at));
    timed.expires_at_ms.map(text).unwrap_or_default()
}

pub(crate) fn host_of(past: &PastHolder) -> &str {
    past.node.as_deref().unwrap_or(REMOVED)
}

fn time(since_1970_ms: u64) -> String {
    time_text(Duration::from_millis(since_1970_ms))
}

/// Returns why a past holder no longer holds.
pub(crate) fn reason(past: &PastHolder) -> String {
    let reason = match past.end {
        EndReason::Exited => "exited or disconnected",
        // The daemon states a cause if the expiry was planned, as that of a timed lock is.
        EndReason::Expired => {
            return escaped(past.cause.as_deref().unwrap_or("lease expired").as_bytes());
        }
        EndReason::Failed => "failed",
        EndReason::NodeLost => "host lost",
        EndReason::NodeRestarted => "daemon restarted",
        EndReason::Released => "released",
        EndReason::Revoked => {
            let by = past.revoked_by.as_ref();
            let by = by.map(|by| holder(by.node.as_deref().unwrap_or(REMOVED), None, Some(by.uid)));
            return format!("ended by {}", by.as_deref().unwrap_or("another user"));
        }
        EndReason::Unknown => "unknown",
    };
    let cause = past.cause.as_ref().map(|cause| format!(": {}", escaped(cause.as_bytes())));
    format!("{reason}{}", cause.unwrap_or_default())
}

/// Returns true if this was a timed lock that its holder has not released.
fn has_run_out(past: &PastHolder) -> bool {
    past.end == EndReason::Expired && past.cause_code == Some(CauseCode::TimeUp)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_newest_holder_is_the_first() {
        let place = r#"{"token":9,"lease":"2","node":"n1","pid":4,"uid":0,"info":"x",
                        "since_ms":120000}"#;
        let holders: [Place; 1] = [serde_json::from_str(place).unwrap()];
        let past = r#"[{"token":7,"node":"n2","pid":null,"uid":0,"info":"","since_ms":60000,
                        "until_ms":119000,"end":"revoked","revoked_by":{"node":"n3","uid":5}},
                       {"token":5,"node":null,"pid":8,"uid":0,"info":"","since_ms":0,
                        "until_ms":60000,"end":"node_lost"}]"#;
        let past: Vec<PastHolder> = serde_json::from_str(past).unwrap();
        let wanted = "\
HELD BY                     SINCE                 UNTIL                 END                INFO
n1 pid 4 uid 0              1970-01-01T00:02:00Z  now                                      x
n2 uid 0                    1970-01-01T00:01:00Z  1970-01-01T00:01:59Z  ended by n3 uid 5
a removed node pid 8 uid 0  1970-01-01T00:00:00Z  1970-01-01T00:01:00Z  host lost";
        assert_eq!(history_page(&holders, &past), wanted);

        let shared = r#"{"token":9,"lease":"2","mode":"shared","joined_ms":0}"#;
        let page = history_page(&[serde_json::from_str(shared).unwrap()], &[]);
        assert!(page.contains("1970-01-01T00:00:00Z or later  now"), "{page}");
    }

    #[test]
    fn only_a_process_that_keeps_missing_its_turns_is_named() {
        // Each turn is a pid, with `!` if it ran out. The newest is the first.
        for (turns, waiter, is_named) in [
            ("4! 4! 5", 4, true),
            ("4! 4!", 5, false),
            ("4! 5! 4!", 4, false),
            ("4! 4 4!", 4, false),
            ("4 4! 4!", 4, false),
        ] {
            let past = |turn: &str| {
                let end = if turn.ends_with('!') { "expired" } else { "released" };
                json!({"token": 1, "node": "n1", "pid": turn[..1].parse::<u32>().unwrap(),
                    "uid": 0, "info": "", "since_ms": 0, "until_ms": 0, "end": end,
                    "cause": turn.ends_with('!').then_some("ended on time")})
            };
            let lock = json!({"name": "l", "slots": 1,
                "waiters": [{"token": 2, "lease": "2", "node": "n1", "pid": waiter}],
                "history": Vec::from_iter(turns.split(' ').map(past))});
            let note = unreleased_note(&serde_json::from_value(lock).unwrap());
            assert_eq!(note.is_some(), is_named, "{turns}: {note:?}");
        }
    }
}
