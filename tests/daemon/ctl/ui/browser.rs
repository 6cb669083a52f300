//! Controls Chromium as a user does, with the mouse and the keyboard.

use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::harness::{Cluster, Process, has, leave_to_root, test_directory, wait_until};

/// One Chromium can keep two cores busy, so several would starve the daemons of all tests.
static ONLY_BROWSER: Mutex<()> = Mutex::new(());

/// Chromium, controlled by the DevTools protocol through a pipe: JSON messages that end with a zero
/// byte. Dropping it ends Chromium.
pub struct Browser {
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    session: Option<String>,
    last_id: u64,
    _process: Process,
    _profile: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Browser {
    /// Starts Chromium. Returns `None` if it is missing, or if it does not run for this user,
    /// because its sandbox needs namespaces. The test is then left to root.
    pub fn start() -> Option<Self> {
        if !has(&["chromium"]) {
            return None;
        }

        let turn = ONLY_BROWSER.lock().unwrap_or_else(PoisonError::into_inner);
        let profile = test_directory();
        // Chromium reads requests from descriptor 3, and writes responses to descriptor 4.
        let script = "exec chromium \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
        let mut command = Command::new("sh");
        command.args(["-c", script, "sh", "--headless", "--remote-debugging-pipe"]);
        command.args(["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]);
        command.args(["--disable-background-networking", "--disable-component-update"]);
        command.arg("--window-size=1400,1200");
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
            _turn: turn,
        };
        if browser.send("Browser.getVersion", json!({})).is_none() {
            leave_to_root("Chromium does not run for this user");
            return None;
        }
        Some(browser)
    }

    /// Opens a page in a new tab. Later calls are about this tab.
    pub fn open(&mut self, link: &str) {
        let tab = self.call("Target.createTarget", json!({"url": link}));
        let tab = json!({"targetId": tab["targetId"], "flatten": true});
        let session = self.call("Target.attachToTarget", tab);
        self.session = session["sessionId"].as_str().map(str::to_owned);
    }

    pub fn call(&mut self, method: &str, params: Value) -> Value {
        let response = self.send(method, params).expect("Chromium responds");
        assert!(response["error"].is_null(), "{method}: {response}");
        response["result"].clone()
    }

    /// Sends a request and returns its response. Returns `None` if Chromium has ended.
    fn send(&mut self, method: &str, params: Value) -> Option<Value> {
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
                return Some(message);
            }
        }
    }

    /// Opens a link in the same tab, and waits until the page has loaded anew.
    pub fn go_to(&mut self, link: &str) {
        self.run("window.isOld = true");
        self.call("Page.navigate", json!({"url": link}));
        wait_until("the page has loaded", || {
            // Chromium refuses the request while it replaces the page.
            let response = self.send("Runtime.evaluate", json!({"expression": "!window.isOld"}))?;
            (response["result"]["result"]["value"] == true).then_some(())
        });
    }

    /// Returns the text of an element, as the user sees it.
    pub fn text(&mut self, element: &str) -> String {
        let expression = format!("document.querySelector('{element}')?.innerText ?? ''");
        let answer = self.call("Runtime.evaluate", json!({"expression": expression}));
        answer["result"]["value"].as_str().unwrap_or_default().to_owned()
    }

    /// Runs JavaScript in the page, and returns its last value.
    pub fn run(&mut self, script: &str) -> Value {
        let request = json!({"expression": script, "returnByValue": true, "awaitPromise": true});
        let result = self.call("Runtime.evaluate", request);
        assert!(result["exceptionDetails"].is_null(), "{script}: {result}");
        result["result"]["value"].clone()
    }

    /// The page moves while it is live, so this does not aim with the mouse.
    pub fn click(&mut self, element: &str) {
        let is_visible = format!("document.querySelector('{element}').checkVisibility()");
        assert_eq!(self.run(&is_visible), true, "{element} is hidden");
        self.run(&format!("document.querySelector('{element}').click()"));
    }

    /// Replaces the text of an input field.
    pub fn type_into(&mut self, element: &str, text: &str) {
        self.run(&format!(
            "{{ const it = document.querySelector('{element}'); it.focus(); it.select() }}"
        ));
        self.call("Input.insertText", json!({"text": text}));
    }

    /// Presses Enter on the element that has the focus.
    pub fn press_enter(&mut self) {
        for kind in ["keyDown", "keyUp"] {
            let event = json!({"type": kind, "key": "Enter", "text": "\r"});
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Drags the mouse along the first line of an element, and returns the selected text.
    pub fn drag_over(&mut self, element: &str) -> String {
        let corner = self
            .run(&format!("document.querySelector('{element}').getBoundingClientRect().toJSON()"));
        let [left, top] = ["left", "top"].map(|side| corner[side].as_f64().unwrap());
        for (kind, x) in [("mousePressed", 12.0), ("mouseMoved", 200.0), ("mouseReleased", 200.0)] {
            let event = json!({"type": kind, "x": left + x, "y": top + 16.0, "button": "left",
                "clickCount": 1});
            self.call("Input.dispatchMouseEvent", event);
        }
        self.selection()
    }

    pub fn selection(&mut self) -> String {
        self.run("getSelection().toString()").as_str().unwrap().to_owned()
    }

    /// Delays each later response to the page.
    pub fn add_latency(&mut self, milliseconds: u32) {
        self.call("Network.enable", json!({}));
        let conditions = json!({"offline": false, "latency": milliseconds,
            "downloadThroughput": -1, "uploadThroughput": -1});
        self.call("Network.emulateNetworkConditions", conditions);

        let timed = "(async start => (await fetch('/'), Date.now() - start))(Date.now())";
        let took = self.run(timed).as_u64().unwrap();
        assert!(took > u64::from(milliseconds / 2), "a request took only {took} ms");
    }

    /// Waits until the text of an element contains `wanted`, and returns the text.
    #[track_caller]
    pub fn until_shown(&mut self, element: &str, wanted: &str) -> String {
        wait_until(&format!("{element} shows {wanted:?}"), || {
            Some(self.text(element)).filter(|text| text.contains(wanted))
        })
    }

    /// Waits until the page names the current leader of these nodes. A starting browser can stall
    /// the machine for long enough to cause an election.
    pub fn until_leader_shown(&mut self, cluster: &Cluster, nodes: &[usize]) {
        wait_until("the page shows the leader", || {
            let wanted = format!("led by n{}", cluster.agreed_leader(nodes) + 1);
            self.text("#leader").contains(&wanted).then_some(())
        });
    }
}
