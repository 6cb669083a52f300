//! The commands for the past of a key: `log`, `undo` and `forget`.

pub(super) mod pages;

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use nix::unistd::User;
use quorumd_base::limits;
use quorumd_client::messages::{LogAnswer, PrefixLogAnswer};
use quorumd_client::{
    Client, ClusterMemberView, Code, Error, KeyChange, KeyChangeKind, LogOptions, ReadOptions,
    Target, UndoOptions,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_support::os::time_text;
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::kv::slips::prefix_to_forget;
use super::transfer::undo::{Parts, UndoPrefix, no_changes};
use crate::hints::glob_advice;
use crate::output::{Output, bytes_of, table};
use crate::session::{Session, WriteArgs};

/// Number of characters of a value that the table shows.
const VALUE_WIDTH: usize = 60;
/// How long `forget` waits for a member that responds, but has not applied the request yet.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(10);
/// Each survey sends a request to every member.
const SURVEY_EVERY: Duration = Duration::from_millis(250);
const COLUMNS: [&str; 6] = ["REVISION", "TIME", "HOST", "USER", "CHANGE", "VALUE"];
/// The log of a prefix has the key before the value.
const KEY_COLUMN: usize = 5;
const EMPTY_PREFIX: &str = "an empty prefix matches every key: to confirm that, add --all";

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl log app/limit
  quorumctl log --prefix app/
  quorumctl log app/config --limit 2 --output json")]
pub(crate) struct Log {
    /// Key whose changes to show
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Show the changes of all keys that begin with this prefix, including deleted keys
    #[arg(long)]
    prefix: Option<OsString>,
    /// Show at most this many changes
    #[arg(long, default_value_t = 20)]
    limit: u64,
    /// Omit changes after this revision
    #[arg(long)]
    revision: Option<u64>,
    /// Read this node's local copy, which may be stale; works without a leader
    #[arg(long)]
    local: bool,
}

impl Log {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let read = if self.local { ReadOptions::local() } else { ReadOptions::default() };
        let options = LogOptions { limit: Some(self.limit), revision: self.revision, read };
        let Some(key) = self.key.as_deref().map(bytes_of) else {
            return log_prefix(session, &bytes_of(&self.prefix.unwrap_or_default()), options).await;
        };
        let response = session.client.log(&key, &options).await?;
        let Some(oldest) = response.changes.last() else {
            let message = format!("the history has no changes of \"{}\"", escaped(&key));
            return Err(Failure::new(NOT_FOUND, message + &prefix_advice(&key)));
        };
        let status = session.client.status().await?;
        let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
        rows.extend(response.changes.iter().map(|change| row(change, &status.node)));
        let loss = loss_note(&response, status.compact_revision);
        session
            .output
            .print(&KeyLog { log: &response, compacted: loss.is_some() }, table(&rows))?;
        if response.more && session.output == Output::Text {
            print_note(&format!("--revision {} shows older changes", oldest.revision - 1));
        }
        if let Some(loss) = loss.filter(|_| session.output == Output::Text) {
            print_note(loss);
        }
        Ok(SUCCESS)
    }
}

#[derive(Serialize)]
struct KeyLog<'a> {
    #[serde(flatten)]
    log: &'a LogAnswer,
    /// True if changes before the oldest one may be missing.
    compacted: bool,
}

/// Says so if the key had changes before the oldest one that is remembered, or may have had some.
fn loss_note(log: &LogAnswer, compact_revision: u64) -> Option<&'static str> {
    let oldest = log.changes.last().filter(|_| !log.more)?;
    let compacted = log.changes.iter().filter(|change| change.revision <= compact_revision);
    match oldest.kind {
        KeyChangeKind::Restore => Some("older changes are gone, because a backup has no history"),
        KeyChangeKind::Create if compacted.count() < limits::TRAIL_VERSIONS_MAX => None,
        // The key may have existed before, and format 1 does not tell a creation from a change.
        _ if oldest.kind == KeyChangeKind::Create || oldest.time_ms.is_none() => {
            Some("compaction may have dropped some older changes")
        }
        _ => Some("older changes are gone: compaction or `forget` has dropped them"),
    }
}

