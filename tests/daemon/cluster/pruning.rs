//! Tests which backups stay, with the same stories for `backup save --keep` and for the pods' job.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use quorumd::engine::wire::{BOLT_MAGIC, FORMAT};
use tempfile::TempDir;

use crate::manual::pods::job_command;
use crate::support::clock;
use crate::support::harness::{
    Cluster, Node, Options, expect_ctl, has, quorumctl, quorumd, test_directory, wait_until,
};
use crate::support::http::ask;

/// The last format whose backups do not name their cluster.
const FORMAT_WITHOUT_IDS: u32 = 8;
/// The last format whose backups do not list their revisions.
const FORMAT_WITHOUT_HISTORY: u32 = 9;
const UNDONE: &str = "may have writes that a restore or a rollback has undone";

#[derive(Clone, Copy, Debug)]
enum Job {
    Host,
    Pod,
}

/// Two directories, in which the two jobs keep two backups each.
struct Nights {
    directory: TempDir,
    count: u32,
}

impl Nights {
    const JOBS: [Job; 2] = [Job::Host, Job::Pod];

    fn new() -> Self {
        let nights = Self { directory: test_directory(), count: 0 };
        Self::JOBS.into_iter().for_each(|job| fs::create_dir(nights.volume(job)).unwrap());
        nights
    }

    fn volume(&self, job: Job) -> PathBuf {
        self.directory.path().join(format!("{job:?}"))
    }

    /// Returns the backup of a night in both directories.
    fn files(&self, night: u32) -> [PathBuf; 2] {
        Self::JOBS.map(|job| self.volume(job).join(name(night)))
    }

    fn names(&self, job: Job) -> Vec<String> {
        let entries = fs::read_dir(self.volume(job)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names.filter(|name| name != "latest"));
        names.sort();
        names
    }

    /// Runs both jobs, and returns their errors. Each new file gets the date of the next night,
    /// because two backups of the same second would have the same name.
    fn save(&mut self, node: &Node) -> [String; 2] {
        self.count += 1;
        Self::JOBS.map(|job| {
            let (volume, before) = (self.volume(job), self.names(job));
            let output = match job {
                Job::Host => quorumctl(&node.socket)
                    .args(["backup", "save", "--keep", "2"])
                    .arg(&volume)
                    .output(),
                Job::Pod => job_command(&volume, &node.socket)
                    .envs([("KEEP", "2"), ("INTERVAL", "1h")])
                    .output(),
            };
            let output = output.unwrap();
            assert!(output.status.success(), "{job:?}: {output:?}");

            let new = self.names(job).into_iter().find(|name| !before.contains(name)).unwrap();
            fs::rename(volume.join(new), volume.join(name(self.count))).unwrap();
            if fs::remove_file(volume.join("latest")).is_ok() {
                symlink(name(self.count), volume.join("latest")).unwrap();
            }
            String::from_utf8(output.stderr).unwrap()
        })
    }

    /// Saves a backup in each of several nights, and returns the errors of the last.
    fn pass(&mut self, nights: u32, node: &Node) -> [String; 2] {
        for _ in 1..nights {
            self.save(node);
        }
        self.save(node)
    }

    #[track_caller]
    fn assert_left(&self, nights: &[u32]) {
        let expected = Vec::from_iter(nights.iter().copied().map(name));
        assert_eq!(Self::JOBS.map(|job| self.names(job)), [expected.clone(), expected]);
    }

    fn restore(&self, night: u32, node: &Node) {
        let [file, _] = self.files(night);
        expect_ctl(&node.socket, 0, &format!("backup restore --yes {}", file.display()));
    }
}

fn name(night: u32) -> String {
    format!("quorumd-2020-01-{night:02}.backup")
}

fn single(format: u32) -> Cluster {
    let mut cluster = Cluster::prepare(&Options { size: Some(1), ..Options::default() });
    cluster.nodes[0].format = format;
    cluster.restart_node(0);
    cluster
}

fn restart_in(format: u32, node: &mut Node) {
    node.stop();
    node.format = format;
    restart_after_stop(node);
    wait_until("the format is in use", || node.status().filter(|it| it["format"] == format));
}

#[track_caller]
fn assert_both_say(errors: &[String; 2], text: &str) {
    assert!(errors.iter().all(|errors| errors.contains(text)), "{text}: {errors:?}");
}

