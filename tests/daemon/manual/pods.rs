//! Runs the backup job of `examples/pods` against a real daemon, without Kubernetes.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::UNIX_EPOCH;

use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_yaml::{Deserializer, Value};

use crate::support::harness::{Cluster, Options, expect_ctl, program, repository};

/// The number of backups that the manifest keeps.
const KEEP: usize = 72;
/// How late a job with an interval of at least that length may be.
const SLACK: SignedDuration = SignedDuration::from_mins(15);

struct Job {
    cluster: Cluster,
    volume: PathBuf,
    command: Command,
}

impl Job {
    /// Prepares the job of a CronJob with this schedule. Its volume has too many backups.
    fn with_schedule(schedule: &str) -> Self {
        let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
        let volume = cluster.directory.path().join("backups");
        fs::create_dir(&volume).unwrap();
        for year in 1901..1980 {
            File::create(volume.join(format!("quorumd-{year}.backup"))).unwrap();
        }
        // The job deletes files only for a backup that it has verified.
        let save = format!("backup save {}/quorumd-1980.backup", volume.display());
        expect_ctl(cluster.socket(0), 0, &save);
        symlink("quorumd-1980.backup", volume.join("latest")).unwrap();

        let mut command = job_command(&volume, cluster.socket(0));
        command.envs(variables_of_manifest(schedule));
        Self { cluster, volume, command }
    }

    fn run(&mut self) -> Output {
        self.command.output().unwrap()
    }

    /// Runs the job, checks that it has saved a backup and pruned, and returns its errors.
    #[track_caller]
    fn save(&mut self) -> String {
        let output = self.run();
        assert!(output.status.success(), "{output:?}");
        let inspect = format!("backup inspect {}/latest", self.volume.display());
        expect_ctl(self.cluster.socket(0), 0, &inspect);
        assert_eq!(self.backups().len(), KEEP);
        String::from_utf8(output.stderr).unwrap()
    }

    fn backups(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.volume).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut backups: Vec<_> = names.filter(|name| name.ends_with(".backup")).collect();
        backups.sort();
        backups
    }

    fn overdue_at(&self) -> Timestamp {
        let get = format!("get _services/{}/job/quorumd-backup", self.cluster.nodes[0].name);
        let report = expect_ctl(self.cluster.socket(0), 0, &get);
        let report: serde_json::Value = serde_json::from_str(&report).unwrap();
        Timestamp::from_millisecond(report["overdue_at_ms"].as_i64().unwrap()).unwrap()
    }

    #[track_caller]
    fn assert_next_backup_is_due_after(&mut self, interval: SignedDuration) {
        // The report is rounded down to milliseconds.
        let before = Timestamp::now() - SignedDuration::from_millis(1);
        self.save();
        let counted_from = self.overdue_at() - interval - SLACK;
        assert!((before..=Timestamp::now()).contains(&counted_from), "{counted_from}, {before}");
    }
}

/// Returns the job's script, without the variables of its manifest.
pub fn job_command(volume: &Path, socket: &Path) -> Command {
    let path = format!(
        "{}:{}:{}",
        repository("tests/pods/mock").display(),
        program("quorumctl").parent().unwrap().display(),
        std::env::var("PATH").unwrap(),
    );
    let mut command = Command::new("sh");
    command.arg(repository("examples/pods/backup.sh")).current_dir(volume);
    command.env("PATH", path).env("QUORUMD_SOCKET", socket);
    command
}

/// Returns the variables that the job gets after an operator has edited its schedule.
fn variables_of_manifest(schedule: &str) -> Vec<(String, String)> {
    let manifest = fs::read_to_string(repository("examples/pods/backup.yaml")).unwrap();
    assert!(manifest.contains("0 * * * *"));
    let manifest = manifest.replace("0 * * * *", schedule);
    let cron_job = Value::deserialize(Deserializer::from_str(&manifest).last().unwrap()).unwrap();
    let container = &cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0];

    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let variables = container["env"].as_sequence().unwrap();
    variables.iter().map(|variable| (text(&variable["name"]), text(&variable["value"]))).collect()
}

