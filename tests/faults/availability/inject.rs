//! Gives the victim of a round its fault, and heals it.

use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use quorumd::base::Rng;

use super::runaway;
use super::scenario::{CANDIDATES, Fault, OBSERVER};
use crate::cluster::{Cluster, HOSTS, repeat_until};
use crate::history::{SECOND, now};
use crate::machine::disk::{GarbledPages, USUAL_FREE_BYTES, USUAL_SYNC_TIME};
use crate::machine::host::Host;
use crate::machine::network::{Effect, Rule};
use crate::machine::programs::Program;
use crate::machine::run_tool;
use crate::nemesis::Heal;
use crate::support::http::try_ask;

const DROP: Effect = Effect::Loss { percent: 100 };

pub fn inject<'a>(
    cluster: &'a Cluster,
    fault: Fault,
    host: &'a Arc<Host>,
    rng: &mut Rng,
) -> Heal<'a> {
    let outgoing = |effect| Rule { from: vec![host.index], to: (0..HOSTS).collect(), effect };
    let incoming = |effect| Rule { from: (0..HOSTS).collect(), to: vec![host.index], effect };
    let daemon = host.state().pid(Program::Daemon);
    match fault {
        Fault::Crash => {
            daemon.inspect(|daemon| host.kill(*daemon));
            Box::new(|| ())
        }
        Fault::Restart => {
            daemon.inspect(|daemon| host.terminate(*daemon));
            Box::new(|| ())
        }
        Fault::DeadDaemon => kill_and_disable(host, |program| *program == Program::Daemon),
        Fault::DeadSupervisors => kill_and_disable(host, |program| *program != Program::Daemon),
        Fault::PowerCut => {
            host.power_off(rng, GarbledPages);
            Box::new(|| host.power_on())
        }
        Fault::Isolate => add_rules(cluster, &[outgoing(DROP), incoming(DROP)]),
        Fault::CannotSend => add_rules(cluster, &[outgoing(DROP)]),
        Fault::CannotReceive => add_rules(cluster, &[incoming(DROP)]),
        Fault::Slow => add_rules(cluster, &[outgoing(Effect::Latency { milliseconds: 400 })]),
        Fault::VerySlow => add_rules(cluster, &[outgoing(Effect::Latency { milliseconds: 700 })]),
        Fault::Lossy => add_rules(cluster, &[outgoing(Effect::Loss { percent: 20 })]),
        Fault::PulledCable | Fault::LinkFlap => {
            let set =
                |state| run_tool(&format!("ip -n {} link set eth0 carrier {state}", host.name));
            set("off");
            // A TAP device passes frames even without a carrier.
            let reconnect = add_rules(cluster, &[outgoing(DROP), incoming(DROP)]);
            Box::new(move || {
                reconnect();
                set("on");
            })
        }
        Fault::ShortPause | Fault::Pause => {
            host.freeze();
            Box::new(|| host.thaw())
        }
        Fault::ForgetConnections => {
            cluster.network.forget_connections(&[host.index]);
            Box::new(|| ())
        }
        Fault::SmallMtu => {
            let mtu = Effect::Mtu { bytes: 1_400 };
            let heal = add_rules(cluster, &[outgoing(mtu), incoming(mtu)]);
            put(cluster, "large", &[7; 3_000]).expect("a write through a small MTU");
            heal
        }
        Fault::FullDisk => fill_disk(cluster, host),
        Fault::HungDisk => hang_disks(std::slice::from_ref(host)),
        Fault::StorageStall => hang_disks(&cluster.hosts),
        Fault::Runaway => runaway::start(cluster, host),
        Fault::BesideRunaway => {
            let standby = CANDIDATES.into_iter().find(|&index| index != host.index).unwrap();
            let end_runaway = runaway::start(cluster, &cluster.hosts[standby]);
            let restart_supervisors = inject(cluster, Fault::DeadSupervisors, host, rng);
            Box::new(|| {
                restart_supervisors();
                end_runaway();
            })
        }
    }
}

/// Writes a key through the observer. Returns `None` if the cluster accepts no write for 20 s.
pub fn put(cluster: &Cluster, key: &str, value: &[u8]) -> Option<()> {
    let socket = cluster.hosts[OBSERVER].socket();
    repeat_until(now() + 20 * SECOND, || {
        let response = try_ask(&socket, &format!("PUT /v1/kv/{key}"), &[], value).ok()?;
        (response.status < 300).then_some(())
    })
}

fn kill_and_disable(host: &Host, is_hit: fn(&Program) -> bool) -> Heal<'_> {
    let mut state = host.state();
    let programs: Vec<Program> = state.enabled.extract_if(.., is_hit).collect();
    for program in &programs {
        state.pid(*program).inspect(|process| host.kill(*process));
    }
    Box::new(|| host.state().enabled.extend(programs))
}

fn add_rules<'a>(cluster: &'a Cluster, rules: &[Rule]) -> Heal<'a> {
    let ids: Vec<u64> = rules.iter().map(|rule| cluster.network.add_rule(rule.clone())).collect();
    Box::new(|| ids.into_iter().for_each(|id| cluster.network.remove_rule(id)))
}

fn hang_disks(hosts: &[Arc<Host>]) -> Heal<'_> {
    hosts.iter().for_each(|host| host.disk.set_sync_time(Duration::from_secs(86_400)));
    Box::new(|| hosts.iter().for_each(|host| host.disk.set_sync_time(USUAL_SYNC_TIME)))
}

fn fill_disk<'a>(cluster: &Cluster, host: &'a Host) -> Heal<'a> {
    host.disk.set_free_bytes(0);

    // The log has preallocated up to 16 MiB. Faster writes would be a second fault.
    for _ in 0..136 {
        if put(cluster, "filler", &vec![7; 128 << 10]).is_none() {
            host.recorder.note("the cluster accepts no more writes");
            break;
        }
        sleep(Duration::from_millis(80));
    }
    Box::new(|| host.disk.set_free_bytes(USUAL_FREE_BYTES))
}
