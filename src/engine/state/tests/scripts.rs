//! Runs the scripts in `testscripts/`. The name of each script is a claim. The script says why the
//! claim matters, and shows everything that each entry did.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --lib state::tests` writes the expected output again.
//! Read the difference line by line before you commit it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::str::FromStr;

use bytes::Bytes;
use goldenscript::{Argument, ArgumentConsumer, Context};
use quorumd_base::{
    Boot, Epoch, LeaseId, NodeId, RequestId, Revision, Sequence, Span, StageChange, Term, Token,
    WallMillis, limits,
};
use quorumd_testkit::caught_by;
use quorumd_testkit::scripts::run_all;

use crate::state::lease::numbered_lease;
use crate::state::{
    Acquire, Applied, BackupRecord, Bind, Candidacy, Claim, Command, Compare, CompareField,
    CompareOp, Condition, EpochStart, EventKind, Fence, Hold, HoldEnd, Holder, IdempotencyKey,
    LeaseChange, ManageRequest, Mode, NewLease, Operation, Outcome, QueueEntry, QueueKind,
    QueueName, RangeContent, RangeQuery, Record, Refusal, RevisionEvents, Row, RowKey, Selection,
    StateMachine, Txn, TxnOperation, TxnResult, WaitPolicy, check,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Runs all scripts of the folder in order of their names.
#[test]
fn scripts_have_the_expected_output() {
    let count = run_all("state/testscripts", Runner::new);
    assert!(count >= 25, "only {count} scripts were found");
}

fn script(name: &str) {
    crate::fixtures::assert_script(Runner::new(), &format!("state/testscripts/{name}"));
}

caught_by!(DaemonEndsForeignLease, script("lease_ends_by_itself_only_through_its_own_node"));
caught_by!(DedupeOffByOne, script("dedupe_floor_and_boot_make_requests_stale"));
caught_by!(DisconnectReleasesLock, script("disconnected_waiter_spares_a_repeated_request"));
caught_by!(ExpiryIgnoresTerm, script("lease_expiry_names_term_and_generation"));
caught_by!(FenceAcceptsUnclaimed, script("fence_needs_a_claim"));
caught_by!(HostExpiryEndsNewLease, script("lease_expiry_spares_a_host_with_newer_leases"));
caught_by!(SharedOvertakes, script("lock_shared_waits_behind_a_waiting_writer"));

/// A state machine, its saved rows, and the default values for the arguments of commands.
struct Runner {
    machine: StateMachine,
    rows: BTreeMap<RowKey, Row>,
    sequences: BTreeMap<(u64, u64), u64>,
    term: Term,
    wall: WallMillis,
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &Context) -> Result<String> {
        let mut args = command.consume_args();
        let output = match command.name.as_str() {
            "advance" | "clock" | "restart" | "skip" | "term" => {
                self.environment(&command.name, &mut args)?
            }
            "barriers" | "count" | "events" | "get" | "history" | "keys" | "leases" | "list"
            | "holders" | "locks" | "outcomes" | "queue" | "place" | "status" => {
                self.query(&command.name, &mut args)?
            }
            name => self.apply(name, &mut args)?,
        };
        args.reject_next()?;
        check(&self.machine);
        Ok(output)
    }
}

impl Runner {
    fn new() -> Self {
        Self {
            machine: StateMachine::new(Epoch(0)),
            rows: BTreeMap::new(),
            sequences: BTreeMap::new(),
            term: Term(1),
            wall: WallMillis(0),
        }
    }

    /// advance MILLIS | clock MILLIS | term N | skip | restart
    fn environment(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        match name {
            "advance" => self.wall.0 += next::<u64>(args)?,
            "clock" => self.wall.0 = next(args)?,
            "term" => self.term = Term(next(args)?),
            "skip" => self.machine.skip(self.machine.applied_index().next(), self.term),
            "restart" => {
                for change in self.machine.take_unsaved().changes() {
                    match change.row {
                        Some(row) => self.rows.insert(change.key, row),
                        None => self.rows.remove(&change.key),
                    };
                }
                let before = self.machine.digest();
                self.machine = StateMachine::restore(self.rows.clone())?;
                assert_eq!(self.machine.digest(), before, "a restart changed the digest");
            }
            _ => return Err(format!("unknown command {name}").into()),
        }
        Ok(String::new())
    }

