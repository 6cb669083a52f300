//! Creates, replaces and revokes the tokens of agents.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quorumd::server::pki::{AgentToken, Authority};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::sign::CertifiedKey;

use super::port::one_voter;
use crate::setup::join::hosts::{problem, until_problem};
use crate::support::agents::{ALL, AgentCluster, Direct};
use crate::support::harness::{
    CLUSTER, Node, Options, Port, ctl, expect_ctl, has, program, quorumd, report_skipped,
    test_directory, wait_until,
};
use crate::support::http::{get, put};

/// Runs `quorumd` in a directory, and returns what it has printed.
#[track_caller]
pub(super) fn run(directory: &Path, status: i32, line: &str) -> String {
    let output = quorumd().current_dir(directory).args(line.split(' ')).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(status), "{line}: {text}");
    text.trim().to_owned()
}

#[test]
#[ignore = "slow"]
fn a_token_precedes_its_cluster_and_outlives_a_reinstall_but_not_a_rotation() {
    let directory = test_directory();
    let (home, port) = (directory.path(), Port::reserve());
    let create = |file, source| {
        run(home, 0, &format!("agent-token {file} --members {} {source}", port.address))
    };
    run(home, 0, "secret secret");
    let key = create("old", "--secret-file secret");
    run(home, 1, "agent-token old --members q1 --secret-file secret");
    assert_eq!(run(home, 0, "agent-token old"), key);

    let mut node = Node::new("q1", home);
    node.config = home.join("q.yaml");
    let config = format!(
        "name: q1\nvoters: ['q1={}']\nsecret_file: secret\ndata_dir: data\nsocket: {{path: s}}\n\
         bootstrap: auto\n\
         agents: {{listen: '{}', rules: {{shop: {{keys: ['{key}'], write: a}}}}}}\n",
        node.port.address, port.address
    );
    fs::write(&node.config, &config).unwrap();
    run(home, 0, "check --config q.yaml");
    let connect = |file| Direct::open(port.address, &home.join(file));
    for _ in 0..2 {
        node.kill();
        let _ = fs::remove_dir_all(&node.data);
        node.run();
        node.until_ready();
        connect("old").unwrap().ask("PUT /v1/kv/a", &[], "1").expect(201);
    }

    let connected = connect("old").unwrap();
    connected.get("/v1/status").expect(200);
    assert!(ctl(&node.socket, &["ca", "rotate"]).2.contains("give all agents new tokens"));
    assert!(node.get("/v1/ca").json()["phase"].is_null());
    expect_ctl(&node.socket, 0, "ca rotate --force");
    node.until_rotated();
    connected.get("/v1/status").expect(200);
    assert!(connect("old").is_err());

    fs::write(&node.config, config.replace(&key, &create("new", "--config q.yaml"))).unwrap();
    expect_ctl(&node.socket, 0, "reload");
    connect("new").unwrap().ask("PUT /v1/kv/a", &[], "2").expect(200);
}

#[test]
fn a_replaced_token_passes_on_its_locks_and_doctor_finds_who_still_lists_it() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    let old_key = format!("\"{}\"", AgentToken::load(&agents.token("shop")).unwrap().key());
    let new_key = format!("\"{}\"", agents.create_token("new"));
    let old = agents.connect(0, "shop");
    let lock = old.ask("POST /v1/locks/a?for=1h", &[], "").expect(200).json();
    let streams = ["GET /v1/watch?key=a", "GET /agent/session"].map(|it| old.send(it, &[], ""));
    agents.connect(0, "new").get("/agent/session").expect(403);

    let both = format!("{old_key}, {new_key}");
    (0..3).for_each(|node| agents.edit(node, &old_key, &both));
    old.get("/v1/status").expect(200);
    let new = agents.connect(0, "new");
    let doctor = || ctl(agents.cluster.socket(1), &["doctor"]).1;
    assert!(!doctor().contains("agents.rules"));

    agents.edit(0, &both, &new_key);
    assert!(!old.send("GET /v1/status", &[], "").is_ok_and(|it| it.status() != 403));
    for mut stream in streams.map(Result::unwrap) {
        wait_until("the stream ends", || old.next(&mut stream).is_none().then_some(()));
    }
    assert!(agents.connect(0, "shop").get("/v1/kv/a").expect(403).text().contains("revoked"));
    new.ask(&format!("DELETE /v1/locks/a?token={}", lock["token"]), &[], "").expect(200);
    wait_until("doctor reports the lists", || doctor().find("between (n1) and (n2, n3)"));

    // A member without the port knows of the others.
    let third = &mut agents.cluster.nodes[2];
    third.kill();
    let config = fs::read_to_string(&third.config).unwrap();
    fs::write(&third.config, config.split_once("agents:").unwrap().0).unwrap();
    agents.cluster.restart_node(2);
    assert!(Direct::open(agents.address(2), &agents.token("new")).is_err());
    assert!(ctl(agents.cluster.socket(2), &["ca", "rotate"]).2.contains("agents"));
}

