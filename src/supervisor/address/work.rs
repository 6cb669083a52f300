//! An IP address as the work under a hold.
//!
//! Whatever an address follows only decides which hosts are candidates. It always has an election
//! and a lease of its own, because a host that is cut off never learns that a key has changed.

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::time::Duration;

use super::{AddressOptions, Announcer, Assignment, Followed, Interface, Renewal, SUCCESSOR_WAITS};
use crate::client::{BootInstant, CampaignOptions, Client, Hold, Place};
use crate::supervisor::candidate::Candidate;
use crate::supervisor::candidate::preference::Preference;
use crate::supervisor::candidate::queue::{Queue, RETRY_PAUSE};
use crate::supervisor::candidate::request::HoldRequest;
use crate::supervisor::candidate::requirement::Requirement;
use crate::supervisor::exit::{FAILED, Failure, SUCCESS, UNAVAILABLE};
use crate::supervisor::machine::{Cause, Outcome};
use crate::supervisor::reporter::Reporter;
use crate::supervisor::rounds::{Next, Task};
use crate::supervisor::runner::{Runner, Work};
use crate::supervisor::timing::WorkKind;
use crate::supervisor::watchdog::{Watchdog, report};
use crate::support::systemd::{NotifyState, notify};

/// How long the other hosts go first after the kernel has refused the address.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// An announcement can be lost, and a neighbour can be away. The pause between two of them doubles
/// up to this.
const ANNOUNCE_EVERY_MAX: Duration = Duration::from_secs(10);

/// Gives this host the address whenever it leads `election`, until a signal asks for the end.
pub(crate) async fn serve_address(
    client: &Client,
    election: &str,
    options: &AddressOptions,
) -> Result<u8, Failure> {
    let announcer = Announcer::open().map_err(|error| {
        let remedy = "run this as root, or with CAP_NET_ADMIN and CAP_NET_RAW";
        Failure::new(FAILED, format!("cannot announce addresses: {error}; {remedy}"))
    })?;
    let reporter = &Reporter::start();
    let mut runner = Runner::new(client, reporter)?;
    runner.watchdog = Watchdog::start(None);
    notify(&[NotifyState::Ready]);
    let mut task = AddressTask { options, reporter, announcer, held: None, status: String::new() };
    runner.run_rounds(candidate(election, options), &mut task).await
}

fn candidate(election: &str, options: &AddressOptions) -> Candidate {
    let request = HoldRequest::Election(CampaignOptions {
        value: format!("{} dev {}", options.address, options.interface).into(),
        ttl: Some(options.ttl),
        ..CampaignOptions::default()
    });
    let mut candidate = Candidate::new(request, election.as_bytes());
    *candidate.make_service() =
        Preference { priority: options.priority, preempts: options.preempts };
    candidate.requirements.push(Requirement::Carrier(options.interface.clone()));
    candidate.requirements.push(Requirement::AddressAbsent(options.address.ip));
    candidate.requirements.extend(options.follows.clone().map(|followed| match followed {
        Followed::Election(name) => Requirement::HeldHere(Queue::Election(name.into())),
        Followed::Key { key, value } => Requirement::KeyIs { key: key.into(), value },
        Followed::Lock(name) => Requirement::HeldHere(Queue::Lock(name.into())),
    }));
    candidate
}

struct AddressTask<'a> {
    options: &'a AddressOptions,
    reporter: &'a Reporter,
    announcer: Announcer,
    held: Option<Held>,
    /// The last line that was reported.
    status: String,
}

/// The address under one hold.
struct Held {
    assignment: Assignment,
    since: BootInstant,
    valid_until: BootInstant,
    /// `None`: the hold is too short for a renewal, until it is confirmed again.
    renew_at: Option<BootInstant>,
    announce_at: BootInstant,
}

impl AddressTask<'_> {
    fn set_status(&mut self, status: String) {
        if self.status != status {
            report(self.reporter, &status);
            self.status = status;
        }
    }

    fn renew(&mut self) -> io::Result<()> {
        let AddressOptions { address, interface, .. } = self.options;
        let Some(held) = &mut self.held else { return Ok(()) };
        let now = BootInstant::now();
        let Some(renewal) = Renewal::within(held.valid_until.since(now)) else {
            held.renew_at = None;
            self.set_status(format!("{address} vanishes unless its lease is confirmed within 1s"));
            return Ok(());
        };
        held.assignment.renew(renewal.seconds)?;
        held.renew_at = Some(now + renewal.again_after);
        // The interface is looked up each time, because a bond may change its hardware address.
        if now >= held.announce_at
            && let Ok(interface) = Interface::working(interface)
            && !held.valid_until.remaining().is_zero()
        {
            held.announce_at = now + now.since(held.since).min(ANNOUNCE_EVERY_MAX);
            if let Err(error) = self.announcer.announce(address.ip, &interface) {
                self.reporter.print_note(&format!("cannot announce {address}: {error}"));
            }
        }
        self.set_status(format!("{address} is on this host, on {interface}"));
        Ok(())
    }

    fn remove(&mut self, reason: &str) -> io::Result<()> {
        if let Some(held) = self.held.take() {
            held.assignment.remove()?;
            self.set_status(format!("gave up {}: {reason}", self.options.address));
        }
        Ok(())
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
        while let Some(held) = &self.held {
            let Some(renew_at) = held.renew_at else { return pending().await };
            renew_at.reached().await;
            if let Err(error) = self.renew() {
                self.remove(&format!("the kernel refuses it: {error}"))?;
                return Ok(FAILED);
            }
        }
        Ok(SUCCESS)
    }
}

impl Task for AddressTask<'_> {
    async fn idle(&mut self) -> io::Result<Infallible> {
        pending().await
    }

    fn report_waiting(&mut self, _: u64, holders: &[Place]) {
        let host = holders.first().and_then(|it| it.node.as_deref()).unwrap_or("another host");
        self.set_status(format!("waiting; {} is on {host}", self.options.address));
    }

    fn report_unmet(&mut self, reason: &str) {
        self.set_status(format!("waiting; {reason}"));
    }

    fn start(&mut self, hold: &Hold) -> Result<(), Failure> {
        let interface = Interface::working(&self.options.interface)
            .map_err(|reason| Failure::new(UNAVAILABLE, reason))?;
        let since = BootInstant::now();
        self.held = Some(Held {
            assignment: Assignment::new(self.options.address, &interface)?,
            since,
            valid_until: hold.valid_until(),
            renew_at: Some(since + SUCCESSOR_WAITS),
            announce_at: since,
        });
        Ok(())
    }

    fn after(&mut self, round: Result<Outcome, Failure>) -> Result<Next, Failure> {
        match round {
            Ok(Outcome { signal: Some(_), .. }) => Ok(Next::Exit(SUCCESS)),
            Ok(Outcome { status: SUCCESS, .. }) => Ok(Next::Again(Duration::ZERO)),
            Ok(_) => Ok(Next::Again(REFUSED_PAUSE)),
            Err(failure) if failure.is_transient() => {
                self.report_unmet(&failure.message);
                Ok(Next::Again(RETRY_PAUSE))
            }
            Err(failure) => Err(failure),
        }
    }
}
