//! Tests what a playbook or cloud-init does: repeats `init` and `join`, shares a token, waits for
//! the daemon, and runs `init` on a host that was reinstalled.

use std::fs;
use std::io::BufReader;
use std::process::{Command, Output};

use super::hosts::{Hosts, configure, problem, said, until_problem};
use crate::support::harness::{Node, Process, has, in_namespaces, quorumctl, quorumd, wait_until};
use crate::support::http;

fn run(node: &Node, line: &str) -> Output {
    quorumctl(&node.socket).args(line.split(' ')).output().unwrap()
}

#[track_caller]
fn expect(status: i32, output: &Output) -> String {
    assert_eq!(output.status.code(), Some(status), "{}", said(output));
    said(output)
}

#[test]
fn set_up_can_be_repeated_and_one_token_admits_several_learners() {
    let mut hosts = Hosts::init(&[]);
    assert!(expect(0, &hosts.init_again(&["--if-missing"])).contains("nothing was changed"));
    expect(1, &run(&hosts.nodes[0], "token create --hosts 2 --role voter"));
    let token = hosts.token(0, &["--hosts", "2"]);
    let [two, three, four] = ["web2", "web3", "web4"].map(|name| hosts.host(name));
    for node in [two, three, two] {
        expect(0, &hosts.join(node, &token, &["--if-missing"]));
    }
    expect(3, &hosts.join(two, &token, &[]));
    let foreign = Hosts::init(&[]).token(0, &[]);
    assert!(expect(3, &hosts.join(two, &foreign, &["--if-missing"])).contains("another CA"));
    hosts.join_must_fail(four, &token, &[], "used");

    expect(5, &run(&hosts.nodes[two], "status --wait 0s"));
    let mut waiting =
        Process::spawn(quorumctl(&hosts.nodes[two].socket).args(["status", "--wait"]));
    hosts.time(two);
    hosts.nodes[two].run();
    assert!(waiting.until_ended().success());
    assert!(!expect(0, &run(&hosts.nodes[0], "status")).contains("differ"));
    let doctor = said(&run(&hosts.nodes[0], "doctor"));
    assert!(doctor.contains("only web1 has the key of the CA"), "{doctor}");

    hosts.token(0, &["--ephemeral", "90m"]);
    let tokens = expect(0, &run(&hosts.nodes[0], "token list"));
    assert!(tokens.contains("open for ephemeral hosts, removed after 90m"), "{tokens}");
}

#[test]
#[ignore = "slow"]
fn a_reinstalled_host_that_bootstraps_again_runs_nothing_until_it_is_told_to() {
    let mut hosts = Hosts::init(&[]);
    let second = hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let backup = hosts.nodes[second].home.join("backup").display().to_string();
    expect(0, &run(&hosts.nodes[second], &format!("backup save {backup}")));
    for remedy in ["undrain web1".to_owned(), format!("backup restore --yes {backup}")] {
        let first = &mut hosts.nodes[0];
        first.kill();
        for folder in [&first.home.join("etc"), &first.data] {
            fs::remove_dir_all(folder).unwrap();
        }
        expect(0, &hosts.init_again(&[]));
        hosts.time(0);
        hosts.nodes[0].run();
        let (first, other) = (&hosts.nodes[0], &hosts.nodes[second]);
        wait_until("it answers", || run(first, "status").status.success().then_some(()));
        assert!(expect(5, &run(first, "status --wait 3s")).contains("another CA"));
        expect(5, &run(first, "token create"));
        first.put("color", "red").expect(503);
        for read in ["/v1/kv/color", "/v1/kv?prefix=", "/v1/watch?prefix=&initial=true"] {
            first.get(read).expect(503);
        }
        until_problem(first, "split_cluster", "token create --replace web1");
        let metrics = crate::support::http::get(&first.socket, "/metrics").body;
        assert!(String::from_utf8(metrics).unwrap().contains("\nquorumd_ready 0\n"));
        assert!(expect(5, &run(first, "lock l --wait 0s -- true")).contains("another CA"));
        assert!(expect(4, &run(first, "elect e --wait 0s -- true")).contains("another CA"));
        until_problem(other, "peer_unreachable", "second cluster");
        wait_until("the old cluster works", || {
            run(other, "lock l -- true").status.success().then_some(())
        });

        if remedy.starts_with("backup") {
            // The block is no drain, so its end lifts none.
            expect(0, &run(first, "drain web1"));
            expect(0, &run(first, &remedy));
            assert!(expect(4, &run(first, "elect e --wait 0s -- true")).contains("drained"));
        } else {
            expect(3, &run(first, "undrain typo"));
        }
        expect(0, &run(first, "undrain web1"));
        expect(0, &run(first, "elect e -- true"));
        first.put("color", "red").expect(201);
        assert!(expect(0, &run(first, "status")).contains("note: 127.0.0.1 has another CA"));
        assert_eq!(problem(first, "split_cluster"), None);
    }
}

