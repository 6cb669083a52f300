//! Tests virtual IPs on three hosts with the default times. Each host has the interface `e`
//! for the cluster and `s` for the service, on whose network the test itself is a neighbour.
//! Every wait also checks that no address is on two hosts.
//!
//! ```text
//! QUORUMD_ADDRESS_FAULTS=40 cargo test --test daemon namespaces::address -- --nocapture
//! ```

mod killed;
mod shared;

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use quorumd::server::pki::Authority;
use rustix::process::Signal;

use super::{Net, TestHosts, VOTERS, ip, within};
use crate::support::harness::{CLUSTER, Process, TEST_CONFIG, WAIT_TIMEOUT};
use crate::support::harness::{
    has, in_namespaces, quorumctl, released_quorumctl, signal, wait_until,
};

const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 78, 0, 100));
const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd78, 0, 0, 0, 0, 0, 0, 0x100));

#[derive(Clone, Copy, Debug)]
enum Fault {
    NoCarrier,
    /// A signal to `quorumctl`.
    Keeper(Signal),
    Daemon(Signal),
    Cut,
    /// The worst case: `quorumctl` stops after the last renewal that its lease allows, and another
    /// address postpones the check of the kernel.
    CutThenStopped,
}

/// An ordinary run has the first four.
const FAULTS: [Fault; 8] = [
    Fault::NoCarrier,
    Fault::Keeper(Signal::TERM),
    Fault::Keeper(Signal::KILL),
    Fault::CutThenStopped,
    Fault::Keeper(Signal::STOP),
    Fault::Daemon(Signal::STOP),
    Fault::Daemon(Signal::KILL),
    Fault::Cut,
];

struct Site {
    cluster: TestHosts,
    /// An idle process on each host, through which /proc shows the addresses of this host.
    anchors: Vec<Process>,
}

fn mac(host: usize) -> String {
    format!("02:00:00:00:00:0{host}")
}

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

impl Site {
    fn start() -> Self {
        let net = Net::make();
        ip("link add name service address 02:00:00:00:01:00 type bridge");
        ip("link set service up");
        ip("addr add 10.78.0.99/24 dev service");
        ip("addr add fd78::99/64 dev service nodad");
        let mut anchors = Vec::new();
        for host in 0..VOTERS {
            ip(&format!("link add s{host} type veth peer name s netns h{host}"));
            ip(&format!("link set s{host} master service up"));
            ip(&format!("-n h{host} link set s address {} up", mac(host)));
            ip(&format!("-n h{host} addr add 10.78.0.{}/24 dev s", host + 1));
            ip(&format!("-n h{host} addr add fd78::{}/64 dev s nodad", host + 1));
            anchors.push(Process::spawn(&mut within(host, Command::new("sleep").arg("1d"))));
        }
        let authority = Authority::create(CLUSTER).unwrap();
        let config = TEST_CONFIG.replace("raft:", "# raft:");
        Self { cluster: TestHosts::start_voters(net, &authority, config), anchors }
    }

    fn quorumctl(&self, host: usize, line: &str) -> Command {
        let mut command = quorumctl(&self.cluster.hosts[host].socket);
        within(host, command.args(line.split(' ')))
    }

    /// `more`: further lines of the file.
    fn serve(&self, host: usize, address: IpAddr, more: &str) -> Process {
        let (name, length) = if address.is_ipv4() { ("four", 24) } else { ("six", 64) };
        let home = &self.cluster.hosts[host].home;
        let text = format!("address: {address}/{length}\ninterface: s\n{more}");
        fs::write(home.join(name), text).unwrap();
        let log = File::options().create(true).append(true).open(home.join("address.log"));
        let mut command = self.quorumctl(host, &format!("service {name} --config"));
        Process::spawn(command.arg(home.join(name)).stderr(log.unwrap()))
    }

    fn log(&self, host: usize) -> String {
        fs::read_to_string(self.cluster.hosts[host].home.join("address.log")).unwrap()
    }

