//! Tests an agent whose directory hangs, or refuses changes.

use std::fs;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;

use super::grants::{caller, until_granted};
use super::linger::{assert_exits, terminate};
use super::port::one_voter;
use crate::support::agents::{ALL, Agent};
use crate::support::harness::{has, wait_for, wait_until};
use crate::support::http::{ask, get, post, put, read_answer, request, send};

const STEP: &str = "/v1/lead/x?for=1h&id=a";

/// Makes the agent's next write hang: it opens a pipe, which waits for a reader.
struct Hang {
    directory: PathBuf,
}

impl Hang {
    fn begin(agent: &Agent) -> Self {
        let directory = directory(agent);
        mknodat(CWD, directory.join("draft"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        let refusal = post(&agent.socket, "/v1/lead/other?for=1h&id=b&timeout=100ms", "");
        assert!(refusal.expect(503).text().contains("the disk does not respond"));
        Self { directory }
    }

    fn end(&self) {
        let pipe = self.directory.with_file_name("pipe");
        fs::hard_link(self.directory.join("draft"), &pipe).unwrap();
        fs::remove_file(self.directory.join("draft")).unwrap();
        fs::read(pipe).unwrap();
    }
}

/// Returns the files of the candidates in the election `x`.
fn files(agent: &Agent) -> Vec<Value> {
    let files = fs::read_dir(directory(agent)).unwrap().flatten();
    let files = files.filter_map(|it| serde_json::from_slice(&fs::read(it.path()).ok()?).ok());
    files.filter(|it: &Value| it["names"]["path"] == "/v1/lead/x").collect()
}

fn directory(agent: &Agent) -> PathBuf {
    agent.socket.with_added_extension("candidates")
}

/// Makes all changes in a directory fail during `meanwhile`, even for root.
fn refuse_changes(directory: &Path, meanwhile: impl FnOnce()) {
    let aside = directory.with_file_name("aside");
    fs::rename(directory, &aside).unwrap();
    fs::write(directory, "").unwrap();
    meanwhile();
    fs::remove_file(directory).unwrap();
    fs::rename(aside, directory).unwrap();
}

fn until_logged(agent: &Agent, text: &str) {
    wait_until(text, || agent.log().contains(text).then_some(()));
}

fn token(agent: &Agent, step: &str) -> Value {
    post(&agent.socket, step, "").expect(200).json()["token"].take()
}

#[test]
fn only_a_request_that_changes_its_file_waits() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let socket = &agent.socket;
    let leader = token(&agent, STEP);

    let hang = Hang::begin(&agent);
    assert_eq!(token(&agent, STEP), leader);
    put(socket, "/v1/kv/a", "1").expect(201);
    post(socket, "/v1/locks/x?for=1h", "").expect(200);
    post(socket, "/v1/leases", "{}").expect(201);

    // The second attempt changes nothing itself, but relies on the write of the first.
    let longer = "/v1/lead/x?for=90m&id=a";
    for _ in 0..2 {
        let refusal = post(socket, &format!("{longer}&timeout=100ms"), "").expect(503);
        assert_eq!(refusal.json()["applied"], "no");
    }
    assert_eq!(token(&agent, STEP), leader, "the file covers this step either way");
    let waiting = send(socket, &request(&format!("POST {longer}&timeout=30s"), &[], b"")).unwrap();
    hang.end();
    let granted = read_answer(&mut BufReader::new(waiting), false).unwrap().expect(200);
    assert_eq!(granted.json()["token"], leader);
    assert!(files(&agent)[0]["ttl_us"].as_u64().unwrap() > 90 * 60 * 1_000_000);
}

#[test]
fn a_release_follows_its_file_and_no_abandoned_write_brings_the_file_back() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let member = site.cluster.socket(0);
    let leader = token(&agent, STEP);

    let hang = Hang::begin(&agent);
    post(&agent.socket, "/v1/lead/x?for=90m&id=a&timeout=100ms", "").expect(503);
    ask(&agent.socket, "DELETE /v1/lead/x?id=a&timeout=100ms", &[], b"").expect(504);
    assert_eq!(get(&agent.socket, "/v1/elections/x").json()["leader"]["token"], leader);

    hang.end();
    until_granted(member, STEP);
    wait_until("the file is gone", || files(&agent).is_empty().then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_lease_is_shortened_only_when_the_disk_is_back_and_its_leader_does_not_wait() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let leader = token(&agent, "/v1/lead/x?for=10s&id=a");
    let lease = get(&agent.socket, "/v1/elections/x").json()["leader"]["lease"].take();
    let lease = format!("/v1/leases/{}", lease.as_str().unwrap());
    let ttl = || get(&agent.socket, &lease).json()["ttl_ms"].as_u64().unwrap();
    let (long, short) = (ttl(), "/v1/lead/x?for=4s&id=a");

    let hang = Hang::begin(&agent);
    wait_for(Duration::from_secs(7), "most of the long step passes");
    for _ in 0..3 {
        assert_eq!(token(&agent, short), leader);
    }
    assert_eq!(ttl(), long);

    hang.end();
    wait_until("the lease is shortened", || {
        assert_eq!(token(&agent, short), leader);
        (ttl() < long).then_some(())
    });
}

#[test]
fn a_repeated_release_joins_the_first_and_no_step_passes_it() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let socket = &agent.socket;
    token(&agent, STEP);

