//! Tests `quorumd init` and `quorumd join`: hosts join with a token, and others are refused. Also
//! tests how certificates are renewed and how the CA is replaced.

pub mod hosts;
mod hung_disk;
pub mod messages;
mod recoveries;
mod revocation;
mod unattended;
mod wrong_clocks;

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use quorumd::base::limits::HANDSHAKE_TIMEOUT;
use quorumd::server::pki::{Authority, Credentials, JoinToken, TlsConfigs, Validity};
use rustix::process::Signal;
use serde_json::Value;

use crate::setup::join::hosts::{Hosts, configure, said};
use crate::support::harness::{DAY, Node, quorumctl, quorumd, wait_until};
use crate::support::http::{ask, get, post};
use crate::support::workload::Load;

/// Returns the token with the addresses of other members.
fn with_addresses(token: &str, addresses: &[SocketAddr]) -> String {
    let mut token = JoinToken::parse(token).unwrap();
    token.addresses = addresses.iter().map(ToString::to_string).collect();
    token.reveal()
}

#[test]
fn voters_and_learners_join_with_one_command_each() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let learner = hosts.join_new_host("web4", false);
    let roles: Vec<String> = hosts.members(learner).into_values().collect();
    assert_eq!(roles, ["voter", "voter", "voter", "learner"]);
    // All hosts that have joined are members, and all tokens are used.
    wait_until("no host is left to be added", || {
        let leftover = get(&hosts.nodes[0].socket, "/v1/kv?prefix=_joins/&keys_only=true");
        (leftover.expect(200).json()["count"] == 0).then_some(())
    });
    let tokens = hosts.tokens(learner);
    assert!(tokens.as_array().unwrap().iter().all(|token| token["state"] == "used"), "{tokens}");
    let load = Load::start(hosts.nodes.iter().map(|node| node.socket.clone()).collect(), 1);
    load.until_more_by(&[0, 1, 2, 3], 10);
    // The new voters accept writes without the first node.
    hosts.nodes[0].kill();
    load.until_more_by(&[1, 2, 3], 10);
    load.end().verify(&hosts.nodes[learner].socket);
    // Only the first host has the CA key.
    for node in &hosts.nodes {
        let keys: Vec<bool> = ["ca/ca.key", "tls/join.key"]
            .iter()
            .map(|file| node.home.join("etc").join(file).exists())
            .collect();
        assert_eq!(keys, [node.name == "web1", false], "{}", node.name);
    }
    let again = hosts.init_again(&[]);
    assert_eq!(again.status.code(), Some(3), "{}", said(&again));
    let second = hosts.join(1, "qd1.x", &[]);
    assert_eq!(second.status.code(), Some(2), "{}", said(&second));
}

#[test]
#[ignore = "slow"]
fn a_hung_voter_does_not_delay_a_join() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let addresses = [2, 0].map(|node| hosts.nodes[node].port.address);
    let token = with_addresses(&hosts.token(0, &[]), &addresses);
    let learner = hosts.host("web4");
    hosts.nodes[2].signal(Signal::STOP);

    let begun = Instant::now();
    let output = hosts.join(learner, &token, &[]);
    assert!(output.status.success(), "{}", said(&output));
    assert!(begun.elapsed() < HANDSHAKE_TIMEOUT.as_duration(), "{}", said(&output));

    let started = Instant::now();
    hosts.nodes[learner].run();
    hosts.nodes[learner].until_ready();
    assert!(started.elapsed() < HANDSHAKE_TIMEOUT.as_duration(), "{:?}", started.elapsed());
}

