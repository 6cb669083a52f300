//! `quorumctl undo --prefix`: imports what the keys of a prefix were at an earlier revision.
//!
//! The whole plan is read before the first write, because the writes can cause a compaction.

mod parts;

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{is_activity_record, is_reserved, limits};
use quorumd_client::messages::{ChangedKey, DiffAnswer, PrefixChange};
use quorumd_client::{Client, KeyChange, KeyChangeKind, LogOptions};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_support::terminal::print_note;
use serde::Serialize;

use self::parts::check_not_a_part;
pub(crate) use super::apply::Parts;
use super::apply::{RETRY_FOR, apply};
use super::capacity::Capacity;
use super::keys::{Skip, reserved, shown};
use super::plan::{Change, Plan};
use super::report::{self, Outcome, Report};
use crate::commands::kv::slips::check_undo;
use crate::hints::hint_at_glob;
use crate::session::Session;

/// Maximum number of changes that are searched for the start of a deletion or import. The default
/// history holds fewer deletions.
const SERIES_CHANGES_MAX: usize = 100_000;
/// Maximum number of compacted pages in that search, because each costs a scan of the prefix. They
/// hold about as many deletions as are retained.
const SERIES_SCANS_MAX: usize = 4;
/// A deletion is mentioned if it precedes the last change by at most this long.
const RECENT_MS: u64 = 3_600_000;

pub(crate) struct UndoPrefix {
    pub(crate) prefix: Bytes,
    pub(crate) to: Option<u64>,
    pub(crate) dry_run: bool,
    pub(crate) with_neighbours: bool,
    pub(crate) parts: Parts,
}

#[derive(Serialize)]
struct UndoReport {
    #[serde(flatten)]
    report: Report,
    to: u64,
    suggested_to: Option<u64>,
    compacted: bool,
    evicted: bool,
}

impl UndoPrefix {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        if is_reserved(&self.prefix) {
            return Err(Failure::new(USAGE, reserved(&self.prefix)));
        }
        let client = &session.client;
        let capacity = &mut Capacity::new(client, &self.prefix);
        let (to, series) = match self.to {
            Some(to) => (to, None),
            None => {
                let series = last_series(client, &self.prefix).await?;
                let series = check_not_a_part(capacity, &self.prefix, series).await?;
                (series.last - 1, Some(series))
            }
        };

        let diff = client.diff(&self.prefix, to).await.map_err(Failure::of_read)?;
        if to > diff.revision {
            return Err(Failure::new(USAGE, format!("revision {to} does not exist yet")));
        }
        if diff.keys.is_empty() && diff.unchanged == 0 {
            check_known(client, &self.prefix, &diff, to).await?;
        }
        let plan = plan(&diff);
        if !self.with_neighbours {
            check_undo(&self.prefix, plan.changes.iter().map(|change| &change.key))?;
        }
        if let Some(series) = &series {
            hint_at_deletion(client, &self.prefix, series).await;
            check_last_revision(&diff, series.last)?;
        }

        let outcome = if self.dry_run {
            self.parts.warn(capacity, &plan).await?;
            Outcome::DryRun
        } else {
            // After an interruption, the last revision is a part of this undo.
            let retry = format!("repeat the command with --to {to}");
            if series.is_some() && plan.changes.len() > 1 {
                print_note(&format!("undoing revision {}; if interrupted, {retry}", to + 1));
            }
            Outcome::Applied(apply(capacity, &plan, self.parts, &retry).await?)
        };

        let series = series.filter(|series| series.first < series.last);
        let report = UndoReport {
            report: Report::new(&plan, &outcome),
            to,
            suggested_to: series.as_ref().map(|series| series.first - 1),
            compacted: diff.compacted,
            evicted: diff.evicted,
        };
        session.output.print(&report, report::text(&plan, &outcome))?;
        if let Some(series) = series {
            print_note(&series.advice("see the rest"));
        }
        if plan.changes.is_empty() {
            hint_at_glob(&self.prefix);
        }
        Ok(report_losses(&plan, &diff, to))
    }
}

/// Refuses a prefix without keys, unless the history shows that it has had some.
async fn check_known(
    client: &Client,
    prefix: &[u8],
    diff: &DiffAnswer,
    to: u64,
) -> Result<(), Failure> {
    let options = LogOptions { limit: Some(1), ..LogOptions::default() };
    let log = client.log_prefix(prefix, &Bytes::new(), &options).await.map_err(Failure::of_read)?;
    match before_epoch(diff, to) {
        Some(cause) => Err(Failure::new(NOT_FOUND, format!("nothing was changed: {cause}"))),
        None if log.changes.is_empty() => Err(no_changes(prefix)),
        None => Ok(()),
    }
}

