//! Lets the daemons dial each other, as `server/node/` does, and carries out their decisions.

use std::net::IpAddr;
use std::time::Duration;

use quorumd_base::NodeId;
use quorumd_engine::bootstrap::{Beginning, Decision, DialError, Greeting};
use quorumd_engine::split_brain::copies;
use quorumd_engine::split_brain::replaced::{Facts, VoterVerdict};
use quorumd_engine::split_brain::rivals::Age;
use quorumd_engine::split_brain::second::{Declared, DeclaredVerdict};
use quorumd_engine::wire::{
    Genesis, Hello, HelloAnswer, HelloRefusal, LinkClass, Overlap, Profile,
};

use super::world::{Daemon, SECOND, World};

/// The longest time that a hello or a response takes.
const DELAY_MAX: u64 = 900;
const TIMEOUT: u64 = 2 * SECOND;
const LOAD_MAX: u64 = 3 * SECOND;

enum Purpose {
    Bootstrap(Box<Greeting>),
    /// A link with a member.
    Link,
    /// Finds out who is at an address in `voters`.
    Listed,
    /// Asks a member about a recovery.
    Probe(NodeId),
    /// Looks for another daemon at the own address.
    SelfProbe,
}

pub struct Dial {
    pub from: usize,
    to: usize,
    purpose: Purpose,
    hello: Hello,
    /// When the hello arrives, and then when its outcome does.
    due: u64,
    outcome: Option<Option<HelloAnswer>>,
}

impl World {
    /// Lets every running daemon do what is due now.
    pub fn run_daemons(&mut self) {
        self.deliver();
        for host in 0..self.hosts.len() {
            let Some(daemon) = self.hosts[host].daemon.as_ref() else { continue };
            match (self.hosts[host].volume.genesis.as_ref(), daemon.loaded_at) {
                _ if self.is_paused(host) => {}
                (None, _) => self.run_blank_node(host),
                (Some(genesis), Some(loaded_at)) if loaded_at <= self.now => {
                    self.store(host, genesis.clone());
                    self.daemon(host).loaded_at = None;
                }
                (Some(_), None) if self.now.is_multiple_of(SECOND) => self.run_member(host),
                (Some(_), _) => {}
            }
        }
    }

    fn is_paused(&self, host: usize) -> bool {
        self.hosts[host].daemon.as_ref().is_some_and(|daemon| self.now < daemon.paused_until)
    }

    /// Makes the identity of a cluster durable on a blank node, which then loads for a while.
    fn enter_cluster(&mut self, host: usize, genesis: Genesis) {
        let loaded_at = self.now + self.rng.below(LOAD_MAX);
        self.hosts[host].volume.genesis = Some(genesis);
        let daemon = self.daemon(host);
        daemon.bootstrap.end();
        (daemon.request, daemon.loaded_at) = (None, Some(loaded_at));
    }

    pub fn daemon(&mut self, host: usize) -> &mut Daemon {
        self.hosts[host].daemon.as_mut().expect("it runs")
    }

    fn run_blank_node(&mut self, host: usize) {
        let now = self.clocks();
        match self.daemon(host).bootstrap.decide(now) {
            Decision::Adopt(genesis) => {
                self.log(host, format_args!("adopts {}", genesis.cluster));
                self.enter_cluster(host, genesis);
            }
            Decision::Create(genesis) => {
                self.log(host, format_args!("creates {}", genesis.cluster));
                self.check_creation(host, &genesis);
                self.add_cluster(host, genesis.clone(), genesis.first_state().epoch());
                self.enter_cluster(host, genesis);
                self.report.count("clusters created", 1);
            }
            Decision::Refuse(refusal) => {
                self.log(host, format_args!("refuses its request: {refusal:?}"));
                self.withdraw_request(host);
                self.report.count("requests refused", 1);
            }
            Decision::GiveUp { by, refusal } => panic!("host {host} gives up: {by}: {refusal}"),
            Decision::Wait => {
                for greeting in self.daemon(host).bootstrap.greetings(now) {
                    let hello = self.hello(host, &greeting.name, greeting.own.clone());
                    self.dial(host, hello, Purpose::Bootstrap(Box::new(greeting)));
                }
            }
        }
    }

    pub fn withdraw_request(&mut self, host: usize) {
        let daemon = self.daemon(host);
        daemon.bootstrap.withdraw_request();
        daemon.request = None;
    }

