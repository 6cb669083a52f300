//! `quorumctl import`: makes the keys of a prefix match a document or a directory.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, SUCCESS, USAGE};
use quorumd_support::terminal::print_note;

use super::apply::apply;
use super::keys::Prefix;
use super::plan::{Extra, Plan};
use super::report::{self, Outcome, Report};
use super::source::Source;
use super::{directory, format, input};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl import app/ app.yaml --dry-run
  quorumctl import app/ config/ --prune
  consul kv export app/ | quorumctl import app/ -
  etcdctl get app/ --prefix -w json | quorumctl import app/ -

Invalid input changes nothing. An interrupted import can be repeated.")]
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
    /// Delete keys under the prefix that are not in the source, except leased keys and quorumd's
    /// own
    #[arg(long)]
    prune: bool,
}

fn document_number(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse().map_err(|_| "documents are numbered from 1")
}

impl Import {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let refused = |status, error| Failure::new(status, format!("nothing was changed: {error}"));
        let source = self.read().map_err(|error| refused(USAGE, error))?;
        let stored = session.client.list_all(source.prefix.as_bytes()).await;
        let stored = stored.map_err(|error| Failure::from(error).into_read_failure())?;
        let extra = if self.prune { Extra::Prune } else { Extra::Keep };
        let plan =
            Plan::new(&source, &stored, extra).map_err(|it| refused(CONDITION_FAILED, it))?;
        let outcome = match self.dry_run {
            true => Outcome::DryRun,
            false => {
                Outcome::Applied(apply(&session.client, &plan.changes, "repeat the command").await?)
            }
        };
        session.output.print(&Report::new(&plan, &outcome), report::text(&plan, &outcome))?;
        Ok(SUCCESS)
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
            let bytes = input::read(&self.source).map_err(|error| format!("{name}: {error}"))?;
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