/// Refuses unless `diff` has exactly the changes of the revision `last`.
fn check_last_revision(diff: &DiffAnswer, last: u64) -> Result<(), Failure> {
    if diff.evicted {
        let message = format!(
            "nothing was changed: the history before or after revision {last} is incomplete; see \
             `quorumctl log --prefix`, and choose a revision with --to"
        );
        return Err(Failure::new(NOT_FOUND, message));
    }
    if diff.keys.iter().any(|it| it.current.revision > last && skip(it).is_none()) {
        let message = "nothing was changed: another client is changing these keys; choose a \
            revision with --to";
        return Err(Failure::new(CONDITION_FAILED, message));
    }
    Ok(())
}

/// Says what the history has lost or may have lost, and returns the exit status.
fn report_losses(plan: &Plan, diff: &DiffAnswer, to: u64) -> u8 {
    if diff.evicted || plan.skipped.values().any(|skip| *skip == Skip::Lost) {
        let cause = before_epoch(diff, to).unwrap_or(format!("revision {to} is compacted"));
        print_note(&format!(
            "the undo may be incomplete: {cause}. Keys whose state at that revision is unknown are \
             skipped, even if they look new, and deleted keys may not even be listed; import their \
             source again, or use a backup"
        ));
        return NOT_FOUND;
    }
    if diff.compacted {
        print_note(&format!(
            "warning: revision {to} is compacted, so keys that were deleted since may be missing"
        ));
    }
    SUCCESS
}

/// Says so if the revision `to` is older than the cluster's current history.
fn before_epoch(diff: &DiffAnswer, to: u64) -> Option<String> {
    let first = diff.epoch_revision;
    (to < first).then(|| {
        format!(
            "revision {to} is from before the cluster was bootstrapped, restored or recovered, at \
             revision {first}"
        )
    })
}

pub(crate) fn no_changes(prefix: &[u8]) -> Failure {
    hint_at_glob(prefix);
    let message = format!(
        "the history has no changes below {}: check the prefix, or use a backup if compaction has \
         dropped them",
        shown(prefix)
    );
    Failure::new(NOT_FOUND, message)
}

fn plan(diff: &DiffAnswer) -> Plan {
    let mut plan = Plan { unchanged: diff.unchanged as usize, ..Plan::empty(diff.revision) };
    for changed in &diff.keys {
        let key = changed.key.clone();
        let old = changed.current.value.clone();
        let new = changed.former.as_ref().and_then(|former| former.value.clone());
        if let Some(reason) = skip(changed) {
            plan.skipped.insert(key, reason);
        } else if old == new {
            plan.unchanged += 1;
        } else {
            let revision = if old.is_some() { changed.current.revision } else { 0 };
            plan.changes.push(Change { key, old, new, revision });
        }
    }
    plan.changes.sort_by_key(|change| change.new.is_none());
    plan
}

fn skip(changed: &ChangedKey) -> Option<Skip> {
    let ChangedKey { key, former, current, lost, .. } = changed;
    if is_activity_record(key) {
        Some(Skip::Internal)
    } else if current.lease.is_some() || is_of_lease(former.as_ref().unwrap_or(current)) {
        Some(Skip::Leased)
    } else {
        lost.then_some(Skip::Lost)
    }
}

fn is_of_lease(change: &KeyChange) -> bool {
    change.lease.is_some()
        || matches!(change.kind, KeyChangeKind::LeaseEnded | KeyChangeKind::LeaseExpired)
}

/// The last revisions below a prefix that may come from one command. The store does not record
/// commands, but a deletion or import has one author, no long pause, and changes each key once.
struct Series {
    last: u64,
    /// The oldest revision of which all changes fit.
    first: u64,
    /// The oldest change that fits.
    oldest: KeyChange,
    keys: BTreeSet<Bytes>,
    /// True if the search has ended at one of its bounds.
    may_begin_earlier: bool,
    /// True if the log has no other changes.
    is_whole_log: bool,
    /// The author's revision before `last`. It belongs to the series unless it precedes `first`.
    previous: Option<u64>,
}

impl Series {
    fn new(newest: &KeyChange) -> Self {
        let last = newest.revision;
        Self {
            last,
            first: last,
            oldest: newest.clone(),
            keys: BTreeSet::new(),
            may_begin_earlier: false,
            is_whole_log: false,
            previous: None,
        }
    }

