//! Switches Ethernet frames between the network namespaces of the hosts, and drops or delays them
//! by rules. It runs in the test, because not every kernel has netem. Like a stateful firewall, it
//! passes only the TCP connections that it has seen begin.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::{Duration, Instant};

use quorumd::base::Rng;
use rustix::ioctl::{Updater, ioctl, opcode};

use super::dns::Records;
use super::run_tool;

/// A narrow link drops frames that would wait for longer than this.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(200);
const ETHERNET_HEADER_BYTES: usize = 14;
/// The last bytes of the addresses to which hosts move. They are few, so that they are recycled.
const ADDRESS_POOL: [u8; 8] = [1, 2, 3, 4, 5, 11, 12, 13];

#[derive(Clone, Copy, Debug)]
pub enum Effect {
    Loss {
        percent: u64,
    },
    /// Frames take between half of this time and all of it, so they also overtake each other.
    Delay {
        milliseconds: u64,
    },
    /// All frames take this time, and keep their order.
    Latency {
        milliseconds: u64,
    },
    Narrow {
        megabits: u64,
    },
    /// Larger IP packets are dropped, and no ICMP message tells the sender.
    Mtu {
        bytes: usize,
    },
}

/// Applies to the frames from any host in `from` to any host in `to`.
#[derive(Clone, Debug)]
pub struct Rule {
    pub from: Vec<usize>,
    pub to: Vec<usize>,
    pub effect: Effect,
}

/// The two hosts of a TCP connection with their ports, in ascending order.
type Connection = [(usize, u16); 2];

struct State {
    taps: BTreeMap<usize, Arc<File>>,
    /// Each rule has the time at which its link has sent all earlier frames.
    rules: BTreeMap<u64, (Rule, Instant)>,
    /// Frames and their receivers, by the time of their arrival.
    delayed: BTreeMap<(Instant, u64), (usize, Vec<u8>)>,
    /// The addresses of the hosts that have moved.
    moved: BTreeMap<usize, Ipv4Addr>,
    /// The host to which each DNS name leads.
    names: BTreeMap<String, usize>,
    connections: BTreeSet<Connection>,
    last_id: u64,
    rng: Rng,
}

pub struct Network {
    state: Mutex<State>,
    frame_delayed: Condvar,
}

/// Returns the address that a host has until it moves.
pub fn address(host: usize) -> String {
    format!("10.77.0.{}", host + 1)
}

