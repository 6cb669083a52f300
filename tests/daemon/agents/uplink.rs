//! Tests that an agent keeps its connection whatever its callers do, and replaces one that is lost.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant, SystemTime};

use quorumd::server::pki::{AgentToken, Authority, Credentials, TlsConfigs, Validity};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_rustls::LazyConfigAcceptor;

use super::port::one_voter;
use crate::support::agents::{ALL, Agent, AgentCluster};
use crate::support::harness::{
    CLUSTER, DAY, WAIT_TIMEOUT, quorumd, signal, test_directory, wait_until,
};
use crate::support::http::{Stream, ask, get, post, put, request, send};

const SNAPSHOT: &str = "GET /v1/watch?prefix=item/&initial=true";

/// An agent whose member responds to each request with the number of its connection, the protocols
/// that the agent has offered for it, and the number of surveys on it.
struct Mocked {
    agent: Agent,
    address: SocketAddr,
    /// Until then, new connections are closed at once, as by a proxy without a backend.
    down_until: Arc<Mutex<Instant>>,
    runtime: Runtime,
    _directory: TempDir,
}

impl Mocked {
    fn start(hints: &[SocketAddr]) -> Self {
        let authority = Authority::create(CLUSTER).unwrap();
        let issued = authority.issue("n1", Validity::from_now(DAY)).unwrap();
        let (root, now) = (authority.certificate_pem(), SystemTime::now());
        let own = Credentials::from_pem(&issued.certificate_pem, &issued.key_pem, root, now);
        let tls = TlsConfigs::new(&own.unwrap()).unwrap().agent_server;
        let beat = format!("{}\n", json!({"ready": true, "addresses": hints}));

        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let down_until = Arc::new(Mutex::new(Instant::now()));
        let serves_from = down_until.clone();
        runtime.spawn(async move {
            for number in 1..u32::MAX {
                let (socket, _) = listener.accept().await.unwrap();
                if Instant::now() >= *serves_from.lock().unwrap() {
                    tokio::spawn(serve(socket, tls.clone(), beat.clone(), number));
                }
            }
        });

        let directory = test_directory();
        let [socket, token] = ["s", "token"].map(|name| directory.path().join(name));
        AgentToken::create(CLUSTER, authority.pin(), vec![address.to_string()])
            .save(&token)
            .unwrap();
        let mut agent =
            Agent { socket, token, arguments: vec!["--name=pod".into()], process: None };
        agent.restart();
        Self { agent, address, down_until, runtime, _directory: directory }
    }

    fn assert_reconnects_after(&self, path: &str) {
        let socket = &self.agent.socket;
        let first = get(socket, "/number").expect(200).number("number");
        post(socket, path, "");
        wait_until("the agent has a new connection", || {
            Some(get(socket, "/number"))
                .filter(|it| it.status == 200 && it.number("number") > first)
        });
    }
}

async fn serve(
    socket: tokio::net::TcpStream,
    tls: Arc<ServerConfig>,
    beat: String,
    number: u32,
) -> Option<()> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await.ok()?;
    let protocols = start.client_hello().alpn()?.count();
    let mut surveys = 0;
    let mut connection = h2::server::handshake(start.into_stream(tls).await.ok()?).await.ok()?;
    loop {
        let (request, mut responder) = connection.accept().await?.ok()?;
        let path = request.uri().path();
        surveys += u32::from(path == "/agent/grants/");
        let head = http::Response::builder()
            .header("number", number)
            .header("protocols", protocols)
            .header("surveys", surveys)
            .body(())
            .unwrap();
        let mut body = responder.send_response(head, path != "/agent/session").ok()?;
        match path {
            "/close" => return None,
            "/goaway" => connection.graceful_shutdown(),
            "/agent/session" => {
                let beat = beat.clone();
                let mut due = tokio::time::interval(Duration::from_millis(200));
                tokio::spawn(async move {
                    while body.send_data(beat.clone().into(), false).is_ok() {
                        due.tick().await;
                    }
                });
            }
            _ => {}
        }
    }
}

/// GOAWAY leaves hyper in the same state as the last stream id does: only the beats go on.
#[test]
fn a_connection_that_takes_no_more_requests_is_replaced() {
    Mocked::start(&[]).assert_reconnects_after("/goaway");
}

