//! Chooses a kernel watchdog, and feeds it (the kernel's `watchdog-api.rst`).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use quorumd_client::DurationText;

use super::host::{WholeMachine, runtime_directory};
use super::schedule::{Feeding, least_ttl};

/// A host that stalls for longer is reset, and a longer timeout needs a longer lease.
pub(super) const WANTED_TIMEOUT: Duration = Duration::from_secs(5);
const SET_UP_AGAIN_AFTER: Duration = Duration::from_secs(60);
const CLASS: &str = "/sys/class/watchdog";
/// The identities of two drivers.
const INTEL: &str = "iTCO_wdt";
const SOFTDOG: &str = "Software Watchdog";

/// A watchdog device.
#[derive(Debug)]
pub(super) struct Watchdog {
    machine: WholeMachine,
    /// Such as `watchdog0`.
    pub(super) name: PathBuf,
    /// As the driver reports it, which may have rounded or refused the wanted one.
    pub(super) timeout: Duration,
    file: Option<File>,
}

impl Watchdog {
    fn named(machine: WholeMachine, name: PathBuf) -> Option<Self> {
        let mut timeout = Duration::from_secs(attribute(&name, "timeout")?.parse().ok()?);

        // On some boards, and in QEMU, Intel's timer resets only when it expires a second time.
        if attribute(&name, "identity")? == INTEL {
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
        let new = armed_link().with_extension("new");
        // It exists only after a crash.
        let _ = fs::remove_file(&new);

        symlink(&self.name, &new)?;
        fs::rename(new, armed_link())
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

        if feeding == Feeding::Disarm && fs::read_link(armed_link())? == self.name {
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
    /// When softdog was last loaded in place of a device that may be unable to reset.
    loaded_at: Option<Instant>,
}

impl Chooser {
    /// Returns a device that suits this time to live: the armed one, or else hardware, which also
    /// resets a frozen kernel. All services share the device, so only a faster one may replace it.
    pub(super) fn choose(&mut self, ttl: Duration) -> Result<Watchdog, String> {
        let machine = WholeMachine::detect().ok_or(
            "a watchdog would reset the host of this container: use `fence: reboot` instead",
        )?;
        let is_too_slow = |watchdog: &Watchdog| ttl < least_ttl(watchdog.timeout);
        let mut usable = match Watchdog::armed(machine) {
            Some(armed) if !is_too_slow(&armed) => return Ok(armed),
            armed => Vec::from_iter(armed),
        };
        let armed_name = usable.first().map(|armed| armed.name.clone());

        self.load_substitute();
        let mut reasons = Vec::new();
        for name in devices().into_iter().filter(|name| Some(name) != armed_name.as_ref()) {
            match self.prepare(machine, &name) {
                Ok(watchdog) => usable.push(watchdog),
                Err(reason) => reasons.push(format!("{} {reason}", device(&name).display())),
            }
        }
        let rank = |it: &Watchdog| (is_too_slow(it) || is_softdog(&it.name), it.timeout);
        if let Some(best) = usable.into_iter().min_by_key(rank) {
            return best.for_ttl(ttl);
        }

        if !Path::new("/sys/module/softdog").exists() {
            reasons.push("`modprobe softdog` adds one".to_owned());
        }
        Err(format!("there is no usable watchdog: {}", reasons.join("; ")))
    }

    /// Loads softdog beside a device that may not reset, so that its host stays fit.
    fn load_substitute(&mut self) {
        let devices = devices();
        if self.loaded_at.is_none_or(|at| at.elapsed() >= SET_UP_AGAIN_AFTER)
            && !devices.iter().any(|name| is_softdog(name))
            && devices.iter().any(|name| may_not_reset(name))
        {
            self.loaded_at = Some(Instant::now());

            // This process may not load modules. A failure shows as the lack of a device.
            let unit =
                ["--collect", "--property=Type=oneshot", "--property=DefaultDependencies=no"];
            let _ = Command::new("systemd-run").args(unit).args(["modprobe", "softdog"]).output();
        }
    }

    fn prepare(&mut self, machine: WholeMachine, name: &Path) -> Result<Watchdog, String> {
        let read = || {
            let watchdog = Watchdog::named(machine, name.to_owned());
            watchdog.ok_or("does not report its timeout (CONFIG_WATCHDOG_SYSFS)")
        };
        let watchdog = read()?;

        if may_not_reset(name) {
            return Err("may be unable to reset this virtual machine".to_owned());
        }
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
    let is_ready = if is_softdog(name) {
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

fn devices() -> Vec<PathBuf> {
    let entries = fs::read_dir(CLASS).into_iter().flatten().flatten();
    let mut names: Vec<PathBuf> = entries.map(|entry| entry.file_name().into()).collect();
    names.sort();
    names
}

fn is_softdog(name: &Path) -> bool {
    attribute(name, "identity").as_deref() == Some(SOFTDOG)
}

/// Before QEMU's machine type 8.0, the chipset's timer is wired not to reset, and the driver cannot
/// see that. Other hypervisors, and vendors' own machine types, do not tell.
fn may_not_reset(name: &Path) -> bool {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let q35_version = || {
        let machine = read("/sys/class/dmi/id/product_version");
        machine.strip_prefix("pc-q35-")?.split('.').next()?.parse::<u32>().ok()
    };
    static IS_VIRTUAL: OnceLock<bool> = OnceLock::new();

    attribute(name, "identity").as_deref() == Some(INTEL)
        && *IS_VIRTUAL.get_or_init(|| read("/proc/cpuinfo").contains(" hypervisor"))
        && q35_version().is_none_or(|version| version < 8)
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
