//! The thread of the replica and of its connections to other members.
//!
//! One thread runs both on a tokio runtime of its own. A received frame reaches the replica, and a
//! message of the replica reaches its connection, without waking another thread. The connections
//! exist before the replica, because a new node needs them to find its cluster.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::alarm::Alarm;
use super::report_end;
use super::runner::Runner;
use crate::node::process::error::Ended;

/// The running thread. If it is dropped before `run`, the thread ends and closes all connections.
pub(crate) struct ConsensusThread {
    runtime: Handle,
    runner: oneshot::Sender<Runner>,
    thread: JoinHandle<()>,
}

impl ConsensusThread {
    /// Starts the thread. It serves the tasks of its runtime, and waits for the replica.
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let alarm = {
            let _context = handle.enter();
            Alarm::new()?
        };

        let (sender, receiver) = oneshot::channel::<Runner>();
        let body = move || {
            // Fails if the node could not start.
            let Ok(runner) = runtime.block_on(receiver) else { return };
            let shared = Arc::clone(&runner.shared);
            let links = Arc::clone(&runner.links);

            // A connection can wake a task directly. Waking the future of `block_on` would take
            // another call of epoll for each message.
            let task = runtime.spawn(runner.run(alarm));
            let ended = || runtime.block_on(task).unwrap_or(Err(Ended::Thread("replica")));
            report_end("replica", &shared, ended);

            // The last messages of the replica are still in the queues.
            runtime.block_on(links.shutdown());
        };
        let thread = thread::Builder::new().name("replica".to_owned()).spawn(body)?;
        Ok(Self { runtime: handle, runner: sender, thread })
    }

    /// Calls `start`. The tasks and sockets that it creates belong to this thread.
    pub(crate) fn enter<T>(&self, start: impl FnOnce() -> T) -> T {
        let _context = self.runtime.enter();
        start()
    }

    /// Runs the replica on the thread.
    pub(super) fn run(self, runner: Runner) -> JoinHandle<()> {
        // The thread waits for the runner, so it cannot have ended.
        let _ = self.runner.send(runner);
        self.thread
    }
}
