//! Tests what `quorumd join`, `quorumd check`, `quorumctl members`, `status` and `doctor` say to an
//! operator, and what they ask on a terminal.

use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::setup::join::hosts::{Hosts, configure, problem, said, until_problem};
use crate::support::harness::{
    Node, Port, Process, has, is_root, program, quorumctl, quorumd, test_directory, wait_until,
};

/// Runs one of our programs on a terminal, and types `keys` after it has shown `question`. Returns
/// whether it succeeded, and all that the terminal showed.
pub fn on_terminal(node: &Node, line: &str, question: &str, keys: &str) -> (bool, String) {
    let (name, arguments) = line.split_once(' ').unwrap();
    let screen = node.home.join("screen");
    // Tests that a shell runs in the background inherit an ignored SIGINT.
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", "script"]);
    command.args(["-qec", &format!("\"$PROGRAM\" {arguments}"), "/dev/null"]);
    command.env("PROGRAM", program(name)).env("QUORUMD_SOCKET", &node.socket);
    command.stdin(Stdio::piped()).stdout(fs::File::create(&screen).unwrap());
    let mut process = Process::spawn(&mut command);
    let shown = || fs::read_to_string(&screen).unwrap();
    wait_until("the program asks", || shown().contains(question).then_some(()));
    process.0.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    (process.until_ended().success(), shown())
}

fn check(node: &Node) -> Output {
    quorumd().args(["check", "--config"]).arg(&node.config).output().unwrap()
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn join_takes_a_token_as_people_paste_it() {
    let mut hosts = Hosts::init(&[]);
    let (two, token) = (hosts.host("web2"), hosts.token(0, &[]));
    let mailed = format!("\u{feff}\"{}\r\n  {}\"\u{a0}\r\n", &token[..72], &token[72..]);
    let output = hosts.join(two, &mailed, &[]);
    assert!(output.status.success(), "{}", said(&output));
    assert!(said(&output).contains(&format!("Asking {}", hosts.nodes[0].port.address)));
    if !has(&["script"]) {
        return;
    }
    let (three, token) = (hosts.host("web3"), hosts.token(0, &[]));
    let line = format!("quorumd join --token-file - {}", hosts.host_options(three).join(" "));
    let typed = |keys: &str| on_terminal(&hosts.nodes[three], &line, "Paste the join token", keys);
    let (joined, shown) = typed("qd1\x03");
    assert!(!joined && shown.contains("interrupted"), "{shown}");
    let (joined, shown) = typed(&format!("x\x7f{token}\r"));
    assert!(joined && !shown.contains("qd1."), "{shown}");
}

#[test]
#[ignore = "slow"]
fn status_explains_its_wait_even_if_the_daemon_hangs() {
    if !has(&["script"]) {
        return;
    }
    let directory = test_directory();
    let node = Node::new("web1", directory.path());
    fs::create_dir_all(node.socket.parent().unwrap()).unwrap();
    let _hung = UnixListener::bind(&node.socket).unwrap();

    let (_, shown) = on_terminal(&node, "quorumctl status --wait=1h", "does not answer", "\x03");
    assert!(shown.contains("still waiting, for up to 3600s"), "{shown}");
}

#[test]
fn removing_voters_names_the_consequence_and_the_removed_host_knows() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    hosts.join_new_host("web3", true);
    let [web1, _, web3] = &hosts.nodes[..] else { panic!("there are three hosts") };
    let checked = said(&check(web3));
    assert!(!checked.contains("warning"), "about the file that `quorumd join` wrote: {checked}");
    wait_until("web3 is added", || {
        (web1.get("/v1/members").json()["joint"] == false).then_some(())
    });
    let output = quorumctl(&web1.socket).args(["members", "remove", "web3"]).output().unwrap();
    let warned = said(&output);
    assert!(output.status.success() && warned.contains("only the voters web1 and"), "{warned}");
    until_problem(web3, "removed", "");
    let doctor = quorumctl(&web3.socket).arg("doctor").output().unwrap();
    assert_eq!(doctor.status.code(), Some(4));
    assert!(said(&doctor).contains("web3: this node was removed"), "{}", said(&doctor));
    if !has(&["script"]) {
        return;
    }
    for (keys, members) in [("\r", 2), ("y\r", 1)] {
        let (changed, shown) = on_terminal(web1, "quorumctl members remove web2", "[y/N]", keys);
        assert!(shown.contains("web1 as the only voter"), "{shown}");
        assert_eq!((changed, hosts.members(0).len()), (members == 1, members), "{shown}");
    }
}

