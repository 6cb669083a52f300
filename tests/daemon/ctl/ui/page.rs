//! Tests what the page of `quorumctl ui` shows in Chromium, against real daemons.

use std::io::BufReader;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::browser::Browser;
use super::{Ui, one_node, until_line, until_watching, write_secrets};
use crate::support::harness::{Cluster, Port, ctl, quorumctl, signal, wait_for, wait_until};
use crate::support::http::{STREAM, post, request, send};

/// Text that would change the title of the page if the page parsed it as HTML.
const HOSTILE: &str =
    "<img src=x onerror=\"document.title='changed'\"><script>document.title='changed'</script>";

/// Requests the lock `deploy`, and returns the connection once the request is in this state.
fn request_lock(cluster: &Cluster, node: usize, body: Value, state: &str) -> BufReader<UnixStream> {
    let bytes = request("POST /v1/locks/deploy", STREAM, body.to_string().as_bytes());
    let mut stream = BufReader::new(send(cluster.socket(node), &bytes).unwrap());
    until_line(&mut stream, state);
    stream
}

/// Starts `quorumctl ui` on a node, and waits until its page is live.
pub fn open_page(browser: &mut Browser, cluster: &Cluster, node: usize) -> Ui {
    let ui = Ui::start(&mut quorumctl(cluster.socket(node)));
    browser.open(&ui.link());
    browser.until_shown("#live", "live");
    ui
}

/// `top` gives up if a busy daemon takes two seconds to respond.
fn until_printed(cluster: &Cluster, node: usize, view: &str, wanted: &str) {
    wait_until(&format!("{view} prints {wanted:?}"), || {
        ctl(cluster.socket(node), &[view]).1.contains(wanted).then_some(())
    });
}

/// Reads a time such as `12s`, or the bound `≤12s`.
fn seconds(text: &str) -> Option<u64> {
    text.trim_start_matches('≤').strip_suffix('s')?.parse().ok()
}

#[test]
#[ignore = "slow"]
fn the_page_shows_details_of_members_and_cuts_nothing_at_any_width() {
    /// Shows long names and numbers, and returns the text of all that overflows or is broken.
    const CUT: &str = r"{
        const name = 'w'.repeat(63), number = 2 ** 53 - 1;
        const holders = [{owner: name, held_for: '10s', waited_for: '10s', token: number,
            info: name, info_without_value: name}];
        showOverview({...last.view, cluster: name, leader: name,
            members: Array(9).fill({...last.view.members[0], name, address: name}),
            queues: [{kind: 'lock', name, holders, waiting: 9999, waiters: holders}]});
        keys.open = name;
        keys.page = {keys: [{id: name, key: name, value: name, revision: number,
            whole: {text: name.repeat(9), bytes: 567, lines: 1}}]};
        showKeys();
        const lines = it => {
            const range = new Range();
            range.selectNodeContents(it);
            return range.getClientRects().length;
        };
        const all = selector => [...document.querySelectorAll(selector)];
        [...all('html, .member, .scroll, .number').filter(it => it.scrollWidth > it.clientWidth),
         ...all('#members').filter(it => it.scrollHeight > it.clientHeight),
         ...all('td').filter(it => it.innerText === '10s' && lines(it) > 1),
        ].map(it => it.innerText).join()
    }";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = Cluster::start();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    for detail in [env!("CARGO_PKG_VERSION"), "iB", "89 days left"] {
        browser.until_shown(".member:last-child", detail);
    }
    for width in [320, 390, 900, 1_400] {
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        browser.call("Emulation.setDeviceMetricsOverride", size);
        let cut = browser.call("Runtime.evaluate", json!({"expression": CUT}));
        assert_eq!(cut["result"]["value"], "", "at {width} pixels: {cut}");
    }
}

/// Kills the leader and lets a lock change hands. Each time, the page must show what the daemon
/// reports. Keys, values and descriptions contain HTML, which must stay text.
#[test]
#[ignore = "slow"]
fn the_page_shows_a_new_leader_and_a_new_holder_without_a_reload() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [watched, other] = cluster.others(leader);
    let key = percent_encode(HOSTILE.as_bytes(), NON_ALPHANUMERIC).to_string();
    cluster.nodes[watched].put(&key, HOSTILE).expect(201);

    let ui = Ui::start(&mut quorumctl(cluster.socket(watched)));
    browser.open(&ui.link());
    browser.until_leader_shown(&cluster, &[leader, watched, other]);
    browser.until_shown("#records", HOSTILE);

    let first = request_lock(&cluster, watched, json!({"info": HOSTILE}), "held");
    browser.until_shown("#queues", HOSTILE);
    browser.until_shown("#queues", &format!("process {}, user ", std::process::id()));
    let mut second = request_lock(&cluster, other, json!({"info": "the second holder"}), "waiting");
    drop(first);
    until_line(&mut second, "held");
    browser.until_shown("#queues tr", "the second holder");

    cluster.nodes[leader].kill();
    browser.until_leader_shown(&cluster, &[watched, other]);
    browser.until_shown("#members", "connection lost");
    assert_eq!(browser.run("document.images.length"), 0, "the page parsed a key as HTML");

    cluster.nodes[watched].kill();
    browser.until_shown("#live", "disconnected");
    browser.until_shown("#outdated", "No connection. This is the state of ");
    assert_eq!(browser.text("#members").matches("state unknown").count(), 3);
    cluster.restart_node(leader);
    cluster.restart_node(watched);
    browser.until_shown("#live", "live");
}

