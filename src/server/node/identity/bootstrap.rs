//! Runs the [`Bootstrap`] of a blank node: sends its hellos, and passes on an operator's requests.

use std::future::pending;

use quorumd_base::log;
use quorumd_engine::bootstrap::{Bootstrap, Decision, DialError, Greeting, LISTEN};
use quorumd_engine::wire::{Genesis, Hello, HelloAnswer, LinkClass};
use tokio::task::JoinSet;

use super::peer_auth::NodePeerAuth;
use super::request::{BootstrapOutcome, Request};
use super::starting::Starting;
use crate::node::process::clock::Clock;
use crate::node::process::error::StartError;
use crate::peer::{Links, PeerFault, introduce};
use crate::pki::LiveTls;

/// A blank node that looks for its cluster.
pub(crate) struct BlankNode<'a> {
    pub(crate) cluster_name: &'a str,
    pub(crate) name: &'a str,
    pub(crate) tls: &'a LiveTls,
    pub(crate) links: &'a Links,
    pub(crate) peer_auth: &'a NodePeerAuth,
    pub(crate) starting: &'a Starting,
}

type Greeted = (Greeting, Result<HelloAnswer, DialError>);

impl BlankNode<'_> {
    /// Returns the cluster's identity once it is known. Waits for ever while members are missing,
    /// or while the cluster does not know this node, because an operator may start or add hosts at
    /// any time.
    pub(crate) async fn find_cluster(&self) -> Result<Genesis, StartError> {
        let mut dials = JoinSet::new();
        let mut request = None;
        loop {
            let deadline = {
                let mut bootstrap = self.peer_auth.bootstrap();
                if let Some(genesis) = self.decide(&mut bootstrap, &mut request)? {
                    bootstrap.end();
                    return Ok(genesis);
                }
                for greeting in bootstrap.greetings(Clock.now()) {
                    dials.spawn(self.greet(greeting));
                }
                bootstrap.next_deadline()
            };

            let abandoned = request.as_ref().map(Request::abandoned);
            let abandoned = async {
                match abandoned {
                    Some(abandoned) => abandoned.await,
                    None => pending().await,
                }
            };
            tokio::select! {
                Some(Ok((greeting, response))) = dials.join_next() => {
                    self.peer_auth.bootstrap().greeted(greeting, response);
                }
                next = self.starting.requests.next(), if request.is_none() => {
                    log::info!("an operator has requested a new cluster");
                    self.peer_auth.bootstrap().request(next.beginning, Clock.instant());
                    request = Some(next);
                }
                () = abandoned => {
                    withdraw(&mut self.peer_auth.bootstrap(), &mut request);
                }
                () = self.peer_auth.blank_node_dialed.notified() => {}
                () = tokio::time::sleep(deadline.since(Clock.instant()).as_duration()) => {}
            }
        }
    }

    /// Carries out the next decision, and publishes what the node waits for.
    fn decide(
        &self,
        bootstrap: &mut Bootstrap,
        request: &mut Option<Request>,
    ) -> Result<Option<Genesis>, StartError> {
        let now = Clock.now();
        if let Some(ip) = self.links.foreign_dialer_within(LISTEN.as_duration()) {
            bootstrap.stranger_dialed(ip, now.instant);
        }

        match bootstrap.decide(now) {
            Decision::Adopt(genesis) => return Ok(Some(genesis)),
            Decision::Create(genesis) => {
                if request.as_mut().is_none_or(|it| it.finish(BootstrapOutcome::Created)) {
                    return Ok(Some(genesis));
                }
                withdraw(bootstrap, request);
            }
            Decision::Refuse(refusal) => {
                log::warn!("no cluster was created, because {refusal}");
                bootstrap.withdraw_request();
                if let Some(mut request) = request.take() {
                    request.finish(BootstrapOutcome::Refused(refusal));
                }
            }
            Decision::GiveUp { by, refusal } => return Err(StartError::Refused { by, refusal }),
            Decision::Wait => {}
        }

        if let Some(request) = request {
            request.missing.send_replace(bootstrap.missing_for_request());
        }
        if let Some(phase) = bootstrap.phase(now.instant) {
            self.starting.waits(phase);
        }
        Ok(None)
    }

    fn greet(&self, greeting: Greeting) -> impl Future<Output = Greeted> + use<> {
        let tls = self.tls.current();
        let hello = Hello {
            class: LinkClass::Bootstrap,
            cluster_name: self.cluster_name.to_owned(),
            name: self.name.to_owned(),
            to_name: greeting.name.clone(),
            to_node: None,
            profile: greeting.own.clone(),
            overlap: None,
        };
        async move {
            let response = introduce(&tls, &greeting.address, &hello).await;
            let response = response.map_err(|error| DialError {
                text: error.to_string(),
                is_other_ca: error == PeerFault::CertificateIssuer.into(),
            });
            (greeting, response)
        }
    }
}

/// Ends a request whose caller has left.
fn withdraw(bootstrap: &mut Bootstrap, request: &mut Option<Request>) {
    let missing = bootstrap.missing_for_request();
    log::info!("the request has ended, and no cluster was created: {missing}");
    bootstrap.withdraw_request();
    *request = None;
}