    /// Takes the next older change. Returns false if the series began after that change.
    fn extend(&mut self, key: Bytes, change: KeyChange) -> bool {
        if change.revision < self.oldest.revision {
            self.first = self.oldest.revision;
        }
        let pause = self.oldest.time_ms.unwrap_or(0).abs_diff(change.time_ms.unwrap_or(0));
        if u128::from(pause) > RETRY_FOR.as_millis() {
            return false;
        }
        // Others can write between two parts.
        if !self.has_author_of(&change) {
            return true;
        }
        // An import deletes last.
        let deletes_first = change.revision < self.oldest.revision
            && change.value.is_none()
            && self.oldest.value.is_some();
        self.previous = self.previous.or((change.revision < self.last).then_some(change.revision));
        self.oldest = change;
        !deletes_first && self.keys.insert(key)
    }

    fn has_author_of(&self, change: &KeyChange) -> bool {
        (&change.node, change.uid) == (&self.oldest.node, self.oldest.uid)
    }

    fn advice(&self, purpose: &str) -> String {
        let Self { first, last, .. } = self;
        let or_earlier = if self.may_begin_earlier { " or earlier" } else { "" };
        format!(
            "revision {last} may be only a part of a deletion or import that began at revision \
             {first}{or_earlier}: {purpose} with --to {} --dry-run",
            first - 1
        )
    }
}

/// Points to a deletion that later writes hide from an undo of the last revision.
async fn hint_at_deletion(client: &Client, prefix: &[u8], last: &Series) {
    if !last.is_whole_log
        && let Some(deletion) = recent_deletion(client, prefix).await
        && deletion.last < last.last
    {
        let or_earlier = if deletion.may_begin_earlier { " or earlier" } else { "" };
        print_note(&format!(
            "a deletion of several keys began at revision {}{or_earlier}: to undo it and all \
             later writes, pause the writers, and check with --to {} --dry-run",
            deletion.first,
            deletion.first - 1
        ));
    }
}

/// Returns the newest series of revisions that each delete several keys.
async fn recent_deletion(client: &Client, prefix: &[u8]) -> Option<Series> {
    let mut deleted = Vec::new();
    let mut newest_ms = None;
    let mut options =
        LogOptions { limit: Some(limits::LIST_KEYS_MAX as u64), ..LogOptions::default() };
    let mut start_after = Bytes::new();
    let mut more = true;
    for _ in 0..SERIES_SCANS_MAX {
        let page = client.log_prefix(prefix, &start_after, &options).await.ok()?;
        more = page.more;
        for PrefixChange { key, change, .. } in page.changes {
            options.revision = Some(change.revision);
            start_after = key.clone();
            let time_ms = change.time_ms.unwrap_or(0);
            if time_ms.abs_diff(*newest_ms.get_or_insert(time_ms)) > RECENT_MS {
                more = false;
            } else if change.value.is_none() && !is_activity_record(&key) && !is_of_lease(&change) {
                deleted.push((key, change));
            }
        }
        if !more {
            break;
        }
    }

    let revisions = deleted.chunk_by(|(_, one), (_, other)| one.revision == other.revision);
    let mut changes = revisions.filter(|keys| keys.len() > 1).flatten().peekable();
    let mut series = Series::new(&changes.peek()?.1);
    if changes.all(|(key, change)| series.extend(key.clone(), change.clone())) {
        series.first = series.oldest.revision;
        series.may_begin_earlier = more;
    }
    Some(series)
}

/// Ignores the keys that an undo skips, because running programs change those all the time.
async fn last_series(client: &Client, prefix: &[u8]) -> Result<Series, Failure> {
    let mut found: Option<Series> = None;
    let mut changes_read = 0;
    let mut scans = 0;
    let mut options = LogOptions::default();
    let mut start_after = Bytes::new();
    loop {
        let page =
            client.log_prefix(prefix, &start_after, &options).await.map_err(Failure::of_read)?;
        changes_read += page.changes.len();
        scans += usize::from(page.compacted);
        for PrefixChange { key, change, .. } in page.changes {
            options.revision = Some(change.revision);
            start_after = key.clone();
            if is_activity_record(&key) || is_of_lease(&change) {
                continue;
            }
            let mut series = found.unwrap_or_else(|| Series::new(&change));
            if !series.extend(key, change) {
                return Ok(series);
            }
            found = Some(series);
        }
        if !page.more {
            break;
        }
        if (changes_read >= SERIES_CHANGES_MAX || scans >= SERIES_SCANS_MAX)
            && let Some(series) = found.take()
        {
            return Ok(Series { may_begin_earlier: true, ..series });
        }
        options.limit = Some(limits::LIST_KEYS_MAX as u64);
    }

    match found {
        Some(series) => {
            let is_whole_log = series.keys.len() == changes_read;
            Ok(Series { first: series.oldest.revision, is_whole_log, ..series })
        }
        None if start_after.is_empty() => Err(no_changes(prefix)),
        None => {
            let message = "nothing to undo: only leased keys and quorumd's own have changed";
            Err(Failure::new(NOT_FOUND, message))
        }
    }
}
