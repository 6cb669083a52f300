//! Tests which of several commands runs: with priorities, and during a pause.

use std::fs;
use std::process::Output;

use rustix::process::Signal;

use crate::support::harness::{Cluster, Options, Process, quorumctl, signal, wait_until};

/// Writes its name at its start and a dot at its end. It fails on SIGUSR1.
const WORK: &str = r#"trap 'printf . >>log; exit 0' TERM; trap 'printf . >>log; exit 1' USR1
    printf %s "$0" >>log; while :; do sleep 0.05; done 2>/dev/null"#;
const NAME: &str = "a b/c%";

struct Service {
    cluster: Cluster,
    /// `elect` or `lock`.
    verb: &'static str,
}

impl Service {
    fn new(verb: &'static str) -> Self {
        let rights = "campaign: [web, service/db], lock: [quorumd-once/job], write: [\"*\"]";
        let more = format!("access:\n  app: {{uid: 4711, {rights}}}\n");
        Self {
            cluster: Cluster::with(&Options { size: Some(1), more, ..Options::default() }),
            verb,
        }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        quorumctl(self.cluster.socket(0)).args(arguments).output().unwrap()
    }

    fn printed(&self, arguments: &[&str]) -> String {
        String::from_utf8(self.run(arguments).stdout).unwrap()
    }

    fn candidate(&self, letter: &str, options: &str) -> Process {
        let mut command = quorumctl(self.cluster.socket(0));
        command.args([self.verb, NAME, "--info", letter]).args(options.split_whitespace());
        command.args(["--", "sh", "-c", WORK, letter]);
        Process::spawn(command.current_dir(self.cluster.directory.path()))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.cluster.directory.path().join("log")).unwrap_or_default()
    }

    /// Waits until the queue has this order, and the commands have written exactly this.
    #[track_caller]
    fn until(&self, queue: &str, log: &str) {
        wait_until(queue, || {
            let written = self.log();
            assert!(log.starts_with(&written), "{written} instead of {log}");
            let list = self.printed(&[self.verb, NAME, "--list"]);
            let order: String = list.matches(char::is_uppercase).collect();
            (order == queue && written == log).then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn the_best_candidate_is_next_and_takes_over_only_if_it_preempts() {
    for service in ["elect", "lock"].map(Service::new) {
        let first = service.candidate("A", "--priority 1");
        service.until("A", "A");
        let _plain = service.candidate("B", "--restart");
        service.until("AB", "A");
        let _better = service.candidate("C", "--priority 5");
        service.until("ACB", "A");
        signal(first.0.id(), Signal::TERM);
        service.until("CB", "A.C");
        let best = service.candidate("D", "--priority 9 --preempt --restart");
        service.until("DCB", "A.C.D");
        signal(best.0.id(), Signal::USR1);
        service.until("CDB", "A.C.D.C");
        let list = service.printed(&[service.verb, NAME, "--list"]);
        assert!(list.contains("[priority 9] D"), "what has failed preempts no more: {list}");
    }
}

#[test]
#[ignore = "slow"]
fn an_arrival_wakes_few_candidates_and_a_better_one_still_overtakes_all() {
    for service in ["elect", "lock"].map(Service::new) {
        let mut queue = String::new();
        let mut candidates = Vec::new();
        for letter in "ABCDEFGHIJKLMNOP".split_inclusive(char::is_uppercase) {
            candidates.push(service.candidate(letter, "--priority 1"));
            queue += letter;
            service.until(&queue, "A");
        }
        // If each candidate were told of all later ones, these would be 120.
        let deliveries = service.cluster.nodes[0].metric("quorumd_watch_delay_seconds_count");
        assert!(deliveries <= 100, "{deliveries} deliveries");

        candidates.push(service.candidate("Z", "--priority 9 --preempt"));
        wait_until("the better candidate runs", || (service.log() == "A.Z").then_some(()));
    }
}

#[test]
fn a_better_candidate_overtakes_standbys_that_have_entered_again_after_a_restart() {
    let mut service = Service::new("elect");
    let _first = service.candidate("A", "");
    service.until("A", "A");
    let late = service.candidate("B", "");
    service.until("AB", "A");
    let _early = service.candidate("C", "");
    service.until("ABC", "A");

    signal(late.0.id(), Signal::STOP);
    service.cluster.nodes[0].stop();
    service.cluster.run(0);
    service.cluster.nodes[0].until_ready();
    service.until("AC", "A");
    signal(late.0.id(), Signal::CONT);
    service.until("ACB", "A");

    let _best = service.candidate("Z", "--priority 9 --preempt");
    wait_until("the better candidate runs", || (service.log() == "A.Z").then_some(()));
}

#[test]
fn a_paused_service_runs_nowhere_until_it_is_resumed() {
    let mut service = Service::new("elect");
    let _first = service.candidate("A", "");
    service.until("A", "A");
    let second = service.candidate("B", "");
    service.until("AB", "A");
    assert!(service.run(&["pause", NAME, "--reason", "new disk"]).status.success());
    assert_eq!(service.log(), "A.");
    service.cluster.nodes[0].stop();
    service.cluster.run(0);
    service.cluster.nodes[0].until_ready();
    for view in ["status", "top"] {
        let page = service.printed(&[view]);
        assert!(
            page.contains("\"a b/c%\" is paused since 2") && page.contains("new disk"),
            "{page}"
        );
    }
    assert_eq!(service.candidate("C", "--wait 0s").until_ended().code(), Some(4));
    drop(second);
    service.until("", "A.");
    assert!(service.run(&["resume", NAME]).status.success());
    service.until("A", "A.A");
    assert_eq!(service.run(&["resume", NAME]).status.code(), Some(3));
}

#[test]
fn a_pause_names_the_job_that_it_does_not_stop() {
    let service = Service::new("lock");
    let job = service.candidate("A", "");
    service.until("A", "A");
    let paused = service.run(&["pause", NAME, "--allow-unknown", "--wait", "100ms"]);
    assert_eq!(paused.status.code(), Some(4));
    assert!(String::from_utf8_lossy(&paused.stderr).contains(&format!("pid {}", job.0.id())));
}

#[test]
fn candidates_see_their_pause_and_only_administrators_make_one() {
    let service = Service::new("elect");
    for (uid, right, key, status) in [
        ("4711", "read", "_paused/web", 0),
        ("4711", "read", "_paused/db", 0),
        ("4711", "read", "_paused/job", 0),
        ("4711", "read", "_paused/other", 4),
        ("4711", "write", "_paused/web", 4),
        ("0", "write", "_paused/web", 0),
    ] {
        let checked = service.run(&["access", "check", "--uid", uid, right, key]);
        assert_eq!(checked.status.code(), Some(status), "{checked:?}");
    }
}