#[test]
#[ignore = "slow"]
fn routine_operations_log_no_warning_about_peers() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let learner = hosts.join_new_host("web4", false);
    for node in &mut hosts.nodes {
        node.stop();
        node.run();
        node.until_ready();
    }
    for line in ["members transfer-leader web2", "reload", "members remove web4"] {
        let output = quorumctl(&hosts.nodes[0].socket).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {}", said(&output));
    }
    hosts::until_problem(&hosts.nodes[learner], "removed", "");

    for node in &hosts.nodes {
        let log = node.log();
        let warning = log.lines().find(|line| line.contains("WARN") && line.contains("::peer::"));
        assert_eq!(warning, None, "{}", node.name);
    }
}

#[test]
fn invalid_join_tokens_are_refused_with_the_reason() {
    let mut hosts = Hosts::init(&[]);
    let (two, three) = (hosts.host("web2"), hosts.host("web3"));
    // A used token.
    let used = hosts.token(0, &[]);
    let output = hosts.join(two, &used, &[]);
    assert!(output.status.success(), "{}", said(&output));
    hosts.join_must_fail(
        three,
        &used,
        &[],
        "web1 refused the request: the join token has been used",
    );
    // The name is reserved for the host that has joined with it. No other host can use it.
    let other = hosts.token(0, &[]);
    fs::remove_dir_all(hosts.nodes[two].home.join("etc")).unwrap();
    hosts.join_must_fail(two, &other, &[], "another host is joining under this name");
    // Tokens that are revoked, expired, for a learner, or for another name.
    let revoked = hosts.token(0, &[]);
    let id = JoinToken::parse(&revoked).unwrap().id;
    let target = format!("DELETE /v1/tokens/{id}");
    let answer = ask(&hosts.nodes[0].socket, &target, &[], b"").expect(200).json();
    assert_eq!(answer["state"], "revoked");
    hosts.join_must_fail(three, &revoked, &[], "the join token was revoked");
    let short = hosts.token(0, &["--ttl", "1s"]);
    wait_until("the token has expired", || {
        let id = JoinToken::parse(&short).unwrap().id;
        let tokens = hosts.tokens(0);
        let token = tokens.as_array().unwrap().iter().find(|token| token["id"] == id);
        (token.unwrap()["state"] == "expired").then_some(())
    });
    hosts.join_must_fail(three, &short, &[], "the join token has expired");
    let learner = hosts.token(0, &[]);
    hosts.join_must_fail(three, &learner, &["--voter"], "the join token is for a learner");
    let named = hosts.token(0, &["--name", "web9"]);
    hosts.join_must_fail(three, &named, &[], "made for another name");
    // A token with the id of a real one and a wrong secret.
    let mut forged = JoinToken::create("blue", JoinToken::parse(&other).unwrap().pin, Vec::new());
    forged.id = JoinToken::parse(&other).unwrap().id;
    forged.addresses = vec![hosts.nodes[0].port.address.to_string()];
    hosts.join_must_fail(three, &forged.reveal(), &[], "the secret of the join token is wrong");
    forged.id = "0123456789abcdef".to_owned();
    hosts.join_must_fail(three, &forged.reveal(), &[], "the cluster does not know this join token");
    hosts.join_must_fail(three, &other[..other.len() - 1], &[], "incomplete or mistyped");
    // The failed attempts have not used up the token: it admits a host whose name is free.
    let output = hosts.join(three, &other, &[]);
    assert!(output.status.success(), "{}", said(&output));
    let target = "DELETE /v1/tokens/0123456789abcdef";
    ask(&hosts.nodes[0].socket, target, &[], b"").expect(404);
    for body in [r#"{"ttl":"25h"}"#, r#"{"role":"king"}"#, r#"{"replace":true}"#, r#"{"x":1}"#] {
        post(&hosts.nodes[0].socket, "/v1/tokens", body).expect(400);
    }
}

