//! Tests that no view is green during a fault, and that no hand-over leaves a service down.

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorumd::support::os::replace_file;
use rustix::process::Signal;

use super::Site;
use crate::support::harness::{Process, program, signal, wait_until, wait_within};
use crate::support::http::{ask, post, put};

impl Site {
    fn printed(&self, host: usize, line: &str) -> String {
        let output = self.run(host, line);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn has_series(&self, host: usize, code: &str) -> bool {
        let series = format!("quorumd_problems{{code={code:?}");
        self.cluster.nodes[host].get("/metrics").text().contains(&series)
    }
}

#[test]
#[ignore = "slow"]
fn a_hung_voter_and_a_failed_reload_show_in_all_views() {
    let site = Site::start();
    let [hung, _] = site.cluster.others(site.cluster.leader());
    let healthy = site.cluster.others(hung);
    site.cluster.nodes[hung].signal(Signal::STOP);
    for host in healthy {
        fs::write(&site.cluster.nodes[host].config, "unknown: setting").unwrap();
        assert!(!site.run(host, "reload").status.success());
    }

    for code in ["peer_unreachable", "reload_failed"] {
        for host in healthy {
            wait_until(&format!("host {host} shows {code}"), || {
                let is_logged = site.cluster.nodes[host].log().contains(code);
                (is_logged
                    && site.has_series(host, code)
                    && site.printed(host, "status").contains(code))
                .then_some(())
            });
        }
    }
}

#[test]
fn doctor_advises_a_restart_only_for_valid_files_and_systemctl_only_where_it_exists() {
    let site = Site::start();
    let config = &site.cluster.nodes[2].config;
    let valid = fs::read_to_string(config).unwrap() + "history: {revisions: 9}\n";
    let advice_for = |text: &str| {
        replace_file(config, 0o644, text).unwrap();
        assert!(!site.run(2, "reload").status.success());
        site.expect(4, "doctor")
    };

    let said = advice_for(&valid);
    assert!(said.contains("run (on n3): systemctl restart quorumd"), "{said}");
    assert!(said.contains("`history`") && !said.contains("quorumd check"), "{said}");
    for view in ["doctor", "status"] {
        let mut command = site.command(2, &program("quorumctl"));
        command.env("PATH", site.path("nothing")).args([view, "--output=json"]);
        let printed = |it: &mut Command| String::from_utf8(it.output().unwrap().stdout).unwrap();
        let said = printed(command.env_remove("KUBERNETES_SERVICE_HOST"));
        assert!(said.contains("docker restart") && !said.contains("systemctl"), "{said}");
        let said = printed(command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1"));
        assert!(said.contains("kubectl delete pod") && !said.contains("docker"), "{said}");
    }

    let said = advice_for(&format!("{valid}nonsense: 1\n"));
    assert!(said.contains("quorumd check") && !said.contains("restart quorumd"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_hung_host_is_one_finding_however_many_services_lose_their_standby() {
    let site = Site::start();
    let mut candidates = Vec::new();
    for name in ["a", "b"] {
        let line = format!("elect {name} --ttl 6s --restart -- sleep 1d");
        candidates.push(site.spawn(2, &line));
        site.until(name, "running [n3] []");
        candidates.push(site.spawn(0, &line));
        site.until(name, "running [n3] [n1]");
    }
    site.expect(0, "members transfer-leader n3");
    site.cluster.nodes[0].signal(Signal::STOP);
    for name in ["a", "b"] {
        site.until(name, "running [n3] [] no_standby");
    }

    let findings = site.expect(4, "doctor");
    assert_eq!(findings.matches("why:").count(), 1, "{findings}");
    assert!(findings.contains("no standby for election/a, election/b"), "{findings}");
    let leader = site.cluster.agreed_leader(&[1, 2]);
    wait_until("the leader lists the services under the host", || {
        site.printed(leader, "status").find("\n    service_no_standby: election/b")
    });
}

#[test]
#[ignore = "slow"]
fn a_job_that_cannot_be_stopped_names_the_obstacle() {
    let site = Site::start();
    let mut command = site.command(0, &program("quorumctl"));
    command.stderr(fs::File::create(site.path("said")).unwrap());
    let job =
        Process::spawn(command.args("once j --every 1d --unit a.service --notes .".split(' ')));
    wait_until("the unit runs", || site.log().find("n1 +a"));

    replace_file(&site.path("systemctl"), 0o755, "#!/bin/sh\nexit 1").unwrap();
    signal(job.0.id(), Signal::TERM);
    wait_within(Duration::from_secs(90), "the obstacle is named", || {
        fs::read_to_string(site.path("said")).unwrap().find("cannot stop: systemd")
    });
}

#[test]
fn a_follower_that_withdraws_its_report_leaves_no_lease() {
    let site = Site::start();
    let has_marker = || site.expect(0, "lease list").contains("lists a standby");
    let (socket, report) = (site.cluster.socket(2), "/v1/reports/service/db");
    put(socket, report, r#"{"state": "following", "since_ms": 1}"#).expect(200);
    assert!(has_marker());

    ask(socket, &format!("DELETE {report}"), &[], b"").expect(200);
    assert!(!has_marker());
}

#[test]
#[ignore = "slow"]
fn a_minority_does_not_claim_to_know_what_runs_or_who_is_down() {
    let mut site = Site::start();
    let _holder = site.spawn(2, "elect web --ttl 6s --restart -- sleep 1d");
    site.until("web", "running [n3] []");
    site.cluster.nodes[0].kill();
    site.cluster.nodes[1].kill();

    let is_unknown = || site.expect(0, "services web").contains("election/web: unknown");
    wait_until("the state is unknown", || is_unknown().then_some(()));
    assert!(site.expect(0, "status --output json").contains(r#""addresses":null"#));
    let findings = site.expect(4, "doctor");
    assert!(findings.starts_with("n3 is partitioned, or most voters are down"), "{findings}");
    assert!(!findings.contains("systemctl") && !findings.contains("no leader"), "{findings}");

    wait_until("the lease has run out", || site.has_series(2, "service_stopped").then_some(()));
    for view in ["doctor", "status", "services", "top"] {
        let said = site.printed(2, view);
        assert!(said.contains("it had to stop on n3"), "{said}");
    }
    assert_eq!(site.printed(2, "doctor").matches("it had to stop").count(), 1);
}

#[test]
#[ignore = "slow"]
fn a_service_without_candidates_is_mentioned_until_it_returns_or_is_retired() {
    let site = Site::start();
    for name in ["retired", "returns", "gone"] {
        let mut holder = site.spawn(0, &format!("elect {name} -- sleep 1d"));
        site.until(name, "running [n1] []");
        signal(holder.0.id(), Signal::TERM);
        holder.until_ended();
    }
    let _returned = site.spawn(1, "elect returns -- sleep 1d");
    wait_until("it is retired", || {
        site.run(2, "services remove retired").status.success().then_some(())
    });

    wait_within(Duration::from_secs(90), "the time for a deployment has passed", || {
        site.has_series(2, "service_departed").then_some(())
    });
    let notes = site.expect(0, "doctor");
    assert!(notes.contains("election/gone has had no candidate"), "{notes}");
    assert_eq!(notes.matches("no candidate").count(), 1, "{notes}");

    site.expect(0, "services remove election/gone");
    assert!(!site.has_series(2, "service_departed"));
    site.expect(3, "services remove gone");
}

#[test]
#[ignore = "slow"]
fn a_drain_is_withdrawn_if_the_service_fails_on_every_standby() {
    let site = Site::start();
    let _first = site.serve(0, "units: [a]\nCHECK");
    site.until("db", "running [n1] []");
    site.sicken("n2");
    site.sicken("n3");
    let _second = site.serve(1, "units: [a, b]\nCHECK");
    site.until("db", "running [n1] [n2]");
    let _third = site.serve(2, "units: [a]\nCHECK");
    site.until("db", "running [n1] [n2,n3]");

    let said = site.expect(4, "drain n1");
    for text in ["on n2 differs", "is withdrawn", "status 12", "status 13", "runs on n1 again"] {
        assert!(said.contains(text), "{said}");
    }
    assert!(site.path("n1.a.service").exists());
    site.expect(3, "undrain n1");
}

#[test]
fn a_move_fails_if_the_work_ends_as_soon_as_it_runs() {
    let site = Site::start();
    let _holder = site.spawn(0, "elect web --restart -- sleep 1d");
    site.until("web", "running [n1] []");
    let _broken = site.spawn(1, "elect web --restart -- timeout 0.5 sleep 1d");
    site.until("web", "running [n1] [n2]");

    let said = site.expect(4, "move web");
    assert!(
        said.contains("it has failed on n2") && said.contains("interrupted it on n1"),
        "{said}"
    );
}

#[test]
fn a_reboot_waits_for_a_voter_that_is_about_to_reset_itself() {
    let site = Site::start();
    let grant = post(site.cluster.socket(0), "/v1/leases", r#"{"ttl": "1h", "bind": "none"}"#);
    let lease = grant.expect(201).json()["lease"].as_str().unwrap().to_owned();
    let record = format!(r#"{{"service":"service/db","host":"n1","lease":"{lease}"}}"#);
    site.expect(0, &format!("put quorumd-reset {record}"));

    assert!(site.expect(4, "reboot begin --wait 0s").contains("because of n1"));
    site.expect(0, &format!("lease revoke {lease}"));
    site.expect(0, "reboot begin --wait 1m");
}

#[test]
#[ignore = "slow"]
fn a_dead_host_that_follows_a_key_is_no_standby() {
    let site = Site::start();
    site.expect(0, "put primary n1");
    let hosts =
        [0, 1, 2].map(|host| site.serve(host, "units: [a]\nfollows: {key: primary}\nttl: 10s"));
    site.until("db", "running [n1] [n2,n3]");

    signal(hosts[2].0.id(), Signal::KILL);
    wait_within(Duration::from_secs(90), "its marker has expired", || {
        (site.entry("db")["standbys"] == serde_json::json!(["n2"])).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_drain_waits_for_a_service_that_has_just_lost_its_lease_on_the_host() {
    let site = Site::start();
    site.expect(0, "put primary n1");
    let hosts = [0, 1].map(|host| site.serve(host, "units: [a]\nfollows: {key: primary}\nttl: 3s"));
    site.until("db", "running [n1] [n2]");
    signal(hosts[0].0.id(), Signal::STOP);
    site.until("db", "down [] [n2] down");

    let said = site.expect(4, "drain n1 --wait 1s");
    assert!(said.contains("n1 stays drained, but"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_drain_is_withdrawn_if_what_a_service_follows_stays() {
    let site = Site::start();
    site.expect(0, "put primary n1");
    let _hosts = [0, 1].map(|host| site.serve(host, "units: [a]\nfollows: {key: primary}"));
    site.until("db", "running [n1] [n2]");

    let said = site.expect(4, "drain n1");
    assert!(said.contains("the key primary") && said.contains("runs on n1 again"), "{said}");
    assert!(said.contains("waiting: service/db cannot move"), "{said}");
}

#[test]
fn the_output_of_a_check_is_only_in_the_log_of_its_supervisor() {
    let site = Site::start();
    site.sicken("n1");
    let log = site.path("supervisor.log");
    let mut command = site.command(0, &program("quorumctl"));
    command.args(site.configure(0, "units: [a]\nCHECK").split(' '));
    let _supervisor = Process::spawn(command.stderr(fs::File::create(&log).unwrap()));

    let listed = wait_until("the failure is listed", || {
        Some(site.entry("db").to_string()).filter(|it| it.contains("status 11"))
    });
    assert!(!listed.contains("sick"), "{listed}");
    wait_until("the output is logged", || {
        fs::read_to_string(&log).unwrap().contains("status 11: n1 is sick").then_some(())
    });
}