/// Creates a network interface whose frames this process reads and writes.
fn open_tap(name: &str) -> File {
    const TUNSETIFF: rustix::ioctl::Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TAP_NO_PI: u16 = 0x1002;
    let tap = File::options().read(true).write(true).open("/dev/net/tun").unwrap();
    let mut ifreq = [0_u8; 40];
    ifreq[..name.len()].copy_from_slice(name.as_bytes());
    ifreq[16..18].copy_from_slice(&IFF_TAP_NO_PI.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes a `struct ifreq`, which has at most 40 bytes.
    unsafe { ioctl(&tap, Updater::<TUNSETIFF, _>::new(&mut ifreq)) }.unwrap();
    tap
}

/// Returns the header of the TCP segment in a frame, if it carries one over IPv4.
fn tcp_header(frame: &[u8]) -> Option<&[u8; 20]> {
    const IPV4: [u8; 2] = [8, 0];
    const TCP: u8 = 6;
    let (ethernet, packet) = frame.split_at_checked(ETHERNET_HEADER_BYTES)?;
    if !ethernet.ends_with(&IPV4) || *packet.get(9)? != TCP {
        return None;
    }
    packet.get(usize::from(packet[0] & 0xf) * 4..)?.first_chunk()
}

impl State {
    fn passes_firewall(&mut self, from: usize, to: usize, frame: &[u8]) -> bool {
        const SYN: u8 = 2;
        let Some(header) = tcp_header(frame) else { return true };
        let port = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
        let mut connection = [(from, port(0)), (to, port(2))];
        connection.sort_unstable();

        if header[13] & SYN != 0 {
            self.connections.insert(connection);
        }
        self.connections.contains(&connection)
    }

    fn address(&self, host: usize) -> Ipv4Addr {
        self.moved.get(&host).copied().unwrap_or_else(|| address(host).parse().unwrap())
    }

    /// Returns when a frame arrives, or `None` if it is lost.
    fn arrival(&mut self, from: usize, to: usize, bytes: usize, now: Instant) -> Option<Instant> {
        let mut arrival = now;
        for (rule, idle_at) in self.rules.values_mut() {
            match rule.effect {
                _ if !rule.from.contains(&from) || !rule.to.contains(&to) => {}
                Effect::Loss { percent } if self.rng.chance(percent, 100) => return None,
                Effect::Mtu { bytes: mtu } if bytes > ETHERNET_HEADER_BYTES + mtu => return None,
                Effect::Loss { .. } | Effect::Mtu { .. } => {}
                Effect::Delay { milliseconds: most } => {
                    arrival += Duration::from_micros(self.rng.between(most * 500, most * 1000));
                }
                Effect::Latency { milliseconds } => arrival += Duration::from_millis(milliseconds),
                Effect::Narrow { .. } if *idle_at > now + QUEUE_TIME_MAX => return None,
                Effect::Narrow { megabits } => {
                    let sending = Duration::from_micros(bytes as u64 * 8 / megabits);
                    *idle_at = now.max(*idle_at) + sending;
                    arrival = arrival.max(*idle_at);
                }
            }
        }
        Some(arrival)
    }

    fn deliver(&self, to: usize, frame: &[u8]) {
        // Fails only while the interface is down, and then the frame is lost.
        let _ = self.taps.get(&to).map(|tap| (&**tap).write(frame));
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

impl Network {
    pub fn start(rng: Rng) -> Arc<Self> {
        let (taps, rules, delayed, moved, names, connections) = Default::default();
        let state =
            Mutex::new(State { taps, rules, delayed, moved, names, connections, last_id: 0, rng });
        let network = Arc::new(Self { state, frame_delayed: Condvar::new() });
        let weak = Arc::downgrade(&network);
        std::thread::spawn(move || Self::deliver_delayed_frames(&weak));
        network
    }

    /// Creates the network namespace of a host, with the interface `eth0`.
    pub fn plug(self: &Arc<Self>, host: usize, namespace: &str) {
        let tap = Arc::new(open_tap(namespace));
        run_tool(&format!("ip netns add {namespace}"));
        let mac = format!("02:00:00:00:00:{host:02x}");
        run_tool(&format!("ip link set {namespace} netns {namespace} name eth0 address {mac}"));
        let address = self.state.lock().unwrap().address(host);
        run_tool(&format!("ip -n {namespace} address add {address}/24 dev eth0"));
        run_tool(&format!("ip -n {namespace} link set eth0 up"));
        run_tool(&format!("ip -n {namespace} link set lo up"));
        self.state.lock().unwrap().taps.insert(host, tap.clone());
        let network = self.clone();
        std::thread::spawn(move || {
            let mut frame = [0; 2048];
            while let Ok(length) = (&*tap).read(&mut frame) {
                network.switch(host, &frame[..length]);
            }
        });
    }

    /// Drops all frames of a host from now on, so that its peers see no connection close.
    pub fn unplug(&self, host: usize) {
        self.state.lock().unwrap().taps.remove(&host);
    }

    /// Gives an unplugged host an address that no other host with a name has now.
    pub fn renumber(&self, host: usize, rng: &mut Rng) -> Ipv4Addr {
        let mut state = self.state.lock().unwrap();
        let is_free = |it: &Ipv4Addr| state.names.values().all(|host| state.address(*host) != *it);
        let pool = ADDRESS_POOL.map(|last| Ipv4Addr::new(10, 77, 0, last));
        let free: Vec<_> = pool.into_iter().filter(is_free).collect();

        let address = free[rng.below(free.len() as u64) as usize];
        state.moved.insert(host, address);
        address
    }

    /// Lets a DNS name lead to a host, wherever that host moves.
    pub fn point(&self, name: &str, host: usize) {
        self.state.lock().unwrap().names.insert(name.to_owned(), host);
    }

    pub fn records(&self) -> Records {
        let state = self.state.lock().unwrap();
        state.names.iter().map(|(name, host)| (name.clone(), state.address(*host))).collect()
    }

    /// Returns the id for [`remove_rule`](Self::remove_rule).
    pub fn add_rule(&self, rule: Rule) -> u64 {
        let mut state = self.state.lock().unwrap();
        let id = state.new_id();
        state.rules.insert(id, (rule, Instant::now()));
        id
    }

    pub fn remove_rule(&self, id: u64) {
        self.state.lock().unwrap().rules.remove(&id);
    }

    /// Silently drops all further segments of the current connections of these hosts. New
    /// connections pass.
    pub fn forget_connections(&self, hosts: &[usize]) {
        let is_hit = |connection: &Connection| connection.iter().any(|end| hosts.contains(&end.0));
        self.state.lock().unwrap().connections.retain(|connection| !is_hit(connection));
    }

    fn switch(&self, from: usize, frame: &[u8]) {
        let (mut state, now) = (self.state.lock().unwrap(), Instant::now());
        if !state.taps.contains_key(&from) {
            return;
        }
        let is_for = |to: &usize| *to != from && (frame[0] & 1 == 1 || frame[5] as usize == *to);
        for to in state.taps.keys().copied().filter(is_for).collect::<Vec<_>>() {
            if !state.passes_firewall(from, to, frame) {
                continue;
            }
            match state.arrival(from, to, frame.len(), now) {
                Some(arrival) if arrival > now => {
                    let id = state.new_id();
                    state.delayed.insert((arrival, id), (to, frame.to_vec()));
                    self.frame_delayed.notify_one();
                }
                Some(_) => state.deliver(to, frame),
                None => {}
            }
        }
    }

    fn deliver_delayed_frames(network: &Weak<Self>) {
        while let Some(network) = network.upgrade() {
            let mut state = network.state.lock().unwrap();
            let next = state.delayed.first_key_value().map(|((arrival, _), _)| *arrival);
            let wait = next.map_or(Duration::from_secs(1), |next| next - Instant::now());
            if wait.is_zero() {
                let (_, (to, frame)) = state.delayed.pop_first().unwrap();
                state.deliver(to, &frame);
            } else {
                drop(network.frame_delayed.wait_timeout(state, wait).unwrap());
            }
        }
    }
}
