//! Reports the settings of a service file that all hosts must share, and edits that the supervisor
//! has not applied. The daemons compare the reports (`api/services/agreement.rs`).
//!
//! A host whose file differs stays a candidate, because nobody can tell an outdated file from the
//! first one of a rollout.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use quorumd_client::ServiceFailure;
use quorumd_client::messages::FileReport;
use quorumd_support::os::millis_since_1970;

use super::file::{Followed, ServiceOptions, load};
use crate::fence::Fence;
use crate::listing::{Listing, clipped};

const REREAD_EVERY: Duration = Duration::from_secs(2);
/// A checksum stands for the rest of a longer setting, so that every file fits into a report.
const SETTING_BYTES_MAX: usize = 200;

/// Adds the file to the reports of `listing`.
pub(super) fn report_file(options: &ServiceOptions, listing: &Listing) {
    let since_ms = millis_since_1970(SystemTime::now());
    let mut file = FileReport::new(shared_settings(options), since_ms, true);
    let interface = options.interface.as_deref().unwrap_or_default();
    file.address = options.addresses.first().map(|address| format!("{address} dev {interface}"));
    listing.set_file(file.clone());

    // A pipe can be read only once. The thread keeps a hung disk from delaying renewals.
    if options.path.is_file() {
        let running = options.clone();
        let listing = listing.clone();
        std::thread::spawn(move || report_edits(&running, file, &listing));
    }
}

fn report_edits(running: &ServiceOptions, mut file: FileReport, listing: &Listing) {
    loop {
        std::thread::sleep(REREAD_EVERY);

        // Further edits do not make the first one any younger.
        let now_ms = millis_since_1970(SystemTime::now());
        let at_ms = file.edit.as_ref().map_or(now_ms, |edit| edit.at_ms);
        file.edit = edit(running).map(|detail| ServiceFailure { at_ms, detail });
        listing.set_file(file.clone());
    }
}

/// Says how the file on disk differs from `running`. Comments and layout do not count.
fn edit(running: &ServiceOptions) -> Option<String> {
    // An error would quote the file, whose check may have a password.
    let text = match load(&running.path) {
        Ok((on_disk, _)) if on_disk == *running => return None,
        Ok(_) => "was edited: restart its supervisor to apply it",
        Err(_) => "is missing or invalid, so its supervisor could not start again",
    };
    Some(clipped(&format!("{} {text}", running.path.display())))
}

/// Leaves out what may depend on the host: its interface and prefix lengths, its priority, its
/// timings, the command of its check, its means of fencing, and the value that stands for it.
fn shared_settings(options: &ServiceOptions) -> BTreeMap<String, String> {
    let list = |items: &[String]| format!("[{}]", items.join(", "));
    let mut ips: Vec<String> = options.addresses.iter().map(|it| it.ip.to_string()).collect();
    ips.sort();
    let presence = |is_set| if is_set { "set" } else { "none" }.to_owned();
    let follows = match &options.follows {
        None => "none".to_owned(),
        Some(Followed::Election(name)) => format!("the election {name:?}"),
        Some(Followed::Key { key, .. }) => format!("the key {key:?}"),
        Some(Followed::Lock(name)) => format!("the lock {name:?}"),
    };

    let settings = [
        ("addresses", list(&ips)),
        ("check", presence(options.check.is_some())),
        ("fence", presence(options.fence != Fence::None)),
        ("fence: none", presence(options.fence == Fence::None && !options.omits_fence)),
        ("follows", follows),
        ("segment", options.segment.as_ref().map_or("none".to_owned(), |it| format!("{it:?}"))),
        ("units", list(&options.units)),
    ];
    settings.into_iter().map(|(name, text)| (name.to_owned(), bounded(text))).collect()
}

fn bounded(text: String) -> String {
    match text.split_at(text.floor_char_boundary(SETTING_BYTES_MAX)) {
        (_, "") => text,
        (start, rest) => format!("{start}... ({:08x})", crc32fast::hash(rest.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn settings(text: &str) -> BTreeMap<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        shared_settings(&load(file.path()).unwrap().0)
    }

    /// Supervisors of different versions compare these texts, so the texts must never change.
    #[test]
    fn what_depends_on_the_host_is_not_compared() {
        let one = "units: [b, a]\naddresses: [10.0.0.2/24, 10.0.0.1]\ninterface: eth0\n\
                   fence: reboot\nfollows: {key: k, value: one}\ncheck: {command: [one]}\n\
                   priority: 9\npreempt: true";
        let two = "units: [b.service, a]\naddresses: [10.0.0.1, 10.0.0.2]\ninterface: bond0\n\
                   fence: watchdog\nfollows: {key: k}\ncheck: {command: [two]}\n\
                   ttl: 20s";
        assert_eq!(settings(one), settings(two));
        assert_eq!(
            settings(one).into_values().collect::<Vec<_>>().join("; "),
            r#"[10.0.0.1, 10.0.0.2]; set; set; none; the key "k"; none; [b.service, a.service]"#
        );
    }

    #[test]
    fn the_end_of_a_long_setting_counts() {
        let ending_in = |last| settings(&format!("units: [{}, {last}]", "a".repeat(240)));
        assert_ne!(ending_in("b"), ending_in("c"));
        assert!(ending_in("b")["units"].len() < 240);
    }

    #[test]
    fn a_comment_is_no_edit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "units: [a]").unwrap();
        let (running, _) = load(file.path()).unwrap();
        let after = |text| {
            fs::write(file.path(), text).unwrap();
            edit(&running)
        };

        assert_eq!(after("# why\nunits:\n  - a.service"), None);
        assert!(after("units: [a]\npriority: 1").unwrap().contains("was edited"));
        assert!(after("units: [a").unwrap().contains("invalid"));
    }
}