async fn log_prefix(
    session: &Session,
    prefix: &[u8],
    mut options: LogOptions,
) -> Result<u8, Failure> {
    let limit = options.limit.unwrap_or(u64::MAX);
    let mut log = PrefixLogAnswer::default();
    let mut start_after = Bytes::new();
    let oldest = loop {
        options.limit = Some((limit - log.changes.len() as u64).min(limits::LIST_KEYS_MAX as u64));
        let page = session.client.log_prefix(prefix, &start_after, &options).await;
        let newer = std::mem::replace(&mut log, page.map_err(Failure::of_read)?).changes;
        log.changes.splice(..0, newer);
        let Some(last) = log.changes.last() else { return Err(no_changes(prefix)) };
        if !log.more || log.changes.len() as u64 >= limit {
            break last.change.revision;
        }
        options.revision = Some(last.change.revision);
        start_after = last.key.clone();
    };

    let own_node = session.client.status().await?.node;
    let mut rows = vec![COLUMNS.map(str::to_owned).to_vec()];
    rows[0].insert(KEY_COLUMN, "KEY".to_owned());
    for entry in &log.changes {
        let mut cells = row(&entry.change, &own_node);
        cells.insert(KEY_COLUMN, escaped(&entry.key));
        rows.push(cells);
    }
    session.output.print(&log, table(&rows))?;
    if log.more && session.output == Output::Text {
        let older = oldest - 1;
        print_note(&format!(
            "there are more changes: raise --limit, or skip to --revision {older}"
        ));
    }
    if log.compacted && session.output == Output::Text {
        print_note("compaction may have dropped some older changes");
    }
    Ok(SUCCESS)
}

/// Returns the end of an error about a key that was probably meant as a prefix.
fn prefix_advice(key: &[u8]) -> String {
    let for_folder =
        || key.ends_with(b"/").then(|| "add --prefix for the keys below it".to_owned());
    glob_advice(key).or_else(for_folder).map(|advice| format!("; {advice}")).unwrap_or_default()
}

fn row(change: &KeyChange, own_node: &str) -> Vec<String> {
    let kind = match change.kind {
        KeyChangeKind::Create => "created",
        KeyChangeKind::Delete => "deleted",
        KeyChangeKind::LeaseEnded => "lease ended",
        KeyChangeKind::LeaseExpired => "lease expired",
        KeyChangeKind::Put => "set",
        KeyChangeKind::Restore => "restored",
        KeyChangeKind::Unknown => "unknown",
    };
    let user = change.uid.map(|uid| {
        // On another host, the same number may belong to somebody else.
        let is_known = uid == 0 || change.node.as_deref() == Some(own_node);
        let user = is_known.then(|| User::from_uid(uid.into()).ok()?).flatten();
        user.map_or_else(|| format!("uid {uid}"), |user| user.name)
    });
    let user = user.map(|user| super::history::agent_rule(change.node.as_deref()).unwrap_or(user));
    let time = change.time_ms.map(|millis| time_text(Duration::from_millis(millis)));
    let [time, node, user] = [time, change.node.clone(), user].map(|it| it.unwrap_or("-".into()));
    let value = change.value.as_deref().map(shortened).unwrap_or_default();
    vec![change.revision.to_string(), time, node, user, kind.to_owned(), value]
}

fn last_change() -> LogOptions {
    LogOptions { limit: Some(1), ..LogOptions::default() }
}

fn shortened(value: &[u8]) -> String {
    let text = escaped(value);
    match text.char_indices().nth(VALUE_WIDTH) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], value.len()),
        None => text,
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl undo app/limit
  quorumctl undo app/limit --to 42
  quorumctl undo --prefix app/ --to 42 --dry-run

An undo is a change like any other, so a second undo reverts the first. With the same
--idempotency-key, the second undo fails instead. An undo with --to is safe to repeat.")]
pub(crate) struct Undo {
    /// Key to revert; it is deleted if it did not exist before
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Revert all keys that begin with this prefix, except leased keys and quorumd's own
    #[arg(long, conflicts_with_all = ["no_lease", "idempotency_key", "retry_for", "timeout"])]
    prefix: Option<OsString>,
    /// Confirm that an empty prefix means every key
    #[arg(long, conflicts_with = "key")]
    all: bool,
    /// Confirm a prefix that matches a folder and other keys, as "app" matches app/limit and apple
    #[arg(long, conflicts_with = "key")]
    with_neighbours: bool,
    /// With --prefix: show the differences, with their values, and change nothing
    #[arg(long, conflicts_with = "key")]
    dry_run: bool,
    /// With --prefix: apply changes that do not fit one revision in several; readers can see them
    /// half applied
    #[arg(long, conflicts_with = "key")]
    allow_parts: bool,
    /// Revert to the state at this revision [default: before the last change]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Do not attach the key to the lease that it had at that revision
    #[arg(long)]
    no_lease: bool,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Undo {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Some(key) = self.key.as_deref().map(bytes_of) else {
            let prefix = bytes_of(&self.prefix.unwrap_or_default());
            if prefix.is_empty() && !self.all {
                return Err(Failure::new(USAGE, EMPTY_PREFIX));
            }
            let parts = if self.allow_parts { Parts::Allowed } else { Parts::Refused };
            let Self { to, dry_run, with_neighbours, .. } = self;
            let undo = UndoPrefix { prefix, to, dry_run, with_neighbours, parts };
            return undo.run(session).await;
        };
        let write = self.write_args.options();
        if let Some(to) = self.to
            && to > session.client.log(&key, &last_change()).await?.revision
        {
            return Err(Failure::new(USAGE, format!("revision {to} does not exist yet")));
        }

        let options = UndoOptions { to: self.to, no_lease: self.no_lease, write };
        let undone = match session.client.undo(&key, &options).await {
            Err(error) if error.code() == Some(Code::LeaseNotFound) => {
                let message = "the lease of the previous value has ended: add --no-lease to \
                    restore the value without a lease";
                return Err(Failure::new(NOT_FOUND, message));
            }
            undone => undone?,
        };
        let Some(undone) = undone else {
            let advice = prefix_advice(&key);
            let key = escaped(&key);
            let message =
                format!("the earlier state of \"{key}\" is not remembered: see `quorumctl log`");
            return Err(Failure::new(NOT_FOUND, message + &advice));
        };

        let done = match undone.value_of {
            Some(former) => format!("the value of revision {former} is back"),
            None => "deleted, because it did not exist then".to_owned(),
        };
        session.output.print(&undone, format!("{done}, revision {}", undone.revision))?;
        Ok(SUCCESS)
    }
}

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl forget db/password
  quorumctl forget --prefix secrets/