#[test]
fn the_page_shows_values_only_on_request() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    until_watching(&cluster, || browser.text("#events"));
    write_secrets(&cluster, HOSTILE);
    let (of_key, of_leader) = (format!("key-{HOSTILE}"), format!("leader-{HOSTILE}"));

    browser.until_shown("#queues", "billing");
    browser.until_shown("#events", "app/password");
    browser.until_shown("#records", "app/password");
    let page = browser.text("body");
    assert!(!page.contains("onerror"), "{page}");

    // A click on a key shows only its own value.
    browser.click("#records .key");
    browser.until_shown("#records", &of_key);
    assert_eq!(browser.text("body").matches(HOSTILE).count(), 1);

    browser.click("#values");
    browser.until_shown("#queues", &of_leader);
    browser.until_shown("#events", &of_key);
    assert_eq!(browser.run("document.images.length"), 0, "the page parsed a value as HTML");

    // This also hides the value of the key that was clicked.
    browser.click("#values");
    let page = browser.text("body");
    assert!(!page.contains("onerror"), "{page}");
}

/// The real commands write the records, so that a change of their format fails here.
#[test]
#[ignore = "slow"]
fn the_page_shows_the_records_of_quorumd_as_sentences() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    until_watching(&cluster, || browser.text("#events"));

    for (command, sentence) in [
        ("once report --every 1d -- true", "job report succeeded on n1"),
        ("once export --every 1d -- false", "job export failed on n1 with status 1"),
        ("reboot slots 2", "reboot slots are all free"),
    ] {
        quorumctl(cluster.socket(0)).args(command.split(' ')).output().unwrap();
        browser.until_shown("#events", sentence);
        browser.until_shown("#records", sentence);
    }
    browser.click("#values");
    let page = browser.text("body");
    assert!(!page.contains('{'), "{page}");

    browser.type_into("#prefix", "_");
    browser.until_shown("#records", "job export is unfit on n1: exit status 1");
    let records = browser.text("#records");
    assert!(!records.contains('{'), "{records}");

    // A click on the key shows what is stored.
    browser.type_into("#prefix", "quorumd-reboot");
    browser.until_shown("#records", "reboot slots");
    browser.click("#records .key");
    browser.until_shown("#records", r#"{"slots":{"default":2}"#);
}

