//! Tests links through a proxy, which acknowledges everything, so that only silence shows a loss.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumd_base::Boot;
use quorumd_engine::wire::{FORMAT_MIN, Profile};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use super::harness::{Cluster, DEADLINE, Node, chunk, exchange, message, node, profile};
use super::{PeerFault, Target};

/// Several times as long as a voter needs to find a link silent.
const LONG_SILENCE: Duration = Duration::from_secs(3);

/// What a proxy does with its connections, which are numbered from 0.
struct Path {
    to: SocketAddr,
    dials: usize,
    /// Connections with a lower number stay open, and deliver nothing.
    forgotten: usize,
    /// This connection delivers only the dialer's first write, so its hello is lost.
    loses_hello: Option<usize>,
    /// On new connections, everything after the listener's first write waits, so the handshake
    /// completes, but not the hello.
    holds_responses: bool,
    /// Everything waits, as it does for a paused daemon.
    is_paused: bool,
}

struct Proxy {
    address: SocketAddr,
    path: Arc<watch::Sender<Path>>,
}

impl Proxy {
    async fn start(to: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let path = Path {
            to,
            dials: 0,
            forgotten: 0,
            loses_hello: None,
            holds_responses: false,
            is_paused: false,
        };
        let path = Arc::new(watch::Sender::new(path));
        let proxy = Self { address: listener.local_addr().unwrap(), path: Arc::clone(&path) };
        tokio::spawn(async move {
            loop {
                let (dialer, _) = listener.accept().await.unwrap();
                let (to, number) = (path.borrow().to, path.borrow().dials);
                path.send_modify(|path| path.dials += 1);
                let Ok(listener) = TcpStream::connect(to).await else { continue };

                let (dialer, listener) = (dialer.into_split(), listener.into_split());
                let writes = if path.borrow().loses_hello == Some(number) { 1 } else { usize::MAX };
                let there = Direction { number, writes, held_from: usize::MAX };
                let held_from = if path.borrow().holds_responses { 1 } else { usize::MAX };
                let back = Direction { number, writes: usize::MAX, held_from };
                tokio::spawn(forward(dialer.0, listener.1, there, path.subscribe()));
                tokio::spawn(forward(listener.0, dialer.1, back, path.subscribe()));
            }
        });
        proxy
    }

    fn forget(&self) {
        self.path.send_modify(|path| path.forgotten = path.dials);
    }

    /// Returns true if this many connections were dialed within `span`.
    async fn is_dialed(&self, dials: usize, span: Duration) -> bool {
        timeout(span, self.path.subscribe().wait_for(|path| path.dials >= dials)).await.is_ok()
    }
}

