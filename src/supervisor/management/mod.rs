//! Suspends the supervision of a service between `quorumctl unmanage` and `quorumctl manage`.
//!
//! `policy/maintenance.rs` decides each action, and meanwhile the rounds are in `Duty::HandsOff`.
//!
//! At every moment, either the store pins the lease or this host enforces the lease deadline. So
//! the holder pins before it disarms, and arms before it unpins.

mod marker;
mod parts;
#[cfg(test)]
mod script_test;

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use quorumd_base::{LeaseId, Maintenance, StageChange};
use quorumd_client::messages::Situation;
use quorumd_client::{CandidateState, Client, HexId, Hold, ServiceId, Target};
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use self::marker::{LeftWork, Marker, MarkerFile};
use self::parts::Parts;
use super::candidate::key_watch::watch_until;
use super::exit::{Failure, SUCCESS};
use super::fence::record::boot_id;
use super::fence::requests::until_disarmed;
use super::policy::maintenance::{self, Action, Mode};
use super::policy::{Input, Rounds};
use super::reporter::Reporter;
use super::rounds::Ending;
use super::runner::{Runner, revoke};
use super::service::file::ServiceOptions;
use super::signals::asks_to_end;
use super::unit::notes::RuntimeDir;
use super::unit::systemctl;
use super::watchdog::report;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a new supervisor waits for the record, before it stops units that should not run.
const FIRST_READ_WITHIN: Duration = Duration::from_secs(1);
/// How long a standby waits for its disk.
const STANDBY_WRITE_WITHIN: Duration = Duration::from_secs(2);

/// Connects the rounds with the maintenance, which runs beside them. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct Link {
    /// Present while the rounds supervise work.
    pub(super) held: watch::Sender<Option<Held>>,
    is_unmanaged: watch::Sender<bool>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Held {
    lease: HexId,
    token: u64,
    ttl: Duration,
    was_moved_here: bool,
}

impl Held {
    pub(super) fn of(hold: &Hold, rounds: &Rounds) -> Self {
        let was_moved_here = rounds.was_moved_here();
        Self { lease: hold.lease(), token: hold.token(), ttl: hold.ttl(), was_moved_here }
    }
}

impl Link {
    /// Carries out a step of the rounds, unless `unmanage` interrupts it. The step is boxed,
    /// because it is large, and this future would contain it twice.
    pub(super) async fn unless_unmanaged<E>(
        &self,
        step: Pin<Box<impl Future<Output = Result<Input, E>>>>,
    ) -> Result<Input, E> {
        // The step must not continue just because this task has used up tokio's budget.
        let mut changes = self.is_unmanaged.subscribe();
        let unmanaged = unconstrained(changes.wait_for(|is_unmanaged| *is_unmanaged));
        tokio::select! {
            biased;
            _ = unmanaged => Ok(Input::Unmanaged),
            result = step => result,
        }
    }

    fn mode(&self) -> Mode {
        self.held.borrow().map_or(Mode::Waiting, |held| Mode::Running(LeaseId(held.lease.0)))
    }
}

/// What ends the time without supervision.
enum Return {
    AsCandidate,
    AsHolder(Box<Hold>, Input),
    Signalled,
}

/// The maintenance of one service, as its supervisor takes part in it.
pub(super) struct Management<'a> {
    client: &'a Client,
    reporter: &'a Reporter,
    id: &'a ServiceId,
    notes: &'a RuntimeDir,
    parts: Parts,
    /// As in the file that this supervisor has read.
    ttl: Option<Duration>,
    link: Link,
    file: MarkerFile,
    marker: Marker,
}

impl<'a> Management<'a> {
    pub(super) fn load(
        runner: &Runner<'a>,
        id: &'a ServiceId,
        options: &ServiceOptions,
        notes: &'a RuntimeDir,
    ) -> Result<Self, Failure> {
        let file = MarkerFile::of(id, notes.path());
        Ok(Self {
            client: runner.client,
            reporter: runner.reporter,
            id,
            notes,
            parts: Parts::of(options),
            ttl: options.ttl,
            link: runner.management.clone(),
            marker: file.read()?,
            file,
        })
    }

