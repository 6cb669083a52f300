//! The driver of the Rust library. `mod.rs` describes its commands and reports.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io::{Write, stdin, stdout};
use std::rc::Rc;
use std::time::Duration;

use quorumd::client::{AcquireOptions, Client, Code, Error, Fence, PutOptions, WriteOptions};
use tokio::sync::Notify;
use tokio::task::{LocalSet, spawn_blocking, spawn_local};

use super::GRACE_MS;
use crate::libraries::journal::now_ms;

#[derive(Default)]
struct Call {
    id: String,
    is_working: Cell<bool>,
    is_cancelled: Cell<bool>,
    is_finished: Cell<bool>,
    /// Dropping a call would end its work, so `cancel` drops only a call without one.
    dropped: Notify,
    fence: RefCell<Option<Fence>>,
}

/// Reports the end of a work, even if the library drops it.
struct Working<'a>(&'a Call);

impl Drop for Working<'_> {
    fn drop(&mut self) {
        if !self.0.is_finished.get() {
            self.0.say(now_ms(), "stops 0");
        }
        self.0.say(now_ms(), "ended");
        self.0.is_working.set(false);
        if self.0.is_cancelled.get() {
            self.0.dropped.notify_one();
        }
    }
}

impl Call {
    fn say(&self, at: u64, report: &str) {
        stdout().write_all(format!("{at} {} {report}\n", self.id).as_bytes()).unwrap();
    }

    async fn work(&self, token: u64, fence: Fence, remaining: impl Fn() -> Duration) {
        self.is_finished.set(false);
        self.is_working.set(true);
        self.fence.replace(Some(fence));
        self.say(now_ms(), &format!("began {token}"));
        let _working = Working(self);
        while !self.is_finished.get() {
            let step = if self.is_cancelled.get() { "stops" } else { "works" };
            self.say(now_ms(), &format!("{step} {}", remaining().as_millis()));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn lock(
        &self,
        client: &Client,
        name: &str,
        options: AcquireOptions,
    ) -> Result<(), Error> {
        let call = client.run_locked(name, &options, async |hold| {
            self.work(hold.token(), hold.fence(), || hold.remaining()).await;
        });
        self.unless_dropped(call).await
    }

    async fn lead(&self, client: &Client, name: &str, ttl: Duration) -> Result<(), Error> {
        let mut candidate = client.candidate(name);
        let call = candidate.run_with_ttl(Duration::from_millis(GRACE_MS), ttl, async |it| {
            self.work(it.token(), it.fence(), || it.remaining()).await;
        });
        let result = self.unless_dropped(call).await;
        if self.is_cancelled.get() {
            candidate.leave().await?;
        }
        result
    }

    async fn mirror(&self, client: &Client, prefix: &str) -> Result<(), Error> {
        let mut mirror = client.mirror(prefix).with_stale_after(Duration::from_secs(1));
        let call = async {
            loop {
                // The timer drops the future again and again, as in a program's `select!`.
                let next = tokio::time::timeout(Duration::from_millis(100), mirror.next());
                let Ok(state) = next.await else { continue };
                // Only the first state can fail like this. The other clients retry by an option.
                if state.as_ref().is_err_and(Error::is_transient) {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
                let state = state?;
                let pairs = state
                    .values
                    .iter()
                    .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
                let word = if state.stale { "stale" } else { "current" };
                self.say(now_ms(), &format!("is {word} {}", Vec::from_iter(pairs).join(",")));
            }
        };
        self.unless_dropped(call).await
    }

    async fn unless_dropped(
        &self,
        call: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        tokio::select! {
            result = call => result,
            () = self.dropped.notified() => Ok(()),
        }
    }

    async fn write(&self, client: &Client, key: &str) {
        let client = client.with_fence(self.fence.borrow().clone().unwrap());
        let write = WriteOptions::retrying(Duration::from_secs(60));
        let options = PutOptions { write, ..PutOptions::default() };
        let said = match client.put_with(key, "", &options).await {
            Ok(_) => "admitted".to_owned(),
            Err(error) if error.code() == Some(Code::LockNotHeld) => "refused".to_owned(),
            Err(error) => error.to_string(),
        };
        self.say(now_ms(), &format!("write {said}"));
    }

    async fn obey(self: Rc<Self>, command: String) {
        let has_pid = std::env::var("QUORUMD_DRIVER").unwrap() == "pid";
        let client = if has_pid { Client::from_env().with_pid() } else { Client::from_env() };
        let millis = |text: &str| Duration::from_millis(text.parse().unwrap());
        let result = match Vec::from_iter(command.split_whitespace())[..] {
            ["lock", name, ttl, slots] => {
                let (ttl, slots) = (Some(millis(ttl)), slots.parse().ok());
                // Without `pid`, the lock is to behave as in Go and Node, even on a member.
                let outlives_process = !has_pid;
                let options = AcquireOptions { ttl, slots, outlives_process, ..Default::default() };
                self.lock(&client, name, options).await
            }
            ["lead", name, ttl, _] => self.lead(&client, name, millis(ttl)).await,
            ["mirror", prefix, ..] => self.mirror(&client, prefix).await,
            ["write", key] => return self.write(&client, key).await,
            ["finish"] => return self.is_finished.set(true),
            ["cancel"] => {
                self.is_cancelled.set(true);
                if !self.is_working.get() {
                    self.dropped.notify_one();
                }
                return;
            }
            _ => panic!("unknown command {command:?}"),
        };
        match result {
            Ok(()) => self.say(now_ms(), "returned ok"),
            Err(Error::Lost(_)) => self.say(now_ms(), "returned lost"),
            Err(error) => self.say(now_ms(), &format!("returned {error}")),
        }
    }
}

pub fn main() -> ! {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let mut calls: HashMap<String, Rc<Call>> = HashMap::new();
        while let Some(Ok(line)) = spawn_blocking(|| stdin().lines().next()).await.unwrap() {
            let (id, command) = line.split_once(' ').unwrap();
            let new = || Rc::new(Call { id: id.to_owned(), ..Call::default() });
            let call = calls.entry(id.to_owned()).or_insert_with(new);
            spawn_local(call.clone().obey(command.to_owned()));
        }
    });
    std::process::exit(0)
}
