//! Tests service files, the list of services, moves, drains and fencing on three hosts. The test
//! has its own `systemctl`, which represents running units by files. `.ci/systemd` tests the same
//! with a real systemd.

mod health;
mod names;
mod unmanaged;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::Value;

use crate::support::harness::{
    Cluster, LONG_TTL, Process, has, in_namespaces, is_root, leave_to_root, program,
    released_quorumctl, signal, wait_until,
};

/// A unit runs while the file `HOST.UNIT` exists. With the file `HOST.stuck`, nothing stops it.
const SYSTEMCTL: &str = r#"#!/bin/sh
verb=$1
until [ "$1" = -- ]; do [ $# -gt 0 ] || exit 1; shift; done
shift
for unit; do
    case $verb in
    start) touch "$HOST.$unit" && echo "$HOST +${unit%.*}" >>log ;;
    stop | kill) [ ! -e "$HOST.stuck" ] && echo "$HOST -${unit%.*}" >>log && rm "$HOST.$unit" ;;
    show)
        if [ -e "$HOST.$unit" ]; then state=active; else state=inactive; fi
        printf '%s\n' "Id=$unit" "ActiveState=$state" Job= Result=success ''
        ;;
    esac || exit 1
done
"#;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    /// Everybody may read it, because a check may run as another user.
    folder: tempfile::TempDir,
}

