//! Waits for a hold, runs a command or a unit under it, and begins again if that is wanted.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use super::hold::{HoldRequest, next_turn};
use super::keep::{Ended, Keeper, Work};
use super::stopping::Stopping;
use crate::cli::exit::Failure;
use crate::client::{Acquiring, BootInstant, HexId, Hold, Place, Turn};

/// Work that this process starts itself, each time it holds.
pub(super) trait Task: Work {
    /// Does what is needed while nothing is held. This future may be dropped at any time.
    async fn idle(&mut self) -> io::Result<Infallible>;

    /// Returns the exit status if `signal` ends this process while nothing is held.
    fn exit_status_for(&self, signal: Signal) -> Option<u8>;

    /// Gets ready for a place with this lease, which may begin to hold at any moment.
    fn prepare(&mut self, _lease: HexId) -> Result<(), Failure> {
        Ok(())
    }

    fn report_waiting(&mut self, position: u64, holders: &[Place]);

    /// Informs the heir, and starts the work. After a failure, nothing runs.
    fn start(&mut self, hold: &Hold) -> Result<(), Failure>;

    /// Decides what follows a round.
    fn after(&mut self, round: Result<Ended, Failure>) -> Result<Next, Failure>;
}

/// What follows a round.
pub(super) enum Next {
    /// Another round, after this pause.
    Again(Duration),
    Exit(u8),
}

/// Why a round ended before its work had run.
enum Interruption {
    Failed(Failure),
    /// A signal ends this process with this status.
    Signalled(u8),
}

impl<E: Into<Failure>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl Keeper<'_> {
    /// Runs rounds until `task` or a signal ends them. Returns the exit status.
    pub(super) async fn run_rounds(
        &mut self,
        request: HoldRequest,
        name: &[u8],
        task: &mut impl Task,
    ) -> Result<u8, Failure> {
        let request = request.outlive_process();
        loop {
            let round = match self.start(&request, name, task).await {
                Ok(hold) => Ok(self.keep(hold, task).await?),
                Err(Interruption::Failed(failure)) => Err(failure),
                Err(Interruption::Signalled(status)) => return Ok(status),
            };
            let pause = match task.after(round)? {
                Next::Again(pause) => pause,
                Next::Exit(status) => return Ok(status),
            };
            match self.idle_until(sleep(pause), task).await {
                Ok(()) => {}
                Err(Interruption::Failed(failure)) => return Err(failure),
                Err(Interruption::Signalled(status)) => return Ok(status),
            }
        }
    }

    /// Waits for the hold, and starts the work.
    async fn start(
        &mut self,
        request: &HoldRequest,
        name: &[u8],
        task: &mut impl Task,
    ) -> Result<Hold, Interruption> {
        loop {
            let hold = self.wait(request, name, task).await?;
            let stopping = Stopping::new(hold.ttl(), hold.valid_until(), task.stop_time());
            if stopping.is_due(BootInstant::now()) {
                // This process was stopped for a while, or the daemon was slow.
                self.release(hold).await;
                continue;
            }
            let Err(failure) = task.start(&hold) else { return Ok(hold) };
            self.release(hold).await;
            return Err(failure.into());
        }
    }

    /// Waits for the hold. An interrupted wait gives its lease back, because its place may have
    /// begun to hold, and would keep others waiting for its whole time to live.
    async fn wait(
        &mut self,
        request: &HoldRequest,
        name: &[u8],
        task: &mut impl Task,
    ) -> Result<Hold, Interruption> {
        let mut acquiring = request.place(self.client, name);
        let held = self.wait_in_queue(&mut acquiring, task).await;
        if held.is_err() {
            acquiring.leave().await;
        }
        held
    }

    async fn wait_in_queue(
        &mut self,
        acquiring: &mut Acquiring,
        task: &mut impl Task,
    ) -> Result<Hold, Interruption> {
        let lease = self.idle_until(acquiring.lease(), task).await??;
        task.prepare(lease)?;
        self.idle_until(acquiring.enter(), task).await??;
        loop {
            match self.idle_until(next_turn(acquiring, self.notices), task).await?? {
                Turn::Held(hold) => return Ok(hold),
                Turn::Waiting { position, holders } => task.report_waiting(position, &holders),
            }
            // The lease may be a new one.
            task.prepare(acquiring.lease().await?)?;
        }
    }

    async fn idle_until<T>(
        &mut self,
        done: impl Future<Output = T>,
        task: &mut impl Task,
    ) -> Result<T, Interruption> {
        let mut done = pin!(done);
        loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => if let Some(status) = task.exit_status_for(signal) {
                    return Err(Interruption::Signalled(status));
                },
                result = &mut done => return Ok(result),
                failed = task.idle() => match failed? {},
            }
        }
    }
}
