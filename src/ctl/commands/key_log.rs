//! The commands for the past of a key: `log`, `undo` and `forget`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use nix::unistd::User;
use quorumd_client::{
    Code, KeyChange, KeyChangeKind, LogOptions, ReadOptions, Target, UndoOptions,
};
use quorumd_supervisor::exit::{Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_support::os::time_text;
use quorumd_support::terminal::{escaped, print_note};

use crate::hints::glob_advice;
use crate::output::{Output, bytes_of, table};
use crate::session::{Session, WriteArgs};

/// Number of characters of a value that the table shows.
const VALUE_WIDTH: usize = 60;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl log app/limit
  quorumctl log app/config --limit 2 --output json")]
pub(crate) struct Log {
    /// Key whose changes to show
    key: OsString,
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
        let key = bytes_of(&self.key);
        let read = if self.local { ReadOptions::local() } else { ReadOptions::default() };
        let options = LogOptions { limit: Some(self.limit), revision: self.revision, read };
        let response = session.client.log(&key, &options).await?;
        let Some(oldest) = response.changes.last() else {
            let message = format!("the history has no changes of \"{}\"", escaped(&key));
            return Err(Failure::new(NOT_FOUND, message));
        };
        let own_node = session.client.status().await?.node;
        let head = ["REVISION", "TIME", "HOST", "USER", "CHANGE", "VALUE"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(response.changes.iter().map(|change| row(change, &own_node)));
        session.output.print(&response, table(&rows))?;
        if response.more && session.output == Output::Text {
            print_note(&format!("--revision {} shows older changes", oldest.revision - 1));
        }
        Ok(SUCCESS)
    }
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

An undo is a change like any other, so a second undo reverts the first. With the same
--idempotency-key, the second undo fails instead. An undo with --to is safe to repeat.")]
pub(crate) struct Undo {
    /// Key to revert; it is deleted if it did not exist before
    key: OsString,
    /// Revert the key to its state at this revision [default: before its last change]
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
        let key = bytes_of(&self.key);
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
            let key = escaped(&key);
            let message =
                format!("the earlier state of \"{key}\" is not remembered: see `quorumctl log`");
            return Err(Failure::new(NOT_FOUND, message));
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
    #[command(flatten)]
    write_args: WriteArgs,
}

impl Forget {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let keys = match (self.key, self.prefix.unwrap_or_default()) {
            (Some(key), _) => Target::Key(bytes_of(&key)),
            (None, prefix) if prefix.is_empty() && !self.all => {
                let message = "an empty prefix matches every key: to confirm that, add --all";
                return Err(Failure::new(USAGE, message));
            }
            (None, prefix) => Target::Prefix(bytes_of(&prefix)),
        };

        if let Target::Key(key) = &keys
            && session.client.log(key, &last_change()).await?.changes.is_empty()
        {
            return Err(nothing_to_forget(format!("nothing of \"{}\"", escaped(key)), key));
        }

        let response = session.client.forget_matching(&keys, &self.write_args.options()).await?;
        if let Target::Prefix(prefix) = &keys
            && !prefix.is_empty()
        {
            let subject = format!("no key that begins with \"{}\"", escaped(prefix));
            match response.matched {
                Some(true) => {}
                Some(false) => return Err(nothing_to_forget(subject, prefix)),
                None => print_note("this daemon is too old to say if the prefix matched any key"),
            }
        }

        let text = format!("former values are forgotten, revision {}", response.revision);
        session.output.print(&response, text)?;
        Ok(SUCCESS)
    }
}

fn nothing_to_forget(subject: String, name: &[u8]) -> Failure {
    let advice = glob_advice(name).map(|advice| format!("; {advice}")).unwrap_or_default();
    Failure::new(NOT_FOUND, subject + " is remembered, so nothing was forgotten" + &advice)
}