    /// Applies an operation. A script can add `node= boot= seq= floor= key= uid= under=`.
    fn apply(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let node: u64 = take(args, "node")?.unwrap_or(1);
        let boot: u64 = take(args, "boot")?.unwrap_or(1);
        let next = self.sequences.entry((node, boot)).or_default();
        let sequence = take(args, "seq")?.unwrap_or(*next + 1);
        *next = sequence.max(*next);
        let request =
            RequestId { node: NodeId(node), boot: Boot(boot), sequence: Sequence(sequence) };
        let floor = Sequence(take(args, "floor")?.unwrap_or(0));
        let uid = take(args, "uid")?.unwrap_or(0);
        let key: Option<String> = take(args, "key")?;
        let idempotency = key.map(|key| IdempotencyKey::new(uid, &key));
        let fence = args.take_key("under").map(fence).transpose()?;
        let operation = self.operation(name, args)?;
        let command =
            Command { request, floor, idempotency, agent: None, fence, uid: None, operation };
        let index = self.machine.applied_index().next();
        let before = self.machine.revision();
        let applied = self.machine.apply(index, self.term, self.wall, &command);
        let made = applied.events.is_some();
        let after = match applied.compacted {
            Some(restored) if restored > before => restored,
            _ if matches!(name, "jump" | "recover") => self.machine.epoch_revision(),
            _ if name == "rise" => before.max(self.machine.revision()),
            _ if made => before.next(),
            _ => before,
        };
        assert_eq!(self.machine.revision(), after, "not one revision per change of keys");
        Ok(self.applied_text(&applied))
    }

