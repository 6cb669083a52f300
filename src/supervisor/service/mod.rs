//! A service: units, virtual IPs and a health check under one lease, in the election
//! `service/NAME`.
//!
//! This folder only puts the parts together. An address file is a service with one virtual IP, in
//! the election `address/NAME`.
//!
//! A service excludes the units `quorumd-elect@`, `quorumd-lock@` and `quorumd-address@` that it
//! replaces. It is a candidate only while none of them runs, and enters all their queues under
//! its own lease before it starts anything.

mod agreement;
pub mod check;
pub mod claimed;
pub mod file;
pub(super) mod guard;
pub(super) mod health;
pub(super) mod lease_note;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use quorumd_client::{CampaignOptions, Client, ServiceId, ServiceKind};
use quorumd_support::systemd::{NotifyState, notify};

use self::check::Check;
use self::file::{Followed, ServiceOptions};
use self::lease_note::LeaseRecorder;
use super::Queue;
use super::address::work::AddressTask;
use super::candidate::Candidate;
use super::candidate::replaced::{Replaced, Rivals};
use super::candidate::request::HoldRequest;
use super::candidate::requirement::Requirement;
use super::exit::{Failure, SUCCESS, USAGE};
use super::fence::{self, Fence, WATCHDOG_TTL};
use super::management::Management;
use super::policy::{Preference, Restart};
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
    if id.kind == ServiceKind::Service {
        // This refuses units that another service of this host already runs.
        claimed::Claims::new(&id.name).record(&options.units).map_err(invalid)?;
    }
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
    let file_verdict = agreement::report_file(client, id, options, &runner.listing).await;
    candidate.requirements.extend(file_verdict.map(Requirement::Healthy));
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
            let job = Job::Service { units: options.units.clone(), fence: options.fence };
            let addresses = options.addresses.first().map(|_| addresses);
            let restart =
                Restart::WithBackoff { grace: check.as_ref().map_or(Duration::ZERO, Check::grace) };
            let units = UnitOptions { job, restart, addresses, check };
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
    let interface = options.interface.as_deref().unwrap_or_default();
    // `quorumctl address --list` shows this value.
    let address = options.addresses.first().map(|address| format!("{address} dev {interface}"));
    let info = id.supervisor_info();
    let listed_address = if info.is_none() { address.clone() } else { None };
    let request = HoldRequest::Election(CampaignOptions {
        value: listed_address.unwrap_or(host.clone()).into(),
        ttl: options.ttl,
        info: info.clone(),
        ..CampaignOptions::default()
    });

    let mut candidate = Candidate::new(request, id.to_string().as_bytes());
    candidate.id = Some(id.clone());
    *candidate.make_service() =
        Preference { priority: options.priority, preempts: options.preempts };

    let requirements = &mut candidate.requirements;
    requirements.extend(options.interface.clone().map(Requirement::Carrier));
    requirements.extend(options.addresses.iter().map(|it| Requirement::AddressAbsent(it.ip)));
    let follows = options.follows.clone().map(|followed| match followed {
        Followed::Election(name) => Requirement::HeldHere(Queue::Election(name.into())),
        Followed::Key { key, value } => Requirement::KeyIs { key: key.into(), value },
        Followed::Lock(name) => Requirement::HeldHere(Queue::Lock(name.into())),
    });

    if let Some(info) = info {
        let value = |queue: &Queue| match (queue, &address) {
            (Queue::Election(name), Some(address)) if name.starts_with(b"address/") => {
                address.clone()
            }
            _ => host.clone(),
        };
        let is_followed =
            |queue: &Queue| matches!(&follows, Some(Requirement::HeldHere(it)) if it == queue);
        let replaced = replaced_queues(&id.name, options).filter(|queue| !is_followed(queue));
        for queue in BTreeSet::from_iter(replaced) {
            let is_named = options.replaces.contains(&queue);
            requirements.push(Requirement::NoRival(Replaced {
                rivals: if is_named { Rivals::All } else { Rivals::Untimed },
                info: info.clone(),
                value: value(&queue),
                queue,
            }));
        }
    }

    candidate.requirements.extend(follows);
    candidate
}

/// Returns the queues of the released units that could run a part of this service.
fn replaced_queues(name: &str, options: &ServiceOptions) -> impl Iterator<Item = Queue> {
    let election = |name: &str| Queue::Election(name.to_owned().into());
    let own = options.units.first().map(|_| [election(name), Queue::Lock(name.to_owned().into())]);
    let of_units = options.units.iter().filter_map(|it| it.strip_suffix(".service")).map(election);
    let address = options.addresses.first().map(|_| election(&format!("address/{name}")));
    own.into_iter().flatten().chain(of_units).chain(address).chain(options.replaces.clone())
}
