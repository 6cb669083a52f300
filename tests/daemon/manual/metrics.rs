//! Compares the table in `docs/reference/metrics.md` with what members export.
//! `QUORUMD_REGENERATE=1` writes the table again.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use crate::support::agents::AgentCluster;
use crate::support::harness::{expect_ctl, repository, wait_until};
use crate::support::http::{LONG_LEASE, Stream, put};

const HEAD: &str = "| metric | type | labels | meaning |\n|---|---|---|---|\n";

#[test]
fn the_manual_lists_every_metric() {
    // A metric with labels is exported only while it has a series, so each needs a cause.
    let agents = AgentCluster::start(&[("shop", "read: a, max_streams: 1")]);
    let socket = agents.cluster.socket(0);
    let _lock = Stream::open(socket, "POST /v1/locks/a", &[], LONG_LEASE);
    expect_ctl(socket, 1, "elect web -- false");
    expect_ctl(socket, 1, "elect web -- false");
    put(socket, "/v1/reports/election/web", r#"{"state": "standby", "since_ms": 1}"#).expect(200);
    put(socket, "/v1/reports/job/a", r#"{"state": "unfit", "since_ms": 1}"#).expect(200);
    let agent = agents.connect(0, "shop");
    let _watch = agent.send("GET /v1/watch?key=a", &[("quorumd-agent-ca", "old")], "").unwrap();
    agent.get("/v1/kv/a").expect(429);

    let mut rows = BTreeMap::new();
    let mut missing = registered_names(&repository("src/server"));
    wait_until("this test has caused a series of each metric", || {
        for node in &agents.cluster.nodes {
            rows.extend(node.get("/metrics").text().split("# HELP ").skip(1).map(row));
        }
        for suffix in ["", "_total", "_info", "_seconds", "_bytes"] {
            missing.retain(|name| !rows.keys().any(|it| it.ends_with(&format!("_{name}{suffix}"))));
        }
        eprintln!("without a series: {missing:?}");
        missing.is_empty().then_some(())
    });
    let table: String = rows.into_values().collect();

    let file = repository("docs/reference/metrics.md");
    let page = fs::read_to_string(&file).unwrap();
    let (introduction, listed) = page.split_once(HEAD).unwrap();
    if env::var_os("QUORUMD_REGENERATE").is_some() {
        fs::write(file, format!("{introduction}{HEAD}{table}")).unwrap();
    } else {
        assert!(listed == table, "run this test with QUORUMD_REGENERATE=1 to write:\n{table}");
    }
}

/// Returns the name and the row of a metric, from the lines that follow `# HELP`.
fn row(text: &str) -> (String, String) {
    let mut lines = text.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();

    let sample = lines.find(|line| !line.starts_with('#')).unwrap();
    let pairs = sample.split(['{', ',']).filter_map(|pair| pair.split_once("=\""));
    let labels = Vec::from_iter(pairs.map(|(label, _)| format!("`{label}`"))).join(", ");
    (name.to_owned(), format!("| `{name}` | {kind} | {labels} | {help} |\n"))
}

/// Returns the literal names in calls of `register`, which include all metrics with labels.
fn registered_names(path: &Path) -> Vec<String> {
    if path.is_dir() {
        return fs::read_dir(path)
            .unwrap()
            .flat_map(|it| registered_names(&it.unwrap().path()))
            .collect();
    }
    if path.extension().is_none_or(|it| it != "rs") {
        return Vec::new();
    }
    let source = fs::read_to_string(path).unwrap().replace(".register_with_unit(", ".register(");
    let code = source.split("\nmod tests {").next().unwrap();
    let name =
        |call: &str| Some(call.trim_start().strip_prefix('"')?.split_once('"')?.0.to_owned());
    code.split(".register(").skip(1).filter_map(name).collect()
}
