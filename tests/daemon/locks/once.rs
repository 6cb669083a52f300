//! Tests `quorumctl once` with real jobs on three hosts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use jiff::{Timestamp, ToSpan as _, Unit};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::ctl::cli::{expect_failure, expect_success, run};
use crate::support::clock;
use crate::support::harness::{Cluster, Options, Process, has, program, quorumctl, signal};
use crate::support::started::{Started, until};

/// Schedules with a single due time, so that none passes during a test.
const FIRST: &str = "--calendar=2020-01-01";
const SECOND: &str = "--calendar=2020-01-02";
const THIRD: &str = "--calendar=2020-01-03";
const UNTIL_GO: &str = "until [ -e go ]; do sleep 0.05; done";

/// Starts a job with a schedule that has not been due yet. It is then no longer new, and runs for
/// any due time, however old.
pub fn introduce(socket: &Path, name: &str) {
    expect_success(
        socket,
        &["once", name, "--calendar=2199-01-01", "--time-zone=UTC", "--", "false"],
    );
}

struct Job<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    directory: tempfile::TempDir,
}

impl<'a> Job<'a> {
    fn new(cluster: &'a Cluster, name: &'a str) -> Self {
        Self { cluster, name, directory: tempfile::tempdir().unwrap() }
    }

    fn known(cluster: &'a Cluster, name: &'a str) -> Self {
        introduce(cluster.socket(0), name);
        Self::new(cluster, name)
    }

    fn line(&self, node: usize, options: &[&str], script: &str) -> Command {
        let mut command = quorumctl(self.cluster.socket(node));
        command.args(["once", self.name]).args(options).args(["--", "sh", "-c"]);
        command.arg(format!("echo $QUORUMD_DUE >>log; {script}"));
        command.current_dir(&self.directory).env("TZ", "UTC");
        command
    }

    fn start(&self, node: usize, options: &[&str], script: &str) -> Process {
        Process::spawn(&mut self.line(node, options, script))
    }

    /// Starts the line on all hosts at once, and returns the sorted exit statuses.
    fn on_all(&self, options: &[&str], script: &str) -> [i32; 3] {
        let mut statuses = [0, 1, 2].map(|node| self.start(node, options, script)).map(status);
        statuses.sort_unstable();
        statuses
    }

    /// Returns the due times for which the job has really begun.
    fn log(&self) -> Vec<String> {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }

    fn history(&self) -> Vec<String> {
        let page = expect_success(self.cluster.socket(2), &["once", self.name, "--history"]);
        page.lines().skip(1).map(|line| line.rsplit("  ").next().unwrap().to_owned()).collect()
    }

    /// Saves a backup of the cluster, and returns its path.
    fn save(&self, name: &str) -> String {
        let path = self.directory.path().join(name).display().to_string();
        expect_success(self.cluster.socket(0), &["backup", "save", &path]);
        path
    }

    fn until_waiting(&self, count: usize) {
        let lock = format!("quorumd-once/{}", self.name);
        until("the other starts wait", || {
            let page = expect_success(self.cluster.socket(2), &["lock", &lock, "--list"]);
            page.matches("waiting:").count() == count
        });
    }
}

fn restore(cluster: &Cluster, backup: &str) {
    expect_success(cluster.socket(0), &["backup", "restore", "--yes", backup]);
}

fn status(mut process: Process) -> i32 {
    process.until_ended().code().unwrap()
}

#[test]
fn a_job_runs_once_for_each_due_time() {
    let cluster = Cluster::start();
    let job = Job::known(&cluster, "../a \"job\"\n100%@🌙");
    assert_eq!(job.on_all(&[FIRST], "true"), [0; 3]);
    let silent = (Some(0), String::new(), String::new());
    assert_eq!(run(&mut job.line(0, &[FIRST], "false")), silent, "cron would send a mail");
    assert_eq!(job.on_all(&[SECOND], "exit 9"), [0, 0, 9]);
    assert_eq!(job.history(), ["failed with status 9", "ok"]);
    assert_eq!(job.on_all(&[THIRD, "--retries=1"], "exit 9"), [0, 9, 9]);
    assert_eq!(job.on_all(&["--calendar=2020-01-*"], "true"), [0; 3], "after an outage");
    assert_eq!(job.on_all(&["--calendar=2199-01-01"], "true"), [0; 3]);
    expect_success(cluster.socket(0), &["once", job.name, "--calendar=2021-01-01", "--skip"]);
    assert_eq!(job.on_all(&["--calendar=2021-01-01"], "true"), [0; 3]);
    assert_eq!(job.log(), [1, 2, 3, 3, 31].map(|day| format!("2020-01-{day:02}T00:00:00Z")));

    let job = Job::new(&cluster, "zones");
    assert_eq!(run(job.line(0, &["--calendar=2199-01-01"], "").env("TZ", "Asia/Tokyo")), silent);
    for (node, zone) in ["UTC", "Asia/Tokyo", "America/Lima"].into_iter().enumerate() {
        assert_eq!(run(job.line(node, &[FIRST], "true").env("TZ", zone)), silent);
    }
    assert_eq!(job.log(), ["2019-12-31T15:00:00Z"]);

    let socket = cluster.socket(0);
    expect_success(socket, &["put", "quorumd-once/x", "mine"]);
    assert!(expect_failure(socket, &["once", "x", FIRST, "--", "true"], 1).contains("foreign"));
    expect_failure(socket, &["once", "y", "--every=1d", "--", "/nowhere"], 127);
    for wrong in
        ["--every=0s", "--every=1month", "--calendar=*-02-30", "--at-most-once", "--history"]
    {
        expect_failure(socket, &["once", "z", wrong, "--", "true"], 2);
    }
}

