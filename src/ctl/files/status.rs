//! The state of all entries, for `systemctl status`, `quorumctl services` and the log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorumd_base::{lock, log};
use quorumd_client::CandidateState;
use quorumd_supervisor::listing::Listing;
use quorumd_support::systemd::{NotifyState, notify};

use super::failure::Failure;

/// The last result of each entry. Clones share the results.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// The failure of each entry, `None` if the entry is up to date.
    entries: Arc<Mutex<BTreeMap<String, Option<Failure>>>>,
    pub(super) listing: Listing,
}

impl Status {
    /// Notes the result of a turn. Logs the result if it is new.
    pub(super) fn set(&self, entry: &str, failure: Option<Failure>) {
        let before = lock(&self.entries).insert(entry.to_owned(), failure.clone());
        if before.as_ref() == Some(&failure) {
            return;
        }
        match (&failure, before) {
            (Some(failure), _) => log::warn!("{entry}: {failure}"),
            (None, Some(Some(_))) => log::info!("{entry}: up to date again"),
            (None, _) => log::debug!("{entry}: up to date"),
        }
        self.show();
    }

    /// Forgets an entry that is no longer in the configuration.
    pub(super) fn remove(&self, entry: &str) {
        lock(&self.entries).remove(entry);
        self.show();
    }

    fn show(&self) {
        let line = self.line();
        notify(&[NotifyState::Status(&line)]);
        match self.has_failures() {
            true => self.listing.set(CandidateState::Unfit, &line),
            false => self.listing.set(CandidateState::Standby, ""),
        }
    }

    /// Returns true if the last turn of an entry has failed.
    pub(super) fn has_failures(&self) -> bool {
        lock(&self.entries).values().any(Option::is_some)
    }

    /// Returns a line such as `12 up to date; 1 failed: files.nginx: the check command failed`.
    pub(super) fn line(&self) -> String {
        let entries = lock(&self.entries);
        let failed = entries.iter().filter_map(|(name, failure)| Some((name, failure.as_ref()?)));
        let failed: Vec<String> =
            failed.map(|(name, failure)| format!("{name}: {}", failure.report())).collect();
        let current = format!("{} up to date", entries.len() - failed.len());
        match failed.len() {
            0 => current,
            count => format!("{current}; {count} failed: {}", failed.join("; ")),
        }
    }
}
