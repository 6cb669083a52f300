//! The virtual IPs of a service as the work under a lease. A service may have none.
//!
//! Whatever an address follows only decides which hosts are candidates. It always has an election
//! and a lease of its own, because a partitioned host never learns that a key has changed.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_client::{BootInstant, CandidateState, Hold, Place, StopCause};
use quorumd_support::os::replace_file;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::conflict::other_owner;
use super::{
    Address, Announcer, Assignment, Interface, LinkChanges, Renewal, SUCCESSOR_WAITS,
    interface_with,
};
use crate::exit::{FAILED, Failure, SUCCESS, UNAVAILABLE};
use crate::listing::Listing;
use crate::machine::Cause;
use crate::policy::{Notice, Restart};
use crate::reporter::Reporter;
use crate::rounds::Task;
use crate::runner::{Runner, Work};
use crate::timing::WorkKind;
use crate::unit::notes::RuntimeDir;
use crate::watchdog::report;

/// An announcement can be lost, and a neighbour can be away. The pause between two of them doubles
/// up to this.
const ANNOUNCE_EVERY_MAX: Duration = Duration::from_secs(10);
/// Shortest pause before addresses are restored, so that a fight with another program stays cheap.
const RESTORE_AFTER: Duration = Duration::from_millis(20);
/// Pause between two searches for another machine with one of the addresses.
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// After a late confirmation, the addresses are reported as up again only after this time. Behind a
/// slow link every confirmation is late, and each would add two lines to the log.
const STEADY_AFTER: Duration = Duration::from_secs(1);
/// The file in the runtime directory that names the addresses while this host has them.
const NOTE: &str = "addresses.json";

pub(crate) struct AddressTask<'a> {
    addresses: &'a [Address],
    interface: &'a str,
    /// What messages call the addresses.
    label: String,
    reporter: &'a Reporter,
    listing: Listing,
    /// True if the addresses are all that the service has, so that it runs when they are up.
    pub(crate) is_whole_service: bool,
    /// Where the guard finds the addresses.
    note: Option<PathBuf>,
    /// `None` without addresses, because it needs a privilege.
    announcer: Option<Announcer>,
    held: Option<Held>,
    /// Why the kernel has refused an address under the last lease.
    refusal: Option<String>,
    /// The last line that was reported.
    status: String,
}

/// The addresses under one lease.
struct Held {
    assignments: Vec<Assignment>,
    /// The changes of the interface, and its index. `None` without addresses.
    changes: Option<(LinkChanges, u32)>,
    /// Searches for conflicts until it is dropped.
    _probes: JoinSet<()>,
    /// The predecessor may have the addresses until this time.
    not_before: BootInstant,
    /// The start, or the last change of the interface.
    since: BootInstant,
    valid_until: BootInstant,
    /// `None`: the lease is too short for a renewal, until it is confirmed again.
    renew_at: Option<BootInstant>,
    announce_at: BootInstant,
    /// When the last lifetime in the kernel ends. `None` until the addresses are first added.
    expires_at: Option<BootInstant>,
    /// From when the addresses may be reported as up again.
    steady_at: BootInstant,
}

/// Removes the addresses of a supervisor that has died. The kernel would do that only when the
/// lease expires, but the guard releases the lease earlier.
pub(crate) fn remove_leftovers(notes: &Path) -> io::Result<()> {
    let (interface, addresses) = match read_note(notes) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        note => note?,
    };
    for address in addresses {
        Assignment::new(address, interface)?.remove_leftover()?;
    }
    std::fs::remove_file(notes.join(NOTE))
}

/// Gives those of `ips` a new lifetime that a supervisor has left behind. Adds none, because that
/// supervisor may still have been waiting for its predecessor.
pub(crate) fn renew_leftovers(notes: &RuntimeDir, ips: &[IpAddr], seconds: u32) -> io::Result<()> {
    let (interface, addresses) = read_note(notes.path().ok_or(io::ErrorKind::NotFound)?)?;
    for address in addresses {
        if ips.contains(&address.ip) && interface_with(address.ip)?.is_some() {
            Assignment::new(address, interface)?.renew(seconds)?;
        }
    }
    Ok(())
}

/// Returns the index of the interface, and the addresses.
fn read_note(notes: &Path) -> io::Result<(u32, Vec<Address>)> {
    Ok(serde_json::from_slice(&std::fs::read(notes.join(NOTE))?)?)
}

