//! Runs the programs of `examples/lock/` and `examples/config/`, in one test to share the build.
//! Behind an agent, it also runs those of `examples/leader/`.

use super::languages::{LANGUAGES, PROGRAMS, command, prepare};
use crate::manual::group::{Group, run};
use crate::support::agents::{ALL, AgentCluster};
use crate::support::harness::{Cluster, Options, Port, has, wait_until};
use crate::support::started::{ask, ask_until, until};

const LOCK: &str = "/v1/locks/order-17";

#[test]
fn every_language_locks_and_follows_configuration() {
    if !has(PROGRAMS) {
        return;
    }
    let options = Options { size: Some(1), ..Options::default() };
    let mut members = AgentCluster::with(&options, &[("shop", ALL)]);
    let cluster = &mut members.cluster;
    cluster.nodes[0].stop();
    let port = Port::reserve();
    prepare(cluster, &port, &["Lock", "Config", "Leader"]);
    cluster.run(0);

    for language in LANGUAGES {
        waits_works_and_releases(cluster, &port, language);
    }
    all_follow_through_a_restart(cluster, &port);

    let port = Port::reserve();
    let agent = members.agent_with("shop", "pod", &["--http", &port.address.to_string()]);
    members.cluster.nodes[0].socket.clone_from(&agent.socket);
    all_work_behind_an_agent(&mut members.cluster, &port);
}

fn all_work_behind_an_agent(cluster: &mut Cluster, port: &Port) {
    let start = |class, language| Group::start(&mut command(cluster, 0, port, class, language));
    let followers = LANGUAGES.map(|language| start("Config", language));
    let candidates = LANGUAGES.map(|language| start("Leader", language));
    for language in LANGUAGES {
        waits_works_and_releases(cluster, port, language);
    }

    // A leader that is forced out joins the end of the queue.
    let election = "/v1/elections/billing";
    until("every language has led", || {
        let token = cluster.nodes[0].get(election).json()["leader"]["token"].clone();
        let said = candidates.each_ref().map(Group::said);
        if said.iter().any(|it| it.contains(&format!("leading with token {token} "))) {
            ask(cluster.socket(0), "DELETE", &format!("{election}?token={token}"), "").unwrap();
        }
        said.iter().all(|it| it.contains("leading with token"))
    });

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    ask_until(cluster.socket(0), "PUT", "/v1/kv/app/color", "purple");
    until("all see the change", || followers.iter().all(|it| it.said().contains("purple")));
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