#[test]
#[ignore = "slow"]
fn a_reinstalled_host_grants_no_lock_while_the_old_cluster_resolves_its_name() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    expect(0, &Command::new("ip").args(["link", "set", "lo", "up"]).output().unwrap());
    let mut hosts = Hosts::init(&[]);
    let (two, token) = (hosts.host("web2"), hosts.token(0, &[]));
    let (names, address) = (hosts.nodes[two].home.join("hosts"), hosts.nodes[two].port.address);
    let resolve = || fs::write(&names, format!("{} web2.test\n", address.ip())).unwrap();
    resolve();
    expect(0, &Command::new("mount").arg("--bind").arg(&names).arg("/etc/hosts").output().unwrap());
    expect(0, &hosts.join(two, &token, &["--advertise", &format!("web2.test:{}", address.port())]));
    let options = hosts.host_options(two);
    let node = &mut hosts.nodes[two];
    node.run();
    node.until_ready();

    fs::write(&names, "").unwrap();
    node.kill();
    for folder in [&node.home.join("etc"), &node.data] {
        fs::remove_dir_all(folder).unwrap();
    }
    expect(0, &quorumd().arg("init").args(options).output().unwrap());
    node.run();
    let status = http::request("GET /v1/status", &[], b"");
    wait_until("it has a leader", || {
        let mut connection = BufReader::new(http::send(&node.socket, &status).ok()?);
        http::read_answer(&mut connection, false).ok().filter(|it| it.json()["leader"] == "web2")
    });
    let request = http::request("POST /v1/locks/job?for=1m", &[], b"");
    let mut caller = BufReader::new(http::send(&node.socket, &request).unwrap());
    wait_until("a node that nobody dials would have granted the lock", || {
        (node.get("/v1/status").json()["uptime_ms"].as_u64()? > 2_500).then_some(())
    });

    resolve();
    let refusal = http::read_answer(&mut caller, false).unwrap().expect(503);
    assert!(refusal.text().contains("another CA"), "{refusal:?}");
}

#[test]
fn a_repeated_set_up_follows_a_new_address_but_not_an_outdated_one() {
    const ELSEWHERE: &str = "192.0.2.1:7400";
    let mut hosts = Hosts::init(&[]);
    hosts.nodes[0].stop();
    let node = &hosts.nodes[0];
    let current = fs::read_to_string(&node.config).unwrap();

    let outdated = expect(0, &hosts.init_again(&["--if-missing", "--advertise", ELSEWHERE]));
    assert!(outdated.contains("(warning)"), "{outdated}");
    assert_eq!(fs::read_to_string(&node.config).unwrap(), current);

    configure(node, &node.port.address.to_string(), ELSEWHERE);
    assert!(expect(0, &hosts.init_again(&["--if-missing"])).contains("has moved"));
    assert_eq!(fs::read_to_string(&node.config).unwrap(), current);
}

#[test]
fn a_rule_for_a_deleted_user_matches_nobody_and_is_reported() {
    let mut hosts = Hosts::init(&[]);
    let node = &mut hosts.nodes[0];
    node.stop();
    let rule = "access:\n  app: {user: no-such-user-here, uid: 4711, read: ['*']}\n";
    fs::write(&node.config, fs::read_to_string(&node.config).unwrap() + rule).unwrap();
    node.run();
    node.until_ready();
    until_problem(node, "access_unknown", "no user \"no-such-user-here\"");
    expect(4, &run(node, "access check --uid 4711 read a"));
}