#[test]
#[ignore = "slow"]
fn without_a_majority_every_view_names_the_voters_that_hang() {
    const NAMED: &str = "no majority: 1 of 3 voters respond to n1; no response from n2, n3";
    const GREEN: &str = "document.querySelectorAll('.dot:not(.lost, .unknown)').length";
    const FILTER: &str = "getComputedStyle(document.querySelector('#keys')).filter";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = Cluster::start();
    let _ui = open_page(&mut browser, &cluster, 0);
    wait_until("all members are green", || (browser.run(GREEN) == 3).then_some(()));

    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::STOP));
    browser.until_shown("#outdated", NAMED);
    browser.until_shown("#live", "out of date");
    browser.until_shown(".member:nth-child(2)", "does not respond");
    browser.until_shown(".member:nth-child(3)", "does not respond");
    assert_eq!(browser.run(GREEN), 0);
    assert_eq!(browser.run(FILTER), "grayscale(1)");
    for view in ["status", "top"] {
        until_printed(&cluster, 0, view, NAMED);
    }

    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::CONT));
    wait_until("all members are green again", || (browser.run(GREEN) == 3).then_some(()));
    wait_until("the keys are no longer grey", || (browser.run(FILTER) == "none").then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_lock_beyond_the_end_of_the_list_is_not_called_free() {
    const CUT: &str = "Only the first 500 locks are listed";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let socket = cluster.socket(0);
    let lease = post(socket, "/v1/leases", r#"{"ttl": "1h"}"#).json()["lease"].clone();
    let acquire = |name: &str| {
        post(socket, &format!("/v1/locks/{name}"), &json!({"lease": lease}).to_string()).expect(200)
    };
    acquire("deploy");
    for number in 0..495 {
        acquire(&format!("batch-{number}"));
    }
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#queues", "deploy");

    for number in 495..505 {
        acquire(&format!("batch-{number}"));
    }
    browser.until_shown("#queues-cut", CUT);
    let events = browser.text("#events");
    assert!(events.contains("held by") && !events.contains("free"), "{events}");
    until_printed(&cluster, 0, "top", CUT);
}

#[test]
#[ignore = "slow"]
fn keys_and_their_filter_follow_changes_that_are_faster_than_responses() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    cluster.nodes[0].put("counter", "start").expect(201);
    cluster.nodes[0].put("other", "").expect(201);
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#records", "other");
    browser.add_latency(400);
    browser.click("#records .key");

    // The key changes all the time while the test waits.
    let mut count = 0;
    let mut write = || {
        count += 1;
        cluster.nodes[0].put("counter", &count.to_string()).expect(200);
        wait_for(Duration::from_millis(50), "the next write is due");
    };
    let mut shown = 0;
    for _ in 0..3 {
        shown = wait_until("the page shows a later value", || {
            write();
            browser.text("#records pre").parse().ok().filter(|value: &u32| *value > shown)
        });
    }

    browser.type_into("#prefix", "count");
    wait_until("the filter applies", || {
        write();
        let records = browser.text("#records");
        (records.contains("counter") && !records.contains("other")).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn keys_return_with_the_daemon() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = Cluster::start();
    cluster.nodes[0].put("app/color", "blue").expect(201);
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#records", "app/color");

    // The other members keep the revision as it is, so no change can cause the next request.
    cluster.nodes[0].kill();
    browser.until_shown("#live", "disconnected");
    browser.type_into("#prefix", "app/");
    browser.until_shown("#records", "The keys cannot be shown");
    cluster.restart_node(0);
    browser.until_shown("#records", "app/color");
}

#[test]
#[ignore = "slow"]
fn changed_keys_are_listed_after_the_daemon_has_restarted() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = one_node();
    let _ui = open_page(&mut browser, &cluster, 0);
    until_watching(&cluster, || browser.text("#keys-events"));

    cluster.nodes[0].kill();
    browser.until_shown("#live", "disconnected");
    cluster.restart_node(0);
    cluster.nodes[0].put("later", "").expect(201);
    browser.until_shown("#keys-events", "key later");
}

#[test]
#[ignore = "slow"]
fn the_cards_agree_with_the_header_when_a_majority_returns() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = Cluster::start();
    let _ui = open_page(&mut browser, &cluster, 0);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    browser.until_shown(".member", "no leader");

    cluster.restart_node(1);
    cluster.restart_node(2);
    let both = "['#leader', '.member'].map(it => document.querySelector(it).innerText).join()";
    let shown = wait_until("the header names a leader", || {
        browser.run(both).as_str().filter(|it| it.starts_with("led by")).map(str::to_owned)
    });
    assert!(!shown.contains("no leader"), "{shown}");
}

#[test]
#[ignore = "slow"]
fn a_phone_shows_when_failed_jobs_ran_below_a_short_banner() {
    const BANNERS: &str = "['#outdated', '#problems']
        .map(it => document.querySelector(it).offsetHeight).reduce((a, b) => a + b) / innerHeight";
    const TIMES: &str = r"document.querySelector('#services').innerText.match(/T\d\d:/g)?.length";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    for number in 1..=12 {
        let mut once = quorumctl(cluster.socket(0));
        once.args(["once", &format!("nightly-export-{number}"), "--every", "1d", "--"]);
        once.args(["sh", "-c", &format!("exit {number}")]).output().unwrap();
    }
    let _ui = open_page(&mut browser, &cluster, 0);
    let size = json!({"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": true});
    browser.call("Emulation.setDeviceMetricsOverride", size);

    wait_until("each job has a time", || (browser.run(TIMES) == 12).then_some(()));
    let share = browser.run(BANNERS).as_f64().unwrap();
    assert!(share < 1.0 / 3.0, "the banners cover {share} of the screen");
}

#[test]
#[ignore = "slow"]
fn an_open_value_is_whole_and_can_be_selected() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let value = format!("{HOSTILE}\n\tindented\n{}", "ü ".repeat(1_000));
    cluster.nodes[0].put("config", &format!("{value}\u{202e}")).expect(201);
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#records", "config");

    browser.click("#records .key");
    browser.until_shown("#records", "3,101 bytes, 3 lines");
    assert_eq!(browser.text("#records pre"), format!("{value}\\u{{202e}}"));
    let selected = wait_until("the mouse selects text", || {
        Some(browser.drag_over("#records pre")).filter(|text| text.contains("src=x"))
    });

    // A new key moves the value down.
    cluster.nodes[0].put("above", "").expect(201);
    browser.until_shown("#records", "above");
    assert_eq!(browser.selection(), selected);
}

