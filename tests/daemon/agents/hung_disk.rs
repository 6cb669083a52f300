//! Tests an agent whose directory hangs.

use std::fs;
use std::io::BufReader;
use std::path::PathBuf;

use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::Value;

use super::grants::until_granted;
use super::port::one_voter;
use crate::support::agents::{ALL, Agent};
use crate::support::harness::wait_until;
use crate::support::http::{ask, get, post, put, read_answer, request, send};

const STEP: &str = "/v1/lead/x?for=1h&id=a";

/// Makes the agent's next write hang: it opens a pipe, which waits for a reader.
struct Hang {
    directory: PathBuf,
}

impl Hang {
    fn begin(agent: &Agent) -> Self {
        let directory = agent.socket.with_added_extension("candidates");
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

    /// Returns the files of the candidates in the election `x`.
    fn files(&self) -> Vec<Value> {
        let files = fs::read_dir(&self.directory).unwrap().flatten();
        let files = files.filter_map(|it| serde_json::from_slice(&fs::read(it.path()).ok()?).ok());
        files.filter(|it: &Value| it["names"]["path"] == "/v1/lead/x").collect()
    }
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
    let waiting = send(socket, &request(&format!("POST {longer}&timeout=30s"), &[], b"")).unwrap();
    hang.end();
    let granted = read_answer(&mut BufReader::new(waiting), false).unwrap().expect(200);
    assert_eq!(granted.json()["token"], leader);
    assert!(hang.files()[0]["ttl_us"].as_u64().unwrap() > 90 * 60 * 1_000_000);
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
    wait_until("the file is gone", || hang.files().is_empty().then_some(()));
}