    fn operation(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Operation> {
        Ok(match name {
            "put" => Operation::Put {
                condition: condition(args)?,
                lease: self.take_lease(args)?,
                key: self.key(&next::<String>(args)?),
                value: value(&next::<String>(args)?),
            },
            "delete" => {
                let (condition, selection) = (condition(args)?, self.selection(args)?);
                Operation::Delete { selection, condition }
            }
            "txn" => Operation::Txn(self.txn(args)?),
            "grant" => Operation::GrantLease(new_lease(args)?),
            "revoke" => Operation::RevokeLeases { by: take(args, "by")?, leases: leases(args)? },
            "fail" | "finish" => {
                let (by, has_failed) = (take(args, "by")?.unwrap_or(0), name == "fail");
                let lease = lease_id(&next::<String>(args)?)?;
                Operation::RevokeWithCause { lease, by, cause: next(args)?, has_failed }
            }
            "expire" => {
                let term = take(args, "term")?.map_or(self.term, Term);
                let mut leases = Vec::new();
                while let Some(named) = args.next_pos() {
                    let (lease, generation) = named.split_once(':').unwrap_or((named, "1"));
                    leases.push((lease_id(lease)?, generation.parse()?));
                }
                Operation::ExpireLeases { term, leases }
            }
            "step" => Operation::Manage(manage_request(args)?),
            "booted" => Operation::NodeBooted,
            "adopt" => Operation::AdoptLeases { leases: leases(args)? },
            "bind" => Operation::BindLease {
                lease: lease_id(&next::<String>(args)?)?,
                process: next(args)?,
            },
            "epoch" => Operation::StartEpoch { start: None },
            "restore" => self.restore(args)?,
            "compact" => Operation::Compact { revision: Revision(next(args)?) },
            "lock" | "elect" | "meet" => Operation::Acquire(self.acquire(name, args)?),
            "timed" => {
                Operation::AcquireTimed { acquire: self.acquire("lock", args)?, owner: None }
            }
            "lead" => Operation::Lead(candidacy(args)?),
            "claim" => Operation::Claim(Claim {
                generation: take(args, "generation")?.unwrap_or(Claim::NONE_YET),
                queue: queue_name(args)?,
                token: Token(next(args)?),
                ttl: Span::from_secs(10),
                owner: None,
                bounds: None,
            }),
            "recover" => Operation::StartEpoch {
                start: Some(EpochStart { epoch: Epoch(99), revision: Revision(next(args)?) }),
            },
            "jump" => Operation::Jump {
                start: EpochStart { epoch: Epoch(9), revision: Revision(next(args)?) },
                has_lost_writes: false,
            },
            "rise" => Operation::Rise { revision: Revision(next(args)?) },
            "requeue" => Operation::Requeue {
                mode: mode(args)?,
                queue: queue_name(args)?,
                lease: lease_id(&next::<String>(args)?)?,
            },
            "take" => Operation::TakeOverEntry {
                by: take(args, "by")?.unwrap_or(0),
                queue: queue_name(args)?,
                token: Token(next(args)?),
            },
            "take_leases" | "take_idle" => Operation::TakeOverLeases {
                by: take(args, "by")?.unwrap_or(0),
                leases: leases(args)?,
                spares_queues: name == "take_idle",
            },
            "release" => Operation::Release {
                by: take(args, "by")?,
                queue: queue_name(args)?,
                token: Token(next(args)?),
            },
            "format" => {
                let term = take(args, "term")?.map_or(self.term, Term);
                Operation::RaiseFormat { term, format: next(args)? }
            }
            "withdraw" => {
                Operation::Withdraw { queue: queue_name(args)?, token: Token(next(args)?) }
            }
            "cancel" => {
                Operation::CancelWait { queue: queue_name(args)?, token: Token(next(args)?) }
            }
            "proclaim" => Operation::Proclaim {
                name: value(&next::<String>(args)?),
                token: Token(next(args)?),
                value: value(&next::<String>(args)?),
            },
            _ => return Err(format!("unknown command {name}").into()),
        })
    }

    /// restore begin|abort ID | restore keys ID KEY=VALUE... | restore finish ID COUNT
    fn restore(&self, args: &mut ArgumentConsumer<'_>) -> Result<Operation> {
        let (step, id) = (next::<String>(args)?, next(args)?);
        Ok(match step.as_str() {
            "abort" => Operation::AbortRestore { id },
            "begin" => Operation::BeginRestore { id },
            "finish" => Operation::FinishRestore { id, keys: next(args)?, epoch: None },
            "keys" => {
                let mut records = Vec::new();
                while let Some((key, text)) = args.next_key() {
                    records.push(BackupRecord { key: self.key(key), value: value(text) });
                }
                Operation::RestoreKeys { id, records }
            }
            _ => return Err(format!("unknown step {step}").into()),
        })
    }

    /// lock|elect|meet NAME [lease=L1 | bind=B ttl=S] [slots=N] [mode=shared] [value=V] [try]
    fn acquire(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<Acquire> {
        let kind = match name {
            "lock" => QueueKind::Lock,
            "meet" => QueueKind::Barrier,
            _ => QueueKind::Election,
        };
        let queue = QueueName { kind, name: value(&next::<String>(args)?) };
        let holder = match self.take_lease(args)? {
            Some(lease) => Holder::Existing(lease),
            None => Holder::New(new_lease(args)?),
        };
        let slots = take(args, "slots")?.unwrap_or(1);
        let mode = mode(args)?;
        let value = value(&take::<String>(args, "value")?.unwrap_or_default());
        let wait_policy = match args.next_pos() {
            Some("try") => WaitPolicy::Try,
            Some(other) => return Err(format!("unknown argument {other}").into()),
            None => WaitPolicy::Wait,
        };
        Ok(Acquire { queue, holder, slots, mode, value, wait_policy })
    }

    /// txn [if="FIELD KEY OP VALUE"]... [then="put K V [L1]" | "delete K" | "get K"]...
    /// [else=..]... where `K*` is every key with the prefix `K`, and `K..L` is a range. An
    /// operation `if FIELD KEY OP VALUE then put K V` is a nested transaction, which otherwise
    /// reads `K`.
    fn txn(&self, args: &mut ArgumentConsumer<'_>) -> Result<Txn> {
        let mut txn = Txn::default();
        while let Some((list, text)) = args.next_key() {
            let words: Vec<&str> = text.split(' ').collect();
            match list {
                "if" => txn.compares.push(self.compare(&words)?),
                "then" => txn.then.push(self.txn_operation(&words)?),
                "else" => txn.or_else.push(self.txn_operation(&words)?),
                _ => return Err(format!("unknown list {list}").into()),
            }
        }
        Ok(txn)
    }

    fn compare(&self, words: &[&str]) -> Result<Compare> {
        let [field, key, op, value] = words else { return Err("FIELD KEY OP VALUE".into()) };
        let field = match *field {
            "create" => CompareField::CreateRevision(Revision(value.parse()?)),
            "lease" if *value == "none" => CompareField::Lease(LeaseId(0)),
            "lease" => CompareField::Lease(lease_id(value)?),
            "mod" => CompareField::ModRevision(Revision(value.parse()?)),
            "value" => CompareField::Value(Bytes::copy_from_slice(value.as_bytes())),
            "version" => CompareField::Version(value.parse()?),
            _ => return Err(format!("unknown field {field}").into()),
        };
        let op = match *op {
            "==" => CompareOp::Equal,
            ">" => CompareOp::Greater,
            "<" => CompareOp::Less,
            "!=" => CompareOp::NotEqual,
            _ => return Err(format!("unknown operator {op}").into()),
        };
        Ok(Compare { keys: self.select(key), field, op })
    }

    fn txn_operation(&self, words: &[&str]) -> Result<TxnOperation> {
        Ok(match words {
            ["put", key, text] => {
                TxnOperation::Put { key: self.key(key), value: value(text), lease: None }
            }
            ["put", key, text, lease] => {
                let lease = Some(lease_id(lease)?);
                TxnOperation::Put { key: self.key(key), value: value(text), lease }
            }
            ["if", compare @ .., "then", "put", key, text] if compare.len() == 4 => {
                let then = vec![self.txn_operation(&["put", key, text])?];
                let or_else = vec![self.txn_operation(&["get", key])?];
                TxnOperation::Txn(Txn { compares: vec![self.compare(compare)?], then, or_else })
            }
            ["delete", selected] => TxnOperation::Delete(self.select(selected)),
            ["get", selected] => TxnOperation::Get(self.select(selected)),
            _ => return Err(format!("not an operation: {words:?}").into()),
        })
    }

    fn selection(&self, args: &mut ArgumentConsumer<'_>) -> Result<Selection> {
        Ok(self.select(&next::<String>(args)?))
    }

    fn select(&self, text: &str) -> Selection {
        match (text.split_once(".."), text.strip_suffix('*')) {
            (Some((start, end)), _) => {
                Selection::Range { start: self.key(start), end: self.key(end) }
            }
            (None, Some(prefix)) => Selection::Prefix(self.key(prefix)),
            (None, None) => Selection::Key(self.key(text)),
        }
    }

    /// Returns how many leases have a name such as `L1`. A new epoch skips very many numbers.
    fn named_leases(&self) -> u64 {
        self.machine.leases_created.min(100)
    }

    /// Returns a key. `<L1>` in the text stands for the id of the first lease.
    fn key(&self, text: &str) -> Bytes {
        let mut text = text.to_owned();
        for count in 1..=self.named_leases() {
            text = text.replace(&format!("<L{count}>"), &numbered_lease(count).to_string());
        }
        text.into()
    }

    fn take_lease(&self, args: &mut ArgumentConsumer<'_>) -> Result<Option<LeaseId>> {
        args.take_key("lease").map(lease_id).transpose()
    }

    fn query(&self, name: &str, args: &mut ArgumentConsumer<'_>) -> Result<String> {
        let machine = &self.machine;
        let mut text = String::new();
        match name {
            "status" => writeln!(
                text,
                "applied {} revision {} compacted {} leases {} live {} bytes, with history {}{}",
                machine.applied_index(),
                machine.revision(),
                machine.compact_revision(),
                machine.lease_count(),
                machine.live_bytes(),
                machine.history_bytes(),
                match machine.staged_bytes(machine.wall()) {
                    0 => String::new(),
                    bytes => format!(", {bytes} to restore"),
                }
            )?,
            "get" => {
                let at = take(args, "at")?.map(Revision);
                match machine.get(&self.key(&next::<String>(args)?), at) {
                    Ok(Some(record)) => writeln!(text, "{}", self.record_text(&record))?,
                    Ok(None) => writeln!(text, "absent")?,
                    Err(error) => writeln!(text, "error: {error}")?,
                }
            }
            "list" | "keys" | "count" => self.list(name, args, &mut text)?,
            "events" => {
                for events in machine.events_from(Revision(next(args)?)) {
                    text += &self.events_text(events);
                }
            }
            "history" => {
                for (key, row) in machine.all_rows() {
                    if let RowKey::Version(key, revision) = key {
                        let kind = if matches!(row, Row::Tombstone { .. }) {
                            "tombstone"
                        } else {
                            "value"
                        };
                        writeln!(text, "{} r{revision} {kind}", self.bytes_text(&key))?;
                    }
                }
            }
            "leases" => {
                for lease in machine.leases() {
                    writeln!(text, "{}", self.lease_text(lease.id))?;
                }
                let mut lines: Vec<&str> = text.lines().collect();
                lines.sort_unstable();
                text = lines.into_iter().map(|line| format!("{line}\n")).collect();
            }
            "queue" => self.queue_text(&queue_name(args)?, &mut text)?,
            "holders" => {
                let name = queue_name(args)?;
                let present = machine.holders(&name).into_iter();
                let present = present.filter_map(|holder| machine.hold(holder.token));
                for hold in present.chain(machine.past_holds(&name)) {
                    let Hold { token, node, uid, since, .. } = hold;
                    write!(text, "token {token} of user {uid} on node {node} since {}", since.0)?;
                    match hold.end {
                        Some(HoldEnd { at, reason, .. }) => {
                            let end = format!("{reason:?} {}", hold.cause);
                            writeln!(text, " until {}: {}", at.0, end.trim_end())?
                        }
                        None => writeln!(text)?,
                    }
                }
            }
            "barriers" | "locks" => {
                let kind = if name == "locks" { QueueKind::Lock } else { QueueKind::Barrier };
                for name in machine.queues(kind) {
                    writeln!(text, "{}", self.bytes_text(&name.name))?;
                }
            }
            "outcomes" => writeln!(
                text,
                "{} remembered, the oldest since {:?}",
                machine.idempotency_len(),
                machine.oldest_idempotency().map(|wall| wall.0)
            )?,
            "place" => match machine.place(&queue_name(args)?, Token(next(args)?)) {
                Some(place) => {
                    writeln!(text, "{} behind {}", self.lease_name(place.lease), place.ahead)?;
                }
                None => writeln!(text, "none")?,
            },
            _ => return Err(format!("unknown command {name}").into()),
        }
        Ok(text)
    }

    /// list|keys|count [PREFIX | START..END] [after=KEY] [limit=N] [bytes=N] [at=N]
    fn list(&self, name: &str, args: &mut ArgumentConsumer<'_>, text: &mut String) -> Result<()> {
        let query = RangeQuery {
            start_after: take::<String>(args, "after")?.map(Bytes::from),
            limit: take(args, "limit")?.unwrap_or(100),
            bytes_max: take(args, "bytes")?.unwrap_or(limits::PAGE_BYTES_MAX),
            at: take(args, "at")?.map(Revision),
            selection: match args.next_pos().unwrap_or_default() {
                range if range.contains("..") => self.select(range),
                prefix => Selection::Prefix(self.key(prefix)),
            },
            content: match name {
                "list" => RangeContent::Records,
                "keys" => RangeContent::Keys,
                _ => RangeContent::Count,
            },
        };
        match self.machine.range(&query) {
            Ok(page) => {
                for record in &page.records {
                    writeln!(text, "{}", self.record_text(record))?;
                }
                let more = if page.more { ", more" } else { "" };
                writeln!(text, "{} keys at revision {}{more}", page.count, page.revision)?;
            }
            Err(error) => writeln!(text, "error: {error}")?,
        }
        Ok(())
    }

    fn queue_text(&self, name: &QueueName, text: &mut String) -> Result<()> {
        let Some(view) = self.machine.queue(name) else {
            writeln!(text, "nobody")?;
            return Ok(());
        };
        writeln!(text, "slots {}", view.slots)?;
        for (role, entries) in [("holds", &view.holders), ("waits", &view.waiters)] {
            for entry in entries {
                let place = self.machine.place(name, entry.token).expect("it has a place");
                let entry = self.entry_text(entry);
                let released = place.released.map(|revision| format!(", released {revision}"));
                let released = released.unwrap_or_default();
                writeln!(text, "{role}: {entry}, ahead {}{released}", place.ahead)?;
            }
        }
        Ok(())
    }

    fn applied_text(&self, applied: &Applied) -> String {
        let mut text = format!("{}\n", self.outcome_text(&applied.outcome));
        if let Some(events) = &applied.events {
            text += &self.events_text(events);
        }
        for change in &applied.leases {
            text += &match change {
                LeaseChange::Began(lease) => format!("began {}\n", self.lease_text(*lease)),
                LeaseChange::Ended(lease) => format!("ended {}\n", self.lease_name(*lease)),
            };
        }
        for name in &applied.queues {
            let name = format!("{:?} {}", name.kind, self.bytes_text(&name.name));
            text += &format!("queue changed: {name}\n");
        }
        if let Some(revision) = applied.compacted {
            text += &format!("compacted to {revision}\n");
        }
        text
    }

    fn outcome_text(&self, outcome: &Outcome) -> String {
        match outcome {
            Outcome::Acquired { lease, token, ahead, revision } => {
                let lease = self.lease_name(*lease);
                format!("acquired by {lease}, token {token}, ahead {ahead}, revision {revision}")
            }
            Outcome::Granted { lease, revision } => {
                format!("granted {}, revision {revision}", self.lease_name(*lease))
            }
            Outcome::Put { revision, create_revision, version } => {
                format!("ok, revision {revision}, created {create_revision}, version {version}")
            }
            Outcome::Refused(refusal) => format!("refused: {}", self.refusal_text(refusal)),
            Outcome::Txn { succeeded, revision, results } => {
                let branch = if *succeeded { "then" } else { "else" };
                let mut text = format!("ran {branch}, revision {revision}");
                for result in results {
                    text += &format!("\n  {}", self.result_text(result));
                }
                text
            }
            other => format!("{other:?}"),
        }
    }

    fn result_text(&self, result: &TxnResult) -> String {
        match result {
            TxnResult::Deleted(count) => format!("deleted {count}"),
            TxnResult::Got(records) => {
                let records: Vec<String> =
                    records.iter().map(|record| self.record_text(record)).collect();
                format!("got [{}]", records.join(", "))
            }
            TxnResult::Put { create_revision, version } => {
                format!("put, created {create_revision}, version {version}")
            }
            TxnResult::Txn { succeeded, results } => {
                let branch = if *succeeded { "then" } else { "else" };
                let results: Vec<String> =
                    results.iter().map(|result| self.result_text(result)).collect();
                format!("ran {branch}: {}", results.join(", "))
            }
        }
    }

    fn refusal_text(&self, refusal: &Refusal) -> String {
        match refusal {
            Refusal::LeaseNotFound { lease } => format!("no lease {}", self.lease_name(*lease)),
            Refusal::LockHeld { holders } => {
                let holders: Vec<String> =
                    holders.iter().map(|entry| self.entry_text(entry)).collect();
                format!("held by [{}]", holders.join("; "))
            }
            other => format!("{other:?}"),
        }
    }

    fn entry_text(&self, entry: &QueueEntry) -> String {
        let (lease, value) = (self.lease_name(entry.lease), self.bytes_text(&entry.value));
        let shared = if entry.mode == Mode::Shared { ", shared" } else { "" };
        format!("token {}, {lease}{shared}, value {value}", entry.token)
    }

    fn events_text(&self, events: &RevisionEvents) -> String {
        let mut text = String::new();
        for event in &events.events {
            let what = match event.kind {
                EventKind::Put => format!("put {}", self.record_text(&event.record)),
                EventKind::Delete => format!("delete {}", self.bytes_text(&event.record.key)),
            };
            let was = match &event.previous {
                Some(record) => format!(", was {}", self.bytes_text(&record.value)),
                None => String::new(),
            };
            assert_eq!(event.record.mod_revision, events.revision, "another revision in the event");
            text += &format!("r{} {what}{was}\n", events.revision);
        }
        text
    }

    fn record_text(&self, record: &Record) -> String {
        let lease = record.lease.map(|lease| format!(" {}", self.lease_name(lease)));
        format!(
            "{}={} (created {}, changed {}, version {}){}",
            self.bytes_text(&record.key),
            self.bytes_text(&record.value),
            record.create_revision,
            record.mod_revision,
            record.version,
            lease.unwrap_or_default()
        )
    }

    fn lease_text(&self, id: LeaseId) -> String {
        let name = self.lease_name(id);
        // A lease that began and ended within one entry cannot be shown.
        let Some(lease) = self.machine.lease(id) else { return name };
        let parent = lease.parent.map(|parent| format!(" under {}", self.lease_name(parent)));
        let owned = if lease.owned_by_place { " owned by its place" } else { "" };
        let process = lease.process.as_ref().map(|process| format!(" of {process}"));
        let process = process.unwrap_or_default();
        let generation = match lease.generation {
            1 => String::new(),
            generation => format!(" generation {generation}"),
        };
        let keys: Vec<String> = lease.keys.iter().map(|key| self.bytes_text(key)).collect();
        let keys = if keys.is_empty() { String::new() } else { format!(": {}", keys.join(" ")) };
        format!(
            "{name} {:?}{process} {}/{} ttl {}{}{generation}{owned}{keys}",
            lease.bind,
            lease.node,
            lease.boot,
            lease.ttl,
            parent.unwrap_or_default()
        )
    }

    /// Returns `L1` for the first lease that was created, and so on.
    fn lease_name(&self, lease: LeaseId) -> String {
        let count = (1..=self.named_leases()).find(|count| numbered_lease(*count) == lease);
        count.map_or(format!("unknown {lease}"), |count| format!("L{count}"))
    }

    /// Returns printable text. Long text is shortened, and the ids of leases become `<L1>`.
    fn bytes_text(&self, bytes: &[u8]) -> String {
        let mut text = bytes.escape_ascii().to_string();
        for count in 1..=self.named_leases() {
            text = text.replace(&numbered_lease(count).to_string(), &format!("<L{count}>"));
        }
        if text.is_empty() {
            return "\"\"".to_owned();
        }
        if text.len() > 60 {
            text = format!("{}.. ({} bytes)", &text[..8], bytes.len());
        }
        text
    }
}

fn next<T: FromStr<Err: Error + 'static>>(args: &mut ArgumentConsumer<'_>) -> Result<T> {
    Ok(args.next_pos().ok_or("an argument is missing")?.parse()?)
}

fn take<T: FromStr<Err: Error + 'static>>(
    args: &mut ArgumentConsumer<'_>,
    name: &str,
) -> Result<Option<T>> {
    Ok(args.take_key(name).map(str::parse).transpose()?)
}

