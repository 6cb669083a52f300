//! Test nodes on loopback with a CA of their own, for the tests of this folder. They use
//! real sockets with free ports.
//!
//! Every wait has a deadline and waits for a condition. No test sleeps.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorumd_base::{Boot, Index, NodeId, ReadContext, Term};
use quorumd_engine::raft::{Body, Entry, Message, Payload};
use quorumd_engine::wire::{
    FORMAT, Hello, HelloAnswer, HelloRefusal, LinkClass, PeerMessage, Profile, SnapshotChunk,
    SnapshotMessage, StoredRow,
};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::{Inbound, Links, Marks, Options, PeerAuth, PeerError, Target};
use crate::pki::{Authority, Credentials, LiveTls, TlsConfigs, Validity};

/// Longest time that a test waits for an expected event.
pub(super) const DEADLINE: Duration = Duration::from_secs(20);
pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Responds to hellos from a fixed list of members.
pub(super) struct TestPeerAuth {
    profile: Profile,
    members: BTreeMap<String, NodeId>,
    /// The class of each hello that was checked. Second connections are not checked.
    classes: Arc<Mutex<Vec<LinkClass>>>,
    rolled_back: Arc<Mutex<Vec<String>>>,
    /// The peers whose profiles must have the same state as that of this node.
    marks: Arc<Mutex<Vec<NodeId>>>,
}

impl TestPeerAuth {
    pub(super) fn of(name: &str) -> TestPeerAuth {
        let members = [("alpha", 1), ("beta", 2), ("gamma", 3)]
            .map(|(name, number)| (name.to_owned(), node(number)));
        let members = BTreeMap::from(members);
        TestPeerAuth {
            profile: profile(members[name]),
            members,
            classes: Arc::default(),
            rolled_back: Arc::default(),
            marks: Arc::default(),
        }
    }
}

impl PeerAuth for TestPeerAuth {
    fn profile(&self) -> Profile {
        self.profile.clone()
    }

    fn answer_hello(&self, hello: &Hello) -> HelloAnswer {
        self.classes.lock().unwrap().push(hello.class);
        match self.members.get(&hello.name) {
            None => HelloAnswer::Refused(HelloRefusal::Unknown),
            Some(node) if *node != hello.profile.node => {
                HelloAnswer::Refused(HelloRefusal::Incarnation)
            }
            Some(_) if self.marks().exceed(&hello.profile) => {
                HelloAnswer::Refused(HelloRefusal::RolledBack)
            }
            Some(_) => HelloAnswer::Accepted { profile: self.profile() },
        }
    }

    fn marks(&self) -> Marks {
        let (marked, state) = (self.marks.lock().unwrap().clone(), self.profile().state);
        Marks::new(move |profile| profile.state != state && marked.contains(&profile.node))
    }

    fn peer_rolled_back(&self, name: &str) {
        self.rolled_back.lock().unwrap().push(name.to_owned());
    }

    fn accept_answer(&self, name: &str, response: &HelloAnswer) -> Result<NodeId, HelloRefusal> {
        match response {
            HelloAnswer::Accepted { profile } if self.marks().exceed(profile) => {
                Err(HelloRefusal::RolledBack)
            }
            HelloAnswer::Accepted { profile, .. } if self.members[name] == profile.node => {
                Ok(profile.node)
            }
            HelloAnswer::Refused(refusal) => Err(*refusal),
            _ => Err(HelloRefusal::NotReady),
        }
    }
}

pub(super) fn profile(node: NodeId) -> Profile {
    let state = crate::fixtures::member_state();
    Profile::new(node, Boot(1), FORMAT, state)
}

pub(super) fn node(number: u64) -> NodeId {
    NodeId(number)
}

/// A cluster named "blue" with members alpha (1), beta (2), gamma (3).
pub(super) struct Cluster {
    pub(super) authority: Authority,
    /// The CA of another cluster. All nodes trust it too, as if one CA signed for
    /// both clusters.
    pub(super) green: Authority,
}

