//! Tests the access rules with callers of other users and groups, in other control groups and user
//! namespaces. The daemon identifies a caller by what the kernel reports.
//!
//! Most of these tests run only as root, because only root can send requests as other users.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::ctl::ui::Ui;
use crate::support::harness::{
    Cluster, Node, Options, Port, Process, has, is_root, quorumctl, report_skipped,
};
use crate::support::harness::{program, quorumd, wait_until};
use crate::support::http::{Stream, ask, get, post, put, try_ask};

/// Users that no host has.
const WEB: u32 = 4_100;
const OTHER: u32 = 4_200;
/// A group that no host has.
const TEAM: u32 = 4_300;

const RULES: &str = "\
access:
  web: {uids: \"4100-4199\", read: [\"app/*\", shared], write: [\"app/*\"], lock: [\"app/*\"]}
  team: {gid: 4300, read: [\"*\"], campaign: [leader]}
  unit: {unit: \"q-web-*.service\", write: [\"by-unit/*\"]}
  both: {uid: 4200, gid: 4300, admin: true}
";

/// Returns true if this test can send requests as other users.
pub fn can_send_as_other_users() -> bool {
    is_root() && has(&["curl", "setpriv"])
}

/// Starts a cluster of one node. Every user can connect to its socket.
pub fn open_cluster(more: &str) -> Cluster {
    let options = Options { more: more.to_owned(), size: Some(1), ..Options::default() };
    let cluster = Cluster::with(&options);
    allow_all_users_to_connect(&cluster);
    cluster
}

pub fn allow_all_users_to_connect(cluster: &Cluster) {
    let node = &cluster.nodes[0];
    for (path, mode) in
        [(cluster.directory.path(), 0o755), (node.home.as_path(), 0o755), (&node.socket, 0o666)]
    {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
}

/// A user with its groups, who sends requests.
pub struct Caller {
    uid: u32,
    groups: &'static [u32],
}

impl Caller {
    pub const fn new(uid: u32, groups: &'static [u32]) -> Self {
        Self { uid, groups }
    }

    /// Returns a command that runs a program as this caller.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.arg(format!("--reuid={}", self.uid)).arg(format!("--regid={}", self.uid));
        match self.groups {
            [] => command.arg("--clear-groups"),
            groups => {
                let groups: Vec<String> = groups.iter().map(u32::to_string).collect();
                command.arg(format!("--groups={}", groups.join(",")))
            }
        };
        command.arg(program);
        command
    }

    /// Sends a request, and returns the status and the body of the response.
    #[track_caller]
    pub fn ask(&self, socket: &Path, line: &str, body: &str) -> (u16, Value) {
        answer(self.command("curl"), socket, line, body)
    }
}

#[track_caller]
fn answer(mut curl: Command, socket: &Path, line: &str, body: &str) -> (u16, Value) {
    let (method, target) = line.split_once(' ').unwrap();
    curl.args(["-sS", "--max-time", "20", "-w", "\n%{http_code}", "-X", method, "--unix-socket"]);
    curl.arg(socket).arg(format!("http://q{target}"));
    if !body.is_empty() {
        curl.args(["--data-binary", body]);
    }
    let Output { stdout, stderr, .. } = curl.output().unwrap();
    let text = String::from_utf8_lossy(&stdout).into_owned();
    let Some((body, status)) = text.rsplit_once('\n').filter(|(_, status)| *status != "000") else {
        panic!("{line}: {text} {}", String::from_utf8_lossy(&stderr));
    };
    (status.parse().unwrap(), serde_json::from_str(body).unwrap_or(Value::Null))
}

/// A node promises something about a lease only after it has renewed the lease.
#[test]
fn a_refused_request_does_not_renew_the_lease_of_another_user() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = Cluster::with(&Options { more: RULES.to_owned(), ..Options::default() });
    allow_all_users_to_connect(&cluster);
    let lease = post(cluster.socket(1), "/v1/leases", r#"{"ttl":"1h"}"#).expect(201).json();
    let lease = lease["lease"].as_str().unwrap();
    let mut curl = Caller::new(WEB, &[]).command("curl");
    curl.args(["-H", "Accept: application/x-ndjson"]);
    let body = json!({"lease": lease}).to_string();
    assert_eq!(answer(curl, cluster.socket(0), "POST /v1/locks/app/a", &body).0, 403);
    let seen = get(cluster.socket(0), &format!("/v1/leases/{lease}")).expect(200).json();
    assert_eq!(seen["valid_for_ms"], Value::Null);
}

#[test]
fn access_rules_decide_what_each_caller_may_do() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(RULES);
    let socket = cluster.socket(0);
    for key in ["app/x", "shared", "secret"] {
        put(socket, &format!("/v1/kv/{key}"), "1").expect(201);
    }
    let (web, other) = (Caller::new(WEB, &[]), Caller::new(OTHER, &[]));
    let (team, both) = (Caller::new(WEB + 50, &[TEAM]), Caller::new(OTHER, &[TEAM]));
    let txn = r#"{"then": [{"put": {"key": "app/x", "value": "2"}}],
        "else": [{"get": {"key": "secret"}}]}"#;
    let own_txn = r#"{"if": [{"key": "shared", "field": "version", "op": "==", "value": 1}],
        "then": [{"put": {"key": "app/x", "value": "2"}}], "else": [{"get": {"prefix": "app/"}}]}"#;
    for (who, line, body, status, rule) in [
        (&web, "GET /v1/kv/app/x", "", 200, None),
        (&web, "GET /v1/kv/shared", "", 200, None),
        (&web, "GET /v1/kv/secret", "", 403, Some("web")),
        (&web, "GET /v1/kv?prefix=app/", "", 200, None),
        (&web, "GET /v1/kv?prefix=ap", "", 403, Some("web")),
        (&web, "GET /v1/kv?prefix=", "", 403, Some("web")),
        (&web, "GET /v1/watch?prefix=", "", 403, Some("web")),
        (&web, "PUT /v1/kv/app/y", "1", 201, None),
        (&web, "PUT /v1/kv/shared", "1", 403, Some("web")),
        (&web, "POST /v1/txn", txn, 403, Some("web")),
        (&web, "POST /v1/txn", own_txn, 200, None),
        (&web, "POST /v1/locks/other", "{}", 403, Some("web")),
        (&web, "POST /v1/elections/leader", r#"{"value":"x"}"#, 403, Some("web")),
        (&web, "POST /v1/compact", r#"{"revision":2}"#, 403, Some("web")),
        (&web, "GET /v1/status", "", 200, None),
        (&other, "GET /v1/kv/app/x", "", 403, None),
        (&other, "PUT /v1/kv/app/x", "1", 403, None),
        (&other, "POST /v1/leases", "{}", 403, None),
        (&other, "GET /v1/leases", "", 403, None),
        (&other, "GET /readyz", "", 200, None),
        (&team, "GET /v1/kv/secret", "", 200, None),
        (&team, "PUT /v1/kv/secret", "1", 403, Some("web")),
        (&team, "PUT /v1/kv/app/y", "1", 200, None),
        (&both, "GET /v1/kv?prefix=", "", 200, None),
        (&both, "POST /v1/compact", r#"{"revision":2}"#, 200, None),
        (&both, "PUT /v1/kv/app/y", "1", 200, None),
    ] {
        let (found, answer) = who.ask(socket, line, body);
        assert_eq!(found, status, "{} {line}: {answer}", who.uid);
        if status == 403 {
            assert_eq!(answer["code"], "forbidden", "{line}");
            assert_eq!(answer["rule"].as_str(), rule, "{} {line}: {answer}", who.uid);
            let detail = answer["detail"].as_str().unwrap();
            assert!(detail.contains(rule.unwrap_or("no access rule matches")), "{detail}");
            let reads = line.starts_with("GET");
            assert_eq!(answer["applied"], if reads { Value::Null } else { json!("no") });
        }
    }
    let seen = get(socket, "/v1/kv/app/x").expect(200);
    assert_eq!(seen.text(), "2", "a refused transaction was applied, or the allowed one was not");
}

#[test]
fn lease_can_be_used_only_by_its_user_and_administrators() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(&format!("{RULES}  other: {{uid: 4200, lock: [\"app/*\"]}}\n"));
    let socket = cluster.socket(0);
    let (web, other) = (Caller::new(WEB, &[]), Caller::new(OTHER, &[]));
    let admin = Caller::new(OTHER, &[TEAM]);
    let (status, granted) = web.ask(socket, "POST /v1/leases", r#"{"ttl":"1h"}"#);
    assert_eq!(status, 201, "{granted}");
    let lease = granted["lease"].as_str().unwrap().to_owned();
    let take = json!({ "lease": lease }).to_string();
    let (status, held) = web.ask(socket, "POST /v1/locks/app/l", &take);
    assert_eq!(status, 200, "{held}");
    let release = format!("DELETE /v1/locks/app/l?token={}", held["token"]);
    let path = |method: &str, rest: &str| format!("{method} /v1/leases/{lease}{rest}");
    for (line, body) in [
        (path("GET", ""), ""),
        (path("GET", "/events"), ""),
        (path("POST", "/keepalive"), ""),
        (path("DELETE", ""), ""),
        (release.clone(), ""),
        ("POST /v1/locks/app/m".to_owned(), take.as_str()),
    ] {
        let (status, answer) = other.ask(socket, &line, body);
        assert_eq!((status, answer["code"].as_str()), (403, Some("forbidden")), "{line}");
    }
    let count = |who: &Caller| {
        let (status, answer) = who.ask(socket, "GET /v1/leases", "");
        assert_eq!(status, 200, "{answer}");
        answer["leases"].as_array().unwrap().iter().filter(|it| it["bind"] == "none").count()
    };
    assert_eq!((count(&web), count(&other), count(&admin)), (1, 0, 1));
    for unknown in ["DELETE /v1/leases/1f", "POST /v1/leases/1f/keepalive"] {
        assert_eq!(other.ask(socket, unknown, "").0, 404, "{unknown}");
    }
    assert_eq!(web.ask(socket, &path("POST", "/keepalive"), "").0, 200);
    assert_eq!(web.ask(socket, &release, "").0, 200);
    assert_eq!(admin.ask(socket, &path("DELETE", ""), "").0, 200);
}

/// Without rules, access depends on the group of the socket. If the configuration names none, this
/// is the group of the daemon.
#[test]
fn without_rules_the_group_of_the_socket_may_do_all_but_administer() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster("");
    let socket = cluster.socket(0);
    let (member, stranger) = (Caller::new(OTHER, &[0]), Caller::new(OTHER, &[TEAM]));
    for (line, body, status) in [
        ("PUT /v1/kv/a", "1", 201),
        ("GET /v1/kv?prefix=", "", 200),
        ("POST /v1/leases", "{}", 201),
        ("POST /v1/compact", r#"{"revision":2}"#, 403),
        ("GET /v1/access", "", 403),
    ] {
        assert_eq!(member.ask(socket, line, body).0, status, "{line}");
        assert_eq!(stranger.ask(socket, line, body).0, 403, "{line}");
    }
    assert_eq!(post(socket, "/v1/compact", r#"{"revision":2}"#).status, 200, "root may compact");
    // Without write permission on the socket, a caller cannot connect at all.
    let closed = fs::Permissions::from_mode(0o600);
    fs::set_permissions(socket, closed).unwrap();
    let mut curl = member.command("curl");
    let Output { status, stderr, .. } =
        curl.args(["-sS", "--unix-socket"]).arg(socket).arg("http://q/healthz").output().unwrap();
    assert_eq!(status.code(), Some(7), "{}", String::from_utf8_lossy(&stderr));
}

/// Returns the directory of the unified control group hierarchy, if the host has one.
fn cgroups() -> Option<PathBuf> {
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
    let mut roots = roots.into_iter().map(PathBuf::from);
    roots
        .find(|root| root.join("cgroup.procs").exists() && root.join("cgroup.controllers").exists())
}

/// A control group of this test. Dropping it removes the group.
struct Cgroup(PathBuf);

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Fails if a killed process has not left the group yet. The group then stays until the next
        // boot.
        let _ = fs::remove_dir(&self.0);
        let _ = self.0.parent().map(fs::remove_dir);
    }
}

#[test]
fn unit_rule_matches_the_unit_of_the_connecting_process() {
    if !can_send_as_other_users() {
        return;
    }
    let Some(root) = cgroups() else { return report_skipped("this host has no cgroup2 hierarchy") };
    let cluster = open_cluster(RULES);
    let socket = cluster.socket(0);
    let slice = root.join(format!("q{}.slice", std::process::id()));
    let status_in = |unit: &str| {
        let directory = slice.join(unit);
        if let Err(error) = fs::create_dir_all(&directory) {
            report_skipped(&format!("no control group can be made: {error}"));
            return None;
        }
        let group = Cgroup(directory);
        let mut shell = Command::new("sh");
        let enter = format!("echo $$ > {}/cgroup.procs && exec \"$@\"", group.0.display());
        shell.args(["-c", &enter, "sh", "setpriv", "--reuid=4200", "--regid=4200"]);
        shell.args(["--clear-groups", "curl"]);
        Some(answer(shell, socket, "PUT /v1/kv/by-unit/x", "1"))
    };
    let Some((status, allowed)) = status_in("q-web-7.service") else { return };
    assert_eq!(status, 201, "{allowed}");
    let (status, refused) = status_in("q-db.service").unwrap();
    assert_eq!((status, &refused["rule"]), (403, &Value::Null), "{refused}");
    // A process can give any name to the control groups below its own. These names do not count.
    let (status, refused) = status_in("q-db.service/q-web-7.service").unwrap();
    assert_eq!((status, &refused["rule"]), (403, &Value::Null), "{refused}");
    assert_eq!(Caller::new(OTHER, &[]).ask(socket, "PUT /v1/kv/by-unit/x", "1").0, 403);
}

/// A daemon in its own user namespace sees the id 65534 for every user that the namespace does not
/// map. No rule applies to this id.
#[test]
fn no_rule_matches_users_of_other_namespaces() {
    if !can_send_as_other_users() {
        return;
    }
    let tried = Command::new("unshare").args(["--user", "--map-root-user", "true"]).output();
    if !tried.is_ok_and(|tried| tried.status.success()) {
        return report_skipped("root cannot make a user namespace on this host");
    }
    let more = "access: {anyone: {uids: \"0-4294967294\", read: [\"*\"], write: [\"*\"]}}\n";
    let options = Options { more: more.to_owned(), size: Some(1), ..Options::default() };
    let cluster = Cluster::prepare(&options);
    let (node, mut command) = (&cluster.nodes[0], Command::new("unshare"));
    command.args(["--user", "--map-root-user", "--kill-child"]);
    let log = fs::File::create(node.log_path()).unwrap();
    let daemon = quorumd();
    command.arg(daemon.get_program()).args(["run", "--config"]).arg(&node.config);
    let _daemon = Process::spawn(command.stdout(log.try_clone().unwrap()).stderr(log));
    wait_until("the daemon in its namespace is ready", || {
        let ready = try_ask(&node.socket, "GET /readyz", &[], b"").ok()?;
        (ready.status == 200).then_some(())
    });
    allow_all_users_to_connect(&cluster);
    put(&node.socket, "/v1/kv/a", "1").expect(201);
    for uid in [WEB, OTHER] {
        let (status, answer) = Caller::new(uid, &[]).ask(&node.socket, "GET /v1/kv/a", "");
        assert_eq!((status, &answer["rule"]), (403, &Value::Null), "{answer}");
        assert!(answer["detail"].as_str().unwrap().contains("user 65534"), "{answer}");
    }
    assert_eq!(get(&node.socket, "/v1/access").expect(200).json()["sees_all_users"], false);
    node.until_logged("in its own user namespace");
}

#[test]
fn refusals_are_logged_rarely_and_without_secrets() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(RULES);
    let socket = cluster.socket(0);
    let mut curl = Caller::new(OTHER, &[]).command("curl");
    curl.args(["-sS", "-o", "/dev/null", "-w", "%{http_code}\n", "-X", "PUT", "--data-binary"]);
    curl.args(["canary-value", "--unix-socket"]).arg(socket);
    let output = curl.arg("http://q/v1/kv/canary-key[1-2000]").output().unwrap();
    let codes = String::from_utf8_lossy(&output.stdout);
    assert_eq!(codes.lines().filter(|code| *code == "403").count(), 2_000);
    let log = cluster.nodes[0].log();
    let logged = log.lines().filter(|line| line.contains("rules refused a request")).count();
    // The daemon logs at most one refusal per second.
    assert!((1..=60).contains(&logged), "{logged} lines:\n{log}");
    assert!(!log.contains("canary"), "{log}");
}

#[test]
fn quorumctl_access_shows_which_rule_decides() {
    // The daemon runs as the user of this test, who therefore has all rights.
    let own_uid = rustix::process::geteuid().as_raw();
    let unlike_own = |uid: u32| if uid == own_uid { uid + 1 } else { uid };
    let web = unlike_own(WEB).to_string();
    let other = unlike_own(OTHER).to_string();

    let cluster = open_cluster(&RULES.replace(&OTHER.to_string(), &other));
    let socket = cluster.socket(0);
    reserve(socket, "ours", r#"{"nodes": ["n1"], "write": ["ours/*"]}"#);
    reserve(socket, "theirs", r#"{"nodes": ["n2"], "write": ["theirs/*"], "lock": ["l"]}"#);
    let ctl = |arguments: &[&str]| {
        let output = quorumctl(socket).arg("access").args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), text, errors)
    };
    for (arguments, status, word) in [
        (&["check", "--uid", &web, "write", "app/x"] as &[&str], 0, "by the rule web"),
        (&["check", "--uid", &web, "write", "other"], 4, "rules that apply: web"),
        (&["check", "--uid", &other, "write", "app/x"], 4, "rules that apply: none"),
        (&["check", "--uid", &other, "--gid", "4300", "admin"], 0, "by the rule both"),
        (&["check", "--uid", "1", "--gid", "4300", "read", "--prefix", "a"], 0, "rule team"),
        (&["check", "--uid", "1", "--unit", "q-web-1.service", "write", "by-unit/x"], 0, "unit"),
        (&["check", "--uid", &web, "lock", "app/x"], 0, "web"),
        (&["check", "--uid", &web, "campaign", "leader"], 4, "no rule allows it"),
        (&["check", "write", "anything"], 0, "by the rule"),
        (&["check", "--user", "root", "admin"], 0, "by the rule root"),
        (&["check", "--uid", &other, "--gid", "4300", "write", "a"], 0, "by the rule both"),
        (&["check", "write", "_tokens/x"], 4, "are reserved"),
        (&["check", "write", "--prefix", "_access/"], 4, "are reserved"),
        (&["check", "write", "_access/a"], 0, "by the rule"),
        (&["check", "write", "ours/x"], 0, "by the rule"),
        (&["check", "read", "theirs/x"], 0, "by the rule"),
        (&["check", "write", "theirs/x"], 4, "reserved for other hosts"),
        (&["check", "write", "--prefix", "the"], 4, "reserved for other hosts"),
        (&["check", "lock", "l"], 4, "reserved for other hosts"),
        (&["check", "campaign", "l"], 0, "by the rule"),
        (&["list"], 0, "q-web-*.service"),
    ] {
        let (code, text, errors) = ctl(arguments);
        assert_eq!(code, Some(status), "{arguments:?}: {text}{errors}");
        assert!(text.contains(word), "{arguments:?}: {text}");
    }
    assert_eq!(ctl(&["check", "--user", "no-such-user", "admin"]).0, Some(2));
}

/// Every caller may ask what it is allowed to do itself. Only administrators may ask about others.
#[test]
fn callers_can_check_their_own_rights() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(RULES);
    let socket = cluster.socket(0);
    let web = Caller::new(WEB, &[]);
    let line = "POST /v1/access/check";
    let (status, answer) = web.ask(socket, line, r#"{"right":"write","name":"app/x"}"#);
    assert_eq!((status, &answer["allowed"], &answer["rule"]), (200, &json!(true), &json!("web")));
    assert_eq!(answer["subject"]["uid"], WEB);
    let [own] = &answer["rights"].as_array().unwrap()[..] else { panic!("{answer}") };
    assert!(own["name"] == "web" && own["write"].is_array() && own["uids"].is_null(), "{own}");
    let (status, _) = web.ask(socket, line, r#"{"right":"admin","uid":0}"#);
    assert_eq!((status, web.ask(socket, "GET /v1/access", "").0), (403, 403));
    let odd = r#"{"right":"write","name":"x","extra":1}"#;
    assert_eq!(ask(socket, line, &[], odd.as_bytes()).status, 400);
}

/// Reserves names for nodes, as an administrator does.
#[track_caller]
fn reserve(socket: &Path, name: &str, content: &str) {
    let reply = put(socket, &format!("/v1/kv/_access/{name}"), content);
    assert!(matches!(reply.status, 200 | 201), "{}", reply.text());
}

#[track_caller]
fn forbidden(socket: &Path, line: &str, body: &str) {
    let problem = ask(socket, line, &[], body.as_bytes()).expect(403).json();
    assert_eq!((&problem["code"], &problem["applied"]), (&json!("forbidden"), &json!("no")));
    assert!(problem["detail"].as_str().unwrap().contains("reserved for other"), "{problem}");
}

/// The leader refuses these requests. The daemon of the caller's own host cannot be trusted to do
/// so, because an attacker may control it.
#[test]
fn leader_refuses_names_that_are_reserved_for_other_nodes() {
    let mut cluster = Cluster::start();
    let learner = cluster.start_new_node();
    let address = cluster.nodes[learner].port.address;
    let added = quorumctl(cluster.socket(0))
        .args(["members", "add", &format!("n4={address}")])
        .output()
        .unwrap();
    assert!(added.status.success(), "{}", String::from_utf8_lossy(&added.stderr));
    cluster.nodes[learner].until_ready();
    let (one, four) = (cluster.nodes[0].socket.clone(), cluster.nodes[learner].socket.clone());
    put(&four, "/v1/kv/app/x", "before").expect(201);
    reserve(
        &one,
        "app",
        r#"{"nodes": ["n1", "n2", "n3"], "write": ["app/**"],
            "lock": ["nightly"], "campaign": ["e"]}"#,
    );
    reserve(&one, "admin", r#"{"nodes": ["n1", "n2", "n3"], "admin": true}"#);
    // The reservation is stored in a normal form, and every node may read it.
    let kept = get(&four, "/v1/kv/_access/admin").expect(200).text();
    assert_eq!(kept, r#"{"nodes":["n1","n2","n3"],"admin":true}"#);
    for refused in [put(&four, "/v1/kv/app/x", ""), post(&four, "/v1/locks/nightly", "{}")] {
        let text = refused.expect(403).text();
        assert!(text.contains("_access/app") && text.contains("n1 or n2 or n3"), "{text}");
    }
    let txn = r#"{"if": [{"key": "none", "field": "version", "op": "!=", "value": 0}],
        "then": [{"put": {"key": "app/x", "value": "txn"}}]}"#;
    let change = r#"{"voters": ["n1", "n2", "n3", "n4"]}"#;
    let mut led = Vec::new();
    for leader in ["n2", "n3", "n1"] {
        let moved = format!(r#"{{"to": "{leader}"}}"#);
        post(&one, "/v1/leader", &moved).expect(200);
        for (line, body) in [
            ("PUT /v1/kv/app/x", "mine"),
            ("DELETE /v1/kv/app/x", ""),
            ("DELETE /v1/kv?prefix=a", ""),
            ("POST /v1/txn", txn),
            ("POST /v1/locks/nightly", "{}"),
            ("POST /v1/elections/e", r#"{"value": "x"}"#),
            ("PUT /v1/kv/_access/mine", r#"{"nodes": ["n4"], "write": ["*"]}"#),
            ("DELETE /v1/kv/_access/app", ""),
            ("POST /v1/compact", r#"{"revision": 2}"#),
        ] {
            forbidden(&four, line, body);
        }
        let refused = ask(&four, "PUT /v1/members", &[], change.as_bytes()).expect(403).json();
        assert_eq!((&refused["code"], &refused["applied"]), (&json!("forbidden"), &json!("no")));
        // Every node may write names that are not reserved.
        put(&four, &format!("/v1/kv/else/{leader}"), "1").expect(201);
        let value = format!("under {leader}");
        for node in 0..3 {
            put(cluster.socket(node), "/v1/kv/app/x", &value).expect(200);
        }
        assert_eq!(get(&four, "/v1/kv/app/x").expect(200).text(), value);
        led.push(cluster.nodes[0].status().unwrap()["leader"].as_str().unwrap().to_owned());
    }
    assert_eq!(led, ["n2", "n3", "n1"]);
    // Other nodes cannot revoke the lease of a reserved lock either.
    let lease = ask(&one, "POST /v1/leases", &[], br#"{"ttl":"1h"}"#).expect(201).json();
    let lease = lease["lease"].as_str().unwrap().to_owned();
    post(&one, "/v1/locks/nightly", &json!({ "lease": lease }).to_string()).expect(200);
    forbidden(&four, &format!("DELETE /v1/leases/{lease}"), "");
    ask(cluster.socket(1), &format!("DELETE /v1/leases/{lease}"), &[], b"").expect(200);
    // The next leader enforces the reservation too.
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    cluster.nodes[learner].until_readable();
    forbidden(&four, "PUT /v1/kv/app/x?timeout=20s", "mine");
    cluster.restart_node(leader);
    // After the reservation is deleted, every node may write the names.
    ask(&one, "DELETE /v1/kv/_access/app", &[], b"").expect(200);
    put(&four, "/v1/kv/app/x", "mine").expect(200);
}

#[test]
fn a_node_that_a_new_reservation_excludes_removes_the_entries_that_it_has_queued() {
    let cluster = Cluster::start();
    let [owner, excluded, stranger] = [0, 1, 2].map(|node| cluster.socket(node));
    let under_lease_of_owner = || {
        let granted = post(owner, "/v1/leases", r#"{"ttl": "1h", "bind": "none"}"#).expect(201);
        json!({"lease": granted.json()["lease"]}).to_string()
    };
    let held = post(excluded, "/v1/locks/nightly", &under_lease_of_owner()).expect(200).json();
    let accept = [("Accept", "application/x-ndjson")];
    let body = under_lease_of_owner();
    let waiter = Stream::open(excluded, "POST /v1/locks/nightly", &accept, body.as_bytes());
    waiter.until("state", "waiting");
    reserve(owner, "app", r#"{"nodes": ["n1"], "lock": ["nightly"]}"#);

    drop(waiter);
    wait_until("the waiter has left", || {
        (get(owner, "/v1/locks/nightly").json()["waiters"] == json!([])).then_some(())
    });
    let release = format!("DELETE /v1/locks/nightly?token={}", held["token"]);
    forbidden(stranger, &release, "");
    ask(excluded, &release, &[], b"").expect(200);
}

#[test]
fn invalid_reservations_are_refused() {
    let options = Options { size: Some(1), ..Options::default() };
    let cluster = Cluster::with(&options);
    let socket = cluster.socket(0);
    for (name, content, status) in [
        ("a", "", 400),
        ("a", "[]", 400),
        ("a", r#"{"nodes": ["n1"]}"#, 400),
        ("a", r#"{"write": ["a"]}"#, 400),
        ("a", r#"{"nodes": [], "write": ["a"]}"#, 400),
        ("a", r#"{"nodes": ["n1"], "write": ["a"], "read": ["a"]}"#, 400),
        ("a", r#"{"nodes": ["n*1"], "write": ["a"]}"#, 400),
        ("a", r#"{"nodes": ["n1"], "write": [""]}"#, 400),
        ("a", r#"{"nodes": ["n1"], "write": ["a\nb"]}"#, 400),
        ("a", r#"{"nodes": ["other"], "admin": true}"#, 412),
        ("a/b", r#"{"nodes": ["n1"], "write": ["a"]}"#, 400),
        ("", r#"{"nodes": ["n1"], "write": ["a"]}"#, 400),
        ("a?lease=1f", r#"{"nodes": ["n1"], "write": ["a"]}"#, 400),
        ("a", r#"{"nodes": ["n*", "\"\\é"], "write": ["a\"", "b*"]}"#, 201),
    ] {
        let reply = put(socket, &format!("/v1/kv/_access/{name}"), content);
        assert_eq!(reply.status, status, "{name} {content}: {}", reply.text());
    }
    let txn = r#"{"then": [{"put": {"key": "_access/a", "value": "x"}}]}"#;
    assert_eq!(post(socket, "/v1/txn", txn).expect(403).code(), "forbidden");
    let wide = ask(socket, "DELETE /v1/kv?prefix=_access/", &[], b"");
    assert_eq!(wide.expect(403).code(), "forbidden");
    // The leader enforces the stored reservation: it refuses names that are reserved for another
    // node.
    put(socket, "/v1/kv/b1", "1").expect(201);
    put(socket, "/v1/kv/_access/a", r#"{"nodes": ["x"], "write": ["b*", "\"\\"]}"#).expect(200);
    forbidden(socket, "PUT /v1/kv/b1", "2");
    forbidden(socket, "PUT /v1/kv/%22%5C", "2");
    ask(socket, "DELETE /v1/kv/_access/a", &[], b"").expect(200);
    put(socket, "/v1/kv/b1", "2").expect(200);
}

#[test]
fn the_web_page_shows_only_what_its_user_may_read() {
    if !can_send_as_other_users() {
        return;
    }
    let cluster = open_cluster(RULES);
    put(cluster.socket(0), "/v1/kv/app/x", "1").expect(201);
    let mut command = Caller::new(WEB, &[]).command(program("quorumctl").to_str().unwrap());
    let ui = Ui::start(command.env("QUORUMD_SOCKET", cluster.socket(0)));
    let key = ui.sign_in();
    assert_eq!(ui.keys("app%2F", &key).expect(200).json()["keys"][0]["key"], "app/x");
    let refused = ui.keys("", &key).expect(502).text();
    assert!(refused.contains("user 4100 may not read"), "{refused}");
}

/// The kernel tells the daemon which user opened a TCP connection, so the rules apply there too.
#[test]
fn access_rules_apply_on_the_port_for_etcd_clients() {
    if !can_send_as_other_users() {
        return;
    }
    let port = Port::reserve();
    let rules = format!(
        "etcd: {{listen: \"{}\"}}\naccess:\n  web: {{uid: 4100, read: [\"app/*\"], \
         write: [\"app/*\"]}}\n  blind: {{uid: 4101, write: [\"app/*\"]}}\n",
        port.address
    );
    let cluster = open_cluster(&rules);
    put(cluster.socket(0), "/v1/kv/secret", "1").expect(201);
    let send = |uid: u32, more: &[&str], path: &str, body: &str| {
        let mut curl = Caller::new(uid, &[]).command("curl");
        curl.args(["-sS", "--max-time", "20", "-w", "\n%{http_code}", "-d", body]).args(more);
        let output = curl.arg(format!("http://{}/{path}", port.address)).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.rsplit_once('\n').unwrap().1.to_owned()
    };
    // app/x and secret in base64.
    let (app, secret) = (r#"{"key":"YXBwL3g="}"#, r#"{"key":"c2VjcmV0"}"#);
    let previous = r#"{"key":"YXBwL3g=","prev_kv":true}"#;
    let all = r#"{"key":"AA==","range_end":"AA=="}"#;
    for (uid, path, body, status) in [
        (4_100, "v3/kv/put", app, "200"),
        (4_100, "v3/kv/put", previous, "200"),
        (4_100, "v3/kv/range", app, "200"),
        (4_100, "v3/kv/range", secret, "403"),
        (4_100, "v3/kv/range", all, "403"),
        (4_100, "v3/kv/put", secret, "403"),
        (4_100, "v3/kv/compaction", r#"{"revision":1}"#, "403"),
        (4_101, "v3/kv/put", app, "200"),
        (4_101, "v3/kv/put", previous, "403"),
        (4_101, "v3/kv/deleterange", previous, "403"),
        (OTHER, "v3/kv/range", app, "403"),
        (0, "v3/kv/range", all, "200"),
    ] {
        assert_eq!(send(uid, &[], path, body), status, "user {uid}, {path} {body}");
    }

    cluster.nodes[0].until_logged("use the port for etcd");
    assert_eq!(send(0, &["-H", "Host: 127.0.2.1:2379"], "v3/kv/range", app), "200");

    // A browser that runs as a permitted user must not let web pages use the port.
    for header in ["Origin: http://example.org", "Host: example.org:2379", "Sec-Fetch-Site: none"] {
        for media_type in ["Content-Type: text/plain", "Content-Type: application/grpc"] {
            let status = send(0, &["-H", header, "-H", media_type], "v3/kv/range", app);
            assert_eq!(status, "403", "{header}, {media_type}");
        }
    }
}

/// Returns the names of the rules in force, without those that always exist.
fn rules_of(node: &Node) -> Vec<String> {
    let rules = node.get("/v1/access").expect(200).json()["rules"].take();
    let names = rules.as_array().unwrap().iter().map(|rule| rule["name"].as_str().unwrap());
    names.filter(|name| !["root", "daemon"].contains(name)).map(str::to_owned).collect()
}

#[test]
fn commenting_out_the_last_rule_grants_nothing_even_after_a_restart() {
    let mut cluster = open_cluster("access:\n  web: {uid: 4100, read: a}\n");
    let node = &cluster.nodes[0];
    assert_eq!(rules_of(node), ["web"]);
    let text = fs::read_to_string(&node.config).unwrap();
    fs::write(&node.config, text.replace("  web:", "  #web:")).unwrap();
    wait_until("the rule is gone", || rules_of(node).is_empty().then_some(()));

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    assert_eq!(rules_of(&cluster.nodes[0]), [""; 0]);
}

#[test]
fn a_missing_section_opens_nothing_until_a_reload_is_requested() {
    let mut cluster = open_cluster(RULES);
    let node = &cluster.nodes[0];
    fs::write(&node.config, fs::read_to_string(&node.config).unwrap().replace(RULES, "")).unwrap();
    node.until_logged("`access` is gone");
    assert_eq!(rules_of(node), ["web", "team", "unit", "both"]);

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    let node = &cluster.nodes[0];
    assert_eq!(rules_of(node), [""; 0]);
    wait_until("the status says why", || node.status()?.to_string().find("`access` is gone"));
    post(&node.socket, "/v1/reload", "").expect(200);
    let default_rules = rules_of(node);
    assert!(!default_rules.is_empty());

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    assert_eq!(rules_of(&cluster.nodes[0]), default_rules);
}

#[test]
fn check_reload_and_the_log_say_that_a_first_rule_ends_the_rights_of_the_group() {
    let cluster = open_cluster("");
    let node = &cluster.nodes[0];
    let original = fs::read_to_string(&node.config).unwrap();
    let warnings = |access: &str| {
        fs::write(&node.config, format!("{original}\n{access}")).unwrap();
        post(&node.socket, "/v1/reload", "").expect(200);
        let checked = quorumd().args(["check", "--config"]).arg(&node.config).output().unwrap();
        let reloaded = quorumctl(&node.socket).arg("reload").output().unwrap();
        [checked, reloaded].map(|Output { status, stdout, stderr }| {
            // `doctor` would report that as a problem.
            assert!(status.success() && !String::from_utf8_lossy(&stdout).contains("rights"));
            String::from_utf8(stderr).unwrap()
        })
    };
    assert_eq!(warnings(""), ["", ""]);

    let gid = rustix::process::getegid().as_raw();
    let mut access = format!("access:\n  one: {{uid: 4100, gid: {gid}, read: a}}\n");
    let said = warnings(&access);
    let lost = "has lost its default rights";
    assert!(said.iter().all(|text| text.contains(lost)), "{said:?}");
    node.until_logged(lost);

    for (number, line) in said[0].lines().enumerate() {
        let advised = line.rsplit('`').nth(1).unwrap();
        access = format!("{access}  g{number}-{advised}\n");
    }
    assert_eq!(warnings(&access), ["", ""]);
}
