//! Tests that running daemons accept new certificates, CAs and settings without disturbing
//! their callers.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use quorumd::server::pki::{Authority, Validity};
use rustix::process::Signal;

use crate::support::harness::{
    CLUSTER, Cluster, DAY, Node, Options, Port, quorumctl, quorumd, wait_until,
};
use crate::support::http::{get, post};
use crate::support::workload::Load;

/// The longest time for which a connection can outlive the trust in its certificate. This is
/// `PEER_DISTRUSTED_AGE_MAX`, plus time for the dials that are in progress then and for a busy
/// machine.
const DISTRUSTED_CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts three nodes with long election timeouts, so that a slow machine causes no election.
fn cluster_with_long_timeouts() -> Cluster {
    let mut cluster = Cluster::prepare(&Options::default());
    for node in 0..3 {
        let config = cluster.nodes[node].config.clone();
        let text = fs::read_to_string(&config).unwrap();
        fs::write(&config, text.replace("300ms", "5s").replace("60ms", "100ms")).unwrap();
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    cluster
}

/// Replaces a file in one step, by renaming the new file over the old one.
fn replace(path: &Path, content: &str) {
    let new = path.with_extension("new");
    fs::write(&new, content).unwrap();
    if let Ok(old) = fs::metadata(path) {
        fs::set_permissions(&new, old.permissions()).unwrap();
    }
    fs::rename(&new, path).unwrap();
}

fn write_authorities(node: &Node, authorities: &[&Authority]) {
    let bundle: String = authorities.iter().map(|it| it.certificate_pem()).collect();
    replace(&node.home.join("ca.crt"), &bundle);
}

/// Gives the node a new certificate. Writes the certificate first, then the key.
fn reissue(node: &Node, authority: &Authority) {
    let issued = authority.issue(&node.name, Validity::from_now(DAY)).unwrap();
    replace(&node.home.join("node.crt"), &issued.certificate_pem);
    replace(&node.home.join("node.key"), &issued.key_pem);
}

/// Returns the detail of the health note with this code, if the status of the node has one.
fn health(node: &Node, code: &str) -> Option<String> {
    let status = node.status()?;
    let notes = status["health"].as_array()?;
    let note = notes.iter().find(|note| note["code"] == code)?;
    Some(note["detail"].as_str()?.to_owned())
}

#[track_caller]
fn until_files_are_refused(node: &Node, reason: &str) {
    wait_until("the node refuses the files", || {
        health(node, "reload_failed").filter(|detail| detail.contains(reason))
    });
}

#[track_caller]
fn until_files_are_accepted(node: &Node) {
    wait_until("the node accepts the files", || {
        let status = node.status()?;
        let notes = status["health"].as_array()?;
        notes.iter().all(|note| note["code"] != "reload_failed").then_some(())
    });
}

/// Runs `quorumctl reload`, and returns its exit status and output.
fn reload(node: &Node) -> (Option<i32>, String) {
    let output = quorumctl(&node.socket).arg("reload").output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(said).unwrap())
}

/// Reloads the files until nothing changes any more, which means that the node uses them.
#[track_caller]
fn until_files_are_used(node: &Node) {
    wait_until("the node uses the files", || {
        let (code, said) = reload(node);
        (code == Some(0) && said.contains("nothing has changed")).then_some(())
    });
}

fn term(node: &Node) -> u64 {
    node.status().expect("the node answers")["term"].as_u64().expect("a status has a term")
}

fn count_in_log(log: &str, text: &str) -> usize {
    log.matches(text).count()
}

#[test]
#[ignore = "slow"]
fn authority_is_replaced_under_load_without_failed_writes_or_elections() {
    let cluster = cluster_with_long_timeouts();
    let new = Authority::create(CLUSTER).unwrap();
    let (old, nodes) = (&cluster.authority, &cluster.nodes);
    let leader = cluster.leader();
    let before = term(&nodes[leader]);
    let load = Load::start(cluster.sockets(), 1);
    load.until_more(20);
    let steps: [&dyn Fn(&Node); 3] =
        [&|node| write_authorities(node, &[old, &new]), &|node| reissue(node, &new), &|node| {
            write_authorities(node, &[&new])
        }];
    for step in steps {
        nodes.iter().for_each(step);
        nodes.iter().for_each(until_files_are_used);
        load.until_more(50);
    }
    // Writes continue for longer than a connection with the old certificate may live.
    let end = Instant::now() + Duration::from_secs(12);
    while Instant::now() < end {
        load.until_more(20);
    }
    let results = load.end();
    results.verify(cluster.socket(leader));
    assert_eq!((results.unknown, results.unavailable), (0, 0), "{results:?}");
    for node in nodes {
        assert_eq!(term(node), before, "{} saw an election", node.name);
        assert_eq!(health(node, "peer_unreachable"), None);
        let log = node.log();
        assert!(!log.contains("the link to a peer ended"), "{log}");
        assert!(log.contains("reloaded"), "{log}");
    }
}

