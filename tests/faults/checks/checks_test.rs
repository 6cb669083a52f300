//! Gives each check a short history that breaks its guarantee, and a similar one that does not.

use serde_json::{Value, json};

use super::{check, progress};
use crate::history::{Record, SECOND};
use crate::machine::programs::{LOCKS, SLOW_ELECTION, STEP_ELECTIONS};

/// Each event has its time in seconds, and the number of its host and process.
pub fn history(events: &[(i64, u32, Value)]) -> Vec<Record> {
    let records = events.iter().cloned().map(|(seconds, pid, event)| {
        let event = serde_json::from_value(event).unwrap();
        Record { at: seconds * SECOND, host: format!("h{pid}"), pid, event }
    });
    let mut history: Vec<Record> = records.collect();
    history.sort_by_key(|record| record.at);
    history
}

/// Returns the checks that fail.
pub fn failing(events: &[(i64, u32, Value)]) -> Vec<&'static str> {
    check(&history(events)).iter().map(|violation| violation.check).collect()
}

/// Returns the events of operations that follow each other. A null response is unknown.
fn in_turn(operations: &[(Value, Value)]) -> Vec<(i64, u32, Value)> {
    let events = (1..).zip(operations).flat_map(|(number, (request, response))| {
        let is_backup = request.get("save").or(request.get("restore")).is_some();
        let (id, key) = (number.to_string(), if is_backup { "" } else { "k" });
        let call = json!({"call": {"id": id, "client": "http", "key": key, "request": request}});
        let done = (2 * number + 1, 1, json!({"return": {"id": id, "response": response}}));
        [(2 * number, 1, call)].into_iter().chain((!response.is_null()).then_some(done))
    });
    events.collect()
}

fn write(value: &str, revision: u64) -> (Value, Value) {
    (json!({"write": value}), json!({"written": {"revision": revision}}))
}

fn read(value: &str) -> (Value, Value) {
    (json!("read"), json!({"found": value}))
}

pub const NONE: [&str; 0] = [];

#[test]
fn a_read_must_see_the_last_write_or_an_unknown_one() {
    let judge =
        |second: (Value, Value), seen| failing(&in_turn(&[write("a", 1), second, read(seen)]));
    assert_eq!(judge(write("b", 2), "b"), NONE);
    assert_eq!(judge(write("b", 2), "a"), ["linearizable"]);
    assert_eq!(judge((json!({"write": "b"}), Value::Null), "a"), NONE);
    assert_eq!(judge((json!({"write": "b"}), Value::Null), "b"), NONE);
    assert_eq!(judge((json!({"write": "b"}), json!("not_applied")), "b"), ["linearizable"]);
    let swap = |expected| json!({"swap": {"expected": expected, "new": "b"}});
    assert_eq!(judge((swap("a"), write("b", 2).1), "b"), NONE);
    assert_eq!(judge((swap("x"), write("b", 2).1), "b"), ["linearizable"]);
}

#[test]
fn a_restore_must_bring_back_the_value_of_its_backup() {
    let (save, restore) =
        ((json!({"save": 1}), json!("done")), (json!({"restore": 1}), json!("done")));
    let judge = |seen| {
        failing(&in_turn(&[
            write("a", 1),
            save.clone(),
            write("b", 2),
            restore.clone(),
            read(seen),
        ]))
    };
    assert_eq!(judge("a"), NONE);
    assert_eq!(judge("b"), ["linearizable"]);
}

#[test]
fn a_watch_must_deliver_each_write_once_and_in_order() {
    let judge = |delivered: &[(u64, &str)]| {
        let mut events = in_turn(&[write("a", 1), write("b", 2)]);
        events.push((1, 2, json!({"watch_began": {"after": 0}})));
        events.extend(delivered.iter().map(|(revision, value)| {
            (9, 2, json!({"watched": {"revision": revision, "changes": [["k", value]]}}))
        }));
        failing(&events)
    };
    assert_eq!(judge(&[(1, "a"), (2, "b")]), NONE);
    assert_eq!(judge(&[(2, "b")]), ["watch_complete"]);
    assert_eq!(judge(&[(1, "a"), (1, "a")]), ["watch_ordered"]);
    assert_eq!(judge(&[(1, "a"), (2, "b"), (3, "a")]), ["applied_once"]);
    let compacted = |revision: u64| {
        let watch =
            [(1, 2, json!({"watch_began": {"after": 1_000}})), (9, 2, json!("watch_compacted"))];
        failing(&[&in_turn(&[write("a", revision)])[..], &watch].concat())
    };
    assert_eq!([1_005, 5_000].map(compacted), [vec!["watch_resumable"], vec![]]);
    assert_eq!(failing(&[(1, 1, json!({"rendered": {"content": ""}}))]), ["file_whole"]);
}