Current values are kept, so replace or delete them first. This compacts the history of all keys.")]
pub(crate) struct Forget {
    /// Key whose previous values to erase
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Erase the previous values of all keys that begin with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// Confirm that an empty prefix means every key
    #[arg(long, conflicts_with = "key")]
    all: bool,
    /// Confirm a prefix that matches a folder and other keys, as "app" matches app/limit and apple
    #[arg(long, conflicts_with = "key")]
    with_neighbours: bool,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Forget {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let mut write = self.write_args.options();
        let keys = match (self.key, self.prefix.unwrap_or_default()) {
            (Some(key), _) => Target::Key(bytes_of(&key)),
            (None, prefix) if prefix.is_empty() && !self.all => {
                return Err(Failure::new(USAGE, EMPTY_PREFIX));
            }
            (None, prefix) if self.with_neighbours => Target::Prefix(bytes_of(&prefix)),
            (None, prefix) => {
                let prefix = prefix_to_forget(&session.client, bytes_of(&prefix), &mut write);
                Target::Prefix(prefix.await?)
            }
        };

        if let Target::Key(key) = &keys
            && session.client.log(key, &last_change()).await?.changes.is_empty()
        {
            let subject = format!("nothing of \"{}\"", escaped(key));
            return Err(nothing_to_forget(&session.client, subject, key).await);
        }

        let response = session.client.forget(&keys, &write).await?;
        if let Target::Prefix(prefix) = &keys
            && !prefix.is_empty()
            && !response.matched
        {
            let subject = format!("no key that begins with \"{}\"", escaped(prefix));
            return Err(nothing_to_forget(&session.client, subject, prefix).await);
        }
        // A quorum was enough for the request.
        if let Some(doubt) = doubt_about_members(&session.client).await {
            let message = format!("former values are forgotten on this member, but {doubt}");
            return Err(Failure::new(CONDITION_FAILED, message));
        }

        let text = format!("former values are forgotten, revision {}", response.revision);
        session.output.print(&response, text)?;
        Ok(SUCCESS)
    }
}

/// Says where forgotten values may remain, unless every member has applied what is committed.
async fn doubt_about_members(client: &Client) -> Option<String> {
    let message = match lagging_members(client).await {
        Ok(names) if names.is_empty() => return None,
        Ok(names) => format!("they may still be on {}", escaped(names.join(", ").as_bytes())),
        Err(error) => format!("the other members could not be checked ({error})"),
    };
    Some(format!(
        "{message}; a member that is down or behind forgets them when it has caught up: see \
         `quorumctl status --cluster`"
    ))
}

/// Returns the members that do not respond, or do not apply in time what is committed now.
async fn lagging_members(client: &Client) -> Result<Vec<String>, Error> {
    let mut members = client.cluster().await?.members;
    let statuses = members.iter().filter_map(|member| member.status.as_ref());
    let committed = statuses.map(|status| status.commit_index).max().unwrap_or_default();
    let is_behind = |member: &ClusterMemberView| {
        member.status.as_ref().is_some_and(|status| status.applied_index < committed)
    };

    let deadline = Instant::now() + CATCH_UP_WITHIN;
    while members.iter().any(is_behind) && Instant::now() < deadline {
        sleep(SURVEY_EVERY).await;
        members = client.cluster().await?.members;
    }
    members.retain(|member| member.status.is_none() || is_behind(member));
    Ok(members.into_iter().map(|member| member.name).collect())
}

async fn nothing_to_forget(client: &Client, subject: String, name: &[u8]) -> Failure {
    let advice = glob_advice(name).map(|advice| format!("; {advice}")).unwrap_or_default();
    let mut message = subject + " is remembered, so nothing was forgotten" + &advice;
    if let Some(doubt) = doubt_about_members(client).await {
        message += &format!(". If an earlier `forget` has erased such values here, {doubt}");
    }
    Failure::new(NOT_FOUND, message)
}
