//! Changes the CA under running agents.

use std::fs;
use std::time::Duration;

use quorumd::server::pki::{Authority, Validity};

use super::roster::has_problem;
use super::tokens::run;
use crate::support::agents::Agent;
use crate::support::harness::{
    Node, Port, ctl, expect_ctl, mark_as_new, test_directory, wait_until,
};
use crate::support::http::get;

#[test]
#[ignore = "slow"]
fn an_agent_outlasts_a_rotation_and_is_reported_until_its_token_is_renewed() {
    check_change_of_ca(
        |node| {
            run(node.config.parent().unwrap(), 0, "secret secret");
            format!("voters: ['q1={}']\nsecret_file: secret\nbootstrap: auto\n", node.port.address)
        },
        |node| {
            expect_ctl(&node.socket, 0, "ca rotate --force");
            wait_until("it ends", || node.get("/v1/ca").json()["phase"].is_null().then_some(()));
        },
    );
}

#[test]
fn an_agent_outlasts_the_replacement_of_an_external_ca() {
    let [old, new] = [(); 2].map(|()| Authority::create("main").unwrap());
    let write = |node: &Node, name, text: &str| {
        quorumd::server::pki::replace_file(&node.config.with_file_name(name), 0o600, text).unwrap();
    };
    let pair = |ca: &Authority| {
        let issued = ca.issue("q1", Validity::from_now(Duration::from_hours(2_400))).unwrap();
        issued.certificate_pem + &issued.key_pem
    };
    check_change_of_ca(
        |node| {
            // An agent learns of the next CA when it connects, if not before.
            write(node, "ca.pem", &[old.certificate_pem(), new.certificate_pem()].concat());
            write(node, "q1.pem", &pair(&old));
            mark_as_new("main", "q1", &node.home.join("q1.pem"));
            format!(
                "cluster: main\nlisten: '{0}'\nmembers: {{q1: '{0}'}}\n\
                 tls: {{ca: ca.pem, cert: q1.pem, key: q1.pem}}\n",
                node.port.address
            )
        },
        |node| {
            write(node, "q1.pem", &pair(&new));
            write(node, "ca.pem", new.certificate_pem());
            expect_ctl(&node.socket, 0, "reload");
        },
    );
}

/// `prepare` returns the settings with which one voter forms its cluster.
fn check_change_of_ca(prepare: impl Fn(&Node) -> String, change: impl Fn(&Node)) {
    let directory = test_directory();
    let (home, port) = (directory.path(), Port::reserve());
    let mut node = Node::new("q1", home);
    node.config = home.join("q.yaml");
    let config = prepare(&node) + "name: q1\ndata_dir: data\nsocket: {path: s}\n";
    fs::write(&node.config, &config).unwrap();
    let source =
        if home.join("secret").exists() { "--secret-file secret" } else { "--config q.yaml" };
    let key = run(home, 0, &format!("agent-token token --members {} {source}", port.address));
    let rules = format!("{{shop: {{keys: ['{key}'], read: a}}}}");
    let section = format!("agents: {{listen: '{}', rules: {rules}}}\n", port.address);
    fs::write(&node.config, config + &section).unwrap();
    node.run();
    node.until_ready();

    fs::create_dir(home.join("agent")).unwrap();
    let (socket, token) = (home.join("agent/s"), home.join("token"));
    let mut agent = Agent { socket, token, arguments: vec!["--name=web".into()], process: None };
    agent.restart();
    get(&agent.socket, "/v1/kv/a").expect(404);
    assert!(!has_problem(&node, "agent_ca_outdated"));

    change(&node);
    assert!(
        expect_ctl(&node.socket, 4, "doctor").contains("agents of @shop have a token for a CA")
    );
    let series = "agents_with_outdated_ca{rule=\"shop\"} 1";
    wait_until("the agent is counted", || node.get("/metrics").text().find(series));

    node.stop();
    node.run();
    node.until_ready();
    agent.until_ready();
    get(&agent.socket, "/v1/kv/a").expect(404);
    assert!(expect_ctl(&node.socket, 0, "agents").contains("agents with an outdated CA"));

    let mut fresh = Agent {
        socket: home.join("agent/fresh"),
        token: agent.token.clone(),
        arguments: vec!["--name=fresh".into()],
        process: None,
    };
    fresh.spawn();
    wait_until("doctor notes it", || ctl(&node.socket, &["doctor"]).2.find("names another CA"));

    run(home, 0, "secret other --cluster other");
    run(home, 2, "agent-token next --renew token --secret-file other");
    let renew = |files| run(home, 0, &format!("agent-token {files} --config q.yaml"));
    assert!(!renew("next --renew token").contains("warning"));
    assert!(renew("same --renew next").contains("next already names this CA"));
    fs::rename(home.join("next"), &agent.token).unwrap();
    fresh.until_ready();
    wait_until("it is over", || (!has_problem(&node, "agent_ca_outdated")).then_some(()));
}
