//! Calls the Rust library for `benches/scale`.
//!
//! Each line of the input is a JSON list of a method and its arguments, and gets one line with the
//! result. `over_http.py` describes the methods.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use quorumd::client::{
    AcquireOptions, BarrierOptions, CampaignOptions, Candidate, Client, Compare, CompareOp,
    DurationText, Field, GrantLeaseRequest, HexId, LogOptions, Operand, ReadOptions, Record,
    Registration, Target, TimedLock, TimedLockOptions, TxnOperation, TxnRequest, UndoOptions,
    Watch, WatchMessage, WatchOptions, WriteOptions,
};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

/// No lease, lock or step ends by itself during a trial.
const LONG: Duration = Duration::from_secs(600);
const RESTORE_CHUNK_BYTES: usize = 64 * 1024;

// The main thread blocks on the input, so the library's tasks need another thread.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let socket = std::env::args().nth(1).context("usage: scale_client SOCKET")?;
    let client = Client::new(socket);
    let mut open = Open::default();
    for line in std::io::stdin().lines() {
        let request = Request(serde_json::from_str(&line?)?);
        let result = call(&client, &mut open, &request).await?;
        println!("{}", serde_json::to_string(&result)?);
    }
    Ok(())
}

/// A method, followed by its arguments.
struct Request(Value);

impl Request {
    fn text(&self, index: usize) -> Result<&str> {
        self.0[index].as_str().context("an argument is not a string")
    }

    fn bytes(&self, index: usize) -> Result<Bytes> {
        Ok(self.text(index)?.to_owned().into())
    }

    fn number(&self, index: usize) -> Result<u64> {
        self.0[index].as_u64().context("an argument is not a number")
    }

    fn lease(&self) -> Result<HexId> {
        Ok(serde_json::from_value(self.0[1].clone())?)
    }
}

/// What earlier requests have started.
#[derive(Default)]
struct Open {
    watches: Vec<Watch>,
    registrations: Vec<Registration>,
    locks: Vec<TimedLock>,
    candidates: BTreeMap<String, Candidate>,
    waiters: Vec<JoinHandle<Result<u64>>>,
}

/// Runs the methods that return something.
async fn call(client: &Client, open: &mut Open, request: &Request) -> Result<Value> {
    let write = WriteOptions::default();
    Ok(match request.text(0)? {
        "get" => json!(client.get(request.text(1)?).await?.map(|record| pair(record).1)),
        "create_all" => json!(client.txn(&creation(&request.0[1])?, &write).await?.succeeded),
        "list_keys" => client.list_all(request.text(1)?).await?.into_iter().map(pair).collect(),
        "delete_prefix" => json!(client.delete_prefix(request.text(1)?, &write).await?.deleted),
        "history" => {
            let options = LogOptions { limit: Some(request.number(2)?), ..LogOptions::default() };
            let changes = client.log(request.text(1)?, &options).await?.changes;
            changes.into_iter().map(|change| text(&change.value.unwrap_or_default())).collect()
        }
        "watch" => {
            let options = WatchOptions { initial: true, ..WatchOptions::default() };
            let mut watch = client.watch(Target::Prefix(request.bytes(1)?), options);
            let records = snapshot(&mut watch).await?;
            open.watches.push(watch);
            records.into_iter().map(pair).collect()
        }
        "next_changes" => {
            let mut changes = Vec::new();
            for watch in &mut open.watches {
                changes.extend(next_change(watch).await?);
            }
            json!(changes)
        }
        "grant" => {
            let ttl = Some(DurationText(LONG));
            let wanted = GrantLeaseRequest { ttl, ..GrantLeaseRequest::default() };
            json!(client.grant_lease(&wanted, &write).await?.answer.lease)
        }
        "leases" => client.leases().await?.leases.iter().map(|it| it.lease.to_string()).collect(),
        "lock_for" => {
            let options = TimedLockOptions::default();
            let lock = client.lock_for(request.text(1)?, LONG, &options).await?;
            let token = lock.token();
            open.locks.push(lock);
            json!(token)
        }
        "locks" => client.locks().await?.locks.iter().map(|view| text(&view.name)).collect(),
        "step" => {
            let name = request.text(1)?;
            let entry = open.candidates.entry(request.text(2)?.to_owned());
            let candidate = entry.or_insert_with(|| client.candidate(name));
            json!(candidate.step(LONG, Duration::ZERO).await?.map(|step| step.token))
        }
        "turns" => {
            let mut tokens = Vec::new();
            for waiter in open.waiters.drain(..) {
                tokens.push(waiter.await??);
            }
            json!(tokens)
        }
        "services" => {
            let services = client.services(&ReadOptions::default()).await?.services;
            services.into_iter().map(|view| view.name).collect()
        }
        _ => {
            perform(client, open, request).await?;
            Value::Null
        }
    })
}