/// One direction of the connection with this number.
struct Direction {
    number: usize,
    /// How many writes are delivered.
    writes: usize,
    /// The first write that waits while responses are held.
    held_from: usize,
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    Direction { number, writes, held_from }: Direction,
    mut path: watch::Receiver<Path>,
) {
    let mut buffer = vec![0; 64 * 1024];
    for write in 0..writes {
        let count = from.read(&mut buffer).await.unwrap_or(0);
        path.wait_for(|path| write < held_from || !path.holds_responses).await.unwrap();
        path.wait_for(|path| !path.is_paused && number >= path.forgotten).await.unwrap();
        if count == 0 || to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
    std::future::pending().await
}

/// Links the voter alpha with beta, whose address leads through the proxy. Beta dials nobody.
async fn link(cluster: &Cluster, beta: &mut Node) -> (Node, Proxy) {
    let (mut alpha, proxy) = (cluster.start("alpha"), Proxy::start(beta.address()).await);
    for end in [&alpha, &*beta] {
        end.links.set_fellow_voters([node(1), node(2)].into());
    }
    let address = proxy.address.to_string();
    alpha.links.set_targets(vec![Target { address, ..beta.target("beta") }]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    exchange(&mut alpha, beta, 0).await;
    (alpha, proxy)
}

fn next_boot_of_beta(cluster: &Cluster) -> Node {
    cluster.start_claiming("beta", Profile { boot: Boot(2), ..profile(node(2)) })
}

/// Waits until both ends have reported that messages may be lost, although no link has ended.
async fn until_replaced(alpha: &mut Node, beta: &mut Node) {
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    exchange(alpha, beta, 1).await;
    assert_eq!(beta.links.status().peers[0].failures, 0);
}

#[tokio::test]
async fn an_idle_link_between_voters_is_replaced() {
    let cluster = Cluster::new();
    let mut beta = cluster.start("beta");
    let (mut alpha, proxy) = link(&cluster, &mut beta).await;
    assert!(!proxy.is_dialed(2, LONG_SILENCE).await, "an idle link is not silent");

    proxy.forget();
    until_replaced(&mut alpha, &mut beta).await;
}

#[tokio::test]
async fn a_learner_replaces_a_link_that_loses_its_message() {
    let cluster = Cluster::new();
    let mut beta = cluster.start("beta");
    let (mut alpha, proxy) = link(&cluster, &mut beta).await;
    alpha.links.set_fellow_voters([].into());
    beta.links.set_fellow_voters([node(2)].into());

    proxy.forget();
    assert!(alpha.links.send(node(2), message(1, 7)));
    until_replaced(&mut alpha, &mut beta).await;
}

#[tokio::test]
async fn a_hello_that_only_the_proxy_has_received_is_given_up() {
    let cluster = Cluster::new();
    let mut beta = cluster.start("beta");
    let (mut alpha, proxy) = link(&cluster, &mut beta).await;
    proxy.path.send_modify(|path| path.loses_hello = Some(path.dials));

    proxy.forget();
    until_replaced(&mut alpha, &mut beta).await;
}

#[tokio::test]
async fn the_connection_for_snapshots_is_replaced_too() {
    let cluster = Cluster::new();
    let mut beta = cluster.start("beta");
    let (alpha, proxy) = link(&cluster, &mut beta).await;
    assert!(alpha.links.send(node(2), chunk(1)));
    beta.until_message().await;

    proxy.forget();
    // Together they exceed the window, so the last one waits for a connection that sends receipts.
    (2..=7).for_each(|number| assert!(alpha.links.send(node(2), chunk(number))));
    while beta.until_message().await != (node(1), chunk(7)) {}
}

#[tokio::test]
async fn another_boot_at_the_address_takes_over_a_silent_link() {
    let cluster = Cluster::new();
    let mut dead = cluster.start("beta");
    let (mut alpha, proxy) = link(&cluster, &mut dead).await;
    proxy.forget();
    drop(dead);

    let mut moved = next_boot_of_beta(&cluster);
    proxy.path.send_modify(|path| path.to = moved.address());
    alpha.until_up("beta").await;
    exchange(&mut alpha, &mut moved, 1).await;

    assert!(proxy.path.borrow().dials <= 3, "one dial finds the boot, and one takes over");
    let status = alpha.links.status();
    assert_eq!((status.peers[0].failures, status.refusals.len()), (0, 0));
}

#[tokio::test]
async fn an_original_that_resumes_during_the_hello_to_its_copy_keeps_its_link() {
    let cluster = Cluster::new();
    let mut original = cluster.start("beta");
    let (alpha, proxy) = link(&cluster, &mut original).await;
    let mut copy = next_boot_of_beta(&cluster);
    proxy.forget();
    proxy.path.send_modify(|path| path.to = copy.address());

    // The first dial is too early for a takeover, and the second one is not.
    copy.until_up("alpha").await;
    proxy.path.send_modify(|path| path.holds_responses = true);
    copy.until_up("alpha").await;

    // Both directions resume together, so the original's probe has then reached alpha's socket.
    proxy.path.send_modify(|path| path.forgotten = 0);
    original.until_message().await;
    proxy.path.send_modify(|path| path.holds_responses = false);

    alpha.until_refused(PeerFault::SecondDaemon.into(), 1).await;
    assert!(alpha.links.send(node(2), message(1, 1)));
    while original.until_message().await != (node(1), message(1, 1)) {}
}

#[tokio::test]
async fn a_paused_original_keeps_its_connection_and_its_copy_out() {
    let cluster = Cluster::new();
    let mut original = cluster.start("beta");
    let (mut alpha, proxy) = link(&cluster, &mut original).await;
    proxy.path.send_modify(|path| path.is_paused = true);

    let mut copy = next_boot_of_beta(&cluster);
    copy.links.set_targets(vec![alpha.target("alpha")]);
    assert!(proxy.is_dialed(3, DEADLINE).await, "a dial must time out, and be repeated");
    alpha.until_refused(PeerFault::SecondDaemon.into(), 5).await;
    assert!(copy.events.try_recv().is_err());
    let status = alpha.links.status().peers.remove(0);
    assert!(status.connected.is_some() && !status.is_working());

    proxy.path.send_modify(|path| path.is_paused = false);
    assert!(!proxy.is_dialed(4, LONG_SILENCE).await);
    assert!(alpha.events.try_recv().is_err(), "nothing was lost");
    assert!(alpha.links.status().peers[0].is_working());
    // The original has also received what alpha sends on each refusal, to test its link.
    assert!(alpha.links.send(node(2), message(1, 1)));
    while original.until_message().await != (node(1), message(1, 1)) {}
    assert_eq!(original.classes.lock().unwrap().len(), 1, "the connection was replaced");
}

#[tokio::test]
async fn a_node_that_is_too_busy_to_read_neither_dials_nor_is_dialed() {
    let cluster = Cluster::new();
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut beta = cluster.start_at("beta", socket, 1);
    let (alpha, proxy) = link(&cluster, &mut beta).await;
    beta.links.set_targets(vec![alpha.target("alpha")]);

    (0..3).for_each(|number| assert!(alpha.links.send(node(2), message(1, number))));
    assert!(!proxy.is_dialed(2, LONG_SILENCE).await);
    assert_eq!(*alpha.classes.lock().unwrap(), []);
}

#[tokio::test]
async fn the_silence_of_the_released_version_is_not_judged() {
    let cluster = Cluster::new();
    let mut beta =
        cluster.start_claiming("beta", Profile { format: FORMAT_MIN, ..profile(node(2)) });
    let (_alpha, proxy) = link(&cluster, &mut beta).await;

    proxy.forget();
    assert!(!proxy.is_dialed(2, LONG_SILENCE).await);
}
