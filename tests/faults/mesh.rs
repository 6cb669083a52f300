//! Checks that silent links are replaced behind proxies, but never given to a copy.

use quorumd::base::Rng;

use crate::cluster::{Cluster, HOSTS, repeat_until};
use crate::history::{MILLISECOND, SECOND, Time, now};
use crate::machine::clone::ClonedHost;
use crate::machine::disk::WholePages;
use crate::machine::host::Host;
use crate::machine::programs::{Program, Version};
use crate::operator::{FIRST_VOTERS, Operator};
use crate::support::harness::test_directory;
use crate::support::http::try_ask;

/// Leaves room for a busy machine. A proxy's kernel needs a quarter of an hour.
const RECOVERY_TIME: Time = 30 * SECOND;
/// Twice as long as a member that has moved needs to take over its links.
const PAUSE: Time = 12 * SECOND;

fn with_proxies(version: &Version, test: impl FnOnce(Operator<'_>)) {
    let (results, mut rng) = (test_directory(), Rng::new(1));
    let mut cluster = Cluster::new(results.path(), version, rng.fork());
    cluster.programs = [Program::Daemon].into();
    cluster.hosts.iter().for_each(Host::add_proxy);
    test(Operator { cluster: &cluster, rng, deadline: now() + 90 * SECOND });
}

/// Waits until every host has written a key, and prints how long that took.
fn until_all_write(cluster: &Cluster, after: &str) {
    let began = now();
    for host in &cluster.hosts {
        let written = repeat_until(began + RECOVERY_TIME, || {
            let response = try_ask(&host.socket(), "PUT /v1/kv/k?timeout=500ms", &[], b"").ok()?;
            (response.status < 300).then_some(())
        });
        assert!(written.is_some(), "{} cannot write after {after}", host.name);
    }
    eprintln!("all hosts write {} ms after {after}", (now() - began) / MILLISECOND);
}

fn follower(cluster: &Cluster) -> usize {
    let leader = repeat_until(now() + RECOVERY_TIME, || cluster.leader()).expect("a leader");
    (leader.index + 1) % FIRST_VOTERS
}

pub fn forget_connections(version: &Version) {
    with_proxies(version, |operator| {
        let cluster = operator.cluster;
        operator.declare().unwrap();
        until_all_write(cluster, "the start");

        cluster.network.forget_connections(&Vec::from_iter(0..HOSTS));
        until_all_write(cluster, "the firewall has forgotten their connections");
    });
}

pub fn move_voter(version: &Version) {
    with_proxies(version, |mut operator| {
        let cluster = operator.cluster;
        operator.declare().unwrap();
        until_all_write(cluster, "the start");

        let host = &cluster.hosts[follower(cluster)];
        host.power_off(&mut operator.rng, WholePages);
        cluster.network.renumber(host.index, &mut operator.rng);
        host.power_on();
        until_all_write(cluster, "a voter has moved");
    });
}

pub fn pause_original_beside_its_copy(version: &Version) {
    with_proxies(version, |operator| {
        let cluster = operator.cluster;
        operator.bootstrap().unwrap();
        operator.insist("all links", || cluster.is_connected().then_some(())).unwrap();

        let original = &cluster.hosts[follower(cluster)];
        original.freeze();
        let copy = ClonedHost::new(original, &cluster.network);
        let log = cluster.results.join("clone.log");
        let daemon = copy.start(&log);
        operator.insist("a refusal of the copy", || copy.is_refused().then_some(())).unwrap();
        let links = repeat_until(now() + PAUSE, || copy.has_link().then(|| copy.links()));
        assert_eq!(links, None, "the copy was admitted");

        original.thaw();
        copy.until_refused_for_good(daemon, &log).unwrap();
        until_all_write(cluster, "the copy has ended");
    });
}