/// Makes [`remove_leftovers`] leave the addresses alone.
pub(crate) fn forget_leftovers(notes: &Path) -> io::Result<()> {
    let note = notes.join(NOTE);
    if note.exists() { std::fs::remove_file(note) } else { Ok(()) }
}

impl<'a> AddressTask<'a> {
    pub(crate) fn new(
        name: &str,
        (addresses, interface): (&'a [Address], &'a str),
        notes: Option<&Path>,
        runner: &Runner<'a>,
    ) -> Result<Self, Failure> {
        let announcer = addresses.first().map(|_| Announcer::open()).transpose();
        let announcer = announcer.map_err(|error| {
            let remedy = "run this as root, or with CAP_NET_ADMIN and CAP_NET_RAW";
            Failure::new(FAILED, format!("cannot announce addresses: {error}; {remedy}"))
        })?;

        let label = match addresses {
            [] => format!("the service {name}"),
            [one] => one.to_string(),
            [first, rest @ ..] => format!("{first} with {} more", rest.len()),
        };

        let note = notes.map(|directory| directory.join(NOTE));
        let reporter = runner.reporter;
        let listing = runner.listing.clone();
        Ok(Self {
            addresses,
            interface,
            label,
            reporter,
            listing,
            is_whole_service: false,
            note,
            announcer,
            held: None,
            refusal: None,
            status: String::new(),
        })
    }

    /// Takes over the addresses of an unmanaged service. After a success, they expire again.
    pub(crate) fn resume(&mut self, hold: &Hold) -> Result<(), Failure> {
        self.start(hold)?;
        self.renew()?;
        if self.has_addresses() && self.held.as_ref().is_some_and(|held| held.renew_at.is_none()) {
            return Err(Failure::new(UNAVAILABLE, "the lease was not renewed in time"));
        }
        Ok(())
    }

    /// Returns true from the start until the addresses were removed.
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    fn set_status(&mut self, status: String) {
        if self.status != status {
            report(self.reporter, &status);
            self.status = status;
        }
    }

    fn renew(&mut self) -> io::Result<()> {
        let label = self.label.clone();
        let interface = self.interface;
        let Some(held) = &mut self.held else { return Ok(()) };

        let now = BootInstant::now();
        let Some(renewal) = Renewal::within(held.valid_until.since(now)) else {
            held.renew_at = None;
            held.steady_at = now + STEADY_AFTER;
            self.set_status(format!("{label} vanishes unless its lease is confirmed within 1s"));
            return Ok(());
        };
        held.assignments.iter_mut().try_for_each(|it| it.renew(renewal.seconds))?;

        // The warning above does not tell a late confirmation from an outage.
        let lifetime = Duration::from_secs(renewal.seconds.into());
        let previous_expiry = held.expires_at.replace(now + lifetime);
        let missing_ms = previous_expiry.map_or(0, |expiry| now.since(expiry).as_millis());
        if missing_ms > 0 && !self.addresses.is_empty() {
            self.reporter
                .print_note(&format!("restored {label}, {missing_ms} ms after it expired"));
        }

        // The interface is looked up each time, because a bond may change its hardware address.
        let is_due = now >= held.announce_at;
        if is_due {
            held.announce_at =
                now + now.since(held.since).clamp(SUCCESSOR_WAITS, ANNOUNCE_EVERY_MAX);
        }
        if is_due
            && let Some(announcer) = &self.announcer
            && let Ok(interface) = Interface::working(interface)
            && !held.valid_until.remaining().is_zero()
        {
            for address in self.addresses {
                if let Err(error) = announcer.announce(address.ip, &interface) {
                    self.reporter.print_note(&format!("cannot announce {address}: {error}"));
                }
            }
        }

        held.renew_at =
            Some((now + renewal.again_after).min(held.announce_at.max(now + RESTORE_AFTER)));

        if previous_expiry.is_none() || now >= held.steady_at {
            let on =
                if self.addresses.is_empty() { String::new() } else { format!(", on {interface}") };
            self.set_status(format!("{label} is on this host{on}"));
        }
        if self.is_whole_service {
            self.listing.set(CandidateState::Running, "");
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, reason: &str) -> io::Result<()> {
        if let Some(held) = self.held.take() {
            held.assignments.into_iter().try_for_each(Assignment::remove)?;
            self.listing.update(|report| report.conflict = None);
            if let Some(note) = &self.note {
                // Without addresses there is no note.
                let _ = std::fs::remove_file(note);
            }
            self.set_status(format!("gave up {}: {reason}", self.label));
        }
        Ok(())
    }

    /// Prepares the addresses for the interface with this index, and informs the guard.
    fn assignments(&self, index: u32) -> io::Result<Vec<Assignment>> {
        let all = self.addresses.iter().map(|address| Assignment::new(*address, index));
        let all = all.collect::<io::Result<_>>()?;
        if let Some(note) = &self.note {
            let content = serde_json::to_vec(&(index, self.addresses))?;
            replace_file(note, 0o600, &content)?;
        }
        Ok(all)
    }
}

/// Keeps the report up to date about other machines that answer for one of the addresses.
async fn probe(addresses: Vec<Address>, interface: String, listing: Listing) {
    // The first search comes early, but after a cloud's unit has had a moment.
    sleep(Duration::from_secs(1)).await;
    loop {
        let mut conflict = None;
        for address in &addresses {
            if let (None, Ok(interface)) = (&conflict, Interface::working(&interface)) {
                // Without a socket for the replies, nothing is found.
                conflict = other_owner(address.ip, &interface).await.unwrap_or_default();
            }
        }
        listing.update(|report| report.conflict = conflict);
        sleep(PROBE_EVERY).await;
    }
}

impl Work for AddressTask<'_> {
    fn kind(&self) -> WorkKind {
        WorkKind::Address
    }

