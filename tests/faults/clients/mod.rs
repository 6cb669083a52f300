//! The programs that use the cluster and record what they are told. Each is a process of this test
//! program, so that faults can kill and stop it.

mod candidates;
pub mod counters;
mod further;
mod habits;
mod holders;
mod leaders;
pub mod registers;
mod timed;
mod watcher;

use std::path::{Path, PathBuf};
use std::thread::{scope, sleep};
use std::time::Duration;

use quorumd::base::Rng;
use serde_json::Value;

use crate::history::{Event, MILLISECOND, Recorder, Time, now};
use crate::support::http::Stream;

/// What each thread of a client has.
pub struct Client {
    socket: PathBuf,
    recorder: Recorder,
    rng: Rng,
}

/// Returns the command that starts a client. Only `work` and `serve` have a `lock`.
pub fn command_line(client: &str, lock: &str) -> Vec<String> {
    let line = format!(
        "env FAULTS_CLIENT={client} FAULTS_LOCK={lock} /proc/{}/exe --exact clients::run_client \
         --ignored --nocapture",
        std::process::id()
    );
    line.split(' ').map(str::to_owned).collect()
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|error| panic!("{name}: {error}"))
}

impl Client {
    fn from_environment() -> Self {
        let history = variable("FAULTS_HISTORY");
        let recorder = Recorder::open(Path::new(&history), &variable("FAULTS_HOST"));
        let rng = Rng::new(now().cast_unsigned());
        Self { socket: variable("QUORUMD_SOCKET").into(), recorder, rng }
    }

    /// Uses the agent of this host in place of its daemon, if it has one.
    fn prefer_agent(self) -> Self {
        Self { socket: std::env::var_os("FAULTS_AGENT").map_or(self.socket, PathBuf::from), ..self }
    }

    fn pause(&mut self, most_milliseconds: u64) {
        sleep(Duration::from_millis(self.rng.between(most_milliseconds / 2, most_milliseconds)));
    }

    /// Returns the time at which a hold that begins now will end.
    fn end_of_hold(&mut self) -> Time {
        now() + self.rng.between(200, 3_000).cast_signed() * MILLISECOND
    }

    /// Records the response that grants a step or a timed lock, and returns its token.
    fn record_grant(&self, name: &str, sent: Time, granted: &Value) -> u64 {
        let token = granted["token"].as_u64().unwrap();
        let revision = granted["revision"].as_u64().unwrap();
        self.recorder.record(Event::Granted { name: name.to_owned(), token, sent, revision });
        token
    }

    /// Ends the process, which releases the locks of its other threads too.
    fn exit(&self, status: i32) -> ! {
        self.recorder.record(Event::Ending { process: std::process::id() });
        std::process::exit(status)
    }

    /// Runs under `quorumctl lock` or `quorumctl once`.
    fn work(mut self) {
        if let Ok(due) = std::env::var("QUORUMD_DUE") {
            self.recorder.record(Event::JobStarted { due });
        }
        // Some commands run for longer than their lease can last without a renewal.
        let end = self.end_of_hold() + if self.rng.chance(1, 3) { 6_000 * MILLISECOND } else { 0 };
        self.work_until(end);
    }

    fn work_until(mut self, end: Time) {
        let (lock, token) = (variable("FAULTS_LOCK"), variable("QUORUMD_TOKEN").parse().unwrap());
        while now() < end {
            self.recorder.record(Event::Working { lock: lock.clone(), token });
            self.pause(40);
        }
    }
}

/// Returns the messages of a stream until it ends, or is silent for longer than the manual allows.
fn messages(stream: &Stream) -> impl Iterator<Item = Value> {
    std::iter::from_fn(|| Some(stream.line_within(Duration::from_secs(15)).ok()?.json()))
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// The main function of the clients.
#[test]
#[ignore = "a program that other tests start"]
fn run_client() {
    let name = variable("FAULTS_CLIENT");
    let threads: &[fn(Client)] = match name.as_str() {
        "keys" => &[
            |client| registers::by_http(client.prefer_agent()),
            registers::by_etcd,
            |client| registers::by_rust(client.prefer_agent()),
            |client| counters::under_lock(client.prefer_agent()),
            |client| counters::under_steps(client.prefer_agent()),
            |client| watcher::watch(client.prefer_agent()),
        ],
        "holders" => &[
            holders::by_http,
            holders::by_http,
            holders::by_rust,
            holders::for_long,
            |client| candidates::as_process(client.prefer_agent()),
            |client| candidates::with_id(client.prefer_agent()),
            |client| candidates::erratically(client.prefer_agent()),
            |client| candidates::slowly(client.prefer_agent()),
            |client| leaders::with_short_ttl(client.prefer_agent()),
            |client| timed::hold_locks(client.prefer_agent()),
        ],
        "serve" => &[|client| client.work_until(Time::MAX)],
        _ => &[Client::work],
    };
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        Client::from_environment().exit(101)
    }));
    scope(|scope| {
        for thread in threads {
            let client = Client::from_environment();
            scope.spawn(move || thread(client));
        }
    });
}