#[test]
fn the_error_for_a_missing_token_names_its_file() {
    let said = run(test_directory().path(), 2, "agent-token lost.token");
    assert!(said.contains("lost.token: No such file") && said.contains("--members"), "{said}");
}

#[test]
fn the_rule_on_a_terminal_admits_the_names_of_the_guide() {
    if !has(&["script"]) {
        return;
    }
    let directory = test_directory();
    let (home, port) = (directory.path(), Port::reserve());
    run(home, 0, "secret secret");
    let rule_for = |file: &str| {
        let options = format!("--members {} --secret-file secret", port.address);
        let line = format!("\"$QUORUMD\" agent-token '{file}' {options} >key");
        let mut script = Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).env("QUORUMD", program("quorumd"));
        String::from_utf8(script.current_dir(home).output().unwrap().stdout).unwrap()
    };
    assert!(rule_for("no: name").contains("    app:"));
    let rule = rule_for("shop.2.token");
    assert!(rule.contains("    shop:") && !rule.contains("qa1."), "{rule}");
    let key = fs::read_to_string(home.join("key")).unwrap();
    assert_eq!(key.trim(), run(home, 0, "agent-token shop.2.token"));

    let mut node = Node::new("q1", home);
    node.config = home.join("q.yaml");
    let config = format!(
        "name: q1\nvoters: ['q1={}']\nsecret_file: secret\ndata_dir: data\nsocket: {{path: s}}\n\
         bootstrap: auto\n{}",
        node.port.address,
        rule.replace("listen: \"", &format!("listen: \"{}", port.address.ip()))
    );
    fs::write(&node.config, config).unwrap();
    node.run();
    node.until_ready();

    let agent = Direct::open(port.address, &home.join("shop.2.token")).unwrap();
    for (request, status) in [
        ("POST /v1/locks/order-17?for=5s", 200),
        ("POST /v1/locks/stock%2Ftea?for=5s", 200),
        ("POST /v1/locks/mail%2F3?for=5s", 200),
        ("GET /v1/elections/mail%2F3", 200),
        ("GET /v1/elections/billing", 200),
        ("GET /v1/elections/report", 200),
        ("PUT /v1/kv/jobs/report", 201),
        ("GET /v1/kv/jobs/report", 200),
        ("GET /v1/kv?prefix=shop/", 200),
        ("GET /v1/kv?prefix=bank/", 403),
    ] {
        agent.ask(request, &[], "").expect(status);
    }
}

#[test]
fn both_sides_must_prove_who_they_are() {
    let agents = one_voter(&[("shop", ALL)]);
    let tls = |cluster, pin| AgentToken::create(cluster, pin, Vec::new()).client_config().unwrap();
    let is_served = |address, tls| {
        Direct::open_with(address, tls).is_ok_and(|it| it.send("GET /v1/status", &[], "").is_ok())
    };
    let (port, pin) = (agents.address(0), agents.cluster.authority.pin());
    let listed = AgentToken::load(&agents.token("shop")).unwrap().client_config().unwrap();
    assert!(is_served(port, listed.clone()));
    assert!(!is_served(port, tls("green", pin)));
    assert!(!is_served(port, tls(CLUSTER, Authority::create(CLUSTER).unwrap().pin())));
    assert!(!is_served(agents.cluster.nodes[0].port.address, listed.clone()));

    // The public half of a listed key is not enough.
    let [public, private] = [&listed, &tls(CLUSTER, pin)]
        .map(|tls| tls.client_auth_cert_resolver.resolve(&[], &[]).unwrap());
    let pair = CertifiedKey::new(public.cert.clone(), private.key.clone());
    let mut mixed = Arc::unwrap_or_clone(listed);
    mixed.client_auth_cert_resolver = Arc::new(AlwaysResolvesClientRawPublicKeys::new(pair.into()));
    assert!(!is_served(port, mixed.into()));
}

