//! Tests the live views: who can read the page of `quorumctl ui`, what the page shows in Chromium,
//! and what `quorumctl top` shows on a terminal.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::harness::{Cluster, Options, Process, has, program, quorumctl, test_directory};
use crate::support::harness::{leave_to_root, wait_until};
use crate::support::http::{Answer, STREAM, ask, post, put, read_answer, request, send};

/// A running `quorumctl ui`.
pub struct Ui {
    /// The address of the server, such as `127.0.0.1:4711`.
    host: String,
    /// The code of the link.
    code: String,
    _process: Process,
}

impl Ui {
    pub fn start(command: &mut Command) -> Self {
        let mut process = Process::spawn(command.arg("ui").stdout(Stdio::piped()));
        let mut link = String::new();
        BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut link).unwrap();
        let address = link.trim_end().strip_prefix("http://").unwrap();
        let (host, code) = address.split_once("/#").unwrap();
        Self { host: host.to_owned(), code: code.to_owned(), _process: process }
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
    let target = format!("/v1/lead/billing?for=1h&value=leader-{secret_in_query}");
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

/// Chromium, controlled by the DevTools protocol through a pipe: JSON messages that end with a zero
/// byte. Dropping it ends Chromium.
struct Browser {
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    session: Option<String>,
    last_id: u64,
    _process: Process,
    _profile: TempDir,
}

impl Browser {
    /// Starts Chromium. Returns `None` if it does not run for this user, because its sandbox needs
    /// namespaces. The test is then left to root.
    fn start() -> Option<Self> {
        let profile = test_directory();
        // Chromium reads requests from descriptor 3, and writes responses to descriptor 4.
        let script = "exec chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", "--headless", "--remote-debugging-pipe"]);
        command.args(["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
        command.args(["--disable-background-networking", "--disable-component-update"]);
        command.arg(format!("--user-data-dir={}", profile.path().display()));
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox");
        }
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut browser = Self {
            requests: process.0.stdin.take().unwrap(),
            answers: BufReader::new(process.0.stdout.take().unwrap()),
            session: None,
            last_id: 0,
            _process: process,
            _profile: profile,
        };
        if browser.try_call("Browser.getVersion", json!({})).is_none() {
            leave_to_root("Chromium does not run for this user");
            return None;
        }
        Some(browser)
    }

    /// Opens a page in a new tab. Later calls are about this tab.
    fn open(&mut self, link: &str) {
        let tab = self.call("Target.createTarget", json!({"url": link}));
        let tab = json!({"targetId": tab["targetId"], "flatten": true});
        let session = self.call("Target.attachToTarget", tab);
        self.session = session["sessionId"].as_str().map(str::to_owned);
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).expect("Chromium answers")
    }

    /// Sends a request and returns its result. Returns `None` if Chromium has ended.
    fn try_call(&mut self, method: &str, params: Value) -> Option<Value> {
        self.last_id += 1;
        let mut request = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(session) = &self.session {
            request["sessionId"] = json!(session);
        }
        self.requests.write_all(format!("{request}\0").as_bytes()).ok()?;
        loop {
            let mut message = Vec::new();
            self.answers.read_until(0, &mut message).unwrap();
            let message: Value = serde_json::from_slice(message.strip_suffix(b"\0")?).unwrap();
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method}: {message}");
                return Some(message["result"].clone());
            }
        }
    }

    /// Returns the text of an element, as the user sees it.
    fn text(&mut self, element: &str) -> String {
        let expression = format!("document.querySelector('{element}')?.innerText ?? ''");
        let answer = self.call("Runtime.evaluate", json!({"expression": expression}));
        answer["result"]["value"].as_str().unwrap_or_default().to_owned()
    }

    /// Runs a statement in the page.
    fn run(&mut self, statement: &str) {
        let result = self.call("Runtime.evaluate", json!({"expression": statement}));
        assert!(result["exceptionDetails"].is_null(), "{statement}: {result}");
    }

    fn click(&mut self, element: &str) {
        self.run(&format!("document.querySelector('{element}').click()"));
    }

    /// Waits until the text of an element contains `wanted`.
    fn until_shown(&mut self, element: &str, wanted: &str) {
        wait_until(&format!("{element} shows {wanted:?}"), || {
            self.text(element).contains(wanted).then_some(())
        });
    }

    /// Waits until the page names the current leader of these nodes. A starting browser can stall
    /// the machine for long enough to cause an election.
    fn until_leader_shown(&mut self, cluster: &Cluster, nodes: &[usize]) {
        wait_until("the page shows the leader", || {
            let wanted = format!("led by n{}", cluster.agreed_leader(nodes) + 1);
            self.text("#leader").contains(&wanted).then_some(())
        });
    }
}

