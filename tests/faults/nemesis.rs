//! Injects faults into processes, disks, clocks, DNS and the network, and heals them.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;

use quorumd::base::Rng;
use rustix::process::Signal;

use crate::cluster::{Claim, Cluster, HOSTS, Part, repeat_until};
use crate::history::{Event, MILLISECOND, SECOND, Time, now, time_until};
use crate::machine::clone::ClonedHost;
use crate::machine::disk::{GarbledPages, USUAL_FREE_BYTES, USUAL_SYNC_TIME};
use crate::machine::dns::Resolver;
use crate::machine::host::{Host, send_signal};
use crate::machine::network::{Effect, Rule};
use crate::machine::programs::Program;
use crate::machine::run_tool;
use crate::support::http::try_ask;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// SIGKILL for one program, or for the guard of `quorumctl`.
    Kill,
    /// SIGSTOP for one program, or for the guard of `quorumctl`.
    Pause,
    /// SIGTERM for one program.
    Restart,
    /// SIGSTOP for all processes of a host.
    Freeze,
    PowerCut,
    /// A power cut on all hosts at once, except those that stay frozen or have a paused program.
    Blackout,
    /// Separates a host from all others, in one direction or in both.
    Isolate,
    /// Separates two groups of hosts. A host that is in neither group reaches both.
    Partition,
    /// The interface of a host goes down, which its kernel notices.
    LinkDown,
    Loss,
    Delay,
    NarrowLink,
    /// A firewall forgets the connections of one host, or of all. It admits new ones.
    ForgetConnections,
    /// The path to a host silently drops large packets.
    SmallMtu,
    /// Writes of 256 KiB, for which slow hosts need snapshots.
    Flood,
    /// The free space falls below the daemon's reserve.
    LowDisk,
    FullDisk,
    SlowDisk,
    /// Every fsync takes up to four seconds, on all hosts whose disks have no other fault.
    SlowStorage,
    HungDisk,
    /// Nothing can be written to the file systems of the daemon and the agent.
    FrozenFiles,
    StepDate,
    /// Restarts a daemon with clocks that NTP slews at its greatest rate, or no longer slews.
    SlewClock,
    /// Boots a copy of a host's disk at another address, at once and again when it is outdated.
    Clone,
    /// The DNS faults hit one host, or all.
    SlowDns,
    StaleDns,
    DnsDown,
    /// A power cut, after which the host has another IP address.
    NewAddress,
    /// A reboot with a clock that NTP corrects only later.
    WrongBootClock,
}

use Fault::*;

impl Fault {
    #[rustfmt::skip]
    pub const ALL: [Self; 24] = [
        Kill, Pause, Restart, Freeze, PowerCut, Blackout,
        Isolate, Partition, LinkDown, Loss, Delay, NarrowLink, ForgetConnections, SmallMtu, Flood,
        LowDisk, FullDisk, SlowDisk, SlowStorage, HungDisk, FrozenFiles,
        StepDate, SlewClock, Clone,
    ];
    /// The further faults of a declared cluster.
    pub const DECLARED: [Self; 5] = [SlowDns, StaleDns, DnsDown, NewAddress, WrongBootClock];
    /// The faults that one host can have for good.
    pub const LASTING: [Self; 6] = [Freeze, PowerCut, Isolate, LowDisk, FullDisk, HungDisk];

    fn part(self) -> Option<Part> {
        match self {
            Kill | Pause | Restart | Freeze | PowerCut | LinkDown | SlewClock | NewAddress
            | WrongBootClock => Some(Part::Processes),
            LowDisk | FullDisk => Some(Part::DiskSpace),
            SlowDisk | HungDisk | FrozenFiles => Some(Part::DiskSpeed),
            StepDate => Some(Part::Date),
            Blackout | Isolate | Partition | Loss | Delay | NarrowLink | Flood | Clone => None,
            ForgetConnections | SmallMtu => None,
            // These claim each host that they hit.
            SlowStorage | SlowDns | StaleDns | DnsDown => None,
        }
    }

    fn can_break_links(self) -> bool {
        !matches!(self, Flood | LowDisk | SlowDisk | Clone)
    }
}

/// Ends a fault.
pub type Heal<'a> = Box<dyn FnOnce() + 'a>;

/// Injects one fault after the other. A run has several nemeses.
pub struct Nemesis<'a> {
    pub cluster: &'a Cluster,
    pub rng: Rng,
}

