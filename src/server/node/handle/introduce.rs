//! Dials nodes before a membership change: a new node to learn its incarnation, and the remaining
//! voters to learn whether they run. Also sends single requests to members: for this node's next
//! certificate, and for their status.
//!
//! The leader decides whether the change is made.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorumd_base::{Epoch, NodeId, Span, log};
use quorumd_engine::raft::Member;
use quorumd_engine::split_brain::encounters::Encounters;
use quorumd_engine::wire::{
    Affiliation, FORMAT_MIN, Hello, HelloAnswer, HelloRefusal, JoinAnswer, JoinRequest, LinkClass,
    Profile,
};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Node;
use crate::node::identity::peer_auth::NodePeerAuth;
use crate::peer::{
    AddressHints, JoinCall, Origin, PeerAuth, PeerError, PeerFault, Search, dial_member, identify,
    with_ip,
};
use crate::pki::{LiveTls, Pin};

/// How long a search dials only the addresses of a node, and not yet where it was seen.
const HEAD_START: Duration = Duration::from_millis(250);

/// The data with which this node introduces itself to others.
pub(crate) struct Introducer {
    pub(crate) tls: LiveTls,
    pub(crate) cluster_name: String,
    pub(crate) name: String,
    pub(crate) peer_auth: Arc<NodePeerAuth>,
    pub(crate) hints: Arc<AddressHints>,
    /// Holds a permit if the leader should compare the announced addresses with the recorded ones.
    pub(crate) address_announced: Notify,
    /// Time after which a leader counts a silent member as inactive.
    pub(crate) member_timeout: Span,
}

impl Introducer {
    /// Returns a hello that only asks who the node `to_name` is.
    pub(crate) fn hello(&self, to_name: &str) -> Hello {
        Hello {
            class: LinkClass::Bootstrap,
            cluster_name: self.cluster_name.clone(),
            name: self.name.clone(),
            to_name: to_name.to_owned(),
            to_node: None,
            profile: self.peer_auth.profile(),
            overlap: None,
        }
    }
}

impl fmt::Debug for Introducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Introducer").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The node that responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Introduced {
    /// Its incarnation.
    pub node: NodeId,
}

/// A node that a search has found.
pub(crate) struct Responder {
    pub(crate) address: String,
    pub(crate) profile: Profile,
    /// The first key of its certificate.
    pub(crate) first_key: Option<Pin>,
}

/// The reason why the incarnation of a node is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IntroductionError {
    /// The node sent a response that is invalid here.
    #[error("it did not report its identity: compare the versions of both nodes")]
    Odd,
    /// The node could not be reached, or is not the expected one.
    #[error("{0}")]
    Peer(PeerError),
    /// The node rejected this one.
    #[error("it rejected this node: {0}")]
    Refused(HelloRefusal),
}

impl Node {
    /// Returns what this node has lately seen of other clusters and incarnations.
    pub(crate) fn encounters(&self) -> Encounters {
        self.shared.introducer.peer_auth.encounters().clone()
    }

    /// Sets whether the hellos of this node say that it serves applications.
    pub(crate) fn state_whether_serving(&self, serves: bool) {
        self.shared.introducer.peer_auth.set_serves(serves);
    }

    /// Waits until a node of another cluster has sent an overlap.
    pub(crate) async fn until_overlap(&self) {
        self.shared.introducer.peer_auth.overlap_reported.notified().await;
    }

    /// Returns the epoch with which the cluster began, unless `quorumd init` has made it.
    pub(crate) fn first_epoch(&self) -> Option<Epoch> {
        self.shared.introducer.peer_auth.first_epoch()
    }

    /// Returns the IP address at the other end of the link with the member `name`, if there is one.
    pub(crate) fn linked_ip(&self, name: &str) -> Option<IpAddr> {
        self.status().links.iter().filter(|link| link.name == name).find_map(|link| link.ip)
    }

    /// Dials `address`, checks that the certificate there carries `name`, and returns the
    /// incarnation of that node. Takes a few seconds at most.
    pub async fn introduce(
        &self,
        name: &str,
        address: &str,
    ) -> Result<Introduced, IntroductionError> {
        let (profile, _) = self.identify(name, address).await?;
        Ok(Introduced { node: profile.node })
    }

    /// Like [`introduce`](Self::introduce), but returns the whole profile, and the first key of the
    /// certificate.
    pub(crate) async fn identify(
        &self,
        name: &str,
        address: &str,
    ) -> Result<(Profile, Option<Pin>), IntroductionError> {
        self.identify_at(name, address, Origin::Stated).await
    }

    /// Dials a new node at its `addresses`, and at those from which it has dialed a voter. Returns
    /// the first responder that `is_wanted`, with its address. Any of them may be a stranger.
    pub(crate) async fn search(
        &self,
        name: &str,
        addresses: &[&str],
        is_wanted: impl Fn(&Responder) -> bool,
    ) -> Option<Responder> {
        let mut routes: Vec<(String, Origin)> = Vec::new();
        let stated = addresses.iter().map(|address| ((*address).to_owned(), Origin::Stated));
        let ips = &self.shared.introducer.hints.ips;
        let seen = ips.addresses_of_successor(name, addresses.first()?);
        for route in stated.chain(seen.into_iter().map(|address| (address, Origin::Seen))) {
            if routes.iter().all(|(other, _)| *other != route.0) {
                routes.push(route);
            }
        }

        let mut dials = JoinSet::new();
        for (address, origin) in routes {
            let (node, name) = (self.clone(), name.to_owned());
            dials.spawn(async move {
                // A node that responds at its own address should be found there.
                if origin == Origin::Seen {
                    sleep(HEAD_START).await;
                }
                let identified = node.identify_at(&name, &address, origin).await;
                let (profile, first_key) = identified
                    .inspect_err(|error| log::debug!(name, address, %error, "node not found"))
                    .ok()?;
                Some(Responder { address, profile, first_key })
            });
        }
        while let Some(dialed) = dials.join_next().await {
            if let Some(wanted) = dialed.ok().flatten().filter(&is_wanted) {
                return Some(wanted);
            }
        }
        None
    }

