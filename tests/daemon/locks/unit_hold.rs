//! Tests that the unit of a service never runs on two hosts, even if `quorumctl` or the
//! daemon dies. The test has its own `systemctl`, which represents running units by files.
//! `.ci/systemd` tests the same with a real systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::harness::{Cluster, Process, quorumctl, repository, wait_until};

/// A replacement for `systemctl`. The unit runs on a host as long as the file of this host exists.
/// Stopping it takes 0.3 s.
const SYSTEMCTL: &str = r#"#!/bin/sh
case $1 in
start) touch "$UNITS/$HOST" ;;
stop) echo "$HOST stopping" >>"$UNITS/said"; sleep 0.3; rm -f "$UNITS/$HOST" ;;
kill) echo "$HOST killed" >>"$UNITS/said"; rm -f "$UNITS/$HOST" ;;
show)
    if [ -e "$UNITS/$HOST" ]; then state=active; else state=inactive; fi
    printf '%s\n' Id=u.service "ActiveState=$state" Job= Result=success
    ;;
esac
"#;

struct Fixture {
    cluster: Cluster,
    units: PathBuf,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Cluster::start();
        let units = cluster.directory.path().join("units");
        fs::create_dir(&units).unwrap();
        let program = cluster.directory.path().join("systemctl");
        fs::write(&program, SYSTEMCTL).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        Self { cluster, units }
    }

    /// Returns a command that runs `quorumctl` on a host, with the `systemctl` of this test.
    fn command(&self, host: usize) -> Command {
        let node = &self.cluster.nodes[host];
        let notes = node.home.join("notes");
        fs::create_dir_all(&notes).unwrap();
        let programs = self.cluster.directory.path().to_str().unwrap();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
        let mut command = quorumctl(&node.socket);
        command.env("PATH", path).env("UNITS", &self.units).env("HOST", &node.name);
        command.env("RUNTIME_DIRECTORY", notes).env("STATE_DIRECTORY", &node.home);
        command
    }

    /// Writes the service file of a host. `more` has further lines.
    fn configure(&self, host: usize, more: &str) -> PathBuf {
        let file = self.cluster.nodes[host].home.join("e.yaml");
        fs::write(&file, format!("units: [u]\n{more}")).unwrap();
        file
    }

    fn serve(&self, host: usize, more: &str) -> Process {
        let file = self.configure(host, more);
        Process::spawn(self.command(host).args(["service", "e", "--config"]).arg(file))
    }

    fn runs(&self, host: usize) -> bool {
        self.units.join(&self.cluster.nodes[host].name).exists()
    }

    /// Waits until the unit runs on `host`, and checks that it never runs on `former` at the same
    /// time.
    #[track_caller]
    fn until_runs(&self, host: usize, former: usize) {
        wait_until("the other host runs the unit", || {
            let (here, there) = (self.runs(host), self.runs(former));
            assert!(!(here && there), "both hosts run the unit");
            here.then_some(())
        });
    }
}

#[test]
fn unit_stops_before_its_lease_is_released_even_if_quorumctl_is_killed() {
    let fixture = Fixture::new();
    let mut first = fixture.serve(0, "ttl: 10s");
    wait_until("the first host runs the unit", || fixture.runs(0).then_some(()));
    let environment = fixture.cluster.nodes[0].home.join("notes/environment");
    assert!(fs::read_to_string(environment).unwrap().starts_with("QUORUMD_TOKEN="));
    let mut second = fixture.serve(1, "ttl: 10s");

    first.0.kill().unwrap();
    first.0.wait().unwrap();
    // systemd runs `unit-stop` after `quorumctl` has died. Here this happens only after a second,
    // which shows that the other host cannot take over before that.
    let begun = Instant::now();
    wait_until("a second has passed", || {
        assert!(
            fixture.runs(0) && !fixture.runs(1),
            "the unit must stay on the first host until `unit-stop`"
        );
        (begun.elapsed() > Duration::from_secs(1)).then_some(())
    });
    let mut stop = Process::spawn(fixture.command(0).arg("unit-stop"));
    fixture.until_runs(1, 0);
    assert!(stop.until_ended().success());
    let history = &fixture.cluster.nodes[1].get("/v1/elections/service/e").json()["history"];
    assert_eq!(history[0]["end"], "failed", "{history}");
    let mut again = Process::spawn(fixture.command(0).arg("unit-stop"));
    assert!(again.until_ended().success(), "a second `unit-stop` must do nothing");

    // If the unit fails on one host, the other host runs it. After its backoff, the first one
    // campaigns again.
    let mut first = fixture.serve(0, "ttl: 10s");
    fs::remove_file(fixture.units.join("n2")).unwrap();
    fixture.until_runs(0, 1);
    crate::support::harness::signal(first.0.id(), Signal::TERM);
    fixture.until_runs(1, 0);
    assert!(first.until_ended().success());
    crate::support::harness::signal(second.0.id(), Signal::TERM);
    assert!(second.until_ended().success());
    assert!(!fixture.runs(1), "the unit still runs");
}

#[test]
fn unit_survives_a_daemon_restart() {
    let mut fixture = Fixture::new();
    let _first = fixture.serve(0, "ttl: 60s");
    wait_until("the first host runs the unit", || fixture.runs(0).then_some(()));
    let _second = fixture.serve(1, "ttl: 60s");

    fixture.cluster.nodes[0].kill();
    fixture.cluster.restart_node(0);

    // The note changes with each renewal, which shows that the supervisor has found the new daemon.
    let note = fixture.cluster.nodes[0].home.join("notes/held.json");
    let before = fs::read(&note).unwrap();
    wait_until("the lease is renewed", || (fs::read(&note).unwrap() != before).then_some(()));
    let calls = fixture.units.join("said");
    assert!(fixture.runs(0) && !calls.exists(), "a restart of the daemon must not move the unit");
}

#[test]
#[ignore = "slow"]
fn unit_stops_if_the_daemon_hangs() {
    let fixture = Fixture::new();
    let _first = fixture.serve(0, "");
    wait_until("the first host runs the unit", || fixture.runs(0).then_some(()));
    let _second = fixture.serve(1, "");
    let calls = fixture.units.join("said");

    fixture.cluster.nodes[0].signal(Signal::STOP);
    fixture.until_runs(1, 0);
    assert_eq!(
        fs::read_to_string(&calls).unwrap(),
        "n1 stopping\n",
        "the unit must be stopped once, and never killed"
    );
    fixture.cluster.nodes[0].signal(Signal::CONT);
}

#[test]
fn the_command_of_the_supervisors_unit_runs_and_an_invalid_file_is_not_retried() {
    let fixture = Fixture::new();
    let unit = fs::read_to_string(repository("systemd/quorumd-service@.service")).unwrap();
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    let line = setting("ExecStart=/usr/bin/quorumctl ").replace("%i", "backup");
    let start = |more: &str| {
        let file = fixture.configure(0, more);
        Process::spawn(fixture.command(0).args(line.split(' ')).arg("--config").arg(file))
    };

    let mut supervisor = start("ttl: 1min");
    wait_until("the unit runs", || fixture.runs(0).then_some(()));
    crate::support::harness::signal(supervisor.0.id(), Signal::TERM);
    assert!(supervisor.until_ended().success());

    let code = start("ttl: soon").until_ended().code().unwrap().to_string();
    assert_eq!(setting("RestartPreventExitStatus="), code, "systemd must not repeat a usage error");
}
