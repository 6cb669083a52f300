//! Watches one key on many hosts, and measures when a change has reached the last of them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::host::Host;
use crate::http1::Http;

const KEY: &str = "app/config";
const VALUE_BYTES: usize = 1024;
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// One watcher on each of some hosts. Dropping it ends the watches.
pub struct Watchers {
    /// When a watcher has received a change, or why its watch has ended.
    arrivals: UnboundedReceiver<Result<Instant>>,
    tasks: JoinSet<()>,
}

#[derive(Deserialize)]
struct Message {
    r#type: String,
}

/// Changes the watched key through the daemon of `host`.
pub async fn change_key(host: &Host) -> Result<()> {
    let (target, value) = (format!("/v1/kv/{KEY}"), "x".repeat(VALUE_BYTES));
    host.api().call("PUT", &target, &value).await.map(drop)
}

impl Watchers {
    pub async fn open(hosts: impl IntoIterator<Item = &Host>) -> Result<Self> {
        let (sender, arrivals) = unbounded_channel();
        let mut tasks = JoinSet::new();
        for host in hosts {
            let watch = timeout(ARRIVAL_TIMEOUT, open_watch(host)).await;
            let watch = watch.with_context(|| format!("{} opens no watch", host.name))??;
            tasks.spawn(report_arrivals(host.name.clone(), watch, sender.clone()));
        }
        Ok(Self { arrivals, tasks })
    }

    /// Waits until every watcher has received one more change. Returns when the last one did.
    pub async fn last_arrival(&mut self) -> Result<Instant> {
        let mut last = None;
        for missing in (1..=self.tasks.len()).rev() {
            let arrival = timeout(ARRIVAL_TIMEOUT, self.arrivals.recv()).await.ok().flatten();
            let arrival = arrival.with_context(|| format!("{missing} hosts lack a change"))??;
            last = last.max(Some(arrival));
        }
        last.context("no host has a watcher")
    }
}

async fn open_watch(host: &Host) -> Result<Http> {
    let mut watch = Http::connect(&host.socket()).await?;
    let head = watch.begin("GET", &format!("/v1/watch?key={KEY}"), b"").await?;
    ensure!(head.status == 200, "{} refuses a watch with status {}", host.name, head.status);
    read_until(&mut watch, "synced").await?;
    Ok(watch)
}

async fn report_arrivals(host: String, mut watch: Http, sender: UnboundedSender<Result<Instant>>) {
    loop {
        let arrival = read_until(&mut watch, "changes").await.map(|()| Instant::now());
        let has_ended = arrival.is_err();
        let arrival = arrival.with_context(|| format!("the watch on {host} has failed"));
        if sender.send(arrival).is_err() || has_ended {
            return;
        }
    }
}

async fn read_until(watch: &mut Http, message_type: &str) -> Result<()> {
    while serde_json::from_slice::<Message>(&watch.line().await?)?.r#type != message_type {}
    Ok(())
}