fn single_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[test]
fn a_new_job_skips_only_an_old_due_time_from_before_its_first_start() {
    let cluster = single_node();
    let job = Job::new(&cluster, "moved from cron");
    let next = Timestamp::now().round(Unit::Hour).unwrap() + 48.hours();
    let schedule = [FIRST, &format!("--calendar={}", next.strftime("%F %T"))];
    let (code, _, said) = run(&mut job.line(0, &schedule, "true"));
    assert_eq!((code, job.log().len()), (Some(0), 0), "{said}");
    assert!(said.contains("skipped 2020-01-01T") && said.contains(&next.to_string()), "{said}");

    // The years that have passed since the skipped time must not delay the alert.
    let listed = expect_success(cluster.socket(0), &["list", "_", "--output=json"]);
    let overdue_at = (next + 15.minutes()).as_millisecond();
    assert!(listed.contains(&overdue_at.to_string()), "{overdue_at}: {listed}");

    assert_eq!(run(&mut job.line(0, &schedule, "true")), (Some(0), String::new(), String::new()));
    assert_eq!(status(job.start(0, &[SECOND, THIRD], "true")), 0);
    assert_eq!(job.log(), ["2020-01-03T00:00:00Z"]);

    let ago = |minutes: i64| {
        format!("--calendar={}", (Timestamp::now() - minutes.minutes()).strftime("%F %T"))
    };
    for (schedule, runs) in [(ago(16), 0), (ago(5), 1), ("--every=365d".to_owned(), 1)] {
        let job = Job::new(&cluster, &schedule[2..]);
        assert_eq!((status(job.start(0, &[&schedule], "true")), job.log().len()), (0, runs));
    }
}

#[test]
fn a_job_that_is_deployed_during_a_pause_runs_for_a_due_time_in_that_pause() {
    let cluster = single_node();
    let job = Job::new(&cluster, "report");
    expect_success(cluster.socket(0), &["pause", "job/report", "--allow-unknown"]);
    for schedule in [FIRST, SECOND] {
        assert_eq!((status(job.start(0, &[schedule], "true")), job.log().len()), (0, 0));
    }
    expect_success(cluster.socket(0), &["resume", "report"]);
    assert_eq!(status(job.start(0, &[SECOND], "true")), 0);
    assert_eq!(job.log(), ["2020-01-02T00:00:00Z"]);
}

#[test]
fn a_time_zone_without_a_name_is_refused_if_the_schedule_needs_it() {
    let cluster = single_node();
    let copy = cluster.directory.path().join("localtime");
    fs::copy("/usr/share/zoneinfo/Asia/Tokyo", &copy).unwrap();
    let copy = copy.to_str().unwrap();

    for (name, zone, options, wanted) in [
        ("a", copy, &["--calendar=02:30"][..], None),
        ("b", "JST-9", &["--every=1d"], None),
        ("c", "Asia/Tokio", &["--calendar=02:30"], None),
        ("d", copy, &["--calendar=02:30", "--time-zone=Asia/Tokyo"], Some(json!("Asia/Tokyo"))),
        ("d", copy, &["--calendar=02:30"], Some(json!("Asia/Tokyo"))),
        ("e", "UTC0", &["--every=1d"], Some(json!("UTC"))),
        ("f", copy, &["--every=1h"], Some(json!(null))),
        ("g", copy, &["--calendar=02:30 Asia/Tokyo"], Some(json!(null))),
    ] {
        let job = Job::new(&cluster, name);
        let (code, _, said) = run(job.line(0, options, "true").env("TZ", zone));
        let Some(wanted) = wanted else {
            assert!(code == Some(2) && said.contains("--time-zone"), "{name}: {said}");
            continue;
        };
        assert_eq!(code, Some(0), "{name}: {said}");
        let history = expect_success(cluster.socket(0), &["once", name, "--history", "-ojson"]);
        assert_eq!(serde_json::from_str::<Value>(&history).unwrap()["time_zone"], wanted, "{name}");
    }
}

