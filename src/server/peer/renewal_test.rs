//! Tests how links are renewed when TLS settings change, and when connections grow old.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorumd_engine::raft::Body;
use quorumd_engine::wire::PeerMessage;

use super::harness::{Cluster, DEADLINE, Node, append, credentials, exchange, message, node};
use super::{Inbound, Options, PeerError, PeerFault};
use crate::pki::{Authority, Credentials};

/// Long enough to renew every link under load, and short enough for a test to wait for.
const DISTRUSTED_AGE_MAX: Duration = Duration::from_secs(2);

fn start(cluster: &Cluster, credentials: &Credentials, age_max: Duration) -> Node {
    let options = Options {
        connection_age_max: age_max,
        distrusted_age_max: DISTRUSTED_AGE_MAX,
        ..Options::new("blue", credentials.identity().name(), 7)
    };
    cluster.start_with(credentials, options, TcpListener::bind("127.0.0.1:0").unwrap(), 1_024)
}

/// Starts alpha and beta with certificates of `old`, and waits for the link between them.
async fn pair(cluster: &Cluster, old: &Authority, age_max: Duration) -> (Node, Node) {
    let now = SystemTime::now();
    let mut alpha = start(cluster, &credentials(old, "alpha", &[old], now), age_max);
    let mut beta = start(cluster, &credentials(old, "beta", &[old], now), age_max);
    alpha.links.set_targets(vec![beta.target("beta")]);
    beta.links.set_targets(vec![alpha.target("alpha")]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    (alpha, beta)
}

fn replace(node: &Node, name: &str, authority: &Authority, trusted: &[&Authority]) {
    let credentials = credentials(authority, name, trusted, SystemTime::now());
    node.tls.replace(&credentials).unwrap();
}

/// Waits until `node` has refused `count` certificates of a CA that it does not trust.
async fn until_distrusted(node: &Node, count: u64) {
    let deadline = Instant::now() + DEADLINE;
    let reason = PeerError::Fault(PeerFault::CertificateIssuer);
    while !node.links.status().refusals.iter().any(|it| it.reason == reason && it.count >= count) {
        assert!(Instant::now() < deadline, "{:?}", node.links.status().refusals);
        tokio::task::yield_now().await;
    }
}

/// Returns a function that counts the hellos between the two nodes. Either node may renew the link.
fn hellos(alpha: &Node, beta: &Node) -> impl Fn() -> usize + use<> {
    let received = [Arc::clone(&alpha.classes), Arc::clone(&beta.classes)];
    move || received.iter().map(|classes| classes.lock().unwrap().len()).sum()
}

/// Sends messages without a pause until `done`, but at least one. Every message must arrive exactly
/// once, and no link may be reported as up or down. Messages may arrive in another order while two
/// connections are read.
async fn under_load(alpha: &Node, beta: &mut Node, done: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    let (mut sent, mut received) = (0, 0);
    let mut arrived = Vec::new();
    while received < sent || sent == 0 || !done() {
        assert!(Instant::now() < deadline, "timeout: {sent} sent, {received} received");
        if sent < received + 2_000 && (sent == 0 || !done()) {
            assert!(alpha.links.send(node(2), message(1, sent)));
            sent += 1;
            arrived.push(false);
        }
        match beta.events.try_recv() {
            Ok(Inbound::Message { message: it, .. }) => {
                let PeerMessage::Raft(it) = it else { panic!("unexpected {it:?}") };
                let Body::ReadRequest { context } = it.body else { panic!("unexpected {it:?}") };
                let number = usize::try_from(context.0).unwrap();
                assert!(!std::mem::replace(&mut arrived[number], true), "{number} arrived twice");
                received += 1;
            }
            Ok(event) => panic!("a renewal was reported: {event:?}"),
            Err(_) => tokio::task::yield_now().await,
        }
    }
}

#[tokio::test]
async fn a_peer_that_renews_from_another_address_is_dialed_back() {
    let cluster = Cluster::new();
    let mut alpha = cluster.start("alpha");
    // Beta's own connections come from 127.0.0.1.
    let mut beta = cluster.start_at("beta", TcpListener::bind("127.0.0.2:0").unwrap(), 1_024);
    alpha.links.set_targets(vec![beta.target("beta")]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    beta.links.set_targets(vec![alpha.target("alpha")]);

    replace(&beta, "beta", &cluster.authority, &[&cluster.authority]);
    let received = Arc::clone(&beta.classes);
    under_load(&alpha, &mut beta, || received.lock().unwrap().len() >= 2).await;
    exchange(&mut alpha, &mut beta, 1).await;
}

#[tokio::test]
async fn a_message_whose_fragments_a_renewal_interrupts_arrives_once() {
    let cluster = Cluster::new();
    let (alpha, mut beta) = pair(&cluster, &cluster.authority, Duration::from_millis(200)).await;
    let hellos = hellos(&alpha, &beta);
    let (enough, deadline) = (hellos() + 5, Instant::now() + DEADLINE);
    for number in 0.. {
        assert!(alpha.links.send(node(2), append(number, 1_500_000)));
        assert!(beta.until_message().await == (node(1), append(number, 1_500_000)), "{number}");
        if hellos() >= enough {
            break;
        }
        assert!(Instant::now() < deadline, "the link was not renewed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotating_the_authority_loses_and_reports_nothing() {
    let cluster = Cluster::new();
    let (old, new) = (Authority::create("blue").unwrap(), Authority::create("blue").unwrap());
    let (mut alpha, mut beta) = pair(&cluster, &old, Duration::from_secs(3_600)).await;
    let both = [&old, &new];
    // First both CAs are trusted, then the certificates change, then only the new CA
    // is trusted.
    for (authority, trusted) in [(&old, &both[..]), (&new, &both[..]), (&new, &both[1..])] {
        for name in ["alpha", "beta"] {
            let hellos = hellos(&alpha, &beta);
            let before = hellos();
            replace(if name == "alpha" { &alpha } else { &beta }, name, authority, trusted);
            under_load(&alpha, &mut beta, || hellos() > before).await;
        }
    }
    // The links must also work long after the former certificates have reached their time limit.
    let end = Instant::now() + 2 * DISTRUSTED_AGE_MAX;
    under_load(&alpha, &mut beta, || Instant::now() >= end).await;
    assert!(alpha.events.try_recv().is_err(), "the renewals must not be reported");
    exchange(&mut alpha, &mut beta, 1).await;
    for node in [&alpha, &beta] {
        let status = node.links.status();
        assert_eq!((status.peers[0].failures, status.refusals.len()), (0, 0), "{status:?}");
        assert!(status.peers[0].connected.is_some());
    }
}

#[tokio::test]
async fn links_with_an_untrusted_authority_end_after_the_time_limit() {
    let cluster = Cluster::new();
    let (old, new) = (Authority::create("blue").unwrap(), Authority::create("blue").unwrap());
    let (mut alpha, mut beta) = pair(&cluster, &old, Duration::from_secs(3_600)).await;
    let begun = Instant::now();
    replace(&beta, "beta", &new, &[&new]);
    // Alpha does not receive the new CA in time.
    exchange(&mut alpha, &mut beta, 1).await;
    // Beta ends the link, and then refuses alpha's certificate.
    alpha.until_down("beta").await;
    assert!(begun.elapsed() >= DISTRUSTED_AGE_MAX);
    beta.until_down("alpha").await;
    assert!(begun.elapsed() < DISTRUSTED_AGE_MAX + DEADLINE / 2);
    until_distrusted(&beta, 1).await;
    assert!(beta.links.status().peers[0].connected.is_none());
    // The links must come back when alpha receives the new CA later.
    replace(&alpha, "alpha", &new, &[&new]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    exchange(&mut alpha, &mut beta, 2).await;
}

#[tokio::test]
async fn a_refused_renewal_keeps_the_old_link_and_is_retried() {
    let cluster = Cluster::new();
    let (old, new) = (Authority::create("blue").unwrap(), Authority::create("blue").unwrap());
    let (mut alpha, mut beta) = pair(&cluster, &old, Duration::from_secs(3_600)).await;
    // Alpha receives its new certificate before beta trusts the new CA.
    replace(&alpha, "alpha", &new, &[&old, &new]);
    until_distrusted(&beta, 2).await;
    exchange(&mut alpha, &mut beta, 1).await;
    assert!(alpha.links.status().peers[0].connected.is_some());
    let hellos = hellos(&alpha, &beta);
    let before = hellos();
    replace(&beta, "beta", &old, &[&old, &new]);
    let deadline = Instant::now() + DEADLINE;
    while hellos() == before {
        assert!(Instant::now() < deadline, "nobody tried again");
        tokio::task::yield_now().await;
    }
    exchange(&mut alpha, &mut beta, 2).await;
    assert!(alpha.events.try_recv().is_err() && beta.events.try_recv().is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_connection_is_replaced_without_a_report() {
    let cluster = Cluster::new();
    let authority = Authority::create("blue").unwrap();
    let (alpha, mut beta) = pair(&cluster, &authority, Duration::from_secs(2)).await;
    let hellos = hellos(&alpha, &beta);
    let before = hellos();
    under_load(&alpha, &mut beta, || hellos() >= before + 2).await;
}

#[tokio::test]
async fn the_node_that_was_dialed_renews_the_link_too() {
    let cluster = Cluster::new();
    let authority = Authority::create("blue").unwrap();
    let now = SystemTime::now();
    let of = |name| credentials(&authority, name, &[&authority], now);
    let (short, long) = (Duration::from_millis(200), Duration::from_secs(3_600));
    let mut alpha = start(&cluster, &of("alpha"), long);
    let mut beta = start(&cluster, &of("beta"), short);
    alpha.links.set_targets(vec![beta.target("beta")]);
    beta.until_up("alpha").await;
    alpha.until_up("beta").await;
    beta.links.set_targets(vec![alpha.target("alpha")]);
    let deadline = Instant::now() + DEADLINE;
    while alpha.classes.lock().unwrap().is_empty() {
        assert!(Instant::now() < deadline, "beta did not dial alpha");
        tokio::task::yield_now().await;
    }
    exchange(&mut alpha, &mut beta, 1).await;
}
