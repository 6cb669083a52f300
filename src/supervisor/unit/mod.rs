//! Systemd units as the work under a lock or election, and what `systemctl status` says about them.
//!
//! `service` starts and stops several units, between adding and removing its virtual IPs, and
//! `once --unit` runs one to its end. Whatever ends `quorumctl`, systemd then runs its guard
//! `unit-stop` as `ExecStopPost=`.

pub(super) mod changes;
pub mod end_record;
mod footprint;
pub mod group;
mod killer;
pub(super) mod lifecycle;
pub(super) mod notes;
#[cfg(test)]
mod script_test;
pub(super) mod single_run;
mod stale_mounts;
pub(super) mod state;
pub(super) mod stop_command;
mod stop_monitor;
mod stop_order;
mod stop_progress;
mod strays;
mod supervision;
pub(super) mod systemctl;
mod task;
mod unfinished;

use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;

use quorumd_client::{BootInstant, Client, ServiceId};
use quorumd_support::systemd::{NotifyState, notify};
use rustix::process::{Pid, Signal};

use self::group::{Job, UnitGroup};
use self::notes::RuntimeDir;
use self::task::UnitTask;
use super::address::work::{AddressTask, remove_leftovers};
use super::candidate::Candidate;
use super::exit::{Failure, SUCCESS, UNAVAILABLE};
use super::kernel::process::Process;
use super::machine::{Event, Supervisor};
use super::reporter::Reporter;
use super::rounds::Ending;
use super::runner::Runner;
use super::service::check::Check;
use super::service::guard::{Handover, prepare_handover, release_leftover};

type Activity<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Units, and what goes with them.
pub(super) struct UnitOptions<'a> {
    pub(super) job: Job,
    pub(super) addresses: Option<AddressTask<'a>>,
    pub(super) check: Option<Check>,
}

pub(super) fn announce_start(reporter: &Reporter, notes: &RuntimeDir) {
    notify(&[NotifyState::Status("starting")]);
    if notes.path().is_none() {
        reporter.print_note("no --notes: if this process is killed, nothing stops its unit");
    }
}

pub(super) async fn run_units(
    runner: &mut Runner<'_>,
    mut candidate: Candidate,
    notes: &RuntimeDir,
    UnitOptions { job, addresses, check }: UnitOptions<'_>,
) -> Result<Ending, Failure> {
    let mut units = UnitGroup::new(job);
    units.id.clone_from(&candidate.id);

    // Each start checks this too, but the operator should know before the next failover.
    units.read_states().await;
    candidate.requirements.insert(0, units.requirement());
    if let Some(requirement) = stale_mounts::requirement(units.mount_sources()).await {
        // Only the first unmet requirement is reported, and a pause must not hide this one.
        candidate.requirements.insert(0, requirement);
    }

    let mut task = UnitTask::new(&units, notes, runner);
    task.addresses = addresses;
    task.check = check;
    if let Some((hold, _)) = &runner.resumed {
        // This host would yield, and the next one would mount the disk too.
        refuse_stale_mounts(&units).await?;
        units.read_stop_time().await;
        task.resume(hold).await?;
    }
    runner.run_rounds(candidate, &mut task).await
}

/// Stops units that run without a lease deadline, and waits for the kernel's confirmation.
pub(super) async fn stop_verified(job: Job, notes: &RuntimeDir) {
    // Without this file, the stop still ends each unit that starts meanwhile.
    let _ = notes.forbid_starts();

    let units = UnitGroup::new(job);
    units.begin_lease(notes);
    units.stop().await;
    notes.remove();
}

/// Fails if the disk of a stopped mount unit is mounted all the same, such as at `/mnt`.
pub(super) async fn refuse_stale_mounts(units: &UnitGroup) -> Result<(), Failure> {
    units.read_states().await;
    let mount = stale_mounts::find(&units.mount_sources()).await;
    mount.map_or(Ok(()), |mount| Err(Failure::new(UNAVAILABLE, mount)))
}

/// Runs `unit-stop`, the guard of a unit.
pub async fn guard_unit(client: &Client, notes: Option<PathBuf>) -> Result<u8, Failure> {
    let reporter = &Reporter::start();
    let mut runner = Runner::new(client, reporter)?;
    let notes = RuntimeDir::new(notes);

    match prepare_handover(client, &notes).await {
        Handover::ByGuard => _ = stop_leftovers(&mut runner, &notes).await?,
        Handover::ByNextSupervisor => {
            reporter.print_note(
                "no other host waits, so the virtual IPs stay until the next supervisor starts",
            );
        }
    }
    Ok(SUCCESS)
}

/// Asks the supervisor of a unit to end, and waits for that. This runs as `ExecStop=`, because
/// systemd turns its watchdog off when a stop begins, and would wait forever for a supervisor that
/// hangs just then.
pub fn stop_supervisor(pid: Pid, notes: Option<PathBuf>) -> io::Result<()> {
    let Some(process) = Process::open(pid) else { return Ok(()) };
    super::watchdog::resume(pid, &RuntimeDir::new(notes));
    process.signal(Signal::TERM);
    process.signal(Signal::CONT);
    process.wait()
}

/// Stops what an earlier process has left running, and releases its lock. Returns a signal that has
/// requested termination meanwhile.
pub(super) async fn stop_leftovers(
    runner: &mut Runner<'_>,
    notes: &RuntimeDir,
) -> io::Result<Option<Signal>> {
    if let Some(Err(error)) = notes.path().map(remove_leftovers) {
        // The units must stop all the same.
        runner.reporter.print_note(&format!("cannot remove the virtual IPs: {error}"));
    }
    let Some(note) = notes.read()? else {
        release_leftover(runner.client, notes).await;
        return Ok(None);
    };
    let mut units = UnitGroup::new(note.job);
    units.id = note.service.as_deref().and_then(ServiceId::parse);
    // Otherwise the service would be listed as running for as long as its stop hangs.
    let _publisher = units.id.clone().map(|id| runner.listing.publish(runner.client, id));

    let hold = runner.client.adopt_hold(note.hold);
    let mut task = UnitTask::new(&units, notes, runner).already_running(hold.lease());
    let mut supervisor = Supervisor::new(units.kind());
    supervisor.handle(BootInstant::now(), Event::SupervisorEnded);
    let outcome = runner.adopt(supervisor, hold, &mut task, pending()).await?;
    notes.remove();
    Ok(outcome.signal)
}
