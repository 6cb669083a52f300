//! A cluster with programs in all languages, and the checks with which every scenario ends.

use std::cell::{Cell, Ref, RefCell};
use std::fs::{self, File};
use std::io::Write;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use super::drivers::{self, Language};
use super::journal::{Journal, Violation, Work, now_ms};
use super::link::Link;
use crate::support::harness::{Cluster, Options, Process, signal, wait_within};
use crate::support::http::try_ask;
use crate::support::started::ask_until;

/// The TTL of a call that a scenario lets expire, in milliseconds.
pub const SHORT: u64 = 5_000;
/// A TTL that outlasts every wait, so that no expiry can explain what a test has waited for.
pub const LONG: u64 = 600_000;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Many conditions send requests, which would otherwise keep the daemons busy.
const POLL_PAUSE: Duration = Duration::from_millis(30);

/// How a program reaches its sidecar.
#[derive(Clone, Copy, PartialEq)]
pub enum Setup {
    Plain,
    /// Its client has the `pid` option.
    Pid,
    /// Through a [`Link`].
    Linked,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Lock { slots: usize },
    Lead,
    Mirror,
}

pub const LOCK: Kind = Kind::Lock { slots: 1 };

/// A running driver.
pub struct Program {
    pub language: Language,
    pub link: Option<Link>,
    setup: Setup,
    process: RefCell<Process>,
}

impl Program {
    pub fn signal(&self, sent: Signal) {
        signal(self.process.borrow().0.id(), sent);
    }
}

/// One call of a library.
#[derive(Clone)]
pub struct Call {
    pub id: String,
    pub kind: Kind,
    pub name: String,
    program: Rc<Program>,
}

impl Call {
    /// Sends one of the commands that `drivers/mod.rs` lists.
    pub fn send(&self, command: &str) {
        let mut process = self.program.process.borrow_mut();
        let line = format!("{} {command}\n", self.id);
        process.0.stdin.as_mut().unwrap().write_all(line.as_bytes()).expect(&line);
    }
}

pub struct Scene {
    /// The calls whose programs have not been killed.
    calls: RefCell<Vec<Call>>,
    journal: RefCell<Journal>,
    count: Cell<usize>,
    languages: &'static [Language],
    /// The Raft leader at the start, and its two followers.
    pub hosts: [usize; 3],
    pub cluster: Cluster,
}

impl Scene {
    pub fn start(languages: &'static [Language]) -> Self {
        Self::with(languages, &Options::default())
    }

    pub fn with(languages: &'static [Language], options: &Options) -> Self {
        drivers::serve_if_driver();
        let cluster = Cluster::with(options);
        let journal = RefCell::new(Journal::create(cluster.directory.path()));
        let leader = cluster.leader();
        let [second, third] = cluster.others(leader);
        let (calls, count) = Default::default();
        Self { calls, journal, count, languages, hosts: [leader, second, third], cluster }
    }

    /// Starts a program of each installed language beside this node.
    pub fn programs(&self, node: usize, setup: Setup) -> Vec<Rc<Program>> {
        let (directory, sidecar) = (self.cluster.directory.path(), self.cluster.socket(node));
        let start = |language: &Language| {
            let folder = directory.join(format!("p{}", self.number()));
            fs::create_dir(&folder).unwrap();
            let mut command = language.command(&folder)?;
            let link = (setup == Setup::Linked).then(|| Link::start(folder.join("s"), sidecar));
            let log = File::options().create(true).append(true).open(directory.join("drivers"));
            command.env("QUORUMD_SOCKET", link.as_ref().map_or(sidecar, |link| &link.socket));
            command.env("QUORUMD_DRIVER", if setup == Setup::Pid { "pid" } else { "plain" });
            command.stdin(Stdio::piped()).stdout(self.journal().appender()).stderr(log.unwrap());
            let process = RefCell::new(Process::spawn(&mut command));
            Some(Rc::new(Program { language: *language, link, setup, process }))
        };
        self.languages.iter().filter_map(start).collect()
    }

    fn number(&self) -> usize {
        self.count.replace(self.count.get() + 1)
    }

