//! Tests the port for metrics, and the files in `examples/monitoring/` with a real Prometheus.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::ctl::cli::expect_success;
use crate::support::harness::{
    Cluster, Options, Port, Process, has, program, repository, test_directory, wait_until,
};
use crate::support::http::{LONG_LEASE, Stream, ask, get, put};

/// Starts a cluster whose nodes serve their metrics on these ports.
fn cluster_with_metrics(options: &Options) -> (Cluster, Vec<Port>) {
    let mut cluster = Cluster::prepare(options);
    let ports: Vec<Port> = cluster.nodes.iter().map(|_| Port::reserve()).collect();
    for (node, port) in ports.iter().enumerate() {
        let config = &cluster.nodes[node].config;
        let text = fs::read_to_string(config).unwrap();
        fs::write(config, format!("{text}metrics: {{listen: \"{}\"}}\n", port.address)).unwrap();
        cluster.run(node);
    }
    cluster.nodes.iter_mut().for_each(|node| node.until_ready());
    (cluster, ports)
}

/// Runs curl, and returns the body of the response and its status.
fn curl(arguments: &[&str]) -> (String, String) {
    let mut command = Command::new("curl");
    command.args(["-sS", "--max-time", "20", "-w", "\n%{http_code}"]).args(arguments);
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (body.to_owned(), status.to_owned())
}

#[test]
fn metrics_port_answers_only_metrics() {
    if !has(&["curl"]) {
        return;
    }
    let (cluster, ports) = cluster_with_metrics(&Options::default());
    cluster.nodes[0].put("secret-key", "secret-value").expect(201);
    let url = |path: &str| format!("http://{}{path}", ports[0].address);
    let (text, status) = curl(&[&url("/metrics")]);
    assert_eq!(status, "200");
    let counted = "quorumd_requests_total{method=\"PUT\",path=\"/v1/kv/*\",code=\"201\"} 1";
    for line in [counted, "quorumd_commit_duration_seconds_count 1", "quorumd_ready 1"] {
        assert!(text.lines().any(|found| found == line), "{line:?} is not in:\n{text}");
    }
    assert!(!text.contains("secret"), "the metrics contain a key or a value:\n{text}");
    for (arguments, expected) in [
        (vec![url("/v1/kv/secret-key")], "403"),
        (vec![url("/v1/status")], "403"),
        (vec![url("/healthz")], "200"),
        (vec![url("/readyz")], "200"),
        (vec!["-X".to_owned(), "OPTIONS".to_owned(), url("/readyz")], "200"),
        (vec!["-X".to_owned(), "POST".to_owned(), url("/metrics")], "403"),
    ] {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        assert_eq!(curl(&arguments).1, expected, "{arguments:?}");
    }
}

#[track_caller]
fn expect_approval(promtool: &mut Command) {
    let output = promtool.output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}

