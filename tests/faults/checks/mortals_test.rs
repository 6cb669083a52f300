//! Gives the checks of `mortals.rs` grants that end too early, too late, and on time.

use std::ops::Range;

use serde_json::{Value, json};

use super::checks_test::{NONE, failing, history};
use super::mortals::handovers;
use crate::history::SECOND;

type Events = Vec<(i64, u32, Value)>;

const PARENT: Option<u32> = Some(71);
const CHILD: Option<u32> = Some(72);

/// Each host has its number as its token.
fn lock(at: i64, host: u32, until: i64, process: Option<u32>) -> Events {
    let mut events = step(at, host, until, process);
    events[0].2["mortal_grant"]["over_by"] = (until * SECOND).into();
    events
}

fn step(at: i64, host: u32, until: i64, process: Option<u32>) -> Events {
    let grant = json!({"name": "l", "token": host, "until": until * SECOND, "process": process});
    vec![(at, host, json!({"mortal_grant": grant}))]
}

fn death(at: i64, process: Option<u32>) -> Events {
    ["ending", "exited"].map(|event| (at, 1, json!({event: {"process": process}}))).into()
}

fn probes(seconds: Range<i64>, found: &str) -> Events {
    let probe = |at| json!({"name": "l", "token": 1, "sent": at * SECOND, "found": found});
    seconds.map(|at| (at, 1, json!({"probed": probe(at)}))).collect()
}

fn held(seconds: Range<i64>) -> Events {
    probes(seconds, "held")
}

fn judge(parts: &[Events]) -> Vec<&'static str> {
    failing(&parts.concat())
}

#[test]
fn only_the_death_of_the_watched_process_ends_a_grant_early() {
    let judge = |watched, died| judge(&[lock(1, 1, 9, watched), died, lock(4, 2, 9, None)]);
    assert_eq!(judge(PARENT, death(3, PARENT)), NONE);
    assert_eq!(judge(PARENT, death(5, PARENT)), ["steps_exclusive"]);
    assert_eq!(judge(PARENT, death(3, CHILD)), ["steps_exclusive"]);
    assert_eq!(judge(None, death(3, PARENT)), ["steps_exclusive"]);
}

#[test]
fn a_twin_is_served_only_after_the_step_of_a_watched_process() {
    let twin = vec![(4, 1, json!({"twin_served": {"name": "l", "token": 1, "process": 73}}))];
    let judge = |until, watched, died| judge(&[step(1, 1, until, watched), died, twin.clone()]);
    assert_eq!(judge(9, PARENT, Vec::new()), ["one_process"]);
    assert_eq!(judge(3, PARENT, Vec::new()), NONE);
    assert_eq!(judge(9, PARENT, death(3, PARENT)), NONE);
    assert_eq!(judge(9, None, Vec::new()), NONE);
}

#[test]
fn a_parent_and_its_child_each_keep_their_grant() {
    for (first, last) in [(PARENT, CHILD), (CHILD, PARENT)] {
        let both = [lock(1, 1, 30, PARENT), lock(2, 1, 30, CHILD)].concat();
        let judge = |then| judge(&[both.clone(), death(3, first), death(10, last), then]);
        assert_eq!(judge(lock(9, 2, 30, None)), ["steps_exclusive"]);
        assert_eq!(judge(lock(11, 2, 30, None)), NONE);
    }
}

#[test]
fn only_the_process_of_the_last_request_must_be_watched() {
    let judge = |second, end| {
        let grants = [lock(1, 1, 10, PARENT), lock(2, 1, 30, second)].concat();
        judge(&[grants, death(3, PARENT), death(3, CHILD), held(1..end)])
    };
    assert_eq!(judge(PARENT, 7), NONE);
    assert_eq!(judge(PARENT, 8), ["ends_at_exit"]);
    assert_eq!(judge(CHILD, 14), NONE);
    assert_eq!(judge(CHILD, 15), ["ends_on_time"]);
}

#[test]
fn a_lock_ends_a_second_after_its_time_and_a_step_only_at_a_death() {
    assert_eq!(judge(&[lock(1, 1, 5, None), held(1..9), probes(9..10, "ended")]), NONE);
    assert_eq!(judge(&[lock(1, 1, 5, None), held(1..10)]), ["ends_on_time"]);
    assert_eq!(judge(&[lock(1, 1, 5, PARENT), held(1..20)]), ["ends_on_time"]);
    assert_eq!(judge(&[step(1, 1, 5, PARENT), held(1..20)]), NONE);
    assert_eq!(judge(&[step(1, 1, 5, PARENT), death(3, PARENT), held(1..20)]), ["ends_at_exit"]);
}

#[test]
fn an_extension_without_a_response_may_have_been_granted() {
    let extending = vec![(2, 1, json!({"extending": {"name": "l", "token": 1}}))];
    let judge = |response| judge(&[lock(1, 1, 5, None), extending.clone(), response, held(1..20)]);
    assert_eq!(judge(Vec::new()), NONE);
    assert_eq!(judge(lock(3, 1, 18, None)), NONE);
    assert_eq!(judge(lock(3, 1, 8, None)), ["ends_on_time"]);
}

#[test]
fn an_owners_extension_without_a_response_ends_on_time_or_with_its_process() {
    let extending = json!({"extending": {"name": "l", "token": 1, "is_owned": true}});
    let failure = json!({"not_extended": {"name": "l", "token": 1, "over_by": 9 * SECOND}});
    let before = [lock(1, 1, 5, PARENT), vec![(2, 1, extending)]].concat();
    let judge = |then, end| judge(&[before.clone(), then, held(1..end)]);
    assert_eq!(judge(Vec::new(), 20), NONE);
    assert_eq!(judge(death(3, PARENT), 20), ["ends_at_exit"]);
    assert_eq!(judge(vec![(3, 1, failure.clone())], 13), NONE);
    assert_eq!(judge(vec![(3, 1, failure)], 14), ["ends_on_time"]);
}

#[test]
fn a_daemon_that_could_not_write_gets_time_to_repeat_its_release() {
    for trouble in [probes(4..7, "failure"), Vec::new()] {
        let judge = |end| judge(&[lock(1, 1, 5, None), held(1..4), trouble.clone(), held(7..end)]);
        assert_eq!(judge(15), NONE);
        assert_eq!(judge(16), ["ends_on_time"]);
    }
}

#[test]
fn a_handover_needs_a_watched_process_and_a_new_token() {
    let count = |watched, next| {
        handovers(&history(&[lock(1, 1, 5, watched), lock(4, next, 9, None)].concat())).count()
    };
    assert_eq!(count(PARENT, 2), 1);
    assert_eq!(count(None, 2), 0);
    assert_eq!(count(PARENT, 1), 0);
}