    pub fn call(&self, program: &Rc<Program>, kind: Kind, name: &str, ttl: u64) -> Call {
        let (verb, slots) = match kind {
            Kind::Lock { slots } => ("lock", slots),
            Kind::Lead => ("lead", 1),
            Kind::Mirror => ("mirror", 1),
        };
        let id = format!("{:?}-{verb}-{}", program.language, self.number());
        let call = Call { id, kind, name: name.to_owned(), program: program.clone() };
        self.journal().note(now_ms(), &call.id, &format!("asks {verb}/{name} {slots}"));
        call.send(&format!("{verb} {name} {ttl} {slots}"));
        self.calls.borrow_mut().push(call.clone());
        call
    }

    /// Lets each program lock and lead a name that belongs to its language.
    pub fn contend(&self, programs: &[Rc<Program>], ttl: u64) -> Vec<Call> {
        let both = |program: &Rc<Program>| {
            let name = format!("{:?}", program.language);
            [LOCK, Kind::Lead].map(|kind| self.call(program, kind, &name, ttl))
        };
        programs.iter().flat_map(both).collect()
    }

    /// Starts a mirror in each program, and waits until they have the keys.
    pub fn mirrors(&self, programs: &[Rc<Program>]) -> Vec<Call> {
        for key in ["app/changed", "app/deleted", "app/kept", "apple"] {
            self.ask("PUT", &format!("/v1/kv/{key}"), "1");
        }
        let start = |program| self.call(program, Kind::Mirror, "app/", 0);
        let mirrors = Vec::from_iter(programs.iter().map(start));
        self.until_last(&mirrors, "current app/changed=1,app/deleted=1,app/kept=1");
        mirrors
    }

