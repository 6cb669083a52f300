//! Tests the health checks on the metrics port, and the manual's configuration with a real HAProxy.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::api::identity::{ask_port, connect};
use crate::support::harness::{Cluster, Options, Port, Process, has, repository, wait_until};
use crate::support::http::{post, try_ask};

/// An ordinary user does not have this directory in `PATH`.
const HAPROXY: &str = "/usr/sbin/haproxy";

/// Prepares a cluster, and returns the metrics port of each node.
fn prepare(size: usize) -> (Cluster, Vec<Port>) {
    let cluster = Cluster::prepare(&Options { size: Some(size), ..Options::default() });
    let ports: Vec<Port> = (0..size).map(|_| Port::reserve()).collect();
    for (node, port) in cluster.nodes.iter().zip(&ports) {
        let config = fs::read_to_string(&node.config).unwrap();
        let metrics = format!("{{listen: '{}', elections: [billing, app/db]}}", port.address);
        fs::write(&node.config, format!("{config}metrics: {metrics}\n")).unwrap();
    }
    (cluster, ports)
}

#[test]
fn the_metrics_port_checks_only_listed_elections() {
    let (mut cluster, ports) = prepare(1);
    cluster.run(0);
    cluster.nodes[0].until_ready();
    let node = &cluster.nodes[0];
    for name in ["app/db", "app/db2"] {
        post(&node.socket, &format!("/v1/lead/{name}?for=1h&id=a&value=secret"), "").expect(200);
    }

    // Several load balancers need more connections than Prometheus does.
    let _other_checks: Vec<_> = (0..24).map(|_| connect(&ports[0])).collect();
    for (line, status) in [
        ("GET /v1/lead/app/db", 200),
        ("GET /v1/lead/app%2Fdb", 200),
        ("HEAD /v1/lead/app/db", 200),
        ("GET /v1/lead/billing", 503),
        ("HEAD /v1/lead/billing", 503),
        ("OPTIONS /v1/lead/app/db", 200),
        ("GET /v1/lead/app/db2", 403),
        ("GET /v1/lead/", 403),
        ("GET /v1/elections/app/db", 403),
        ("POST /v1/lead/billing?for=1s&id=a", 403),
        ("DELETE /v1/lead/app/db?id=a", 403),
    ] {
        let response = ask_port(&ports[0], line, "Host: q");
        assert_eq!(response.status, status, "{line}: {}", response.text());
        assert!(!response.text().contains("secret"), "{line}: {}", response.text());
    }

    let config = fs::read_to_string(&node.config).unwrap();
    fs::write(&node.config, config.replace("app/db", "app/db2")).unwrap();
    post(&node.socket, "/v1/reload", "").expect(200);
    ask_port(&ports[0], "GET /v1/lead/app/db", "Host: q").expect(403);
    ask_port(&ports[0], "GET /v1/lead/app/db2", "Host: q").expect(200);
}

#[test]
fn a_starting_node_fails_the_check_and_hides_its_status() {
    let (mut cluster, ports) = prepare(3);
    cluster.run(0);
    wait_until("the daemon listens", || cluster.nodes[0].status());
    for line in ["GET /v1/lead/billing", "GET /v1/status"] {
        let problem = ask_port(&ports[0], line, "Host: q").expect(503).json();
        assert_eq!(problem["detail"], "this node is starting");
    }
}

/// A running HAProxy. It also plays the application on each host, which responds with the index of
/// its node.
struct Haproxy {
    socket: PathBuf,
    _process: Process,
    _application_ports: Vec<Port>,
}

impl Haproxy {
    fn start(cluster: &Cluster, metrics_ports: &[Port]) -> Self {
        let manual = fs::read_to_string(repository("docs/reference/configuration.md")).unwrap();
        let backend = manual.split_once("```haproxy\n").unwrap().1.split_once("```").unwrap().0;
        let socket = cluster.directory.path().join("haproxy.sock");
        let mut config = format!(
            "global
                maxconn 64
            defaults
                mode http
                timeout connect 20s
                timeout client 20s
                timeout server 20s
                timeout check 20s
            frontend clients
                bind unix@{}
                http-after-response set-header servers-up %[nbsrv(billing)]
                default_backend billing
            {backend}",
            socket.display()
        );

        let application_ports: Vec<Port> = metrics_ports.iter().map(|_| Port::reserve()).collect();
        for (node, port) in application_ports.iter().enumerate() {
            let documented = format!("10.0.0.{}:8080 check port 7402", node + 1);
            let metrics_port = metrics_ports[node].address.port();
            let local = format!("{} check port {metrics_port}", port.address);
            config = config.replace(&documented, &local);
            config += &format!(
                "frontend application{node}
                    bind {}
                    http-request return content-type text/plain string {node}\n",
                port.address
            );
        }
        let mut servers = config.lines().filter(|line| line.trim().starts_with("server "));
        assert!(servers.all(|line| line.contains(" 127.")), "a server is not local:\n{config}");

        let path = cluster.directory.path().join("haproxy.cfg");
        fs::write(&path, config).unwrap();
        let process = Process::spawn(Command::new(HAPROXY).args(["-db", "-f"]).arg(path));
        Self { socket, _process: process, _application_ports: application_ports }
    }

    /// Requests steps on a node until it leads and HAProxy sends requests to no other host.
    fn lead_until_routed(&self, cluster: &Cluster, node: usize) {
        wait_until(&format!("HAProxy uses only node {node}"), || {
            let step = post(cluster.socket(node), "/v1/lead/billing?for=2s&id=a", "");
            let response = try_ask(&self.socket, "GET /", &[], b"").ok()?;
            let is_only_server = response.header("servers-up") == Some("1");
            (step.status == 200 && is_only_server && response.text() == node.to_string())
                .then_some(())
        });
    }
}

#[test]
#[ignore = "slow"]
fn haproxy_follows_the_leader_through_a_failover() {
    if !has(&[HAPROXY]) {
        return;
    }
    let (mut cluster, ports) = prepare(3);
    (0..3).for_each(|node| cluster.run(node));
    cluster.nodes.iter_mut().for_each(|node| node.until_ready());
    let haproxy = Haproxy::start(&cluster, &ports);
    haproxy.lead_until_routed(&cluster, 0);

    cluster.nodes[0].kill();
    haproxy.lead_until_routed(&cluster, 1);

    // The last node still has the leader in its state, but cannot know whether that is current.
    cluster.nodes[2].kill();
    wait_until("the node without a quorum fails the check", || {
        (ask_port(&ports[1], "GET /v1/lead/billing", "Host: q").status == 503).then_some(())
    });
    wait_until("HAProxy uses no host", || {
        let response = try_ask(&haproxy.socket, "GET /", &[], b"").ok()?;
        (response.header("servers-up") == Some("0")).then_some(())
    });
}
