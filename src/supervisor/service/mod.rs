//! A service: units, virtual IPs and a health check under one lease, in the election
//! `service/NAME`.
//!
//! This folder only puts the parts together.

mod agreement;
pub mod check;
mod check_log;
pub mod file;
pub(super) mod guard;
pub(super) mod health;
pub(super) mod lease_note;
pub mod owned_units;

use std::path::PathBuf;

use quorumd_client::messages::VirtualIps;
use quorumd_client::{CampaignOptions, Client, ServiceId};
use quorumd_support::systemd::{NotifyState, notify};

use self::check::Check;
use self::file::{Followed, ServiceOptions};
use self::lease_note::LeaseRecorder;
use super::Queue;
use super::address::work::AddressTask;
use super::candidate::Candidate;
use super::candidate::request::HoldRequest;
use super::candidate::requirement::Requirement;
use super::exit::{Failure, SUCCESS, USAGE};
use super::fence::{self, Fence, WATCHDOG_TTL};
use super::management::Management;
use super::policy::Preference;
use super::reporter::Reporter;
use super::rounds::Ending;
use super::runner::Runner;
use super::unit::group::Job;
use super::unit::notes::RuntimeDir;
use super::unit::{UnitOptions, announce_start, run_units, stop_leftovers, systemctl};
use super::watchdog::Watchdog;

const NO_SYSTEMD: &str = "the service has `units`, but this host does not run systemd: remove \
                          them, and run the program with `quorumctl elect`";

/// Runs the service whenever this host leads its election, until a signal requests termination.
pub async fn run_service(
    client: &Client,
    id: &ServiceId,
    options: &ServiceOptions,
    notes: Option<PathBuf>,
) -> Result<u8, Failure> {
    let invalid = |reason| Failure::new(USAGE, reason);
    let check = options.check.as_ref().map(Check::new).transpose().map_err(invalid)?;
    if options.fence == Fence::Reboot {
        fence::check_privilege().map_err(invalid)?;
    }
    // The supervisor would keep the virtual IPs for ever, because it cannot see the units stop.
    if !options.units.is_empty() && systemctl::is_missing(&options.units).await {
        return Err(invalid(NO_SYSTEMD.to_owned()));
    }
    // This refuses units that another service of this host already runs.
    owned_units::OwnedUnits::new(&id.name).record(&options.units).map_err(invalid)?;

    let reporter = &Reporter::start();
    let mut runner = Runner::new(client, reporter)?;
    let notes = RuntimeDir::new(notes);
    let service = Service { id, options, notes: &notes, check };
    // A missing privilege must fail the start.
    service.addresses(&runner)?;

    if let Some(Followed::Election(name) | Followed::Lock(name)) = &options.follows {
        runner.listing.update(|report| report.follows = Some(name.clone()));
    }
    let mut candidate = candidate(id, options);
    agreement::report_file(options, &runner.listing);
    if !options.units.is_empty() {
        prepare_fence(&runner, options, &mut candidate).await;
        announce_start(reporter, &notes);
    }

    runner.watchdog = Watchdog::start(options.ttl);
    if stop_leftovers(&mut runner, &notes).await?.is_some() {
        return Ok(SUCCESS);
    }
    runner.recorder = LeaseRecorder::new(&notes, id, &options.addresses);
    let management = Management::load(&runner, id, options, &notes)?;
    notify(&[NotifyState::Ready]);
    management.run(&mut runner, async |it| service.supervise(it, candidate.clone()).await).await
}

async fn prepare_fence(runner: &Runner<'_>, options: &ServiceOptions, candidate: &mut Candidate) {
    if options.fence == Fence::Reboot {
        tokio::spawn(fence::requests::keep_fencer_running());
    }
    if options.fence == Fence::Watchdog {
        let ttl = options.ttl.unwrap_or(WATCHDOG_TTL);
        let verdict = fence::requests::keep_checking_watchdog(ttl).await;
        candidate.requirements.insert(0, Requirement::Healthy(verdict));
    }
    if let Some(report) = fence::record::last_reset() {
        runner.reporter.print_warning(&report.detail);
        runner.listing.update(|listed| listed.failure = Some(report));
    }
}

/// What the tasks are built from: at the start, and after each `quorumctl manage`.
struct Service<'a> {
    id: &'a ServiceId,
    options: &'a ServiceOptions,
    notes: &'a RuntimeDir,
    check: Option<Check>,
}

impl<'a> Service<'a> {
    fn addresses(&self, runner: &Runner<'a>) -> Result<AddressTask<'a>, Failure> {
        let interface = self.options.interface.as_deref().unwrap_or_default();
        let assigned = (&self.options.addresses[..], interface);
        AddressTask::new(&self.id.name, assigned, self.notes.path(), runner)
    }

    /// Runs the rounds and the checks, until the supervisor ends or the service is unmanaged.
    async fn supervise(
        &self,
        runner: &mut Runner<'a>,
        mut candidate: Candidate,
    ) -> Result<Ending, Failure> {
        let options = self.options;
        let check = self.check.clone();
        let mut addresses = self.addresses(runner)?;

        if !options.units.is_empty() {
            let ServiceOptions { fence, omits_fence, .. } = *options;
            let job = Job::Service { units: options.units.clone(), fence, omits_fence };
            let addresses = options.addresses.first().map(|_| addresses);
            let units = UnitOptions { job, addresses, check };
            return run_units(runner, candidate, self.notes, units).await;
        }

        let mut verdict = check.map(Check::watch_host);
        addresses.is_whole_service = true;
        if let Some((hold, _)) = &runner.resumed {
            // The holder would yield because of a check that has not run yet.
            if let Some(verdict) = &mut verdict {
                verdict.changed().await.expect("the check runs while it has a receiver");
            }
            addresses.resume(hold)?;
        }
        candidate.requirements.extend(verdict.map(Requirement::Healthy));
        runner.run_rounds(candidate, &mut addresses).await
    }
}

fn candidate(id: &ServiceId, options: &ServiceOptions) -> Candidate {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let virtual_ips = VirtualIps {
        ips: options.addresses.iter().map(|address| address.ip).collect(),
        segment: options.segment.clone().unwrap_or_default(),
    };
    let request = HoldRequest::Election(CampaignOptions {
        value: virtual_ips.to_value(&host).into(),
        ttl: options.ttl,
        info: id.supervisor_info(),
        ..CampaignOptions::default()
    });

    let mut candidate = Candidate::new(request, id.to_string().as_bytes());
    candidate.id = Some(id.clone());
    *candidate.make_service() =
        Preference { priority: options.priority, preempts: options.preempts };

    let requirements = &mut candidate.requirements;
    requirements.extend(options.interface.clone().map(Requirement::Carrier));
    if !virtual_ips.ips.is_empty() {
        requirements.push(Requirement::AddressesFree(id.clone(), virtual_ips));
    }
    requirements.extend(options.addresses.iter().map(|it| Requirement::AddressAbsent(it.ip)));
    requirements.extend(options.follows.clone().map(|followed| match followed {
        Followed::Election(name) => Requirement::HeldHere(Queue::Election(name.into())),
        Followed::Key { key, value } => Requirement::KeyIs { key: key.into(), value },
        Followed::Lock(name) => Requirement::HeldHere(Queue::Lock(name.into())),
    }));
    candidate
}
