//! Compares the service files that the hosts of a service report.
//!
//! Every rollout makes the files differ for a while, so a difference begins as a note. Hosts that
//! report no file are left out.

use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::age_ms;
use quorumd_client::messages::FileReport;

use super::facts::{Entry, Hosts};

/// A difference or an edit that is older than this is no longer part of a rollout.
const ROLLOUT_MS: u64 = 15 * 60_000;
/// Maximum number of hosts, values or discrepancies in one list.
const LISTED_MAX: usize = 5;

/// The files of the members that run one service, by host.
pub(super) struct Files<'a> {
    entry: &'a Entry,
    now_ms: u64,
    files: BTreeMap<&'a str, &'a FileReport>,
}

/// A difference between hosts, or between a supervisor and its file.
pub(super) struct Discrepancy {
    pub(super) text: String,
    pub(super) is_problem: bool,
}

impl<'a> Files<'a> {
    pub(super) fn of(entry: &'a Entry, hosts: &Hosts) -> Self {
        let of_members = entry.reports.iter().filter(|it| hosts.members.contains(&it.host));
        let files =
            of_members.filter_map(|it| Some((&*it.host, it.report.file.as_ref()?))).collect();
        Self { entry, now_ms: hosts.now_ms, files }
    }

    /// Returns true if `host` would run nothing, although the service consists of something.
    pub(super) fn lacks_work(&self, host: &str) -> bool {
        self.files.get(host).is_some_and(|own| !own.has_work)
            && self.files.values().any(|file| file.has_work)
    }

    /// Returns the virtual IP in the file of the holder, or without a holder in that of any host.
    pub(super) fn address(&self) -> Option<String> {
        let of_holder = self.files.iter().find(|(host, _)| self.entry.is_held_by(host));
        let (_, file) = of_holder.or(self.files.first_key_value())?;
        if file.address.is_some() {
            return file.address.clone();
        }

        // A report from 0.7.0 has the IPs only among its settings.
        file.listed_ips().map(str::to_owned)
    }

    /// Sums up all differences and edits, those that are problems first.
    pub(super) fn discrepancy(&self) -> Option<Discrepancy> {
        let names: BTreeSet<&String> =
            self.files.values().flat_map(|file| file.settings.keys()).collect();
        let differences = names.into_iter().filter_map(|name| self.difference(name));
        let edits = self.files.iter().filter_map(|(host, file)| {
            let edit = file.edit.as_ref()?;
            let text = format!("{host}: {}", edit.detail);
            Some(Discrepancy { text, is_problem: self.outlasts_rollout(edit.at_ms) })
        });

        let mut all: Vec<Discrepancy> = differences.chain(edits).collect();
        all.sort_by_key(|found| !found.is_problem);
        let is_problem = all.first()?.is_problem;
        Some(Discrepancy { text: list(all.into_iter().map(|found| found.text), "; "), is_problem })
    }

    fn difference(&self, setting: &str) -> Option<Discrepancy> {
        let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (host, file) in &self.files {
            // A later version may compare more settings.
            if let Some(value) = file.settings.get(setting) {
                groups.entry(value).or_default().push(host);
            }
        }

        // The difference began when the second value appeared.
        let appeared = |hosts: &Vec<&str>| hosts.iter().map(|host| self.files[host].since_ms).min();
        let mut appearances: Vec<u64> = groups.values().filter_map(appeared).collect();
        appearances.sort_unstable();
        let since_ms = *appearances.get(1)?;

        // A rollout begins with the standbys, so it never moves the service to a minority.
        let largest = groups.values().map(Vec::len).max()?;
        let mut minority = groups.values().filter(|hosts| hosts.len() < largest).flatten();
        let has_taken_over = minority.any(|host| self.entry.held_since(host) > Some(since_ms));

        let values = groups.iter().map(|(value, hosts)| {
            format!("{value} on {}", list(hosts.iter().map(|&host| host.to_owned()), ", "))
        });
        Some(Discrepancy {
            text: format!("its files differ in `{setting}`: {}", list(values, ", but ")),
            is_problem: has_taken_over || self.outlasts_rollout(since_ms),
        })
    }

    fn outlasts_rollout(&self, since_ms: u64) -> bool {
        age_ms(since_ms, self.now_ms) > ROLLOUT_MS
    }
}

fn list(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let more = items.len().saturating_sub(LISTED_MAX);
    let shown = items.take(LISTED_MAX).collect::<Vec<_>>().join(separator);
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}
