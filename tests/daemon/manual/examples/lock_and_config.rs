//! Runs the programs of `examples/lock/` and `examples/config/`, in one test to share the build.

use super::languages::{LANGUAGES, PROGRAMS, command, prepare};
use crate::manual::group::{Group, run};
use crate::support::harness::{Cluster, Options, Port, has, wait_until};
use crate::support::started::{ask_until, until};

const LOCK: &str = "/v1/locks/order-17";

#[test]
fn every_language_locks_and_follows_configuration() {
    if !has(PROGRAMS) {
        return;
    }
    let options = Options { size: Some(1), ..Options::default() };
    let cluster = &mut Cluster::prepare(&options);
    let port = Port::reserve();
    prepare(cluster, &port, &["Lock", "Config"]);
    cluster.run(0);

    for language in LANGUAGES {
        waits_works_and_releases(cluster, &port, language);
    }
    all_follow_through_a_restart(cluster, &port);
}

fn waits_works_and_releases(cluster: &Cluster, port: &Port, language: &str) {
    let first = |role: &str| cluster.nodes[0].get(LOCK).json()[role][0]["token"].as_u64();
    ask_until(cluster.socket(0), "POST", &format!("{LOCK}?for=10m"), "");
    let holder = first("holders").unwrap();

    let mut program = command(cluster, 0, port, "Lock", language);
    let running = std::thread::spawn(move || run(&mut program));
    let waiter = wait_until(&format!("lock.{language} waits"), || first("waiters"));
    ask_until(cluster.socket(0), "DELETE", &format!("{LOCK}?token={holder}"), "");

    let said = running.join().unwrap();
    let (_, left) = said.split_once(&format!("locked with token {waiter} for ")).expect(&said);
    let left_ms: i64 = left.strip_suffix(" ms\n").unwrap().parse().unwrap();
    assert!(left_ms < 6000, "lock.{language} relies on too much time: {said}");
    assert_eq!(first("holders"), None, "lock.{language} has kept the lock");
}

fn all_follow_through_a_restart(cluster: &mut Cluster, port: &Port) {
    cluster.nodes[0].put("app/color", "blue");
    let programs = LANGUAGES.map(|it| Group::start(&mut command(cluster, 0, port, "Config", it)));
    let until_all_show = |colors: &[&str]| {
        let is_current = |line: &str| {
            ["blue", "green"].iter().all(|color| line.contains(color) == colors.contains(color))
        };
        for program in &programs {
            until(&format!("the values are {colors:?}"), || {
                program.said().lines().last().is_some_and(is_current)
            });
        }
    };
    until_all_show(&["blue"]);

    cluster.nodes[0].stop();
    for program in &programs {
        until("the outage is noticed", || program.said().contains("keeping the last values"));
    }
    cluster.restart_node(0);
    cluster.nodes[0].put("app/border", "green");
    until_all_show(&["blue", "green"]);
    ask_until(cluster.socket(0), "DELETE", "/v1/kv/app/color", "");
    until_all_show(&["green"]);

    for program in &programs {
        assert!(program.said().matches("configuration:").count() < 10, "the loop spins");
    }
}