#[test]
fn the_next_backup_is_due_after_the_interval_with_any_schedule() {
    for schedule in ["0 * ? * *", "@every 1h"] {
        Job::with_schedule(schedule).assert_next_backup_is_due_after(SignedDuration::from_hours(1));
    }

    // The second run has the same due time, and must be reported too.
    let mut daily = Job::with_schedule("30 2 * * ?");
    daily.command.env("INTERVAL", "25h");
    daily.assert_next_backup_is_due_after(SignedDuration::from_hours(25));
    daily.assert_next_backup_is_due_after(SignedDuration::from_hours(25));
}

#[test]
fn a_failed_report_neither_stops_the_pruning_nor_fails_the_job() {
    for (name, value) in [("BROKEN", "delete"), ("BROKEN", "once"), ("INTERVAL", "often")] {
        let mut job = Job::with_schedule("0 * * * *");
        job.command.env(name, value);
        let errors = job.save();
        assert!(errors.contains("cannot report the backup"), "{name}={value}: {errors}");
    }
}

#[test]
fn a_leftover_that_cannot_be_deleted_stops_no_backup() {
    let mut job = Job::with_schedule("0 * * * *");
    let leftover = job.volume.join("killed.partial");
    fs::create_dir(&leftover).unwrap();
    File::open(&leftover).unwrap().set_modified(UNIX_EPOCH).unwrap();
    job.save();
}

/// A volume that is full of surplus backups would otherwise never get a new one.
#[test]
fn a_failed_backup_deletes_only_the_surplus() {
    let mut job = Job::with_schedule("0 * * * *");
    let before = job.backups();
    job.command.env("BROKEN", "backup save");
    for _ in 0..2 {
        assert!(!job.run().status.success());
        assert_eq!(job.backups(), before[before.len() - KEEP..]);
    }
}

#[test]
fn backups_with_later_dates_displace_no_others() {
    let mut job = Job::with_schedule("0 * * * *");
    for year in 9901..=9980 {
        File::create(job.volume.join(format!("quorumd-{year}.backup"))).unwrap();
    }
    assert!(job.run().status.success());
    let after = job.backups();
    assert_eq!((after.len(), &after[0][..]), (KEEP + 80, "quorumd-1910.backup"));

    job.command.env("BROKEN", "backup save");
    assert!(!job.run().status.success());
    assert!(job.volume.join("latest").exists());
    assert_eq!(job.backups(), after);
}

#[test]
fn the_job_prunes_while_only_some_voters_are_upgraded() {
    let mut job = Job::with_schedule("0 * * * *");
    job.command.env("OLD_VOTER", "pod/old");
    job.save();
}

#[test]
fn the_job_saves_and_deletes_nothing_if_no_voter_names_the_surplus() {
    let mut job = Job::with_schedule("0 * * * *");
    let before = job.backups();
    job.command.env("BROKEN", "backup surplus");

    let output = job.run();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8(output.stderr).unwrap().contains("all of them stay"));
    assert_eq!(job.backups().split_last().unwrap().1, before);
}

#[test]
fn a_job_without_an_interval_fails_and_deletes_nothing() {
    let mut job = Job::with_schedule("0 * * * *");
    let before = job.backups();
    job.command.env_remove("INTERVAL");

    let output = job.run();
    assert!(!output.status.success(), "{output:?}");
    assert!(String::from_utf8(output.stderr).unwrap().contains("INTERVAL: set it"));
    assert_eq!(job.backups(), before);
}

#[test]
fn a_patch_that_drops_keep_leaves_the_value_of_the_manifest() {
    let mut job = Job::with_schedule("0 * * * *");
    job.command.env_remove("KEEP");
    job.assert_next_backup_is_due_after(SignedDuration::from_hours(1));
}