#[test]
fn promtool_accepts_the_metrics_and_openmetrics_is_sent_on_request() {
    if !has(&["promtool"]) {
        return;
    }
    let cluster = Cluster::start();
    let socket = cluster.socket(cluster.leader());
    Stream::open(socket, "POST /v1/locks/l", &[], LONG_LEASE).until("state", "held");
    put(socket, "/v1/reports/job/a%22b%5C", r#"{"state": "unfit", "since_ms": 1}"#).expect(200);
    let scrape = |accept: &str| ask(socket, "GET /metrics", &[("Accept", accept)], b"").expect(200);

    let file = cluster.directory.path().join("metrics");
    let second_choice = "application/openmetrics-text; q=0.5, text/plain";
    for accept in ["*/*", "text/plain;version=0.0.4", second_choice] {
        let response = scrape(accept);
        fs::write(&file, response.text()).unwrap();
        let input = fs::File::open(&file).unwrap();
        expect_approval(Command::new("promtool").args(["check", "metrics"]).stdin(input));
        assert!(response.header("content-type").unwrap().starts_with("text/plain"));
        assert!(response.text().contains("quorumd_service_problem{"));
    }

    let response = scrape("application/openmetrics-text;version=1.0.0,text/plain;q=0.5,*/*;q=0.1");
    assert!(response.header("content-type").unwrap().contains("openmetrics"));
    assert!(response.text().contains("# TYPE quorumd_build info"));
}

#[test]
#[ignore = "slow"]
fn alerts_page_exactly_while_something_is_down() {
    if has(&["promtool"]) {
        let cases = repository("tests/daemon/api/alerts.yml");
        expect_approval(Command::new("promtool").args(["test", "rules"]).arg(cases));
    }
}

/// A running Prometheus.
struct Prometheus {
    port: Port,
    _process: Process,
    _directory: tempfile::TempDir,
}

impl Prometheus {
    /// Starts Prometheus with the rules of `examples/monitoring/`. Alerts do not wait for the time
    /// that their rules require.
    fn start(targets: &[Port]) -> Self {
        let directory = test_directory();
        let path = |name: &str| directory.path().join(name);
        let rules = fs::read_to_string(repository("examples/monitoring/quorumd.rules.yml"));
        let rules: Vec<String> = rules
            .unwrap()
            .lines()
            .filter(|line| !line.trim_start().starts_with("for: "))
            .map(str::to_owned)
            .collect();
        fs::write(path("quorumd.rules.yml"), rules.join("\n")).unwrap();
        let targets: Vec<String> = targets.iter().map(|port| port.address.to_string()).collect();
        let config = format!(
            "global: {{scrape_interval: 500ms, scrape_timeout: 500ms, evaluation_interval: 1s}}\n\
             rule_files: [quorumd.rules.yml]\n\
             scrape_configs:\n\
             - {{job_name: quorumd, static_configs: [{{targets: {targets:?}}}]}}\n"
        );
        fs::write(path("prometheus.yml"), config).unwrap();
        let port = Port::reserve();
        let log = fs::File::create(path("log")).unwrap();
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", path("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", path("data").display()))
            .arg(format!("--web.listen-address={}", port.address))
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let process = Process::spawn(&mut command);
        Self { port, _process: process, _directory: directory }
    }

    /// Returns the field `data` of a response of Prometheus. `None` if it does not respond yet.
    fn ask(&self, path: &str, parameters: &[&str]) -> Option<Value> {
        let url = format!("http://{}/api/v1/{path}", self.port.address);
        let mut arguments = vec!["--get", &url];
        for parameter in parameters {
            arguments.extend(["--data-urlencode", parameter]);
        }
        let (body, status) = curl(&arguments);
        if status == "000" || status == "503" {
            return None;
        }
        assert_eq!(status, "200", "{parameters:?}: {body}");
        let answer: Value = serde_json::from_str(&body).unwrap();
        Some(answer["data"].clone())
    }

    /// Returns the names and instances of all alerts that fire.
    fn alerts(&self) -> Option<Vec<(String, String)>> {
        let alerts = self.ask("alerts", &[])?["alerts"].as_array()?.clone();
        let text = |alert: &Value, label: &str| {
            alert["labels"][label].as_str().unwrap_or_default().to_owned()
        };
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        Some(firing.map(|it| (text(it, "alertname"), text(it, "instance"))).collect())
    }
}

#[test]
fn alerts_name_the_largest_consumer() {
    if !has(&["curl", "prometheus"]) {
        return;
    }
    let more = "quota: {store_bytes: 1MiB}\nlimits: {connections: 64}\n".to_owned();
    let options = Options { more, size: Some(1), ..Options::default() };
    let (cluster, ports) = cluster_with_metrics(&options);
    let prometheus = Prometheus::start(&ports);
    put(cluster.socket(0), "/v1/kv/large", &"x".repeat(900_000)).expect(201);
    let watch = |_| Stream::open(cluster.socket(0), "GET /v1/watch?key=a", &[], b"");
    let _watches: Vec<Stream> = (0..28).map(watch).collect();

    let uid = rustix::process::geteuid().as_raw();
    for limit in ["quota", "streams"] {
        let summary = format!("{limit}; the largest consumer is user {uid}");
        wait_until(&format!("an alert says {summary:?}"), || {
            prometheus.ask("alerts", &[])?.to_string().contains(&summary).then_some(())
        });
    }
}

/// All rules load, each query of the dashboard returns data, a healthy cluster causes no alert, and
/// a killed node causes the right ones.
#[test]
#[ignore = "slow"]
fn prometheus_reads_the_examples() {
    if !has(&["curl", "prometheus", "promtool"]) {
        return;
    }
    let rules = repository("examples/monitoring/quorumd.rules.yml");
    expect_approval(Command::new("promtool").args(["check", "rules"]).arg(&rules));

    // A cluster is healthy only on a fast disk. On one that other programs keep busy, a single
    // slow fsync rightly fires `QuorumdDiskSlow` for five minutes.
    let in_memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let options = Options { data: Some(in_memory.path().to_owned()), ..Options::default() };
    let (mut cluster, ports) = cluster_with_metrics(&options);
    let prometheus = Prometheus::start(&ports);
    let leader = cluster.leader();
    let socket = cluster.nodes[leader].socket.clone();
    let _watch = Stream::open(&socket, "GET /v1/watch?prefix=", &[], b"");

    let dashboard = fs::read(repository("examples/monitoring/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_slice(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let query = target["expr"].as_str().unwrap();
        wait_until(&format!("the query {query:?} returns data"), || {
            // A rate needs two samples that differ.
            cluster.nodes[leader].put("k", "v");
            Stream::open(&socket, "POST /v1/locks/l", &[], LONG_LEASE).until("state", "held");
            let found = prometheus.ask("query", &[&format!("query={query}")])?;
            let results = found["result"].as_array()?;
            let has_value = |it: &Value| it["value"][1].as_str().is_some_and(|it| it != "NaN");
            results.iter().any(has_value).then_some(())
        });
    }
    wait_until("no alert fires", || prometheus.alerts()?.is_empty().then_some(()));
    let groups = prometheus.ask("rules", &[]).unwrap();
    let loaded = groups["groups"][0]["rules"].as_array().unwrap();
    let written = fs::read_to_string(&rules).unwrap();
    assert_eq!(loaded.len(), written.matches("- alert:").count());
    assert!(loaded.iter().all(|rule| rule["health"] == "ok"), "{loaded:#?}");

    for _ in 0..4 {
        let mut failing = Command::new(program("quorumctl"));
        failing.env("QUORUMD_SOCKET", &socket).args(["elect", "web", "--", "false"]);
        assert_eq!(failing.output().unwrap().status.code(), Some(1));
    }
    put(&socket, "/v1/reports/election/web", r#"{"state": "standby", "since_ms": 1}"#).expect(200);
    wait_until("the alert about the failovers fires", || {
        prometheus.alerts()?.into_iter().find(|(name, _)| name == "QuorumdServiceFlapping")
    });

    let [killed, _] = cluster.others(leader);
    expect_success(cluster.socket(killed), &["reboot", "begin", "--alert-after=1ms"]);
    cluster.nodes[killed].kill();
    let expected = ("QuorumdDown".to_owned(), ports[killed].address.to_string());
    wait_until("the alert about the killed node fires", || {
        prometheus.alerts()?.contains(&expected).then_some(())
    });
    wait_until("the general alert reports it as unreachable", || {
        prometheus.alerts()?.into_iter().find(|(name, _)| name == "QuorumdProblem")
    });
    wait_until("the alert about its reboot slot fires", || {
        prometheus.alerts()?.into_iter().find(|(name, _)| name == "QuorumdRebootOverdue")
    });
    get(&socket, "/readyz").expect(200);
}
