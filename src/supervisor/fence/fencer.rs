//! The process that resets the host when a deadline passes, and owns the watchdog.
//!
//! Its main thread uses only locked memory, `/run` and devices: no disk, no program and no systemd.
//! It shares no lock with the threads that serve requests, which may hang with a disk.

use std::convert::Infallible;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::net::UnixListener;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::mman::{MlockAllFlags, mlockall};
use quorumd_base::lock;
use quorumd_client::BootInstant;
use quorumd_support::systemd::{NotifyState, notify};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::retry_on_intr;

use super::deadlines::{self, Deadlines};
use super::host::{RUNTIME_ROOT, WholeMachine, runtime_directory};
use super::reboot_unless_watched;
use super::requests::{self, Request, Response};
use super::schedule::{self, Deadline, Feeding};
use super::watchdog::{Chooser, Watchdog};
use crate::reporter::Reporter;

/// Each stack is locked in memory as a whole.
const STACK_BYTES: usize = 256 * 1024;

/// What wakes the main thread.
enum Event {
    DeadlineChanged,
    /// Arm this watchdog in place of any other, and respond when it has been fed.
    Arm(Watchdog, Sender<Response>),
}

struct Fencer {
    sysrq: Option<File>,
    armed: Option<Watchdog>,
    reporter: Reporter,
}

/// Runs the fencer until it is killed. An armed watchdog keeps running then.
pub fn run() -> io::Result<Infallible> {
    deadlines::create_directory().map_err(cannot(&format!("write to {RUNTIME_ROOT}")))?;
    let directory = File::open(runtime_directory())?;
    directory.try_lock().map_err(cannot("become the only fencer of this host"))?;

    let mut fencer = Fencer { sysrq: None, armed: None, reporter: Reporter::start() };
    if let Some(machine) = WholeMachine::detect() {
        // After a crash the watchdog is running out, and locking reads the whole program from disk.
        fencer.armed = Watchdog::armed(machine);
        fencer.feed_or_report(&Deadlines::default().read(&deadlines::directory()));

        mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE)
            .map_err(cannot("lock the memory of this process"))?;
        fencer.sysrq = machine.open_sysrq().ok();
    }
    let status = if fencer.sysrq.is_some() { "resets by sysrq" } else { "resets by reboot(2)" };

    let (events, inbox) = channel();
    watch_deadlines(events.clone()).map_err(cannot("watch the deadlines"))?;
    serve_requests(events).map_err(cannot("listen for supervisors"))?;
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
    fencer.enforce(&inbox)
}

impl Fencer {
    fn enforce(&mut self, inbox: &Receiver<Event>) -> ! {
        let directory = deadlines::directory();
        let mut links = Deadlines::default();
        let mut pause = Duration::ZERO;
        loop {
            let event = inbox.recv_timeout(pause);

            // The time comes first, so that a stall here cannot make a renewed deadline look due.
            let now = BootInstant::now();
            let deadlines = links.read(&directory);
            if schedule::must_reset(now, &deadlines) {
                self.reset();
            }

            if let Ok(Event::Arm(watchdog, response)) = event {
                let armed = self.arm(watchdog, &deadlines);
                // Sending fails if the supervisor has given up.
                let _ = response.send(armed.map_err(|it| format!("cannot arm the watchdog: {it}")));
            } else {
                self.feed_or_report(&deadlines);
            }

            let timeout = self.armed.as_ref().map_or(Duration::ZERO, |it| it.timeout);
            let elapsed = BootInstant::now().since(now);
            pause = schedule::pause(now, &deadlines, timeout).saturating_sub(elapsed);
        }
    }

    fn reset(&mut self) {
        if let Some(sysrq) = &mut self.sysrq {
            // Unlike reboot(2), this does not wait for the disks. It returns only if it has failed.
            let _ = sysrq.write_all(b"b");
        }
        if let Err(error) = reboot_unless_watched() {
            self.reporter.print_warning(&format!("cannot reset this host: {error}"));
        }
    }

