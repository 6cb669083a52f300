//! Tests the live views: who can read the page of `quorumctl ui`, and what `quorumctl top` shows on
//! a terminal. `ui/` tests the page in a browser.

mod browser;
mod controls;
mod page;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{ChildStdout, Command, Stdio};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::json;

use crate::support::harness::{Cluster, Options, Process, has, program, quorumctl, wait_until};
use crate::support::http::{Answer, ask, post, put, read_answer};

/// A running `quorumctl ui`.
pub struct Ui {
    /// The address of the server, such as `127.0.0.1:4711`.
    host: String,
    /// The code of the link.
    code: String,
    process: Process,
}

impl Ui {
    pub fn start(command: &mut Command) -> Self {
        Self::start_on(command, 0)
    }

    fn start_on(command: &mut Command, port: u16) -> Self {
        command.args(["ui", "--port", &port.to_string()]);
        let mut process = Process::spawn(command.stdout(Stdio::piped()));
        let mut link = String::new();
        BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut link).unwrap();
        let address = link.trim_end().strip_prefix("http://").unwrap();
        let (host, code) = address.split_once("/#").unwrap();
        Self { host: host.to_owned(), code: code.to_owned(), process }
    }

    fn link(&self) -> String {
        format!("http://{}/#{}", self.host, self.code)
    }

    /// Sends a request with these headers, and returns the response.
    fn ask(&self, line: &str, headers: &[(&str, &str)]) -> Answer {
        let mut stream = TcpStream::connect(&self.host).unwrap();
        let headers: String =
            headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let request = format!("{line} HTTP/1.1\r\nConnection: close\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        read_answer(&mut BufReader::new(stream), false).unwrap()
    }

    /// Sends a request as the page does, with a code or key.
    fn get(&self, target: &str, bearer: &str) -> Answer {
        let bearer = format!("Bearer {bearer}");
        let headers = [("Host", &*self.host), ("Authorization", &bearer)];
        self.ask(&format!("GET {target}"), &[&headers[..], &[SAME_ORIGIN]].concat())
    }

    /// Exchanges the code of the link for the key of the page.
    pub fn sign_in(&self) -> String {
        self.get("/key", &self.code).expect(200).text()
    }

    /// Returns a page of the key browser.
    pub fn keys(&self, prefix: &str, key: &str) -> Answer {
        self.get(&format!("/keys?{prefix}"), key)
    }
}

const SAME_ORIGIN: (&str, &str) = ("Sec-Fetch-Site", "same-origin");

fn one_node() -> Cluster {
    Cluster::with(&Options { size: Some(1), ..Options::default() })
}

#[test]
fn only_the_browser_that_opened_the_link_can_read() {
    let cluster = one_node();
    cluster.nodes[0].put("app/color", "blue").expect(201);
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    let (host, code) = (("Host", &*ui.host), format!("Bearer {}", ui.code));
    let authorization = ("Authorization", &*code);

    let page = ui.ask("GET /", &[host]).expect(200);
    assert!(page.header("content-security-policy").unwrap().starts_with("default-src 'none'"));
    for external in ["http:", "https:", "//cdn", "src=", "@import", "url("] {
        assert!(!page.text().contains(external), "the page contains {external}");
    }
    assert!(!page.text().contains("NONCE") && !page.text().contains(&ui.code));

    ui.ask("GET /", &[host, ("X-Filler", &"a".repeat(65_536))]).expect(431);

    // None of these requests uses up the code.
    let port = ui.host.rsplit(':').next().unwrap();
    let other_name = format!("localhost:{port}");
    for (line, headers, status) in [
        ("GET /", vec![("Host", "evil.example")], 403),
        ("GET /", vec![("Host", &other_name)], 403),
        ("GET /", vec![host, ("Host", "evil.example")], 403),
        ("GET /", vec![], 403),
        ("GET /key", vec![("Host", "evil.example"), authorization], 403),
        ("GET /key", vec![host, authorization, ("Sec-Fetch-Site", "cross-site")], 403),
        ("GET /key", vec![host, authorization, ("Sec-Fetch-Site", "same-site")], 403),
        ("GET /key", vec![host, authorization, ("Sec-Fetch-Site", "none")], 403),
        ("GET /key", vec![host, ("Authorization", "Bearer 0")], 403),
        ("GET /key", vec![host], 403),
        ("POST /key", vec![host, authorization], 405),
        ("OPTIONS /key", vec![host], 405),
        ("GET /keys?", vec![host, authorization], 403),
        ("GET /overviews", vec![host], 403),
        ("GET /queues?a", vec![host], 403),
    ] {
        assert_eq!(ui.ask(line, &headers).status, status, "{line} {headers:?}");
    }

    let key = ui.sign_in();
    assert_eq!(ui.get("/key", &ui.code).status, 403, "the link works twice");
    assert_eq!(ui.get("/keys?", &ui.code).status, 403, "the code of the link is no key");
    let answer = ui.keys("app%2F", &key).expect(200).json();
    assert_eq!(answer["keys"][0]["key"], "app/color");
    assert_eq!(answer["keys"][0]["value"], "blue");
    assert_eq!(ui.keys("other", &key).expect(200).json()["keys"], json!([]));
    let bearer = format!("Bearer {key}");
    let crossed = [host, ("Authorization", &*bearer), ("Sec-Fetch-Site", "cross-site")];
    assert_eq!(ui.ask("GET /keys?", &crossed).status, 403);
}