#[test]
fn only_an_agent_with_grants_hurries_and_surveys_after_a_restart() {
    let mut mocked = Mocked::start(&[]);
    let socket = &mocked.agent.socket.clone();
    let seen = |name| get(socket, "/number").expect(200).number(name);
    get(socket, "/v1/kv/a").expect(200);
    mocked.agent.restart();
    assert_eq!(["protocols", "surveys"].map(seen), [1, 0]);

    post(socket, "/v1/lead/x?for=1h&id=a", "").expect(200);
    mocked.assert_reconnects_after("/close");
    assert_eq!(seen("protocols"), 2);
    mocked.agent.restart();
    assert_eq!(seen("protocols"), 2);
    wait_until("it looks for its grants", || (seen("surveys") > 0).then_some(()));
}

#[test]
#[ignore = "slow"]
fn only_an_agent_with_holders_dials_quickly_while_no_member_responds() {
    /// The most passes that fit into this outage if the pause doubles.
    const UNHURRIED_MAX: u64 = 8;

    let mocked = Mocked::start(&[]);
    let accepted = || get(&mocked.agent.socket, "/number").expect(200).number("number");
    let passes_in_outage = || {
        let accepted_before = accepted();
        *mocked.down_until.lock().unwrap() = Instant::now() + Duration::from_secs(3);
        mocked.assert_reconnects_after("/close");
        accepted() - accepted_before
    };
    assert!(passes_in_outage() <= UNHURRIED_MAX);
    post(&mocked.agent.socket, "/v1/lead/x?for=1h&id=a", "").expect(200);
    assert!(passes_in_outage() > UNHURRIED_MAX);
}

