//! An operator's request for a new cluster, and its outcomes. `bootstrap.rs` executes it.
//!
//! A request exists only in memory, and only while its caller waits. It either gets the outcome
//! `Created`, or creates nothing at any time. While a restore waits, requests for an empty cluster
//! are refused.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use quorumd_engine::bootstrap::{Beginning, BootstrapRefusal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};

/// The end of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapOutcome {
    /// This node has created the cluster, which still has to elect a leader.
    Created,
    /// This node belongs to a cluster that the request has not created, and that began like this.
    Exists(Beginning),
    /// Waiting would not help.
    Refused(BootstrapRefusal),
    /// The time is up. Contains what was missing.
    TimedOut(String),
}

/// A request, as the node sees it.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) beginning: Beginning,
    /// What the request waits for.
    pub(super) missing: watch::Sender<String>,
    deadline: Instant,
    connection: Arc<OwnedFd>,
    reply: Option<oneshot::Sender<BootstrapOutcome>>,
}

impl Request {
    /// Waits until the caller has disconnected, or has got another outcome.
    pub(super) fn abandoned(&self) -> impl Future<Output = ()> + use<> {
        let missing = self.missing.clone();
        async move { missing.closed().await }
    }

    /// Ends the request. Returns false if it had ended already.
    ///
    /// After a pause of this process, the task of the connection may not have seen the time or the
    /// disconnect yet. So this asks the clock and the kernel.
    pub(super) fn finish(&mut self, outcome: BootstrapOutcome) -> bool {
        let mut hang_up = [PollFd::new(&*self.connection, PollFlags::RDHUP)];
        let is_connected = poll(&mut hang_up, Some(&Timespec::default())) == Ok(0);
        is_connected
            && Instant::now() < self.deadline
            && self.reply.take().is_some_and(|reply| reply.send(outcome).is_ok())
    }
}

/// Counts a restore until it is dropped.
struct WaitingRestore<'a>(&'a watch::Sender<usize>);

impl<'a> WaitingRestore<'a> {
    fn new(restores: &'a watch::Sender<usize>) -> Self {
        restores.send_modify(|count| *count += 1);
        Self(restores)
    }
}

impl Drop for WaitingRestore<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// The requests of one node, which executes one at a time. All clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    sender: mpsc::Sender<Request>,
    receiver: Arc<Mutex<mpsc::Receiver<Request>>>,
    /// Set when no further request will be executed: the outcome of all that remain.
    end: watch::Sender<Option<BootstrapOutcome>>,
    /// The number of restores that wait, including those in the queue.
    restores: watch::Sender<usize>,
}

impl Requests {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        let receiver = Arc::new(Mutex::new(receiver));
        Self { sender, receiver, end: watch::Sender::new(None), restores: watch::Sender::new(0) }
    }

    /// Requests a cluster for the caller on `connection`. Dropping the future withdraws the
    /// request.
    pub(crate) async fn submit(
        &self,
        beginning: Beginning,
        connection: Arc<OwnedFd>,
        timeout: Duration,
    ) -> BootstrapOutcome {
        let deadline = Instant::now() + timeout;
        let (reply, mut outcome) = oneshot::channel();
        let (missing, last_missing) =
            watch::channel("this node is still loading, or busy with another request".to_owned());
        let request = Request { beginning, missing, deadline, connection, reply: Some(reply) };

        let _restore =
            (beginning == Beginning::Backup).then(|| WaitingRestore::new(&self.restores));
        let mut restores = self.restores.subscribe();
        let restore_waits = async { restores.wait_for(|count| *count > 0).await.is_ok() };

        let executed = async {
            self.sender.send(request).await.ok()?;
            (&mut outcome).await.ok()
        };
        let mut end = self.end.subscribe();
        let ended = async { end.wait_for(Option::is_some).await.ok()?.clone() };
        let otherwise = tokio::select! {
            Some(outcome) = executed => return outcome,
            Some(outcome) = ended => outcome,
            true = restore_waits, if beginning == Beginning::Empty => {
                BootstrapOutcome::Refused(BootstrapRefusal::Restoring(None))
            }
            () = sleep_until(deadline) => BootstrapOutcome::TimedOut(last_missing.borrow().clone()),
        };

        // The node may be deciding at this moment. After `close`, it no longer can.
        outcome.close();
        outcome.try_recv().unwrap_or(otherwise)
    }

    pub(super) async fn next(&self) -> Request {
        self.receiver.lock().await.recv().await.expect("`self` has a sender")
    }

    /// Ends all requests with this outcome, including later ones.
    pub(crate) fn end_with(&self, outcome: BootstrapOutcome) {
        self.end.send_replace(Some(outcome));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    use super::{Beginning, BootstrapOutcome, Instant, Requests};

    /// The task of the connection does not run between the event and the decision.
    #[tokio::test]
    async fn only_a_caller_that_still_waits_gets_a_cluster() {
        for event in ["none", "disconnect", "timeout"] {
            let requests = Requests::new();
            let (caller, connection) = UnixStream::pair().unwrap();
            let (connection, timeout) = (Arc::new(connection.into()), Duration::from_secs(600));
            let mut submitted = pin!(requests.submit(Beginning::Empty, connection, timeout));
            let mut request = tokio::select! {
                outcome = &mut submitted => panic!("{outcome:?}"),
                request = requests.next() => request,
            };

            match event {
                "disconnect" => caller.shutdown(std::net::Shutdown::Both).unwrap(),
                "timeout" => request.deadline = Instant::now(),
                _ => {}
            }
            assert_eq!(request.finish(BootstrapOutcome::Created), event == "none", "{event}");

            requests.end_with(BootstrapOutcome::Exists(Beginning::Empty));
            assert_eq!(submitted.await == BootstrapOutcome::Created, event == "none", "{event}");
        }
    }
}
