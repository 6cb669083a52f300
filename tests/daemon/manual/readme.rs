//! Runs the commands of README.md, and some of the examples, against a real cluster.
//!
//! `examples.rs` runs the examples that need a cluster of their own.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::api::python;
use crate::manual::tutorial::follow;
use crate::support::harness::{has, program, repository};
use crate::support::started::{Dev, Started, ask, ask_until, until};

/// Returns a command that runs one of the Rust examples.
pub fn example(name: &str) -> Command {
    let path = program("quorumd").with_file_name("examples").join(name);
    assert!(path.exists(), "{name} is not built: run `cargo build --examples`");
    Command::new(path)
}

/// Starts a program whose output goes to a file.
fn spawn(mut command: Command, socket: &Path, output: &Path) -> Started {
    let file = fs::File::create(output).expect("a new file");
    let both = file.try_clone().expect("one more descriptor");
    command.env("QUORUMD_SOCKET", socket).stdin(Stdio::null()).stdout(file).stderr(both);
    Started::of(command.spawn().expect("the program is built or installed"), output)
}

#[test]
fn readme_shows_the_commands_to_start_and_to_test() {
    let readme = fs::read_to_string(repository("README.md")).expect("README.md exists");
    for command in ["cargo build && target/debug/quorumd dev", "cargo test"] {
        assert!(
            readme.contains(&format!("```sh\n{command}\n```")),
            "README.md does not show `{command}`"
        );
    }
}

#[test]
fn readme_commands_print_what_it_shows() {
    if has(&["python3"]) {
        follow("README.md");
    }
}

#[test]
fn examples_work() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let home = directory.path().join("quorumd-dev");
    let dev = Dev::start(&home, &[]);
    rust_examples(&dev, directory.path());
    if python::is_installed() {
        let mut python = python::interpreter();
        python.arg(repository("examples/watch_config.py")).arg("config/");
        watch_example(python, &dev, &directory.path().join("python.out"));
    }
    if has(&["curl", "jq", "bash"]) {
        let mut lock = Command::new("bash");
        lock.arg(repository("examples/lock_with_curl.sh"));
        lock.args(["nightly", "sh", "-c", "echo token $QUORUMD_TOKEN; exit 3"]);
        let mut lock = spawn(lock, &dev.socket(0), &directory.path().join("lock.out"));
        assert_eq!(lock.until_ended().code(), Some(3), "{}", lock.said());
        assert!(lock.said().contains("token "), "{}", lock.said());
    }
}

fn rust_examples(dev: &Dev, directory: &Path) {
    let mut lock = example("distributed_lock");
    lock.args(["visits", "3"]);
    let mut lock = spawn(lock, &dev.socket(1), &directory.join("counter.out"));
    assert!(lock.until_ended().success(), "{}", lock.said());
    assert_eq!(ask_until(&dev.socket(0), "GET", "/v1/kv/visits", "").body, "3");

    let campaign = |name: &str, node: usize| {
        let mut command = example("leader_election");
        command.args(["reports", name]);
        spawn(command, &dev.socket(node), &directory.join(name))
    };
    let alice = campaign("alice", 0);
    until("alice leads", || alice.said().contains("alice worked"));
    let bob = campaign("bob", 2);
    until("bob waits", || bob.said().contains("waiting, position"));
    alice.signal(rustix::process::Signal::TERM);
    until("bob leads after alice has ended", || bob.said().contains("bob worked"));

    let mut watch = example("watch_config");
    watch.arg("config/");
    watch_example(watch, dev, &directory.join("rust.out"));
}

fn watch_example(command: Command, dev: &Dev, output: &Path) {
    let watch = spawn(command, &dev.socket(2), output);
    until("the watch has begun", || watch.said().contains("revision "));
    let value = output.file_name().expect("a file").to_string_lossy().into_owned();
    let answer = ask(&dev.socket(0), "PUT", "/v1/kv/config/level", &value).expect("an answer");
    assert!(answer.status < 300, "{}", answer.body);
    until("the watch prints the change", || watch.said().contains(&value));
}
