//! [`Bootstrap`]: decides what a blank node sends, what it responds, and when it has a cluster.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use quorumd_base::{Feature, Instant, Rng, Span, mutant};

use super::responses::{Greeting, Response, Responses};
use super::signs::Signs;
use super::{
    Beginning, BootstrapRefusal, Seeds, StartMode, StartObstacle, genesis, members_digest,
};
use crate::replica::Now;
use crate::wire::{Affiliation, FORMAT_MIN, Genesis, Hello, HelloAnswer, HelloRefusal, Profile};

/// A process that runs sends its hellos at most this late.
const LATE_MAX: Span = Span::from_secs(1);
const NOT_READY: HelloAnswer = HelloAnswer::Refused(HelloRefusal::NotReady);

/// What a blank node must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Call [`Bootstrap::end`], make this identity of an existing cluster durable, and start.
    Adopt(Genesis),
    /// The same for a new cluster. If the caller of the request has left, withdraw the request
    /// instead. Either must happen before the node responds to another hello.
    Create(Genesis),
    /// Tell the operator this, and withdraw the request.
    Refuse(BootstrapRefusal),
    /// Exit, because blank nodes that refuse each other can never form a cluster.
    GiveUp {
        /// The name of the node that has refused.
        by: String,
        /// Its reason.
        refusal: HelloRefusal,
    },
    /// Decide again after the next event, or at [`Bootstrap::next_deadline`].
    Wait,
}

/// An operator's request for a new cluster.
#[derive(Debug)]
struct Request {
    beginning: Beginning,
    /// The first member or stranger that has dialed since the request began.
    dialer: Option<StartObstacle>,
}

/// A blank node that looks for its cluster.
#[derive(Debug)]
pub struct Bootstrap {
    pub(super) name: String,
    pub(super) seeds: Seeds,
    pub(super) mode: StartMode,
    own: Profile,
    rng: Rng,
    request: Option<Request>,
    has_cluster: bool,
    pub(super) signs: Signs,
    pub(super) responses: Responses,
    /// The listed members that have called themselves blank at any time, in a hello or a response.
    pub(super) introduced: BTreeMap<String, Profile>,
}

impl Bootstrap {
    /// Creates the blank node `name`, whose hellos say `own`. The identity of a new cluster is
    /// drawn from `rng`, which must be seeded from the kernel's randomness.
    ///
    /// Panics if the node is blank, and the list has no voter or lacks `name`. A member never
    /// decides here, and may remember no voter but itself.
    pub fn new(
        name: String,
        seeds: Seeds,
        mode: StartMode,
        own: Profile,
        rng: Rng,
        now: Instant,
    ) -> Self {
        if matches!(own.state, Affiliation::Blank { .. }) {
            assert!(seeds.contains_key(&name), "{name} is not among the listed members");
            assert!(seeds.values().any(|seed| seed.voter), "no listed member votes");
        }
        let mut bootstrap = Self {
            name,
            seeds,
            mode,
            own,
            rng,
            request: None,
            has_cluster: false,
            signs: Signs::new(now),
            responses: Responses::new(now),
            introduced: BTreeMap::new(),
        };
        bootstrap.responses.set_contacts(bootstrap.contacts());
        bootstrap
    }

    /// Returns what the node does without a request.
    pub fn mode(&self) -> &StartMode {
        &self.mode
    }

    /// Begins an operator's request, which lasts until it is [withdrawn](Self::withdraw_request).
    pub fn request(&mut self, beginning: Beginning, now: Instant) {
        self.request = Some(Request { beginning, dialer: self.unlisted_member() });
        self.responses.set_contacts(self.contacts());
        self.responses.discard_consents();
        self.responses.hurry(now);
    }

    /// Ends the request, which creates nothing from now on.
    pub fn withdraw_request(&mut self) {
        self.request = None;
        self.responses.discard_consents();
    }

    /// Notes that this node has a cluster. It consents to no other while it loads.
    pub fn end(&mut self) {
        mutant!(CreatorStillConsents, return);
        self.has_cluster = true;
    }

