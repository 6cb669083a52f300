//! Tests that one `id` has one live process. Most steps last an hour, so none ends by itself.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::harness::{Cluster, Options, Process, has, wait_until};
use crate::support::http::{ask, post, read_answer, request, send};

const PATH: &str = "/v1/lead/x?id=web1";

/// A copy of a program: a shell whose children send its requests.
struct Program {
    process: Process,
    statuses: BufReader<ChildStdout>,
}

impl Program {
    fn start(socket: &Path) -> Self {
        let script = r#"while read -r method query; do
            curl -so /dev/null -w '%{http_code}\n' -X $method --unix-socket "$0" "http://q$1$query"
        done"#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(socket).arg(PATH);
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let statuses = BufReader::new(process.0.stdout.take().unwrap());
        Self { process, statuses }
    }

    fn begin(&mut self, line: &str) {
        let line = line.replace("PID", &self.process.0.id().to_string());
        writeln!(self.process.0.stdin.as_mut().unwrap(), "{line}").unwrap();
    }

    fn status(&mut self) -> u16 {
        let mut status = String::new();
        self.statuses.read_line(&mut status).unwrap();
        status.trim().parse().unwrap()
    }

    fn ask(&mut self, line: &str) -> u16 {
        self.begin(line);
        self.status()
    }
}

const STEP: &str = "POST &for=1h&pid=PID";

fn one_node() -> Option<Cluster> {
    has(&["curl"]).then(|| Cluster::with(&Options { size: Some(1), ..Options::default() }))
}

#[track_caller]
fn assert_refused(program: &mut Program) {
    for line in [STEP, "POST &for=1h", "DELETE"] {
        assert_eq!(program.ask(line), 409, "{line}");
    }
}

#[test]
fn only_the_watched_process_and_its_descendants_are_served() {
    let Some(cluster) = one_node() else { return };
    let socket = cluster.socket(0);
    let [mut first, mut second] = [(); 2].map(|()| Program::start(socket));
    for line in [STEP, "POST &for=1h"] {
        assert_eq!(first.ask(line), 200);
        assert_refused(&mut second);
    }

    // An ancestor is no descendant.
    let refusal = post(socket, &format!("{PATH}&for=1h&value=v"), "").expect(409).json();
    let named = format!("({})", first.process.0.id());
    assert!(refusal["detail"].as_str().unwrap().contains(&named), "{refusal}");
    assert_ne!(cluster.nodes[0].get("/v1/elections/x").json()["leader"]["value"], "v");
    post(socket, "/v1/lead/x?id=other&for=1h", "").expect(409);
    ask(socket, "DELETE /v1/lead/x?id=other", &[], b"").expect(200);

    assert_eq!(first.ask("DELETE"), 200);
    assert_eq!(second.ask(STEP), 200);
    assert_refused(&mut first);
}

#[test]
fn without_a_watched_step_every_process_is_served() {
    let Some(cluster) = one_node() else { return };
    let [mut first, mut second] = [(); 2].map(|()| Program::start(cluster.socket(0)));
    assert_eq!(first.ask("POST &for=1h"), 200);
    assert_eq!(second.ask("POST &for=1h"), 200);
    assert_eq!(second.ask("DELETE"), 200);

    let end = Instant::now() + Duration::from_millis(500);
    assert_eq!(first.ask("POST &for=500ms&ttl=1h&pid=PID"), 200);
    wait_until("the step is over", || (second.ask("POST &for=1h&wait=1h") == 200).then_some(()));
    assert!(Instant::now() >= end);
}

#[test]
fn of_several_processes_that_begin_together_one_leads() {
    let Some(cluster) = one_node() else { return };
    let mut programs = [(); 4].map(|()| Program::start(cluster.socket(0)));
    programs.iter_mut().for_each(|program| program.begin(STEP));
    let mut statuses = programs.each_mut().map(Program::status);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409, 409, 409]);
}

#[test]
fn a_refusal_waits_until_the_process_exits_and_its_successor_leads() {
    let Some(cluster) = one_node() else { return };
    let socket = cluster.socket(0);
    let mut first = Program::start(socket);
    assert_eq!(first.ask(STEP), 200);

    let waiting = send(socket, &request(&format!("POST {PATH}&for=1h&wait=1h"), &[], b"")).unwrap();
    let sent = Instant::now();
    let refusal = post(socket, &format!("{PATH}&for=1h&wait=500ms"), "").expect(409);
    assert!(sent.elapsed() >= Duration::from_millis(400));
    assert_eq!(refusal.header("retry-after"), None);

    drop(first);
    let refusal = read_answer(&mut BufReader::new(waiting), false).unwrap().expect(409);
    assert_eq!(refusal.header("retry-after"), Some("0"));
    for _ in 0..3 {
        assert_eq!(Program::start(socket).ask(STEP), 200);
    }
}

#[test]
fn a_restarted_sidecar_knows_the_process_that_has_the_step() {
    let Some(mut cluster) = one_node() else { return };
    let [mut first, mut second] = [(); 2].map(|()| Program::start(cluster.socket(0)));
    // Both processes use one queue entry.
    assert_eq!(second.ask("POST &for=1ms&ttl=1h&pid=PID"), 200);
    wait_until("that step is over", || (first.ask(STEP) == 200).then_some(()));

    cluster.nodes[0].kill();
    cluster.restart_node(0);
    assert_eq!(second.ask("DELETE"), 409);
    assert_refused(&mut second);
    assert_eq!(first.ask(STEP), 200);

    cluster.nodes[0].kill();
    drop(first);
    cluster.restart_node(0);
    assert_eq!(second.ask(STEP), 200);
}
