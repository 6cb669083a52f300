//! Simulates how nodes connect to each other: dials, hellos, their responses, and lost links.
//!
//! Two nodes have one connection, as in `peer/`. Each connection has a number. A node may notice
//! the start and the end of a connection later than its peer. `network.rs` decides which messages
//! then arrive.

use quorumd_engine::replica::Event;
use quorumd_engine::wire::{
    Hello, HelloAnswer, HelloRefusal, LinkClass, decode_hello, decode_hello_answer, encode_hello,
    encode_hello_answer,
};

use crate::cluster::{Cluster, SimEvent};
use crate::node::CLUSTER;

/// Microseconds after which a node looks again at something that another one must do first.
const WAIT: u64 = 300;

impl Cluster {
    fn dial_again(&mut self, from: usize, to: usize) {
        self.hellos.remove(&(from, to));
        self.dialling.remove(&(from, to));
        self.plan_dial(from, to);
    }

    pub(crate) fn plan_dial(&mut self, from: usize, to: usize) {
        let is_needed = self.nodes[from].process.is_some() && !self.network.is_up(from, to);
        if is_needed && self.dialling.insert((from, to)) {
            let (boot, after) = (self.nodes[from].boot, 500 + self.rng.below(100_000));
            self.plan(after, SimEvent::Dial { from, to, boot });
        }
    }

    /// Plans a dial to each contact of a node.
    pub(crate) fn dial_contacts(&mut self, from: usize) {
        for to in 0..self.nodes.len() {
            if self.is_contact(from, to) {
                self.plan_dial(from, to);
            }
        }
    }

    /// Returns true if `from` keeps a link with `to`.
    fn is_contact(&self, from: usize, to: usize) -> bool {
        let process = self.nodes[from].process.as_ref();
        process.is_some_and(|it| it.replica.contacts().contains_key(&self.nodes[to].id))
    }

    pub(crate) fn dial(&mut self, from: usize, to: usize) {
        if self.network.is_up(from, to) || !self.is_contact(from, to) {
            self.dialling.remove(&(from, to));
            return;
        }
        let reaches = self.nodes[to].runs()
            && self.nodes[from].runs()
            && !self.network.is_cut(from, to)
            && !self.network.is_cut(to, from);
        if !reaches {
            self.dial_again(from, to);
            return;
        }
        let hello = Hello {
            class: LinkClass::Consensus,
            cluster_name: CLUSTER.to_owned(),
            name: self.nodes[from].name.clone(),
            to_name: self.nodes[to].name.clone(),
            to_node: None,
            profile: self.known_peers(from).profile(),
            overlap: None,
        };
        let hello = decode_hello(&encode_hello(&hello)).expect("a hello can be decoded");
        let link = self.network.next_number();
        self.hellos.insert((from, to), link);
        let after = self.network.delay(&mut self.rng);
        self.plan(after, SimEvent::HelloArrives { from, to, link, hello });
    }