#[test]
#[ignore = "slow"]
fn a_job_waits_for_its_daemon_and_names_it() {
    let cluster = single_node();
    let job = Job::new(&cluster, "sync");
    let log = job.directory.path().join("said");
    let mut line = job.line(0, &["--every=1s"], "setsid sleep 600 & echo $! >pid");
    let mut started =
        Started::of(line.stderr(fs::File::create(&log).unwrap()).spawn().unwrap(), &log);

    until("the job names a process", || started.said().contains("waits for process"));
    let pid = fs::read_to_string(job.directory.path().join("pid")).unwrap();
    let process = format!("process {} (", pid.trim());
    assert!(started.said().contains(&process), "{}", started.said());
    until("doctor names the process", || {
        run(quorumctl(cluster.socket(0)).arg("doctor")).1.contains(&process)
    });

    signal(pid.trim().parse().unwrap(), Signal::TERM);
    assert!(started.until_ended().success());
}

#[test]
#[ignore = "slow"]
fn an_interrupted_run_is_repeated_only_if_that_was_chosen() {
    let cluster = Cluster::start();
    for (name, choice, sent, history) in [
        ("a", "--at-least-once", Signal::KILL, &["ok", "interrupted"][..]),
        ("b", "--at-least-once", Signal::TERM, &["ok", "interrupted"]),
        ("c", "--at-most-once", Signal::KILL, &["interrupted"]),
    ] {
        let job = Job::known(&cluster, name);
        let first = job.start(0, &[FIRST, choice], &format!("trap 'exit 0' TERM; {UNTIL_GO}"));
        until("the job runs", || job.log().len() == 1);
        let second = job.start(1, &[FIRST, choice], "true");
        job.until_waiting(1);
        assert_eq!(job.history(), ["running"]);
        signal(first.0.id(), sent);
        assert_eq!(status(second), 0);
        until("the history shows the end", || job.history() == history);
        assert_eq!(job.on_all(&[FIRST, choice], "true"), [0; 3]);
        assert_eq!(job.log().len(), history.len());
    }
}

#[test]
fn a_command_that_never_started_has_not_run() {
    let cluster = Cluster::start();
    for choice in ["--at-least-once", "--at-most-once"] {
        let job = Job::known(&cluster, &choice[2..]);
        let path = |name| job.directory.path().join(name);
        fs::write(path("plain"), "").unwrap();
        fs::write(path("script"), "#!/no/interpreter\n").unwrap();
        fs::set_permissions(path("script"), fs::Permissions::from_mode(0o755)).unwrap();

        for (program, wanted) in [("./missing", 127), ("./plain", 126), ("./script", 127)] {
            let mut line = quorumctl(cluster.socket(0));
            line.args(["once", job.name, FIRST, choice, "--", program]).current_dir(path(""));
            let (code, _, said) = run(&mut line);
            assert!(code == Some(wanted) && said.contains("cannot run"), "{code:?} {said}");
        }
        assert_eq!(job.history(), [""; 0]);
        let listed = expect_success(&cluster.nodes[0].admin_socket(), &["services", job.name]);
        assert!(listed.contains("could not be started"), "{listed}");

        // A command that has started counts as having run, whatever its status.
        let script = r#"test -z "$QUORUMD_EXEC_FAILURE" && exec ./missing"#;
        assert_eq!(job.on_all(&[FIRST, choice], script), [0, 0, 127]);
        assert_eq!(job.history(), ["failed with status 127"]);
        assert_eq!(job.log().len(), 1);
    }
}

#[test]
fn a_host_that_saw_the_run_recorded_runs_the_job_if_the_command_does_not_start() {
    let cluster = Cluster::start();
    let job = Job::known(&cluster, "invoices");
    let holder = job.start(0, &[FIRST], UNTIL_GO);
    until("the job runs", || job.log().len() == 1);

    // The record of a run whose host has yet to start the command looks the same.
    let second = job.start(1, &[FIRST, "--at-most-once"], "true");
    job.until_waiting(1);
    fs::write(job.directory.path().join("go"), "").unwrap();
    assert_eq!(([holder, second].map(status), job.log().len()), ([0; 2], 1));

    let mut missing = quorumctl(cluster.socket(0));
    missing.args(["once", job.name, SECOND, "--at-most-once", "--", "/no/such/command"]);
    let first = Process::spawn(&mut missing);
    assert_eq!(status(job.start(1, &[SECOND, "--at-most-once"], "true")), 0);
    assert!([0, 127].contains(&status(first)));
    assert_eq!(job.log().len(), 2);
}

