//! Tests the API over a real socket, with a cluster of one node behind it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use quorumd_engine::bootstrap::Seed;
use quorumd_engine::state::{QueueKind, QueueName};
use quorumd_engine::wire::FORMAT;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::api::{Listeners, Options, Services, serve};
use crate::enroll::{EnrollOptions, Enrolment, MemberFile};
use crate::host::{AccessOptions, AccessRules, Host};
use crate::node::{Node, Topic};
use crate::peer::join_queue;
use crate::pki::{Authority, Credentials, GuardedFiles, LiveTls, Validity};

/// Starts a node that is the only member of its cluster.
async fn cluster_of_one(directory: &Path, format: u32) -> Node {
    let authority = Authority::create("test").unwrap();
    let issued = authority.issue("n1", Validity::from_now(Duration::from_secs(3_600))).unwrap();
    let now = std::time::SystemTime::now();
    let (certificate, key) = (&issued.certificate_pem, &issued.key_pem);
    let credentials = Credentials::from_pem(certificate, key, authority.certificate_pem(), now);
    let tls = LiveTls::new(&credentials.unwrap()).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let options = crate::node::Options {
        cluster_name: "test".to_owned(),
        name: "n1".to_owned(),
        seeds: BTreeMap::from([("n1".to_owned(), Seed { address, voter: true })]),
        data_dir: directory.join("data"),
        reserve_bytes: 0,
        replica: quorumd_engine::replica::Options { format, ..Default::default() },
    };
    let starting = crate::node::Starting::new(&options.name, &options.cluster_name);
    let node = Node::start(options, listener, tls, join_queue().0, &starting).await.unwrap();
    let mut status = node.follow(Topic::Status);
    while !node.status().replica.ready {
        status.changed().await;
    }
    node
}

/// Returns the services of a daemon that has no CA, and no files to reload.
fn services(node: &Node, directory: &Path) -> Services {
    let (certificate, config) = (directory.join("n1.pem"), directory.join("quorumd.yaml"));
    let options = EnrollOptions {
        authority: None,
        roots: directory.join("ca.pem"),
        guarded: GuardedFiles::default(),
        renewed: None,
        listed: BTreeMap::new(),
        secret_file: None,
        declared_start_mode: crate::node::StartMode::Auto,
        member_file: MemberFile::new("test", "n1", &certificate, &config),
    };
    Services {
        serves_agents: false,
        agents: Default::default(),
        host: Host::new(node.clone(), AccessRules::new(&AccessOptions::default())),
        enrolment: Enrolment::start(node, watch::channel(options.into()).1),
        reloads: mpsc::channel(1).0,
        reload_refused: watch::channel(None).1,
    }
}

/// The API of a daemon, on its own socket.
pub(super) struct Server {
    pub(super) host: Host,
    node: Node,
    pub(super) socket: PathBuf,
    port: u16,
    stop: Option<oneshot::Sender<()>>,
    task: Option<JoinHandle<()>>,
    _directory: tempfile::TempDir,
}

pub(super) struct Reply {
    pub(super) status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Reply {
    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error}: {:?}", self.body))
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }
}

/// A stream of messages, one per line. Dropping it closes the connection.
pub(super) struct Messages {
    pub(super) status: u16,
    body: Incoming,
    buffer: Vec<u8>,
    last: String,
    connection: JoinHandle<()>,
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Messages {
    /// Returns the next line, or `None` at the end of the stream.
    pub(super) async fn line(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(String::from_utf8(line).unwrap().trim_end().to_owned());
            }
            let frame = tokio::time::timeout(Duration::from_secs(20), self.body.frame());
            match frame.await.expect("no message arrived within 20 s") {
                Some(frame) => self.buffer.extend_from_slice(&frame.unwrap().into_data().unwrap()),
                None => return None,
            }
        }
    }

    /// Returns the next message, but no repetition of `waiting`, which only a slow test gets.
    pub(super) async fn message(&mut self) -> Value {
        let mut line = self.line().await.expect("the stream has ended");
        while line == self.last && line.contains(r#""state":"waiting""#) {
            line = self.line().await.expect("the stream has ended");
        }
        self.last.clone_from(&line);
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
    }
}

impl Server {
    pub(super) async fn start(options: Options) -> Self {
        Self::start_in_format(options, FORMAT).await
    }

    pub(super) async fn start_in_format(options: Options, format: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("s");
        let unix = UnixListener::bind(&socket).unwrap();
        let node = cluster_of_one(directory.path(), format).await;
        let (stop, stopped) = oneshot::channel();
        let services = services(&node, directory.path());
        let host = services.host.clone();
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = tcp.local_addr().unwrap().port();
        let tcp = Some((tcp, Some(watch::channel("secret".to_owned()).1)));
        let listeners = Listeners { unix, tcp, metrics: None, etcd: None, agents: None };
        let task = tokio::spawn(async move {
            let stopped = async move { drop(stopped.await) };
            serve(services, listeners, watch::channel(options).1, stopped).await.unwrap();
        });
        Self { host, node, socket, port, stop: Some(stop), task: Some(task), _directory: directory }
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> (http::Response<Incoming>, JoinHandle<()>) {
        let socket = UnixStream::connect(&self.socket).await.unwrap();
        let (mut sender, connection) = handshake(TokioIo::new(socket)).await.unwrap();
        let connection = tokio::spawn(async move { drop(connection.await) });
        let mut request = Request::builder().method(method).uri(path).header("host", "quorumd");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(body.into())).unwrap();
        let response = tokio::time::timeout(Duration::from_secs(20), sender.send_request(request));
        (response.await.expect("no answer arrived within 20 s").unwrap(), connection)
    }