#[test]
fn demoting_the_only_voter_with_the_ca_key_says_how_to_repair_that() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    let [web1, web2] = &hosts.nodes[..] else { panic!("there are two hosts") };
    wait_until("web2 is added", || web2.get("/v1/members").json()["phase"].is_null().then_some(()));
    let on_web2 = |line: &str| {
        let output = quorumctl(&web2.socket).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {}", said(&output));
        said(&output)
    };
    let demoted = on_web2("members demote web1");
    assert!(demoted.contains("CA key") && demoted.contains("from web1"), "{demoted}");
    let status = on_web2("ca status");
    assert!(status.contains("key held by: no voter"), "{status}");
    until_problem(web2, "ca_missing", "`ca: {dir: ca}`");
    until_problem(web1, "ca_on_learner", "the `ca` setting");
    let promoted = on_web2("members promote web1");
    assert!(!promoted.contains("CA key"), "{promoted}");
    wait_until("web1 signs again", || problem(web2, "ca_missing").is_none().then_some(()));
    let removed = on_web2("members remove web1");
    assert!(removed.contains("CA key"), "{removed}");
    until_problem(web1, "removed", "");
    assert!(problem(web1, "ca_on_learner").is_some(), "a removed host must not keep the key");
}

#[test]
fn every_file_that_gives_power_is_reported_if_it_is_open() {
    let mut hosts = Hosts::init(&[]);
    let node = &hosts.nodes[0];
    for (file, open) in [
        ("etc", 0o777),
        ("etc/ca", 0o777),
        ("etc/ca/ca.key", 0o644),
        ("etc/quorumd.yaml", 0o666),
        ("etc/tls/ca.pem", 0o646),
        ("etc/tls/node.pem", 0o604),
        ("data", 0o777),
    ] {
        let path = node.home.join(file);
        let (before, words) =
            (path.metadata().unwrap().mode(), format!("{} can be", path.display()));
        set_mode(&path, open);
        until_problem(node, "key_exposed", &words);
        let checked = said(&check(node));
        assert!(checked.contains(&words) && checked.lines().count() == 2, "{checked}");
        set_mode(&path, before);
    }
    for umask in ["000", "077"] {
        let host = hosts.host(umask);
        let mut init = Command::new("sh");
        init.args(["-c", "umask $0; exec \"$@\"", umask]).arg(program("quorumd")).arg("init");
        assert!(init.args(hosts.host_options(host)).output().unwrap().status.success());
        let mode = |file| hosts.nodes[host].home.join(file).metadata().unwrap().mode() & 0o777;
        assert_eq!(["etc", "etc/quorumd.yaml", "etc/ca"].map(mode), [0o755, 0o644, 0o700]);
    }
}

#[test]
fn root_checks_the_files_as_the_user_of_the_daemon() {
    if !is_root() {
        return;
    }
    let home = crate::support::harness::test_directory();
    set_mode(home.path(), 0o755);
    let node = Node::new("web1", home.path());
    let mut init = quorumd();
    init.args(["init", "--name", "web1", "--listen", "127.0.0.1:1", "--user", "nobody"]);
    init.arg("--config-dir").arg(home.path().join("etc")).arg("--data-dir").arg(&node.data);
    assert!(init.output().unwrap().status.success());
    assert!(check(&node).status.success(), "{}", said(&check(&node)));
    chown(home.path().join("etc/tls/node.pem"), Some(0), Some(0)).unwrap();
    let output = check(&node);
    assert_eq!(output.status.code(), Some(2));
    let said = said(&output);
    assert!(
        said.contains("node.pem: Permission denied") && said.contains("as user nobody"),
        "{said}"
    );
}