pub fn choose<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Returns one of the ways in which DNS can be down.
pub fn broken_resolver(rng: &mut Rng) -> Resolver {
    [Resolver::Silent, Resolver::Failing, Resolver::Empty][rng.below(3) as usize].clone()
}

impl<'a> Nemesis<'a> {
    pub fn run(&mut self, faults: &[Fault], end: Time) {
        let wait_until = |time: Time| sleep(time_until(time.min(end)));
        let mut seeds = self.rng.fork();
        loop {
            // A fault that is skipped must not change the later ones.
            self.rng = seeds.fork();
            wait_until(now() + self.rng.below(5_000).cast_signed() * MILLISECOND);
            let (fault, longest) = (choose(&mut self.rng, faults), [1_000, 4_000, 10_000]);
            let longest = choose(&mut self.rng, &longest);
            let span = self.rng.between(300, longest).cast_signed() * MILLISECOND;
            let host = self.cluster.victim(&mut self.rng);
            let _links = fault.can_break_links().then(|| self.cluster.links.read().unwrap());
            if now() >= end {
                return;
            }
            let Some(_claim) = self.claim(fault, host, 0) else { continue };
            let heal = self.inject(fault, host, (now() + span).min(end));
            wait_until(now() + span);
            heal();
            host.recorder.note(format!("end of {fault:?}"));
        }
    }

    /// Injects a fault that never heals. Returns false if the host is not free for it.
    pub fn damage(&mut self, fault: Fault, host: &'a Arc<Host>) -> bool {
        self.cluster.allows_new_addresses.store(false, Ordering::Relaxed);
        let _links = self.cluster.links.read().unwrap();
        let Some(claim) = self.claim(fault, host, 15) else { return false };
        host.recorder.note("the next fault never heals");
        let heal = self.inject(fault, host, Time::MAX);
        std::mem::forget((claim, heal));
        true
    }