    /// Introduces this node to whichever member is at an address of a join token. A voter that
    /// knows this node dials back, even if this node has never heard of that voter.
    pub(crate) async fn call_on(&self, address: &str) {
        let Introducer { tls, hints, .. } = &self.shared.introducer;
        let Ok(call) = JoinCall::dial(Arc::clone(&tls.current().join_client), address).await else {
            return;
        };
        let name = call.identity().name().to_owned();
        drop(call);

        // Only a node of the same cluster accepts this one, or says that it was removed.
        if let Ok((Profile { state: Affiliation::Member { .. }, .. }, _))
        | Err(IntroductionError::Refused(HelloRefusal::Removed)) =
            self.identify(&name, address).await
        {
            hints.set_in_token(&name, address);
        }
    }

    async fn identify_at(
        &self,
        name: &str,
        address: &str,
        origin: Origin,
    ) -> Result<(Profile, Option<Pin>), IntroductionError> {
        let introducer = &self.shared.introducer;
        let socket = introducer.hints.originals.connect(name, address).await;
        let socket = socket.map_err(IntroductionError::Peer)?;
        // Connecting can take long, and a profile from before would look rolled back.
        let hello = introducer.hello(name);
        let identified = identify(&introducer.tls.current(), socket, origin, &hello).await;
        let (response, first_key) = identified.map_err(IntroductionError::Peer)?;
        match response {
            HelloAnswer::Accepted { profile } | HelloAnswer::Blank { profile }
                if profile.format < self.view().machine.format().max(FORMAT_MIN) =>
            {
                Err(IntroductionError::Refused(HelloRefusal::Format))
            }
            HelloAnswer::Accepted { profile } | HelloAnswer::Blank { profile } => {
                Ok((profile, first_key))
            }
            HelloAnswer::Genesis(_) | HelloAnswer::Rival { .. } => Err(IntroductionError::Odd),
            HelloAnswer::Refused(refusal) => Err(IntroductionError::Refused(refusal)),
        }
    }

    /// Waits until the leader can judge whether a majority of `voters` runs.
    ///
    /// The leader counts a voter as active for a while after it has failed. So this waits until a
    /// majority has responded just now, or else until that time has passed.
    pub async fn probe_voters(&self, voters: &BTreeMap<NodeId, Member>) {
        // The additional half covers the interval at which the leader reads its clock.
        let noticed_after = self.shared.introducer.member_timeout.times(3).divided_by(2);
        let deadline = Instant::now() + noticed_after.as_duration();
        let own = self.status().replica.node;
        let mut probes = JoinSet::new();
        for (voter, Member { name, address }) in voters.clone() {
            let node = self.clone();
            probes.spawn(async move {
                voter == own
                    || node.introduce(&name, &address).await == Ok(Introduced { node: voter })
            });
        }
        let mut responded = 0;
        while let Ok(Some(probe)) = timeout_at(deadline, probes.join_next()).await {
            responded += usize::from(matches!(probe, Ok(true)));
            if 2 * responded > voters.len() {
                return;
            }
        }
        sleep_until(deadline).await;
    }

    /// Sends a request to the member at `address`, whose certificate must carry `name`, and returns
    /// the response. This node authenticates with its current certificate. Takes some seconds at
    /// most.
    pub async fn ask_member(
        &self,
        name: &str,
        address: &str,
        request: &JoinRequest,
    ) -> Result<JoinAnswer, PeerError> {
        // A leader keeps the recorded addresses current. But a node whose certificate has expired
        // during a move needs a new one before it can have a leader.
        let status = self.status();
        let member = status.replica.members.iter().find(|member| member.name == name);
        let hints = &self.shared.introducer.hints;
        let mut addresses = match member {
            Some(member) if status.replica.leader.is_none() => {
                hints.candidates(member.node, name, address.to_owned(), Search::Everywhere)
            }
            _ => vec![address.to_owned()],
        };

        // A host name may lead to a stranger, or nowhere. An outdated IP address is for the
        // operator to correct, so a request for the status fails there.
        let linked = self.linked_ip(name).and_then(|ip| with_ip(address, ip));
        match linked.filter(|linked| linked != address) {
            Some(linked) if address.parse::<SocketAddr>().is_err() => addresses.insert(0, linked),
            Some(linked) if !matches!(request, JoinRequest::Status) => addresses.push(linked),
            Some(_) | None => {}
        }

        let dial = |address| self.clone().call_member(name.to_owned(), address);
        dial_member(addresses, dial).await?.ask(request).await
    }

    /// Opens a connection for one request, and checks that the certificate there carries `name`.
    async fn call_member(self, name: String, address: String) -> Result<JoinCall, PeerError> {
        let Introducer { tls, cluster_name, .. } = &self.shared.introducer;
        let call = JoinCall::dial(Arc::clone(&tls.current().join_client), &address).await?;
        if call.identity().cluster() != cluster_name {
            return Err(PeerFault::HelloRefused(HelloRefusal::CertificateCluster).into());
        }
        if call.identity().name() != name {
            return Err(PeerFault::HelloRefused(HelloRefusal::CertificateName).into());
        }
        Ok(call)
    }

    /// Returns the current TLS settings, which may be replaced while the node runs.
    pub fn tls(&self) -> &LiveTls {
        &self.shared.introducer.tls
    }
}
