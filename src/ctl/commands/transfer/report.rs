//! Formats what an import has changed, or would change.
//!
//! Only a dry run shows values, so that the log of a deployment has no secrets.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorumd_client::messages::KeyName;
use quorumd_support::terminal::escaped;
use serde::Serialize;
use serde_json::Value;

use super::document::json_value;
use super::keys::Skip;
use super::plan::{Change, Plan};

pub(super) enum Outcome {
    DryRun,
    /// The revision of each transaction.
    Applied(Vec<u64>),
}

#[derive(Serialize)]
pub(super) struct Report {
    dry_run: bool,
    changes: Vec<ChangeView>,
    unchanged: usize,
    skipped: Vec<SkipView>,
    compared_revision: u64,
    revisions: Vec<u64>,
}

#[derive(Serialize)]
struct ChangeView {
    action: &'static str,
    #[serde(flatten)]
    key: KeyName,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<Value>,
}

#[derive(Serialize)]
struct SkipView {
    #[serde(flatten)]
    key: KeyName,
    reason: Skip,
}

impl Report {
    pub(super) fn new(plan: &Plan, outcome: &Outcome) -> Self {
        let (dry_run, revisions) = match outcome {
            Outcome::DryRun => (true, Vec::new()),
            Outcome::Applied(revisions) => (false, revisions.clone()),
        };
        let value = |value: &Option<Bytes>| {
            if dry_run { value.as_deref().map(json_value) } else { None }
        };
        let changes = plan.changes.iter().map(|change| ChangeView {
            action: action(change),
            key: KeyName(change.key.clone()),
            old: value(&change.old),
            new: value(&change.new),
        });
        let skip = |(key, &reason): (&Bytes, _)| SkipView { key: KeyName(key.clone()), reason };
        let skipped = plan.skipped.iter().map(skip).collect();
        Self {
            dry_run,
            changes: changes.collect(),
            unchanged: plan.unchanged,
            skipped,
            compared_revision: plan.revision,
            revisions,
        }
    }
}

pub(super) fn text(plan: &Plan, outcome: &Outcome) -> String {
    let mut lines = Vec::new();
    for change in &plan.changes {
        lines.push(format!("{} {}", action(change), escaped(&change.key)));
        if let (Outcome::DryRun, Some(new)) = (outcome, &change.new) {
            lines.extend(difference(change.old.as_deref().unwrap_or_default(), new));
        }
    }
    for (key, skip) in &plan.skipped {
        lines.push(format!("skip {} ({})", escaped(key), skip.reason()));
    }

    let [created, updated, deleted] = ["create", "update", "delete"]
        .map(|name| plan.changes.iter().filter(|change| action(change) == name).count());
    let unchanged = plan.unchanged;
    lines.push(match outcome {
        Outcome::DryRun => format!(
            "dry run: would create {created}, update {updated}, delete {deleted}; \
             unchanged {unchanged}; compared with revision {}",
            plan.revision
        ),
        Outcome::Applied(revisions) => format!(
            "created {created}, updated {updated}, deleted {deleted}, unchanged {unchanged}{}",
            match revisions.as_slice() {
                [] => String::new(),
                [only] => format!(", revision {only}"),
                [.., last] =>
                    format!(", in {} transactions up to revision {last}", revisions.len()),
            }
        ),
    });
    lines.join("\n")
}

/// Returns a note for each reason for which an export has left out keys.
pub(super) fn left_out(skipped: &[(Bytes, Skip)]) -> Vec<String> {
    let mut groups = BTreeMap::new();
    for (key, skip) in skipped {
        groups.entry(skip.reason()).or_insert((key, 0)).1 += 1;
    }
    let note = |(reason, (first, count)): (&str, (&Bytes, usize))| match count - 1 {
        0 => format!("left out {} ({reason})", escaped(first)),
        more => format!("left out {} ({reason}) and {more} more", escaped(first)),
    };
    groups.into_iter().map(note).collect()
}

fn action(change: &Change) -> &'static str {
    match (&change.old, &change.new) {
        (_, None) => "delete",
        (None, _) => "create",
        _ => "update",
    }
}

/// Returns the lines of both values, without those that they share at the start and at the end.
fn difference(old: &[u8], new: &[u8]) -> Vec<String> {
    let lines = |value: &[u8]| match str::from_utf8(value) {
        Ok(text) => text.split_inclusive('\n').map(|line| escaped(line.as_bytes())).collect(),
        Err(_) => vec![format!("({} bytes, not text)", value.len())],
    };
    let is_text = str::from_utf8(old).is_ok();
    let (old, new): (Vec<String>, Vec<String>) = (lines(old), lines(new));
    let is_shared = |(old, new): &(&String, &String)| is_text && old == new;
    let start = old.iter().zip(&new).take_while(is_shared).count();
    let old = &old[start..];
    let new = &new[start..];
    let end = old.iter().rev().zip(new.iter().rev()).take_while(is_shared).count();
    let removed = old[..old.len() - end].iter().map(|line| format!("  - {line}"));
    removed.chain(new[..new.len() - end].iter().map(|line| format!("  + {line}"))).collect()
}
