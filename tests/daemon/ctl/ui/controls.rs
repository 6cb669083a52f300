//! Tests the filters and buttons of the page of `quorumctl ui` in Chromium.

use serde_json::json;

use super::browser::Browser;
use super::one_node;
use super::page::open_page;
use crate::support::http::post;

#[test]
#[ignore = "slow"]
fn next_page_keeps_its_spot_and_the_focus_and_counts_every_press() {
    const SPOT: &str = "{
        const box = it => document.querySelector(it).getBoundingClientRect();
        [box('#next').x - box('#keys').x, box('#next').y - box('#keys').y].map(Math.round)
    }";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    for number in 0..201 {
        cluster.nodes[0].put(&format!("k{number:03}"), "").expect(201);
    }
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#records .key", "k000");
    let spot = browser.run(SPOT);

    browser.run("document.querySelector('#next').focus()");
    for first_key in ["k100", "k200"] {
        browser.press_enter();
        browser.until_shown("#records .key", first_key);
        assert_eq!(browser.run("document.activeElement.id"), "next", "at {first_key}");
        assert_eq!(browser.run(SPOT), spot, "at {first_key}");
    }

    // No response can arrive between these clicks. The third one leads beyond the last page.
    browser.click("#first");
    browser.until_shown("#records .key", "k000");
    browser.run("for (const _ of [1, 2, 3]) document.querySelector('#next').click()");
    browser.until_shown("#records .key", "k200");
    assert_eq!(browser.text("#page"), "Page 3");
}

#[test]
#[ignore = "slow"]
fn a_row_keeps_the_focus_when_it_moves() {
    const MOVE: &str = "{
        const service = name => ({name, kind: 'service', failovers: [['then', 'n1', 'crash']]});
        const list = names => showOverview({...last.view, services: names.map(service)});
        list(['a', 'b']);
        document.querySelector('[data-id=\"service/b\"] button').focus();
        list(['b', 'a']);
        document.activeElement.closest('tr')?.dataset.id
    }";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let _ui = open_page(&mut browser, &cluster, 0);
    assert_eq!(browser.run(MOVE), "service/b");
}

#[test]
#[ignore = "slow"]
fn the_filter_finds_a_lock_or_an_election_beyond_the_end_of_the_list() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let socket = cluster.socket(0);
    let lease = post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"].clone();
    let acquire = |name: &str| {
        post(socket, &format!("/v1/locks/{name}"), &json!({"lease": lease}).to_string()).expect(200)
    };
    for number in 0..600 {
        acquire(&format!("batch-{number:03}"));
    }
    post(socket, "/v1/lead/billing?for=1h&id=a", "").expect(200);
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#queues-cut", "Only the first 500 locks");

    for (typed, name) in [("batch-598", "batch-598"), ("bill", "billing")] {
        browser.type_into("#queue-prefix", typed);
        browser.until_shown("#queues tr", name);
        assert_eq!(browser.run("document.querySelector('#queues').rows.length"), 1);
        assert_eq!(browser.text("#queues-cut"), "");
    }

    // The filtered list stays live.
    acquire("bills");
    browser.until_shown("#queues", "bills");
}

#[test]
#[ignore = "slow"]
fn the_filter_finds_a_key_by_the_name_that_is_shown() {
    const KEYS: [(&str, &str); 5] = [
        ("a%5Cn", r"a\\n"),
        ("b%20%20c", "b  c"),
        ("c%0A%09", r"c\n\t"),
        ("d%E2%80%AE", r"d\u{202e}"),
        ("e%C3%BC%25%26%FF", r"eü%&\xff"),
    ];
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    cluster.nodes[0].put("0", "").expect(201);
    for (key, _) in KEYS {
        cluster.nodes[0].put(key, "").expect(201);
    }
    let _ui = open_page(&mut browser, &cluster, 0);

    for (_, shown) in KEYS {
        browser.type_into("#prefix", shown);
        assert_eq!(browser.until_shown("#records .key", shown), shown);
    }
}
