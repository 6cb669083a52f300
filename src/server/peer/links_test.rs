//! Tests links between working nodes: delivery, reconnecting, reported losses, and back pressure
//! from a slow peer.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use bytes::BytesMut;
use quorumd_base::limits::PEER_QUEUE_FRAMES_MAX;
use quorumd_engine::wire::{
    HelloAnswer, HelloRefusal, LinkClass, LinkDecoder, LinkFrame, encode_hello_answer,
    encode_receipt_into, read_hello,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener as TokioListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::harness::{
    Cluster, DEADLINE, TestPeerAuth, append, chunk, credentials, exchange, hello, message, node,
    profile,
};
use super::{Inbound, Links, Options, PeerError, Target, introduce, join_queue};
use crate::pki::LiveTls;

#[tokio::test]
async fn frames_go_both_ways_in_order() {
    let (mut alpha, mut beta) = Cluster::new().pair().await;
    exchange(&mut alpha, &mut beta, 0).await;
    for number in 1..=1_000 {
        assert!(alpha.links.send(node(2), message(1, number)));
        assert!(beta.links.send(node(1), message(2, number)));
    }
    for number in 1..=1_000 {
        assert_eq!(beta.until_message().await, (node(1), message(1, number)));
        assert_eq!(alpha.until_message().await, (node(2), message(2, number)));
    }
    let status = alpha.links.status();
    assert_eq!(status.peers[0].node, node(2));
    assert!(status.peers[0].connected.is_some());
    assert!(!alpha.links.send(node(7), message(1, 1)), "node 7 is not a target");
}

#[tokio::test]
async fn an_urgent_message_overtakes_appends_which_keep_their_order() {
    let (alpha, mut beta) = Cluster::new().pair().await;
    let appends = [append(0, 1_500_000), append(1, 10), append(2, 300_000)];
    assert!(appends.iter().all(|append| alpha.links.send(node(2), append.clone())));
    assert!(alpha.links.send(node(2), message(1, 7)));
    for expected in [message(1, 7)].into_iter().chain(appends) {
        assert!(beta.until_message().await == (node(1), expected));
    }
}

/// Accepts a connection in beta's name. Returns the class in its hello, and the open connection.
async fn accept_as_beta(
    cluster: &Cluster,
    listener: &TokioListener,
) -> (LinkClass, TlsStream<TcpStream>) {
    let (socket, _) = timeout(DEADLINE, listener.accept()).await.unwrap().unwrap();
    let acceptor = TlsAcceptor::from(cluster.tls("beta").server);
    let mut stream = acceptor.accept(socket).await.unwrap();
    let mut buffer = BytesMut::new();
    let hello = loop {
        if let Some(hello) = read_hello(&mut buffer).unwrap() {
            break hello;
        }
        assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0, "no hello");
    };
    let response = HelloAnswer::Accepted { profile: profile(node(2)) };
    stream.write_all(&encode_hello_answer(&response)).await.unwrap();
    stream.flush().await.unwrap();
    (hello.class, stream)
}

#[tokio::test]
async fn snapshots_use_a_separate_connection() {
    let cluster = Cluster::new();
    let mut alpha = cluster.start("alpha");
    let listener = TokioListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    alpha.links.set_targets(vec![Target { node: node(2), name: "beta".to_owned(), address }]);
    let (class, _link) = accept_as_beta(&cluster, &listener).await;
    assert_eq!(class, LinkClass::Consensus);
    alpha.until_up("beta").await;
    assert!(alpha.links.send(node(2), chunk(1)));
    let (class, mut stream) = accept_as_beta(&cluster, &listener).await;
    assert_eq!(class, LinkClass::Bulk);
    let (mut buffer, mut decoder) = (BytesMut::new(), LinkDecoder::default());
    let received = loop {
        match decoder.next(&mut buffer).unwrap() {
            Some(LinkFrame::Message(message)) => break message,
            Some(_request_for_receipt) => {
                let mut receipt = BytesMut::new();
                encode_receipt_into(u32::MAX, &mut receipt);
                stream.write_all(&receipt).await.unwrap();
                stream.flush().await.unwrap();
            }
            None => assert_ne!(stream.read_buf(&mut buffer).await.unwrap(), 0, "no chunk"),
        }
    };
    assert_eq!(received, chunk(1));
}

#[tokio::test]
async fn snapshots_arrive_and_are_not_reported() {
    let (mut alpha, mut beta) = Cluster::new().pair().await;
    for number in 0..8 {
        assert!(alpha.links.send(node(2), chunk(number)));
        assert!(beta.links.send(node(1), chunk(number)));
    }
    for number in 0..8 {
        assert_eq!(beta.until_message().await, (node(1), chunk(number)));
        assert_eq!(alpha.until_message().await, (node(2), chunk(number)));
    }
    exchange(&mut alpha, &mut beta, 0).await;
    assert!(alpha.events.try_recv().is_err() && beta.events.try_recv().is_err());
}