/// `q` ends `quorumctl top`, which then restores the terminal. Without a terminal, it prints the
/// current state once.
#[test]
fn top_restores_the_terminal() {
    let cluster = one_node();
    let printed = quorumctl(cluster.socket(0)).arg("top").output().unwrap();
    assert!(printed.status.success() && printed.stdout.starts_with(b"cluster blue, seen by n1"));
    if !has(&["script"]) {
        return;
    }
    let mut command = Command::new("script");
    command.args(["-qec", "stty -g; \"$QUORUMCTL\" top; echo \"status $?\"; stty -g", "/dev/null"]);
    command.env("QUORUMCTL", program("quorumctl")).env("QUORUMD_SOCKET", cluster.socket(0));
    let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut output = BufReader::new(process.0.stdout.take().unwrap());
    let mut before = String::new();
    output.read_line(&mut before).unwrap();
    until_line(&mut output, "cluster blue, seen by n1");
    process.0.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    until_line(&mut output, "status 0");
    let mut after = String::new();
    output.read_line(&mut after).unwrap();
    assert_eq!(before, after, "the settings of the terminal");
}

#[test]
fn ctrl_c_in_top_ends_the_calling_script() {
    if !has(&["script", "bash"]) {
        return;
    }
    let cluster = one_node();
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", "script", "-qec"]);
    command.args(["exec bash -c '\"$QUORUMCTL\" top; exit 9'", "/dev/null"]);
    command.env("QUORUMCTL", program("quorumctl")).env("QUORUMD_SOCKET", cluster.socket(0));
    let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut output = BufReader::new(process.0.stdout.take().unwrap());
    until_line(&mut output, "cluster blue, seen by n1");
    // Ctrl-Z does nothing.
    process.0.stdin.as_mut().unwrap().write_all(b"\x1a\x03").unwrap();
    assert_eq!(process.until_ended().code(), Some(130));
    until_line(&mut output, "\x1b[?1049l");
}

/// `quorumctl top` on a terminal with 80 columns and 24 rows.
struct Top {
    output: BufReader<ChildStdout>,
    process: Process,
}

impl Top {
    fn start(cluster: &Cluster) -> Self {
        let mut command = Command::new("script");
        command.args(["-qec", "stty cols 80 rows 24; exec \"$QUORUMCTL\" top", "/dev/null"]);
        command.env("QUORUMCTL", program("quorumctl")).env("QUORUMD_SOCKET", cluster.socket(0));
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        Self { output: BufReader::new(process.0.stdout.take().unwrap()), process }
    }

    fn press(&mut self, key: &str) {
        self.process.0.stdin.as_mut().unwrap().write_all(key.as_bytes()).unwrap();
    }

    /// Returns the words of the next screen, one space apart.
    fn next_screen(&mut self) -> String {
        // Each screen ends with the sequence that clears the rows below it.
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"\x1b[J") {
            assert!(self.output.read_until(b'J', &mut bytes).unwrap() > 0, "top has ended");
        }

        // The control sequences of `top` end with their first letter.
        let screen = String::from_utf8(bytes).unwrap();
        let parts = screen.split('\x1b').filter_map(|it| it.split_once(char::is_alphabetic));
        let text: String = parts.map(|(_, text)| text).collect();
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns the first screen that contains `wanted`.
    fn until_shown(&mut self, wanted: &str) -> String {
        wait_until(&format!("top shows {wanted:?}"), || {
            Some(self.next_screen()).filter(|screen| screen.contains(wanted))
        })
    }
}

