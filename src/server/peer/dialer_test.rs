//! Tests that neither the new owner of an IP address nor idle connections keep two nodes apart.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::SystemTime;

use quorumd_base::NodeId;
use quorumd_base::limits::{HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX};
use quorumd_engine::wire::{Hello, HelloAnswer, HelloRefusal, Profile};
use tokio::net::TcpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::harness::{Cluster, DEADLINE, TestPeerAuth, credentials, node, profile};
use super::{Inbound, Links, Options, PeerAuth, join_queue};
use crate::pki::LiveTls;

/// A node called beta in another cluster with the same CA. Reports each hello.
struct Stranger(mpsc::UnboundedSender<()>);

impl PeerAuth for Stranger {
    fn profile(&self) -> Profile {
        profile(node(9))
    }

    fn answer_hello(&self, _: &Hello) -> HelloAnswer {
        self.0.send(()).unwrap();
        HelloAnswer::Refused(HelloRefusal::ClusterIdentity)
    }

    fn accept_answer(&self, _: &str, _: &HelloAnswer) -> Result<NodeId, HelloRefusal> {
        Err(HelloRefusal::ClusterIdentity)
    }
}

/// Alpha, which counts the refusals that it is told about.
#[derive(Default)]
struct Alpha(AtomicUsize);

impl PeerAuth for Alpha {
    fn profile(&self) -> Profile {
        profile(node(1))
    }

    fn answer_hello(&self, hello: &Hello) -> HelloAnswer {
        TestPeerAuth::of("alpha").answer_hello(hello)
    }

    fn accept_answer(&self, name: &str, response: &HelloAnswer) -> Result<NodeId, HelloRefusal> {
        let is_refusal = matches!(response, HelloAnswer::Refused(_));
        self.0.fetch_add(is_refusal.into(), Ordering::SeqCst);
        TestPeerAuth::of("alpha").accept_answer(name, response)
    }
}

fn start(
    cluster: &Cluster,
    options: Options,
    peer_auth: Arc<dyn PeerAuth>,
) -> (Links, mpsc::Receiver<Inbound>) {
    let ca = &cluster.authority;
    let tls = LiveTls::new(&credentials(ca, &options.name, &[ca], SystemTime::now())).unwrap();
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, events) = mpsc::channel(16);
    (Links::start(socket, options, tls, peer_auth, sender, join_queue().0).unwrap(), events)
}

#[tokio::test]
async fn a_stranger_at_a_seen_ip_is_not_believed_and_does_not_beat_a_slow_address() {
    let cluster = Cluster::new();
    let (reports, mut hellos) = mpsc::unbounded_channel();
    let (stranger, _) =
        start(&cluster, Options::new("blue", "beta", 1), Arc::new(Stranger(reports)));

    let options = Options::new("blue", "alpha", 2);
    options.hints.ips.set_relayed("beta", stranger.local_addr());
    let peer_auth = Arc::new(Alpha::default());
    let (alpha, mut events) = start(&cluster, options, peer_auth.clone());

    // Beta does not respond yet. Meanwhile the other address is dialed again and again.
    let slow = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = slow.local_addr().unwrap().to_string();
    alpha.set_targets(vec![super::Target { node: node(2), name: "beta".to_owned(), address }]);
    for _ in 0..3 {
        timeout(DEADLINE, hellos.recv()).await.unwrap();
    }

    let _beta = cluster.start_at("beta", slow, 16);
    let event = timeout(DEADLINE, events.recv()).await.unwrap();
    assert!(matches!(event, Some(Inbound::Up { .. })), "{event:?}");
    assert_eq!(alpha.status().peers[0].failures, 0, "the first attempt has succeeded");
    assert_eq!(peer_auth.0.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_peer_behind_a_backlog_of_idle_connections_gets_in_at_its_first_attempt() {
    let cluster = Cluster::new();
    let alpha = cluster.start("alpha");
    let mut idle = Vec::new();
    for number in 0..4 * HANDSHAKES_MAX {
        let socket = TcpSocket::new_v4().unwrap();
        let host = 2 + u8::try_from(number / HANDSHAKES_PER_ADDRESS_MAX).unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, host], 0))).unwrap();
        idle.push(socket.connect(alpha.address()).await.unwrap());
    }

    let mut beta = cluster.start("beta");
    beta.links.set_targets(vec![alpha.target("alpha")]);
    beta.until_up("alpha").await;
    assert_eq!(beta.links.status().peers[0].failures, 0);
}