/// Text that would change the title of the page if the page parsed it as HTML.
const HOSTILE: &str =
    "<img src=x onerror=\"document.title='changed'\"><script>document.title='changed'</script>";

/// Waits for a lock on a connection of its own. Returns the connection when the lock is requested.
fn request_lock(cluster: &Cluster, node: usize, info: &str) -> BufReader<UnixStream> {
    let body = json!({"info": info}).to_string();
    let bytes = request("POST /v1/locks/deploy", STREAM, body.as_bytes());
    BufReader::new(send(cluster.socket(node), &bytes).unwrap())
}

/// Reads a stream until a line contains `wanted`.
fn until_line(stream: &mut impl BufRead, wanted: &str) {
    let mut line = String::new();
    while !line.contains(wanted) {
        line.clear();
        assert!(stream.read_line(&mut line).unwrap() > 0, "the stream ended before {wanted}");
    }
}

#[test]
#[ignore = "slow"]
fn the_page_shows_details_of_members_and_cuts_nothing_at_any_width() {
    /// Shows long names and numbers, and returns the text of all that overflows or is broken.
    const CUT: &str = r"{
        const name = 'w'.repeat(63), number = 2 ** 53 - 1;
        const holders = [{owner: name, held_for: '10s', token: number, info: name,
            info_without_value: name}];
        showOverview({...last.view, cluster: name, leader: name,
            members: Array(9).fill({...last.view.members[0], name, address: name}),
            queues: [{kind: 'lock', name, holders, waiting: 9999}]});
        showKeys({keys: [{key: name, value: name, revision: number}]});
        const lines = it => {
            const range = new Range();
            range.selectNodeContents(it);
            return range.getClientRects().length;
        };
        const all = selector => [...document.querySelectorAll(selector)];
        [...all('html, .member, .scroll, .number').filter(it => it.scrollWidth > it.clientWidth),
         ...all('#members').filter(it => it.scrollHeight > it.clientHeight),
         ...all('td').filter(it => it.innerText === '10s' && lines(it) > 1),
        ].map(it => it.innerText).join()
    }";
    let Some(mut browser) = has(&["chromium"]).then(Browser::start).flatten() else { return };
    let cluster = Cluster::start();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    for detail in [env!("CARGO_PKG_VERSION"), "iB", "89 days left"] {
        browser.until_shown(".member:last-child", detail);
    }
    for width in [320, 390, 900, 1_400] {
        let size = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        browser.call("Emulation.setDeviceMetricsOverride", size);
        let cut = browser.call("Runtime.evaluate", json!({"expression": CUT}));
        assert_eq!(cut["result"]["value"], "", "at {width} pixels: {cut}");
    }
}

