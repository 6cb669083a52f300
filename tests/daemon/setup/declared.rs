//! Tests clusters that form by themselves: `quorumd run` with `--voters` or `--token-file`.

mod bootstrap;
mod clocks;
mod health;
mod inputs;
mod learners;
mod outage;
mod public_secrets;
mod rebuild;
mod rivals;
mod strangers;
mod volumes;
mod voters;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::join::hosts::said;
use crate::support::harness::{Node, expect_ctl, quorumctl, quorumd, test_directory, wait_until};

/// With this option, only the daemons' own checks keep empty voters from forming a cluster.
const AUTO: &str = "--bootstrap=auto";

/// Voters with one secret. Their data directories contain all that they know.
struct Fleet {
    voters: Vec<Node>,
    directory: TempDir,
}

impl Fleet {
    /// Creates the secret, but starts nothing.
    fn prepare(size: usize) -> Self {
        let mut fleet = Self { voters: Vec::new(), directory: test_directory() };
        fleet.voters = (1..=size).map(|number| fleet.host(&format!("q{number}"))).collect();
        expect(0, quorumd().arg("secret").arg(fleet.file("secret")));
        fleet
    }

    fn start(size: usize) -> Self {
        let mut fleet = Self::prepare(size);
        fleet.run_all();
        fleet
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn host(&self, name: &str) -> Node {
        let mut node = Node::new(name, &tempfile::tempdir_in(&self.directory).unwrap().keep());
        node.config = node.data.join("command-line.yaml");
        node
    }

    fn list(&self) -> String {
        let voters = self.voters.iter().map(|it| format!("{}={}", it.name, it.port.address));
        Vec::from_iter(voters).join(",")
    }

    fn run_with(&mut self, voter: usize, list: &str, secret: &str) {
        let mut command = command_for(&self.voters[voter]);
        command.args(["--voters", list, AUTO, "--secret-file"]).arg(self.file(secret));
        self.voters[voter].spawn(command);
    }

    fn run(&mut self, voter: usize) {
        self.run_with(voter, &self.list(), "secret");
    }

    #[track_caller]
    fn until_members(&self, names: &str) {
        wait_until(&format!("the members are {names}"), || {
            (members(&self.voters[0]) == names).then_some(())
        });
    }

    fn run_all(&mut self) {
        (0..self.voters.len()).rev().for_each(|voter| self.run(voter));
        self.voters.iter_mut().for_each(Node::until_ready);
    }
}

fn command_for(node: &Node) -> Command {
    let mut command = quorumd();
    command.args(["run", "--name", &node.name, "--listen", &node.port.address.to_string()]);
    command.arg("--data-dir").arg(&node.data).arg("--socket").arg(&node.socket);
    command
}

/// Returns what a command has printed, which must exit with this status.
#[track_caller]
fn expect(status: i32, command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(status), "{command:?}: {}", said(&output));
    said(&output)
}

#[track_caller]
fn ctl(node: &Node, line: &str) -> String {
    expect_ctl(&node.socket, 0, line)
}

/// Saves a join token as `quorumctl token create >FILE` does.
fn save_token(file: &Path, token: &str) {
    quorumd::support::os::replace_file(file, 0o600, token).unwrap();
}

fn lose_volume(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(&node.data).unwrap();
}

/// Returns the names of the members in order, separated by spaces.
fn members(node: &Node) -> String {
    let list = node.get("/v1/members").json();
    let members = list["members"].as_array().unwrap().iter();
    let mut names = Vec::from_iter(members.map(|member| member["name"].as_str().unwrap()));
    names.sort_unstable();
    names.join(" ")
}

/// Returns the output of `doctor` when it has these words.
#[track_caller]
fn until_doctor_says(node: &Node, words: &str) -> String {
    let mut last = String::new();
    wait_until(&format!("doctor says {words:?}"), || {
        let page = said(&quorumctl(&node.socket).arg("doctor").output().unwrap());
        if std::mem::replace(&mut last, page) != last {
            println!("{last}");
        }
        last.contains(words).then(|| last.clone())
    })
}