/// Returns the id of a lease. `L1` is the first lease that was created; `L9` may not exist yet.
fn lease_id(text: &str) -> Result<LeaseId> {
    let count: u64 = text.strip_prefix('L').ok_or("a lease is written as L1")?.parse()?;
    Ok(numbered_lease(count))
}

/// Returns the text as a value. `x*1000` is a thousand times `x`.
fn value(text: &str) -> Bytes {
    if let Some((unit, count)) = text.split_once('*')
        && let Ok(count) = count.parse()
    {
        return unit.repeat(count).into();
    }
    Bytes::copy_from_slice(text.as_bytes())
}

fn mode(args: &mut ArgumentConsumer<'_>) -> Result<Mode> {
    match args.take_key("mode") {
        Some("shared") => Ok(Mode::Shared),
        Some(other) => Err(format!("unknown mode {other}").into()),
        None => Ok(Mode::Exclusive),
    }
}

fn condition(args: &mut ArgumentConsumer<'_>) -> Result<Condition> {
    Ok(match args.take_key("match") {
        Some("absent") => Condition::Absent,
        Some(revision) => Condition::ModRevision(Revision(revision.parse()?)),
        None => Condition::None,
    })
}

fn new_lease(args: &mut ArgumentConsumer<'_>) -> Result<NewLease> {
    let bind = match args.take_key("bind") {
        Some("connection") => Bind::Connection,
        Some("process") => Bind::Process,
        Some("node") => Bind::Node,
        Some("none") | None => Bind::None,
        Some(other) => return Err(format!("unknown bind {other}").into()),
    };
    let ttl = Span::from_secs(take(args, "ttl")?.unwrap_or(10));
    let process = take(args, "process")?;
    let uid = take(args, "user")?.unwrap_or(0);
    Ok(NewLease { ttl, bind, pid: None, uid, info: String::new(), process })
}