    /// Runs `supervise` whenever the service is managed, and returns its result.
    pub(super) async fn run(
        mut self,
        runner: &mut Runner<'a>,
        supervise: impl AsyncFn(&mut Runner<'a>) -> Result<Ending, Failure>,
    ) -> Result<u8, Failure> {
        if !self.marker.is_hands_off
            && let Ok(Ok(record)) =
                timeout(FIRST_READ_WITHIN, self.client.maintenance(self.id)).await
            && self.next(Mode::Waiting, record.as_ref()) == Action::Leave
        {
            self.leave().await?;
        }

        loop {
            if self.marker.is_hands_off {
                match self.keep_hands_off(runner).await? {
                    Return::AsCandidate => {}
                    Return::AsHolder(hold, adopted) => runner.resumed = Some((*hold, adopted)),
                    Return::Signalled => return Ok(SUCCESS),
                }
            }

            self.link.is_unmanaged.send_replace(false);
            let ending = runner.signals.until_ending();
            let following = async {
                tokio::select! {
                    biased;
                    // The rounds have taken the signal, so only they can complete the stop.
                    () = ending => {}
                    () = self.until_unmanaged() => {
                        self.link.is_unmanaged.send_replace(true);
                    }
                }
                pending::<Infallible>().await
            };
            let result = tokio::select! {
                biased;
                never = following => match never {},
                result = supervise(runner) => result,
            };

            // The rounds have not taken the work over, so it stays unmanaged.
            if let Some((hold, _)) = runner.resumed.take() {
                hold.abandon();
                self.disarm()?;
                self.pause_after(result.map(drop)).await;
            } else if let Ending::Exit(status) = result? {
                return Ok(status);
            }
        }
    }

    /// Runs beside the rounds, and returns when they must keep their hands off.
    async fn until_unmanaged(&mut self) {
        let mut held = self.link.held.subscribe();
        if self.marker.is_hands_off {
            // The rounds take adopted work over only when it is armed.
            held.changed().await.expect("this layer has the sender");
        }

        loop {
            let record = until_record(self.client, self.id, |_| true).await;
            held.mark_unchanged();
            let result = match self.next(self.link.mode(), record.as_ref()) {
                Action::Leave => match self.leave().await {
                    Ok(()) => return,
                    failed => failed,
                },
                Action::Own(lease) => self.mark_managed(lease.map(|it| HexId(it.get()))).await,
                _ if self.marker.is_hands_off => self.mark_managed(self.marker.lease).await,
                Action::Submit(step) => self.submit(step, record).await,
                Action::Wait => tokio::select! {
                    _ = until_record(self.client, self.id, |it| it != record.as_ref()) => Ok(()),
                    _ = held.changed(), if record.is_some() => Ok(()),
                },
                Action::Adopt | Action::Clear => unreachable!("the rounds are running"),
            };
            self.pause_after(result).await;
        }
    }

    /// Records the end of the supervision. The rounds must learn of it before they continue.
    async fn leave(&mut self) -> Result<(), Failure> {
        let work = self.link.held.borrow().map(|Held { token, ttl, was_moved_here, .. }| {
            LeftWork { boot: boot_id(), token, ttl, parts: self.parts.clone(), was_moved_here }
        });
        let mut marker = Marker { lease: self.marker.lease, is_hands_off: true, work };
        let mode = self.link.mode();
        self.store(&marker).await?;

        // The write may have taken any time.
        match self.link.mode() {
            Mode::Waiting => marker.work = None,
            current if current == mode => {}
            _ => {
                self.marker = marker;
                return Err(io::Error::other("the service has started meanwhile").into());
            }
        }
        self.marker = marker;
        Ok(())
    }

    async fn keep_hands_off(&mut self, runner: &mut Runner<'_>) -> Result<Return, Failure> {
        self.disarm()?;

        report(self.reporter, &format!("unmanaged, until `quorumctl manage {}`", self.id));
        runner.listing.set_situation(CandidateState::Standby, Situation::Unmanaged, "");
        runner.listing.set_impairment(None);
        runner.listing.set_outdated_ttl(None);
        runner.listing.update(|report| report.conflict = None);
        let publisher = runner.listing.publish(self.client, self.id.clone());

        let signalled = async { while !asks_to_end(runner.signals.next().await) {} };
        let end = tokio::select! {
            biased;
            () = signalled => Return::Signalled,
            end = self.until_managed() => end,
        };
        match &end {
            Return::AsCandidate => runner.listing.set(CandidateState::Standby, ""),
            Return::AsHolder(hold, _) => {
                let is_outdated = self.ttl.is_some_and(|ttl| ttl != hold.ttl());
                runner.listing.set_outdated_ttl(is_outdated.then(|| hold.ttl()));
                runner.listing.set(CandidateState::Starting, "");
            }
            Return::Signalled => {
                // systemd would stop the units too, but only after it has removed their token.
                if let Some(work) = self.marker.running_work()
                    && systemctl::is_shutting_down().await
                {
                    work.parts.stop_units(self.notes).await;
                }
                publisher.finish().await;
            }
        }
        Ok(end)
    }

    async fn until_managed(&mut self) -> Return {
        let is_adoptable =
            self.marker.running_work().is_some_and(|work| work.parts.can_become(&self.parts));
        let mode = if is_adoptable { Mode::LeftRunning } else { Mode::HandsOff };

        loop {
            let has_action = |record: Option<&Maintenance>| self.next(mode, record) != Action::Wait;
            let record = until_record(self.client, self.id, has_action).await;
            let result = match self.next(mode, record.as_ref()) {
                Action::Submit(step) => self.submit(step, record).await.map(|()| None),
                Action::Adopt => self.adopt().await.map(Some),
                Action::Clear => self.clear().await.map(|()| Some(Return::AsCandidate)),
                other => unreachable!("{other:?} without rounds"),
            };
            match result {
                Ok(Some(end)) => return end,
                result => self.pause_after(result.map(drop)).await,
            }
        }
    }

    fn disarm(&self) -> io::Result<()> {
        match (self.marker.lease, self.marker.running_work()) {
            (Some(lease), Some(work)) => work.parts.disarm(self.notes, lease, work.token),
            // The rounds may have been dropped between a stop and its cleanup.
            _ => {
                self.notes.remove();
                Ok(())
            }
        }
    }

    async fn adopt(&self) -> Result<Return, Failure> {
        let left = self.marker.lease.zip(self.marker.work.as_ref());
        let (lease, work) = left.expect("only work under an owned lease is left running");
        let hold = self.client.adopt_pinned(self.id, lease, work.token, work.ttl).await?;
        report(self.reporter, "the maintenance ends; supervising the service again");
        Ok(Return::AsHolder(hold.into(), Input::Adopted { was_moved_here: work.was_moved_here }))
    }

    async fn clear(&mut self) -> Result<(), Failure> {
        report(self.reporter, "the maintenance ends; stopping any leftovers on this host");

        // After a reboot, the operator may have added the addresses by hand.
        if let Some(work) = &self.marker.work {
            work.parts.remove_addresses()?;
            work.parts.stop_units(self.notes).await;
        }
        self.parts.stop_units(self.notes).await;

        // Another host may start the service as soon as this one has confirmed.
        self.parts.check_unmounted().await?;
        if self.marker.work.as_ref().is_some_and(|work| !work.parts.are_addresses_absent()) {
            let remedy = "a virtual IP was added by hand: remove it with `ip address del`";
            return Err(io::Error::other(remedy).into());
        }
        self.mark_managed(self.marker.lease).await
    }

    async fn submit(&self, step: StageChange, record: Option<Maintenance>) -> Result<(), Failure> {
        let record = record.expect("each step responds to a record");
        if step == StageChange::Confirm {
            until_disarmed().await;
        }
        self.client.manage_step(self.id, step, &record).await?;

        // Nothing runs under the lease, so the next host need not wait for its expiry. But a
        // supervisor that has crashed without a guard leaves its addresses until then.
        if let (StageChange::Resume, Mode::Waiting) = (step, self.link.mode())
            && let Some(lease) = self.marker.lease
            && self.parts.are_addresses_absent()
        {
            revoke(self.client, lease, None).await;
        }
        Ok(())
    }

    async fn mark_managed(&mut self, lease: Option<HexId>) -> Result<(), Failure> {
        let marker = Marker { lease, ..Marker::default() };
        self.store(&marker).await?;
        self.marker = marker;
        Ok(())
    }

    /// No lease depends on the marker of a standby, which therefore obeys `unmanage` and `manage`
    /// even if its disk is full, is read-only, or hangs.
    async fn store(&self, marker: &Marker) -> io::Result<()> {
        let write = self.file.write(marker);
        if marker.lease.is_some() {
            return write.await;
        }

        let written = timeout(STANDBY_WRITE_WITHIN, write).await;
        if let Err(error) = written.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            self.reporter.print_note(&format!("cannot record `unmanage` or `manage`: {error}"));
        }
        Ok(())
    }

    fn next(&self, mode: Mode, record: Option<&Maintenance>) -> Action {
        maintenance::next(mode, self.marker.lease.map(|lease| LeaseId(lease.0)), record)
    }

    async fn pause_after(&self, result: Result<(), Failure>) {
        if let Err(Failure { message, .. }) = result {
            self.reporter.print_note(&format!("cannot confirm `unmanage` or `manage`: {message}"));
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Waits until the record of a service, or its absence, is wanted. Outlasts all errors.
pub async fn until_record(
    client: &Client,
    id: &ServiceId,
    is_wanted: impl Fn(Option<&Maintenance>) -> bool,
) -> Option<Maintenance> {
    let key = Target::Key(Maintenance::key(id.to_string().as_bytes()).into());
    let check = async || {
        let record = client.maintenance(id).await?;
        Ok(is_wanted(record.as_ref()).then_some(record))
    };
    watch_until(client, key, check).await
}
