//! Tests that one caller cannot delay the others, even if the store is large.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde_json::json;
use tokio::task::JoinHandle;

use super::socket_test::{Server, refused};
use crate::api::Options;

const KEYS: usize = 100_000;

/// Every list once read all keys while it held the lock that the replica needs for each entry. A
/// transaction with 128 reads of the empty prefix once used gigabytes on every member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn lists_and_large_transactions_do_not_delay_writes() {
    let server = Arc::new(Server::start(Options::default()).await);
    let started = Instant::now();
    for first in (0..KEYS).step_by(100) {
        let put = |key: usize| json!({"put": {"key": format!("key/{key}"), "value": ""}});
        let all: Vec<_> = (first..first + 100).map(put).collect();
        server.ask("POST", "/v1/txn", &[], json!({"then": all}).to_string()).await;
    }
    let writing_all = started.elapsed();

    // The refusal comes after a tenth of the keys, however fast this machine is.
    let reads = json!({"then": vec![json!({"get": {"prefix": ""}}); 128]}).to_string();
    let started = Instant::now();
    let problem = refused(&server.ask("POST", "/v1/txn", &[], reads).await, 413, "too_large");
    assert!(started.elapsed() < writing_all, "refused in {:?}", started.elapsed());
    assert!(problem["detail"].as_str().unwrap().contains("10000 keys"), "{problem}");

    // A list of one key costs about as much as reading a key, also while others count all keys.
    let answered: [Arc<AtomicUsize>; 3] = Default::default();
    let paths = ["/v1/kv/key/1", "/v1/kv?prefix=&limit=1", "/v1/kv?prefix=&count_only=true"];
    let readers = paths.into_iter().zip(&answered).map(|(path, answered)| {
        let (server, answered) = (Arc::clone(&server), Arc::clone(answered));
        tokio::spawn(async move {
            loop {
                assert_eq!(server.get(path).await.status, 200);
                answered.fetch_add(1, Ordering::Relaxed);
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    let [reads, lists, _] = &answered;
    let mut writes = 0;
    while reads.load(Ordering::Relaxed) < 500 {
        assert_eq!(server.put("other", "v").await.status / 100, 2);
        writes += 1;
    }
    readers.iter().for_each(JoinHandle::abort);
    let [reads, lists] = [reads, lists].map(|count| count.load(Ordering::Relaxed));
    assert!(lists > reads / 10, "{lists} lists and {reads} reads");
    assert!(writes > reads / 10, "{writes} writes and {reads} reads");

    let deleted = server.ask("DELETE", "/v1/kv?prefix=key/1&timeout=60s", &[], "").await;
    assert_eq!(deleted.json()["deleted"], 11_111);
}