#[test]
fn joining_host_rejects_attackers_and_other_clusters() {
    let mut hosts = Hosts::init(&[]);
    let two = hosts.host("web2");
    let token = hosts.token(0, &[]);
    // An attacker with its own CA for the same cluster name.
    let fake = Authority::create("blue").unwrap();
    let issued = fake.issue("web1", Validity::from_now(DAY)).unwrap();
    let root = fake.certificate_pem();
    let now = SystemTime::now();
    let (certificate, key) = (&issued.certificate_pem, &issued.key_pem);
    let credentials = Credentials::from_pem(certificate, key, root, now).unwrap();
    let tls = TlsConfigs::new(&credentials).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let bytes_received = Arc::new(AtomicUsize::new(0));
    let connections = Arc::new(AtomicUsize::new(0));
    let (receive_counter, connection_counter) = (bytes_received.clone(), connections.clone());
    runtime.spawn(async move {
        let acceptor = tokio_rustls::TlsAcceptor::from(tls.join_server.clone());
        while let Ok((socket, _)) = listener.accept().await {
            connection_counter.fetch_add(1, Ordering::SeqCst);
            if let Ok(mut stream) = acceptor.accept(socket).await {
                let mut bytes = [0; 1024];
                let read = tokio::io::AsyncReadExt::read(&mut stream, &mut bytes).await;
                receive_counter.fetch_add(read.unwrap_or(0), Ordering::SeqCst);
            }
        }
    });
    let words = "has no certificate of the authority that the token names";
    hosts.join_must_fail(two, &with_addresses(&token, &[address]), &[], words);
    assert!(connections.load(Ordering::SeqCst) > 0, "the attacker was not dialed");
    assert_eq!(bytes_received.load(Ordering::SeqCst), 0, "the host sent data to the attacker");
    // A member of another cluster.
    let other = Hosts::init(&[]);
    let there = with_addresses(&token, &[other.nodes[0].port.address]);
    hosts.join_must_fail(two, &there, &[], words);
    // If the pin in the token was changed, no real member matches it.
    let mut mistaken = JoinToken::parse(&token).unwrap();
    mistaken.pin = fake.pin();
    hosts.join_must_fail(two, &mistaken.reveal(), &[], words);
    // The failed attempts have not used up the token.
    let output = hosts.join(two, &token, &[]);
    assert!(output.status.success(), "{}", said(&output));
}

/// Starts a relay that forwards a request to a member, and discards the response. Returns the
/// address of the relay.
fn start_relay_without_answers(member: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, mut server) = (client.unwrap(), TcpStream::connect(member).unwrap());
            server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
            let mut bytes = [0; 16 * 1024];
            // Forwards the first message of each side, for the TLS handshake. Then forwards only
            // the bytes of the client.
            let read = client.read(&mut bytes).unwrap();
            server.write_all(&bytes[..read]).unwrap();
            let read = server.read(&mut bytes).unwrap();
            client.write_all(&bytes[..read]).unwrap();
            let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            // Waits until the member has responded and closed the connection.
            let _ = server.read_to_end(&mut Vec::new());
            let _ = client.shutdown(Shutdown::Both);
        }
    });
    address
}

#[test]
fn host_can_repeat_its_join_after_a_lost_answer() {
    let mut hosts = Hosts::init(&[]);
    let (two, thief) = (hosts.host("web2"), hosts.host("web2b"));
    let token = hosts.token(0, &["--role", "voter"]);
    let relay = start_relay_without_answers(hosts.nodes[0].port.address);
    hosts.join_must_fail(
        two,
        &with_addresses(&token, &[relay]),
        &["--voter"],
        "run the same command again",
    );
    wait_until("the token is used", || (hosts.tokens(0)[0]["state"] == "used").then_some(()));
    // Neither another host nor the same host with another key can repeat the request.
    hosts.join_must_fail(thief, &token, &[], "the join token has been used");
    let key = hosts.nodes[two].home.join("etc/tls/join.key");
    let kept = fs::read(&key).unwrap();
    fs::remove_file(&key).unwrap();
    hosts.join_must_fail(two, &token, &["--voter"], "the join token has been used");
    fs::write(&key, kept).unwrap();
    let output = hosts.join(two, &token, &["--voter"]);
    assert!(output.status.success(), "{}", said(&output));
    hosts.time(two);
    hosts.nodes[two].run();
    hosts.nodes[two].until_ready();
    wait_until("the host is a voter", || (hosts.members(0)["web2"] == "voter").then_some(()));
}

