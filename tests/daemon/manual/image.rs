//! Runs the image's commands of `docs/operations/init-and-join.md`, and `examples/compose`, from
//! empty volumes.
//!
//! No container engine is needed: `image/docker` stands in for it, and says what it leaves out.

use std::fs;
use std::process::Command;

use serde_yaml::Value;
use tempfile::TempDir;

use super::group::run;
use crate::support::harness::{has, in_namespaces, is_root, program, repository, test_directory};
use crate::support::started::until;

/// The image's file and tag, with the manual's placeholders.
const FILE: &str = "quorumd-VERSION-ARCH.image.tar";
const IMAGE: &str = "quorumd:VERSION";

/// The images, containers and volumes of the stand-in.
struct Engine {
    directory: TempDir,
}

impl Engine {
    /// Builds the image's file. Returns `None` outside the test's own namespaces, whose end kills
    /// all containers.
    fn with_image_file() -> Option<Self> {
        let namespaces = ["--net", "--pid", "--fork", "--mount-proc", "--kill-child"];
        if !has(&["ip", "jq", "python3", "strip"]) || !is_root() || !in_namespaces(&namespaces) {
            return None;
        }
        run(Command::new("ip").args(["link", "set", "lo", "up"]));

        // Each container gets a copy of the programs, which are mostly debug information.
        let directory = test_directory();
        let path = directory.path();
        for name in ["quorumd", "quorumctl"] {
            run(Command::new("strip").arg(program(name)).arg("-o").arg(path.join(name)));
        }
        let mut build = Command::new(repository("packaging/build-image"));
        run(build.args([".", "VERSION", FILE]).current_dir(path));
        Some(Self { directory })
    }

