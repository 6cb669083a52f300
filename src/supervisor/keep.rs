//! Keeps a hold until its work has ended, and stops the work before anybody else can hold.

use std::future::pending;
use std::io;
use std::pin::pin;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::timeout;

use super::hold::reason_of;
use super::stopping::{Step, StopTime, Stopping};
use crate::client::{BootInstant, Client, Condition, HexId, Hold, HoldState, Loss, WriteOptions};
use crate::supervisor::exit::SUCCESS;
use crate::supervisor::notices::Notices;
use crate::supervisor::signals::Signals;

/// How long to wait for the daemon to confirm a release. Without one, the lease expires.
const RELEASE_WITHIN: Duration = Duration::from_secs(3);

/// What runs under a hold. Only [`Work::ended`] waits, so that nothing delays a deadline.
pub(super) trait Work {
    fn stop_time(&self) -> StopTime;

    /// Tells the heir until when the hold is valid now.
    fn inform_heir(&mut self, hold: &Hold);

    /// Handles a signal that this process has received.
    fn signal(&mut self, signal: Signal) -> io::Result<()>;

    /// Asks the work to stop, because the hold is lost or about to end.
    fn terminate(&mut self) -> io::Result<()>;

    /// Asks the work to stop although the hold is well, which is kept until the work has ended.
    fn give_way(&mut self, _reason: String) -> io::Result<()> {
        self.terminate()
    }

    /// Kills what is left, and returns false if that was nothing. It is called again and again.
    fn kill(&mut self) -> io::Result<bool>;

    /// Waits until nothing of the work runs, and returns its exit status. This future may be
    /// dropped at any time.
    async fn ended(&mut self) -> io::Result<u8>;
}

/// How the work under one hold ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended {
    pub(super) status: u8,
    /// True if the work was stopped because the hold was lost or about to end.
    pub(super) is_lost: bool,
    /// True if the work was stopped by [`Work::give_way`].
    pub(super) gave_way: bool,
}

/// The process that keeps a hold: `quorumctl` or its heir.
pub(super) struct Keeper<'a> {
    pub(super) client: &'a Client,
    pub(super) notices: &'a Notices,
    pub(super) signals: Signals,
}

impl Keeper<'_> {
    /// Keeps `hold` until `work` has ended, and then releases it.
    pub(super) async fn keep(&mut self, hold: Hold, work: &mut impl Work) -> io::Result<Ended> {
        self.keep_until(pending(), hold, work).await
    }

    /// As [`Keeper::keep`], and lets the work give way when `must_stop` returns a reason.
    pub(super) async fn keep_until(
        &mut self,
        must_stop: impl Future<Output = String>,
        mut hold: Hold,
        work: &mut impl Work,
    ) -> io::Result<Ended> {
        let ended = self.until_ended(must_stop, &mut hold, work).await;
        match ended {
            Ok(_) => self.release(hold).await,
            // The work may still run, and dropping the hold would release it. This process ends
            // with the error, which leaves both to the heir.
            Err(_) => std::mem::forget(hold),
        }
        ended
    }

    pub(super) async fn until_ended(
        &mut self,
        must_stop: impl Future<Output = String>,
        hold: &mut Hold,
        work: &mut impl Work,
    ) -> io::Result<Ended> {
        let mut stopping = Stopping::new(hold.ttl(), hold.valid_until(), work.stop_time());
        let mut condition = Condition::Held;
        let (mut must_stop, mut gave_way) = (pin!(must_stop), false);
        let status = loop {
            stopping.set_stop_time(work.stop_time());
            match stopping.step(BootInstant::now()) {
                Some(Step::Terminate) => work.terminate()?,
                Some(step @ (Step::Kill | Step::KillAgain)) => {
                    let was_left = work.kill()?;
                    if was_left && step == Step::Kill {
                        self.notices.print_note("killing what is left with SIGKILL");
                    }
                }
                None => {}
            }
            tokio::select! {
                biased;
                status = work.ended() => break status?,
                () = stopping.next_deadline(BootInstant::now()).reached() => {}
                signal = self.signals.next() => work.signal(signal)?,
                state = hold.changed() => {
                    stopping.confirm(state.valid_until);
                    work.inform_heir(hold);
                    if let Condition::Lost(Loss::Reported { .. }) = state.condition {
                        stopping.lose(BootInstant::now());
                    }
                    if condition != state.condition {
                        self.notices.print_note(&change_line(&state));
                        condition = state.condition;
                    }
                }
                reason = &mut must_stop, if !gave_way && !stopping.has_begun() => {
                    gave_way = true;
                    work.give_way(reason)?;
                }
            }
            // If this process was stopped for a while, the work may have ended long before.
            tokio::select! {
                biased;
                status = work.ended() => break status?,
                () = std::future::ready(()) => {}
            }
        };
        // A guard reports success only for a command that has ended in time.
        let is_late = status != SUCCESS && stopping.is_due(BootInstant::now());
        Ok(Ended { status, is_lost: stopping.has_begun() || is_late, gave_way })
    }

    /// Releases a hold under which nothing runs, also if the daemon restarts at this moment.
    pub(super) async fn release(&self, hold: Hold) {
        let (lease, valid_until) = (hold.lease(), hold.valid_until());
        if let Ok(Err(error)) = timeout(RELEASE_WITHIN, hold.release()).await
            && error.is_transient()
        {
            let _ = timeout(valid_until.remaining(), revoke(self.client, lease)).await;
        }
    }
}

/// Revokes a lease. If that fails, the lease has ended or will expire.
pub(super) async fn revoke(client: &Client, lease: HexId) {
    let retrying = WriteOptions::retrying(RELEASE_WITHIN);
    let _ = timeout(RELEASE_WITHIN, client.revoke_lease(lease, &retrying)).await;
}

fn change_line(state: &HoldState) -> String {
    match &state.condition {
        Condition::AtRisk { reason } => {
            let left = state.valid_until.remaining().as_millis();
            format!("at risk, nobody else can hold for {left} ms: {reason}")
        }
        Condition::Held => "no longer at risk".to_owned(),
        Condition::Lost(loss) => format!("lost: {}", reason_of(loss)),
    }
}
