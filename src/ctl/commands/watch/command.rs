//! `quorumctl watch`: prints a line for each change of a key.
//!
//! `exec.rs` runs a command for each change instead.

use std::ffi::OsString;
use std::io;

use clap::{Args, ValueEnum};
use quorumd_client::{
    Code, Error, NodeState, Record, Target, WatchEvent, WatchEventKind, WatchMessage, WatchOptions,
    WatchStep,
};
use quorumd_supervisor::exit::Failure;
use quorumd_support::terminal::{escaped, print_note};

use super::exec::{ExecOptions, watch_and_run};
use super::reader::while_output_is_read;
use crate::hints::{hint_at_glob, hint_at_prefix};
use crate::output::{Output, bytes_of};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl watch app/limit
  quorumctl watch --prefix app/ --initial
  quorumctl watch --prefix app/ --state /var/lib/app/seen --exec ./apply-change")]
pub(crate) struct Watch {
    /// Key to watch
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Watch all keys that begin with this prefix
    #[arg(long)]
    prefix: Option<OsString>,
    /// First revision to show, which may be in the past [default: the next one]
    #[arg(long, value_name = "REVISION", conflicts_with = "initial")]
    from: Option<u64>,
    /// Show the current keys first, then all later changes [default: skip]
    #[arg(
        long, value_enum, value_name = "WHAT", num_args = 0..=1, require_equals = true,
        default_missing_value = "run"
    )]
    initial: Option<Initial>,
    /// Take the current keys from this node's local copy, which may be stale; works without a
    /// leader, but not behind an agent
    #[arg(long, requires = "initial")]
    local: bool,
    /// Also show the previous values
    #[arg(long)]
    prev: bool,
    #[command(flatten)]
    exec_options: ExecOptions,
}

/// Whether a watch begins with the current keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Initial {
    /// Show the current keys first
    Run,
    /// Show only changes
    Skip,
}

impl Watch {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let target = match (self.key, self.prefix) {
            (Some(key), _) => Target::Key(bytes_of(&key)),
            (None, prefix) => Target::Prefix(bytes_of(&prefix.unwrap_or_default())),
        };
        let (Target::Key(name) | Target::Prefix(name)) = &target;
        hint_at_glob(name);
        if let Target::Key(key) = &target {
            hint_at_prefix(key);
        }

        let options = WatchOptions {
            from: self.from,
            initial: self.initial == Some(Initial::Run),
            local: self.local,
            prev: self.prev,
            ..WatchOptions::default()
        };
        if !self.exec_options.command.is_empty() {
            return watch_and_run(session, target, options, self.exec_options).await;
        }

        while_output_is_read(follow(session, target, options)).await
    }
}

async fn follow(session: &Session, target: Target, options: WatchOptions) -> Result<u8, Failure> {
    let mut watch = session.client.watch(target, options);
    loop {
        match watch.step().await? {
            WatchStep::Interrupted(error) => {
                let error = fail_if_removed(session, error).await?;
                print_note(&format!("interrupted, reconnecting: {error}"));
            }
            WatchStep::Message(message) => show(session.output, &message)?,
        }
    }
}

/// Passes on the cause of an interruption, or fails with it if the node was removed.
pub(crate) async fn fail_if_removed(session: &Session, cause: Error) -> Result<Error, Failure> {
    // A node that is only behind responds with the same code.
    let is_removed = cause.code() == Some(Code::Unavailable)
        && session.client.status().await.is_ok_and(|status| status.state == NodeState::Removed);
    if is_removed { Err(cause.into()) } else { Ok(cause) }
}

fn show(output: Output, message: &WatchMessage) -> io::Result<()> {
    if output != Output::Text {
        return output.print(message, "");
    }
    if let Some(note) = note(message) {
        print_note(note);
    }
    for line in lines(message) {
        output.print(&(), line)?;
    }
    Ok(())
}

/// Returns a note for people about a message that contains no changes.
pub(super) fn note(message: &WatchMessage) -> Option<&'static str> {
    match message {
        WatchMessage::Leader { present: false } => {
            Some("this node has no leader or is behind: changes may arrive late")
        }
        WatchMessage::Leader { present: true } => {
            Some("this node has a leader again and is current")
        }
        WatchMessage::Snapshot { stale: true, more: false, .. } => {
            Some("these keys are from this node's local copy, which may be stale")
        }
        WatchMessage::Resync { .. } => Some("some changes were missed: all current keys follow"),
        _ => None,
    }
}

/// Formats each key on a line: revision, kind of change, key, value and previous value.
fn lines(message: &WatchMessage) -> Vec<String> {
    match message {
        WatchMessage::Changes { revision, events } => {
            events.iter().map(|event| event_line(*revision, event)).collect()
        }
        WatchMessage::Snapshot { revision, keys, .. } => {
            keys.iter().map(|record| line(*revision, "is", record)).collect()
        }
        _ => Vec::new(),
    }
}

fn event_line(revision: u64, event: &WatchEvent) -> String {
    let what = match event.kind {
        WatchEventKind::Delete => "delete",
        WatchEventKind::Put => "put",
    };
    let mut text = line(revision, what, &event.record);
    if let Some(value) = event.prev.as_ref().and_then(|prev| prev.value.as_ref()) {
        text.push_str("\tbefore ");
        text.push_str(&escaped(value));
    }
    text
}

fn line(revision: u64, what: &str, record: &Record) -> String {
    let mut text = format!("{revision}\t{what}\t{}", escaped(&record.key));
    if let Some(value) = &record.value {
        text.push('\t');
        text.push_str(&escaped(value));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown_as(json: &str) -> Vec<String> {
        lines(&serde_json::from_str(json).unwrap())
    }

    #[test]
    fn each_change_is_a_line() {
        let changes = r#"{"type":"changes","revision":9,"events":[
            {"type":"put","key":"a","value":"1\n","create_revision":9,"mod_revision":9,
             "version":1,"lease":null,"prev":{"key":"a","value":"0"}},
            {"type":"delete","key":"b"}]}"#;
        assert_eq!(shown_as(changes), ["9\tput\ta\t1\\n\tbefore 0", "9\tdelete\tb"]);
        let snapshot = r#"{"type":"snapshot","revision":8,"keys":[{"key":"a","value":"0"}]}"#;
        assert_eq!(shown_as(snapshot), ["8\tis\ta\t0"]);
        assert!(shown_as(r#"{"type":"progress","revision":9}"#).is_empty());
        assert!(note(&WatchMessage::Leader { present: false }).unwrap().contains("leader"));
    }
}