impl Cluster {
    pub(super) fn new() -> Cluster {
        let make = |cluster| Authority::create(cluster).unwrap();
        Cluster { authority: make("blue"), green: make("green") }
    }

    pub(super) fn tls(&self, name: &str) -> TlsConfigs {
        tls(&self.authority, name, &[&self.authority, &self.green], SystemTime::now())
    }

    pub(super) fn start(&self, name: &str) -> Node {
        self.start_at(name, TcpListener::bind("127.0.0.1:0").unwrap(), 1_024)
    }

    pub(super) fn start_at(&self, name: &str, socket: TcpListener, inbound: usize) -> Node {
        let trusted = [&self.authority, &self.green];
        let credentials = credentials(&self.authority, name, &trusted, SystemTime::now());
        let options = Options::new("blue", name, 7);
        self.start_with(&credentials, options, socket, inbound)
    }

    /// Starts a node that is another boot, or reads another format, than the others.
    pub(super) fn start_claiming(&self, name: &str, profile: Profile) -> Node {
        let credentials = credentials(&self.authority, name, &[&self.authority], SystemTime::now());
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer_auth = TestPeerAuth { profile, ..TestPeerAuth::of(name) };
        Node::start(peer_auth, &credentials, Options::new("blue", name, 7), socket, 1_024)
    }

    pub(super) fn start_with(
        &self,
        credentials: &Credentials,
        options: Options,
        socket: TcpListener,
        inbound: usize,
    ) -> Node {
        let peer_auth = TestPeerAuth::of(credentials.identity().name());
        Node::start(peer_auth, credentials, options, socket, inbound)
    }

    /// Starts alpha and beta, and waits for the link between them.
    pub(super) async fn pair(&self) -> (Node, Node) {
        let mut alpha = self.start("alpha");
        let mut beta = self.start("beta");
        alpha.links.set_targets(vec![beta.target("beta")]);
        beta.links.set_targets(vec![alpha.target("alpha")]);
        alpha.until_up("beta").await;
        beta.until_up("alpha").await;
        (alpha, beta)
    }
}

/// Returns credentials for the node `name`, signed by `authority`. The node trusts `trusted`. The
/// certificate is valid from a day before `issued_at` until a day after it.
pub(super) fn credentials(
    authority: &Authority,
    name: &str,
    trusted: &[&Authority],
    issued_at: SystemTime,
) -> Credentials {
    let validity = Validity { not_before: issued_at - DAY, not_after: issued_at + DAY };
    let issued = authority.issue(name, validity).unwrap();
    let roots: String = trusted.iter().map(|authority| authority.certificate_pem()).collect();
    let certificate = &issued.certificate_pem;
    let key = &issued.key_pem;
    Credentials::from_pem(certificate, key, &roots, issued_at).unwrap()
}

/// Returns the TLS settings for such credentials.
pub(super) fn tls(
    authority: &Authority,
    name: &str,
    trusted: &[&Authority],
    issued_at: SystemTime,
) -> TlsConfigs {
    TlsConfigs::new(&credentials(authority, name, trusted, issued_at)).unwrap()
}

/// Returns the hello that node `number`, called `name`, would send to alpha.
pub(super) fn hello(name: &str, number: u64) -> Hello {
    Hello {
        class: LinkClass::Consensus,
        cluster_name: "blue".to_owned(),
        name: name.to_owned(),
        to_name: "alpha".to_owned(),
        to_node: None,
        profile: profile(node(number)),
        overlap: None,
    }
}

/// Returns a consensus message that carries a number.
pub(super) fn message(from: u64, number: u64) -> PeerMessage {
    let body = Body::ReadRequest { context: ReadContext(number) };
    PeerMessage::Raft(Message { from: node(from), to: node(9), term: Term(1), body })
}

