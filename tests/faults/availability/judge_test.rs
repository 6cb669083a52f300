//! Gives each rule of availability a round that breaks it, and a similar one that does not.

use super::judge::judge;
use super::report::Report;
use super::round::{Round, carry_over};
use super::scenario::Fault::{self, *};
use super::scenario::{DEFAULT, SERVICES, Scenario, Target};
use crate::history::{Delay, Event, Record, SECOND, Time};

const NONE: [&str; 0] = [];
const DISTURBED: [&str; 1] = ["undisturbed"];
const GREEN: [&str; 1] = ["recovered_or_reported"];

/// Parses events such as `12.5 h2 lacks long`. At first, h1 leads and h2 has all virtual IPs. The
/// command is listed with a problem, so that most histories need no records of it.
fn history(events: &str) -> Vec<Record> {
    let time = |word: &str| (word.parse::<f64>().unwrap() * SECOND as f64) as Time;
    let listed = |problem: &str, starting| Event::Listed {
        problems: vec!["command".into(), problem.into()],
        starting,
    };
    let parse = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let host = words[1].to_owned();
        let mut pid = 0;
        let event = match words[2..] {
            ["has", name] => Event::Address { service: name.into(), is_present: true },
            ["lacks", name] => Event::Address { service: name.into(), is_present: false },
            ["works", process] => {
                pid = process.parse().unwrap();
                Event::Working { lock: "command".into(), token: 1 }
            }
            ["leads", term] => Event::Leads { term: term.parse().unwrap() },
            ["followed"] => Event::Followed,
            ["green"] => listed("", vec![]),
            ["problem", name] => listed(name, vec![]),
            ["starting", name] => listed("", vec![(name.into(), host.clone())]),
            ["stalled", span] => Event::Measured { delay: Delay::MachineStall, took: time(span) },
            ["end"] => Event::Healed,
            _ => panic!("no event: {line}"),
        };
        Record { at: time(words[0]), host, pid, event }
    };

    let frame = "-9 h1 leads 1, -9 h2 followed, -9 h2 has default, -9 h2 has long, \
                 -9 h2 has follower, 99 h5 end";
    let mut history: Vec<Record> = frame.split(", ").chain(events.split(", ")).map(parse).collect();
    history.sort_by_key(|record| record.at);
    history
}

fn round<'a>(fault: Fault, victim: &'a str, history: &'a [Record]) -> Round<'a> {
    Round { fault, victim, began: 0, healed: fault.length().unwrap_or(60 * SECOND), history }
}

fn failing(fault: Fault, victim: &str, events: &str) -> Vec<&'static str> {
    let findings = judge(&round(fault, victim, &history(events)));
    findings
        .into_iter()
        .map(|it| it.broken_assumption.map_or(it.violation.check, |_| "inconclusive"))
        .collect()
}

#[test]
fn only_the_victim_may_lose_a_service() {
    let blink = "1 h2 lacks default, 1.001 h2 has default";
    assert_eq!(failing(Crash, "h1", blink), DISTURBED);
    assert_eq!(failing(Crash, "h2", blink), NONE);
    assert_eq!(failing(Crash, "h2", "-1 h2 lacks default"), DISTURBED);

    let moves_back = "1 h2 lacks default, 3 h3 has default, 61 h3 lacks default, 62 h2 has default";
    assert_eq!(failing(Isolate, "h2", moves_back), DISTURBED);
}

#[test]
fn a_command_is_interrupted_if_its_process_ends() {
    assert_eq!(failing(Crash, "h1", "-1 h2 works 7, 99 h2 works 7"), NONE);
    assert_eq!(failing(Crash, "h1", "-1 h2 works 7, 2 h2 works 7"), DISTURBED);
    assert_eq!(failing(Crash, "h1", "98.9 h2 works 7, 99 h2 works 8"), DISTURBED);
}

#[test]
fn a_stall_stops_only_what_has_no_time_left() {
    assert_eq!(failing(Pause, "h2", "1 h2 lacks default"), NONE);
    assert_eq!(failing(Pause, "h2", "4 h2 lacks long"), DISTURBED);
    for fault in [ShortPause, LinkFlap, Restart, StorageStall] {
        assert_eq!(failing(fault, "h2", "1 h2 lacks default"), DISTURBED);
    }
}

#[test]
fn a_slow_leader_costs_only_short_leases_and_is_replaced() {
    assert_eq!(failing(Slow, "h1", "2 h2 lacks default, 9 h3 leads 2"), NONE);
    assert_eq!(failing(Slow, "h1", "2 h2 lacks long, 9 h3 leads 2"), DISTURBED);
    assert_eq!(failing(Slow, "h1", "3 h3 leads 2, 7 h2 lacks default"), DISTURBED);
    assert_eq!(failing(Slow, "h3", "2 h2 lacks default"), DISTURBED);
    assert_eq!(failing(Lossy, "h1", "11 h3 leads 2"), ["slow_leader_replaced"]);
    assert_eq!(failing(Slow, "h1", "3 h3 leads 2, 20 h1 leads 3"), ["slow_leader_replaced"]);
    assert_eq!(failing(Slow, "h1", "3 h3 leads 2, 61 h1 leads 3"), NONE);
}