    let hang = Hang::begin(&agent);
    for _ in 0..2 {
        ask(socket, "DELETE /v1/lead/x?id=a&timeout=100ms", &[], b"").expect(504);
    }
    let patient = send(socket, &request("DELETE /v1/lead/x?id=a&timeout=30s", &[], b"")).unwrap();
    post(socket, &format!("{STEP}&timeout=100ms"), "").expect(503);

    hang.end();
    let response = read_answer(&mut BufReader::new(patient), false).unwrap().expect(200);
    assert_eq!(response.json()["released"], true);
    post(site.cluster.socket(0), STEP, "").expect(200);
}

#[test]
fn a_release_that_the_disk_refuses_changes_nothing() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let release = || ask(&agent.socket, "DELETE /v1/lead/x?id=a", &[], b"");
    let leader = token(&agent, STEP);

    refuse_changes(&directory(&agent), || {
        assert_eq!(release().expect(503).json()["applied"], "no");
        assert_eq!(token(&agent, STEP), leader);
    });
    assert_eq!(release().expect(200).json()["released"], true);
}

#[test]
fn a_release_with_an_unknown_outcome_outlasts_a_hang_that_ends_in_an_error() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    token(&agent, STEP);
    Hang::begin(&agent);
    ask(&agent.socket, "DELETE /v1/lead/x?id=a&timeout=100ms", &[], b"").expect(504);

    refuse_changes(&directory(&agent), || {
        Hang { directory: directory(&agent).with_file_name("aside") }.end();
        until_logged(&agent, "cannot remove the file of a candidate");
    });
    until_granted(site.cluster.socket(0), STEP);
}

#[test]
#[ignore = "slow"]
fn a_file_that_could_not_be_removed_does_not_outlast_its_candidate() {
    let site = one_voter(&[("shop", ALL)]);
    let mut agent = site.agent("shop", "pod");
    token(&agent, "/v1/lead/x?for=100ms&id=a");
    let ttl = Duration::from_micros(files(&agent)[0]["ttl_us"].as_u64().unwrap());

    refuse_changes(&directory(&agent), || {
        until_logged(&agent, "cannot remove the file of a candidate");
        wait_for(ttl * 2, "the fault outlasts the lease");
    });
    let leader = token(&agent, STEP);
    wait_until("one file is left", || (files(&agent).len() == 1).then_some(()));
    agent.restart();
    assert_eq!(token(&agent, STEP), leader);
}

#[test]
#[ignore = "slow"]
fn a_release_that_waits_for_the_disk_is_logged() {
    if !has(&["curl"]) {
        return;
    }
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let (process, _) = caller(&agent.socket, STEP);

    let hang = Hang::begin(&agent);
    drop(process);
    until_logged(&agent, "candidates can neither join nor leave");
    post(site.cluster.socket(0), STEP, "").expect(409);
    hang.end();
    until_granted(site.cluster.socket(0), STEP);
}

#[test]
fn an_agent_without_holders_does_not_linger_for_its_disk() {
    let site = one_voter(&[("shop", ALL)]);
    let mut agent = site.agent_with("shop", "pod", &["--linger", "1h"]);
    Hang::begin(&agent);
    terminate(&agent);
    assert_exits(&mut agent);
}

#[test]
#[ignore = "slow"]
fn an_agent_does_not_linger_for_the_file_of_an_expired_leader() {
    let site = one_voter(&[("shop", ALL)]);
    let mut agent = site.agent_with("shop", "pod", &["--linger", "1h"]);
    token(&agent, "/v1/lead/x?for=1s&id=a");
    Hang::begin(&agent);
    until_granted(site.cluster.socket(0), STEP);
    terminate(&agent);
    assert_exits(&mut agent);
}

#[test]
#[ignore = "slow"]
fn a_stopping_agent_waits_for_the_disk_that_holds_up_a_release() {
    let site = one_voter(&[("shop", ALL)]);
    let mut agent = site.agent("shop", "pod");
    token(&agent, STEP);
    let hang = Hang::begin(&agent);
    ask(&agent.socket, "DELETE /v1/lead/x?id=a&timeout=100ms", &[], b"").expect(504);

    terminate(&agent);
    wait_for(Duration::from_secs(6), "the time for releases would be over");
    assert!(agent.process.as_mut().unwrap().0.try_wait().unwrap().is_none());
    hang.end();
    assert_exits(&mut agent);
    until_granted(site.cluster.socket(0), STEP);
}
