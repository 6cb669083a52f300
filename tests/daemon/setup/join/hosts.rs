//! Makes clusters under test as operators do: with `quorumd init` and `quorumd join`.

use std::fs;
use std::io::Write;
use std::process::{Output, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::harness::{Node, quorumctl, quorumd, test_directory, wait_until};
use crate::support::http::get;

/// Short timers, as in all tests.
const TIMERS: &str = "raft: {election_timeout: \"300ms\", heartbeat_interval: \"60ms\"}\n\
                      log: {level: debug, format: text}\nshutdown_grace: 5s\n";

/// A cluster that `quorumd init` has created. Dropping it checks that no log contains a secret.
pub struct Hosts {
    pub nodes: Vec<Node>,
    secrets: Vec<String>,
    directory: TempDir,
}

/// Returns the output and the errors of a program.
pub fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

impl Hosts {
    /// Creates a cluster of one node, and waits until the node is ready.
    pub fn init(more: &[&str]) -> Self {
        let mut hosts =
            Self { nodes: Vec::new(), secrets: Vec::new(), directory: test_directory() };
        let first = hosts.host("web1");
        let output = hosts.init_again(more);
        assert!(output.status.success(), "{}", said(&output));
        assert!(said(&output).contains("quorumctl token create"), "{}", said(&output));
        hosts.time(first);
        hosts.nodes[first].run();
        hosts.nodes[first].until_ready();
        hosts
    }

    pub fn init_again(&self, more: &[&str]) -> Output {
        let mut command = quorumd();
        command.args(["init", "--cluster", "blue"]).args(self.host_options(0)).args(more);
        command.output().unwrap()
    }

    /// Adds a host that has no files yet.
    pub fn host(&mut self, name: &str) -> usize {
        let home = self.directory.path().join(name);
        fs::create_dir(&home).unwrap();
        self.nodes.push(Node::new(name, &home));
        self.nodes.len() - 1
    }

    pub fn host_options(&self, node: usize) -> Vec<String> {
        let Node { name, home, data, socket, port, .. } = &self.nodes[node];
        let pairs = [
            ("--name", name.clone()),
            ("--listen", port.address.to_string()),
            ("--config-dir", home.join("etc").display().to_string()),
            ("--data-dir", data.display().to_string()),
            ("--socket", socket.display().to_string()),
        ];
        pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
    }

    pub fn time(&self, node: usize) {
        let config = &self.nodes[node].config;
        let text = fs::read_to_string(config).unwrap();
        fs::write(config, text + TIMERS).unwrap();
    }

    /// Creates a token through a node.
    #[track_caller]
    pub fn token(&mut self, through: usize, arguments: &[&str]) -> String {
        let mut command = quorumctl(&self.nodes[through].socket);
        let output = command.args(["token", "create"]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", said(&output));
        let text = String::from_utf8(output.stdout).unwrap().trim().to_owned();
        self.secrets.push(text.rsplit('.').nth(1).unwrap().to_owned());
        text
    }

    pub fn join(&self, node: usize, token: &str, more: &[&str]) -> Output {
        let mut command = quorumd();
        command.args(["join", "--token-file", "-"]).args(self.host_options(node)).args(more);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(token.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    }

    /// Runs `quorumd join`, which must fail with this message and write no configuration.
    #[track_caller]
    pub fn join_must_fail(&self, node: usize, token: &str, more: &[&str], words: &str) {
        let output = self.join(node, token, &[more, &["--patience", "0s"]].concat());
        let said = said(&output);
        assert!(!output.status.success(), "{said}");
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(said.contains(words), "{words:?} is not in: {said}");
        assert!(!self.nodes[node].config.exists());
    }

    /// Lets a new host join, and waits until it is a member.
    pub fn join_new_host(&mut self, name: &str, voter: bool) -> usize {
        let node = self.host(name);
        let role = if voter { "voter" } else { "learner" };
        let token = self.token(node / 2, &["--role", role]);
        let output = self.join(node, &token, if voter { &["--voter"] } else { &[] });
        assert!(output.status.success(), "{}", said(&output));
        self.time(node);
        self.nodes[node].run();
        self.nodes[node].until_ready();
        wait_until("the host is a member with this role", || {
            (self.members(0).get(name).map(String::as_str) == Some(role)).then_some(())
        });
        node
    }

    pub fn members(&self, node: usize) -> std::collections::BTreeMap<String, String> {
        let answer = get(&self.nodes[node].socket, "/v1/members").expect(200).json();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let member = |member: &Value| (text(&member["name"]), text(&member["role"]));
        answer["members"].as_array().unwrap().iter().map(member).collect()
    }

    pub fn tokens(&self, node: usize) -> Value {
        get(&self.nodes[node].socket, "/v1/tokens").expect(200).json()["tokens"].clone()
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            let log = node.log();
            for secret in &self.secrets {
                assert!(!log.contains(secret), "a secret is in the log of {}", node.name);
            }
            assert!(!log.contains("PRIVATE KEY"), "a key is in the log of {}", node.name);
        }
    }
}

/// Returns the message of a problem that the node reports.
pub fn problem(node: &Node, code: &str) -> Option<String> {
    let status = node.status()?;
    let note = status["health"].as_array()?.iter().find(|note| note["code"] == code)?;
    Some(note["detail"].as_str()?.to_owned())
}

/// Waits until the node reports a problem with these words, and returns the message.
#[track_caller]
pub fn until_problem(node: &Node, code: &str, words: &str) -> String {
    wait_until(&format!("{} reports {words:?}", node.name), || {
        problem(node, code).filter(|detail| detail.contains(words))
    })
}

/// Replaces a text in the configuration of a node, in one step.
#[track_caller]
pub fn configure(node: &Node, old: &str, new: &str) {
    let text = fs::read_to_string(&node.config).unwrap();
    assert!(text.contains(old), "{old:?} is not in: {text}");
    quorumd::support::os::replace_file(&node.config, 0o644, text.replace(old, new)).unwrap();
}