/// Every member receives the record of the token again with each host.
#[test]
fn token_for_many_hosts_does_not_grow_and_counts_a_repeated_join_once() {
    let mut hosts = Hosts::init(&[]);
    let [two, three, four, five] = ["web2", "web3", "web4", "web5"].map(|name| hosts.host(name));
    let token = hosts.token(0, &["--hosts", "3"]);
    let key = format!("/v1/kv/_tokens/{}", hosts.tokens(0)[0]["id"].as_str().unwrap());
    let record_bytes = || get(&hosts.nodes[0].socket, &key).expect(200).body.len();
    let unused_bytes = record_bytes();
    let relay = start_relay_without_answers(hosts.nodes[0].port.address);
    hosts.join_must_fail(two, &with_addresses(&token, &[relay]), &[], "run the same command again");
    wait_until("web2 is counted", || (hosts.tokens(0)[0]["hosts_left"] == 2).then_some(()));
    assert_eq!(record_bytes(), unused_bytes);
    for node in [three, four, two] {
        let output = hosts.join(node, &token, &[]);
        assert!(output.status.success(), "{}", said(&output));
    }
    hosts.join_must_fail(five, &token, &[], "the join token has been used");
}

#[test]
fn token_that_is_used_at_two_members_admits_one_host() {
    let mut hosts = Hosts::init(&[]);
    let two = hosts.join_new_host("web2", true);
    // The second voter gets a copy of the CA.
    let (from, to) = (hosts.nodes[0].home.join("etc/ca"), hosts.nodes[two].home.join("etc/ca"));
    fs::create_dir(&to).unwrap();
    for file in ["ca.pem", "ca.key"] {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
    let config = hosts.nodes[two].config.clone();
    fs::write(&config, fs::read_to_string(&config).unwrap() + "ca: {dir: ca}\n").unwrap();
    hosts.nodes[two].stop();
    hosts.nodes[two].run();
    hosts.nodes[two].until_ready();
    wait_until("both nodes are known as signers", || {
        let signers = get(&hosts.nodes[0].socket, "/v1/kv?prefix=_ca/signers/").expect(200).json();
        (signers["count"] == 2).then_some(())
    });
    for round in 0..6 {
        let (one, other) = (hosts.host(&format!("a{round}")), hosts.host(&format!("b{round}")));
        let token = hosts.token(round % 2, &[]);
        let at = |node: usize| with_addresses(&token, &[hosts.nodes[node].port.address]);
        let outputs = std::thread::scope(|scope| {
            let first = scope.spawn(|| hosts.join(one, &at(0), &[]));
            let second = scope.spawn(|| hosts.join(other, &at(two), &[]));
            [first.join().unwrap(), second.join().unwrap()]
        });
        let won = outputs.iter().filter(|output| output.status.success()).count();
        let results: Vec<String> = outputs.iter().map(said).collect();
        assert_eq!(won, 1, "{results:#?}");
        assert!(
            results.iter().any(|said| said.contains("the join token has been used")),
            "{results:#?}"
        );
    }
}

#[test]
fn host_joins_through_members_without_the_key_and_replaces_a_member() {
    let mut hosts = Hosts::init(&[]);
    let two = hosts.join_new_host("web2", true);
    let three = hosts.join_new_host("web3", true);
    // A token that names only members without the key.
    let fourth = hosts.host("web4");
    let token = hosts.token(two, &[]);
    let through = [hosts.nodes[two].port.address, hosts.nodes[three].port.address];
    let output = hosts.join(fourth, &with_addresses(&token, &through), &[]);
    assert!(output.status.success(), "{}", said(&output));
    // A host can take the name of a member only with a token that allows the replacement.
    wait_until("the host is a member and no longer joining", || {
        let joins = get(&hosts.nodes[0].socket, "/v1/kv?prefix=_joins/web3").expect(200).json();
        (joins["count"] == 0).then_some(())
    });
    hosts.nodes[three].kill();
    fs::remove_dir_all(&hosts.nodes[three].data).unwrap();
    fs::remove_dir_all(hosts.nodes[three].home.join("etc")).unwrap();
    let plain = hosts.token(0, &["--role", "voter", "--name", "web3"]);
    hosts.join_must_fail(three, &plain, &["--voter"], "a member of this name exists");
    let replacing = hosts.token(0, &["--role", "voter", "--replace", "web3"]);
    let output = hosts.join(three, &replacing, &["--voter"]);
    assert!(output.status.success(), "{}", said(&output));
    hosts.time(three);
    hosts.nodes[three].run();
    hosts.nodes[three].until_ready();
    wait_until("the new host is a voter, and the old one is no longer a member", || {
        let members = get(&hosts.nodes[0].socket, "/v1/members").expect(200).json();
        let members = members["members"].as_array().unwrap().clone();
        let voters = members.iter().filter(|member| member["role"] == "voter").count();
        (members.len() == 3 && voters == 3).then_some(())
    });
    // The new host forms a quorum with the first one.
    hosts.nodes[two].kill();
    wait_until("two of three nodes accept a write", || {
        let answer = ask(&hosts.nodes[three].socket, "PUT /v1/kv/x", &[], b"1");
        matches!(answer.status, 200 | 201).then_some(())
    });
}

/// Returns the content of a node's certificate file, which changes with each renewal.
fn certificate_file(node: &Node) -> Vec<u8> {
    fs::read(node.home.join("etc/tls/node.pem")).unwrap()
}

#[test]
#[ignore = "slow"]
fn certificates_are_renewed_under_load_and_no_write_fails() {
    let mut hosts = Hosts::init(&["--certificate-life", "20s"]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let learner = hosts.join_new_host("web4", false);
    let load = Load::start(hosts.nodes.iter().map(|node| node.socket.clone()).collect(), 1);
    load.until_more_by(&[0, 1, 2, 3], 5);
    for _ in 0..2 {
        let before: Vec<Vec<u8>> = hosts.nodes.iter().map(certificate_file).collect();
        wait_until("every certificate has been renewed", || {
            let now = hosts.nodes.iter().map(certificate_file);
            now.zip(&before).all(|(now, before)| now != *before).then_some(())
        });
        load.until_more_by(&[0, 1, 2, 3], 5);
    }
    let results = load.end();
    assert_eq!((results.unknown, results.unavailable), (0, 0), "no write failed");
    results.verify(&hosts.nodes[learner].socket);
    for node in &hosts.nodes {
        let mode = fs::metadata(node.home.join("etc/tls/node.pem")).unwrap().permissions();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode) & 0o777, 0o600);
        assert!(node.log().contains("the certificate of this node has been renewed"));
    }
    // If the certificate of a stopped node has expired, `quorumd check` shows which command helps.
    hosts.nodes[learner].stop();
    wait_until("the certificate of the stopped node has expired", || {
        let mut check = quorumd();
        check.args(["check", "--config"]).arg(&hosts.nodes[learner].config);
        let said = said(&check.output().unwrap());
        said.contains("has expired").then(|| {
            assert!(said.contains("quorumctl token create --replace web4"), "{said}");
        })
    });
}

