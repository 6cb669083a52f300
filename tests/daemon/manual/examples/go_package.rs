//! Copies the package of the Go consumer into another module, and uses it there.

use std::fs;
use std::process::Command;

use super::example;
use crate::manual::group::{Group, run};
use crate::support::harness::{Cluster, Options, has, wait_until};

const MAIN: &str = r#"package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"relay/election"
)

func main() {
	ctx, attempts := context.Background(), 0
	fmt.Println(election.Lead(ctx, "short", 2*time.Second, time.Second, nil))

	failOnce := func(context.Context, uint64) error {
		if attempts++; attempts == 1 {
			return errors.New("the database is down")
		}
		return nil
	}
	err := election.Lead(ctx, "once", time.Minute, time.Second, failOnce)
	fmt.Println("attempts:", attempts, err)

	for name, ttl := range map[string]time.Duration{"a/../b?": time.Minute, "c": time.Hour} {
		go election.Lead(ctx, name, ttl, time.Second, func(ctx context.Context, _ uint64) error {
			fmt.Println("working")
			<-ctx.Done()
			return ctx.Err()
		})
	}
	time.Sleep(time.Hour)
}
"#;

#[test]
fn unchanged_copy_leads_any_name_with_its_ttl() {
    if !has(&["go"]) {
        return;
    }
    let cluster = Cluster::with(&Options { size: Some(1), ..Options::default() });
    let module = cluster.directory.path().join("relay");
    fs::create_dir_all(module.join("election")).unwrap();
    fs::copy(example("consumer/election/lead.go"), module.join("election/lead.go")).unwrap();
    fs::write(module.join("go.mod"), "module relay\n\ngo 1.19\n").unwrap();
    fs::write(module.join("main.go"), MAIN).unwrap();
    let mut go = Command::new("go");
    go.args(["build", "-ldflags=-s -w", "-o", "relay", "main.go"]);
    run(go.env("GOCACHE", cluster.directory.path().join("cache")).current_dir(&module));

    let mut command = Command::new(module.join("relay"));
    let relay = Group::start(command.env("QUORUMD_SOCKET", cluster.socket(0)));
    wait_until("it leads both", || (relay.said().matches("working").count() == 2).then_some(()));
    for line in ["must be from 3.12s", "failed: the database is down", "attempts: 2 <nil>"] {
        assert!(relay.said().contains(line), "{line}");
    }

    let get = |path: &str| cluster.nodes[0].get(path).expect(200).json();
    assert_eq!(get("/v1/elections/once")["history"][0]["end"], "released");
    for (name, ttl_ms) in [("a%2F..%2Fb%3F", 60_000), ("c", 3_600_000)] {
        let election = get(&format!("/v1/elections/{name}"));
        let lease = election["leader"]["lease"].as_str().unwrap();
        assert_eq!(get(&format!("/v1/leases/{lease}"))["ttl_ms"], ttl_ms, "{name}");
    }
}