    /// Returns the response to a hello. `response` is what `KnownPeers` would respond.
    pub fn respond(&mut self, hello: &Hello, response: HelloAnswer, now: Instant) -> HelloAnswer {
        self.notice_pause(now);
        if matches!(hello.profile.state, Affiliation::Member { .. }) {
            // The member may be about to add this node, or have created its cluster.
            self.dialed(StartObstacle::Member(hello.name.clone()), now);
            self.responses.hurry(now);
            return response;
        }
        if hello.profile.has_request {
            return self.respond_to_request(hello, now);
        }

        let takes_part = match self.mode {
            StartMode::Auto | StartMode::Restore => self.is_quiet(now),
            StartMode::New => true,
            StartMode::Never | StartMode::FormerMember { .. } | StartMode::Unknown => false,
        };
        if !takes_part || self.has_cluster || self.request.is_some() {
            return NOT_READY;
        }
        // Only news may hurry, or blank nodes would wake each other without end.
        if matches!(response, HelloAnswer::Blank { .. })
            && self.introduce(&hello.name, &hello.profile)
        {
            self.responses.hurry(now);
        }
        response
    }

    fn respond_to_request(&mut self, hello: &Hello, now: Instant) -> HelloAnswer {
        let wanted =
            if hello.profile.awaits_restore { Beginning::Backup } else { Beginning::Empty };
        let own_request = self.request.as_ref().map(|request| request.beginning);
        if (wanted, own_request) == (Beginning::Empty, Some(Beginning::Backup)) {
            // A response with a request is an objection, which ends the other request.
            let profile = Profile { has_request: true, awaits_restore: true, ..self.own.clone() };
            return HelloAnswer::Blank { profile };
        }
        if hello.profile.state != self.state_with_request() {
            return HelloAnswer::Refused(HelloRefusal::ListedMembersDiffer);
        }

        let ranks_higher = own_request.is_none_or(|own| own != wanted || hello.name < self.name);
        if !ranks_higher || self.has_cluster || !self.is_quiet(now) {
            return NOT_READY;
        }
        let response = HelloAnswer::Blank { profile: self.own.clone() };
        mutant!(ConsentKeepsOwnConsents, return response);
        self.responses.discard_consents();
        self.introduced.remove(&hello.name);
        response
    }

    /// Notes that a host with another CA dials this node as its peer.
    pub fn stranger_dialed(&mut self, ip: IpAddr, now: Instant) {
        if self.may_replace_a_cluster() {
            self.dialed(StartObstacle::Stranger(ip), now);
        }
    }

    fn dialed(&mut self, dialer: StartObstacle, now: Instant) {
        if let Some(request) = self.request.as_mut().filter(|request| request.dialer.is_none()) {
            // It may have just created a cluster with this node, which the next response will show.
            request.dialer = Some(dialer.clone());
            self.responses.discard_consents();
        }
        self.signs.dialed(dialer, now);
    }

    /// If the hellos are long overdue, this process has been paused. It has not listened meanwhile,
    /// and the other nodes may have changed since they consented.
    fn notice_pause(&mut self, now: Instant) {
        mutant!(ConsentOutlastsPause, return);
        let due = self.responses.next_hellos;
        if now > due + LATE_MAX {
            if due < self.signs.quiet_from {
                self.signs.quiet_from += now.since(due);
            }
            self.responses.next_hellos = now;
            self.responses.discard_consents();
        }
    }

    /// Returns the hellos that are due.
    pub fn greetings(&mut self, now: Now) -> Vec<Greeting> {
        self.notice_pause(now.instant);
        if now.instant < self.next_deadline() {
            return Vec::new();
        }
        let mut own = Profile { clock: Some(now.wall), ..self.own.clone() };
        if let Some(Request { beginning, .. }) = self.request {
            own.state = self.state_with_request();
            own.has_request = true;
            own.awaits_restore = beginning == Beginning::Backup;
        }

        self.responses.set_contacts(self.contacts());
        let greetings = self.responses.greet(&own, now.instant);
        if now.instant < self.signs.quiet_from && self.signs.quiet_from <= self.next_deadline() {
            // Voters that have started together stop listening together.
            self.responses.hurry(self.signs.quiet_from);
        }
        greetings
    }

    /// Returns when the next hellos are due.
    pub fn next_deadline(&self) -> Instant {
        self.responses.next_hellos
    }

    /// Takes the outcome of a hello.
    pub fn greeted(&mut self, greeting: Greeting, response: Response) {
        if let Ok(HelloAnswer::Blank { profile }) = &response {
            self.introduce(&greeting.name, profile);
        }
        self.responses.record(greeting, response);
    }

