//! Observes a host from outside of its programs: its virtual IP, its rendered file, and the memory
//! and file descriptors of its processes.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::host::Host;
use super::programs::{Program, RENDERED_FILE, VIRTUAL_IP};
use crate::history::{Event, MILLISECOND, SECOND, Time, now};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// If two samples are further apart, the address may have left and returned between them.
const SAMPLE_GAP_MAX: Time = 100 * MILLISECOND;
const USAGE_INTERVAL: Time = 5 * SECOND;

/// Observes the host until it no longer has this network namespace.
pub fn start(host: Arc<Host>, namespace: u64) {
    let file = File::open(host.namespace_path()).unwrap();
    std::thread::spawn(move || {
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        let (mut address, mut content, mut usage_at) = (None, None, now());
        while host.state().namespace == Some(namespace) {
            address = sample_address(&host, address);
            let rendered = host.disk.read(RENDERED_FILE);
            if let Some(new) = rendered.filter(|new| content.as_ref() != Some(new)) {
                host.recorder.record(Event::Rendered { content: content.insert(new).clone() });
            }
            if now() >= usage_at {
                usage_at = now() + USAGE_INTERVAL;
                record_usage(&host);
            }
            sleep(SAMPLE_INTERVAL);
        }
    });
}

/// Extends the time in which the host has certainly had the virtual IP, or records that time.
fn sample_address(host: &Host, seen: Option<(Time, Time)>) -> Option<(Time, Time)> {
    let before = now();
    let is_present = UdpSocket::bind((VIRTUAL_IP, 0)).is_ok();
    let after = now();
    if let Some((since, until)) = seen {
        if is_present && after - until < SAMPLE_GAP_MAX && until - since < SECOND {
            return Some((since, before));
        }
        host.recorder.record_at(until, Event::HasAddress { since });
    }
    is_present.then_some((after, before))
}

fn record_usage(host: &Host) -> Option<()> {
    for program in [Program::Daemon, Program::Service, Program::Files, Program::Agent] {
        let process = host.state().pid(program)?;
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        host.recorder.record(Event::Usage {
            program: format!("{program:?}"),
            process,
            memory_kib: memory.trim_end_matches("kB").trim().parse().unwrap(),
            descriptors: fs::read_dir(format!("/proc/{process}/fd")).ok()?.count() as u64,
        });
    }
    Some(())
}