    /// The guard is the kernel, which the next renewal informs.
    fn inform_guard(&mut self, hold: &Hold) {
        if let Some(held) = &mut self.held {
            held.valid_until = hold.valid_until();
            held.renew_at.get_or_insert_with(BootInstant::now);
        }
    }

    fn terminate(&mut self, cause: Cause) -> io::Result<()> {
        self.remove(&cause.to_string())
    }

    fn kill(&mut self) -> io::Result<bool> {
        Ok(false)
    }

    async fn ended(&mut self) -> io::Result<u8> {
        while let Some(held) = &mut self.held {
            let Some(renew_at) = held.renew_at else { return pending().await };
            let disturbed = async {
                let Some((changes, index)) = &held.changes else { return pending().await };
                changes.disturbance(*index).await;
            };
            let is_due = tokio::select! {
                biased;
                () = renew_at.reached() => true,
                () = disturbed => false,
            };

            // The interface may have lost an address, so renew early and restart the announcements.
            if !is_due {
                let now = BootInstant::now();
                held.since = now;
                held.announce_at = now;
                held.renew_at = Some(renew_at.min(now + RESTORE_AFTER).max(held.not_before));
                continue;
            }

            if let Err(error) = self.renew() {
                self.refusal = Some(format!("the kernel refuses {}: {error}", self.label));
                self.remove(&format!("the kernel refuses it: {error}"))?;
                return Ok(FAILED);
            }
        }
        Ok(SUCCESS)
    }
}

impl Task for AddressTask<'_> {
    fn restart(&self) -> Restart {
        Restart::AtOnce
    }

    fn has_addresses(&self) -> bool {
        !self.addresses.is_empty()
    }

    async fn idle(&mut self) -> io::Result<Infallible> {
        pending().await
    }

    fn report_waiting(&mut self, _: u64, holders: &[Place], _: u64) {
        let host = holders.first().and_then(|it| it.node.as_deref()).unwrap_or("another host");
        self.set_status(format!("waiting; {} is on {host}", self.label));
    }

    fn report(&mut self, notice: Notice) {
        if let Notice::Waiting(reason) = notice {
            self.set_status(format!("waiting; {reason}"));
        }
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        let mut assignments = Vec::new();
        let mut changes = None;
        let mut probes = JoinSet::new();
        if !self.addresses.is_empty() {
            let interface = Interface::working(self.interface);
            let Interface { index, name, .. } =
                interface.map_err(|it| Failure::new(UNAVAILABLE, it))?;
            changes = Some((LinkChanges::listen_with_addresses()?, index));
            assignments = self.assignments(index)?;
            probes.spawn(probe(self.addresses.to_vec(), name, self.listing.clone()));
        }

        let since = BootInstant::now();
        self.held = Some(Held {
            assignments,
            changes,
            _probes: probes,
            not_before: since + SUCCESSOR_WAITS,
            since,
            valid_until: hold.valid_until(),
            renew_at: Some(since + SUCCESSOR_WAITS),
            announce_at: since,
            expires_at: None,
            steady_at: since,
        });
        Ok(())
    }

    fn own_end(&mut self) -> Option<StopCause> {
        self.refusal.take().map(|text| StopCause { text, has_failed: true })
    }
}
