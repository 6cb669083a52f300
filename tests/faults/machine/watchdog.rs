//! Plays systemd's part of `WatchdogSec=` for a daemon.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The value in the released `quorumd.service`.
const LIMIT: Duration = Duration::from_secs(10);

pub struct Watchdog {
    path: PathBuf,
    socket: UnixDatagram,
    daemon: Option<u32>,
    limit: Duration,
    notified: Option<Instant>,
}

impl Watchdog {
    pub fn bind(path: &Path) -> Self {
        let socket = UnixDatagram::bind(path).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { path: path.to_owned(), socket, daemon: None, limit: LIMIT, notified: None }
    }

    pub fn environment(&self) -> [(&'static str, String); 2] {
        [
            ("NOTIFY_SOCKET", self.path.display().to_string()),
            ("WATCHDOG_USEC", LIMIT.as_micros().to_string()),
        ]
    }

    /// Returns the running `daemon`, once, if it has been silent for too long.
    pub fn poll(&mut self, daemon: Option<u32>) -> Option<u32> {
        if std::mem::replace(&mut self.daemon, daemon) != daemon {
            self.limit = LIMIT;
            self.notified = None;
        }

        let mut buffer = [0; 1024];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            for line in String::from_utf8_lossy(&buffer[..length]).lines() {
                match line.split_once('=') {
                    Some(("WATCHDOG", "1")) => self.notified = Some(Instant::now()),
                    Some(("WATCHDOG_USEC", limit)) => {
                        self.limit = Duration::from_micros(limit.parse().unwrap());
                        self.notified = Some(Instant::now());
                    }
                    Some(("STOPPING", "1")) => self.notified = None,
                    _ => {}
                }
            }
        }
        self.notified.take_if(|at| at.elapsed() > self.limit).and(daemon)
    }
}
