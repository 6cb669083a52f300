//! Tests a full disk, on a small file system that the test mounts. The daemon refuses writes with a
//! clear error, and reads continue. When space is free again, writes work without a restart.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::thread;

use serde_json::{Value, json};

use crate::support::harness::{
    Cluster, Node, Options, Process, in_namespaces, quorumctl, test_directory, wait_until,
};
use crate::support::http::{Answer, STREAM, Stream, ask, post};

/// A small file system. Dropping it unmounts it.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a file system of this size. The test must run in namespaces: see [`in_namespaces`].
    pub fn mount(at: PathBuf, size: &str) -> Self {
        fs::create_dir(&at).unwrap();
        let options = format!("size={size}");
        let mounted =
            Command::new("mount").args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(&at).status();
        assert!(mounted.unwrap().success());
        Self(at)
    }

    /// Fills the file system until only `leave` bytes are free.
    pub fn fill(&self, leave: u64) {
        let stat = rustix::fs::statvfs(&self.0).unwrap();
        let free = stat.f_bavail * stat.f_frsize;
        let ballast = fs::File::options().create(true).append(true).open(self.ballast()).unwrap();
        let mut ballast = std::io::BufWriter::new(ballast);
        let zeros = std::io::Read::take(std::io::repeat(0), free.saturating_sub(leave));
        // Fails if the daemons have used some of the free space meanwhile.
        let _ = std::io::copy(&mut { zeros }, &mut ballast);
    }

    pub fn free(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // The daemons may still use the file system, so it is unmounted lazily. Afterwards the
        // directory is empty.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

fn try_put(node: &Node, key: &str, value: &[u8]) -> Answer {
    ask(&node.socket, &format!("PUT /v1/kv/{key}?timeout=1s"), &[], value)
}

fn has_note(status: &Value, code: &str) -> bool {
    status["health"].as_array().unwrap().iter().any(|note| note["code"] == code)
}

fn check_reads(cluster: &Cluster, key: &str) {
    for node in &cluster.nodes {
        node.get(&format!("/v1/kv/{key}")).expect(200);
        node.get(&format!("/v1/kv/{key}?consistency=local")).expect(200);
    }
}

fn until_writes_succeed(cluster: &Cluster, key: &str) {
    for (number, node) in cluster.nodes.iter().enumerate() {
        wait_until("writes are accepted again", || {
            let answer = try_put(node, &format!("{key}{number}"), b"again");
            matches!(answer.status, 200 | 201).then_some(())
        });
    }
    cluster.until_states_agree();
}

#[test]
fn a_file_system_without_a_size_is_not_full() {
    if !in_namespaces(&[]) {
        return;
    }
    let directory = test_directory();
    let disk = SmallDisk::mount(directory.path().join("d"), "0");
    let options = Options { data: Some(disk.0.clone()), size: Some(1), ..Options::default() };
    let cluster = Cluster::with(&options);
    cluster.nodes[0].put("a", "x").expect(201);

    let page = quorumctl(cluster.socket(0)).arg("status").output().unwrap().stdout;
    let page = String::from_utf8(page).unwrap();
    assert!(page.contains("free unknown") && !page.contains("disk_low"), "{page}");
}

/// If the free space falls below the reserve, every node refuses writes before anything fails.
#[test]
fn writes_are_refused_below_the_reserve() {
    if !in_namespaces(&[]) {
        return;
    }
    let directory = test_directory();
    let disk = SmallDisk::mount(directory.path().join("d"), "80m");
    let options = Options {
        data: Some(disk.0.clone()),
        more: "disk: {reserve_bytes: 16MiB}\n".to_owned(),
        ..Options::default()
    };
    let cluster = Cluster::with(&options);
    cluster.nodes[0].put("kept", "x").expect(201);
    // With the 4 MiB that each log has preallocated, 12 MiB are left.
    disk.fill(8 << 20);
    for node in &cluster.nodes {
        let refused = wait_until("a write is refused", || {
            // The nodes check their disks at different times. Until all have done so, a write may
            // still succeed or time out.
            let answer = try_put(node, "refused", b"x");
            assert!(matches!(answer.status, 200 | 201 | 503 | 504), "{}", answer.text());
            (answer.status == 503).then_some(answer)
        });
        let problem = refused.json();
        let answered = (&problem["status"], &problem["code"], &problem["applied"]);
        assert_eq!(answered, (&503.into(), &"unavailable".into(), &"no".into()), "{problem:#}");
        assert!(problem["detail"].as_str().unwrap().contains("disk"), "{problem:#}");
        assert!(refused.header("retry-after").is_some());
        wait_until("the status reports the full disk", || {
            node.status().filter(|status| has_note(status, "disk_full"))
        });
    }
    check_reads(&cluster, "kept");
    disk.free();
    until_writes_succeed(&cluster, "reserve");
}

/// Without a reserve the disk becomes completely full. Acknowledged writes are kept, refused writes
/// are not applied, and the daemons recover without a restart.
#[test]
#[ignore = "slow"]
fn completely_full_disk_recovers_without_a_restart() {
    if !in_namespaces(&[]) {
        return;
    }
    let directory = test_directory();
    let disk = SmallDisk::mount(directory.path().join("d"), "80m");
    let options = Options {
        data: Some(disk.0.clone()),
        more: "disk: {reserve_bytes: 0}\n".to_owned(),
        ..Options::default()
    };
    let mut cluster = Cluster::with(&options);
    cluster.nodes[0].put("kept", "x").expect(201);
    disk.fill(0);
    let (mut acked, mut refused) = (Vec::new(), Vec::new());
    let value = vec![b'x'; 512 * 1024];
    for number in 0.. {
        assert!(number < 200, "the disk is not full: {acked:?}");
        let key = format!("full{number}");
        let answer = try_put(&cluster.nodes[number % 3], &key, &value);
        match (answer.status, answer.json()["applied"].as_str().unwrap_or_default()) {
            (201, _) => acked.push(key),
            (503, "no") => refused.push(key),
            (504, "maybe") => {}
            other => panic!("{other:?}: {}", answer.text()),
        }
        if refused.len() >= 3 {
            break;
        }
    }
    for node in &cluster.nodes {
        node.get("/v1/kv/kept?consistency=local").expect(200);
    }
    disk.free();
    until_writes_succeed(&cluster, "empty");
    for node in &mut cluster.nodes {
        node.until_ready();
        for key in &acked {
            assert_eq!(node.get(&format!("/v1/kv/{key}")).expect(200).body.len(), value.len());
        }
        for key in &refused {
            node.get(&format!("/v1/kv/{key}")).expect(404);
        }
    }
}

/// Starts a cluster whose first node follows, and has only the space that its log has preallocated.
fn with_a_full_follower() -> (Cluster, SmallDisk) {
    with_a_configured_full_follower("")
}

/// As [`with_a_full_follower`], with more settings for that follower.
pub fn with_a_configured_full_follower(settings: &str) -> (Cluster, SmallDisk) {
    let more = "disk: {reserve_bytes: 16MiB}\n".to_owned();
    let mut cluster = Cluster::prepare(&Options { more, ..Options::default() });
    let config = &cluster.nodes[0].config;
    fs::write(config, fs::read_to_string(config).unwrap() + settings).unwrap();
    let disk = SmallDisk::mount(cluster.nodes[0].data.clone(), "40m");
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    let full = &cluster.nodes[0];
    wait_until("the log has its spare space", || {
        (fs::metadata(full.data.join("raft.log")).unwrap().blocks() * 512 > 4 << 20).then_some(())
    });
    disk.fill(0);
    wait_until("the node knows it, and another one leads", || {
        full.status().filter(|status| has_note(status, "disk_full") && cluster.leader() != 0)
    });
    (cluster, disk)
}

pub fn use_up_the_spare_space(full: &Node, other: &Node) {
    for number in 0..60 {
        other.put(&format!("big{number}?timeout=25s"), &"x".repeat(100_000)).expect(201);
    }
    wait_until("the node is not ready", || (full.get("/readyz").status == 503).then_some(()));
}

/// A follower keeps working with its preallocated log space. When that is used up, it says so
/// instead of letting requests time out.
#[test]
#[ignore = "slow"]
fn follower_with_a_full_disk_serves_or_refuses_at_once() {
    if !in_namespaces(&[]) {
        return;
    }
    let (cluster, disk) = with_a_full_follower();
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    full.put("small", "x").expect(201);
    check_reads(&cluster, "small");

    use_up_the_spare_space(full, other);
    other.put("small", "y").expect(200);
    for answer in [full.get("/readyz"), full.get("/v1/kv/small"), full.put("small", "z")] {
        assert!(answer.expect(503).text().contains("the disk of this host is full"));
    }
    full.get("/v1/kv/small?consistency=local").expect(200);
    wait_until("the other voters say so too", || {
        let says = |node: &Node| has_note(&node.status().unwrap(), "voter_cannot_write");
        cluster.nodes[1..].iter().all(says).then_some(())
    });
    disk.free();
    until_writes_succeed(&cluster, "again");
}

/// Such a follower would never learn that one of its callers holds, or no longer holds.
#[test]
#[ignore = "slow"]
fn callers_of_a_follower_that_falls_behind_block_no_lock() {
    if !in_namespaces(&[]) {
        return;
    }
    let (cluster, disk) = with_a_full_follower();
    let (full, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let lock = |node: &Node, name: &str, state: &str| {
        let stream = Stream::open(&node.socket, &format!("POST /v1/locks/{name}"), STREAM, b"");
        stream.until("state", state);
        stream
    };
    let (first, blind) = (lock(other, "a", "held"), lock(full, "b", "held"));
    let streamed = lock(full, "a", "waiting");
    let lease = post(&full.socket, "/v1/leases", r#"{"ttl":"1h"}"#).json()["lease"].take();
    let (socket, body) = (full.socket.clone(), json!({"lease": lease}).to_string());
    let answered = thread::spawn(move || post(&socket, "/v1/locks/a", &body));
    let mut command = quorumctl(&full.socket);
    let mut command = Process::spawn(command.args(["lock", "a", "--", "true"]));
    let waiters = || other.get("/v1/locks/a").json()["waiters"].as_array().unwrap().len();
    wait_until("all three wait", || (waiters() == 3).then_some(()));
    let last = lock(other, "a", "waiting");

    use_up_the_spare_space(full, other);
    drop(first);
    last.until("state", "held");
    let (_, refusal) = streamed.until("state", "error");
    for refusal in [refusal, answered.join().unwrap().expect(503).json()] {
        assert!(refusal["detail"].as_str().unwrap().contains("disk"), "{refusal}");
    }
    let token = &other.get("/v1/locks/b").json()["holders"][0]["token"];
    ask(&other.socket, &format!("DELETE /v1/locks/b?token={token}"), &[], b"").expect(200);
    blind.until("state", "lost");

    disk.free();
    drop(last);
    assert!(command.until_ended().success(), "quorumctl waits on");
}