    pub(crate) fn known_peers(
        &self,
        node: usize,
    ) -> std::sync::MutexGuard<'_, quorumd_engine::replica::KnownPeers> {
        let process = self.nodes[node].process.as_ref().expect("the process runs");
        let mut known_peers = process.known_peers.lock().expect("no thread panics with this lock");
        known_peers.set_time(self.nodes[node].clock.now(self.now).wall);
        known_peers
    }

    pub(crate) fn hello_arrives(&mut self, from: usize, to: usize, link: u64, hello: Hello) {
        if self.hellos.get(&(from, to)) != Some(&link) {
            return;
        }
        let crosses = self.hellos.contains_key(&(to, from));
        if !self.nodes[to].runs() || (crosses && self.nodes[to].id < self.nodes[from].id) {
            self.dial_again(from, to);
            return;
        }
        if crosses {
            // The peer closes the connection that this node has dialled, and then this one is used.
            self.plan(WAIT, SimEvent::HelloArrives { from, to, link, hello });
            return;
        }
        let answer = self.known_peers(to).answer_hello(&hello);
        let (dialer, answerer) = (self.nodes[from].id, self.nodes[to].id);
        // After a host was wiped, a node may still know only the earlier incarnation.
        let known = self.operator.wiped == 0;
        crate::ensure!(
            answer != HelloAnswer::Refused(HelloRefusal::RolledBack)
                && !(known && answer == HelloAnswer::Refused(HelloRefusal::Incarnation)),
            "no_false_refusal",
            "n{answerer} refuses the hello of n{dialer} with {:?}: {answer:?}",
            hello.profile
        );
        if let HelloAnswer::Accepted { .. } = &answer {
            self.known_peers(to).mark_profile(&hello.profile);
            self.link_made(to, from, link);
        }
        let answer = decode_hello_answer(&encode_hello_answer(&answer)).expect("it can be decoded");
        let after = self.network.delay(&mut self.rng);
        self.plan(after, SimEvent::AnswerArrives { from, to, link, answer });
    }

    pub(crate) fn answer_arrives(
        &mut self,
        from: usize,
        to: usize,
        link: u64,
        answer: &HelloAnswer,
    ) {
        if self.hellos.get(&(from, to)) != Some(&link) {
            return;
        }
        if !self.nodes[from].runs() {
            self.dial_again(from, to);
            return;
        }
        let accepted = self.known_peers(from).accept_answer(&self.nodes[to].name, answer);
        crate::ensure!(
            accepted != Err(HelloRefusal::RolledBack),
            "no_false_refusal",
            "n{} refuses the answer of n{}: {answer:?}",
            self.nodes[from].id,
            self.nodes[to].id
        );
        match (accepted, answer) {
            (Ok(_), HelloAnswer::Accepted { profile, .. }) => {
                self.known_peers(from).mark_profile(profile);
                self.hellos.remove(&(from, to));
                self.dialling.remove(&(from, to));
                self.link_made(from, to, link);
                // The peer may have closed this connection while its response was on the way.
                if !self.network.is_up(to, from) {
                    self.plan_loss(from, to, false);
                }
            }
            (Err(HelloRefusal::Format), _) => {
                self.upgrade(from);
                self.upgrade(to);
                self.dial_again(from, to);
            }
            _ => self.dial_again(from, to),
        }
    }

    /// Reports a new connection to one of its two nodes.
    fn link_made(&mut self, node: usize, peer: usize, link: u64) {
        self.network.set_up(node, peer, link);
        let peer = self.nodes[peer].id;
        self.log(|| format!("n{} is connected with n{peer}", self.nodes[node].id));
        self.handle(node, Event::PeerUp { peer });
    }

    /// Ends the current connection of a node with a peer, if there is one. The peer notices later.
    pub fn disconnect(&mut self, node: usize, peer: usize, redial_failed: bool) {
        if let Some(link) = self.network.link(node, peer) {
            self.link_lost(node, peer, link, redial_failed);
        }
    }

    /// A node notices that a connection has ended. It reports this only if dialling again fails.
    pub(crate) fn link_lost(&mut self, node: usize, peer: usize, link: u64, redial_failed: bool) {
        if self.network.link(node, peer) != Some(link) {
            return;
        }
        self.network.set_down(node, peer);
        let id = self.nodes[peer].id;
        self.log(|| format!("n{} lost n{id}", self.nodes[node].id));
        if redial_failed {
            self.handle(node, Event::PeerDown { peer: id });
        }
        self.plan_dial(node, peer);
        self.plan_loss(peer, node, false);
    }

    /// Plans when a node notices that its current connection with a peer has ended.
    pub(crate) fn plan_loss(&mut self, node: usize, peer: usize, redial_failed: bool) {
        let Some(link) = self.network.link(node, peer) else { return };
        let cut = self.network.is_cut(peer, node) || self.network.is_cut(node, peer);
        let after = if cut { 2_000_000 } else { self.rng.below(3_000) };
        let boot = self.nodes[node].boot;
        self.plan(after, SimEvent::LinkLost { node, peer, boot, link, redial_failed });
    }

    /// Takes down all connections of a process that has ended. Its peers notice that later.
    pub(crate) fn take_links_down(&mut self, node: usize) {
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node) {
            self.network.set_down(node, peer);
            self.dialling.remove(&(node, peer));
            self.hellos.remove(&(node, peer));
            if self.hellos.contains_key(&(peer, node)) {
                self.dial_again(peer, node);
            }
            let noticed = !self.network.is_cut(peer, node) && !self.network.is_cut(node, peer);
            let redial_failed = noticed && self.rng.chance(3, 4);
            self.plan_loss(peer, node, redial_failed);
        }
    }
}
