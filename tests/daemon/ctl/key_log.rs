//! Tests who changed a key: `quorumctl log`, `undo` and `forget`.

use std::path::Path;

use serde_json::{Value, json};

use crate::api::access::{Caller, can_send_as_other_users, open_cluster};
use crate::ctl::cli::{expect_failure, expect_success};
use crate::locks::lock_guarantee::{lead, with_preload};
use crate::support::harness::{Cluster, Node, Options, Port, has, wait_until};
use crate::support::http::{ask, get, post, put, request, send};

/// Returns these fields of each change of a key.
pub fn log(socket: &Path, key: &str, fields: &[&str]) -> Value {
    let answer = get(socket, &format!("/v1/log/{key}")).expect(200).json();
    let row = |change: &Value| fields.iter().map(|field| change[field].clone()).collect::<Value>();
    answer["changes"].as_array().unwrap().iter().map(row).collect()
}

fn compact(socket: &Path) {
    let revision = get(socket, "/v1/log/any").json()["revision"].to_string();
    expect_success(socket, &["compact", &revision]);
}

fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

#[test]
fn changes_outlive_compaction_and_restarts_until_they_are_forgotten() {
    let mut cluster = Cluster::start();
    let (sockets, uid) = (cluster.sockets(), own_uid());
    let socket = &sockets[2];
    let odd = b"\xff\0two\nlines\n";
    put(&sockets[0], "/v1/kv/a%20b", "secret").expect(201);
    ask(&sockets[1], "PUT /v1/kv/a%20b", &[], odd).expect(200);
    post(socket, "/v1/txn", r#"{"then":[{"delete":{"prefix":"a"}}]}"#).expect(200);
    compact(socket);
    cluster.nodes[2].stop();
    cluster.restart_node(2);
    for socket in &sockets {
        let wanted = json!([["delete", "n3", uid], ["put", "n2", uid], ["create", "n1", uid]]);
        assert_eq!(log(socket, "a%20b", &["type", "node", "uid"]), wanted);
    }
    let table = expect_success(socket, &["log", "a b"]);
    assert!(table.lines().count() == 4 && table.ends_with("created  secret\n"), "{table}");
    assert_eq!(get(socket, "/v1/log/a%20b?limit=2").json()["more"], true);

    let first = log(socket, "a%20b", &["revision"])[2][0].to_string();
    expect_success(socket, &["undo", "a b"]);
    assert_eq!(get(socket, "/v1/kv/a%20b").body, odd);
    expect_success(socket, &["undo", "a b"]);
    expect_failure(socket, &["get", "a b"], 3);
    expect_success(socket, &["undo", "a b", "--to", &first]);
    let again = get(socket, "/v1/kv/a%20b");
    assert_eq!(again.text(), "secret");

    expect_success(socket, &["put", "a b", "public"]);
    expect_failure(socket, &["undo", "a b", "--to", "9000000000000000"], 2);
    expect_failure(socket, &["forget", "a typo"], 3);
    expect_success(socket, &["forget", "a b"]);
    for socket in &sockets {
        assert_eq!(log(socket, "a%20b", &["value"]), json!([["public"]]));
        let revision = again.number("quorumd-mod-revision");
        assert_eq!(get(socket, &format!("/v1/kv/a%20b?revision={revision}")).code(), "compacted");
    }
    expect_failure(socket, &["undo", "a b"], 3);
    expect_success(socket, &["delete", "a b"]);
    expect_failure(socket, &["forget", "--prefix", ""], 2);
    assert!(expect_failure(socket, &["forget", "--prefix", "a*"], 3).contains("not a wildcard"));
    expect_failure(socket, &["forget", "--prefix", "/a"], 3);
    // The key is deleted and compacted now, but its log is still remembered.
    expect_success(socket, &["log", "a b"]);
    expect_success(socket, &["forget", "--prefix", "a"]);
    expect_failure(socket, &["log", "a b"], 3);
    cluster.until_states_agree();
}

#[test]
fn forget_covers_the_neighbours_of_a_folder_only_on_purpose() {
    let options = crate::support::harness::Options { size: Some(1), ..Default::default() };
    let cluster = Cluster::with(&options);
    let socket = cluster.socket(0);
    let leak = |key| {
        expect_success(socket, &["put", key, "secret"]);
        expect_success(socket, &["delete", key]);
    };
    leak("app/a");
    expect_success(socket, &["forget", "--prefix", "app"]);
    expect_failure(socket, &["log", "app/a"], 3);

    leak("apple/a");
    leak("app/a");
    assert!(expect_failure(socket, &["forget", "--prefix", "app"], 2).contains("--prefix app/"));
    expect_success(socket, &["log", "apple/a"]);
    expect_success(socket, &["forget", "--prefix", "app", "--with-neighbours"]);
    expect_failure(socket, &["log", "apple/a"], 3);
}

#[test]
fn forget_names_a_member_that_is_down() {
    let mut cluster = Cluster::start();
    let [up, down] = cluster.others(cluster.leader());
    let socket = cluster.socket(up).to_owned();
    put(&socket, "/v1/kv/pw", "old").expect(201);
    put(&socket, "/v1/kv/pw", "new").expect(200);
    put(&socket, "/v1/kv/gone", "old").expect(201);
    expect_success(&socket, &["delete", "gone"]);
    cluster.until_states_agree();
    cluster.nodes[down].stop();

    let said = expect_failure(&socket, &["forget", "pw"], 4);
    assert!(said.contains(&format!("may still be on {};", cluster.nodes[down].name)), "{said}");
    assert_eq!(log(&socket, "pw", &["value"]), json!([["new"]]));
    expect_failure(&socket, &["forget", "gone"], 4);
    // A repetition looks like a mistyped name, so both name the member.
    for line in [&["forget", "gone"][..], &["forget", "--prefix", "gone"], &["forget", "typo"]] {
        let said = expect_failure(&socket, line, 3);
        assert!(
            said.contains("nothing was forgotten") && !said.contains("are forgotten"),
            "{said}"
        );
        assert!(said.contains(&format!("may still be on {};", cluster.nodes[down].name)), "{said}");
    }

    cluster.restart_node(down);
    cluster.until_states_agree();
    assert_eq!(log(cluster.socket(down), "pw", &["value"]), json!([["new"]]));
}

#[test]
fn leases_long_deletions_and_restores_are_named() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (socket, uid) = (cluster.socket(0), own_uid());
    let last = |key| log(socket, key, &["type", "node", "uid"])[0].clone();
    let attach = |key, ttl| {
        let lease = post(socket, "/v1/leases", &json!({"ttl": ttl}).to_string()).json();
        let lease = lease["lease"].as_str().unwrap().to_owned();
        put(socket, &format!("/v1/kv/{key}?lease={lease}"), "up").expect(201);
        lease
    };
    attach("expires", "2s");
    let lease = attach("revoked", "1h");
    put(socket, "/v1/kv/revoked", "detached").expect(200);
    expect_success(socket, &["undo", "revoked"]);
    expect_success(socket, &["lease", "revoke", &lease, "--now"]);
    assert_eq!(last("revoked"), json!(["lease_ended", "n1", uid]));
    assert!(expect_failure(socket, &["undo", "revoked"], 3).contains("--no-lease"));
    expect_success(socket, &["undo", "revoked", "--no-lease"]);

    for part in 10..21 {
        let put = |number| json!({"put": {"key": format!("many/{part}/{number}"), "value": ""}});
        let then: Value = (0..100).map(put).collect();
        post(socket, "/v1/txn", &json!({"then": then}).to_string()).expect(200);
    }
    expect_success(socket, &["delete", "--prefix", "many/"]);
    assert_eq!(last("many/20/99"), json!(["delete", "n1", uid]), "the second entry");
    let expired = json!(["lease_expired", null, null]);
    wait_until("the lease expires", || (last("expires") == expired).then_some(()));

    let backup = get(socket, "/v1/backup").body;
    ask(socket, "PUT /v1/backup", &[], &backup).expect(200);
    assert_eq!(last("revoked"), json!(["restore", "n1", uid]));
    expect_failure(socket, &["undo", "revoked"], 3);
    assert_eq!(get(socket, "/v1/kv/revoked").text(), "up");
}