/// Kills the leader and lets a lock change hands. Each time, the page must show what the daemon
/// reports. Keys, values and descriptions contain HTML, which must stay text.
#[test]
#[ignore = "slow"]
fn the_page_shows_a_new_leader_and_a_new_holder_without_a_reload() {
    let Some(mut browser) = has(&["chromium"]).then(Browser::start).flatten() else { return };
    let mut cluster = Cluster::start();
    let leader = cluster.leader();
    let [watched, other] = cluster.others(leader);
    let key = percent_encode(HOSTILE.as_bytes(), NON_ALPHANUMERIC).to_string();
    cluster.nodes[watched].put(&key, HOSTILE).expect(201);

    let ui = Ui::start(&mut quorumctl(cluster.socket(watched)));
    browser.open(&ui.link());
    browser.until_leader_shown(&cluster, &[leader, watched, other]);
    browser.until_shown("#records", HOSTILE);

    let mut first = request_lock(&cluster, watched, HOSTILE);
    until_line(&mut first, "held");
    browser.until_shown("#queues", HOSTILE);
    browser.until_shown("#queues", &format!("process {}, user ", std::process::id()));
    let mut second = request_lock(&cluster, other, "the second holder");
    until_line(&mut second, "waiting");
    drop(first);
    until_line(&mut second, "held");
    browser.until_shown("#queues", "the second holder");

    cluster.nodes[leader].kill();
    browser.until_leader_shown(&cluster, &[watched, other]);
    browser.until_shown("#members", "connection lost");
    assert!(browser.text("title").contains("led by"), "the page ran HTML of a key");

    cluster.nodes[watched].kill();
    browser.until_shown("#live", "disconnected");
    browser.until_shown("#outdated", "No connection. This is the state of ");
    cluster.restart_node(leader);
    cluster.restart_node(watched);
    browser.until_shown("#live", "live");
}

#[test]
fn the_page_shows_values_only_on_request() {
    let Some(mut browser) = has(&["chromium"]).then(Browser::start).flatten() else { return };
    let cluster = one_node();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    until_watching(&cluster, || browser.text("#events"));
    write_secrets(&cluster, HOSTILE);
    let (of_key, of_leader) = (format!("key-{HOSTILE}"), format!("leader-{HOSTILE}"));

    browser.until_shown("#queues", "billing");
    browser.until_shown("#events", "app/password");
    browser.until_shown("#records", "app/password");
    let page = browser.text("body");
    assert!(!page.contains("onerror"), "{page}");

    // A click on a key shows only its own value.
    browser.click("#records .key");
    browser.until_shown("#records", &of_key);
    assert_eq!(browser.text("body").matches(HOSTILE).count(), 1);

    browser.click("#values");
    browser.until_shown("#queues", &of_leader);
    browser.until_shown("#events", &of_key);
    assert!(browser.text("title").contains("led by"), "the page ran HTML of a value");

    // This also hides the value of the key that was clicked.
    browser.click("#values");
    let page = browser.text("body");
    assert!(!page.contains("onerror"), "{page}");
}

/// The real commands write the records, so that a change of their format fails here.
#[test]
#[ignore = "slow"]
fn the_page_shows_the_records_of_quorumd_as_sentences() {
    let Some(mut browser) = has(&["chromium"]).then(Browser::start).flatten() else { return };
    let cluster = one_node();
    let ui = Ui::start(&mut quorumctl(cluster.socket(0)));
    browser.open(&ui.link());
    until_watching(&cluster, || browser.text("#events"));

    for (command, sentence) in [
        ("once report --every 1d -- true", "job report succeeded on n1"),
        ("once export --every 1d -- false", "job export failed on n1 with status 1"),
        ("reboot slots 2", "reboot slots are all free"),
    ] {
        quorumctl(cluster.socket(0)).args(command.split(' ')).output().unwrap();
        browser.until_shown("#events", sentence);
        browser.until_shown("#records", sentence);
    }
    browser.click("#values");
    let page = browser.text("body");
    assert!(!page.contains('{'), "{page}");

    browser.run("at('prefix').value = '_'; turnTo('')");
    browser.until_shown("#records", "job export is unfit on n1: exit status 1");
    let records = browser.text("#records");
    assert!(!records.contains('{'), "{records}");

    // A click on the key shows what is stored.
    browser.run("at('prefix').value = 'quorumd-reboot'; turnTo('')");
    browser.until_shown("#records", "reboot slots");
    browser.click("#records .key");
    browser.until_shown("#records", r#"{"slots":{"default":2}"#);
}