#[test]
fn the_newest_backup_of_a_replaced_cluster_stays_until_it_is_deleted() {
    let (lost, empty, mut nights) = (single(FORMAT), single(FORMAT), Nights::new());
    let (lost, empty) = (&lost.nodes[0], &empty.nodes[0]);
    lost.put("db/password", "secret").expect(201);
    nights.pass(2, lost);

    let errors = nights.pass(3, empty);
    nights.assert_left(&[2, 4, 5]);
    assert_both_say(&errors, &format!("keeping {}: it is the newest backup of another", name(2)));

    nights.restore(2, empty);
    assert_eq!(empty.get("/v1/kv/db/password").text(), "secret");
    nights.pass(2, empty);
    nights.assert_left(&[2, 5, 6, 7]);

    [2, 5]
        .iter()
        .flat_map(|night| nights.files(*night))
        .for_each(|it| fs::remove_file(it).unwrap());
    assert_eq!(nights.save(empty), ["", ""]);
    nights.assert_left(&[7, 8]);
}

#[test]
fn a_fixed_name_is_replaced_only_by_a_backup_of_the_same_cluster() {
    for format in [FORMAT_WITHOUT_IDS, FORMAT] {
        let (lost, empty, directory) = (single(format), single(FORMAT), test_directory());
        let file = directory.path().join("today.backup");
        let save = format!("backup save {}", file.display());
        expect_ctl(lost.socket(0), 0, &save);
        assert!(expect_ctl(lost.socket(0), 0, &save).contains("replaces the earlier file"));

        let good = fs::read(&file).unwrap();
        assert!(expect_ctl(empty.socket(0), 4, &save).contains("another cluster"));
        assert_eq!(fs::read(&file).unwrap(), good);
    }
}

#[test]
fn a_fixed_name_keeps_a_backup_of_a_later_version_and_a_snapshot_for_etcd() {
    let (cluster, directory) = (single(FORMAT), test_directory());
    let file = directory.path().join("today.backup");
    let mut snapshot = vec![0; 4_096];
    snapshot[16..20].copy_from_slice(&BOLT_MAGIC.to_le_bytes());
    snapshot[56] = 3;

    let later = b"quorumd backup format \x63\0\0\0";
    for (content, status) in [(&later[..], 4), (&snapshot, 4), (b"any text", 0), (b"", 0)] {
        fs::write(&file, content).unwrap();
        expect_ctl(cluster.socket(0), status, &format!("backup save {}", file.display()));
        assert_eq!(fs::read(&file).unwrap() == content, status == 4);
    }
}

#[test]
fn restarts_leave_no_backup_behind_and_a_restore_only_the_last_one() {
    let (mut cluster, mut nights) = (single(FORMAT), Nights::new());
    let node = &mut cluster.nodes[0];
    for _ in 0..3 {
        assert_eq!(nights.save(node), ["", ""]);
        restart_in(FORMAT, node);
        node.put(&format!("after/{}", nights.count), "v").expect(201);
    }
    nights.assert_left(&[2, 3]);

    nights.restore(2, node);
    assert_both_say(&nights.pass(2, node), &format!("keeping {}: it {UNDONE}", name(3)));
    nights.assert_left(&[3, 4, 5]);
}

/// Copies the volume, writes a key, runs `save`, and goes back to the copy.
fn lose_a_write(node: &mut Node, save: impl FnOnce(&Node)) {
    let snapshot = node.home.join("snapshot");
    node.stop();
    assert!(Command::new("cp").arg("-a").args([&node.data, &snapshot]).status().unwrap().success());
    restart_after_stop(node);
    node.put("lost", "v").expect(201);
    save(node);

    node.stop();
    fs::remove_dir_all(&node.data).unwrap();
    fs::rename(snapshot, &node.data).unwrap();
    restart_after_stop(node);
}

fn restart_after_stop(node: &mut Node) {
    node.run();
    node.until_ready();
}

#[test]
fn the_last_backup_before_a_rollback_stays_even_after_a_restore() {
    for format in [FORMAT_WITHOUT_HISTORY, FORMAT] {
        let (mut cluster, mut nights) = (single(format), Nights::new());
        let node = &mut cluster.nodes[0];
        lose_a_write(node, |node| drop(nights.pass(2, node)));

        assert_both_say(&nights.pass(3, node), &format!("keeping {}: it {UNDONE}", name(2)));
        nights.assert_left(&[2, 4, 5]);

        nights.restore(4, node);
        nights.pass(3, node);
        nights.assert_left(&[2, 5, 7, 8]);
    }
}

#[test]
fn a_fixed_name_is_replaced_after_a_restart_but_not_after_a_rollback_or_a_restore() {
    for format in [FORMAT_WITHOUT_HISTORY, FORMAT] {
        let (mut cluster, directory) = (single(format), test_directory());
        let (node, file) = (&mut cluster.nodes[0], directory.path().join("today.backup"));
        let save = format!("backup save {}", file.display());
        let expect_refusal = |node: &Node| {
            let good = fs::read(&file).unwrap();
            assert!(expect_ctl(&node.socket, 4, &save).contains(UNDONE));
            assert_eq!(fs::read(&file).unwrap(), good);
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
        };

        expect_ctl(&node.socket, 0, &save);
        lose_a_write(node, |node| drop(expect_ctl(&node.socket, 0, &save)));
        expect_refusal(node);

        fs::remove_file(&file).unwrap();
        let earlier = node.get("/v1/backup").expect(200).body;
        node.put("undone", "v").expect(201);
        expect_ctl(&node.socket, 0, &save);
        ask(&node.socket, "PUT /v1/backup", &[], &earlier).expect(200);
        expect_refusal(node);
    }
}