fn leases(args: &mut ArgumentConsumer<'_>) -> Result<Vec<LeaseId>> {
    let mut leases = Vec::new();
    while let Some(lease) = args.next_pos() {
        leases.push(lease_id(lease)?);
    }
    Ok(leases)
}

fn queue_name(args: &mut ArgumentConsumer<'_>) -> Result<QueueName> {
    let kind = match args.next() {
        Some(Argument::Positional(kind)) if kind == "lock" => QueueKind::Lock,
        Some(Argument::Positional(kind)) if kind == "election" => QueueKind::Election,
        Some(Argument::Positional(kind)) if kind == "barrier" => QueueKind::Barrier,
        other => return Err(format!("not a kind of queue: {other:?}").into()),
    };
    Ok(QueueName { kind, name: value(&next::<String>(args)?) })
}

/// under="lock|election NAME TOKEN"
fn fence(text: &str) -> Result<Box<Fence>> {
    let (kind, name, token) = match Vec::from_iter(text.split(' '))[..] {
        ["election", name, token] => (QueueKind::Election, name, token),
        ["lock", name, token] => (QueueKind::Lock, name, token),
        _ => return Err(format!("not a fence: {text}").into()),
    };
    let queue = QueueName { kind, name: value(name) };
    Ok(Box::new(Fence { queue, token: Token(token.parse()?) }))
}

/// lead ELECTION IDENTITY
fn candidacy(args: &mut ArgumentConsumer<'_>) -> Result<Candidacy> {
    Ok(Candidacy {
        ttl: Span::from_millis(take(args, "ttl")?.unwrap_or(10_000)),
        name: value(&next::<String>(args)?),
        identity: next(args)?,
        pid: None,
        uid: 0,
        info: String::new(),
        value: Bytes::new(),
        owner: None,
        bounds: None,
    })
}

/// step STEP ELECTION [if_revision=N]
fn manage_request(args: &mut ArgumentConsumer<'_>) -> Result<ManageRequest> {
    Ok(ManageRequest {
        if_revision: take(args, "if_revision")?.map(Revision),
        step: StageChange::named(&next::<String>(args)?).ok_or("unknown step")?,
        name: value(&next::<String>(args)?),
        by: 0,
        note: "note".to_owned(),
    })
}