fn valid(token: u64, until: i64) -> Value {
    json!({"valid": {"lock": "l", "token": token, "until": until * SECOND, "is_bound": true}})
}

#[test]
fn a_validity_ends_early_only_by_the_act_or_the_end_of_its_holder() {
    let judge = |between| failing(&[(1, 1, valid(1, 5)), (2, 1, between), (3, 2, valid(2, 9))]);
    assert_eq!(judge(json!({"releasing": {"lock": "l", "token": 1}})), NONE);
    assert_eq!(judge(json!({"ending": {"process": 1}})), NONE);
    assert_eq!(judge(json!({"ending": {"process": 7}})), ["validity_exclusive"]);
    assert_eq!(judge(json!("freezing")), ["validity_exclusive"]);
    let (mut unbound, end) = (valid(1, 5), json!({"ending": {"process": 1}}));
    unbound["valid"]["is_bound"] = false.into();
    assert_eq!(
        failing(&[(1, 1, unbound), (2, 1, end), (3, 2, valid(2, 9))]),
        ["validity_exclusive"]
    );
}

#[test]
fn tokens_must_increase() {
    let judge = |second| failing(&[(1, 1, valid(5, 2)), (3, 2, valid(second, 4))]);
    assert_eq!([6, 5, 4].map(judge), [vec![], vec!["token_unique"], vec!["validity_exclusive"]]);
}

fn step(candidate: &str, token: u64, until: i64) -> Value {
    let until = until * SECOND;
    json!({"step": {"election": "e", "candidate": candidate, "token": token, "until": until}})
}

#[test]
fn only_its_own_delete_ends_a_step_early() {
    let judge =
        |between| failing(&[(1, 1, step("a", 1, 5)), (2, 1, between), (4, 2, step("b", 2, 9))]);
    let delete = |token: u64| json!({"releasing": {"lock": "e", "token": token}});
    assert_eq!(judge(delete(1)), NONE);
    for event in [delete(7), step("a", 1, 3), json!({"ending": {"process": 1}}), json!("freezing")]
    {
        assert_eq!(judge(event), ["steps_exclusive"]);
    }
}

#[test]
fn each_leader_has_a_greater_token() {
    let judge = |second| failing(&[(1, 1, step("a", 5, 2)), (3, 1, second)]);
    assert_eq!(judge(step("a", 5, 4)), NONE);
    assert_eq!(judge(step("b", 6, 4)), NONE);
    assert_eq!(judge(step("b", 5, 4)), ["token_increases"]);
    assert_eq!(judge(step("b", 4, 4)), ["token_increases"]);
    assert_eq!(judge(step("b", 4, 1)), NONE, "this step was over when its response arrived");
}

#[test]
fn a_leader_gets_a_new_token_only_after_its_steps() {
    let judge = |at| failing(&[(1, 1, step("a", 5, 4)), (at, 1, step("a", 900, 9))]);
    assert_eq!([5, 3].map(judge), [vec![], vec!["steps_exclusive"]]);
}

#[test]
fn an_extension_never_shortens_a_timed_lock() {
    let timed = |token, until| {
        let mut event = valid(token, until);
        event["valid"]["is_bound"] = false.into();
        event
    };
    let judge = |at| failing(&[(1, 1, timed(1, 6)), (2, 1, timed(1, 3)), (at, 2, valid(2, 9))]);
    assert_eq!([7, 4].map(judge), [vec![], vec!["validity_exclusive"]]);
}

fn granted(name: &str, token: u64, sent: i64, revision: u64) -> Value {
    json!({"granted": {"name": name, "token": token, "sent": sent * SECOND, "revision": revision}})
}

#[test]
fn a_host_that_knows_of_a_restore_grants_only_new_tokens() {
    let judge = |outcome: &Value, known_revision, host, grant| {
        let save = (json!({"save": 1}), json!("done"));
        let restore = (json!({"restore": 1}), outcome.clone());
        let mut events = in_turn(&[save, write("a", 16), restore, write("b", 900)]);
        events.extend([(11, 1, granted("e", 14, 10, known_revision)), (13, host, grant)]);
        failing(&events)
    };
    let done = json!("done");
    for name in [STEP_ELECTIONS[0], LOCKS[0]] {
        let old = |sent| granted(name, 14, sent, 901);
        assert_eq!(judge(&done, 900, 1, old(12)), ["token_after_restore"]);
        assert_eq!(judge(&done, 900, 1, granted(name, 899, 12, 901)), NONE);
        assert_eq!(judge(&done, 900, 1, old(5)), NONE, "the response was late");
        assert_eq!(judge(&done, 16, 1, old(12)), NONE, "the host was behind");
        assert_eq!(judge(&done, 900, 2, old(12)), NONE, "only another host knew");
        assert_eq!(judge(&Value::Null, 900, 1, old(12)), NONE, "the restore may have failed");
    }
}