    fn claim(&self, fault: Fault, host: &Host, patience: Time) -> Option<Option<Claim<'a>>> {
        fault.part().map_or(Some(None), |part| self.cluster.claim(host, part, patience).map(Some))
    }

    fn inject(&mut self, fault: Fault, host: &'a Arc<Host>, end: Time) -> Heal<'a> {
        let at = now();
        let (detail, heal): (String, Heal<'a>) = match fault {
            Kill | Pause | Restart => self.signal_process(fault, host),
            Freeze => {
                host.freeze();
                (String::new(), Box::new(|| host.thaw()))
            }
            PowerCut => self.cut_power(vec![host], Vec::new()),
            Blackout => {
                let claim = |host: &'a Arc<Host>| {
                    Some((host, self.cluster.claim(host, Part::Processes, 3)?))
                };
                let (hosts, claims) = self.cluster.hosts.iter().filter_map(claim).unzip();
                self.cut_power(hosts, claims)
            }
            Isolate | Partition | Loss | Delay | NarrowLink | SmallMtu => {
                self.disturb_network(fault, host)
            }
            ForgetConnections => {
                let hosts =
                    if self.rng.chance(1, 2) { vec![host.index] } else { (0..HOSTS).collect() };
                self.cluster.network.forget_connections(&hosts);
                (format!("of {} hosts", hosts.len()), Box::new(|| ()))
            }
            LinkDown => {
                let set = |state| run_tool(&format!("ip -n {} link set eth0 {state}", host.name));
                set("down");
                (String::new(), Box::new(move || set("up")))
            }
            Clone => return self.clone_host(host),
            SlowDns | StaleDns | DnsDown => self.disturb_dns(fault, host),
            NewAddress => {
                if !self.cluster.allows_new_addresses.load(Ordering::Relaxed) {
                    return Box::new(|| ());
                }
                let (_, heal) = self.cut_power(vec![host], Vec::new());
                (self.cluster.network.renumber(host.index, &mut self.rng).to_string(), heal)
            }
            WrongBootClock => {
                let Some(date) = self.cluster.claim(host, Part::Date, 0) else {
                    return Box::new(|| ());
                };
                let hours = choose(&mut self.rng, &[-200 * 24, -8, 8]);
                let (_, power_on) = self.cut_power(vec![host], Vec::new());
                host.set_date_offset(hours * 3_600);
                power_on();
                let heal = move || {
                    host.set_date_offset(0);
                    drop(date);
                };
                (format!("off by {hours} h"), Box::new(heal))
            }
            Flood => (String::new(), flood(host, end)),
            LowDisk | FullDisk => {
                let mebibytes = if fault == LowDisk { self.rng.between(8, 60) } else { 0 };
                host.disk.set_free_bytes(mebibytes << 20);
                let heal = || host.disk.set_free_bytes(USUAL_FREE_BYTES);
                (format!("{mebibytes} MiB free"), Box::new(heal))
            }
            SlowDisk | HungDisk => {
                let slow = Duration::from_millis(self.rng.between(30, 500));
                let time = if fault == SlowDisk { slow } else { Duration::from_secs(86_400) };
                host.disk.set_sync_time(time);
                (format!("{time:?}"), Box::new(|| host.disk.set_sync_time(USUAL_SYNC_TIME)))
            }
            SlowStorage => self.slow_down_storage(),
            FrozenFiles => {
                host.freeze_files();
                (String::new(), Box::new(|| host.thaw_files()))
            }
            StepDate => {
                let seconds = choose(&mut self.rng, &[-86_400, -3_600, -7, 7, 3_600, 86_400]);
                host.set_date_offset(seconds);
                (format!("by {seconds} s"), Box::new(|| host.set_date_offset(0)))
            }
            SlewClock => {
                let percent = choose(&mut self.rng, &[-9, 0, 9]);
                host.state().slew_percent = percent;
                let daemon = host.state().pid(Program::Daemon);
                daemon.inspect(|daemon| host.terminate(*daemon));
                (format!("by {percent} %"), Box::new(|| ()))
            }
        };
        let at = if fault == Blackout { now() } else { at };
        host.recorder.record_at(at, Event::Fault { kind: format!("{fault:?}"), detail });
        heal
    }

    fn clone_host(&self, host: &'a Host) -> Heal<'a> {
        let cluster = self.cluster;
        let is_allowed = || cluster.allows_new_addresses.load(Ordering::Relaxed);
        let links = is_allowed().then(|| cluster.links.write().unwrap());
        let connect = || repeat_until(now() + 10 * SECOND, || cluster.is_connected().then_some(()));
        if links.is_none() || !is_allowed() || connect().is_none() {
            return Box::new(|| ());
        }

        host.recorder.record(Event::Fault { kind: format!("{Clone:?}"), detail: String::new() });
        let clone = ClonedHost::new(host, &cluster.network);
        let boot = move || {
            if let Err(message) = clone.boot(&cluster.results.join("clone.log")) {
                let detail = format!("the clone was not refused: {message}");
                host.recorder.record(Event::Crashed { detail });
            }
        };
        boot();
        Box::new(move || {
            boot();
            // The clone must be gone before the next one is created.
            drop((boot, links));
        })
    }

    fn signal_process(&mut self, fault: Fault, host: &'a Host) -> (String, Heal<'a>) {
        let any = choose(&mut self.rng, &Program::ALL);
        let program =
            choose(&mut self.rng, &[any, any, Program::Daemon, Program::Daemon, Program::Lock]);
        let wants_guard = self.rng.chance(1, 2) && matches!(program, Program::Lock | Program::Job);
        let Some(parent) = host.state().pid(program) else {
            return (format!("{program:?}, which does not run"), Box::new(|| ()));
        };
        let guard = wants_guard.then(|| guard_of(parent)).flatten();
        let process = guard.unwrap_or(parent);
        let detail = format!("{}{program:?}", guard.map_or("", |_| "the guard of "));
        let is_client = matches!(program, Program::Holders | Program::Python);
        match fault {
            Pause => send_signal(process, Signal::STOP),
            Restart if !is_client => host.terminate(process),
            _ => host.kill(process),
        }
        (detail, Box::new(move || send_signal(process, Signal::CONT)))
    }

    fn cut_power(
        &mut self,
        hosts: Vec<&'a Arc<Host>>,
        claims: Vec<Claim<'a>>,
    ) -> (String, Heal<'a>) {
        hosts.iter().for_each(|host| host.disconnect());
        hosts.iter().for_each(|host| host.power_off(&mut self.rng.fork(), GarbledPages));
        let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
        let heal = move || {
            hosts.into_iter().for_each(Host::power_on);
            drop(claims);
        };
        (format!("of {}", names.join(" ")), Box::new(heal))
    }

    fn slow_down_storage(&mut self) -> (String, Heal<'a>) {
        let cluster = self.cluster;
        let claim = |host: &'a Arc<Host>| Some((host, cluster.claim(host, Part::DiskSpeed, 0)?));
        let claimed: Vec<_> = cluster.hosts.iter().filter_map(claim).collect();

        let time = Duration::from_millis(self.rng.between(500, 4_000));
        claimed.iter().for_each(|(host, _)| host.disk.set_sync_time(time));
        let detail = format!("{time:?} on {} hosts", claimed.len());
        let heal = move || {
            claimed.iter().for_each(|(host, _)| host.disk.set_sync_time(USUAL_SYNC_TIME));
        };
        (detail, Box::new(heal))
    }

    fn disturb_dns(&mut self, fault: Fault, host: &Host) -> (String, Heal<'a>) {
        let cluster = self.cluster;
        let resolver = match fault {
            SlowDns => Resolver::Slow(Duration::from_millis(self.rng.between(500, 4_500))),
            StaleDns => Resolver::Stale(cluster.network.records()),
            _ => broken_resolver(&mut self.rng),
        };
        let hits_all = self.rng.chance(2, 3);
        let hit = cluster.hosts.iter().filter(|other| hits_all || other.index == host.index);
        let claimed: Vec<_> =
            hit.filter_map(|host| Some((host, cluster.claim(host, Part::Dns, 0)?))).collect();

        claimed.iter().for_each(|(host, _)| host.state().resolver = resolver.clone());
        let names: Vec<&str> = claimed.iter().map(|(host, _)| host.name.as_str()).collect();
        let heal = move || {
            claimed.iter().for_each(|(host, _)| host.state().resolver = Resolver::Healthy);
        };
        (format!("on {}: {resolver:?}", names.join(" ")), Box::new(heal))
    }

    fn disturb_network(&mut self, fault: Fault, host: &Host) -> (String, Heal<'a>) {
        let (mut near, mut far) = (vec![host.index], Vec::new());
        for other in (0..HOSTS).filter(|other| *other != host.index) {
            match if fault == Partition { self.rng.below(4) } else { 2 } {
                0 => near.push(other),
                1 => {}
                _ => far.push(other),
            }
        }
        let effect = match fault {
            Loss => Effect::Loss { percent: self.rng.between(2, 40) },
            Delay => Effect::Delay { milliseconds: self.rng.between(5, 600) },
            NarrowLink => Effect::Narrow { megabits: self.rng.between(1, 20) },
            SmallMtu => Effect::Mtu { bytes: choose(&mut self.rng, &[1_280, 1_400, 1_450]) },
            _ => Effect::Loss { percent: 100 },
        };
        let outgoing = Rule { from: near.clone(), to: far.clone(), effect };
        let incoming = Rule { from: far.clone(), to: near.clone(), effect };
        let (arrow, rules) = match self.rng.below(4) {
            0 => ("->", vec![outgoing]),
            1 => ("<-", vec![incoming]),
            _ => ("<->", vec![outgoing, incoming]),
        };
        let names = |hosts: &[usize]| hosts.iter().map(|it| format!("h{} ", it + 1)).collect();
        let (near, far): (String, String) = (names(&near), names(&far));
        let network = &self.cluster.network;
        let ids: Vec<u64> = rules.into_iter().map(|rule| network.add_rule(rule)).collect();
        let heal = || ids.into_iter().for_each(|id| network.remove_rule(id));
        (format!("{near}{arrow} {far}{effect:?}"), Box::new(heal))
    }
}

/// Returns the child of `quorumctl` that runs the same program.
fn guard_of(parent: u32) -> Option<u32> {
    let program = |process: u32| fs::read_link(format!("/proc/{process}/exe")).ok();
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).ok()?;
    let mut children = children.split_whitespace().map(|child| child.parse().unwrap());
    children.find(|child| program(*child) == program(parent))
}

fn flood(host: &Host, end: Time) -> Heal<'static> {
    let socket = host.socket();
    std::thread::spawn(move || {
        for key in (0..4).cycle().take_while(|_| now() < end) {
            // The history has nothing to say about these keys.
            let _ = try_ask(&socket, &format!("PUT /v1/kv/bulk/{key}"), &[], &vec![7; 256 << 10]);
            sleep(Duration::from_millis(150));
        }
    });
    Box::new(|| ())
}
