//! Tests that a lasting condition does not fill the log of an agent.

use std::os::unix::net::UnixStream;

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::port::one_voter;
use crate::support::agents::ALL;
use crate::support::harness::wait_until;

#[test]
#[ignore = "slow"]
fn a_lack_of_descriptors_is_logged_a_few_times_and_then_counted() {
    let site = one_voter(&[("shop", ALL)]);
    let agent = site.agent("shop", "pod");
    let pid = Pid::from_child(&agent.process.as_ref().unwrap().0);
    prlimit(Some(pid), Resource::Nofile, Rlimit { current: Some(40), maximum: Some(40) }).unwrap();

    let leaked = Vec::from_iter((0..60).map(|_| UnixStream::connect(&agent.socket).unwrap()));
    let is_count = |line: &&str| line.contains("a warning was repeated");
    let lines = wait_until("the count is logged", || {
        let log = agent.log();
        let lines = Vec::from_iter(log.lines().filter(|it| it.contains("cannot accept")));
        lines.iter().position(is_count)
    });
    assert_eq!(lines, 3);

    drop(leaked);
    agent.until_ready();
}