    pub(super) async fn ask(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Reply {
        let (response, _connection) = self.send(method, path, headers, body).await;
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Reply { status: parts.status.as_u16(), headers: parts.headers, body }
    }

    pub(super) async fn get(&self, path: &str) -> Reply {
        self.ask("GET", path, &[], "").await
    }

    pub(super) async fn put(&self, key: &str, value: &str) -> Reply {
        self.ask("PUT", &format!("/v1/kv/{key}"), &[], value.to_owned()).await
    }

    pub(super) async fn stream(&self, method: &str, path: &str, body: Value) -> Messages {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let accept = [("accept", "application/x-ndjson")];
        let (response, connection) = self.send(method, path, &accept, body).await;
        let status = response.status().as_u16();
        Messages {
            status,
            body: response.into_body(),
            buffer: Vec::new(),
            last: String::new(),
            connection,
        }
    }

    /// Repeats a `GET` until the response is as expected.
    async fn until(&self, path: &str, expected: impl Fn(&Value) -> bool) -> Value {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        loop {
            let seen = self.get(path).await.json();
            if expected(&seen) {
                return seen;
            }
            assert!(tokio::time::Instant::now() < deadline, "{path} stays at {seen}");
            tokio::task::yield_now().await;
        }
    }
}

pub(super) fn refused(reply: &Reply, status: u16, code: &str) -> Value {
    let problem = reply.json();
    assert_eq!((reply.status, problem["code"].as_str()), (status, Some(code)), "{problem}");
    assert_eq!(reply.header("content-type"), "application/problem+json");
    assert_eq!(problem["type"], format!("/problems/{code}"));
    assert_eq!(problem["status"], status);
    problem
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_bytes_with_revisions() {
    let server = Server::start(Options::default()).await;
    let created = server.put("a/b%20%2F", "v1").await;
    assert_eq!(created.status, 201);
    let revision = created.json()["revision"].as_u64().unwrap();
    assert_eq!(revision, 2, "the first write makes revision 2");
    let expected = json!({"key": "a/b /", "revision": 2, "create_revision": 2, "mod_revision": 2,
        "version": 1});
    assert_eq!(created.json(), expected);
    assert_eq!((created.header("etag"), created.header("quorumd-revision")), ("\"2\"", "2"));
    let again = server.put("a/b%20%2F", "v2").await;
    assert_eq!((again.status, &again.json()["version"]), (200, &json!(2)));
    let read = server.get("/v1/kv/a/b%20%2F").await;
    assert_eq!((read.status, read.body.as_ref()), (200, b"v2".as_slice()));
    assert_eq!(read.header("content-type"), "application/octet-stream");
    for (name, value) in [
        ("etag", "\"3\""),
        ("quorumd-revision", "3"),
        ("quorumd-epoch", again.header("quorumd-epoch")),
        ("quorumd-create-revision", "2"),
        ("quorumd-mod-revision", "3"),
        ("quorumd-version", "2"),
        ("quorumd-lease", ""),
    ] {
        assert_eq!(read.header(name), value, "{name}");
    }
    let past = server.get("/v1/kv/a/b%20%2F?revision=2").await;
    assert_eq!(past.body.as_ref(), b"v1");
    let accept = [("accept", "application/json")];
    let record = server.ask("GET", "/v1/kv/a/b%20%2F", &accept, "").await.json();
    let expected = json!({"key": "a/b /", "value": "v2", "create_revision": 2, "mod_revision": 3,
        "version": 2, "lease": null});
    assert_eq!(record, expected);
    let head = server.ask("HEAD", "/v1/kv/a/b%20%2F", &[], "").await;
    assert_eq!((head.status, head.header("content-length"), head.body.len()), (200, "2", 0));
    let tag = [("if-none-match", "\"3\"")];
    let known = server.ask("GET", "/v1/kv/a/b%20%2F", &tag, "").await;
    assert_eq!((known.status, known.header("etag"), known.body.len()), (304, "\"3\"", 0));
    let binary = server.ask("PUT", "/v1/kv/%ff", &[], vec![0_u8, 0xfe]).await;
    assert_eq!(binary.json()["key_base64"], "/w==");
    let record = server.ask("GET", "/v1/kv/%ff", &accept, "").await.json();
    assert_eq!((&record["key_base64"], &record["value_base64"]), (&json!("/w=="), &json!("AP4=")));
    let missing = server.get("/v1/kv/none").await;
    refused(&missing, 404, "key_not_found");
    assert_eq!(missing.header("quorumd-revision"), "4");
    assert!(missing.json().get("applied").is_none(), "only writes have \"applied\"");
    let gone = server.ask("DELETE", "/v1/kv/a/b%20%2F", &[], "").await;
    assert_eq!((gone.status, gone.json()), (200, json!({"deleted": 1, "revision": 5})));
    let gone = server.ask("DELETE", "/v1/kv/a/b%20%2F", &[], "").await;
    assert_eq!(gone.json(), json!({"deleted": 0, "revision": 5}));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_and_idempotency_hold() {
    let server = Server::start(Options::default()).await;
    server.put("k", "1").await;
    let stale = server.ask("PUT", "/v1/kv/k", &[("if-match", "\"1\"")], "2").await;
    let problem = refused(&stale, 412, "precondition_failed");
    assert_eq!((&problem["mod_revision"], &problem["applied"]), (&json!(2), &json!("no")));
    assert_eq!(stale.header("quorumd-revision"), "2");
    let exists = server.ask("PUT", "/v1/kv/k", &[("if-none-match", "*")], "2").await;
    refused(&exists, 412, "precondition_failed");
    let absent = server.ask("PUT", "/v1/kv/n", &[("if-match", "\"7\"")], "2").await;
    assert_eq!(refused(&absent, 412, "precondition_failed")["mod_revision"], 0);
    let swapped = server.ask("PUT", "/v1/kv/k", &[("if-match", "\"2\"")], "2").await;
    assert_eq!(swapped.status, 200);
    let key = [("idempotency-key", "once")];
    let first = server.ask("PUT", "/v1/kv/i", &key, "1").await;
    let second = server.ask("PUT", "/v1/kv/i", &key, "1").await;
    assert_eq!((first.status, first.json()), (second.status, second.json()));
    let other = server.ask("DELETE", "/v1/kv/i", &key, "").await;
    refused(&other, 409, "conflict");
    let unquoted = server.ask("PUT", "/v1/kv/k", &[("if-match", "2")], "2").await;
    refused(&unquoted, 400, "invalid_request");
    let misplaced = server.ask("POST", "/v1/txn", &[("if-match", "\"2\"")], "{}").await;
    refused(&misplaced, 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_pages_of_one_revision() {
    let server = Server::start(Options::default()).await;
    for key in ["b", "a", "~z", "c"] {
        server.put(key, "v").await;
    }
    let mut lock = server.stream("POST", "/v1/locks/l", json!({})).await;
    assert_eq!(lock.message().await["state"], "held");
    let keys = |list: &Value| {
        let keys = list["keys"].as_array().unwrap().iter();
        keys.map(|record| record["key"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let all = server.get("/v1/kv?prefix=").await.json();
    assert_eq!(keys(&all), ["a", "b", "c", "~z"], "an empty prefix must not list reserved keys");
    assert_eq!((&all["count"], &all["more"]), (&json!(4), &json!(false)));
    let first = server.get("/v1/kv?prefix=&limit=3&keys_only=true").await.json();
    assert_eq!((keys(&first).len(), &first["more"]), (3, &json!(true)));
    assert!(first["keys"][0].get("value").is_none());
    let revision = &first["revision"];
    server.put("d", "new").await;
    let path = format!("/v1/kv?prefix=&limit=3&start_after=c&revision={revision}");
    let second = server.get(&path).await.json();
    assert_eq!((keys(&second), &second["count"]), (vec!["~z".to_owned()], &json!(1)));
    let count = server.get("/v1/kv?prefix=&count_only=true").await.json();
    assert_eq!((&count["count"], &count["keys"]), (&json!(5), &json!([])));
    let reserved = server.get("/v1/kv?prefix=_locks/").await.json();
    assert_eq!(reserved["count"], 1);
    refused(&server.get("/v1/kv").await, 400, "invalid_request");
    refused(&server.get("/v1/kv?prefix=a&revision=999").await, 400, "invalid_request");
    let all = server.ask("DELETE", "/v1/kv?prefix=", &[], "").await;
    refused(&all, 400, "invalid_request");
    for path in ["/v1/kv?prefix=_", "/v1/kv?prefix=_locks/"] {
        refused(&server.ask("DELETE", path, &[], "").await, 403, "forbidden");
    }
    let all = server.ask("DELETE", "/v1/kv?prefix=&all=true", &[], "").await;
    assert_eq!(all.json()["deleted"], 5);
    assert_eq!(server.get("/v1/locks/l").await.json()["holders"].as_array().unwrap().len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_compare_and_do_one_list() {
    let server = Server::start(Options::default()).await;
    server.put("k", "1").await;
    let txn = json!({
        "if": [{"key": "k", "field": "value", "op": "==", "value": "1"},
               {"key": "n", "field": "version", "op": "==", "value": 0}],
        "then": [{"put": {"key": "k", "value": "2"}}, {"get": {"key": "k"}},
                 {"delete": {"prefix": "zz"}}],
        "else": [{"get": {"prefix": ""}}]
    });
    let done = server.ask("POST", "/v1/txn", &[], txn.to_string()).await;
    let record = json!({"key": "k", "value": "2", "create_revision": 2, "mod_revision": 3,
        "version": 2, "lease": null});
    let expected = json!({"succeeded": true, "revision": 3, "results": [
        {"put": {"create_revision": 2, "mod_revision": 3, "version": 2}},
        {"get": {"count": 1, "keys": [record]}},
        {"delete": {"deleted": 0}}
    ]});
    assert_eq!(done.json(), expected);
    let other = server.ask("POST", "/v1/txn", &[], txn.to_string()).await.json();
    assert_eq!(
        (&other["succeeded"], &other["results"][0]["get"]["count"]),
        (&json!(false), &json!(1))
    );
    let reserved = json!({"then": [{"put": {"key": "_x", "value": ""}}]}).to_string();
    refused(&server.ask("POST", "/v1/txn", &[], reserved).await, 403, "forbidden");
    let twice = json!({"then": [{"put": {"key": "x", "value": ""}},
        {"put": {"key": "x", "value": ""}}]});
    let twice = server.ask("POST", "/v1/txn", &[], twice.to_string()).await;
    assert_eq!(refused(&twice, 400, "invalid_request")["applied"], "no");
    let operation = json!({"get": {"key": "k"}});
    let many = json!({"then": vec![operation; 1_001]}).to_string();
    refused(&server.ask("POST", "/v1/txn", &[], many).await, 413, "too_large");
    let compacted = server.ask("POST", "/v1/compact", &[], r#"{"revision": 3}"#).await;
    assert_eq!(compacted.json(), json!({"compact_revision": 3, "revision": 3}));
    let gone = server.get("/v1/kv/k?revision=2").await;
    assert_eq!(refused(&gone, 410, "compacted")["compact_revision"], 3);
    refused(&server.ask("POST", "/v1/compact", &[], "").await, 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_over_a_limit_are_refused() {
    let options = Options { value_bytes_max: 10, key_bytes_max: 4, ..Options::default() };
    let server = Server::start(options).await;
    refused(&server.put("k", "12345678901").await, 413, "too_large");
    assert_eq!(server.put("k", "1234567890").await.status, 201);
    refused(&server.put("12345", "").await, 413, "too_large");
    refused(&server.get("/v1/kv/12345").await, 413, "too_large");
    refused(&server.get("/v1/kv/k?nope=1").await, 400, "invalid_request");
    refused(&server.put("_k", "").await, 403, "forbidden");
    refused(&server.ask("GET", "/v1/kv/k", &[], "body").await, 400, "invalid_request");
    refused(&server.ask("PATCH", "/v1/kv/k", &[], "").await, 405, "method_not_allowed");
    refused(&server.get("/v1/nothing").await, 404, "no_such_route");
    for (path, body) in [
        ("/v1/leases", r#"{"tll": "10s"}"#),
        ("/v1/leases", r#"{"ttl": "500ms"}"#),
        ("/v1/leases", r#"{"bind": "process", "pid": 0}"#),
        ("/v1/leases", r#"{"pid": 1}"#),
        ("/v1/locks/l", r#"{"bind": "none"}"#),
        ("/v1/locks/l", r#"{"lease": "1", "ttl": "10s"}"#),
        ("/v1/locks/l", r#"{"slots": 0}"#),
        ("/v1/locks/l", r#"{"wait": 5}"#),
        ("/v1/locks/l", "{"),
        ("/v1/elections/e", r#"{"slots": 1}"#),
    ] {
        let reply = server.ask("POST", path, &[], body).await;
        assert_eq!(refused(&reply, 400, "invalid_request")["applied"], "no", "{path} {body}");
    }
    // The limit also applies to a body that is sent without a length.
    let mut socket = UnixStream::connect(&server.socket).await.unwrap();
    let head = b"PUT /v1/kv/k HTTP/1.1\r\nhost: q\r\ntransfer-encoding: chunked\r\n\r\n";
    socket.write_all(head).await.unwrap();
    socket.write_all(b"b\r\n12345678901\r\n").await.unwrap();
    let mut response = vec![0; 12];
    socket.read_exact(&mut response).await.unwrap();
    assert_eq!(response, b"HTTP/1.1 413");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_over_the_limit_are_answered_with_429() {
    let server = Server::start(Options { connections_max: 1, ..Options::default() }).await;
    let watch = server.stream("GET", "/v1/watch?key=k", Value::Null).await;
    assert_eq!(watch.status, 200);
    assert_eq!(server.get("/healthz").await.status, 200, "monitoring uses the reserve");
    let reply = server.get("/v1/kv/k").await;
    refused(&reply, 429, "too_many_requests");
    assert_eq!(reply.header("retry-after"), "1");
}

/// Any user of the host can connect to the port. Such connections once counted for the user of the
/// daemon, so this user could no longer connect to the socket.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_to_the_port_do_not_count_for_a_user() {
    let options = Options { connections_per_uid_max: 1, ..Options::default() };
    let server = Server::start(options).await;
    let mut strangers = Vec::new();
    for _ in 0..2 {
        let mut stranger = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
        stranger.write_all(b"GET / HTTP/1.1\r\nhost: q\r\n\r\n").await.unwrap();
        let mut response = vec![0; 12];
        stranger.read_exact(&mut response).await.unwrap();
        strangers.push((stranger, String::from_utf8(response).unwrap()));
    }
    let told: Vec<&str> = strangers.iter().map(|(_, response)| response.as_str()).collect();
    assert_eq!(told, ["HTTP/1.1 403", "HTTP/1.1 429"], "the port has its own limit");
    assert_eq!(server.get("/v1/kv?prefix=k").await.status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_polls_answer_with_the_next_change() {
    let server = Server::start(Options::default()).await;
    server.put("k", "1").await;
    let now = server.get("/v1/kv/k?wait_after=1").await;
    assert_eq!(now.body.as_ref(), b"1");
    let none = server.get("/v1/kv/k?wait_after=2&consistency=local&timeout=10ms").await;
    assert_eq!((none.status, none.header("etag")), (304, "\"2\""));
    let (changed, _) = tokio::join!(server.get("/v1/kv/k?wait_after=2&timeout=20s"), async {
        server.put("k", "2").await
    });
    assert_eq!(changed.body.as_ref(), b"2");
    let (gone, _) = tokio::join!(server.get("/v1/kv/k?wait_after=3&timeout=20s"), async {
        server.ask("DELETE", "/v1/kv/k", &[], "").await
    });
    refused(&gone, 404, "key_not_found");
    refused(&server.get("/v1/kv/k?wait_after=3&timeout=20s").await, 404, "key_not_found");
    let absent = server.get("/v1/kv/k?wait_after=4&consistency=local&timeout=10ms").await;
    assert_eq!(absent.status, 304);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_deliver_whole_revisions() {
    let server = Server::start(Options::default()).await;
    let epoch: u64 = server.put("p/a", "1").await.header("quorumd-epoch").parse().unwrap();
    let mut watch = server.stream("GET", "/v1/watch?prefix=p/&prev=true", Value::Null).await;
    assert_eq!(watch.message().await, json!({"type": "synced", "revision": 2, "epoch": epoch}));
    let path = "/v1/watch?prefix=p/&initial=true";
    let mut initial = server.stream("GET", path, Value::Null).await;
    let snapshot = initial.message().await;
    assert_eq!((&snapshot["type"], &snapshot["more"]), (&json!("snapshot"), &json!(false)));
    assert_eq!(snapshot["keys"][0]["value"], "1");
    assert_eq!(initial.message().await["type"], "synced");
    let txn = json!({"then": [{"put": {"key": "p/b", "value": "2"}}, {"delete": {"key": "p/a"}},
        {"put": {"key": "q", "value": "3"}}]});
    server.ask("POST", "/v1/txn", &[], txn.to_string()).await;
    let a = json!({"key": "p/a", "value": "1", "create_revision": 2, "mod_revision": 2,
        "version": 1, "lease": null});
    let b = json!({"type": "put", "key": "p/b", "value": "2", "create_revision": 3,
        "mod_revision": 3, "version": 1, "lease": null});
    let deleted = json!({"type": "delete", "key": "p/a", "prev": a});
    let expected = json!({"type": "changes", "revision": 3, "events": [deleted, b]});
    assert_eq!(watch.message().await, expected);
    let mut changes = expected;
    changes["events"][0].as_object_mut().unwrap().remove("prev");
    assert_eq!(initial.message().await, changes);
    server.ask("POST", "/v1/compact", &[], r#"{"revision": 3}"#).await;
    let gone = server.get("/v1/watch?key=k&from=2").await;
    assert_eq!(refused(&gone, 410, "compacted")["compact_revision"], 3);
    let other = server.get("/v1/watch?key=k&from=9&epoch=7").await;
    refused(&other, 410, "compacted");
    for path in ["/v1/watch", "/v1/watch?key=a&prefix=b", "/v1/watch?key="] {
        refused(&server.get(path).await, 400, "invalid_request");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_support_server_sent_events_and_resume() {
    let server = Server::start(Options::default()).await;
    server.put("k", "1").await;
    server.put("k", "2").await;
    let accept = ("accept", "text/event-stream");
    let headers = [accept, ("last-event-id", "2")];
    let (response, connection) = server.send("GET", "/v1/watch?key=k", &headers, "").await;
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let body = response.into_body();
    let mut stream =
        Messages { status: 200, body, buffer: Vec::new(), last: String::new(), connection };
    assert_eq!(stream.line().await.unwrap(), "id: 2");
    let epoch = &server.get("/v1/status").await.json()["epoch"];
    let data = format!(r#"data: {{"type":"synced","revision":2,"epoch":{epoch}}}"#);
    assert_eq!(stream.line().await.unwrap(), data);
    assert_eq!(stream.line().await.unwrap(), "");
    assert_eq!(stream.line().await.unwrap(), "id: 3");
    assert!(stream.line().await.unwrap().starts_with(r#"data: {"type":"changes","revision":3"#));
    let bad = [accept, ("last-event-id", "x")];
    refused(&server.ask("GET", "/v1/watch?key=k", &bad, "").await, 400, "invalid_request");
}

/// A holder whose connection closes loses the lock immediately. A waiter whose connection closes
/// leaves the queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_ends_with_its_connection() {
    let server = Server::start(Options::default()).await;
    let mut first = server.stream("POST", "/v1/locks/a%2Fb", json!({"info": "one"})).await;
    let held = first.message().await;
    assert_eq!((first.status, &held["state"]), (200, &json!("held")));
    assert!(held["valid_for_ms"].as_u64().unwrap() > 8_000, "{held}");
    let mut gone = server.stream("POST", "/v1/locks/a%2Fb", json!({})).await;
    assert_eq!(gone.message().await["position"], 1);
    let mut second = server.stream("POST", "/v1/locks/a%2Fb", json!({})).await;
    let waiting = second.message().await;
    assert_eq!((&waiting["state"], &waiting["position"]), (&json!("waiting"), &json!(2)));
    let holder = &waiting["holders"][0];
    assert_eq!((&holder["token"], &holder["info"]), (&held["token"], &json!("one")));
    assert_eq!((&holder["pid"], &holder["node"]), (&json!(std::process::id()), &json!("n1")));
    let view = server.get("/v1/locks/a%2Fb").await.json();
    assert_eq!((&view["name"], view["waiters"].as_array().unwrap().len()), (&json!("a/b"), 2));
    drop(gone);
    let path = "/v1/locks/a%2Fb";
    server.until(path, |lock| lock["waiters"].as_array().unwrap().len() == 1).await;
    drop(first);
    let mut message = second.message().await;
    while message["state"] == "waiting" {
        message = second.message().await;
    }
    assert_eq!(message["state"], "held");
    assert!(message["token"].as_u64() > held["token"].as_u64(), "{message} after {held}");
    let list = server.get("/v1/locks").await.json();
    assert_eq!(list["locks"][0]["name"], "a/b");
    drop(second);
    server
        .until("/v1/leases", |leases| {
            leases["leases"].as_array().unwrap().iter().all(|lease| lease["bind"] == "node")
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_that_time_out_receive_the_holders() {
    let server = Server::start(Options::default()).await;
    let mut first = server.stream("POST", "/v1/locks/l", json!({})).await;
    let held = first.message().await;
    let busy = server.ask("POST", "/v1/locks/l", &[], r#"{"wait": "0s"}"#).await;
    let problem = refused(&busy, 409, "lock_held");
    assert_eq!(problem["holders"][0]["token"], held["token"]);
    let mut stream = server.stream("POST", "/v1/locks/l", json!({"wait": "50ms"})).await;
    assert_eq!(stream.message().await["state"], "waiting");
    let last = stream.message().await;
    assert_eq!((&last["state"], &last["code"]), (&json!("error"), &json!("lock_held")));
    assert_eq!((&last["status"], &last["applied"]), (&json!(409), &json!("no")));
    assert_eq!(stream.line().await, None);
    let lease = server.ask("POST", "/v1/leases", &[], r#"{"ttl": "30s"}"#).await.json();
    let body = json!({"lease": lease["lease"], "wait": "50ms"}).to_string();
    let busy = server.ask("POST", "/v1/locks/l", &[], body).await;
    refused(&busy, 409, "lock_held");
    let view = server.get("/v1/locks/l").await.json();
    assert_eq!(view["waiters"], json!([]), "the caller that timed out is still in the queue");
    let other = server.ask("POST", "/v1/locks/l", &[], r#"{"slots": 2}"#).await;
    refused(&other, 409, "conflict");
    refused(&server.ask("DELETE", "/v1/locks/l?token=1", &[], "").await, 404, "lock_not_held");
    refused(&server.ask("DELETE", "/v1/locks/l", &[], "").await, 400, "invalid_request");
    let path = format!("/v1/locks/l?token={}", held["token"]);
    assert_eq!(server.ask("DELETE", &path, &[], "").await.status, 200);
    let lost = first.message().await;
    assert_eq!((&lost["state"], &lost["reason"]), (&json!("lost"), &json!("the lease has ended")));
    assert_eq!(first.line().await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_under_a_lease_answer_once() {
    let server = Server::start(Options::default()).await;
    let granted = server.ask("POST", "/v1/leases", &[], r#"{"ttl": "30s"}"#).await;
    assert_eq!(granted.status, 201);
    let lease = granted.json();
    assert_eq!((&lease["ttl_ms"], &lease["bind"]), (&json!(30_000), &json!("none")));
    let body = json!({"lease": lease["lease"]}).to_string();
    let first = server.ask("POST", "/v1/locks/l", &[], body.clone()).await;
    assert_eq!((first.status, &first.json()["name"]), (200, &json!("l")));
    let again = server.ask("POST", "/v1/locks/l", &[], body).await;
    assert_eq!(again.json()["token"], first.json()["token"], "the place has changed");
    let other = server.ask("POST", "/v1/leases", &[], "{}").await.json();
    let body = json!({"lease": other["lease"]}).to_string();
    let path = format!("/v1/locks/l?token={}", first.json()["token"]);
    let (second, _) = tokio::join!(server.ask("POST", "/v1/locks/l", &[], body), async {
        server.until("/v1/locks/l", |lock| lock["waiters"] != json!([])).await;
        server.ask("DELETE", &path, &[], "").await
    });
    assert_eq!(second.status, 200);
    assert!(second.json()["token"].as_u64() > first.json()["token"].as_u64());
    let unknown = server.ask("POST", "/v1/locks/l", &[], r#"{"lease": "dead"}"#).await;
    refused(&unknown, 404, "lease_not_found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watching_an_election_reports_each_leader() {
    let server = Server::start(Options::default()).await;
    let path = "/v1/elections/e";
    assert_eq!(server.get(path).await.json()["leader"], Value::Null);
    let mut watch = server.stream("GET", "/v1/elections/e?watch=true", Value::Null).await;
    let message = watch.message().await;
    assert_eq!((&message["type"], &message["leader"]), (&json!("leader"), &Value::Null));
    let mut first = server.stream("POST", path, json!({"value": "one", "info": "x"})).await;
    let leads = first.message().await;
    assert_eq!(leads["state"], "leader");
    assert_eq!(watch.message().await["leader"]["value"], "one");
    let mut second = server.stream("POST", path, json!({"value": "two"})).await;
    assert_eq!(second.message().await["state"], "waiting");
    let proclaim = format!("{path}?token={}", leads["token"]);
    assert_eq!(server.ask("PUT", &proclaim, &[], "uno").await.status, 200);
    assert_eq!(watch.message().await["leader"]["value"], "uno");
    let view = server.get(path).await.json();
    assert_eq!((&view["leader"]["value"], &view["leader"]["info"]), (&json!("uno"), &json!("x")));
    assert_eq!(view["candidates"][0]["value"], "two");
    assert_eq!(server.ask("DELETE", &proclaim, &[], "").await.status, 200);
    assert_eq!(watch.message().await["leader"]["value"], "two");
    assert_eq!(first.message().await["state"], "lost");
    refused(&server.ask("PUT", &proclaim, &[], "x").await, 404, "lock_not_held");
    assert_eq!(second.message().await["state"], "leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_are_granted_shown_and_revoked() {
    let server = Server::start(Options::default()).await;
    let body = r#"{"ttl": "5s", "bind": "connection", "info": "x"}"#;
    let mut stream = server.stream("POST", "/v1/leases", serde_json::from_str(body).unwrap()).await;
    let first = stream.message().await;
    assert_eq!((stream.status, &first["state"]), (201, &json!("active")));
    assert_eq!((&first["ttl_ms"], &first["bind"]), (&json!(5_000), &json!("connection")));
    let id = first["lease"].as_str().unwrap();
    let put = server.ask("PUT", &format!("/v1/kv/k?lease={id}"), &[], "v").await;
    assert_eq!(put.status, 201);
    assert_eq!(server.get("/v1/kv/k").await.header("quorumd-lease"), id);
    let view = server.get(&format!("/v1/leases/{id}")).await.json();
    assert_eq!((&view["node"], &view["info"]), (&json!("n1"), &json!("x")));
    assert_eq!(view["keys"], json!([{"key": "k"}]));
    assert!((4_000..=5_000).contains(&view["remaining_ms"].as_u64().unwrap()), "{view}");
    let mut events = server.stream("GET", &format!("/v1/leases/{id}/events"), Value::Null).await;
    assert_eq!(events.message().await["state"], "active");
    drop(stream);
    let lost = events.message().await;
    assert_eq!((&lost["state"], &lost["valid_for_ms"]), (&json!("lost"), &json!(0)));
    assert_eq!(events.line().await, None);
    refused(&server.get("/v1/kv/k").await, 404, "key_not_found");
    let path = format!("/v1/leases/{id}");
    refused(&server.get(&path).await, 404, "lease_not_found");
    refused(&server.ask("DELETE", &path, &[], "").await, 404, "lease_not_found");
    let keepalive = format!("{path}/keepalive");
    refused(&server.ask("POST", &keepalive, &[], "").await, 404, "lease_not_found");
    refused(&server.get("/v1/leases/XYZ").await, 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn stopping_ends_streams_with_a_message() {
    let mut server = Server::start(Options::default()).await;
    let mut watch = server.stream("GET", "/v1/watch?key=k", Value::Null).await;
    assert_eq!(watch.message().await["type"], "synced");
    let mut lock = server.stream("POST", "/v1/locks/l", json!({})).await;
    assert_eq!(lock.message().await["state"], "held");
    let revision = server.node.view().machine.revision().get();
    drop(server.stop.take());
    assert_eq!(watch.message().await, json!({"type": "progress", "revision": revision}));
    let last = watch.message().await;
    assert_eq!((&last["type"], &last["code"]), (&json!("error"), &json!("shutting_down")));
    assert_eq!(watch.line().await, None);
    let lost = lock.message().await;
    assert_eq!((&lost["state"], &lost["reason"]), (&json!("lost"), &json!("shutting_down")));
    let task = server.task.take().unwrap();
    tokio::time::timeout(Duration::from_secs(20), task).await.expect("still running").unwrap();
    let queue = QueueName { kind: QueueKind::Lock, name: Bytes::from_static(b"l") };
    let mut changes = server.node.follow(Topic::Queue(queue.clone()));
    while server.node.view().machine.queue(&queue).is_some() {
        let changed = tokio::time::timeout(Duration::from_secs(20), changes.changed());
        changed.await.expect("the lock was not released after the end of its stream");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_health_and_metrics_answer() {
    let server = Server::start(Options::default()).await;
    let status = server.get("/v1/status").await.json();
    for field in [
        "node",
        "cluster",
        "version",
        "role",
        "leader",
        "term",
        "commit_index",
        "applied_index",
        "revision",
        "compact_revision",
        "members",
        "health",
        "storage",
    ] {
        assert!(status.get(field).is_some(), "{field} is missing in {status}");
    }
    let members = server.get("/v1/members").await.json();
    assert_eq!((&members["members"][0]["name"], &members["joint"]), (&json!("n1"), &json!(false)));
    assert_eq!(server.get("/healthz").await.body.as_ref(), b"ok\n");
    assert_eq!(server.get("/readyz").await.status, 200);
    assert_eq!(server.get("/metrics").await.status, 200);
    refused(&server.ask("POST", "/v1/reload?timeout=5", &[], "").await, 400, "invalid_request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_loopback_port_requires_its_token() {
    let server = Server::start(Options::default()).await;
    let send = async |more: &str| {
        let mut socket = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
        let head = format!(
            "GET /healthz HTTP/1.1\r\nhost: localhost:{}\r\nconnection: close\r\n{more}\r\n",
            server.port
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    };
    let response = send("authorization: Bearer secret\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    let response = send("").await;
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
    let response = send("authorization: Bearer secret\r\norigin: http://localhost\r\n").await;
    assert!(response.starts_with("HTTP/1.1 403"), "{response}");
}

/// A client that sends its whole body before it reads anything still gets the reason for the
/// refusal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_that_is_too_large_is_answered_after_it_was_sent() {
    let server = Server::start(Options::default()).await;
    let body = vec![b'x'; 4 * 1024 * 1024];
    let mut socket = UnixStream::connect(&server.socket).await.unwrap();
    let head =
        format!("PUT /v1/kv/k HTTP/1.1\r\nhost: q\r\ncontent-length: {}\r\n\r\n", body.len());
    socket.write_all(head.as_bytes()).await.unwrap();
    socket.write_all(&body).await.unwrap();
    let mut response = [0; 12];
    socket.read_exact(&mut response).await.unwrap();
    assert_eq!(&response, b"HTTP/1.1 413");
}

/// A caller that waits under its own lease is waiting for a single response. If it disconnects, it
/// leaves the queue, but its lease stays.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disconnected_waiter_leaves_the_queue_and_keeps_its_lease() {
    let server = Server::start(Options::default()).await;
    let mut holder = server.stream("POST", "/v1/locks/l", json!({})).await;
    holder.message().await;
    let lease = server.ask("POST", "/v1/leases", &[], "{}").await.json();
    let body = json!({"lease": lease["lease"]}).to_string();
    let mut socket = UnixStream::connect(&server.socket).await.unwrap();
    let head = format!(
        "POST /v1/locks/l HTTP/1.1\r\nhost: q\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    server.until("/v1/locks/l", |lock| lock["waiters"] != json!([])).await;
    drop(socket);
    server.until("/v1/locks/l", |lock| lock["waiters"] == json!([])).await;
    let path = format!("/v1/leases/{}", lease["lease"].as_str().unwrap());
    assert_eq!(server.get(&path).await.status, 200);
}

/// A reader that does not read delays neither the writers nor the other readers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_reader_delays_nobody() {
    let server = Server::start(Options::default()).await;
    let _stuck = server.stream("GET", "/v1/watch?prefix=", Value::Null).await;
    let mut reader = server.stream("GET", "/v1/watch?prefix=", Value::Null).await;
    assert_eq!(reader.message().await["type"], "synced");
    let value = "x".repeat(100_000);
    for number in 0..20 {
        server.put(&format!("k{number}"), &value).await;
        let message = reader.message().await;
        assert_eq!(message["events"][0]["key"], format!("k{number}"));
    }
}
