//! Tests real nodes in one process, with TLS on loopback, files in a temporary directory, and real
//! threads.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumd_base::{Revision, Span};
use quorumd_engine::bootstrap::Seed;
use quorumd_engine::state::{Condition, Operation, Outcome};
use quorumd_engine::watch::{Delivery, Filter, WatchRequest};
use tokio::net::TcpSocket;
use tokio::time::sleep;

use super::{Consistency, Node, Options, StartError, StartPhase, Starting, Topic};
use crate::pki::{Authority, Credentials, LiveTls, Validity};

const CLUSTER: &str = "test";
const TIMEOUT: Span = Span::from_secs(10);
/// A test that runs longer than this has failed.
const DEADLINE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

struct Host {
    name: String,
    /// Is bound but never listens, so that nobody else gets the port while the node is down.
    port: Arc<TcpSocket>,
    tls: LiveTls,
}

struct Cluster {
    directory: tempfile::TempDir,
    hosts: Vec<Host>,
    seeds: BTreeMap<String, Seed>,
}

impl Cluster {
    fn new(size: usize) -> Self {
        let authority = Authority::create(CLUSTER).expect("an authority can be made");
        let mut hosts = Vec::new();
        let mut seeds = BTreeMap::new();
        for number in 1..=size {
            let name = format!("n{number}");
            let port = Arc::new(TcpSocket::new_v4().expect("a socket can be made"));
            port.set_reuseaddr(true).expect("the option exists");
            port.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("loopback has a free port");
            let address = port.local_addr().expect("it is bound").to_string();
            let validity = Validity::from_now(Duration::from_secs(3_600));
            let issued =
                authority.issue(&name, validity).expect("the authority issues the certificate");
            let credentials = Credentials::from_pem(
                &issued.certificate_pem,
                &issued.key_pem,
                authority.certificate_pem(),
                std::time::SystemTime::now(),
            );
            let tls = LiveTls::new(&credentials.expect("the credentials are valid"))
                .expect("the credentials make valid TLS settings");
            hosts.push(Host { name: name.clone(), port, tls });
            seeds.insert(name, Seed { address, voter: true });
        }
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        Self { directory, hosts, seeds }
    }

    async fn start(&mut self, index: usize) -> Result<Node, StartError> {
        let path = self.directory.path().join(&self.hosts[index].name);
        self.start_in(index, &path).await
    }

    async fn start_in(&mut self, index: usize, path: &Path) -> Result<Node, StartError> {
        let starting = Starting::new(&self.hosts[index].name, CLUSTER);
        self.start_as(index, path, &starting).await
    }

    async fn start_as(
        &mut self,
        index: usize,
        path: &Path,
        starting: &Starting,
    ) -> Result<Node, StartError> {
        let host = &self.hosts[index];
        let listener = listen(host.port.local_addr().expect("it is bound")).await;
        let options = Options {
            cluster_name: CLUSTER.to_owned(),
            name: host.name.clone(),
            seeds: self.seeds.clone(),
            data_dir: path.to_owned(),
            reserve_bytes: 0,
            replica: quorumd_engine::replica::Options::default(),
        };
        Node::start(options, listener, host.tls.clone(), crate::peer::join_queue().0, starting)
            .await
    }

    async fn start_all(&mut self) -> Vec<Node> {
        let mut starting = Vec::new();
        for index in 0..self.hosts.len() {
            let path = self.directory.path().join(&self.hosts[index].name);
            let mut part = Cluster {
                directory: tempfile::tempdir().expect("a temporary directory can be made"),
                hosts: vec![Host {
                    name: self.hosts[index].name.clone(),
                    port: self.hosts[index].port.clone(),
                    tls: self.hosts[index].tls.clone(),
                }],
                seeds: self.seeds.clone(),
            };
            starting.push(tokio::spawn(async move { part.start_in(0, &path).await }));
        }
        let mut nodes = Vec::new();
        for node in starting {
            nodes.push(node.await.expect("no panic").expect("all nodes start"));
        }
        nodes
    }
}

/// Waits until the previous node has closed the port. After a cancelled start, another thread does.
async fn listen(address: SocketAddr) -> TcpListener {
    loop {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => sleep(POLL_INTERVAL).await,
            listener => return listener.expect("the port is reserved for this node"),
        }
    }
}

async fn ready(node: &Node) {
    let mut follower = node.follow(Topic::Status);
    while !node.status().replica.ready {
        follower.changed().await;
    }
}

fn put(key: &str, value: &str) -> Operation {
    Operation::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        lease: None,
        condition: Condition::None,
    }
}

fn within<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be made");
    let result = runtime.block_on(async { tokio::time::timeout(DEADLINE, future).await });
    runtime.shutdown_background();
    result.expect("the test takes less than half a minute")
}