    /// Decides from all that is known.
    pub fn decide(&mut self, now: Now) -> Decision {
        self.notice_pause(now.instant);
        let found = self.responses.latest().find_map(|(_, response)| match response {
            Ok(HelloAnswer::Genesis(genesis)) => {
                let member = genesis.membership.members().get(&self.own.node)?;
                (member.name == self.name).then_some(genesis)
            }
            _ => None,
        });
        if let Some(genesis) = found {
            return Decision::Adopt(genesis.clone());
        }
        if let Some(refusal) = self.refusal_of_request() {
            return Decision::Refuse(refusal);
        }

        let mut rng = self.rng.fork();
        let Some(founders) = self.founders(now.instant) else { return self.give_up_or_wait() };
        let request = self.request.as_ref().map(|request| request.beginning);
        match (genesis::draw(&self.seeds, &founders, now.wall, &mut rng), request) {
            (Some(genesis), Some(beginning)) => Decision::Create(Genesis {
                awaits_restore: beginning == Beginning::Backup,
                ..genesis
            }),
            // `quorumd init` takes the place of no cluster, so its revisions begin at 1.
            (Some(genesis), None) if self.mode == StartMode::New => {
                Decision::Create(Genesis { revision: None, ..genesis })
            }
            (Some(genesis), None) => Decision::Create(genesis),
            (None, Some(_)) => Decision::Refuse(BootstrapRefusal::Copied),
            (None, None) => {
                Decision::GiveUp { by: self.name.clone(), refusal: HelloRefusal::Incarnation }
            }
        }
    }

    /// Returns all listed members, if this node may create their cluster now.
    fn founders(&self, now: Instant) -> Option<BTreeMap<&str, &Profile>> {
        let is_first = *self.first_voter() == self.name;
        let mut founders = match (&self.request, &self.mode) {
            (Some(_), _) => self.consents(now)?,
            (None, StartMode::Auto | StartMode::Restore) if is_first => self.consents(now)?,
            // The other hosts may be `Unknown`, and then take part only by dialing.
            (None, StartMode::New) if is_first && self.signs.members.is_empty() => {
                self.introduced.iter().map(|(name, profile)| (name.as_str(), profile)).collect()
            }
            (None, _) => return None,
        };
        founders.insert(&self.name, &self.own);
        self.seeds.keys().all(|name| founders.contains_key(name.as_str())).then_some(founders)
    }

    /// Returns the listed members that have consented, unless somebody may still object. A former
    /// voter that is not listed need not respond, because its host may be gone for good.
    fn consents(&self, now: Instant) -> Option<BTreeMap<&str, &Profile>> {
        // While it listens, this node refuses requests without discarding what it has collected.
        let since = self.signs.quiet_from;
        mutant!(ConsentFromListeningCounts, let since = Instant::ZERO);
        let mut consents = BTreeMap::new();
        for (name, response) in self.responses.current(since) {
            match response? {
                Ok(HelloAnswer::Blank { profile }) if self.is_consent(name, profile) => {
                    consents.insert(name, profile);
                }
                Ok(HelloAnswer::Refused(HelloRefusal::NotReady)) => return None,
                _ => {}
            }
        }
        self.is_quiet(now).then_some(consents)
    }

    pub(super) fn is_consent(&self, name: &str, profile: &Profile) -> bool {
        let knows_requests = Feature::RequestedBootstrap.is_in(profile.format);
        self.may_found(name, profile) && (self.request.is_none() || knows_requests)
    }

    /// Returns why waiting would not help the request.
    fn refusal_of_request(&self) -> Option<BootstrapRefusal> {
        use HelloRefusal::{Format, Incarnation, Removed, Unknown};

        let request = self.request.as_ref()?;
        if !self.seeds[&self.name].voter {
            return Some(BootstrapRefusal::NoVoter);
        }
        if self.mode == StartMode::New {
            return Some(BootstrapRefusal::NewHost);
        }

        let responses = || self.responses.current(Instant::ZERO);
        let objection = responses().find_map(|(name, response)| match response? {
            Ok(HelloAnswer::Refused(Format | Incarnation | Removed | Unknown)) => {
                Some(BootstrapRefusal::HasData(name.to_owned()))
            }
            Ok(HelloAnswer::Blank { profile }) if profile.has_request => {
                Some(BootstrapRefusal::Restoring(Some(name.to_owned())))
            }
            _ => None,
        });
        let all_have_responded = responses().all(|(_, response)| response.is_some());
        objection.or(match request.dialer.as_ref().filter(|_| all_have_responded) {
            Some(StartObstacle::Member(name)) => Some(BootstrapRefusal::HasData(name.clone())),
            Some(StartObstacle::Stranger(ip)) => Some(BootstrapRefusal::Stranger(*ip)),
            _ => None,
        })
    }