impl Site {
    pub(super) fn start() -> Self {
        let site = Self { cluster: Cluster::start(), folder: tempfile::tempdir().unwrap() };
        fs::write(site.path("systemctl"), SYSTEMCTL).unwrap();
        for path in [site.path(""), site.path("systemctl")] {
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, host: usize, program: &Path) -> Command {
        let node = &self.cluster.nodes[host];
        let mut command = Command::new(program);
        let path = format!("{}:{}", self.path("").display(), std::env::var("PATH").unwrap());
        command.env("QUORUMD_SOCKET", &node.socket).env("PATH", path).env("HOST", &node.name);
        command.env("STATE_DIRECTORY", &node.home).env_remove("INVOCATION_ID");
        command.current_dir(self.path(""));
        command
    }

    /// Starts `quorumctl`. A command after `--` runs under [`LONG_TTL`], unless the line has a TTL.
    pub(super) fn spawn(&self, host: usize, line: &str) -> Process {
        let ttl = if line.contains("--ttl") { String::new() } else { format!(" --ttl {LONG_TTL}") };
        let line = line.replacen(" -- ", &format!("{ttl} -- "), 1);
        Process::spawn(self.command(host, &program("quorumctl")).args(line.split(' ')))
    }

    pub(super) fn run(&self, host: usize, line: &str) -> Output {
        self.command(host, &program("quorumctl")).args(line.split(' ')).output().unwrap()
    }

    /// Runs a command, checks its exit status, and returns all that it has printed.
    #[track_caller]
    pub(super) fn expect(&self, status: i32, line: &str) -> String {
        let output = self.run(2, line);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {printed}");
        printed
    }

    /// Writes the file of the service `db`. `CHECK` is a check that prints and fails while the file
    /// `HOST.sick` exists, with status 11 on n1, 12 on n2 and 13 on n3. Units run under
    /// [`LONG_TTL`], unless the text has a TTL.
    pub(super) fn configure(&self, host: usize, text: &str) -> String {
        let name = &self.cluster.nodes[host].name;
        let sick = self.path(&format!("{name}.sick"));
        let grace = if text.contains("units") { ", grace: 0s" } else { "" };
        let check = format!(
            "check: {{command: [sh, -c, '! cat {} 2>/dev/null || exit {}'], \
             interval: 100ms, timeout: 1m{grace}}}",
            sick.display(),
            11 + host
        );
        let mut file = text.replace("CHECK", &check);
        if text.starts_with("units") && !text.contains("ttl:") {
            file += &format!("\nttl: {LONG_TTL}");
        }
        fs::write(self.path(&format!("{name}.yaml")), file).unwrap();
        format!("service db --config {name}.yaml")
    }

    pub(super) fn serve(&self, host: usize, text: &str) -> Process {
        self.spawn(host, &self.configure(host, text))
    }

    fn sicken(&self, name: &str) {
        let path = self.path(&format!("{name}.sick"));
        fs::write(&path, format!("{name} is sick")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default().replace('\n', ", ")
    }

    fn entry(&self, name: &str) -> Value {
        let all = self.cluster.nodes[2].get("/v1/services").json();
        let found =
            all["services"].as_array().and_then(|all| all.iter().find(|it| it["name"] == name));
        found.cloned().unwrap_or_default()
    }

    /// Waits until an entry has this state, hosts, standbys and problem, and returns it.
    #[track_caller]
    pub(super) fn until(&self, name: &str, wanted: &str) -> Value {
        let mut last = String::new();
        wait_until(wanted, || {
            let it = self.entry(name);
            let seen = format!(
                "{} {} {} {}",
                it["state"], it["hosts"], it["standbys"], it["problem"]["code"]
            );
            let seen = seen.replace("null", "").replace('"', "").trim().to_owned();
            if seen != last {
                eprintln!("{name}: {seen}");
            }
            last = seen;
            (last == wanted).then_some(it)
        })
    }
}

#[test]
fn a_failed_check_moves_all_units_and_an_outage_is_a_problem() {
    let site = Site::start();
    let first = site.serve(0, "units: [a, b]\nCHECK");
    site.until("db", "running [n1] []");
    let second = site.serve(1, "units: [a, b]\nCHECK");
    site.until("db", "running [n1] [n2]");
    site.sicken("n1");
    let entry = site.until("db", "running [n2] [n1]");
    assert_eq!(site.log(), "n1 +a, n1 +b, n1 -b, n1 -a, n2 +a, n2 +b, ");
    assert_eq!(entry["history"][0]["end"], "failed");
    let cause = "the check exited with status 11 (see the log of `quorumctl service`)";
    assert_eq!(entry["history"][0]["cause"], cause);

    site.sicken("n2");
    let found = wait_until("doctor reports the outage", || {
        let doctor = site.run(2, "doctor");
        let text = String::from_utf8(doctor.stdout).unwrap();
        (doctor.status.code() == Some(4)
            && text.contains("status 11")
            && text.contains("status 12"))
        .then_some(text)
    });
    assert!(found.contains("quorumctl services service/db"), "{found}");
    let node = &site.cluster.nodes[2];
    wait_until("the daemon itself is ready and healthy", || {
        (node.get("/readyz").status == 200 && node.status()?["health"][0].is_null()).then_some(())
    });
    assert!(site.expect(0, "status").starts_with("SERVICE "));

    // The entry stays after a crash, until it is removed. A dead holder's lease is ended by hand.
    drop((first, second));
    wait_until("no dead supervisor leads", || {
        let election = node.get("/v1/elections/service/db").json();
        let Some(token) = election["leader"]["token"].as_u64() else { return Some(()) };
        site.run(2, &format!("elect service/db --resign {token} --now --yes"));
        None
    });
    site.until("db", "down [] [] down");
    let series = r#"quorumd_service_problem{kind="service",service="db",problem="down"} 1"#;
    assert!(node.get("/metrics").text().contains(series));
    site.expect(0, "services remove db");
    site.expect(3, "services db");
}

#[test]
fn without_units_the_check_decides_which_hosts_are_candidates() {
    // The check runs as `nobody`, whom a user namespace lacks.
    if !has(&["ip"]) || !is_root() || !in_namespaces(&["--net"]) {
        return;
    }
    for change in ["set lo up", "add v1 type veth peer name v2", "set v1 up", "set v2 up"] {
        assert!(Command::new("ip").arg("link").args(change.split(' ')).status().unwrap().success());
    }
    let site = Site::start();
    site.sicken("n1");

    // The hosts share a kernel, so each has its own address.
    let file = |host| format!("address: 192.0.2.{host}\ninterface: v{host}\nttl: 1m\nCHECK");
    let mut first = site.serve(0, &format!("{}\npriority: 9\npreempt: true", file(1)));
    let mut second = site.serve(1, &file(2));
    site.until("db", "running [n2] [] no_standby");
    wait_until("the failure is shown", || {
        site.expect(0, "services db").contains("status 11").then_some(())
    });
    fs::remove_file(site.path("n1.sick")).unwrap();
    site.until("db", "running [n1] [n2]");
    site.sicken("n1");
    site.until("db", "running [n2] [] no_standby");
    for supervisor in [&mut first, &mut second] {
        signal(supervisor.0.id(), Signal::TERM);
        assert!(supervisor.until_ended().success());
    }
    assert_eq!(site.entry("db"), Value::Null, "it was stopped on purpose");
}

#[test]
#[ignore = "slow"]
fn a_move_is_not_undone_and_a_failed_one_lets_the_service_return() {
    let site = Site::start();
    let _first = site.serve(0, "units: [a]\nCHECK\npriority: 9\npreempt: true");
    site.until("db", "running [n1] []");
    assert!(site.expect(4, "move db").contains("no standby"));
    let _others =
        [site.serve(1, "units: [a]\nCHECK\npriority: 5"), site.serve(2, "units: [a]\nCHECK")];
    site.until("db", "running [n1] [n2,n3]");
    assert_eq!(site.expect(0, "move db --to n3"), "db runs on n3\n");
    assert_eq!(site.log(), "n1 +a, n1 -a, n3 +a, ");
    site.until("db", "running [n3] [n1,n2]");
    site.expect(3, "get _moves/service/db");

    site.sicken("n2");
    let said = site.expect(4, "move db --to n2");
    assert!(said.contains("status 12") && said.contains("has interrupted it on n3"), "{said}");
    site.until("db", "running [n1] [n2,n3]");
    assert!(site.log().starts_with("n1 +a, n1 -a, n3 +a, n3 -a, n2 +a, n2 -a, "), "{}", site.log());
    site.expect(4, "move db --to n4");
    site.expect(3, "move other");
    assert!(site.expect(3, "pause address/db").contains("the service \"db\""));
    site.expect(0, "pause db");

    // No host acquires the service just to pass it on during a move or a pause. After the failed
    // move, n1 and n3 rejoin the queue in either order.
    let paused = site.until("db", "paused [] [n1,n2,n3]");
    let history = paused["history"].as_array().unwrap().iter().rev();
    let holders: Vec<&str> = history.map(|hold| hold["node"].as_str().unwrap()).collect();
    assert!(matches!(holders.join(" ").as_str(), "n1 n3 n2 n1" | "n1 n3 n2 n3 n1"), "{paused}");
}

#[test]
fn units_are_refused_on_a_host_without_systemd() {
    // In namespaces, `/run` is empty even if this host runs systemd.
    if !in_namespaces(&[]) {
        return;
    }
    let site = Site::start();
    fs::write(site.path("systemctl"), "#!/bin/sh\nexit 1").unwrap();
    let mut supervisor = site.serve(0, "units: [a]");
    assert_eq!(supervisor.until_ended().code(), Some(2));
}

#[test]
fn a_drain_waits_for_jobs_and_moves_services_and_leadership() {
    let mut site = Site::start();
    let _first = site.spawn(0, "elect web -- sleep 1d");
    site.until("web", "running [n1] []");
    assert!(site.expect(4, "drain n1").contains("election/web"));
    let _second = site.spawn(1, "elect web -- sleep 1d");
    site.until("web", "running [n1] [n2]");
    fs::write(site.path("job"), "until [ -e go ]; do sleep 0.05; done").unwrap();
    let mut job = site.spawn(0, "once report --every 1s -- sh job");
    site.until("report", "running [n1] []");
    let term = site.cluster.transfer_leader(0);

    assert!(site.expect(4, "drain n1 --wait 0s").contains("stays drained"));
    site.until("web", "running [n2] []");
    assert!(site.expect(4, "drain n1 --wait 0s").contains("job/report still runs"));
    fs::write(site.path("go"), "").unwrap();
    site.expect(0, "drain n1");
    assert!(job.until_ended().success());
    // The transfer takes one term. Only a further election can make n1 the leader again.
    assert!(site.cluster.leader() != 0 || site.cluster.nodes[0].term() > term + 1);
    assert!(site.expect(4, "drain n2").contains("no other host"));

    site.cluster.nodes[0].stop();
    site.cluster.restart_node(0);
    assert!(site.run(0, "once other --every 1s -- false").status.success(), "it must not run");
    assert_eq!(site.until("web", "running [n2] []")["note"], "n1 is drained");
    site.expect(0, "undrain n1");
    site.until("web", "running [n2] [n1]");
    site.expect(3, "undrain n1");
    site.expect(3, "drain n4");
}

#[test]
#[ignore = "slow"]
fn a_reboot_waits_until_services_work_elsewhere_and_jobs_have_ended() {
    let site = Site::start();
    let reboot = || site.run(0, "reboot begin --wait 0s");
    let waits_for = |text: &str| {
        let Output { status, stderr, .. } = reboot();
        let said = String::from_utf8(stderr).unwrap();
        assert!(status.code() == Some(4) && said.contains(text), "{said}");
    };
    let _alone = site.spawn(0, "elect alone -- sleep 1d");
    let _first = site.serve(0, "units: [a]\nCHECK");
    site.until("db", "running [n1] []");
    site.sicken("n2");
    let _second = site.serve(1, "units: [a]\nCHECK");
    site.until("db", "running [n1] [n2]");
    waits_for("status 12");
    site.until("db", "running [n1] [n2]");

    fs::remove_file(site.path("n2.sick")).unwrap();
    fs::write(site.path("job"), "until [ -e go ]; do sleep 0.05; done").unwrap();
    let mut job = site.spawn(0, "once report --every 1s -- sh job");
    site.until("report", "running [n1] []");
    waits_for("job/report still runs");
    assert_eq!(site.entry("db")["hosts"][0], "n2");
    fs::write(site.path("go"), "").unwrap();
    assert!(job.until_ended().success());
    assert!(reboot().status.success(), "a service without another host stops with this one");
    assert!(site.run(0, "once other --every 1s -- false").status.success(), "it must not start");
}

#[test]
#[ignore = "slow"]
fn a_reboot_waits_for_a_service_that_has_not_returned_from_a_failed_move() {
    let site = Site::start();
    let first = site.serve(0, "units: [a]\nttl: 10s");
    site.until("db", "running [n1] []");
    let check = format!("until [ -e {} ]; do sleep 0.05; done; false", site.path("go").display());
    let check =
        format!("{{command: [sh, -c, '{check}'], interval: 100ms, timeout: 1m, grace: 0s}}");
    let _second = site.serve(1, &format!("units: [a]\nttl: 10s\ncheck: {check}"));
    site.until("db", "running [n1] [n2]");

    // The standby fails while the first host is too slow to take the service back.
    let mut command = site.command(0, &program("quorumctl"));
    command.stderr(fs::File::create(site.path("reboot")).unwrap());
    let mut reboot = Process::spawn(command.args(["reboot", "begin", "--wait", "10m"]));
    wait_until("the standby starts the unit", || site.log().find("n2 +a"));
    signal(first.0.id(), Signal::STOP);
    fs::write(site.path("go"), "").unwrap();
    wait_until("the reboot waits for the service", || {
        assert_eq!(reboot.0.try_wait().unwrap(), None, "the last working host may reboot");
        fs::read_to_string(site.path("reboot")).unwrap().find("is not running again yet")
    });

    site.expect(0, "pause db");
    assert!(reboot.until_ended().success(), "a paused service needs no host");
}

#[test]
fn supervisors_of_two_versions_run_a_service_once_and_hand_it_over_in_both_directions() {
    let site = Site::start();
    let line = site.configure(0, "units: [a]");
    let mut released = Process::spawn(site.command(0, &released_quorumctl()).args(line.split(' ')));
    site.until("db", "running [n1] []");
    let _current = site.serve(1, "units: [a]");
    assert_eq!(site.until("db", "running [n1] [n2]")["note"], Value::Null);

    fs::remove_file(site.path("n1.a.service")).unwrap();
    site.until("db", "running [n2] [n1]");
    fs::remove_file(site.path("n2.a.service")).unwrap();
    site.until("db", "running [n1] [n2]");
    signal(released.0.id(), Signal::TERM);
    assert!(released.until_ended().success());
    site.until("db", "running [n2] []");
    assert_eq!(site.log(), "n1 +a, n2 +a, n1 +a, n1 -a, n2 +a, ");
}

#[test]
#[ignore = "slow"]
fn jobs_and_files_are_listed_and_templates_read_the_list() {
    let site = Site::start();
    site.expect(1, "once report --every 1d -- false");
    site.until("report", "failed [n3] [] failed");
    site.expect(0, "once tick --every 1s -- true");
    site.until("tick", "overdue [n3] [] overdue");
    for (paused, resumed) in [("job/tick", "tick"), ("tick", "job/tick")] {
        site.expect(0, &format!("pause {paused}"));
        site.until("tick", "paused [n3] []");
        site.expect(0, "once tick --every 1s -- false");
        site.expect(0, &format!("resume {resumed}"));
    }

    site.expect(1, "elect web -- false");
    assert_eq!(site.entry("web"), Value::Null, "an ad-hoc command leaves nothing behind");
    assert!(
        site.expect(0, "elect web --history").contains("failed: the command exited with status 1")
    );

    let template = "{% for it in services() if it.name == 'web' %}{{ it.hosts[0] }}{% endfor %}";
    fs::write(site.path("hosts.j2"), template).unwrap();
    let folder = site.folder.path().display();
    let config = format!(
        "state_directory: {folder}/state\nfiles_directories: [{folder}]\nfiles:\n  \
         hosts: {{path: {folder}/hosts, template: hosts.j2}}\n  \
         motd: {{path: {folder}/motd, key: motd}}\n"
    );
    fs::write(site.path("site.yaml"), config).unwrap();
    let _files = site.spawn(0, "files --config site.yaml");
    site.until("site", "failed [n1] [] failed");
    site.expect(0, "put motd hello");
    site.until("site", "ok [n1] []");
    let _web = site.spawn(1, "elect web -- sleep 1d");
    wait_until("the file names the host", || {
        fs::read_to_string(site.path("hosts")).ok().filter(|it| it == "n2")
    });
}

#[test]
#[ignore = "slow"]
fn a_host_whose_units_cannot_be_stopped_is_reset_before_the_next_one_starts() {
    // In a PID namespace, reboot(2) only ends the namespace, whose first process gets SIGHUP.
    const NAMESPACE: [&str; 4] = ["--map-root-user", "--pid", "--fork", "--kill-child"];
    if !has(&["unshare"]) {
        return;
    }
    if !Command::new("unshare").args(NAMESPACE).arg("true").status().unwrap().success() {
        return leave_to_root("this user cannot make namespaces");
    }
    let site = Site::start();
    let line = site.configure(0, "units: [a]\nfence: reboot\nttl: 8s");
    let boot = || {
        let mut command = site.command(0, Path::new("unshare"));
        Process::spawn(command.args(NAMESPACE).arg(program("quorumctl")).args(line.split(' ')))
    };
    let mut first = boot();
    site.until("db", "running [n1] []");
    let _second = site.serve(1, "units: [a]");
    site.until("db", "running [n1] [n2]");
    fs::write(site.path("n1.stuck"), "").unwrap();
    site.cluster.nodes[0].signal(Signal::STOP);
    wait_until("the second host starts", || site.path("n2.a.service").exists().then_some(()));
    let status = first.0.try_wait().unwrap().expect("the first host must have been reset");
    assert_eq!(status.signal(), Some(Signal::HUP.as_raw()), "{status}");

    // A real reset would also end the units, and change the id of the boot.
    site.cluster.nodes[0].signal(Signal::CONT);
    fs::remove_file(site.path("n1.a.service")).unwrap();
    let note = site.cluster.nodes[0].home.join("fenced.json");
    let text = fs::read_to_string(&note).unwrap();
    fs::write(&note, text.replace(r#""boot":""#, r#""boot":"earlier"#)).unwrap();
    let _again = boot();
    wait_until("the list says what has happened", || {
        let hosts = site.expect(0, "services db");
        hosts.lines().find(|row| row.starts_with("n1 "))?.find("this host was fenced: a.service")
    });
}
