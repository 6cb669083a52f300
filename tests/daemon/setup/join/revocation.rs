//! Tests that revoking a token and removing a host are final.

use std::fs;

use quorumd::engine::wire::{JoinAnswer, JoinRefusal, JoinRequest};
use quorumd::server::peer::JoinCall;
use quorumd::server::pki::{Credentials, JoinToken, KeyRequest, TlsConfigs};

use crate::setup::join::hosts::{Hosts, said};
use crate::support::harness::{expect_ctl, quorumctl, wait_until};
use crate::support::http::post;

/// Runs `quorumctl` on the first host, checks its exit status, and returns what it printed.
#[track_caller]
fn ctl(hosts: &Hosts, command: &str, status: i32) -> String {
    expect_ctl(&hosts.nodes[0].socket, status, command)
}

/// Runs `quorumd join` on a new host, but does not start its daemon.
#[track_caller]
fn join(hosts: &mut Hosts, name: &str, token: &str, more: &[&str]) -> usize {
    let node = hosts.host(&format!("h{}", hosts.nodes.len()));
    hosts.nodes[node].name = name.to_owned();
    let output = hosts.join(node, token, more);
    assert!(output.status.success(), "{}", said(&output));
    hosts.time(node);
    node
}

fn id(token: &str) -> String {
    JoinToken::parse(token).unwrap().id
}

/// Waits until the leader has no record from which it could add a host.
fn until_no_joins(hosts: &Hosts) {
    wait_until("no join is recorded", || {
        (hosts.nodes[0].get("/v1/kv?prefix=_joins/").json()["count"] == 0).then_some(())
    });
}

/// Returns what the command has printed.
fn rotate(hosts: &Hosts) -> String {
    let output = ctl(hosts, "ca rotate", 0);
    hosts.nodes[0].until_rotated();
    output
}

fn credentials(hosts: &Hosts, node: usize) -> Credentials {
    let own = hosts.nodes[node].home.join("etc/tls/node.pem");
    Credentials::load(&own, &own, &own.with_file_name("ca.pem")).unwrap()
}