#[test]
fn three_nodes_boot_into_one_cluster_write_read_watch_and_come_back() {
    within(async {
        let mut cluster = Cluster::new(3);
        let nodes = cluster.start_all().await;
        for node in &nodes {
            ready(node).await;
        }
        let request = WatchRequest {
            filter: Filter::Prefix(Bytes::from_static(b"k")),
            from: None,
            initial: false,
            previous: false,
            resume_after: None,
            epoch: None,
        };
        let mut watcher =
            nodes[2].watch(request).expect("the watch starts at the current revision");
        assert!(matches!(watcher.next(1 << 20).await, Delivery::Synced { .. }));
        for (number, node) in nodes.iter().enumerate() {
            let outcome = node.submit(put("k", &number.to_string()), None, TIMEOUT).await;
            assert!(matches!(outcome, Ok(Outcome::Put { .. })), "{outcome:?}");
            let Delivery::Changes { events, .. } = watcher.next(1 << 20).await else {
                panic!("a change was expected");
            };
            assert_eq!(events.events[0].record.value, number.to_string().as_bytes());
        }
        for node in &nodes {
            node.barrier(Consistency::Linearizable, TIMEOUT)
                .await
                .expect("the cluster has a leader");
            let record = node.view().machine.get(b"k", None).expect("readable");
            assert_eq!(record.expect("it was written").value, Bytes::from_static(b"2"));
        }
        drop(watcher);
        for node in &nodes {
            node.stop().await;
        }
        drop(nodes);
        let nodes = cluster.start_all().await;
        for node in &nodes {
            ready(node).await;
            node.barrier(Consistency::Linearizable, TIMEOUT)
                .await
                .expect("the cluster has a leader");
            assert!(node.view().machine.revision() > Revision(3), "everything is still there");
            assert_eq!(node.status().replica.boot.get(), 2);
        }
        for node in &nodes {
            node.stop().await;
        }
    });
}

#[test]
fn a_wiped_data_directory_waits_to_be_replaced_and_the_others_go_on() {
    within(async {
        let mut cluster = Cluster::new(3);
        let nodes = cluster.start_all().await;
        for node in &nodes {
            ready(node).await;
        }
        nodes[0].stop().await;
        let empty = tempfile::tempdir().expect("a temporary directory can be made");
        let starting = Starting::new("n1", CLUSTER);
        let mut changes = starting.subscribe();
        tokio::select! {
            _ = cluster.start_as(0, empty.path(), &starting) => {
                panic!("a node with an empty directory was accepted as the old one");
            }
            told = changes.wait_for(|status| {
                matches!(status.phase, StartPhase::WaitingToBeAdded { replaces: true, .. })
            }) => {
                let sentence = told.expect("the sender still exists").phase.sentence();
                assert!(sentence.contains("quorumctl members replace n1"), "{sentence}");
            }
        }
        for node in &nodes[1..] {
            ready(node).await;
            let outcome = node.submit(put("k", "v"), None, TIMEOUT).await;
            assert!(matches!(outcome, Ok(Outcome::Put { .. })), "{outcome:?}");
        }
        let node = cluster.start(0).await.expect("the node starts with its own directory");
        ready(&node).await;
    });
}

/// A thread that holds the view's lock until `release`. The replica waits for the lock at its next
/// change of the view.
struct Stall {
    release: std::sync::mpsc::Sender<()>,
}

impl Stall {
    fn of(node: &Node) -> Self {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (held, holds) = std::sync::mpsc::channel();
        let node = node.clone();
        std::thread::spawn(move || {
            let _view = node.view();
            held.send(()).expect("the test waits for it");
            let _ = released.recv();
        });
        holds.recv().expect("the thread has locked the view");
        Self { release }
    }
}

#[test]
fn thread_check_waits_while_a_thread_hangs() {
    within(async {
        let mut cluster = Cluster::new(1);
        let node = cluster.start(0).await.expect("one node starts");
        ready(&node).await;
        assert!(node.check_threads().await, "both threads respond");

        let stall = Stall::of(&node);
        let writing = tokio::spawn({
            let node = node.clone();
            async move { node.submit(put("k", "v"), None, TIMEOUT).await }
        });
        // The first checks may be answered before the write is applied.
        let mut check_threads = loop {
            let mut check_threads = Box::pin({
                let node = node.clone();
                async move { node.check_threads().await }
            });
            if tokio::time::timeout(Duration::from_millis(300), &mut check_threads).await.is_err() {
                break check_threads;
            }
        };
        stall.release.send(()).expect("the thread waits for it");
        assert!((&mut check_threads).await, "the replica thread responds again");
        writing.await.expect("no panic").expect("it was applied in the end");
        node.stop().await;
        assert!(!node.check_threads().await, "a stopped node does not respond");
    });
}