#[test]
#[ignore = "slow"]
fn node_with_untrusted_certificate_is_rejected_until_it_has_a_new_one() {
    let cluster = Cluster::start();
    let new = Authority::create(CLUSTER).unwrap();
    let leader = cluster.leader();
    let [late, other] = cluster.others(leader);
    let all = [leader, other, late].map(|node| &cluster.nodes[node]);
    all.iter().for_each(|node| write_authorities(node, &[&cluster.authority, &new]));
    all.iter().for_each(|node| until_files_are_used(node));
    let (prompt, late) = (&all[..2], all[2]);
    prompt.iter().for_each(|node| reissue(node, &new));
    prompt.iter().for_each(|node| until_files_are_used(node));
    let begun = Instant::now();
    prompt.iter().for_each(|node| write_authorities(node, &[&new]));
    for node in prompt {
        wait_until("a node rejects the one with the old certificate", || {
            health(node, "peer_unreachable").filter(|it| it.starts_with(&late.name))
        });
    }
    assert!(
        begun.elapsed() < DISTRUSTED_CONNECTION_TIMEOUT,
        "the node was rejected only after {:?}",
        begun.elapsed()
    );
    all[0].put("a", "1").expect(201);
    // The node needs no restart to use its new certificate.
    reissue(late, &new);
    wait_until("the node is connected again", || {
        (health(all[0], "peer_unreachable").is_none()).then_some(())
    });
    wait_until("the node answers", || (late.get("/v1/kv/a").status == 200).then_some(()));
}