/// The recovered member may lack writes that the backup has.
#[test]
fn the_last_backup_before_a_recovery_stays() {
    let (mut cluster, mut nights) = (Cluster::start(), Nights::new());
    nights.pass(2, &cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::kill);
    let mut recover = quorumd();
    recover.args(["recover", "--force-new-cluster", "--yes", "--config"]);
    assert!(recover.arg(&cluster.nodes[0].config).output().unwrap().status.success());
    cluster.restart_node(0);

    nights.pass(3, &cluster.nodes[0]);
    nights.assert_left(&[2, 4, 5]);
}

#[test]
fn a_damaged_backup_does_not_stand_in_for_intact_ones() {
    let (lost, empty, mut nights) = (single(FORMAT), single(FORMAT), Nights::new());
    nights.pass(2, &lost.nodes[0]);
    for file in nights.files(2) {
        let bytes = fs::read(&file).unwrap();
        fs::write(file, &bytes[..bytes.len() - 1]).unwrap();
    }

    let errors = nights.pass(3, &empty.nodes[0]);
    nights.assert_left(&[1, 2, 4, 5]);
    assert_both_say(&errors, "keeping the earlier backups of its cluster");

    nights.files(2).iter().for_each(|file| fs::remove_file(file).unwrap());
    nights.save(&empty.nodes[0]);
    nights.assert_left(&[1, 5, 6]);
}

#[test]
fn encrypted_files_links_and_directories_are_left_alone() {
    let (lost, empty, mut nights) = (single(FORMAT), single(FORMAT), Nights::new());
    nights.pass(2, &lost.nodes[0]);
    nights.files(2).iter().for_each(|file| fs::write(file, "age-encryption.org/v1\n").unwrap());
    nights.files(3).iter().for_each(|file| symlink(name(1), file).unwrap());
    nights.files(4).iter().for_each(|file| fs::create_dir(file).unwrap());
    nights.count = 4;

    let errors = nights.pass(3, &empty.nodes[0]);
    nights.assert_left(&[1, 2, 3, 4, 6, 7]);
    assert_both_say(&errors, &format!("keeping {}: not readable as a backup", name(2)));
}

#[test]
fn a_cluster_that_is_replaced_in_format_8_keeps_its_backup() {
    let (lost, mut empty) = (single(FORMAT_WITHOUT_IDS), single(FORMAT_WITHOUT_IDS));
    let mut nights = Nights::new();
    nights.pass(2, &lost.nodes[0]);
    nights.pass(3, &empty.nodes[0]);
    nights.assert_left(&[2, 4, 5]);

    let [file, _] = nights.files(5);
    assert!(fs::read(&file).unwrap().starts_with(b"quorumd backup format \x01\0\0\0"));

    restart_in(FORMAT, &mut empty.nodes[0]);
    nights.pass(2, &empty.nodes[0]);
    nights.assert_left(&[2, 6, 7]);
}

#[test]
fn a_long_outage_during_the_upgrade_leaves_no_backup_behind() {
    if !has(&["faketime"]) {
        return;
    }
    let (home, mut nights) = (test_directory(), Nights::new());
    let secret = quorumd().current_dir(&home).args(["secret", "secret"]).output();
    assert!(secret.unwrap().status.success());
    let mut node = Node::new("q1", home.path());
    node.config = home.path().join("q.yaml");
    let config = format!(
        "name: q1\nvoters: ['q1={}']\nbootstrap: auto\nsecret_file: secret\ndata_dir: data\n\
         socket: {{path: s}}\n",
        node.port.address
    );
    fs::write(&node.config, config).unwrap();
    node.format = FORMAT_WITHOUT_IDS;
    node.run();
    node.until_ready();
    nights.save(&node);

    let contact = node.data.join("last_contact");
    wait_until("the voter records its leader", || {
        fs::read(&contact).ok().filter(|it| !it.is_empty())
    });
    node.stop();
    node.format = FORMAT;
    let mut later = quorumd();
    clock::shift(&mut later, "+3h");
    node.run_as(later);
    node.until_ready();
    wait_until("the numbers jump", || node.get("/v1/jumps").json()["jumps"].get(0).cloned());

    nights.pass(2, &node);
    nights.assert_left(&[2, 3]);
}
