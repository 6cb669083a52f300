//! `quorumctl import`: makes the keys of a prefix match a document or a directory.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_client::{Client, Code, ListOptions, Record};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, SUCCESS, USAGE};
use quorumd_support::terminal::print_note;

use super::apply::{Parts, apply};
use super::capacity::Capacity;
use super::keys::Prefix;
use super::plan::{Extra, Plan};
use super::report::{self, Outcome, Report};
use super::source::Source;
use super::{directory, format, input};
use crate::confirm::{ask_to_continue, has_terminal};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl import app/ app.yaml --dry-run
  quorumctl import app/ app.yaml --if-revision 42
  quorumctl import app/ config/ --prune
  consul kv export app/ | quorumctl import app/ -
  etcdctl get app/ --prefix -w json | quorumctl import app/ -

Up to 1,000 changes are one revision. Invalid input changes nothing. An interrupted import can be
repeated.")]
pub(crate) struct Import {
    /// Folder of keys to import into, such as app/; "" for all keys
    prefix: OsString,
    /// JSON, YAML, .env or .properties file, or directory; "-" reads standard input
    source: PathBuf,
    /// Import only this document of a file that has several, such as Spring profiles; the first
    /// is 1
    #[arg(long, value_name = "N", value_parser = document_number)]
    document: Option<NonZeroUsize>,
    /// Show the differences, with their values, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: exit with 4 if there are differences
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Exit with 4 rather than write or delete a key that has changed since this revision, which a
    /// dry run prints
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<u64>,
    /// Delete keys under the prefix that are not in the source, except leased keys and quorumd's
    /// own
    #[arg(long)]
    prune: bool,
    /// Let --prune delete most of the keys without asking
    #[arg(long, short)]
    yes: bool,
    /// Apply changes that do not fit one revision in several; readers can see them half applied
    #[arg(long)]
    allow_parts: bool,
}

fn document_number(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "documents are numbered from 1")
}

fn refused(status: u8, reason: &str) -> Failure {
    Failure::new(status, format!("nothing was changed: {reason}"))
}

/// Returns the keys below a prefix, and the revision at which they were read.
async fn list(client: &Client, prefix: &[u8]) -> Result<(Vec<Record>, u64), Failure> {
    let mut page = client.list(prefix, &ListOptions::default()).await.map_err(Failure::of_read)?;
    if page.more {
        let start_after = page.keys.last().map(|record| record.key.clone());
        let rest = ListOptions { start_after, revision: Some(page.revision), ..Default::default() };
        page.keys.extend(client.list_all_with(prefix, rest).await.map_err(Failure::of_read)?);
    }
    Ok((page.keys, page.revision))
}

/// Refuses a plan with changes that a dry run at the revision `reviewed` has not shown.
async fn check_reviewed(
    client: &Client,
    prefix: &[u8],
    plan: &Plan,
    reviewed: u64,
) -> Result<(), Failure> {
    let verdict = match client.diff(prefix, reviewed).await {
        Ok(diff) => plan.check_reviewed(reviewed, &diff),
        // A rollback has undone that revision.
        Err(error) if error.code() == Some(Code::Compacted) => Err(error.to_string()),
        Err(error) => return Err(Failure::of_read(error)),
    };
    verdict.map_err(|reason| refused(CONDITION_FAILED, &format!("{reason}; review a new dry run")))
}

impl Import {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let source = self.read().map_err(|error| refused(USAGE, &error))?;
        let (client, prefix) = (&session.client, source.prefix.as_bytes());
        let (stored, revision) = list(client, prefix).await?;
        let extra = if self.prune { Extra::Prune } else { Extra::Keep };
        let mut plan = Plan::new(&source, &stored, revision, extra)
            .map_err(|error| refused(CONDITION_FAILED, &error))?;

        if let Some(reviewed) = self.if_revision {
            check_reviewed(client, prefix, &plan, reviewed).await?;
            plan.guard_unchanged(&source, &stored);
        }
        if let Some(deletion) = plan.mass_deletion(&stored) {
            self.confirm(&deletion)?;
        }

        let parts = if self.allow_parts { Parts::Allowed } else { Parts::Refused };
        let capacity = &mut Capacity::new(client, prefix);
        let outcome = if self.dry_run {
            parts.warn(capacity, &plan).await?;
            Outcome::DryRun
        } else {
            Outcome::Applied(apply(capacity, &plan, parts, "repeat the command").await?)
        };
        session.output.print(&Report::new(&plan, &outcome), report::text(&plan, &outcome))?;
        Ok(if self.exit_code && !plan.changes.is_empty() { CONDITION_FAILED } else { SUCCESS })
    }

    /// Asks before most keys are deleted, because a truncated file is often still valid.
    fn confirm(&self, deletion: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        let advice = format!("{deletion}: check that the source is complete, and add --yes");
        if self.dry_run {
            print_note(&format!("warning: {advice}"));
            return Ok(());
        }
        if !has_terminal() {
            return Err(refused(USAGE, &advice));
        }
        print_note(deletion);
        ask_to_continue()
    }

    fn read(&self) -> Result<Source, String> {
        let prefix = Prefix::new(self.prefix.as_bytes())?;
        let is_stdin = self.source.as_os_str() == "-";
        let name = if is_stdin { Path::new("standard input") } else { &self.source }.display();

        let source = if !is_stdin && self.source.is_dir() {
            if self.document.is_some() {
                return Err(format!("{name} is a directory, and --document needs a file"));
            }
            directory::read(&self.source, &prefix)?
        } else {
            let bytes = input::read(&self.source, self.document, &prefix)
                .map_err(|error| format!("{name}: {error}"))?;
            if bytes.trim_ascii().is_empty() {
                // This is what a pipe delivers if the command before it has failed.
                return Err(format!("{name} is empty"));
            }

            format::read(&self.source, &bytes, self.document, &prefix)
                .map_err(|error| format!("{name}: {error}"))?
        };

        if source.values.is_empty() && self.prune {
            return Err(format!(
                "{name} has no keys to import, so --prune would delete everything: if you mean \
                 that, use `quorumctl delete --prefix`"
            ));
        }

        if source.values.is_empty() {
            print_note(&format!("warning: {name} has no keys to import"));
        }
        for warning in &source.line_warnings {
            print_note(&format!("warning: {warning}"));
        }
        if source.dropped_flags > 0 {
            let count = source.dropped_flags;
            print_note(&format!("warning: the flags of {count} of the keys are not imported"));
        }
        Ok(source)
    }
}