    fn has(&self, host: usize, address: IpAddr) -> bool {
        let (table, entry) = match address {
            IpAddr::V4(address) => ("fib_trie", format!("-- {address}\n")),
            IpAddr::V6(address) => ("if_inet6", format!("{:032x}", address.to_bits())),
        };
        let path = format!("/proc/{}/net/{table}", self.anchors[host].0.id());
        fs::read_to_string(path).unwrap().contains(&entry)
    }

    fn owner(&self, address: IpAddr) -> Option<usize> {
        let owners: Vec<usize> = (0..VOTERS).filter(|host| self.has(*host, address)).collect();
        // The second look tells an overlap from a move between two looks.
        assert!(owners.len() < 2 || !self.has(owners[0], address), "{address} is on {owners:?}");
        owners.last().copied()
    }

    /// Waits until the owners of both addresses are as wanted.
    #[track_caller]
    fn until(&self, what: &str, wanted: impl Fn([Option<usize>; 2]) -> bool) {
        wait_until(what, || wanted([V4, V6].map(|address| self.owner(address))).then_some(()));
    }

    /// Waits until both addresses are on `host` and respond. The test sends nothing before its
    /// kernel knows the new host, which only an announcement can have told it.
    #[track_caller]
    fn until_announced(&self, host: usize) {
        self.until("both addresses are announced", |owners| {
            owners == [Some(host); 2]
                && [V4, V6].iter().all(|address| {
                    let arguments = ["neigh", "show", &address.to_string()];
                    let known = printed(Command::new("ip").args(arguments));
                    known.is_empty() || known.contains(&mac(host))
                })
        });
        for address in [V4, V6] {
            let answer = TcpStream::connect_timeout(&(address, 9).into(), WAIT_TIMEOUT);
            assert_eq!(answer.unwrap_err().kind(), ErrorKind::ConnectionRefused, "{address}");
        }
    }

    fn signal_daemon(&self, sent: Signal) {
        signal(self.cluster.hosts[0].daemon.as_ref().unwrap().0.id(), sent);
    }