    fn run_member(&mut self, host: usize) {
        let (time, led) = (self.time_of(host), self.led_with(host));
        let cluster = self.cluster_of(host).expect("it is a member");
        let (term, serves) = (self.clusters[&cluster].term, self.serves(cluster));
        self.hosts[host].volume.outages.observe((!led.is_empty()).then_some(term), time);
        self.daemon(host).known.set_serves(serves && !led.is_empty());

        let mut linked = self.active(cluster, self.hosts[host].side);
        linked.retain(|_| !self.hosts[host].is_copy);
        let volumes = linked.iter().map(|peer| &self.hosts[*peer].volume);
        let linked = Vec::from_iter(volumes.map(|volume| (volume.node, volume.boot)));
        self.hosts[host].volume.boots.extend(linked.iter().copied());
        let linked = Vec::from_iter(linked.into_iter().map(|(node, _)| node));

        self.judge_second_cluster(host, !led.is_empty());
        self.judge_replacement(host, &linked);
        self.dial_members(host, &linked);
        if self.now.is_multiple_of(2 * SECOND) && led.first().is_none_or(|leader| *leader == host) {
            self.dial_listed_addresses(host);
        }
    }

    fn dial_members(&mut self, host: usize, linked: &[NodeId]) {
        let (now, time) = (self.clocks().instant, self.time_of(host));
        let volume = &self.hosts[host].volume;
        let (own_node, genesis) = (volume.node, volume.genesis.clone().expect("it is a member"));
        for (&node, member) in genesis.membership.members() {
            let Daemon { known, encounters, .. } = self.daemon(host);
            let (own, reports) = (known.profile(), &encounters.reports);
            let asks =
                encounters.suspects.contains(&member.name, now) || reports.testimony.is_some();
            let testifying = reports.testify(own.clone(), time);

            let hello = Hello { to_node: Some(node), ..self.hello(host, &member.name, own) };
            if node == own_node {
                if self.led_with(host).is_empty() {
                    self.dial(host, hello, Purpose::SelfProbe);
                }
                continue;
            }
            if asks {
                self.dial(
                    host,
                    Hello { profile: testifying, ..hello.clone() },
                    Purpose::Probe(node),
                );
            }
            if !linked.contains(&node) {
                self.dial(host, Hello { class: LinkClass::Consensus, ..hello }, Purpose::Link);
            }
        }
    }

    fn dial_listed_addresses(&mut self, host: usize) {
        let Daemon { known, taken, .. } = self.daemon(host);
        let (own, first_epoch) = (known.profile(), known.first_epoch().unwrap_or_default());
        let names = Vec::from_iter(taken.iter().cloned());
        let overlap = (!names.is_empty()).then_some(Overlap { first_epoch, names });
        for name in Vec::from_iter(self.seeds.keys().cloned()) {
            let hello = Hello { overlap: overlap.clone(), ..self.hello(host, &name, own.clone()) };
            self.dial(host, hello, Purpose::Listed);
        }
    }

    fn judge_second_cluster(&mut self, host: usize, has_leader: bool) {
        let (now, id) = (self.clocks(), self.cluster_of(host).expect("it is a member"));
        let (epoch, age) = (self.clusters[&id].epoch, self.now - self.hosts[host].volume.created);
        let Daemon { known, encounters, .. } = self.daemon(host);
        let Some(first_epoch) = known.first_epoch() else { return };
        let facts = Declared {
            first_epoch,
            epoch,
            age: Duration::from_millis(age),
            is_ready: has_leader,
            voters: known.voters(),
            overlap: encounters.overlap.get(now.instant).cloned(),
        };

        let blocks = facts.verdict(now.wall) == DeclaredVerdict::Block;
        if blocks && has_leader && !self.clusters[&id].is_blocked {
            self.log(host, format_args!("blocks {id}"));
            self.check_block(id);
            self.clusters.get_mut(&id).expect("it exists").is_blocked = true;
            self.report.count("second clusters blocked", 1);
        }
    }

    fn judge_replacement(&mut self, host: usize, linked: &[NodeId]) {
        let time = self.time_of(host);
        let own = &mut self.hosts[host];
        let (volume, daemon) = (&mut own.volume, own.daemon.as_mut().expect("it runs"));
        let facts = Facts {
            node: volume.node,
            membership: &volume.genesis.as_ref().expect("it is a member").membership,
            outages: &volume.outages,
            linked: linked.iter().copied().collect(),
            boots: volume.boots.clone(),
        };

        let verdict = daemon.inquiry.verdict(&facts, time);
        daemon.encounters.reports.testimony = match verdict {
            VoterVerdict::Serve => None,
            VoterVerdict::Testify(testimony) | VoterVerdict::Stop(testimony) => Some(testimony),
        };
        if matches!(verdict, VoterVerdict::Stop(_))
            && !std::mem::replace(&mut volume.is_replaced, true)
        {
            self.log(host, "stops serving, because its cluster was replaced");
            self.check_stop(host);
            self.report.count("old voters stopped", 1);
        }
    }

