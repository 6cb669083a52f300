//! Checks how the failover benchmark turns events into its figures.

#[path = "../benches/failover/rounds.rs"]
mod rounds;

use rounds::{Round, Span};

fn read(events: &str) -> Vec<Round> {
    rounds::read(&events.replace(", ", "\n")).unwrap()
}

#[test]
fn outages_of_a_round_add_up_and_begin_at_the_last_answer() {
    let rounds = read(
        "1 silent, 2 answers a, 3 fault a, 4 repair, 5 settled, 9 load 1.5, 10 fault a, \
         9.5 silent, 13 answers b, 20 repair, 21 silent, 22 answers a, 23 settled, 24 fault a",
    );
    assert_eq!(rounds.len(), 2);
    assert_eq!(rounds[0].outage, Span::default());
    assert_eq!(rounds[1].outage, Span { seconds: 4.5, until_repair: false });
    assert_eq!(rounds[1].load, 1.5);
}

#[test]
fn the_address_of_a_stopped_host_counts_when_it_continues() {
    let rounds = read(
        "0 has a, 1 fault a, 1 halts a, 4 has b, 11 repair, 12 runs a, 12.25 lacks a, 15 settled",
    );
    assert_eq!(rounds[0].overlap, Span { seconds: 0.25, until_repair: false });
}

#[test]
fn an_overlap_that_only_the_repair_ends_is_marked() {
    let rounds = read("0 has a, 1 fault a, 4 has b, 11 repair, 12 lacks a, 15 settled");
    assert_eq!(rounds[0].overlap, Span { seconds: 8.0, until_repair: true });
}

#[test]
fn a_short_gap_at_the_repair_only_adds_its_length() {
    let rounds = read(
        "1 fault a, 1 silent, 3 answers b, 10.875 silent, 11 repair, 11.125 answers b, 15 settled",
    );
    assert_eq!(rounds[0].outage, Span { seconds: 2.25, until_repair: false });
}