    /// Lets a fault happen to the first host.
    fn inflict(&self, fault: Fault, keepers: &[Process]) {
        match fault {
            Fault::NoCarrier => ip("link set s0 down"),
            Fault::Keeper(sent) => keepers.iter().for_each(|it| signal(it.0.id(), sent)),
            Fault::Daemon(sent) => self.signal_daemon(sent),
            Fault::Cut => self.cluster.net.cut(0),
            Fault::CutThenStopped => {
                let before = self.log(0).len();
                self.inflict(Fault::Cut, keepers);
                self.until("the renewals end", |owners| {
                    self.log(0)[before..].contains("vanishes") || owners != [Some(0); 2]
                });
                let last = Instant::now();
                self.inflict(Fault::Keeper(Signal::STOP), keepers);
                self.until("the lifetime is nearly over", |_| {
                    last.elapsed() > Duration::from_millis(900)
                });
                ip("-n h0 addr replace 10.79.0.1/32 dev s");
                ip("-n h0 addr replace fd79::1/128 dev s nodad");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn an_address_moves_to_the_best_host_and_is_never_on_two() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let mut site = Site::start();
    let serve = |site: &Site, host: usize| {
        [V4, V6].map(|it| site.serve(host, it, &format!("priority: {}\npreempt: true", 9 - host)))
    };
    let [_third, _second, mut keepers] = [2, 1, 0].map(|host| serve(&site, host));
    let count = std::env::var("QUORUMD_ADDRESS_FAULTS").map_or(4, |it| it.parse().unwrap());
    for fault in FAULTS.into_iter().cycle().take(count) {
        site.until_announced(0);
        site.until("the status shows the address, and who is next", |_| {
            let status = printed(&mut site.quorumctl(2, "status"));
            status.contains("four     n1  10.78.0.100/24 dev s  n2, n3")
        });
        let begun = Instant::now();
        site.inflict(fault, &keepers);
        site.until("the addresses are gone", |owners| !owners.contains(&Some(0)));
        let gone = begun.elapsed();
        site.until_announced(1);
        eprintln!("{fault:?}: gone after {gone:.2?}, answer after {:.2?}", begun.elapsed());
        ip("link set s0 up");
        site.cluster.net.heal(0);
        match fault {
            Fault::Keeper(Signal::KILL | Signal::TERM) => keepers = serve(&site, 0),
            Fault::Daemon(Signal::KILL) => site.cluster.run_daemon(0),
            Fault::Daemon(_) => site.signal_daemon(Signal::CONT),
            _ => site.inflict(Fault::Keeper(Signal::CONT), &keepers),
        }
    }
    site.until_announced(0);
    let route = printed(Command::new("ip").args("-n h0 route get fd78::101".split(' ')));
    assert!(route.contains("src fd78::1 ") && !route.contains("expires"), "{route}");
}

#[test]
fn an_address_is_listed_and_moves_between_supervisors_of_two_versions() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let until_listed = |holder: usize, next: &str| {
        site.until("the status shows the address", |[owner, _]| {
            let status = printed(&mut site.quorumctl(2, "status"));
            let row = format!("four     n{}  {V4}", holder + 1);
            owner == Some(holder)
                && status.lines().any(|it| it.starts_with(&row) && it.ends_with(next))
        });
    };

    let host = &site.cluster.hosts[0];
    fs::write(host.home.join("four"), format!("address: {V4}/24\ninterface: s")).unwrap();
    let mut released = Command::new(released_quorumctl());
    released.env("QUORUMD_SOCKET", &host.socket);
    released.args(["service", "four", "--config"]).arg(host.home.join("four"));
    let _released = Process::spawn(&mut within(0, &released));
    until_listed(0, "");
    let current = site.serve(1, V4, "");
    until_listed(0, "n2");

    ip("link set s0 down");
    until_listed(1, "");
    ip("link set s0 up");
    until_listed(1, "n1");
    drop(current);
    until_listed(0, "");
}

#[test]
fn an_address_follows_a_key_or_a_service_and_leaves_a_foreign_one_alone() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let run = |line: &str| printed(&mut site.quorumctl(2, line));
    ip("-n h0 addr add 10.78.0.100/24 dev s");
    run("put /db/leader n1\n");
    let _keepers = [
        site.serve(0, V4, "follows: {key: /db/leader}"),
        site.serve(1, V4, "follows: {key: /db/leader, value: pg-2}"),
        site.serve(0, V6, "follows: {lock: a/b%}"),
        site.serve(1, V6, "follows: {lock: a/b%}"),
    ];
    site.until("the foreign address is reported", |_| site.log(0).contains(" already"));
    ip("-n h0 addr del 10.78.0.100/24 dev s");
    site.until("the key names the first host", |owners| owners == [Some(0), None]);
    run("put /db/leader pg-2");
    let service =
        |host| Process::spawn(&mut site.quorumctl(host, "lock a/b% --interface s -- sleep 1d"));
    let _first = service(0);
    site.until("each is with what it follows", |owners| owners == [Some(1), Some(0)]);
    let _second = service(1);
    ip("link set s0 down");
    site.until("the service moves with its address", |owners| owners == [Some(1), Some(1)]);
    run("pause six");
    assert_eq!(site.owner(V6), None);
    run("delete /db/leader");
    site.until("no host has an address", |owners| owners == [None, None]);
}

#[test]
fn an_address_never_harms_its_host_and_returns_after_a_change_of_the_interface() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    // Only a change of the interface makes a supervisor with this lease act within the test's time.
    let mut supervisors = [V4, V6].map(|it| site.serve(0, it, "ttl: 1h"));
    site.until_announced(0);
    let source = || printed(Command::new("ip").args("-n h0 route get 10.78.0.99".split(' ')));
    ip("-n h0 addr flush dev s");
    site.until("both are back", |owners| owners == [Some(0); 2]);
    wait_until("the subnet is reached without an own address", || {
        let routes = printed(Command::new("ip").args("-n h0 route show dev s".split(' ')));
        routes.contains("10.78.0.0/24").then_some(())
    });
    ip("-n h0 addr add 10.78.0.1/24 dev s");
    assert!(source().contains("src 10.78.0.1 "), "{}", source());

