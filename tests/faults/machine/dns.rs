//! Gives each host a DNS cache on its loopback address, which can be slow, stale or down.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::host::Host;
use super::run_tool;

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const NO_ERROR: u8 = 0;
const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

/// The IP address of each name.
pub type Records = BTreeMap<String, Ipv4Addr>;

/// What the cache of a host does with a query.
#[derive(Clone, Debug)]
pub enum Resolver {
    Healthy,
    Slow(Duration),
    /// Responds with these records, whatever has changed.
    Stale(Records),
    Silent,
    Failing,
    /// Says that no name exists.
    Empty,
}

/// Makes all programs in the test's mount namespace ask the cache of their host.
pub fn configure() {
    let (own, system) = ("/run/resolv.conf", "/etc/resolv.conf");
    fs::write(own, "nameserver 127.0.0.1\nsearch .\n").unwrap();

    // The link of systemd-resolved leads into `/run`, which is empty in this namespace.
    let target = fs::read_link(system).unwrap_or_default();
    if let Ok(rest) = target.strip_prefix("../run").or(target.strip_prefix("/run")) {
        let target = Path::new("/run").join(rest);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        File::options().create(true).append(true).open(target).unwrap();
    }
    run_tool(&format!("mount --bind {own} {system}"));
}

/// Responds to the host's queries until it no longer has this network namespace.
pub fn start(host: Arc<Host>, namespace: u64) {
    let file = File::open(host.namespace_path()).unwrap();
    std::thread::spawn(move || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:53").unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();

        let mut query = [0; 512];
        while host.state().namespace == Some(namespace) {
            let Ok((length, caller)) = socket.recv_from(&mut query) else { continue };
            let resolver = host.state().resolver.clone();
            let records = host.network.records();
            let Some(response) = respond(&query[..length], &resolver, &records) else { continue };

            let socket = socket.clone();
            std::thread::spawn(move || {
                if let Resolver::Slow(delay) = resolver {
                    sleep(delay);
                }
                // Fails only if the host has lost its power.
                let _ = socket.send_to(&response, caller);
            });
        }
    });
}

fn respond(query: &[u8], resolver: &Resolver, records: &Records) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
        at += 1 + length;
    }
    let name = labels.join(".");
    let question = query.get(HEADER_BYTES..at + 5)?;

    let found = match resolver {
        Resolver::Healthy | Resolver::Slow(_) => records.get(&name).ok_or(NO_SUCH_NAME),
        Resolver::Stale(old) => old.get(&name).ok_or(NO_SUCH_NAME),
        Resolver::Silent => return None,
        Resolver::Failing => Err(SERVER_FAILURE),
        Resolver::Empty => Err(NO_SUCH_NAME),
    };
    let code = found.err().unwrap_or(NO_ERROR);
    let address = found.ok().filter(|_| query[at + 1..at + 3] == TYPE_A);

    let mut response = vec![query[0], query[1], 0x81, 0x80 | code];
    response.extend([0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0]);
    response.extend(question);
    if let Some(address) = address {
        // The name of the question, type A, class IN, a TTL of 0, and four bytes of data.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