    /// Changes the mirrored keys, and returns what a mirror reports once it has caught up.
    pub fn change_keys(&self) -> &'static str {
        let changes = r#"{"then": [{"put": {"key": "app/changed", "value": "2"}},
            {"put": {"key": "app/added", "value": "2"}}, {"delete": {"key": "app/deleted"}}]}"#;
        self.ask("POST", "/v1/txn", changes);
        "current app/added=2,app/changed=2,app/kept=1"
    }

    /// Repeats a request at the third host until it succeeds. No program runs there.
    pub fn ask(&self, method: &str, target: &str, body: &str) {
        ask_until(&self.cluster.nodes[self.hosts[2]].admin_socket(), method, target, body);
    }

    pub fn view(&self, target: &str) -> Value {
        let socket = self.cluster.nodes[self.hosts[2]].admin_socket();
        self.until(&format!("{target} can be read"), || {
            let response = try_ask(&socket, &format!("GET {target}"), &[], b"").ok()?;
            matches!(response.status, 200 | 404).then(|| response.json())
        })
    }

    /// Returns all leases, except those that members have for themselves.
    pub fn leases(&self) -> Vec<Value> {
        let mut leases = self.view("/v1/leases")["leases"].as_array().unwrap().clone();
        leases.retain(|lease| lease["bind"] != "node" && lease["info"] != "lists a standby");
        leases
    }

    /// Returns the tokens of the holders and then of the waiters, in the queue of this call.
    pub fn queue(&self, call: &Call) -> Vec<u64> {
        let (path, fields) = match call.kind {
            Kind::Lead => ("elections", ["leader", "candidates"]),
            _ => ("locks", ["holders", "waiters"]),
        };
        let view = self.view(&format!("/v1/{path}/{}", call.name));
        let entries = fields.iter().flat_map(|field| match &view[field] {
            Value::Array(entries) => entries.as_slice(),
            entry => std::slice::from_ref(entry),
        });
        entries.filter_map(|entry| entry["token"].as_u64()).collect()
    }

    #[track_caller]
    pub fn until_queues_have(&self, length: usize, calls: &[Call]) {
        for call in calls {
            let what = format!("the queue of {} has {length} entries", call.id);
            self.until(&what, || (self.queue(call).len() == length).then_some(()));
        }
    }

    #[track_caller]
    pub fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        wait_within(WAIT_TIMEOUT, what, || {
            let found = condition();
            if found.is_none() {
                std::thread::sleep(POLL_PAUSE);
            }
            found
        })
    }

    fn journal(&self) -> Ref<'_, Journal> {
        self.journal.borrow_mut().update();
        self.journal.borrow()
    }

    /// Reads something from the newest work of a call, if it has any.
    pub fn work<T>(&self, call: &Call, read: impl FnOnce(&Work) -> T) -> Option<T> {
        self.journal().works.iter().rfind(|work| work.call == call.id).map(read)
    }

    /// Waits until the newest work of each call meets a condition.
    #[track_caller]
    pub fn until_work(&self, calls: &[Call], what: &str, condition: impl Fn(&Work) -> bool) {
        for call in calls {
            let what = format!("the work of {} {what}", call.id);
            self.until(&what, || self.work(call, &condition)?.then_some(()));
        }
    }

    /// Waits for work that is not cancelled. A waiter that starves fails here.
    #[track_caller]
    pub fn until_working(&self, calls: &[Call]) {
        self.until_work(calls, "runs", |work| !work.is_cancelled && !work.steps.is_empty());
    }

    /// Returns the reports of a call that begin with this word, without the word.
    pub fn reports(&self, call: &Call, word: &str) -> Vec<String> {
        let journal = self.journal();
        let own = journal.reports.iter().filter(|(id, _)| *id == call.id);
        own.filter_map(|(_, text)| Some(text.strip_prefix(word)?.trim().to_owned())).collect()
    }

    /// Waits until the last state of each mirror is this one.
    #[track_caller]
    pub fn until_last(&self, mirrors: &[Call], state: &str) {
        for mirror in mirrors {
            self.until(&format!("{} is {state}", mirror.id), || {
                self.reports(mirror, "is").pop().filter(|last| last == state)
            });
        }
    }

    /// Waits until a call has returned, and returns how.
    #[track_caller]
    pub fn outcome(&self, call: &Call) -> String {
        self.until(&format!("{} returns", call.id), || self.reports(call, "returned").pop())
    }

    /// Lets each work write under its fence, and checks both its report and the key.
    #[track_caller]
    pub fn expect_writes(&self, calls: &[Call], expected: &str) {
        let before = Vec::from_iter(calls.iter().map(|call| self.reports(call, "write").len()));
        for (call, before) in calls.iter().zip(&before) {
            call.send(&format!("write fenced/{}/{before}", call.id));
        }
        for (call, before) in calls.iter().zip(before) {
            let what = format!("{} has written", call.id);
            let said = self.until(&what, || self.reports(call, "write").into_iter().nth(before));
            assert_eq!(said, expected, "the write of {}", call.id);
            let keys = self.view(&format!("/v1/kv?prefix=fenced/{}/{before}", call.id));
            let is_stored = !keys["keys"].as_array().unwrap().is_empty();
            assert_eq!(is_stored, expected == "admitted", "the key of {}", call.id);
        }
    }

    pub fn kill(&self, programs: &[Rc<Program>]) {
        let is_killed = |call: &mut Call| programs.iter().any(|it| Rc::ptr_eq(it, &call.program));
        let calls = Vec::from_iter(self.calls.borrow_mut().extract_if(.., is_killed));
        let time = now_ms();
        for program in programs {
            program.signal(Signal::KILL);
            program.process.borrow_mut().until_ended();
        }
        for call in calls {
            let end = if call.program.setup == Setup::Pid { "ended" } else { "killed" };
            self.journal().note(time, &call.id, end);
        }
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.journal().violations()
    }

    /// Cancels these calls, lets their works finish, and waits until they have returned.
    #[track_caller]
    pub fn end(&self, calls: &[Call]) {
        calls.iter().for_each(|call| call.send("cancel"));
        for call in calls {
            // A waiter may get its turn just before it is cancelled, and miss the first command.
            self.until(&format!("{} returns", call.id), || {
                call.send("finish");
                self.reports(call, "returned").pop()
            });
        }
    }

    /// Ends all calls while their programs keep running. Checks that they leave nothing behind, and
    /// that the whole journal shows no violation.
    #[track_caller]
    pub fn finish(self) {
        self.end(&self.calls.borrow());
        self.until("no lease is left behind", || self.leases().is_empty().then_some(()));
        assert_eq!(self.violations(), []);
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("---- the journal, without the steps ----");
            for (call, text) in &self.journal().reports {
                eprintln!("{call} {text}");
            }
            let log = fs::read_to_string(self.cluster.directory.path().join("drivers"));
            eprintln!("---- the drivers ----\n{}", log.unwrap_or_default());
            eprintln!("---- violations ----\n{:#?}", self.violations());
            let socket = self.cluster.nodes[self.hosts[2]].admin_socket();
            let leases = try_ask(&socket, "GET /v1/leases", &[], b"").map(|it| it.text());
            eprintln!("---- leases ----\n{}", leases.unwrap_or_default());
        }
    }
}
