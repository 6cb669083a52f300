//! Sends large requests to every port of a daemon under a memory cap, and leaves responses unread.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use bytes::Bytes;
use serde_json::json;

use super::etcd::grpc::Stream;
use crate::support::harness::{
    Cluster, Node, Options, Port, Process, WAIT_TIMEOUT, program, quorumctl, wait_until,
};
use crate::support::http::{Answer, ask, post, read_answer, request, send};

const MIB: usize = 1 << 20;
/// The kernel refuses memory beyond this, and the daemon then aborts.
const CAP_BYTES: usize = 512 * MIB;
/// The cap also counts memory that is only reserved, so the resident memory has a tighter limit.
const GROWTH_BYTES_MAX: usize = 96 * MIB;
/// With a MiB each, these clients would exceed that limit.
const CLIENTS: usize = 150;

struct Capped {
    cluster: Cluster,
    http: Port,
    etcd: Port,
    metrics: Port,
    idle_bytes: usize,
}

impl Capped {
    /// Starts a node whose key `k` has a value of 1 MiB.
    fn start() -> Self {
        let [http, etcd, metrics] = [(); 3].map(|()| Port::reserve());
        let more = format!(
            "http: {{listen: \"{}\", auth: user}}\netcd: {{listen: \"{}\"}}\n\
             metrics: {{listen: \"{}\"}}\n",
            http.address, etcd.address, metrics.address
        );
        let mut cluster = Cluster::prepare(&Options { size: Some(1), more, ..Options::default() });
        let mut command = Command::new("prlimit");
        command.arg(format!("--data={CAP_BYTES}")).arg(program("quorumd"));
        command.env_remove("NOTIFY_SOCKET");

        let node = &mut cluster.nodes[0];
        node.run_as(command);
        node.until_ready();
        node.put("k", &"v".repeat(MIB)).expect(201);
        let idle_bytes = peak_bytes(node.pid());
        Self { cluster, http, etcd, metrics, idle_bytes }
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn unread(&self, clients: usize, line: &str, body: &str) -> Vec<UnixStream> {
        let request = request(line, &[], body.as_bytes());
        (0..clients).map(|_| send(&self.node().socket, &request).unwrap()).collect()
    }

    /// Checks the memory after a small write, which queues behind the earlier requests.
    #[track_caller]
    fn check(&self) {
        ask(&self.node().socket, "DELETE /v1/kv?prefix=none&timeout=25s", &[], b"").expect(200);
        let growth = peak_bytes(self.node().pid()).saturating_sub(self.idle_bytes);
        assert!(growth < GROWTH_BYTES_MAX, "the daemon has grown by {} MiB", growth / MIB);
    }
}

fn peak_bytes(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it is running");
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() * 1024
}

fn tcp_request(address: SocketAddr, line: &str, body: &str) -> Vec<u8> {
    let head = format!("Host: {address}\r\nfleet-lock-protocol: true\r\nContent-Length");
    format!("{line} HTTP/1.1\r\n{head}: {}\r\n\r\n{body}", body.len()).into_bytes()
}

fn ask_tcp(address: SocketAddr, line: &str, body: &str) -> Answer {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.write_all(&tcp_request(address, line, body)).unwrap();
    read_answer(&mut BufReader::new(socket), false).unwrap()
}

/// Opens many connections, and sends on each as many of the bytes as it takes without blocking.
fn flood(address: SocketAddr, bytes: &[u8]) -> Vec<TcpStream> {
    let connect = |_| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_nonblocking(true).unwrap();
        let _ = socket.write_all(bytes);
        socket
    };
    (0..CLIENTS).map(connect).collect()
}

/// Sends a transaction over gRPC, and returns the error.
#[tokio::main(flavor = "current_thread")]
async fn refusal_of_txn(address: SocketAddr, message: &[u8]) -> String {
    let socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);

    let head = http::Request::post(format!("http://{address}/etcdserverpb.KV/Txn"));
    let head = head.header("content-type", "application/grpc").body(()).unwrap();
    let (response, mut body) = client.send_request(head, false).unwrap();
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    body.send_data(Bytes::from(frame), true).unwrap();
    response.await.unwrap().headers()["grpc-message"].to_str().unwrap().replace("%20", " ")
}