    fn hello(&self, from: usize, to_name: &str, profile: Profile) -> Hello {
        Hello {
            class: LinkClass::Bootstrap,
            cluster_name: "blue".to_owned(),
            name: self.hosts[from].name.clone(),
            to_name: to_name.to_owned(),
            to_node: None,
            profile,
            overlap: None,
        }
    }

    fn dial(&mut self, from: usize, hello: Hello, purpose: Purpose) {
        let (to, due) = (self.hosts[from].names[&hello.to_name], self.now + self.delay());
        self.dials.push(Dial { from, to, purpose, hello, due, outcome: None });
    }

    fn delay(&mut self) -> u64 {
        if self.rng.chance(1, 4) { self.rng.below(DELAY_MAX) } else { 0 }
    }

    fn deliver(&mut self) {
        let now = self.now;
        for mut dial in Vec::from_iter(self.dials.extract_if(.., |dial| dial.due <= now)) {
            if dial.outcome.is_some() && self.is_paused(dial.from) {
                self.dials.push(dial);
                continue;
            }
            if self.hosts[dial.from].daemon.is_none() {
                continue;
            }
            if let Some(outcome) = dial.outcome.take() {
                self.take_outcome(dial, outcome);
                continue;
            }

            let (from, to) = (&self.hosts[dial.from], &self.hosts[dial.to]);
            let arrives = to.daemon.is_some() && to.side == from.side && !self.is_paused(dial.to);
            if let Some((Beginning::Backup, at)) = from.daemon.as_ref().and_then(|it| it.request)
                && arrives
                && dial.hello.profile.has_request
            {
                self.daemon(dial.to).heard_restore = Some((dial.from, at));
            }
            let response = arrives.then(|| self.respond(dial.to, &dial.hello));
            let may_be_lost = matches!(dial.purpose, Purpose::Bootstrap(_));
            let response = response.filter(|_| !(may_be_lost && self.rng.chance(self.loss, 100)));
            dial.due = now + if response.is_some() { self.delay() } else { TIMEOUT };
            dial.outcome = Some(response);
            self.dials.push(dial);
        }
    }

    fn respond(&mut self, host: usize, hello: &Hello) -> HelloAnswer {
        let (now, time) = (self.clocks().instant, self.time_of(host));
        let Daemon { known, bootstrap, encounters, .. } = self.daemon(host);
        let response = known.answer_hello(hello);
        if hello.class == LinkClass::Bootstrap && hello.to_node.is_some() {
            if hello.profile.recovery.is_some() {
                encounters.suspects.add(&hello.name, now);
            }
            encounters.reports.respond(&hello.profile, known.profile(), response, time)
        } else if known.cluster().is_none() {
            bootstrap.respond(hello, response, now)
        } else if response == HelloAnswer::Refused(HelloRefusal::ClusterIdentity) {
            encounters.meet_stranger(hello, known.profile(), &known.voters(), now)
        } else {
            response
        }
    }

    fn take_outcome(&mut self, dial: Dial, response: Option<HelloAnswer>) {
        let Dial { from, to, purpose, hello, .. } = dial;
        let (now, time, name) = (self.clocks().instant, self.time_of(from), hello.to_name);
        let is_stranger = response == Some(HelloAnswer::Refused(HelloRefusal::ClusterIdentity));
        let Daemon { bootstrap, encounters, inquiry, taken, .. } = self.daemon(from);
        match (purpose, response) {
            (Purpose::Bootstrap(greeting), response) => {
                let error = DialError { text: "no response".to_owned(), is_other_ca: false };
                bootstrap.greeted(*greeting, response.ok_or(error));
            }
            (Purpose::Link, _) if is_stranger => _ = encounters.suspects.add(&name, now),
            (Purpose::Listed, Some(HelloAnswer::Rival { profile })) => {
                encounters.rivals.record(&name, &profile, Age::MayBeNew, now);
                taken.insert(name);
            }
            (Purpose::Listed, _) if is_stranger => _ = taken.insert(name),
            (Purpose::Listed, _) => _ = taken.remove(&name),
            (Purpose::Probe(member), Some(response)) => inquiry.record(member, &response, time),
            (Purpose::SelfProbe, Some(HelloAnswer::Accepted { profile })) => {
                let other = copies::Daemon::Other { boot: profile.boot, ip: IpAddr::from([0; 4]) };
                let found = if to == from { copies::Daemon::This } else { other };
                let is_twin = profile.node == hello.profile.node;
                let verdict = copies::judge(&name, is_twin.then_some(found), &Default::default());
                if verdict == copies::CopyVerdict::Copy {
                    self.check_exit_as_copy(from);
                    self.stop(from);
                    self.report.count("copies exited", 1);
                }
            }
            (Purpose::Link | Purpose::Probe(_) | Purpose::SelfProbe, _) => {}
        }
    }
}
