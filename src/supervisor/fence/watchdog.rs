//! Chooses a kernel watchdog, and feeds it (the kernel's `watchdog-api.rst`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use quorumd_client::DurationText;

use super::host::{WholeMachine, runtime_directory};
use super::schedule::{Feeding, least_ttl};

/// A host that stalls for longer is reset, and a longer timeout needs a longer lease.
pub(super) const WANTED_TIMEOUT: Duration = Duration::from_secs(5);
const SET_UP_AGAIN_AFTER: Duration = Duration::from_secs(60);
const CLASS: &str = "/sys/class/watchdog";

/// A watchdog device.
#[derive(Debug)]
pub(super) struct Watchdog {
    machine: WholeMachine,
    /// Such as `watchdog0`.
    name: PathBuf,
    /// As the driver reports it, which may have rounded or refused the wanted one.
    pub(super) timeout: Duration,
    file: Option<File>,
}

impl Watchdog {
    fn named(machine: WholeMachine, name: PathBuf) -> Option<Self> {
        let mut timeout = Duration::from_secs(attribute(&name, "timeout")?.parse().ok()?);

        // On some boards, and in QEMU, Intel's timer resets only when it expires a second time.
        if attribute(&name, "identity")? == "iTCO_wdt" {
            timeout *= 2;
        }
        Some(Self { machine, name, timeout, file: None })
    }

    /// Returns the watchdog that this fencer or an earlier one has armed.
    pub(super) fn armed(machine: WholeMachine) -> Option<Self> {
        Self::named(machine, fs::read_link(armed_link()).ok()?)
    }

    /// Records the choice of this device, so that a restarted fencer continues to feed it.
    pub(super) fn claim(&self) -> io::Result<()> {
        symlink(&self.name, armed_link())
    }

    pub(super) fn apply(&mut self, feeding: Feeding) -> io::Result<()> {
        let result = match feeding {
            Feeding::Feed => return self.write(b"."),
            Feeding::FeedAndClose => self.write(b"."),
            // Closing turns the watchdog off only right after this "magic" character.
            Feeding::Disarm => self.write(b"V"),
            Feeding::Starve => Ok(()),
        };
        self.file = None;

        if feeding == Feeding::Disarm {
            fs::remove_file(armed_link())?;
        }
        result
    }

    fn write(&mut self, byte: &[u8]) -> io::Result<()> {
        let file = match self.file.take() {
            Some(file) => file,
            None => self.machine.open_watchdog(&device(&self.name))?,
        };
        self.file.insert(file).write_all(byte)
    }

    fn for_ttl(self, ttl: Duration) -> Result<Self, String> {
        if ttl < least_ttl(self.timeout) {
            let timeout = DurationText(self.timeout);
            let needed = DurationText(least_ttl(self.timeout));
            return Err(format!(
                "the watchdog can take {timeout} to reset, which needs `ttl: {needed}`"
            ));
        }
        Ok(self)
    }
}

/// Finds a usable watchdog. This runs a program, so it is not for the thread that fences.
#[derive(Debug, Default)]
pub(super) struct Chooser {
    /// The timeout that each device had after its set-up, which starts the device for a moment.
    prepared: BTreeMap<PathBuf, Duration>,
    /// When and why the set-up of a device has last failed.
    refused: BTreeMap<PathBuf, (Instant, String)>,
}

impl Chooser {
    /// Returns the fastest usable device, if it suits this time to live. The choice must not depend
    /// on the service, because all services share the device.
    pub(super) fn choose(&mut self, ttl: Duration) -> Result<Watchdog, String> {
        let machine = WholeMachine::detect().ok_or(
            "a watchdog would reset the host of this container: use `fence: reboot` instead",
        )?;
        if let Some(armed) = Watchdog::armed(machine) {
            return armed.for_ttl(ttl);
        }

        let entries = fs::read_dir(CLASS).into_iter().flatten().flatten();
        let mut names: Vec<PathBuf> = entries.map(|entry| entry.file_name().into()).collect();
        names.sort();

        let mut usable = Vec::new();
        let mut reasons = Vec::new();
        for name in names {
            match self.prepare(machine, &name) {
                Ok(watchdog) => usable.push(watchdog),
                Err(reason) => reasons.push(format!("{} {reason}", device(&name).display())),
            }
        }
        if let Some(fastest) = usable.into_iter().min_by_key(|watchdog| watchdog.timeout) {
            return fastest.for_ttl(ttl);
        }

        if !Path::new("/sys/module/softdog").exists() {
            reasons.push("`modprobe softdog` adds one".to_owned());
        }
        Err(format!("there is no usable watchdog: {}", reasons.join("; ")))
    }

    fn prepare(&mut self, machine: WholeMachine, name: &Path) -> Result<Watchdog, String> {
        let read = || {
            let watchdog = Watchdog::named(machine, name.to_owned());
            watchdog.ok_or("does not report its timeout (CONFIG_WATCHDOG_SYSFS)")
        };
        let watchdog = read()?;

        // Such a device would reset the host in the middle of an orderly shutdown.
        if attribute(name, "nowayout").as_deref() != Some("0") {
            return Err("cannot be turned off (nowayout)".to_owned());
        }
        if attribute(name, "state").as_deref() != Some("inactive") {
            return Err("is in use, for example by systemd's RuntimeWatchdogSec=".to_owned());
        }
        if self.prepared.get(name) == Some(&watchdog.timeout) {
            return Ok(watchdog);
        }

        if let Some((at, reason)) = self.refused.get(name)
            && at.elapsed() < SET_UP_AGAIN_AFTER
        {
            return Err(reason.clone());
        }
        if let Err(reason) = set_up(name) {
            self.refused.insert(name.to_owned(), (Instant::now(), reason.clone()));
            return Err(reason);
        }

        let watchdog = read()?;
        self.prepared.insert(name.to_owned(), watchdog.timeout);
        Ok(watchdog)
    }
}

/// Sets the timeout of a device, and checks that it keeps running when its process dies.
fn set_up(name: &Path) -> Result<(), String> {
    // The ioctls would need unsafe code. A driver that refuses the timeout keeps its own.
    let mut wdctl = Command::new("wdctl");
    wdctl.arg(format!("--settimeout={}", WANTED_TIMEOUT.as_secs())).arg(device(name));
    let output = wdctl.output().map_err(|error| format!("needs wdctl: {error}"))?;

    // A new wdctl shows no flags on an old kernel, but softdog has always had this one.
    let is_softdog = attribute(name, "identity").as_deref() == Some("Software Watchdog");
    let is_ready = if is_softdog {
        attribute(name, "timeout") == Some(WANTED_TIMEOUT.as_secs().to_string())
    } else {
        String::from_utf8_lossy(&output.stdout).contains("MAGICCLOSE")
    };
    if is_ready {
        return Ok(());
    }
    match String::from_utf8_lossy(&output.stderr).trim() {
        "" => Err("may stop if its process dies (wdctl shows no MAGICCLOSE)".to_owned()),
        error => Err(format!("cannot be set up: {error}")),
    }
}

pub(super) fn is_armed() -> bool {
    armed_link().is_symlink()
}

fn armed_link() -> PathBuf {
    runtime_directory().join("armed")
}

fn device(name: &Path) -> PathBuf {
    Path::new("/dev").join(name)
}

fn attribute(name: &Path, attribute: &str) -> Option<String> {
    let value = fs::read_to_string(Path::new(CLASS).join(name).join(attribute)).ok()?;
    Some(value.trim().to_owned())
}