#[test]
fn a_request_of_many_tiny_items_is_refused_before_it_is_decoded() {
    let daemon = Capped::start();
    let field = |key: u8, content: &[u8]| {
        let mut field = vec![key];
        prost::encode_length_delimiter(content.len(), &mut field).unwrap();
        [&field[..], content].concat()
    };
    let operations = b"\x12\x00".repeat(1_500_000);
    for txn in [field(0x12, &field(0x22, &operations)), operations] {
        assert!(refusal_of_txn(daemon.etcd.address, &txn).contains("too many operations"));
    }

    let items = r#"{"":0},"#.repeat(200_000);
    let txn = format!(r#"{{"success":[{items}{items}{{}}]}}"#);
    let response = ask_tcp(daemon.etcd.address, "POST /v3/kv/txn", &txn).expect(400);
    assert!(response.text().contains("too many operations"));

    let txn = format!(r#"{{"if":[{{"value":[{items}0]}}]}}"#);
    post(&daemon.node().socket, "/v1/txn", &txn).expect(413);
    ask_tcp(daemon.http.address, "POST /v1/txn", &txn).expect(413);
    daemon.check();
}

#[test]
fn the_transaction_with_most_items_still_fits() {
    let daemon = Capped::start();
    let range = b"\x05\x0a\x03\x0a\x01a";
    let items = [&b"\x0a\x03\x1a\x01a\x12"[..], range, b"\x1a", range].concat();
    Stream::open(&daemon.etcd.address.to_string(), "/etcdserverpb.KV/Txn", "identity")
        .ask(&items.repeat(128));

    let ranges = vec![json!({"request_range": {"key": "YQ=="}}); 128];
    let compares = vec![json!({"key": "YQ=="}); 128];
    let txn = json!({"compare": compares, "success": ranges, "failure": ranges});
    ask_tcp(daemon.etcd.address, "POST /v3/kv/txn", &txn.to_string()).expect(200);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_unread_responses_are_bounded() {
    for (line, body) in [
        ("GET /v1/kv?prefix=k&timeout=1s", ""),
        ("GET /v1/log/k?timeout=1s", ""),
        ("GET /v1/watch?prefix=k&initial=true", ""),
        ("GET /v1/backup?timeout=1s", ""),
        ("POST /v1/txn?timeout=1s", r#"{"then":[{"get":{"key":"k"}}]}"#),
    ] {
        let daemon = Capped::start();
        let mut unread = daemon.unread(CLIENTS, line, body);

        // The first byte shows that the daemon has handled or refused the request.
        for connection in &mut unread {
            connection.read_exact(&mut [0]).unwrap();
        }
        println!("{line}");
        daemon.check();
    }
}

#[test]
fn unread_responses_delay_only_their_own_program_until_it_reads_them() {
    let daemon = Capped::start();
    let socket = &daemon.node().socket;
    let mut unread = daemon.unread(12, "GET /v1/kv/k", "");
    unread.extend(daemon.unread(12, "GET /v1/kv?prefix=k", ""));
    wait_until("this process has used up its share", || {
        (ask(socket, "GET /v1/kv/k?timeout=100ms", &[], b"").status == 429).then_some(())
    });

    ask(socket, "GET /v1/kv/k", &[("Quorumd-Reserve", "true")], b"").expect(200);
    assert!(quorumctl(socket).args(["get", "k"]).output().unwrap().stdout.len() >= MIB);

    std::thread::scope(|scope| {
        for connection in unread {
            scope.spawn(|| {
                let response = read_answer(&mut BufReader::new(connection), false).unwrap();
                assert!(response.expect(200).body.len() >= MIB);
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn an_etcd_watch_does_not_keep_the_memory_of_its_largest_message() {
    let daemon = Capped::start();
    let address = daemon.etcd.address.to_string();
    let watch = |_| {
        // The key `k` from revision 1 on.
        let mut stream = Stream::open(&address, "/etcdserverpb.Watch/Watch", "identity");
        stream.send(b"\x0a\x05\x0a\x01k\x18\x01");
        stream.receive();
        assert!(stream.receive().len() > MIB);
        stream
    };
    let _watches: Vec<_> = (0..CLIENTS).map(watch).collect();
    daemon.check();
}

#[test]
fn incomplete_requests_are_bounded_on_every_port() {
    let daemon = Capped::start();
    let mut command = quorumctl(&daemon.node().socket);
    command.args(["reboot", "fleetlock", "--port=0"]).stdout(Stdio::piped());
    let mut fleetlock = Process::spawn(&mut command);
    let url = BufReader::new(fleetlock.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let fleetlock_address = url.trim_start_matches("http://").trim_matches('/').parse().unwrap();

    for (address, line) in [
        (daemon.http.address, "PUT /v1/kv/k"),
        (daemon.metrics.address, "GET /metrics"),
        (fleetlock_address, "POST /v1/pre-reboot"),
    ] {
        let request = tcp_request(address, line, &" ".repeat(MIB));
        let _incomplete = flood(address, &request[..request.len() - 1]);
        daemon.check();
    }
    assert!(peak_bytes(fleetlock.0.id()) < GROWTH_BYTES_MAX);

    // Peers and joining hosts begin with a TLS handshake, whose first message announces 16 MiB.
    let record = [&b"\x16\x03\x01\x40\x00\x01"[..], &[0xff; 0x3fff]].concat();
    let _handshakes = flood(daemon.node().port.address, &record.repeat(64));
    daemon.check();

    // Each of these announces 3 MiB, and sends one.
    let request = tcp_request(daemon.etcd.address, "POST /v3/kv/put", &" ".repeat(3 * MIB));
    let _incomplete = flood(daemon.etcd.address, &request[..MIB]);
    daemon.check();
}

#[test]
fn bytes_after_the_end_of_a_backup_are_not_collected() {
    let daemon = Capped::start();
    let mut backup = daemon.node().get("/v1/backup").expect(200).body;
    backup.extend(vec![0; GROWTH_BYTES_MAX + MIB]);
    ask(&daemon.node().socket, "PUT /v1/backup?timeout=25s", &[], &backup).expect(400);
    daemon.check();
}

/// On the port, all programs of a user have one share of 16 MiB.
#[test]
fn frozen_pollers_leave_room_for_a_healthy_one() {
    let daemon = Capped::start();
    let node = daemon.node();
    // Each of these bytes takes six in JSON, so the response exceeds the buffers of the kernel.
    node.put("large", &"\u{1}".repeat(MIB)).expect(201);
    let address = daemon.http.address;
    let poll = "GET /v1/kv?prefix=large&wait_after=0&timeout=10s";
    let _frozen = [(); 12].map(|()| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(&tcp_request(address, poll, "")).unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).unwrap();
        assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.1 200");
        socket
    });

    node.put("large2", "news").expect(201);
    assert!(ask_tcp(address, poll, "").expect(200).text().contains("news"));
    daemon.check();
}