/// Runs the methods that return nothing.
async fn perform(client: &Client, open: &mut Open, request: &Request) -> Result<()> {
    let write = WriteOptions::default();
    match request.text(0)? {
        "put" => _ = client.put(request.text(1)?, request.bytes(2)?).await?,
        "delete" => _ = client.delete(request.text(1)?).await?,
        "undo" => _ = client.undo(request.text(1)?, &UndoOptions::default()).await?,
        "forget" => _ = client.forget(&Target::Prefix(request.bytes(1)?), &write).await?,
        "keep_alive" => _ = client.keep_alive(request.lease()?).await?,
        "revoke" => _ = client.revoke_lease(request.lease()?, &write).await?,
        "register" => {
            let registration = client.register(request.text(1)?, request.bytes(2)?, LONG).await?;
            open.registrations.push(registration);
        }
        "unregister_all" => {
            for registration in open.registrations.drain(..) {
                registration.close().await?;
            }
        }
        "unlock_all" => {
            for lock in open.locks.drain(..) {
                lock.release().await?;
            }
        }
        "leave_all" => {
            for candidate in std::mem::take(&mut open.candidates).into_values() {
                candidate.leave().await?;
            }
        }
        "join" => {
            let (kind, name) = (request.text(1)?.to_owned(), request.bytes(2)?);
            let turn = take_turn(client.clone(), kind, name, request.number(3)?.try_into()?);
            open.waiters.push(tokio::spawn(turn));
        }
        "backup" => backup(client, request.text(1)?).await?,
        "restore" => restore(client, request.text(1)?).await?,
        method => bail!("there is no method {method}"),
    }
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn pair(record: Record) -> (String, String) {
    (text(&record.key), text(&record.value.unwrap_or_default()))
}

fn creation(pairs: &Value) -> Result<TxnRequest> {
    let pairs: BTreeMap<String, String> = serde_json::from_value(pairs.clone())?;
    let mut request = TxnRequest::default();
    for (key, value) in pairs {
        let key = Bytes::from(key);
        request.compares.push(Compare {
            key: key.clone(),
            field: Field::Version,
            op: CompareOp::Equal,
            value: Operand::Number(0),
        });
        request.then.push(TxnOperation::Put { key, value: value.into(), lease: None });
    }
    Ok(request)
}

async fn snapshot(watch: &mut Watch) -> Result<Vec<Record>> {
    let mut records = Vec::new();
    loop {
        match watch.next().await? {
            WatchMessage::Snapshot { keys, .. } => records.extend(keys),
            WatchMessage::Synced { .. } => return Ok(records),
            _ => {}
        }
    }
}

async fn next_change(watch: &mut Watch) -> Result<Vec<(String, String)>> {
    loop {
        if let WatchMessage::Changes { events, .. } = watch.next().await? {
            return Ok(events.into_iter().map(|event| pair(event.record)).collect());
        }
    }
}

async fn take_turn(client: Client, kind: String, name: Bytes, count: u32) -> Result<u64> {
    let ttl = Some(LONG);
    let hold = match kind.as_str() {
        "barriers" => {
            let options = BarrierOptions { ttl, ..BarrierOptions::default() };
            return Ok(client.wait_at_barrier(name, count, &options).await?);
        }
        "elections" => {
            client.lead(name, &CampaignOptions { ttl, ..CampaignOptions::default() }).await?
        }
        _ => {
            let options = AcquireOptions { ttl, slots: Some(count), ..AcquireOptions::default() };
            client.lock(name, &options).await?
        }
    };
    let token = hold.token();
    hold.release().await?;
    Ok(token)
}

async fn backup(client: &Client, path: &str) -> Result<()> {
    let mut file = std::fs::File::create(path)?;
    let mut backup = client.backup(&ReadOptions::default()).await?;
    while let Some(chunk) = backup.next().await? {
        file.write_all(&chunk)?;
    }
    Ok(())
}

async fn restore(client: &Client, path: &str) -> Result<()> {
    let backup = Bytes::from(std::fs::read(path)?);
    let (sender, chunks) = tokio::sync::mpsc::channel(backup.len() / RESTORE_CHUNK_BYTES + 1);
    for chunk in backup.chunks(RESTORE_CHUNK_BYTES) {
        sender.try_send(backup.slice_ref(chunk))?;
    }
    drop(sender);
    client.restore(chunks).await?;
    Ok(())
}