#[test]
#[ignore = "slow"]
fn a_member_says_why_a_rotation_waits_for_it() {
    let hosts = Hosts::init(&[]);
    let node = &hosts.nodes[0];
    // The next content of the file cannot be written while a directory has its name.
    let obstacle = node.home.join("etc/tls/ca.pem.new");
    fs::create_dir(&obstacle).unwrap();
    assert!(quorumctl(&node.socket).args(["ca", "rotate"]).output().unwrap().status.success());
    until_problem(node, "ca_rotation_stuck", "ca.pem");
    let doctor = quorumctl(&node.socket).arg("doctor").output().unwrap();
    assert!(said(&doctor).contains("old authority stays trusted"), "{}", said(&doctor));

    fs::remove_dir(obstacle).unwrap();
    node.until_rotated();
    assert_eq!(problem(node, "ca_rotation_stuck"), None);
}

#[test]
fn a_second_join_corrects_the_address_and_the_role() {
    let mut hosts = Hosts::init(&[]);
    let (node, token) = (hosts.host("web2"), hosts.token(0, &["--role", "voter"]));
    // As if the command of the first host had been copied. The token is used when that is noticed.
    let taken = hosts.nodes[0].port.address.to_string();
    hosts.join_must_fail(node, &token, &["--advertise", &taken], "same address");
    let output = hosts.join(node, &token, &["--voter"]);
    assert!(output.status.success(), "{}", said(&output));
    hosts.time(node);
    hosts.nodes[node].run();
    wait_until("the host votes", || (hosts.members(0).get("web2")? == "voter").then_some(()));
}

#[test]
fn status_names_the_address_at_which_a_joined_host_is_awaited() {
    let mut hosts = Hosts::init(&[]);
    let (node, token) = (hosts.host("web2"), hosts.token(0, &[]));
    assert!(hosts.join(node, &token, &[]).status.success());
    let status =
        |hosts: &Hosts| said(&quorumctl(&hosts.nodes[0].socket).arg("status").output().unwrap());
    let awaited = format!("web2 at {}", hosts.nodes[node].port.address);
    assert!(status(&hosts).contains(&awaited), "{}", status(&hosts));
    let again = said(&hosts.join(node, &token, &["--voter"]));
    assert!(again.contains("quorumctl token create --replace"), "{again}");
    hosts.nodes[node].run();
    wait_until("the host is added", || (!status(&hosts).contains(&awaited)).then_some(()));
}

#[test]
fn join_says_that_the_replacement_of_a_voter_will_vote() {
    let mut hosts = Hosts::init(&[]);
    hosts.join_new_host("web2", true);
    let (node, token) = (hosts.host("new"), hosts.token(0, &["--replace", "web2"]));
    hosts.nodes[node].name = "web2".to_owned();
    let joined = said(&hosts.join(node, &token, &[]));
    assert!(joined.contains("It will be a voter"), "{joined}");
}

#[test]
fn a_replacement_that_joined_with_a_wrong_address_asks_for_the_right_one() {
    let mut hosts = Hosts::init(&[]);
    let old = hosts.join_new_host("web2", false);
    hosts.nodes[old].kill();
    let (new, token) = (hosts.host("new"), hosts.token(0, &["--replace", "web2"]));
    hosts.nodes[new].name = "web2".to_owned();
    let (typo, right) = (Port::reserve(), hosts.nodes[new].port.address.to_string());
    let wrong = typo.address.to_string();
    assert!(hosts.join(new, &token, &["--advertise", &wrong]).status.success());
    configure(&hosts.nodes[new], &wrong, &right);
    hosts.nodes[new].run();
    let advice = until_problem(&hosts.nodes[new], "waiting_to_be_added", "members replace");
    let command = advice.split_once("run on a voter: quorumctl ").unwrap().1;
    let output = quorumctl(&hosts.nodes[0].socket).args(command.split(' ')).output().unwrap();
    assert!(output.status.success(), "{command}: {}", said(&output));
}

#[test]
fn init_if_missing_never_creates_a_cluster() {
    let mut hosts = Hosts::init(&[]);
    let host = hosts.host("web2");
    let init = |status, more: &[&str]| {
        let mut init = quorumd();
        let output = init.arg("init").args(hosts.host_options(host)).args(more).output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{}", said(&output));
        said(&output)
    };

    let refusal = init(2, &["--if-missing"]);
    for part in ["second cluster", "quorumd join", "without --if-missing"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    assert!(!hosts.nodes[host].home.join("etc").exists());
    init(0, &[]);
    assert!(init(0, &["--if-missing"]).contains("already exists"));
}