#[test]
fn an_outage_must_end_or_be_reported_in_time() {
    let after_loss = |events| failing(VerySlow, "h2", &format!("1 h2 lacks default, {events}"));
    assert_eq!(after_loss("18 h5 green"), NONE);
    assert_eq!(after_loss("19 h5 green"), GREEN);
    assert_eq!(after_loss("18 h3 has default, 19 h5 green"), NONE);
    assert_eq!(after_loss("19 h5 problem default"), NONE);
    assert_eq!(after_loss("19 h5 problem long"), GREEN);
    assert_eq!(after_loss("19 h5 problem default, 30 h5 green"), GREEN);
    assert_eq!(after_loss("19 h3 starting default"), NONE);
    assert_eq!(after_loss("19 h2 starting default"), GREEN);

    // Flapping does not restart the countdown, but a recovery or the repair does.
    assert_eq!(after_loss("9 h2 has default, 10 h2 lacks default, 19 h5 green"), GREEN);
    assert_eq!(after_loss("2 h2 has default, 10 h2 lacks default, 19 h5 green"), NONE);
    assert_eq!(after_loss("61 h5 green"), NONE);
    assert_eq!(after_loss("79 h5 green"), GREEN);
}

#[test]
fn an_address_on_the_wrong_host_is_an_outage() {
    assert_eq!(failing(FullDisk, "h2", "30 h5 green"), NONE);
    assert_eq!(failing(FullDisk, "h2", "5 h3 followed, 30 h5 green"), GREEN);
    assert_eq!(failing(Isolate, "h2", "30 h5 problem follower"), GREEN);
    assert_eq!(failing(Isolate, "h2", "3 h3 has long"), ["address_exclusive"]);
}

#[test]
fn a_gap_begins_when_clients_cannot_reach_the_holder() {
    let history = history("1 h2 lacks default, 3 h3 has default");
    for (fault, from) in [(Isolate, 0), (DeadDaemon, SECOND)] {
        let gaps = round(fault, "h2", &history).gaps(&DEFAULT);
        assert_eq!(
            Vec::from_iter(gaps.iter().map(|gap| (gap.from, gap.until))),
            [(from, 3 * SECOND)]
        );
    }
}

#[test]
fn the_next_round_begins_with_the_holders_the_leader_and_the_key() {
    let next = carry_over(&history("1 h2 lacks default, 3 h3 has default, 99 h4 works 7"));
    let hosts: Vec<&str> = next.iter().map(|record| record.host.as_str()).collect();
    assert_eq!(hosts[..SERVICES.len()], ["h3", "h2", "h2", "h4"]);
    assert_eq!(hosts[SERVICES.len()..], ["h1", "h2"]);
}

#[test]
fn a_broken_assumption_must_be_large_and_recent_to_explain_anything() {
    let with_loss = |events| failing(Isolate, "h1", &format!("1.5 h2 lacks default, {events}"));
    assert_eq!(with_loss("1 h5 stalled 0.3"), ["inconclusive"]);
    assert_eq!(with_loss("1 h5 stalled 0.2"), DISTURBED);
    assert_eq!(with_loss("-2 h5 stalled 0.3"), DISTURBED);
    assert_eq!(with_loss("2 h5 stalled 0.3"), DISTURBED);
    assert_eq!(with_loss("2 h3 leads 3"), ["inconclusive"]);
    assert_eq!(with_loss("2 h3 leads 2"), DISTURBED);
    assert_eq!(failing(Isolate, "h1", "1 h5 stalled 1, 1 h2 lacks long, 2 h3 leads 3"), DISTURBED);
    assert_eq!(failing(Slow, "h2", "1 h2 lacks default, 18 h5 stalled 1, 19 h5 green"), GREEN);
}

#[test]
fn a_run_fails_on_one_violation_or_on_many_inconclusive_rounds() {
    let passes = |clean_rounds, last_round| {
        let mut report = Report::default();
        for events in std::iter::repeat_n("1 h3 leads 2", clean_rounds).chain([last_round]) {
            let history = history(events);
            let round = round(Crash, "h1", &history);
            report.add(Scenario(Crash, Target::Leader), &round, &judge(&round));
        }
        report.has_passed()
    };
    assert!(passes(49, "1 h5 stalled 1, 1 h2 lacks default"));
    assert!(!passes(48, "1 h5 stalled 1, 1 h2 lacks default"));
    assert!(!passes(99, "1 h2 lacks default"));
}
