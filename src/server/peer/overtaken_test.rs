//! Tests that a profile which later messages have overtaken is not taken for a rollback, and that a
//! real rollback still is.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::BytesMut;
use quorumd_base::{Boot, Index};
use quorumd_engine::wire::{
    Affiliation, Hello, HelloAnswer, HelloRefusal, LinkClass, encode_hello, encode_hello_answer,
    read_hello, read_hello_answer,
};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::harness::{Cluster, DEADLINE, Node, hello, node};
use super::hello::first_frame;
use super::{PeerFault, Target};

/// The address of the links, and a second one of the same host.
const LINK_IP: Ipv4Addr = Ipv4Addr::LOCALHOST;
const OTHER_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Returns a hello from before the peer had its current log.
fn early_hello(name: &str, number: u64) -> Hello {
    let mut hello = hello(name, number);
    if let Affiliation::Member { last_index, .. } = &mut hello.profile.state {
        *last_index = Index(0);
    }
    hello
}

/// Completes the TLS handshake, after which a dialer makes its profile.
async fn dial(cluster: &Cluster, name: &str, from: Ipv4Addr, to: &Node) -> TlsStream<TcpStream> {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(IpAddr::V4(from), 0)).unwrap();
    let socket = socket.connect(to.address()).await.unwrap();
    let connector = TlsConnector::from(Arc::clone(&cluster.tls(name).client));
    connector.connect(ServerName::try_from("quorumd.invalid").unwrap(), socket).await.unwrap()
}

async fn send(mut stream: TlsStream<TcpStream>, hello: &Hello) -> HelloAnswer {
    stream.write_all(&encode_hello(hello)).await.unwrap();
    stream.flush().await.unwrap();
    let response = first_frame(&mut stream, &mut BytesMut::new(), read_hello_answer).await.unwrap();
    until_closed(&mut stream).await;
    response
}

async fn until_closed(stream: &mut (impl AsyncRead + Unpin)) {
    let _ = timeout(DEADLINE, stream.read_to_end(&mut Vec::new())).await.unwrap();
}

#[tokio::test]
async fn a_delayed_hello_is_no_rollback() {
    for (sequence, name, number, boot, from) in [
        ("the link has overtaken it", "beta", 2, 1, LINK_IP),
        ("the peer dials from another address than it listens on", "beta", 2, 1, OTHER_IP),
        ("the peer has restarted since", "beta", 2, 0, LINK_IP),
        ("the link has ended since, or the response to a crossing dial", "gamma", 3, 1, LINK_IP),
    ] {
        let cluster = Cluster::new();
        let (alpha, _beta) = cluster.pair().await;
        let mut hello = early_hello(name, number);
        hello.profile.boot = Boot(boot);

        let stream = dial(&cluster, name, from, &alpha).await;
        alpha.raise_mark(node(number));
        let response = send(stream, &hello).await;
        assert_eq!(response, HelloAnswer::Refused(HelloRefusal::NotReady), "{sequence}");
        assert_eq!(alpha.links.status().refusals, [], "{sequence}");
        assert!(alpha.rolled_back.lock().unwrap().is_empty(), "{sequence}");
    }
}

/// Its profile is made before the TLS handshake, which a paused node delays for any time.
#[tokio::test]
async fn an_introduction_is_never_a_rollback() {
    let cluster = Cluster::new();
    let (alpha, _beta) = cluster.pair().await;
    for (name, number) in [("beta", 2), ("gamma", 3)] {
        alpha.raise_mark(node(number));
        let hello = Hello { class: LinkClass::Bootstrap, ..early_hello(name, number) };
        let response = send(dial(&cluster, name, OTHER_IP, &alpha).await, &hello).await;
        assert!(matches!(response, HelloAnswer::Accepted { .. }), "{name}: {response:?}");
    }
    assert_eq!(alpha.links.status().refusals, []);
    assert!(alpha.rolled_back.lock().unwrap().is_empty());
}

#[tokio::test]
async fn a_profile_that_is_older_than_its_connection_is_a_rollback_at_any_address() {
    // The copy beside a linked original says nothing about the member, and is not recorded.
    for (name, number, from, recorded) in
        [("beta", 2, OTHER_IP, 0), ("beta", 2, LINK_IP, 1), ("gamma", 3, LINK_IP, 1)]
    {
        let cluster = Cluster::new();
        let (alpha, _beta) = cluster.pair().await;
        alpha.raise_mark(node(number));

        let response =
            send(dial(&cluster, name, from, &alpha).await, &early_hello(name, number)).await;
        let HelloAnswer::Refused(refusal) = response else { panic!("{name}: {response:?}") };
        assert_eq!(refusal.general(), HelloRefusal::RolledBack);
        alpha.until_refused(PeerFault::HelloRefused(HelloRefusal::RolledBack).into(), 1).await;
        assert_eq!(*alpha.rolled_back.lock().unwrap(), vec![name; recorded]);
    }
}

#[tokio::test]
async fn a_response_is_a_rollback_only_if_it_is_older_than_the_hello() {
    let cluster = Cluster::new();
    let alpha = cluster.start("alpha");
    let listener = TcpListener::bind((LINK_IP, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    alpha.links.set_targets(vec![Target { node: node(2), name: "beta".to_owned(), address }]);

    // Each dial shows that alpha has dealt with the response before.
    let acceptor = TlsAcceptor::from(Arc::clone(&cluster.tls("beta").server));
    for recorded in [0, 0, 1] {
        let (socket, _) = timeout(DEADLINE, listener.accept()).await.unwrap().unwrap();
        let mut stream = acceptor.accept(socket).await.unwrap();
        first_frame(&mut stream, &mut BytesMut::new(), read_hello).await.unwrap();
        assert_eq!(alpha.rolled_back.lock().unwrap().len(), recorded);

        // The peer's own dial has brought a newer profile meanwhile.
        alpha.raise_mark(node(2));
        let response = HelloAnswer::Accepted { profile: early_hello("beta", 2).profile };
        stream.write_all(&encode_hello_answer(&response)).await.unwrap();
        stream.flush().await.unwrap();
        until_closed(&mut stream).await;
    }
}