#[test]
fn renewal_follows_files_that_a_reload_has_moved() {
    let mut hosts = Hosts::init(&["--certificate-life", "9s"]);
    let node = &hosts.nodes[0];
    let at = |path: &str| node.home.join("etc").join(path);
    fs::rename(at("tls"), at("moved")).unwrap();
    fs::rename(at("ca"), at("authority")).unwrap();
    configure(node, "dir: ca, certificate_life: \"9s\"", "dir: authority");
    configure(node, "tls/", "moved/");
    wait_until("the moved file has a certificate with the new lifetime", || {
        let own = at("moved/node.pem");
        let credentials = Credentials::load(&own, &own, &at("moved/ca.pem")).ok()?;
        (credentials.not_after() > SystemTime::now() + DAY).then_some(())
    });
    hosts.join_new_host("web2", false);
}

#[test]
fn authority_rotation_waits_for_a_stopped_member_and_fails_no_write() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let learner = hosts.join_new_host("web4", false);
    let ca = |node: &Node| get(&node.socket, "/v1/ca").expect(200).json();
    let old = ca(&hosts.nodes[0])["pin"].clone();
    hosts.nodes[learner].stop();
    let sockets = hosts.nodes[..3].iter().map(|node| node.socket.clone());
    let load = Load::start(sockets.collect(), 1);
    load.until_more_by(&[0, 1, 2], 5);
    let ctl = |node: &Node, arguments: &[&str]| {
        quorumctl(&node.socket).arg("ca").args(arguments).output().unwrap()
    };
    let early = hosts.token(0, &[]);
    // Only the node that has the CA key can replace the CA.
    let refused = ctl(&hosts.nodes[1], &["rotate"]);
    assert!(said(&refused).contains("does not hold the key"), "{}", said(&refused));
    assert!(ctl(&hosts.nodes[0], &["rotate"]).status.success());
    let again = ctl(&hosts.nodes[0], &["rotate"]);
    assert!(said(&again).contains("already in progress"), "{}", said(&again));
    // All running nodes trust the new CA. The rotation waits for the stopped node, and names
    // it.
    let waited_for = |seen: &Value| -> Vec<String> {
        let members = seen["members"].as_array().unwrap().iter();
        let waited = members.filter(|member| member["waits"] == true);
        waited.map(|member| member["name"].as_str().unwrap().to_owned()).collect()
    };
    wait_until("the rotation waits only for the stopped node", || {
        (waited_for(&ca(&hosts.nodes[1])) == ["web4"]).then_some(())
    });
    assert_eq!(ca(&hosts.nodes[1])["phase"], "trust");
    let doomed = post(&hosts.nodes[1].socket, "/v1/tokens", "{}").text();
    assert!(doomed.contains("the authority is being rotated"), "{doomed}");
    load.until_more_by(&[0, 1, 2], 5);
    hosts.nodes[learner].run();
    hosts.nodes[learner].until_ready();
    let seen = wait_until("the rotation has finished", || {
        let seen = ca(&hosts.nodes[0]);
        (seen["phase"].is_null() && seen["pin"] != old).then_some(seen)
    });
    for member in seen["members"].as_array().unwrap() {
        assert_eq!(member["issuer"], seen["pin"], "{seen}");
    }
    load.until_more_by(&[0, 1, 2], 5);
    let results = load.end();
    assert_eq!((results.unknown, results.unavailable), (0, 0), "no write failed");
    results.verify(&hosts.nodes[learner].socket);
    for node in &hosts.nodes {
        let roots = fs::read_to_string(node.home.join("etc/tls/ca.pem")).unwrap();
        assert_eq!(
            roots.matches("BEGIN CERTIFICATE").count(),
            1,
            "the old authority is still trusted"
        );
    }
    assert!(!hosts.nodes[0].home.join("etc/ca/next").exists());
    let (id, tokens) = (JoinToken::parse(&early).unwrap().id, hosts.tokens(0));
    let early = tokens.as_array().unwrap().iter().find(|token| token["id"] == id);
    assert_eq!(early.unwrap()["state"], "revoked");
    // All nodes restart with their new files, and a host joins under the new CA.
    for node in 0..4 {
        hosts.nodes[node].stop();
        hosts.nodes[node].run();
        hosts.nodes[node].until_ready();
    }
    hosts.join_new_host("web5", false);
}