    fn arm(&mut self, mut watchdog: Watchdog, deadlines: &[Deadline]) -> io::Result<()> {
        match &mut self.armed {
            None => {
                watchdog.claim()?;
                self.armed = Some(watchdog);
            }
            // The faster device must run before the other one is turned off.
            Some(armed) if armed.name != watchdog.name => {
                if schedule::feeding(BootInstant::now(), deadlines, watchdog.timeout)
                    != Feeding::Feed
                {
                    return Err(io::Error::other("a lease is about to end"));
                }
                if let Err(error) = watchdog.apply(Feeding::Feed).and_then(|()| watchdog.claim()) {
                    watchdog.apply(Feeding::Disarm)?;
                    return Err(error);
                }
                std::mem::replace(armed, watchdog).apply(Feeding::Disarm)?;
            }
            Some(_) => {}
        }
        match self.feed(deadlines)? {
            Feeding::Feed | Feeding::FeedAndClose => Ok(()),
            Feeding::Disarm | Feeding::Starve => Err(io::Error::other("a lease is about to end")),
        }
    }

    fn feed_or_report(&mut self, deadlines: &[Deadline]) {
        if let Err(error) = self.feed(deadlines) {
            self.reporter.print_warning(&format!("cannot write to the watchdog: {error}"));
        }
    }

    fn feed(&mut self, deadlines: &[Deadline]) -> io::Result<Feeding> {
        let Some(watchdog) = &mut self.armed else { return Ok(Feeding::Disarm) };
        let feeding = schedule::feeding(BootInstant::now(), deadlines, watchdog.timeout);
        let result = watchdog.apply(feeding);

        if feeding == Feeding::Disarm {
            self.armed = None;
        }
        result.map(|()| feeding)
    }
}

fn watch_deadlines(events: Sender<Event>) -> io::Result<()> {
    let changes = inotify::init(CreateFlags::CLOEXEC)?;
    let kinds = WatchFlags::CREATE | WatchFlags::MOVED_TO | WatchFlags::DELETE;
    inotify::add_watch(&changes, deadlines::directory(), kinds)?;

    spawn(move || {
        while retry_on_intr(|| rustix::io::read(&changes, &mut [0; 4096])).is_ok() {
            events.send(Event::DeadlineChanged).expect("the main thread never ends");
        }
    })
}

fn serve_requests(events: Sender<Event>) -> io::Result<()> {
    // The socket exists only after a restart.
    let _ = fs::remove_file(requests::socket());
    let listener = UnixListener::bind(requests::socket())?;
    let chooser = Arc::new(Mutex::new(Chooser::default()));

    spawn(move || {
        for stream in listener.incoming().flatten() {
            let chooser = chooser.clone();
            let events = events.clone();
            // After any failure the connection closes, and the supervisor repeats its request.
            let _ = spawn(move || {
                let _ = requests::serve(&stream, |request| respond(request, &chooser, &events));
            });
        }
    })
}

fn respond(request: Request, chooser: &Mutex<Chooser>, events: &Sender<Event>) -> Response {
    match request {
        Request::Ping => Ok(()),
        Request::ReleaseDisk(disk) => disk.release().map_or(Ok(()), Err),
        Request::CheckWatchdog { ttl } => lock(chooser).choose(ttl).map(drop),
        Request::ArmWatchdog { ttl } => {
            // Under the lock, no other request sets the device up, which would turn it off.
            let mut chooser = lock(chooser);
            let (response, armed) = channel();
            let event = Event::Arm(chooser.choose(ttl)?, response);
            events.send(event).expect("the main thread never ends");
            armed.recv().expect("the main thread always responds")
        }
    }
}

fn cannot<E: Display>(action: &str) -> impl FnOnce(E) -> io::Error {
    move |error| io::Error::other(format!("cannot {action}: {error}"))
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work).map(drop)
}