/// Two nodes that start together dial each other at the same moment. They must agree on one
/// connection without losing it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_dial_each_other_at_once_keep_one_connection() {
    let cluster = Cluster::new();
    for round in 0..20 {
        let (mut alpha, mut beta) = (cluster.start("alpha"), cluster.start("beta"));
        alpha.links.set_targets(vec![beta.target("beta")]);
        beta.links.set_targets(vec![alpha.target("alpha")]);
        assert!(matches!(alpha.next().await, Inbound::Up { .. }));
        assert!(matches!(beta.next().await, Inbound::Up { .. }));
        exchange(&mut alpha, &mut beta, round).await;
        assert!(alpha.events.try_recv().is_err() && beta.events.try_recv().is_err());
        for node in [&alpha, &beta] {
            let status = node.links.status();
            assert_eq!((status.peers[0].failures, status.refusals.len()), (0, 0), "{status:?}");
        }
    }
}

#[tokio::test]
async fn it_is_enough_if_one_node_can_reach_the_other() {
    let cluster = Cluster::new();
    let (mut alpha, mut beta) = (cluster.start("alpha"), cluster.start("beta"));
    let nowhere = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    alpha.links.set_targets(vec![Target { address: nowhere, ..beta.target("beta") }]);
    beta.links.set_targets(vec![alpha.target("alpha")]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    exchange(&mut alpha, &mut beta, 1).await;
}

#[tokio::test]
async fn a_stopped_peer_is_reported_and_can_return() {
    let cluster = Cluster::new();
    let (mut alpha, beta) = cluster.pair().await;
    let address = beta.address();
    // An idle link has no timeout while the kernel responds, so only the close can end it.
    drop(beta);
    alpha.until_down("beta").await;
    assert!(!alpha.links.send(node(2), message(1, 1)), "nothing is queued without a link");

    let mut beta = cluster.start_at("beta", TcpListener::bind(address).unwrap(), 1_024);
    beta.links.set_targets(vec![alpha.target("alpha")]);
    alpha.until_up("beta").await;
    beta.until_up("alpha").await;
    exchange(&mut alpha, &mut beta, 2).await;
}

#[tokio::test]
async fn a_link_that_breaks_while_the_peer_lives_is_dialed_again_at_once() {
    let cluster = Cluster::new();
    let (mut alpha, beta) = cluster.pair().await;
    // Beta removes alpha from its targets and closes the link. It accepts alpha when alpha dials.
    beta.links.set_targets(Vec::new());
    assert!(matches!(alpha.next().await, Inbound::Up { .. }), "beta never seems to be down");
}

#[tokio::test]
async fn a_new_address_is_dialed_after_the_link_has_ended() {
    let cluster = Cluster::new();
    let (mut alpha, beta) = cluster.pair().await;
    let mut moved = cluster.start("beta");
    alpha.links.set_targets(vec![moved.target("beta")]);
    drop(beta);
    alpha.until_up("beta").await;
    assert!(alpha.links.send(node(2), message(1, 1)));
    assert_eq!(moved.until_message().await, (node(1), message(1, 1)));
}

#[tokio::test]
async fn shutdown_writes_what_is_queued_and_closes() {
    let (alpha, mut beta) = Cluster::new().pair().await;
    for number in 0..100 {
        assert!(alpha.links.send(node(2), message(1, number)));
    }
    timeout(DEADLINE, alpha.links.shutdown()).await.unwrap();
    assert!(!alpha.links.send(node(2), message(1, 100)));
    for number in 0..100 {
        assert_eq!(beta.until_message().await, (node(1), message(1, number)));
    }
    beta.until_down("alpha").await;
}

#[tokio::test]
async fn a_removed_target_is_disconnected_and_can_be_added_again() {
    let cluster = Cluster::new();
    let (mut alpha, mut beta) = (cluster.start("alpha"), cluster.start("beta"));
    for number in 0..3 {
        alpha.links.set_targets(vec![beta.target("beta")]);
        alpha.until_up("beta").await;
        beta.until_up("alpha").await;
        exchange(&mut alpha, &mut beta, number).await;
        alpha.links.set_targets(Vec::new());
        assert!(!alpha.links.send(node(2), message(1, 1)));
        // Alpha was never a target of beta, so beta forgets it.
        let deadline = Instant::now() + DEADLINE;
        while !beta.links.status().peers.is_empty() {
            assert!(Instant::now() < deadline, "the link was not closed");
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn a_slow_receiver_slows_its_senders_and_loses_no_message() {
    let cluster = Cluster::new();
    let mut alpha = cluster.start("alpha");
    let mut beta = cluster.start_at("beta", TcpListener::bind("127.0.0.1:0").unwrap(), 1);
    alpha.links.set_targets(vec![beta.target("beta")]);
    alpha.until_up("beta").await;
    // Beta's node reads nothing, so alpha's queue must become full and refuse a message. The kernel
    // ends a connection that carries nothing for five seconds, so large messages fill the buffers.
    let message = |number| append(number, 8 * 1024);
    let deadline = Instant::now() + DEADLINE;
    let mut sent = 0;
    while alpha.links.send(node(2), message(sent)) {
        sent += 1;
        assert!(
            Instant::now() < deadline,
            "{sent} messages were queued for a node that reads nothing"
        );
        if sent % 64 == 0 {
            tokio::task::yield_now().await;
        }
    }
    assert!(alpha.links.status().peers[0].queued <= PEER_QUEUE_FRAMES_MAX);
    for number in 0..sent {
        assert_eq!(beta.until_message().await, (node(1), message(number)));
    }
    let peer = &alpha.links.status().peers[0];
    assert_eq!((peer.queued, peer.dropped, peer.failures), (0, 1, 0));
}

#[tokio::test]
async fn a_connection_without_data_is_not_recorded_as_refused() {
    let (mut alpha, mut beta) = Cluster::new().pair().await;
    for _ in 0..3 {
        let mut socket = TcpStream::connect(alpha.address()).await.unwrap();
        socket.shutdown().await.unwrap();
        let mut rest = Vec::new();
        timeout(DEADLINE, socket.read_to_end(&mut rest)).await.unwrap().ok();
    }
    assert_eq!(alpha.links.status().refusals, []);
    exchange(&mut alpha, &mut beta, 1).await;
}

#[tokio::test]
async fn an_introduction_is_answered_without_creating_a_link() {
    let cluster = Cluster::new();
    let alpha = cluster.start("alpha");
    let mut hello = hello("beta", 2);
    hello.class = LinkClass::Bootstrap;
    let response =
        introduce(&cluster.tls("beta"), &alpha.target("alpha").address, &hello).await.unwrap();
    assert!(matches!(response, HelloAnswer::Accepted { .. }), "{response:?}");

    hello.profile.node = node(77);
    let response =
        introduce(&cluster.tls("beta"), &alpha.target("alpha").address, &hello).await.unwrap();
    assert_eq!(response, HelloAnswer::Refused(HelloRefusal::Incarnation));

    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let error = introduce(&cluster.tls("beta"), &free.to_string(), &hello).await.unwrap_err();
    assert!(matches!(error, PeerError::Unreachable(_)), "{error}");
}

#[tokio::test]
async fn messages_are_not_sent_to_another_incarnation_of_a_target() {
    // A member is being replaced. Its former incarnation is still a member, but its address already
    // leads to the new one.
    let cluster = Cluster::new();
    let (alpha, beta) = cluster.pair().await;
    let former = Target { node: node(99), ..beta.target("beta") };
    alpha.links.set_targets(vec![beta.target("beta"), former]);
    let refused = PeerError::Refused(HelloRefusal::WrongNode);
    alpha.until_refused(refused, 1).await;
    assert!(!alpha.links.send(node(99), message(1, 1)), "node 99 has no link");
    assert!(alpha.links.send(node(2), message(1, 2)));
    let mut beta = beta;
    assert_eq!(beta.until_message().await, (node(1), message(1, 2)), "node 2 gets only its own");
}

#[tokio::test]
async fn a_newer_connection_of_a_peer_replaces_the_older() {
    let cluster = Cluster::new();
    let mut alpha = cluster.start("alpha");
    let mut older = cluster.start("beta");
    older.links.set_targets(vec![alpha.target("alpha")]);
    older.until_up("alpha").await;
    assert!(older.links.send(node(1), message(2, 1)));
    assert_eq!(alpha.until_message().await, (node(2), message(2, 1)));
    let mut newer = cluster.start("beta");
    newer.links.set_targets(vec![alpha.target("alpha")]);
    newer.until_up("alpha").await;
    // The older one dials again and replaces the newer one: two processes with the same identity
    // disturb each other, but no other node. This test only checks that the first link of the older
    // one ended.
    older.until_up("alpha").await;
}

#[tokio::test]
async fn a_former_daemon_at_the_recorded_address_does_not_hide_the_member() {
    let cluster = Cluster::new();
    let listen = || TcpListener::bind("127.0.0.1:0").unwrap();
    let certify =
        |name| credentials(&cluster.authority, name, &[&cluster.authority], SystemTime::now());

    // This daemon has beta's name and another incarnation.
    let tls = LiveTls::new(&certify("beta")).unwrap();
    let peer_auth = Arc::new(TestPeerAuth::of("gamma"));
    let (inbound, _events) = tokio::sync::mpsc::channel(8);
    let options = Options::new("blue", "beta", 7);
    let former = Links::start(listen(), options, tls, peer_auth, inbound, join_queue().0).unwrap();

    let beta = cluster.start("beta");
    let options = Options::new("blue", "alpha", 7);
    options.hints.set_relayed(node(2), &beta.address().to_string());
    let mut alpha = cluster.start_with(&certify("alpha"), options, listen(), 8);
    let address = former.local_addr().to_string();
    alpha.links.set_targets(vec![Target { address, ..beta.target("beta") }]);
    alpha.until_up("beta").await;
}
