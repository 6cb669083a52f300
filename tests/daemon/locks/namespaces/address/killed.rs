//! Tests what `unit-stop` and the next supervisor do after the supervisor of a virtual IP was
//! killed. The lease lasts an hour, so nothing that a test waits for happens by expiry.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;

use super::{Site, V4, ip, printed};
use crate::support::harness::{Process, has, in_namespaces, signal, wait_until};

fn site() -> Option<Site> {
    (has(&["ip"]) && in_namespaces(&["--net"])).then(Site::start)
}

fn kill(mut supervisor: Process) {
    signal(supervisor.0.id(), Signal::KILL);
    supervisor.until_ended();
}

impl Site {
    fn notes(&self, host: usize) -> PathBuf {
        self.cluster.hosts[host].home.join("notes")
    }

    fn supervise(&self, host: usize) -> Process {
        let file = self.cluster.hosts[host].home.join("web.yaml");
        fs::write(&file, format!("addresses: [{V4}]\ninterface: s\nttl: 1h")).unwrap();
        fs::create_dir_all(self.notes(host)).unwrap();

        let mut command = self.quorumctl(host, "service web --config");
        Process::spawn(command.arg(file).arg("--notes").arg(self.notes(host)))
    }

    /// Returns the supervisors of these hosts, which have queued in this order.
    fn queue<const N: usize>(&self) -> [Process; N] {
        std::array::from_fn(|host| {
            let supervisor = self.supervise(host);
            self.until("the host has queued", |[owner, _]| {
                owner == Some(0) && self.leases().len() == host + 1
            });
            supervisor
        })
    }

    /// Returns the leases in the election, beginning with that of its leader.
    fn leases(&self) -> Vec<String> {
        let list = printed(&mut self.quorumctl(2, "elect service/web --list"));
        let leases = list.split(" lease ").skip(1);
        leases.map(|rest| rest.split_whitespace().next().unwrap().to_owned()).collect()
    }

    fn guard(&self, host: usize) -> Command {
        let mut command = self.quorumctl(host, "unit-stop --notes");
        command.arg(self.notes(host));
        command
    }

    fn until_on(&self, host: usize) {
        self.until("the address is on the wanted host", |[owner, _]| owner == Some(host));
    }
}

#[test]
#[ignore = "slow"]
fn the_guard_removes_a_killed_standby_from_the_queue_and_hands_the_address_over() {
    let Some(site) = site() else { return };
    let [holder, standby, mut last] = site.queue();
    for (host, supervisor) in [(1, standby), (0, holder)] {
        kill(supervisor);
        printed(&mut site.guard(host));
    }
    assert_eq!(site.leases().len(), 1);
    site.until_on(2);

    signal(last.0.id(), Signal::TERM);
    last.until_ended();
    assert_eq!(fs::read_dir(site.notes(2)).unwrap().count(), 0);
}

#[test]
#[ignore = "slow"]
fn a_supervisor_that_is_killed_between_its_election_and_its_start_blocks_nobody() {
    let Some(site) = site() else { return };
    let [mut holder, elected, _last] = site.queue();
    signal(elected.0.id(), Signal::STOP);
    signal(holder.0.id(), Signal::TERM);
    holder.until_ended();

    kill(elected);
    printed(&mut site.guard(1));
    site.until_on(2);
}

#[test]
fn the_address_stays_while_the_guard_waits_for_the_daemon() {
    let Some(site) = site() else { return };
    let [holder, _standby] = site.queue();
    site.signal_daemon(Signal::STOP);
    kill(holder);

    // Only a renewal by the guard can make the lifetime long again.
    ip(&format!("-n h0 addr change {V4}/32 dev s valid_lft 999 preferred_lft 999"));
    let _guard = Process::spawn(&mut site.guard(0));
    wait_until("the guard renews the address", || {
        let shown = printed(Command::new("ip").args("-n h0 -4 addr show dev s".split(' ')));
        let (_, lifetime) = shown.split_once("/32").expect("the address stays");
        let seconds = lifetime.split_once("valid_lft ")?.1.split_once("sec")?.0;
        (seconds.parse::<u32>().unwrap() > 999).then_some(())
    });

    site.signal_daemon(Signal::CONT);
    site.until_on(1);
}

#[test]
#[ignore = "slow"]
fn the_next_supervisor_releases_the_lease_if_the_guard_could_not() {
    let Some(mut site) = site() else { return };
    let [holder, _standby] = site.queue();
    site.cluster.hosts[0].daemon = None;
    kill(holder);
    printed(&mut site.guard(0));
    assert_eq!(site.owner(V4), None);

    let _next = site.supervise(0);
    site.cluster.run_daemon(0);
    site.until_on(1);
}

#[test]
#[ignore = "slow"]
fn without_a_standby_the_address_waits_for_one_restart_only() {
    let Some(site) = site() else { return };
    let [holder] = site.queue();
    let first = site.leases();
    kill(holder);
    printed(&mut site.guard(0));
    assert_eq!(site.leases(), first);

    let next = site.supervise(0);
    site.until("the address is back under a new lease", |_| {
        let leases = site.leases();
        let is_new = leases.len() == 1 && leases != first;
        is_new && site.has(0, V4)
    });

    kill(next);
    printed(&mut site.guard(0));
    site.until("the address expires without a supervisor", |[owner, _]| owner.is_none());
    printed(&mut site.guard(0));
    assert_eq!(site.leases(), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn the_guard_keeps_a_lease_whose_supervisor_lives_or_whose_address_remains() {
    let Some(site) = site() else { return };
    let [holder, _standby] = site.queue();
    let leases = site.leases();
    printed(&mut site.guard(1));
    assert_eq!(site.leases(), leases);

    kill(holder);
    fs::write(site.notes(0).join("addresses.json"), "damaged").unwrap();
    printed(&mut site.guard(0));
    assert_eq!((site.leases(), site.owner(V4)), (leases, Some(0)));
}

#[test]
#[ignore = "slow"]
fn the_guard_leaves_an_unmanaged_address_alone_and_works_again_after_manage() {
    let Some(site) = site() else { return };
    let [holder, _standby] = site.queue();
    printed(&mut site.quorumctl(2, "unmanage web --wait 2m"));
    kill(holder);
    printed(&mut site.guard(0));
    let shown = printed(Command::new("ip").args("-n h0 -o addr show dynamic".split(' ')));
    assert!(site.has(0, V4) && !shown.contains(&V4.to_string()), "{shown}");

    let next = site.supervise(0);
    printed(&mut site.quorumctl(2, "manage web --wait 2m"));
    site.until("the standby is back", |_| site.leases().len() == 2);
    kill(next);
    printed(&mut site.guard(0));
    site.until_on(1);
}