#[test]
fn somebody_who_keeps_calling_is_served_after_the_faults() {
    let judge = |later: &[(&str, u64)]| {
        let grant = |at, (name, token)| (at, 1, granted(name, token, at, token));
        let mut events = vec![grant(1, (SLOW_ELECTION, 1)), grant(1, (LOCKS[0], 2))];
        events.push((2, 0, json!("healed")));
        events.extend(later.iter().map(|it| grant(3, *it)));
        progress::unserved(&history(&events))
    };
    let slow = (SLOW_ELECTION, 3);
    let timed = (LOCKS[0], 4);
    assert_eq!(judge(&[slow, slow, timed]), NONE);
    assert_eq!(judge(&[slow, (STEP_ELECTIONS[0], 5), timed]), ["two steps of slow candidates"]);
    assert_eq!(judge(&[slow, slow, (LOCKS[0], 2)]), ["a timed lock"], "it was only extended");
}

#[test]
fn work_may_be_late_only_on_a_host_that_was_frozen_just_before() {
    let work = json!({"working": {"lock": "l", "token": 1}});
    let judge = |frozen, thawed| {
        let (freeze, thaw) = ((2, frozen, json!("freezing")), (thawed, frozen, json!("thawed")));
        failing(&[(1, 1, work.clone()), freeze, (5, 2, valid(2, 9)), thaw, (7, 1, work.clone())])
    };
    assert_eq!(judge(1, 7), NONE);
    assert_eq!(judge(1, 3), ["work_exclusive"]);
    assert_eq!(judge(3, 7), ["work_exclusive"]);
}

#[test]
fn a_job_and_an_address_have_one_owner() {
    let job = |due| json!({"job_started": {"due": due}});
    assert_eq!(failing(&[(1, 1, job("x")), (2, 2, job("y"))]), NONE);
    assert_eq!(failing(&[(1, 1, job("x")), (2, 2, job("x"))]), ["job_at_most_once"]);
    let address = |since: i64| json!({"has_address": {"since": since * SECOND}});
    assert_eq!(failing(&[(3, 1, address(1)), (5, 2, address(4))]), NONE);
    assert_eq!(failing(&[(3, 1, address(1)), (5, 2, address(2))]), ["address_exclusive"]);
}

#[test]
fn steady_growth_is_a_leak_and_a_peak_is_none() {
    let judge = |size: fn(i64) -> i64| {
        let usage = |at| {
            let (memory_kib, descriptors) = (size(at) * 4096, size(at) * 2);
            let usage = json!({"program": "Daemon", "process": 1, "memory_kib": memory_kib,
                "descriptors": descriptors});
            (at, 1, json!({"usage": usage}))
        };
        failing(&(1..=60).map(usage).collect::<Vec<_>>())
    };
    assert_eq!(judge(|at| at), ["memory_flat", "descriptors_flat"]);
    assert_eq!(judge(|at| if at == 55 { 100 } else { 1 }), NONE);
}

/// The cluster goes back to a state that it had between these seconds.
fn went_back(from: i64, to: i64) -> Value {
    json!({"went_back": {"to": {"start": from * SECOND, "end": to * SECOND}}})
}

fn lost_everything() -> Value {
    json!({"went_back": {"to": null}})
}

/// Returns the events of operations, with a loss between those `before` and those `after` it. The
/// operation with the number n lasts from second 2n to second 2n + 1.
fn around(
    before: &[(Value, Value)],
    loss: Value,
    after: &[(Value, Value)],
) -> Vec<(i64, u32, Value)> {
    let pause = (json!("read"), json!("not_applied"));
    let mut events = in_turn(&[before, &[pause], after].concat());
    events.push((2 * before.len() as i64 + 3, 0, loss));
    events
}