/// Returns alpha's append of the entry after `number`, with a command of this many bytes.
pub(super) fn append(number: u64, bytes: usize) -> PeerMessage {
    let payload = Payload::Command(Bytes::from(vec![7; bytes]));
    let entries = vec![Entry { term: Term(1), index: Index(number + 1), payload }];
    let prev_index = Index(number);
    let prev_term = Term(1);
    let body = Body::AppendRequest { prev_index, prev_term, entries, commit: Index(0) };
    PeerMessage::Raft(Message { from: node(1), to: node(2), term: Term(1), body })
}

/// Returns a part of a snapshot that carries a number.
pub(super) fn chunk(number: u32) -> PeerMessage {
    let row = StoredRow { key: Bytes::from_static(b"k"), value: Bytes::from(vec![7; 100_000]) };
    PeerMessage::Snapshot(SnapshotMessage::Chunk(SnapshotChunk::new(1, number, false, vec![row])))
}

pub(super) struct Node {
    pub(super) links: Links,
    pub(super) events: mpsc::Receiver<Inbound>,
    pub(super) tls: LiveTls,
    /// The class of each hello that this node checked.
    pub(super) classes: Arc<Mutex<Vec<LinkClass>>>,
    /// The peers that this node has recorded as rolled back.
    pub(super) rolled_back: Arc<Mutex<Vec<String>>>,
    marks: Arc<Mutex<Vec<NodeId>>>,
}

impl Node {
    fn start(
        peer_auth: TestPeerAuth,
        credentials: &Credentials,
        options: Options,
        socket: TcpListener,
        inbound: usize,
    ) -> Node {
        let classes = Arc::clone(&peer_auth.classes);
        let rolled_back = Arc::clone(&peer_auth.rolled_back);
        let marks = Arc::clone(&peer_auth.marks);
        let (sender, events) = mpsc::channel(inbound);
        let tls = LiveTls::new(credentials).unwrap();
        let links = Links::start(
            socket,
            options,
            tls.clone(),
            Arc::new(peer_auth),
            sender,
            super::join_queue().0,
        )
        .unwrap();
        Node { links, events, classes, rolled_back, marks, tls }
    }

    /// From now on, this peer has acknowledged everything in its current profile.
    pub(super) fn raise_mark(&self, node: NodeId) {
        self.marks.lock().unwrap().push(node);
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.links.local_addr()
    }

    pub(super) fn target(&self, name: &str) -> Target {
        let node = TestPeerAuth::of(name).members[name];
        Target { node, name: name.to_owned(), address: self.address().to_string() }
    }

    pub(super) async fn next(&mut self) -> Inbound {
        timeout(DEADLINE, self.events.recv()).await.expect("an event within the deadline").unwrap()
    }

    pub(super) async fn until_up(&mut self, peer: &str) {
        while !matches!(self.next().await, Inbound::Up { name, .. } if name == peer) {}
    }

    pub(super) async fn until_down(&mut self, peer: &str) {
        while !matches!(self.next().await, Inbound::Down { name, .. } if name == peer) {}
    }

    pub(super) async fn until_message(&mut self) -> (NodeId, PeerMessage) {
        loop {
            if let Inbound::Message { from, message } = self.next().await {
                return (from, message);
            }
        }
    }

    /// Waits until `reason` has been counted `count` times, all in one entry, so that it was logged
    /// once.
    pub(super) async fn until_refused(&self, reason: PeerError, count: u64) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let refusals = self.links.status().refusals;
            let of_reason: Vec<_> = refusals.iter().filter(|r| r.reason == reason).collect();
            if let [refusal] = of_reason.as_slice()
                && refusal.count >= count
            {
                return;
            }
            assert!(Instant::now() < deadline, "no refusal for {reason:?}: {refusals:?}");
            tokio::task::yield_now().await;
        }
    }
}

/// Checks that the link between two nodes works in both directions.
pub(super) async fn exchange(alpha: &mut Node, beta: &mut Node, number: u64) {
    assert!(alpha.links.send(node(2), message(1, number)));
    assert!(beta.links.send(node(1), message(2, number)));
    assert_eq!(beta.until_message().await, (node(1), message(1, number)));
    assert_eq!(alpha.until_message().await, (node(2), message(2, number)));
}