#[test]
fn starts_during_a_long_run_neither_overlap_nor_pile_up() {
    let cluster = Cluster::start();
    let job = Job::known(&cluster, "long");
    let long = job.start(0, &[FIRST], UNTIL_GO);
    until("the job runs", || job.log().len() == 1);
    let waiting = [1, 1, 2].map(|node| job.start(node, &[SECOND], "test -e go"));
    job.until_waiting(3);
    assert_eq!(status(job.start(1, &[SECOND], "false")), 0);
    fs::write(job.directory.path().join("go"), "").unwrap();
    assert_eq!((status(long), waiting.map(status)), (0, [0; 3]));
    assert_eq!(job.log().len(), 2);
}

#[test]
#[ignore = "slow"]
fn a_restored_backup_repeats_and_skips_no_run() {
    let cluster = Cluster::start();
    let jobs = ["--at-most-once", "--at-least-once"].map(|it| (Job::new(&cluster, &it[2..]), it));
    let run_all = |schedule: &str| {
        for (job, guarantee) in &jobs {
            assert_eq!(job.on_all(&[schedule, guarantee], "true"), [0; 3], "{guarantee}");
        }
    };
    let without_job = jobs[0].0.save("without_job");
    jobs.iter().for_each(|(job, _)| introduce(cluster.socket(0), job.name));
    run_all(FIRST);
    let after_first = jobs[0].0.save("after_first");
    run_all(SECOND);
    for backup in [without_job, after_first] {
        restore(&cluster, &backup);
        run_all(SECOND);
        assert!(jobs.iter().all(|(job, _)| job.log().len() == 2), "a job ran again");
    }
    // This due time is within minutes of the last run, and the record shows that it has not run.
    run_all(&format!("--calendar={}", Timestamp::now().strftime("%F %T")));
    for (job, _) in &jobs {
        assert_eq!(job.history(), ["ok"; 3]);
    }
}

#[test]
fn a_new_cluster_takes_the_latest_runs_from_backups() {
    let (old, new) = (single_node(), single_node());
    let (before, after) = (Job::known(&old, "invoices"), Job::new(&new, "invoices"));
    let [first, second] = [FIRST, SECOND].map(|schedule| {
        assert_eq!(status(before.start(0, &[schedule], "true")), 0);
        before.save(&schedule[2..])
    });
    for (backup, schedule) in [(&first, FIRST), (&second, SECOND), (&first, SECOND)] {
        restore(&new, backup);
        assert_eq!(status(after.start(0, &[schedule], "true")), 0);
        assert_eq!(after.log(), [""; 0], "after {backup}");
    }
    assert_eq!(status(after.start(0, &[THIRD], "true")), 0);
    assert_eq!(after.log().len(), 1);
}

#[test]
fn a_host_whose_clock_is_a_year_ahead_runs_nothing() {
    if !has(&["faketime"]) {
        return;
    }
    let cluster = Cluster::start();
    let socket = cluster.socket(0);
    let line = ["once", "job", "--every=1d", "--", "echo", "ran"];
    let mut ahead = Command::new(program("quorumctl"));
    clock::shift(ahead.args(line), "+1y");
    let (status, out, error) = run(ahead.env("QUORUMD_SOCKET", socket));
    assert!(status == Some(1) && out.is_empty() && error.contains("clock"), "{out}{error}");
    assert_eq!(expect_success(socket, &line), "ran\n");
}

#[test]
#[ignore = "slow"]
fn a_paused_job_finishes_its_run_and_does_not_start_again() {
    let cluster = Cluster::start();
    let (job, socket) = (Job::known(&cluster, "report"), cluster.socket(0));
    let running = job.start(0, &[FIRST], UNTIL_GO);
    until("the job runs", || job.log().len() == 1);
    let waiting = job.start(1, &[SECOND], "true");
    job.until_waiting(1);
    let (code, _, said) = run(quorumctl(socket).args(["pause", "report", "--wait", "100ms"]));
    assert_eq!(code, Some(4), "{said}");
    fs::write(job.directory.path().join("go"), "").unwrap();
    assert_eq!([running, waiting].map(status), [0; 2]);
    assert_eq!((job.on_all(&[SECOND], "true"), job.log().len()), ([0; 3], 1));

    expect_success(socket, &["pause", "quorumd-once/report"]);
    assert!(expect_success(socket, &["resume", "report"]).contains("quorumd-once/report"));
    assert_eq!((job.on_all(&[SECOND], "true"), job.log().len()), ([0; 3], 1));
    expect_success(socket, &["resume", "quorumd-once/report"]);
    assert_eq!((job.on_all(&[SECOND], "true"), job.log().len()), ([0; 3], 2));
}