#[test]
fn a_snapshot_loses_only_the_writes_since_it_was_taken() {
    let writes = [write("a", 1), write("b", 2), write("c", 3)];
    let judge = |loss, seen: Value| {
        failing(&around(&writes, loss, &[(json!("read"), json!({"found": seen}))]))
    };
    assert_eq!(judge(went_back(6, 8), json!("c")), NONE);
    assert_eq!(judge(went_back(6, 8), json!("b")), NONE);
    assert_eq!(judge(went_back(6, 8), json!("a")), ["linearizable"]);
    assert_eq!(judge(went_back(6, 8), Value::Null), ["linearizable"]);
    assert_eq!(judge(lost_everything(), Value::Null), NONE);
    assert_eq!(judge(lost_everything(), json!("c")), ["linearizable"]);
}

#[test]
fn no_host_serves_the_lost_history() {
    let judge = |after: &[(Value, Value)]| {
        failing(&around(&[write("a", 1), write("b", 2)], went_back(4, 6), after))
    };
    assert_eq!(judge(&[read("a"), write("c", 900), read("c")]), NONE);
    assert_eq!(judge(&[read("a"), write("c", 900), read("b")]), ["linearizable"]);
    assert_eq!(judge(&[read("a"), read("b")]), ["linearizable"]);
}

#[test]
fn only_a_write_that_spans_a_loss_can_take_effect_twice() {
    let judge = |response| {
        let before = [write("a", 1), (json!({"write": "b"}), response), read("b")];
        failing(&around(&before, went_back(4, 8), &[read("a"), read("b")]))
    };
    assert_eq!(judge(Value::Null), NONE);
    assert_eq!(judge(write("b", 2).1), ["linearizable"]);
}

#[test]
fn a_watch_may_lack_only_lost_writes() {
    let judge = |loss| {
        let mut events = around(&[write("a", 1), write("b", 2)], loss, &[write("c", 900)]);
        events.push((8, 2, json!({"watch_began": {"after": 1}})));
        events.push((11, 2, json!({"watched": {"revision": 900, "changes": [["k", "c"]]}})));
        failing(&events)
    };
    assert_eq!(judge(went_back(4, 6)), NONE);
    assert_eq!(judge(went_back(6, 6)), ["watch_complete"]);
}

#[test]
fn a_lock_has_two_holders_only_if_its_grant_was_lost() {
    let judge = |loss| failing(&[(3, 1, valid(5, 9)), (6, 0, loss), (7, 2, valid(900, 9))]);
    assert_eq!(judge(went_back(2, 6)), NONE);
    assert_eq!(judge(lost_everything()), NONE);
    assert_eq!(judge(went_back(4, 6)), ["validity_exclusive"], "the snapshot has the lock");

    let both_after = [(1, 0, lost_everything()), (3, 1, valid(5, 9)), (7, 2, valid(6, 9))];
    assert_eq!(failing(&both_after), ["validity_exclusive"]);
    let both_before = [(3, 1, valid(5, 9)), (7, 2, valid(6, 9)), (8, 0, lost_everything())];
    assert_eq!(failing(&both_before), ["validity_exclusive"]);

    let judge = |loss| failing(&[(3, 1, step("a", 5, 9)), (6, 0, loss), (7, 2, step("b", 6, 9))]);
    assert_eq!([went_back(2, 6), went_back(4, 6)].map(judge), [vec![], vec!["steps_exclusive"]]);
}

#[test]
fn tokens_rise_whatever_is_lost() {
    for loss in [went_back(0, 4), lost_everything()] {
        let judge = |first, second| failing(&[(1, 1, first), (4, 0, loss.clone()), (5, 2, second)]);
        assert_eq!(judge(valid(5, 2), valid(6, 9)), NONE);
        assert_eq!(judge(valid(5, 2), valid(5, 9)), ["token_unique"]);
        assert_eq!(judge(valid(5, 2), valid(4, 9)), ["token_after_loss"]);
        assert_eq!(judge(step("a", 5, 2), step("b", 5, 9)), ["token_increases"]);
    }
}

#[test]
fn a_job_or_an_address_has_a_second_owner_only_if_the_first_was_lost() {
    let job = json!({"job_started": {"due": "x"}});
    let judge = |loss| failing(&[(3, 1, job.clone()), (6, 0, loss), (7, 2, job.clone())]);
    assert_eq!([went_back(2, 6), went_back(4, 6)].map(judge), [vec![], vec!["job_at_most_once"]]);

    let address = |since: i64| json!({"has_address": {"since": since * SECOND}});
    let judge =
        |loss| failing(&[(5, 1, address(3)), (6, 0, loss), (8, 1, address(5)), (9, 2, address(7))]);
    assert_eq!([went_back(2, 6), went_back(4, 6)].map(judge), [vec![], vec!["address_exclusive"]]);
}
