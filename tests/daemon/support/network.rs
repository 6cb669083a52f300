//! Cuts the connections between nodes. Nodes reach each other through proxies, which can hold back
//! what one node sends to another.
//!
//! A cut delays bytes, as a real one does. They arrive after the cut is healed, if the connection
//! still exists. TLS hides from a proxy which node has dialed, so the proxy looks up the process
//! that owns the other end of the connection.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::spawn;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, socket_with};

use crate::support::harness::{Port, Process, wait_until};

/// The proxies of a cluster. Dropping this ends their threads.
pub struct Network {
    shared: Arc<Shared>,
    addresses: Vec<SocketAddr>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// The process id of each node.
    pids: Vec<Option<u32>>,
    /// `cut[a][b]` is true if node b receives nothing from node a.
    cut: Vec<Vec<bool>>,
    ended: bool,
    sockets: Vec<TcpStream>,
}

impl Network {
    /// Starts a proxy for each of these addresses.
    pub fn start(targets: &[SocketAddr]) -> Self {
        let count = targets.len();
        let state = State {
            pids: vec![None; count],
            cut: vec![vec![false; count]; count],
            ended: false,
            sockets: Vec::new(),
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), changed: Condvar::new() });
        let mut addresses = Vec::new();
        for (to, target) in targets.iter().copied().enumerate() {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            addresses.push(listener.local_addr().unwrap());
            let shared = shared.clone();
            spawn(move || {
                for socket in listener.incoming() {
                    let shared = shared.clone();
                    if shared.lock().ended {
                        return;
                    }
                    if let Ok(socket) = socket {
                        spawn(move || shared.forward_connection(socket, to, target));
                    }
                }
            });
        }
        Self { shared, addresses }
    }

    /// Returns the addresses of the proxies, which the nodes dial.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.clone()
    }

    /// Records the process id of a node that was started.
    pub fn set_pid(&self, node: usize, pid: u32) {
        self.shared.lock().pids[node] = Some(pid);
        self.shared.changed.notify_all();
    }

    /// Holds back everything that one node sends to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.shared.lock().cut[from][to] = true;
    }

    /// Holds back everything that a node sends or receives.
    pub fn isolate(&self, node: usize) {
        let mut state = self.shared.lock();
        for other in (0..state.cut.len()).filter(|other| *other != node) {
            state.cut[node][other] = true;
            state.cut[other][node] = true;
        }
    }

    /// Heals all cuts.
    pub fn heal(&self) {
        for row in &mut self.shared.lock().cut {
            row.fill(false);
        }
        self.shared.changed.notify_all();
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.ended = true;
        for socket in &state.sockets {
            // Fails only if the connection is closed already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        drop(state);
        self.shared.changed.notify_all();
        for address in &self.addresses {
            // Wakes the thread that accepts connections, so that it ends.
            let _ = TcpStream::connect(address);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Waits until bytes may be forwarded. Returns false if the network has ended.
    fn wait_while_cut(&self, from: usize, to: usize) -> bool {
        let state = self.lock();
        let held = |state: &mut State| !state.ended && state.cut[from][to];
        !self.changed.wait_while(state, held).unwrap().ended
    }

    /// Forwards a connection from one node to another.
    fn forward_connection(self: Arc<Self>, dialed: TcpStream, to: usize, target: SocketAddr) {
        let Some(from) = self.dialer(&dialed) else { return };
        if !self.wait_while_cut(from, to) {
            return;
        }
        let Ok(onward) = TcpStream::connect(target) else { return };
        for socket in [&dialed, &onward] {
            socket.set_nodelay(true).unwrap();
            self.lock().sockets.push(socket.try_clone().unwrap());
        }
        let (back_from, back_to) = (onward.try_clone().unwrap(), dialed.try_clone().unwrap());
        let shared = self.clone();
        spawn(move || shared.forward_bytes(back_from, back_to, to, from));
        self.forward_bytes(dialed, onward, from, to);
    }

    fn forward_bytes(&self, mut source: TcpStream, mut sink: TcpStream, from: usize, to: usize) {
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let read = source.read(&mut buffer).unwrap_or(0);
            if !self.wait_while_cut(from, to)
                || read == 0
                || sink.write_all(&buffer[..read]).is_err()
            {
                break;
            }
        }
        // A cut delays the end of a connection as well. Both directions end together: a daemon
        // closes one direction first only when it uses another connection already.
        let _ = sink.shutdown(Shutdown::Both);
        let _ = source.shutdown(Shutdown::Both);
    }

    /// Returns the node that dialed a connection. `None` if the connection or the network has
    /// ended.
    fn dialer(&self, dialed: &TcpStream) -> Option<usize> {
        let (from, to) = (dialed.peer_addr().ok()?.port(), dialed.local_addr().ok()?.port());
        wait_until("the dialer is known", || {
            // The table can skip a row while others change, so only the socket shows an end.
            let Some(inode) = inode_of(from, to) else { return has_ended(dialed).then_some(None) };
            let pids = self.lock().pids.clone();
            let owns = |pid: &Option<u32>| pid.is_some_and(|pid| has_socket(pid, &inode));
            pids.iter().position(owns).map(Some).or(self.lock().ended.then_some(None))
        })
    }
}

/// Returns true if the other end has closed or reset a connection, even with unread bytes.
fn has_ended(connection: &TcpStream) -> bool {
    let mut polled = [PollFd::new(connection, PollFlags::RDHUP)];
    poll(&mut polled, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).is_ok_and(|ready| ready > 0)
}

/// Returns the inode of the socket that is connected from one loopback port to another (proc(5)).
fn inode_of(from: u16, to: u16) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let ends = [from, to].map(|port| format!("0100007F:{port:04X}"));
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let connected = fields.get(3).is_some_and(|state| *state == "01");
        (connected && fields[1..3] == ends).then(|| fields[9].to_owned())
    })
}

fn has_socket(pid: u32, inode: &str) -> bool {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let wanted = format!("socket:[{inode}]");
    entries.flatten().any(|entry| {
        fs::read_link(entry.path()).is_ok_and(|link| link.as_os_str() == wanted.as_str())
    })
}

/// The kernel gives one local port to several connections, if their destinations differ.
#[test]
fn dialers_with_the_same_port_are_told_apart() {
    let port = Port::reserve();
    let listeners = [(); 2].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
    let network = Network::start(&[port.address; 2]);

    let _nodes = [0, 1].map(|node| {
        let (family, flags) = (AddressFamily::INET, SocketFlags::CLOEXEC);
        let socket = socket_with(family, SocketType::STREAM, flags, None).unwrap();
        set_socket_reuseaddr(&socket, true).unwrap();
        bind(&socket, &port.address).unwrap();
        connect(&socket, &listeners[node].local_addr().unwrap()).unwrap();
        let process = Process::spawn(Command::new("cat").stdin(socket));
        network.set_pid(node, process.0.id());
        process
    });

    let accepted = listeners.map(|listener| listener.accept().unwrap().0);
    assert_eq!(accepted.each_ref().map(|it| network.shared.dialer(it)), [Some(0), Some(1)]);
}

#[test]
fn a_connection_ends_only_when_its_dialer_closes_it() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let mut dialer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (accepted, _) = listener.accept().unwrap();
    dialer.write_all(b"hello").unwrap();
    assert!(!has_ended(&accepted));

    drop(dialer);
    wait_until("the end is noticed", || has_ended(&accepted).then_some(()));
}