#[test]
#[ignore = "slow"]
fn a_waiter_is_listed_and_its_wait_does_not_count_as_holding() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let _ui = open_page(&mut browser, &cluster, 0);
    let holder = request_lock(&cluster, 0, json!({}), "held");
    let requested = Instant::now();
    let _waiter = request_lock(&cluster, 0, json!({"mode": "shared", "info": HOSTILE}), "waiting");

    let listed = &cluster.nodes[0].get("/v1/locks/deploy").json()["waiters"][0];
    let row = browser.until_shown("#queues .waiter", HOSTILE);
    for wanted in [
        format!("waiting: n1, process {}, user {}", listed["pid"], listed["uid"]),
        format!("lease {}", listed["lease"].as_str().unwrap()),
        listed["token"].to_string(),
        "shared".to_owned(),
    ] {
        assert!(row.contains(&wanted), "{wanted:?} is missing in {row:?}");
    }
    let waited = wait_until("the page shows a wait of some seconds", || {
        let shown = browser.text("body:not(.outdated) #queues .waiter .age");
        seconds(&shown).filter(|waited| *waited >= 4)
    });

    drop(holder);
    browser.until_shown("#queues tr", HOSTILE);
    let held = seconds(&browser.text("#queues .age")).unwrap();
    assert!(waited + held <= requested.elapsed().as_secs(), "waited {waited} s, held {held} s");
}

#[test]
#[ignore = "slow"]
fn the_old_tab_notices_a_hanging_ui_and_accepts_the_link_of_a_new_one() {
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    let port = Port::reserve();
    let start = || Ui::start_on(&mut quorumctl(cluster.socket(0)), port.address.port());
    let old = start();
    browser.open(&old.link());
    browser.until_shown("#live", "live");
    signal(old.process.0.id(), Signal::STOP);
    browser.until_shown("#live", "disconnected");

    drop(old);
    let new = start();
    browser.until_shown("#problems", "again for a new link");
    // The second time, the code is spent, but this tab has its key.
    for _ in 0..2 {
        browser.go_to(&new.link());
        browser.until_shown("#live", "live");
    }
}

#[test]
#[ignore = "slow"]
fn a_busy_key_displaces_no_event_of_a_member_or_a_lock() {
    let Some(mut browser) = Browser::start() else { return };
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [stopped, _] = cluster.others(leader);
    let _ui = open_page(&mut browser, &cluster, leader);
    let _holder = request_lock(&cluster, leader, json!({}), "held");
    browser.until_shown("#events", "lock deploy held by");
    cluster.nodes[stopped].kill();
    let lost = format!("node n{} ", stopped + 1);
    browser.until_shown("#events", &lost);

    for count in 0..100 {
        cluster.nodes[leader].put("busy", &count.to_string());
    }
    browser.click("#values");
    let events = browser.until_shown("#events", "key busy = 99");
    assert!(events.contains("lock deploy held by") && events.contains(&lost), "{events}");
}

#[test]
#[ignore = "slow"]
fn paging_returns_to_the_top_and_can_go_back() {
    const LIST: &str = "document.querySelector('#key-list')";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = one_node();
    for number in 0..250 {
        cluster.nodes[0].put(&format!("k{number:03}"), "").expect(201);
    }
    let _ui = open_page(&mut browser, &cluster, 0);
    browser.until_shown("#records .key", "k000");

    for (button, first_key) in [
        ("#next", "k100"),
        ("#next", "k200"),
        ("#previous", "k100"),
        ("#next", "k200"),
        ("#first", "k000"),
    ] {
        assert_ne!(browser.run(&format!("{LIST}.scrollTop = 1e6; {LIST}.scrollTop")), 0);
        browser.click(button);
        browser.until_shown("#records .key", first_key);
        assert_eq!(browser.run(&format!("{LIST}.scrollTop")), 0, "after {button}");
    }
    assert_eq!(browser.text("nav [aria-disabled=false]"), "Next page");
}

#[test]
#[ignore = "slow"]
fn an_unreachable_holder_is_shown_with_the_end_of_its_lease() {
    const WARNING: &str = "unreachable, lease ends by 2";
    let Some(mut browser) = Browser::start() else { return };
    let cluster = Cluster::start();
    let [watched, hung] = cluster.others(cluster.leader());
    let _ui = open_page(&mut browser, &cluster, watched);
    let _holder = request_lock(&cluster, hung, json!({"ttl": "1h"}), "held");
    assert!(!browser.until_shown("#queues", "deploy").contains(WARNING));

    cluster.nodes[hung].signal(Signal::STOP);
    browser.until_shown("#queues .warning", WARNING);
    browser.until_shown(&format!(".member:nth-child({})", hung + 1), "does not respond");
    until_printed(&cluster, watched, "top", WARNING);
}