#[test]
fn a_restarted_agent_knows_that_a_caller_may_have_a_lease() {
    let mut mocked = Mocked::start(&[]);
    post(&mocked.agent.socket, "/v1/leases", "{}").expect(200);
    mocked.agent.restart();
    let seen = |name| get(&mocked.agent.socket, "/number").expect(200).number(name);
    assert_eq!(seen("protocols"), 2);
    wait_until("it looks for its grants", || (seen("surveys") > 0).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_starting_agent_gives_a_busy_member_time_before_it_dials_again() {
    let mut mocked = Mocked::start(&[]);
    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    busy.set_nonblocking(true).unwrap();
    mocked.agent.kill();
    mocked.agent.arguments.push(format!("--members={}", busy.local_addr().unwrap()));

    let started = Instant::now();
    mocked.agent.spawn();
    let _open = [(); 2].map(|()| wait_until("the agent dials", || busy.accept().ok()));
    assert!(started.elapsed() >= Duration::from_secs(3));
}

/// A hung member still accepts connections, and its handshake would delay those of the others.
#[test]
fn an_agent_dials_the_member_that_it_leaves_last_under_each_of_its_names() {
    let mut mocked = Mocked::start(&[]);
    let other = mocked.runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let alias = format!("127.1:{}", mocked.address.port());
    let members = format!("--members={},{alias},{}", mocked.address, other.local_addr().unwrap());
    let (dial, dials) = mpsc::channel();
    mocked
        .runtime
        .spawn(async move { while other.accept().await.is_ok_and(|_| dial.send(()).is_ok()) {} });
    mocked.agent.arguments.push(members);
    mocked.agent.restart();

    // The order of the other addresses is random.
    for _ in 0..10 {
        dials.try_iter().for_each(drop);
        mocked.assert_reconnects_after("/close");
        dials.recv_timeout(WAIT_TIMEOUT).expect("the agent has dialed the other member first");
    }
}

#[test]
fn a_caller_learns_only_the_latest_fault_of_each_member() {
    let mut mocked = Mocked::start(&[]);
    let member = tokio::net::TcpSocket::new_v4().unwrap();
    member.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = member.local_addr().unwrap();
    mocked.agent.kill();
    mocked.agent.arguments.push(format!("--members={address}"));
    mocked.agent.spawn();
    let logged = |text| wait_until(text, || mocked.agent.log().contains(text).then_some(()));
    logged("Connection refused");

    mocked.runtime.spawn(async move {
        let listener = member.listen(8).unwrap();
        while listener.accept().await.is_ok() {}
    });
    logged("before the connection was closed");
    let said = get(&mocked.agent.socket, "/readyz").expect(503).text();
    assert_eq!(said.matches(&address.to_string()).count(), 1, "{said}");
    assert!(!said.contains("Connection refused"), "{said}");
    assert!(said.contains("load balancer") && !said.contains("token"), "{said}");
}

#[test]
fn only_a_certificate_is_blamed_on_the_token() {
    let mut mocked = Mocked::start(&[]);
    let other_cluster = Mocked::start(&[]);
    let web_server = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [other_cluster.address, web_server.local_addr().unwrap()];
    std::thread::spawn(move || {
        for mut socket in web_server.incoming().flatten() {
            let _ = socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            let _ = socket.read_to_end(&mut Vec::new());
        }
    });
    mocked.agent.kill();
    mocked.agent.arguments.push(format!("--members={},{}", addresses[0], addresses[1]));
    mocked.agent.spawn();

    let reasons = ["no member of the token's cluster and CA", "the TLS handshake has failed"];
    for (address, reason) in addresses.iter().zip(reasons) {
        let text = format!("{address}: {reason}");
        wait_until(&text, || mocked.agent.log().contains(&text).then_some(()));
    }
}

/// An empty directory does not show that a caller has a lease.
#[test]
fn a_renewal_ends_the_patience_of_a_starting_agent() {
    let mut mocked = Mocked::start(&[]);
    let hung = TcpListener::bind("127.0.0.1:0").unwrap();
    hung.set_nonblocking(true).unwrap();
    mocked.agent.kill();
    mocked.agent.arguments.push(format!("--members={}", hung.local_addr().unwrap()));
    mocked.agent.spawn();

    let dialed = || (wait_until("the agent dials", || hung.accept().ok()), Instant::now());
    let (_first, first_at) = dialed();
    let renewal = request("POST /v1/leases/7/keepalive", &[], b"");
    let _open = send(&mocked.agent.socket, &renewal).unwrap();
    let (_second, second_at) = dialed();
    assert!(second_at - first_at < Duration::from_secs(3));
}

#[test]
fn unreachable_hints_do_not_delay_the_return_to_a_load_balancer() {
    // A listener with a full backlog drops packets, as a firewall does.
    let firewall = TcpListener::bind("127.0.0.1:0").unwrap();
    rustix::net::listen(&firewall, 0).unwrap();
    let hint = firewall.local_addr().unwrap();
    let _backlog = TcpStream::connect(hint).unwrap();

    Mocked::start(&vec![hint; 1_000]).assert_reconnects_after("/close");
}

#[test]
fn an_agent_outlasts_sighup_and_reports_a_token_that_it_cannot_read() {
    let Mocked { agent, .. } = &Mocked::start(&[]);
    let until_logged = |text| wait_until(text, || agent.log().contains(text).then_some(()));

    fs::write(&agent.token, "damaged").unwrap();
    signal(agent.process.as_ref().unwrap().0.id(), Signal::HUP);
    until_logged("this is not an agent token");
    fs::remove_file(&agent.token).unwrap();
    until_logged("No such file");
    get(&agent.socket, "/number").expect(200);
    ask(&agent.socket, "OPTIONS /readyz", &[], b"").expect(200);
}

#[test]
fn agents_and_tokens_accept_the_same_members() {
    let mut mocked = Mocked::start(&[]);
    let home = mocked.agent.socket.parent().unwrap().to_owned();
    let run = |line: &str, members: &str| {
        let output = quorumd().current_dir(&home).args(line.split(' ')).arg(members).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    for (members, is_valid) in [
        ("n1,n2", true),
        ("n1:7409, n2:7403", true),
        ("agents.test.,agents.test.:7403,[::1]", true),
        ("n1,,n2", false),
        ("n1..", false),
        ("n1:port", false),
    ] {
        // Both stop at a later error, before anything is dialed.
        let token = run("agent-token new --secret-file absent --members", members);
        assert_eq!(token.contains("HOST:PORT"), !is_valid, "{members}: {token}");
        let agent = run("agent --name pod --token-file token --http 0.0.0.0:0 --members", members);
        assert_eq!(agent.contains("loopback"), is_valid, "{members}: {agent}");
    }

    mocked.agent.arguments.push(format!("--members= {} ", mocked.address));
    mocked.agent.restart();
}

/// Relays one connection to a member. Nothing reaches the member while the mutex is locked.
fn relay(member: SocketAddr) -> (SocketAddr, Arc<Mutex<()>>) {
    fn copy(mut from: &TcpStream, mut to: &TcpStream, gate: &Mutex<()>) -> std::io::Result<()> {
        let mut buffer = [0; 8_192];
        to.set_nodelay(true)?;
        while let length @ 1.. = from.read(&mut buffer)? {
            drop(gate.lock());
            to.write_all(&buffer[..length])?;
        }
        Ok(())
    }

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let gate = Arc::new(Mutex::new(()));
    let result = (listener.local_addr().unwrap(), gate.clone());
    std::thread::spawn(move || {
        let (agent, _) = listener.accept().unwrap();
        let member = TcpStream::connect(member).unwrap();
        std::thread::scope(|threads| {
            threads.spawn(|| copy(&agent, &member, &gate));
            threads.spawn(|| copy(&member, &agent, &Mutex::new(())));
        });
    });
    result
}

/// Opens a stream, and reads only its first byte.
fn unread(agent: &Agent, line: &str) -> UnixStream {
    let mut socket = send(&agent.socket, &request(line, &[], b"")).unwrap();
    socket.read_exact(&mut [0]).unwrap();
    socket
}

#[test]
fn responses_to_cancelled_requests_break_no_other_stream() {
    let site = one_voter(&[("shop", ALL)]);
    let (address, gate) = relay(site.address(0));
    let agent = site.agent_with("shop", "pod", &["--members", &address.to_string()]);
    let line = "GET /v1/watch?key=k";
    let cancelled = Vec::from_iter((0..200).map(|_| unread(&agent, line)));
    let watch = Stream::open(&agent.socket, line, &[], b"");

    let in_transit = gate.lock().unwrap();
    drop(cancelled);
    for value in 0..20 {
        site.cluster.nodes[0].put("k", &value.to_string());
        watch.until("type", "changes");
    }
    drop(in_transit);
    put(&agent.socket, "/v1/kv/k", "last").expect(200);
    watch.until("type", "changes");
}

/// The frames that are on their way to a reset stream would count against the whole connection.
#[test]
fn a_member_does_not_reset_an_upload_that_it_refuses() {
    let site = one_voter(&[("shop", &format!("{ALL}, max_streams: 1"))]);
    let shop = site.connect(0, "shop");
    let _watch = shop.send("GET /v1/watch?key=k", &[], "").unwrap();
    let (response, mut upload) = shop.begin_put("k", 5);
    for _ in 0..5 {
        shop.get("/v1/kv/k").expect(429);
        upload.send_data("x".into(), false).unwrap();
    }
    upload.send_data("".into(), true).unwrap();
    assert_eq!(Runtime::new().unwrap().block_on(response).unwrap().status(), 429);
}

/// Bodies that have waited for the window begin with tiny frames, which h2 limits.
#[test]
fn uploads_that_wait_for_the_window_break_no_other_stream() {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    let site = one_voter(&[("shop", ALL)]);
    let (address, gate) = relay(site.address(0));
    let agent = site.agent_with("shop", "pod", &["--members", &address.to_string()]);
    let watch = Stream::open(&agent.socket, "GET /v1/watch?key=k", &[], b"");

    let in_transit = gate.lock().unwrap();
    let upload = request("PUT /v1/kv/other", &[], &[b'x'; 2_000]);
    let uploads = Vec::from_iter((0..900).map(|_| send(&agent.socket, &upload).unwrap()));
    get(&agent.socket, "/healthz").expect(200);
    drop(in_transit);
    for mut upload in uploads {
        upload.read_exact(&mut [0]).unwrap();
    }
    site.cluster.nodes[0].put("k", "");
    watch.until("type", "changes");
}

/// Starts a voter with so many keys that three snapshots use up the memory of a rule.
fn with_many_keys() -> AgentCluster {
    let site = one_voter(&[("shop", ALL)]);
    for batch in 0..100 {
        let put =
            |n| json!({"put": {"key": format!("item/{batch}/{n}"), "value": "x".repeat(100)}});
        let txn = json!({"then": Vec::from_iter((0..100).map(put))});
        post(site.cluster.socket(0), "/v1/txn", &txn.to_string()).expect(200);
    }
    site
}

/// This takes the half minute for which a reader may stall.
fn assert_gets_snapshot(agent: &Agent) {
    let mut socket = unread(agent, SNAPSHOT);
    socket.set_read_timeout(Some(3 * WAIT_TIMEOUT)).unwrap();
    let mut lines = BufReader::new(&mut socket).lines();
    assert!(lines.any(|line| line.unwrap().contains("synced")));
}

#[test]
#[ignore = "slow"]
fn an_agent_drops_only_the_callers_that_leave_a_snapshot_unread() {
    let site = with_many_keys();
    let agent = site.agent("shop", "pod");
    let _hung = [(); 4].map(|()| unread(&agent, SNAPSHOT));
    assert_gets_snapshot(&agent);
}

#[test]
#[ignore = "long: at the limits of size"]
fn long_a_member_drops_an_agent_that_leaves_snapshots_unread() {
    let site = with_many_keys();
    let stuck = site.connect(0, "shop");
    let _hung = [(); 4].map(|()| stuck.send(SNAPSHOT, &[], "").unwrap());
    assert_gets_snapshot(&site.agent("shop", "pod"));
}