/// Requests a renewal as a daemon does. Returns `None` if the requester is not a member.
fn renew(hosts: &Hosts, credentials: &Credentials) -> Option<Credentials> {
    let key = KeyRequest::create().unwrap();
    let request = JoinRequest::Renew { request: key.der().to_vec().into() };
    let client = TlsConfigs::new(credentials).unwrap().join_client.clone();
    let address = hosts.nodes[0].port.address.to_string();
    let call = async { JoinCall::dial(client, &address).await?.ask(&request).await };
    match tokio::runtime::Runtime::new().unwrap().block_on(call).unwrap() {
        JoinAnswer::Issued(new) => {
            let now = std::time::SystemTime::now();
            Some(Credentials::from_pem(&new.certificate, &key.key_pem(), &new.roots, now).unwrap())
        }
        JoinAnswer::Refused(JoinRefusal::NotMember) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn revoking_a_token_cancels_only_its_pending_joins() {
    let mut hosts = Hosts::init(&[]);
    let [shared, single, kept] = ["5", "1", "1"].map(|count| hosts.token(0, &["--hosts", count]));
    let nodes = [("web2", &shared), ("web3", &single), ("web4", &kept)]
        .map(|(name, token)| join(&mut hosts, name, token, &[]));
    for command in ["members", "token list"] {
        assert_eq!(ctl(&hosts, command, 0).matches("pending join: web").count(), 3);
    }

    for token in [shared, single] {
        assert!(ctl(&hosts, &format!("token revoke {}", id(&token)), 0).contains("revoked"));
    }
    for node in nodes {
        hosts.nodes[node].run();
    }
    until_no_joins(&hosts);

    // A rotation cancels a pending join instead of waiting for it.
    let token = hosts.token(0, &[]);
    join(&mut hosts, "web5", &token, &[]);
    assert!(rotate(&hosts).contains("cancels the pending join of web5"));
    assert_eq!(Vec::from_iter(hosts.members(0).into_keys()), ["web1", "web4"]);

    let late = ctl(&hosts, &format!("token revoke {}", id(&kept)), 4);
    assert!(late.contains("quorumctl members remove"), "{late}");

    for action in ["created the learner join token", "revoked the join token", "began to rotate"] {
        hosts.nodes[0].until_logged(&format!("operator action: {action}"));
    }
    assert!(!hosts.nodes[0].log().contains(kept.trim()));
}

#[test]
fn a_token_from_before_a_rotation_is_not_called_valid() {
    let mut hosts = Hosts::init(&[]);
    let token = hosts.token(0, &[]);
    rotate(&hosts);

    let late = hosts.host("web2");
    hosts.join_must_fail(late, &token, &[], "create a new one with `quorumctl token create`");
}

#[test]
fn a_cancelled_host_can_use_neither_its_token_nor_the_join_of_its_successor() {
    let mut hosts = Hosts::init(&[]);
    let token = hosts.token(0, &[]);
    let old = join(&mut hosts, "web2", &token, &[]);
    ctl(&hosts, "members remove web2 typo", 3);
    assert!(ctl(&hosts, "members remove web2", 0).contains("cancelled the pending join"));

    // The host repeats its request with the same key, as after a lost response.
    let again = hosts.host("web2");
    let pair = fs::read_to_string(hosts.nodes[old].home.join("etc/tls/node.pem")).unwrap();
    let tls = hosts.nodes[again].home.join("etc/tls");
    fs::create_dir_all(&tls).unwrap();
    let key = &pair[pair.find("-----BEGIN PRIVATE").unwrap()..];
    quorumd::support::os::replace_file(&tls.join("join.key"), 0o600, key).unwrap();
    hosts.join_must_fail(again, &token, &[], "the join token has been used");

    // The successor gets the name and the address, at which the cancelled host still runs.
    hosts.nodes[old].run();
    let (token, address) = (hosts.token(0, &[]), hosts.nodes[old].port.address.to_string());
    join(&mut hosts, "web2", &token, &["--advertise", &address]);
    hosts.nodes[0].until_logged("does not have the key that joined");
    assert_eq!(hosts.members(0).len(), 1);
}

#[test]
fn a_failed_token_create_leaves_no_open_token() {
    let hosts = Hosts::init(&[]);
    let refusal = ctl(&hosts, "token create --replace nix", 3);
    assert!(refusal.contains("no member is named nix"), "{refusal}");

    let full = fs::File::options().write(true).open("/dev/full").unwrap();
    let mut create = quorumctl(&hosts.nodes[0].socket);
    let output = create.args(["token", "create"]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));

    let tokens = ctl(&hosts, "token list", 0);
    assert!(tokens.contains("revoked") && !tokens.contains("open"), "{tokens}");
}

#[test]
fn concurrent_rotations_never_advise_to_move_the_new_key() {
    let hosts = Hosts::init(&[]);
    let socket = &hosts.nodes[0].socket;
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let response = post(socket, "/v1/ca/rotate?force=true", "");
                assert!(!response.text().contains("move the file"), "{}", response.text());
            });
        }
    });
}

#[test]
fn removing_a_member_cancels_its_pending_replacement() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", false);
    let token = hosts.token(0, &["--replace", "web2"]);
    join(&mut hosts, "web2", &token, &[]);
    ctl(&hosts, "members remove web2", 0);
    until_no_joins(&hosts);
}

#[test]
fn a_removed_host_gets_no_certificate_until_it_is_added_again() {
    let mut hosts = Hosts::init(&[]);
    let old = hosts.join_new_host("web2", false);

    // The member never reports these certificates, as after a crash during its renewal.
    let renewed = renew(&hosts, &credentials(&hosts, old)).unwrap();
    let renewed = renew(&hosts, &renewed).unwrap();

    ctl(&hosts, "members remove web2", 0);
    let token = hosts.token(0, &[]);
    let new = join(&mut hosts, "web2", &token, &[]);
    hosts.nodes[new].run();
    hosts.nodes[new].until_ready();
    assert!(renew(&hosts, &renewed).is_none());
    until_no_joins(&hosts);
    assert!(renew(&hosts, &credentials(&hosts, old)).is_none());
    assert!(renew(&hosts, &credentials(&hosts, new)).is_some());

    ctl(&hosts, "members remove web2", 0);
    ctl(&hosts, &format!("members add web2={}", hosts.nodes[old].port.address), 0);
    assert!(renew(&hosts, &credentials(&hosts, new)).is_none());
    wait_until("the host has reported its key again", || renew(&hosts, &renewed));
}
