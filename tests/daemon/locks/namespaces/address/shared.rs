//! Tests services with different names that have the same virtual IP.

use std::fs;
use std::process::Command;

use rustix::process::Signal;

use super::{Site, V4, V6, printed};
use crate::locks::namespaces::within;
use crate::support::harness::{
    Process, has, in_namespaces, program, released_quorumctl, signal, wait_until,
};

impl Site {
    fn serve_with(&self, mut quorumctl: Command, host: usize, name: &str, file: &str) -> Process {
        let own = &self.cluster.hosts[host];
        fs::write(own.home.join(name), format!("interface: s\nttl: 1m\n{file}")).unwrap();
        quorumctl.env("QUORUMD_SOCKET", &own.socket);
        quorumctl.args(["service", name, "--config"]).arg(own.home.join(name));
        Process::spawn(&mut within(host, &quorumctl))
    }

    fn serve_as(&self, host: usize, name: &str, file: &str) -> Process {
        self.serve_with(Command::new(program("quorumctl")), host, name, file)
    }

    #[track_caller]
    fn until_listed(&self, text: &str) {
        self.until(text, |_| printed(&mut self.quorumctl(2, "services")).contains(text));
    }
}

#[test]
fn a_renamed_service_waits_for_the_last_host_of_the_old_name() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let old_file = format!("address: {V6}/64");
    let first = site.serve_with(Command::new(released_quorumctl()), 0, "web", &old_file);
    site.until_listed("running");
    let second = site.serve_as(1, "web", &old_file);
    site.until("n2 is a standby", |_| printed(&mut site.quorumctl(2, "status")).contains("  n2\n"));

    // Any address counts, whatever its position and its prefix length.
    let _renamed = site.serve_as(2, "new", &format!("addresses: [{V4}, {V6}]"));
    site.until_listed(&format!("{V6} is in use by the service web on n1"));
    site.until("the renamed service adds no address", |owners| owners == [None, Some(0)]);

    signal(first.0.id(), Signal::TERM);
    site.until("the old name fails over", |owners| owners == [None, Some(1)]);
    site.until_listed(&format!("{V6} is in use by the service web on n2"));

    signal(second.0.id(), Signal::TERM);
    site.until("the new name takes over", |owners| owners == [Some(2); 2]);
}

#[test]
fn services_that_start_together_share_an_address_only_across_segments() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let _supervisors = [
        site.serve_as(0, "a", &format!("addresses: [{V4}, {V6}]\nsegment: east")),
        site.serve_as(1, "b", &format!("addresses: [{V6}, {V4}]\nsegment: east")),
    ];
    site.until("one host has both addresses", |[four, six]| four.is_some() && four == six);
    site.until_listed("is in use by the service");

    let _elsewhere = site.serve_as(2, "c", &format!("address: {V4}\nsegment: west"));
    wait_until("the other segment has the address too", || site.has(2, V4).then_some(()));
    assert_ne!(site.has(0, V4), site.has(1, V4));
}