#[test]
fn top_shows_a_whole_problem_at_80_columns() {
    if !has(&["script"]) {
        return;
    }
    let cluster = one_node();
    let detail = "the export to the archive has stopped after 3 of 12 tables, because the volume \
                  that is mounted on the directory of the archive is read-only";
    let report = json!({"state": "unfit", "since_ms": 1, "detail": detail});
    put(cluster.socket(0), "/v1/reports/job/export", &report.to_string()).expect(200);

    let screen = Top::start(&cluster).until_shown("export job failed");
    assert!(screen.contains(detail), "{screen}");
}

#[test]
fn top_says_who_holds_a_lock_and_since_when_at_80_columns() {
    if !has(&["script"]) {
        return;
    }
    let cluster = one_node();
    let target = format!("/v1/locks/{}?for=1h", "n".repeat(80));
    let body = json!({"info": "long ".repeat(16)}).to_string();
    let token = post(cluster.socket(0), &target, &body).expect(200).json()["token"].clone();

    let screen = Top::start(&cluster).until_shown("LOCK OR ELECTION");
    let owner = format!("n1, process {} ", std::process::id());
    let (_, cells) = screen.split_once(&owner).expect(&screen);
    let (held_for, cells) = cells.split_once(' ').unwrap();
    assert!(held_for.ends_with(['s', 'm']), "{screen}");
    let user = rustix::process::getuid().as_raw();
    assert!(cells.starts_with(&format!("{token} 0 {user} timed")), "{screen}");
}

/// Publishes a secret as the value of a key and as the value of an election's leader.
fn write_secrets(cluster: &Cluster, secret: &str) {
    let secret_in_query = percent_encode(secret.as_bytes(), NON_ALPHANUMERIC);
    let target = format!("/v1/lead/billing?for=1h&id=a&value=leader-{secret_in_query}");
    post(cluster.socket(0), &target, "").expect(200);
    cluster.nodes[0].put("app/password", &format!("key-{secret}")).expect(201);
}

/// Waits until a view that has just started is watching keys. `shown` returns its text.
fn until_watching(cluster: &Cluster, mut shown: impl FnMut() -> String) {
    wait_until("the view shows a change", || {
        ask(cluster.socket(0), "DELETE /v1/kv/probe", &[], b"");
        cluster.nodes[0].put("probe", "").expect(201);
        shown().contains("key probe").then_some(())
    });
}

#[test]
fn top_shows_values_only_on_request() {
    if !has(&["script"]) {
        return;
    }
    let cluster = one_node();
    let mut top = Top::start(&cluster);
    until_watching(&cluster, || top.next_screen());
    write_secrets(&cluster, "hunter2");

    let screen = top.until_shown("key app/password");
    assert!(screen.contains("election billing") && !screen.contains("hunter2"), "{screen}");

    top.press("v");
    let screen = top.until_shown("key app/password = key-hunter2");
    assert!(screen.contains("leader-hunter2"), "{screen}");

    top.press("v");
    let screen = top.until_shown("key app/password changed");
    assert!(!screen.contains("hunter2"), "{screen}");

    // A script cannot press a key, so it gets the values.
    for arguments in [&["top"][..], &["top", "--output", "json"]] {
        let printed = quorumctl(cluster.socket(0)).args(arguments).output().unwrap();
        assert!(String::from_utf8(printed.stdout).unwrap().contains("leader-hunter2"));
    }
}

#[test]
fn top_shows_changed_keys_after_its_daemon_has_restarted() {
    if !has(&["script"]) {
        return;
    }
    let mut cluster = one_node();
    let mut top = Top::start(&cluster);
    until_watching(&cluster, || top.next_screen());

    cluster.nodes[0].kill();
    top.until_shown("no answer");
    cluster.restart_node(0);
    cluster.nodes[0].put("later", "").expect(201);
    top.until_shown("key later");
}

/// Reads a stream until a line contains `wanted`.
fn until_line(stream: &mut impl BufRead, wanted: &str) {
    let mut line = String::new();
    while !line.contains(wanted) {
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0, "the stream ended before {wanted}");
    }
}