#[test]
fn the_user_is_the_caller_on_the_socket_and_on_the_etcd_port() {
    if !can_send_as_other_users() {
        return;
    }
    let port = Port::reserve();
    let rules = "access: {users: {uids: \"4100-4199\", read: k, write: k}}";
    let cluster = open_cluster(&format!("etcd: {{listen: \"{}\"}}\n{rules}\n", port.address));
    let curl = |uid, arguments: &[&str]| {
        let output = Caller::new(uid, &[]).command("curl").arg("-fsS").args(arguments).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    };
    let socket = cluster.socket(0);
    curl(4_100, &["-XPUT", "http://q/v1/kv/k", "--unix-socket", socket.to_str().unwrap()]);
    for (uid, method, body) in [
        (4_101, "put", r#"{"key":"aw=="}"#),
        (4_102, "txn", r#"{"success":[{"request_put":{"key":"aw=="}}]}"#),
        (4_103, "deleterange", r#"{"key":"aw=="}"#),
    ] {
        curl(uid, &["-d", body, &format!("http://{}/v3/kv/{method}", port.address)]);
    }
    assert_eq!(log(socket, "k", &["uid"]), json!([[4_103], [4_102], [4_101], [4_100]]));
}

#[test]
fn forget_is_completed_after_its_timeout() {
    check_delayed_forget(|node| {
        let socket = &node.socket;
        let response = ask(socket, "DELETE /v1/log/password?timeout=2s", &[], b"").expect(504);
        assert_eq!(response.code(), "outcome_unknown");
    });
}

#[test]
fn forget_is_completed_after_its_caller_has_left() {
    check_delayed_forget(|node| {
        let socket = &node.socket;
        let revision = get(socket, "/v1/log/password").json()["revision"].take();
        let applied = wait_until("the status shows the last write", || {
            let status = get(socket, "/v1/status").json();
            status["applied_index"].as_u64().filter(|_| status["revision"] == revision)
        });
        let _connection = send(socket, &request("DELETE /v1/log/password", &[], b"")).unwrap();
        wait_until("the compaction is in the log", || {
            (node.metric("quorumd_raft_last_index") > applied).then_some(())
        });
    });
}

/// Calls `forget` while the only follower responds to heartbeats, but its disk delays all writes.
fn check_delayed_forget(forget: impl FnOnce(&Node)) {
    if !has(&["cc"]) {
        return;
    }
    let mut cluster = with_preload("SYNC_HANGS_FILE", |directory| directory.join("hangs"));
    lead(&cluster, 1);
    cluster.nodes[2].kill();
    let (socket, hangs) = (cluster.socket(1), cluster.directory.path().join("hangs"));
    put(socket, "/v1/kv/password", "old").expect(201);
    put(socket, "/v1/kv/password", "new").expect(200);

    std::fs::write(&hangs, "").unwrap();
    forget(&cluster.nodes[1]);
    std::fs::remove_file(hangs).unwrap();

    wait_until("only the current value is left", || {
        (log(socket, "password", &["value"]) == json!([["new"]])).then_some(())
    });
}