    fn give_up_or_wait(&self) -> Decision {
        let is_fatal = |refusal: HelloRefusal| match self.mode {
            StartMode::New => refusal != HelloRefusal::NotReady,
            // Other blank nodes refuse such hosts, and so may a stranger at an old address.
            StartMode::FormerMember { .. } | StartMode::Unknown => refusal == HelloRefusal::Format,
            StartMode::Never | StartMode::Auto | StartMode::Restore => false,
        };
        // A running cluster may still add this node, so all responses count.
        let has_no_cluster = self.responses.is_complete()
            && self.responses.unlisted_by().is_none()
            && self.member_without_address().is_none();
        match self.responses.refusals().find(|(_, refusal)| is_fatal(*refusal)) {
            Some((by, refusal)) if has_no_cluster => Decision::GiveUp { by: by.into(), refusal },
            _ => Decision::Wait,
        }
    }

    /// Notes a blank member. Returns true if its incarnation is news.
    fn introduce(&mut self, name: &str, profile: &Profile) -> bool {
        self.may_found(name, profile) && {
            let before = self.introduced.insert(name.to_owned(), profile.clone());
            before.is_none_or(|before| before.node != profile.node)
        }
    }

    fn may_found(&self, name: &str, profile: &Profile) -> bool {
        self.seeds.contains_key(name) && name != self.name && profile.format >= FORMAT_MIN
    }

    /// Returns the affiliation in the hello of a request. Its hash differs from that of a first
    /// boot, so that 0.7.0, which knows no requests, does not count the sender towards an empty
    /// cluster.
    fn state_with_request(&self) -> Affiliation {
        Affiliation::Blank { members_digest: !members_digest(&self.seeds) }
    }

    /// Returns the names and addresses of all nodes that may have the cluster, or must consent.
    ///
    /// A voter that was blank may have adopted the cluster since, from a creator that then died. A
    /// learner that has adopted it need not be asked again, because it dials the voters.
    pub(super) fn contacts(&self) -> BTreeSet<(String, String)> {
        let is_needed = |name: &String| {
            let must_consent = self.may_replace_a_cluster() || !self.introduced.contains_key(name);
            self.signs.members.contains(name) || (must_consent && self.seeds.contains_key(name))
        };
        let all = self.seeds.iter().chain(self.remembered());
        let contacts =
            all.filter(|(name, seed)| **name != self.name && (seed.voter || is_needed(name)));
        contacts.map(|(name, seed)| (name.clone(), seed.address.clone())).collect()
    }

    /// Returns the members that this host knew before it lost its data.
    pub(super) fn remembered(&self) -> impl Iterator<Item = (&String, &super::Seed)> {
        match &self.mode {
            StartMode::FormerMember { members } => members.iter(),
            _ => Default::default(),
        }
    }

    pub(super) fn first_voter(&self) -> &String {
        let mut voters = self.seeds.iter().filter(|(_, seed)| seed.voter);
        voters.next().map(|(name, _)| name).expect("new() has checked that a member votes")
    }

    /// Returns a member that has dialed this node, and that this node cannot dial.
    pub(super) fn member_without_address(&self) -> Option<&String> {
        let has_address =
            |name| self.seeds.contains_key(name) || self.remembered().any(|(it, _)| it == name);
        self.signs.members.first().filter(|name| !has_address(*name))
    }

    /// Returns true if a cluster that this node creates or consents to could be a second one.
    fn may_replace_a_cluster(&self) -> bool {
        self.mode.has_voter_list() || self.request.is_some()
    }

    fn unlisted_member(&self) -> Option<StartObstacle> {
        let name = self.signs.members.iter().find(|name| !self.seeds.contains_key(*name))?;
        Some(StartObstacle::Member(name.clone()))
    }

    /// Returns a member outside of the list that has dialed this node. No hello asks whether it
    /// still has its data. It counts until this daemon restarts, because it falls silent while an
    /// operator recovers from it.
    pub(super) fn survivor(&self) -> Option<StartObstacle> {
        self.unlisted_member().filter(|_| self.may_replace_a_cluster())
    }

    /// Returns true if this node has listened, and nothing shows that a cluster exists.
    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        self.survivor().is_none() && now >= self.signs.quiet_from
    }
}