#[test]
fn check_explains_invalid_rules_and_repeats_no_token() {
    let directory = test_directory();
    let home = directory.path();
    run(home, 0, "secret secret");
    let key = run(home, 0, "agent-token token --members q1,q2:1 --secret-file secret");
    assert_eq!(AgentToken::load(&home.join("token")).unwrap().addresses, ["q1:7403", "q2:1"]);
    let token = fs::read_to_string(home.join("token")).unwrap();

    for (rules, status, words) in [
        ("a: {keys: [], read: a}", 0, "admits no agent"),
        ("a: {keys: ['KEY'], admin: true}", 2, "not for agents"),
        ("a: {keys: ['KEY'], uid: 0}", 2, "unknown key"),
        ("a: {keys: ['KEY'], max_rate: 0}", 2, "max_rate"),
        ("a: {keys: ['KEY']}, b: {keys: ['KEY']}", 2, "the same key"),
        ("r1977: {}, r8749: {}", 2, "the same user id"),
        ("a: {keys: [short]}", 2, "quorumd agent-token"),
        ("a: {keys: ['TOKEN']}", 2, "looks like a secret"),
    ] {
        let rules = rules.replace("KEY", &key).replace("TOKEN", token.trim());
        let config = format!(
            "name: q1\nvoters: [q1]\nsecret_file: secret\ndata_dir: data\n\
             agents: {{listen: ':7403', rules: {{{rules}}}}}\n"
        );
        fs::write(home.join("q.yaml"), config).unwrap();
        let text = run(home, status, "check --config q.yaml");
        assert!(text.contains(words) && !text.contains("qa1."), "{text}");
    }
}

#[test]
fn tokens_and_their_revocation_outlive_a_recovery() {
    let mut agents = AgentCluster::start(&[("shop", ALL), ("bank", ALL)]);
    let [shop, bank] = ["shop", "bank"].map(|rule| agents.agent(rule, "pod"));
    put(&shop.socket, "/v1/kv/a", "1").expect(201);
    let epoch = agents.cluster.nodes[0].get("/v1/kv/a").expect(200).number("quorumd-epoch");
    let revoked = format!("\"{}\"", AgentToken::load(&bank.token).unwrap().key());
    (0..3).for_each(|node| agents.edit(node, &revoked, ""));

    agents.cluster.nodes[0].stop();
    agents.cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let config = agents.cluster.nodes[0].config.display();
    let recover = format!("recover --force-new-cluster --yes --config {config}");
    run(agents.cluster.directory.path(), 0, &recover);
    agents.cluster.restart_node(0);

    shop.until_ready();
    assert_eq!(get(&shop.socket, "/v1/kv/a").text(), "1");
    get(&shop.socket, &format!("/v1/watch?key=a&from=1&epoch={epoch}")).expect(410);
    assert_eq!(expect_ctl(&shop.socket, 0, "lock l -- echo works"), "works\n");
    agents.connect(0, "bank").get("/v1/kv/a").expect(403);
    wait_until("the agent says why", || get(&bank.socket, "/readyz").text().find("revoked"));
}

#[test]
fn a_rotation_warns_of_agents_whose_member_is_down() {
    let mut agents = AgentCluster::start(&[("shop", ALL)]);
    agents.connect(0, "shop").ask("PUT /v1/kv/a", &[], "1").expect(201);
    agents.cluster.nodes.iter_mut().for_each(Node::kill);
    for node in &mut agents.cluster.nodes[1..] {
        let config = fs::read_to_string(&node.config).unwrap();
        fs::write(&node.config, config.split_once("agents:").unwrap().0).unwrap();
        node.run();
    }
    agents.cluster.nodes[1].until_readable();

    let said = ctl(agents.cluster.socket(1), &["ca", "rotate"]).2;
    assert!(said.contains("give all agents new tokens"), "{said}");
}

#[test]
fn an_agent_starts_with_a_public_token_and_doctor_reports_it_until_it_is_private() {
    let agents =
        AgentCluster::with(&Options { size: Some(1), ..Options::default() }, &[("shop", ALL)]);
    let (member, mut agent) = (&agents.cluster.nodes[0], agents.agent("shop", "app1"));
    assert_eq!(problem(member, "agent_token_exposed"), None);

    let directory = test_directory();
    let set_mode = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    set_mode(directory.path(), 0o755).unwrap();
    if directory.path().ancestors().any(|it| it.metadata().unwrap().permissions().mode() & 1 == 0) {
        return report_skipped("other users cannot enter the temporary directory");
    }
    let original = std::mem::replace(&mut agent.token, directory.path().join("token"));
    fs::copy(original, &agent.token).unwrap();
    set_mode(&agent.token, 0o644).unwrap();
    agent.restart();
    until_problem(member, "agent_token_exposed", "app1");
    assert!(expect_ctl(&member.socket, 4, "doctor").contains("the token of @shop"));
    wait_until("the agent names the file", || agent.log().find("chmod 600"));

    set_mode(&agent.token, 0o600).unwrap();
    wait_until("the problem ends", || {
        problem(member, "agent_token_exposed").is_none().then_some(())
    });
}
