//! What has piled up on one HTTP/2 connection during a stall of the daemon must not end it.

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::yield_now;

use super::Server;
use crate::support::harness::{has, test_directory};
use crate::support::started::{DEADLINE, Dev, signal_process};

/// A message whose first field is the number 7: the keepalive of that lease.
const KEEPALIVE: Bytes = Bytes::from_static(b"\0\0\0\0\x02\x08\x07");
const READ: Bytes = Bytes::from_static(b"\0\0\0\0\x03\x0a\x01k");

/// A client with an open stream of keepalives.
struct Client {
    sender: SendRequest<Bytes>,
    keepalives: SendStream<Bytes>,
    renewals: RecvStream,
    renewal_bytes: usize,
    daemon: u32,
}

async fn call(sender: &SendRequest<Bytes>, method: &str) -> (ResponseFuture, SendStream<Bytes>) {
    let head = http::Request::post(format!("http://localhost/etcdserverpb.{method}"));
    let head = head.header("content-type", "application/grpc").body(()).unwrap();
    sender.clone().ready().await.unwrap().send_request(head, false).unwrap()
}

impl Client {
    async fn connect(dev: &Dev) -> Self {
        let url = dev.etcd(0);
        let socket = tokio::net::TcpStream::connect(url.trim_start_matches("http://")).await;
        let socket = socket.unwrap();
        socket.set_nodelay(true).unwrap();
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30).max_local_error_reset_streams(None);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);

        let (response, mut keepalives) = call(&sender, "Lease/LeaseKeepAlive").await;
        keepalives.send_data(KEEPALIVE, false).unwrap();
        let mut renewals = response.await.unwrap().into_body();
        let renewal_bytes = renewals.data().await.unwrap().unwrap().len();
        Self { sender, keepalives, renewals, renewal_bytes, daemon: dev.pid(0) }
    }

    /// Sends keepalives, lets the daemon continue, and waits for all responses.
    async fn renew(&mut self, count: usize) {
        for _ in 0..count {
            self.keepalives.send_data(KEEPALIVE, false).unwrap();
        }
        yield_now().await;
        signal_process(self.daemon, Signal::CONT);

        let mut missing = count * self.renewal_bytes;
        while missing > 0 {
            let bytes = self.renewals.data().await.unwrap().expect("the connection lasts").len();
            self.renewals.flow_control().release_capacity(bytes).unwrap();
            missing -= bytes;
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn with_client(test: impl AsyncFnOnce(&mut Client)) {
    if !has(&["curl"]) {
        return;
    }
    let directory = test_directory();
    let dev = Dev::start(&directory.path().join("c"), &["--voters", "1"]);
    Server::new(dev.etcd(0)).ok("lease/grant", json!({"ID": 7, "TTL": 3_600}));
    let mut client = Client::connect(&dev).await;
    let tested = tokio::time::timeout(DEADLINE, test(&mut client)).await;
    signal_process(client.daemon, Signal::CONT);
    tested.expect("the daemon responds");
}

#[test]
fn more_keepalives_than_fit_the_window_are_all_renewed() {
    with_client(async |client| {
        signal_process(client.daemon, Signal::STOP);
        client.renew(20_000).await;
    });
}

/// A client replaces each read that has timed out, so they exceed the number of open streams.
#[test]
fn cancelled_reads_end_no_other_stream() {
    with_client(async |client| {
        signal_process(client.daemon, Signal::STOP);
        for _ in 0..6 {
            let mut reads = Vec::new();
            for _ in 0..500 {
                let (response, mut request) = call(&client.sender, "KV/Range").await;
                request.send_data(READ, true).unwrap();
                reads.push((response, request));
            }
            yield_now().await;
            reads.iter_mut().for_each(|(_, request)| request.send_reset(Reason::CANCEL));
            yield_now().await;
        }
        client.renew(1).await;
    });
}

/// When a stream ends with an error, the client has further messages on their way.
#[test]
fn late_messages_of_ended_streams_end_no_other_stream() {
    with_client(async |client| {
        for _ in 0..4 {
            let (response, mut requests) = call(&client.sender, "Lease/LeaseKeepAlive").await;
            requests.send_data(Bytes::from_static(b"\0\0\0\0\x01\xff"), false).unwrap();
            let trailers = response.await.unwrap().into_body().trailers().await.unwrap();
            assert_ne!(trailers.unwrap()["grpc-status"], "0");

            for _ in 0..5_000 {
                requests.send_data(KEEPALIVE, false).expect("the daemon has not reset the stream");
            }
            requests.send_data(Bytes::new(), true).unwrap();
            client.renew(1).await;
        }
    });
}