    /// Runs commands in which `docker` is the stand-in, and returns their output.
    #[track_caller]
    fn shell(&self, script: &str) -> String {
        let stand_in = repository("tests/daemon/manual/image");
        let path = format!("{}:{}", stand_in.display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", script]).current_dir(&self.directory);
        run(bash.env("PATH", path).env("ENGINE", self.directory.path()))
    }

    /// Returns the last token with which a container of `leader.py` has led.
    fn token_of(&self, container: &str) -> Option<u64> {
        let path = self.directory.path().join("containers").join(container).join("log");
        let log = fs::read_to_string(path).unwrap();
        let (_, rest) = log.rsplit_once(" leading with token ")?;
        rest.split_once(' ')?.0.parse().ok()
    }

    /// Starts a service of the Compose file, and waits for its health check.
    fn start_service(&self, name: &str) {
        let text = fs::read_to_string(repository("examples/compose/compose.yaml")).unwrap();
        let mut compose: Value = serde_yaml::from_str(&text).unwrap();
        compose.apply_merge().unwrap();
        let service = &compose["services"][name];

        let folder = repository("examples/compose");
        let arguments = run_arguments(service).join(" ");
        self.shell(&format!("cd {folder:?} && docker run --detach --name {name} {arguments}"));

        if let Some(check) = service.get("healthcheck") {
            let command = words(&check["test"]).join(" ");
            self.shell(&format!("docker exec {name} {}", command.strip_prefix("CMD ").unwrap()));
        }
    }
}

fn words(list: &Value) -> Vec<String> {
    serde_yaml::from_value(list.clone()).unwrap()
}

/// Translates a service of a Compose file to the arguments of `docker run`.
fn run_arguments(service: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut arguments = Vec::new();
    for (key, value) in service.as_mapping().unwrap() {
        match key.as_str().unwrap() {
            "pid" => arguments.push(format!("--pid={}", text(value))),
            "volumes" => arguments.extend(words(value).iter().map(|it| format!("--volume {it}"))),
            "environment" => {
                for (name, value) in value.as_mapping().unwrap() {
                    arguments.push(format!("--env {}={}", text(name), text(value)));
                }
            }
            "build" | "command" | "depends_on" | "healthcheck" | "image" | "init" => {}
            other => panic!("this test does not implement the key {other}"),
        }
    }

    // Nothing is built or pulled: the application runs on this machine's Python.
    let image = if service.get("build").is_some() { IMAGE } else { "host" };
    arguments.push(image.to_owned());
    arguments.extend(words(&service["command"]));
    arguments
}

/// Returns the first block of shell commands below a heading.
fn commands_below(page: &str, heading: &str) -> String {
    let text = fs::read_to_string(repository(page)).unwrap();
    let (_, section) = text.split_once(heading).unwrap();
    section.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap().to_owned()
}

#[test]
#[ignore = "slow"]
fn the_documented_commands_make_a_cluster_from_empty_volumes() {
    let Some(engine) = Engine::with_image_file() else { return };
    engine.shell("ip address add 10.0.0.1 dev lo && ip address add 10.0.0.2 dev lo");
    let first_host = commands_below("docs/operations/init-and-join.md", "## In a container");
    engine.shell(&first_host);

    // The image has no time zones, and a job's second start looks up the zone of its first.
    for _ in 0..2 {
        engine.shell("docker exec quorumd quorumctl once report --every 1d --skip");
    }

    // The second host has an engine of its own, and joins instead.
    let init = "init --name web1 --listen 10.0.0.1:7400";
    let join = "join --name web2 --listen 10.0.0.2:7400 --voter --token-file - <token";
    assert!(first_host.contains(init));
    let second_host = first_host.replace(init, join).replace("--rm", "--rm -i");
    engine.shell("docker exec quorumd quorumctl token create --role voter >token");
    engine.shell(&format!("ENGINE+=/web2\n{second_host}"));

    engine.shell("docker exec quorumd quorumctl put greeting hello --retry-for 60s");
    let value = engine.shell("ENGINE+=/web2; docker exec quorumd quorumctl get greeting");
    assert_eq!(value.trim(), "hello");
}

#[test]
fn socket_group_admits_an_application_to_the_image() {
    let Some(engine) = Engine::with_image_file() else { return };
    engine.shell("ip address add 10.0.0.1 dev lo");

    // The image does not know this group, so the setting is a number.
    let setting = "sed -i 's/^socket: {/&group: 990, /' host/etc/quorumd/quorumd.yaml";
    let commands = commands_below("docs/operations/init-and-join.md", "## In a container");
    let start = "docker run --detach";
    engine.shell(&commands.replace(start, &format!("{setting}\n{start}")));

    // Docker puts the application in group 0, so the default socket would also admit it.
    assert_eq!(engine.shell("stat --format=%g host/run/quorumd/quorumd.sock").trim(), "990");

    let recipe = commands_below("docs/guides/containers.md", "# Containers");
    let application = recipe.replace("my-application", "host /run/quorumd/ctl put key value");
    engine.shell("install quorumctl host/run/quorumd/ctl");
    engine.shell(&format!("getent() {{ echo quorumd:x:990:; }}\n{application}"));
}

#[test]
#[ignore = "slow"]
fn the_compose_example_fails_over_and_keeps_its_data() {
    let Some(engine) = Engine::with_image_file() else { return };
    engine.shell(&format!("docker load --input {FILE}"));
    engine.start_service("quorumd");
    engine.start_service("app1");
    until("app1 leads", || engine.token_of("app1").is_some());
    engine.start_service("app2");

    let readme = commands_below("examples/compose/README.md", "# ");
    for line in readme.lines().filter(|line| line.contains(" exec ") || line.contains(" kill ")) {
        engine.shell(&line.replace("docker compose", "docker"));
    }
    until("app2 leads", || engine.token_of("app2") > engine.token_of("app1"));

    // `quorumd dev` stops its nodes before it exits, so the new container finds the volume free.
    engine.shell("docker exec quorumd quorumctl put greeting hello --retry-for 60s");
    engine.shell("kill $(<containers/quorumd/pid)");
    let log = engine.directory.path().join("containers/quorumd/log");
    until("the cluster stops", || fs::read_to_string(&log).unwrap().contains("stopped;"));
    engine.shell("flock volumes/cluster/lock true");
    engine.start_service("quorumd");
    assert_eq!(engine.shell("docker exec quorumd quorumctl get greeting").trim(), "hello");
}