    ip(&format!("-n h0 link set s address {}", mac(7)));
    wait_until("the neighbours know the new hardware address", || {
        let known = printed(Command::new("ip").args(["neigh", "show"]));
        (known.matches(&mac(7)).count() >= 2).then_some(())
    });
    for supervisor in &mut supervisors {
        signal(supervisor.0.id(), Signal::TERM);
        supervisor.until_ended();
    }
    let routes = printed(Command::new("ip").args("-n h0 route show dev s".split(' ')));
    assert!(source().contains("src 10.78.0.1 ") && routes.lines().count() == 1, "{routes}");
}

#[test]
#[ignore = "slow"]
fn an_address_outlasts_a_flap_of_its_link_but_not_the_removal_of_its_interface() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let _holders = [V4, V6].map(|it| site.serve(0, it, "ttl: 1h"));
    site.until_announced(0);
    let _standbys = [V4, V6].map(|it| site.serve(1, it, "ttl: 1h"));
    let until_both_are = |state: &str| {
        site.until(state, |_| {
            printed(&mut site.quorumctl(2, "services")).matches(state).count() == 2
        });
    };

    // The first loses the carrier, and the second also makes the kernel drop the IPv6 address.
    for link in ["link set s0", "-n h0 link set s"] {
        until_both_are(" running ");
        ip(&format!("{link} down"));
        until_both_are(" starting ");
        ip(&format!("{link} up"));
        site.until("both are back", |owners| owners == [Some(0); 2]);
    }
    until_both_are(" running ");
    assert!(!site.log(0).contains("gave up"), "{}", site.log(0));

    ip("link del s0");
    site.until_announced(1);
}

/// Behind a slow link, every confirmation is a little late, and each must not add two lines.
#[test]
fn a_late_confirmation_is_reported_as_over_only_after_a_second() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let _supervisor = site.serve(0, V4, "");
    let is_reported_up = || {
        let log = site.log(0);
        log.rfind("is on this host") > log.rfind("vanishes").max(log.rfind("gave up"))
    };
    site.until("the address is reported", |_| is_reported_up());

    let paused_at = Instant::now();
    site.signal_daemon(Signal::STOP);
    site.until("the confirmation is late", |_| !is_reported_up());
    site.signal_daemon(Signal::CONT);
    site.until("the address is reported again", |_| is_reported_up());

    assert!(paused_at.elapsed() >= Duration::from_secs(1), "{}", site.log(0));
}

#[test]
fn an_outage_of_an_address_leaves_a_line_in_the_log() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    let supervisor = site.serve(0, V4, "");
    site.until("the address is up", |[owner, _]| owner.is_some());

    signal(supervisor.0.id(), Signal::STOP);
    site.until("the address has expired", |[owner, _]| owner.is_none());
    signal(supervisor.0.id(), Signal::CONT);

    // On a busy machine, the lease may have ended too.
    site.until("the outage is logged", |_| {
        let log = site.log(0);
        log.contains("ms after it expired") || log.contains("gave up")
    });
}

#[test]
#[ignore = "slow"]
fn an_address_for_which_another_machine_answers_is_a_problem() {
    if !has(&["ip"]) || !in_namespaces(&["--net"]) {
        return;
    }
    let site = Site::start();
    ip("-n h1 addr add 10.78.0.100/24 dev s");
    ip("-n h1 addr add fd78::100/64 dev s nodad");
    let _supervisors = [V4, V6].map(|it| site.serve(0, it, ""));
    let conflicts = || {
        let list = printed(&mut site.quorumctl(2, "services"));
        list.matches(&format!("another machine ({}) answers for", mac(1))).count()
    };
    wait_until("both conflicts are shown", || (conflicts() == 2).then_some(()));
    ip("-n h1 addr del 10.78.0.100/24 dev s");
    ip("-n h1 addr del fd78::100/64 dev s");
    wait_until("both have ended", || (conflicts() == 0).then_some(()));
}