#[test]
fn unusable_certificate_files_are_refused_until_they_are_corrected() {
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let (node, authority) = (&cluster.nodes[0], &cluster.authority);
    let at = |name: &str| node.home.join(name);
    // The new certificate does not fit the old key. The new key follows later.
    let issued = authority.issue("n1", Validity::from_now(DAY)).unwrap();
    replace(&at("node.crt"), &issued.certificate_pem);
    until_files_are_refused(node, "does not belong to the certificate");
    let (code, said) = reload(node);
    assert!(code != Some(0) && said.contains("does not belong"), "{code:?}: {said}");
    replace(&at("node.key"), &issued.key_pem);
    until_files_are_accepted(node);
    node.until_logged(r#"changed="certificates""#);

    // The certificate of another node.
    let other = authority.issue("n2", Validity::from_now(DAY)).unwrap();
    replace(&at("node.crt"), &other.certificate_pem);
    replace(&at("node.key"), &other.key_pem);
    until_files_are_refused(node, "spiffe://blue/node/n2");
    // An expired certificate.
    let yesterday = std::time::SystemTime::now() - DAY;
    let over = Validity { not_before: yesterday - DAY, not_after: yesterday };
    let expired = authority.issue("n1", over).unwrap();
    replace(&at("node.crt"), &expired.certificate_pem);
    replace(&at("node.key"), &expired.key_pem);
    until_files_are_refused(node, "has expired");
    // A certificate from a CA that is not trusted.
    let unknown_authority = Authority::create(CLUSTER).unwrap();
    reissue(node, &unknown_authority);
    until_files_are_refused(node, "is not signed by the authority");
    // An empty key file, then a missing file.
    replace(&at("node.key"), "");
    until_files_are_refused(node, "usable private key");
    fs::remove_file(at("ca.crt")).unwrap();
    until_files_are_refused(node, "cannot use");

    // The node has served all the time with its old certificate.
    node.put("a", "1").expect(201);
    assert!(
        health(node, "certificate_expires").is_some(),
        "the old certificate is valid for one day"
    );
    write_authorities(node, &[authority]);
    reissue(node, authority);
    until_files_are_accepted(node);
    node.until_logged("has expired");
    let log = node.log();
    assert_eq!(count_in_log(&log, "has expired"), 1, "each reason is logged once:\n{log}");
}

#[test]
fn settings_are_reloaded_completely_or_not_at_all() {
    let token = |letter: &str| letter.repeat(32) + "\n";
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let port = Port::reserve();
    let config = cluster.nodes[0].config.clone();
    let token_file = cluster.nodes[0].home.join("token");
    fs::write(&token_file, token("a")).unwrap();
    fs::set_permissions(&token_file, fs::Permissions::from_mode(0o600)).unwrap();
    let base = fs::read_to_string(&config).unwrap()
        + &format!("http: {{listen: \"{}\", token_file: token}}\n", port.address);
    fs::write(&config, &base).unwrap();
    cluster.run(0);
    cluster.nodes[0].until_ready();
    let node = &cluster.nodes[0];
    let big = "x".repeat(100);
    node.put("a", &big).expect(201);

    // The daemon notices a changed file by itself. Here a limit changes.
    replace(&config, &format!("{base}limits: {{value_bytes: 10}}\n"));
    wait_until("the new limit applies", || (node.put("a", &big).status == 413).then_some(()));
    // `quorumctl reload` reads the file at once. Here the level of the log changes.
    replace(&config, &base.replace("level: info", "level: warn"));
    until_files_are_used(node);
    node.put("a", &big).expect(200);
    // Only requested reloads log this, so no late line about an earlier change is counted.
    let idle_reloads = || count_in_log(&node.log(), "reloaded: nothing has changed");
    reload(node);
    assert_eq!(idle_reloads(), 0, "the level `warn` hides this line");
    replace(&config, &base);
    until_files_are_used(node);
    wait_until("the level `info` shows the line", || (idle_reloads() == 1).then_some(()));
    // SIGHUP reads the file too, and does not end the daemon.
    node.signal(Signal::HUP);
    wait_until("the node has reloaded its files", || (idle_reloads() == 2).then_some(()));

    // The daemon also reads the token of its TCP port again.
    let passes = |letter: &str| {
        let mut stream = TcpStream::connect(port.address).unwrap();
        write!(
            stream,
            "GET /v1/status HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {}\r\n\
             Connection: close\r\n\r\n",
            port.address,
            letter.repeat(32)
        )
        .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer.starts_with("HTTP/1.1 200")
    };
    assert!(passes("a") && !passes("b"));
    replace(&token_file, &token("b"));
    wait_until("the new token is accepted", || passes("b").then_some(()));
    assert!(!passes("a"));

    // If a file has an error, or changes a setting that needs a restart, none of its changes
    // apply.
    for (text, reasons) in [
        (format!("{base}limits: {{value_bytes: 10}}\nnonsense: 1\n"), vec!["nonsense"]),
        (format!("{base}limits: {{value_bytes: 10, keys: 1}}\nx: 1\n"), vec!["keys", "`x`"]),
        ("[".to_owned(), vec!["not valid YAML"]),
        (
            base.replace("300ms", "900ms") + "limits: {value_bytes: 10}\nhistory: {revisions: 9}\n",
            vec!["`raft.election_timeout`", "`history`", "restart the daemon"],
        ),
    ] {
        replace(&config, &text);
        until_files_are_refused(node, reasons[0]);
        let (code, said) = reload(node);
        assert_ne!(code, Some(0), "{said}");
        assert!(reasons.iter().all(|reason| said.contains(reason)), "{reasons:?} in {said}");
        assert_eq!(node.put("a", &big).status, 200, "the limit of a refused file applies");
        let answer = post(&node.socket, "/v1/reload", "");
        assert_eq!(answer.status, 412);
    }
    // A file that the daemon may not read. Root may read every file.
    fs::set_permissions(&config, fs::Permissions::from_mode(0o000)).unwrap();
    if fs::read(&config).is_err() {
        until_files_are_refused(node, "cannot read");
    }
    // `replace` keeps the permissions.
    fs::set_permissions(&config, fs::Permissions::from_mode(0o600)).unwrap();
    replace(&config, &base);
    until_files_are_accepted(node);
    let (code, said) = reload(node);
    assert_eq!((code, said.trim()), (Some(0), "nothing has changed"));
}

#[test]
fn expiring_certificate_is_reported_by_check_status_metrics_and_log() {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    let home = cluster.nodes[0].home.clone();
    let issued = cluster.authority.issue("n1", Validity::from_now(DAY)).unwrap();
    replace(&home.join("node.crt"), &issued.certificate_pem);
    replace(&home.join("node.key"), &issued.key_pem);
    let check = || {
        let output = quorumd().args(["check", "--config"]).arg(home.join("quorumd.yaml")).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    assert!(check().contains("spiffe://blue/node/n1 is valid until"), "{}", check());
    cluster.run(0);
    cluster.nodes[0].until_ready();
    let node = &cluster.nodes[0];
    wait_until("the status warns about the certificate", || health(node, "certificate_expires"));
    assert_eq!(health(node, "ca_expires"), None, "the authority is valid for years");
    node.until_logged("is valid until");
    let metrics = String::from_utf8(get(&node.socket, "/metrics").body).unwrap();
    for kind in ["own", "authority"] {
        let line = metrics.lines().find(|line| {
            line.starts_with("quorumd_certificate_expires_in_seconds{")
                && line.contains(&format!("kind=\"{kind}\""))
        });
        let left: i64 =
            line.expect("the metric exists").rsplit(' ').next().unwrap().parse().unwrap();
        assert_eq!(left > 2 * 86_400, kind == "authority", "{left} s for {kind}");
    }
    // A certificate that is valid for longer ends the warnings.
    let issued = cluster.authority.issue("n1", Validity::from_now(60 * DAY)).unwrap();
    replace(&home.join("node.crt"), &issued.certificate_pem);
    replace(&home.join("node.key"), &issued.key_pem);
    wait_until("the status has no warning about the certificate", || {
        health(node, "certificate_expires").is_none().then_some(())
    });
    assert!(!check().contains("is valid until"), "{}", check());
}
