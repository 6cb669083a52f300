//! Hands requests for a certificate or a status to the daemon, because this folder knows neither.

use std::convert::Infallible;
use std::time::SystemTime;

use quorumd_base::limits::JOINS_AT_ONCE_MAX;
use quorumd_engine::wire::{JoinAnswer, JoinRequest};
use tokio::sync::{mpsc, oneshot};

use crate::pki::{Identity, Pin};

/// The host that sent a request for a certificate.
#[derive(Clone, Debug)]
pub struct JoinRequester {
    /// The node that the host's certificate names. The certificate is signed by a trusted CA and is
    /// for this cluster. `None` if the host presented no certificate.
    pub identity: Option<Identity>,
    /// The end of that certificate, if it has expired.
    pub expired: Option<SystemTime>,
    /// The end of that certificate in any case.
    pub not_after: Option<SystemTime>,
    /// The pin of the key with which the owner of that certificate began, before any renewal.
    pub first_key: Option<Pin>,
    /// A value that only the two ends of this connection can derive.
    pub exporter: [u8; 32],
}

type Queued = (JoinRequester, JoinRequest, oneshot::Sender<JoinAnswer>);

/// The end of the queue that the listener of the peer port fills.
pub struct JoinSender(mpsc::Sender<Queued>);

/// The end of the queue that the daemon reads.
pub struct JoinRequests(mpsc::Receiver<Queued>);

/// Returns the two ends of a new queue.
pub fn join_queue() -> (JoinSender, JoinRequests) {
    let (sender, receiver) = mpsc::channel(JOINS_AT_ONCE_MAX);
    (JoinSender(sender), JoinRequests(receiver))
}

impl JoinSender {
    /// Returns the daemon's response, or `None` if the daemon is starting or has stopped.
    pub(super) async fn request(
        &self,
        from: JoinRequester,
        request: JoinRequest,
    ) -> Option<JoinAnswer> {
        let (reply, response) = oneshot::channel();
        self.0.send((from, request, reply)).await.ok()?;
        response.await.ok()
    }
}

impl JoinRequests {
    /// Tells every host that this node is not ready, until the future is dropped.
    pub async fn refuse(&mut self) -> Infallible {
        while self.0.recv().await.is_some() {}
        std::future::pending().await
    }

    /// Handles each request in a task of its own, until the links have stopped. The future of
    /// `respond` is dropped when its time is up, and the host then retries.
    pub async fn serve<F>(mut self, respond: impl Fn(JoinRequester, JoinRequest) -> F)
    where
        F: Future<Output = JoinAnswer> + Send + 'static,
    {
        while let Some((requester, request, mut reply)) = self.0.recv().await {
            let responding = respond(requester, request);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = reply.closed() => {}
                    response = responding => drop(reply.send(response)),
                }
            });
        }
    }
}
