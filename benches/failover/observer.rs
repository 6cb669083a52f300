//! The service, its health check, its client, and the record of which hosts have the address.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};

const PORT: u16 = 7000;
/// Time between two requests of the client.
const PERIOD: Duration = Duration::from_millis(20);
/// Shortest time between two responses that counts as an outage.
const SILENCE: Duration = Duration::from_millis(70);
/// Longer than a round trip to a slow host, and shorter than TCP waits before it repeats a SYN.
const HTTP_TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub enum Service {
    /// A UDP responder on every host, so that only the address moves
    Responder,
    /// nginx on every host, as in examples/web-server
    WebServer,
    /// nginx as a unit that moves with the address
    Nginx,
}

impl Service {
    pub fn name(self) -> &'static str {
        match self {
            Self::Responder => "responder",
            Self::WebServer => "web-server",
            Self::Nginx => "nginx",
        }
    }
}

/// Responds to each datagram with the name of this host.
pub fn answer(name: &str) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    loop {
        let (_, client) = socket.recv_from(&mut [0])?;
        // During a fault the client may be unreachable.
        let _ = socket.send_to(name.as_bytes(), client);
    }
}

/// Succeeds when the service on this host responds. The system that runs the check sets its
/// timeout.
pub fn check() -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.connect((Ipv4Addr::LOCALHOST, PORT))?;
    socket.send(&[0])?;
    socket.recv(&mut [0])?;
    Ok(())
}

/// Prints who has `address` and who responds there, whenever that changes.
pub fn observe(service: Service, address: Ipv4Addr, hosts: Vec<Ipv4Addr>) -> Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    let (responded, responses) = mpsc::channel();
    let (answers_failed, failure) = mpsc::channel();
    let addresses_failed = answers_failed.clone();
    if service == Service::Responder {
        let receiver = socket.try_clone()?;
        let responded = responded.clone();
        let failed = answers_failed.clone();
        thread::spawn(move || failed.send(receive_datagrams(&receiver, &responded)));
    }
    thread::spawn(move || answers_failed.send(print_answers(&responses)));
    thread::spawn(move || addresses_failed.send(print_addresses(address, &hosts)));

    loop {
        // A request that fails shows as a missing response, and must not delay the next request.
        match service {
            Service::Responder => _ = socket.send_to(&[0], (address, PORT)),
            Service::WebServer | Service::Nginx => {
                let responded = responded.clone();
                thread::spawn(move || fetch_page(address).map(|host| responded.send(host)));
            }
        }
        if let Ok(result) = failure.recv_timeout(PERIOD) {
            return result;
        }
    }
}

fn receive_datagrams(socket: &UdpSocket, responded: &mpsc::Sender<String>) -> Result<()> {
    let mut buffer = [0; 64];
    loop {
        let length = socket.recv(&mut buffer)?;
        responded.send(str::from_utf8(&buffer[..length])?.to_owned())?;
    }
}

/// Returns the front page, which is the name of the host.
fn fetch_page(address: Ipv4Addr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&(address, 80).into(), HTTP_TIMEOUT)?;
    stream.set_read_timeout(Some(HTTP_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;

    let response = io::read_to_string(stream)?;
    let (head, page) = response.split_once("\r\n\r\n").context("incomplete response")?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "unexpected response: {head}");
    Ok(page.trim().to_owned())
}

fn print_answers(responses: &mpsc::Receiver<String>) -> Result<()> {
    let mut last: Option<(f64, String)> = None;
    loop {
        if let Ok(host) = responses.recv_timeout(SILENCE) {
            let time = now()?;
            if last.is_none_or(|(_, last_host)| last_host != host) {
                println!("{time:.6} answers {host}");
            }
            last = Some((time, host));
        } else if let Some((time, _)) = last.take() {
            println!("{time:.6} silent");
        }
    }
}

/// One socket receives the changes of all hosts in the kernel's order, so that no overlap is too
/// short to be seen.
fn print_addresses(address: Ipv4Addr, hosts: &[Ipv4Addr]) -> Result<()> {
    let mut monitor = Command::new("setpriv")
        .args(["--pdeathsig=KILL", "ip", "-4", "-oneline", "monitor", "address", "all-nsid"])
        .stdout(Stdio::piped())
        .spawn()?;
    // Each boot makes a new namespace, which is recognized by the host's own address.
    let mut numbers = BTreeMap::new();
    let mut states = BTreeMap::new();
    for line in BufReader::new(monitor.stdout.take().context("no pipe")?).lines() {
        // [nsid 0]Deleted 2: eth0    inet 10.78.0.100/24 scope global secondary eth0 ...
        let line = line?;
        let unknown = || format!("cannot understand this line of `ip monitor`: {line}");
        let (namespace, change) = line.split_once(']').with_context(unknown)?;
        let mut words = change.split([' ', '/']).skip_while(|word| *word != "inet");
        let changed: Ipv4Addr = words.nth(1).with_context(unknown)?.parse()?;
        if let Some(index) = hosts.iter().position(|host| *host == changed) {
            numbers.insert(namespace.to_owned(), index + 1);
        } else if changed == address {
            let number = *numbers.get(namespace).with_context(unknown)?;
            let state = if change.contains("Deleted") { "lacks" } else { "has" };
            if states.insert(number, state) != Some(state) {
                println!("{:.6} {state} web{number}", now()?);
            }
        }
    }
    bail!("`ip monitor` ended with {}", monitor.wait()?)
}

/// The wall clock is the only one that the shell can read without starting a process.
fn now() -> Result<f64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs_f64())
}
