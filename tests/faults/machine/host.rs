//! Runs the programs of one host in a network namespace, and restarts them as systemd would.
//!
//! The processes of a host are those in its network namespace. The test has its own PID namespace,
//! so it sees no processes but its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::libc::{SIGABRT, SIGBUS, SIGSEGV};
use quorumd::base::Rng;
use rustix::process::{Pid, Signal, kill_process};

use super::disk::Disk;
use super::dns::{self, Resolver};
use super::files::Tearing;
use super::network::Network;
use super::programs::{self, Program, Version};
use super::watchdog::Watchdog;
use super::{proxy, run_tool, sensors};
use crate::history::{Event, Recorder};
use crate::support::harness::repository;

/// A program is started at most once in this time.
const START_INTERVAL: Duration = Duration::from_secs(1);
/// The exit status of a daemon after a write has failed.
const DISK_FAILED: i32 = 4;
/// The exit statuses of a daemon whose join token or data directory its cluster has refused.
const REFUSED: [i32; 2] = [1, 3];

pub struct Host {
    pub index: usize,
    pub name: String,
    /// Contains the socket, the mount point `disk`, and files that no fault touches.
    pub home: PathBuf,
    pub disk: Disk,
    /// Has the files of the host's agent. It only freezes, because the kernel of a run never
    /// reboots, and so those files stay valid.
    agent_directory: Disk,
    pub recorder: Recorder,
    /// The folder with the history, the logs and `preload.so`.
    results: PathBuf,
    pub(super) network: Arc<Network>,
    state: Mutex<State>,
}

pub struct State {
    /// The version that programs have from their next start on.
    pub version: Version,
    /// The programs that are started if they do not run.
    pub enabled: BTreeSet<Program>,
    /// The rate at which NTP slews the clocks of the next daemon.
    pub slew_percent: i64,
    /// The inode of the network namespace, while the host has power.
    pub namespace: Option<u64>,
    /// Supervises the daemon from its next start on.
    pub watchdog: Option<Watchdog>,
    pub resolver: Resolver,
    /// The host has an outdated volume or join token, so its daemon may exit.
    pub may_be_refused: bool,
    /// The seconds by which the true date of the run is ahead of the machine's.
    pub skipped_seconds: i64,
    is_frozen: bool,
    has_proxy: bool,
    /// The processes that have got SIGTERM, which systemd sends only once.
    stopping: BTreeSet<u32>,
    children: BTreeMap<Program, Child>,
    started: BTreeMap<Program, (Instant, usize)>,
}

pub fn send_signal(process: u32, signal: Signal) {
    // Fails only if the process has ended.
    let _ = kill_process(Pid::from_raw(process.cast_signed()).unwrap(), signal);
}

impl State {
    pub fn pid(&self, program: Program) -> Option<u32> {
        self.children.get(&program).map(Child::id)
    }

    pub fn is_stopping(&self, program: Program) -> bool {
        self.pid(program).is_some_and(|process| self.stopping.contains(&process))
    }

    /// Returns the processes that have not exited. A child may not have entered the namespace yet.
    fn processes(&mut self) -> BTreeSet<u32> {
        let is_here = |process: &u32| {
            let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten();
            let namespaces =
                threads.flatten().flat_map(|it| fs::metadata(it.path().join("ns/net")));
            namespaces.map(|namespace| namespace.ino()).any(|it| Some(it) == self.namespace)
        };
        let all = fs::read_dir("/proc").unwrap().flatten();
        let all = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let mut found: BTreeSet<u32> =
            all.filter(|process| *process != std::process::id()).filter(is_here).collect();
        for child in self.children.values_mut() {
            found.extend(child.try_wait().unwrap().is_none().then_some(child.id()));
        }
        found
    }

    /// Stops all processes, including those that one of them forks meanwhile.
    fn stop_processes(&mut self) {
        let mut stopped = BTreeSet::new();
        loop {
            let processes = self.processes();
            if processes.is_subset(&stopped) {
                return;
            }
            processes.iter().for_each(|process| send_signal(*process, Signal::STOP));
            stopped.extend(processes);
        }
    }
}

impl Host {
    /// Creates a host that has an empty disk and no power.
    pub fn new(index: usize, results: &Path, network: Arc<Network>, version: Version) -> Arc<Self> {
        let name = format!("h{}", index + 1);
        let home = tempfile::tempdir_in("/run").unwrap().keep();
        let disk = Disk::mount(&home.join("disk"));
        let agent_directory = Disk::mount(&home.join(programs::AGENT_DIRECTORY));
        programs::write_configuration(&home);
        fs::write(home.join("clock"), 0_i64.to_ne_bytes()).unwrap();
        let (enabled, stopping, children, started) = Default::default();
        let (slew_percent, namespace, is_frozen) = (0, None, false);
        let state = State {
            version,
            enabled,
            slew_percent,
            namespace,
            watchdog: None,
            resolver: Resolver::Healthy,
            may_be_refused: false,
            skipped_seconds: 0,
            is_frozen,
            has_proxy: false,
            stopping,
            children,
            started,
        };
        let recorder = Recorder::open(&results.join("history"), &name);
        let (results, state) = (results.to_owned(), Mutex::new(state));
        let host = Arc::new(Self {
            index,
            name,
            home,
            disk,
            agent_directory,
            recorder,
            results,
            network,
            state,
        });
        let weak = Arc::downgrade(&host);
        std::thread::spawn(move || {
            while weak.upgrade().map(|host| host.restart_programs()).is_some() {
                sleep(Duration::from_millis(100));
            }
        });
        host
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn socket(&self) -> PathBuf {
        self.home.join("socket")
    }

    pub fn namespace_path(&self) -> String {
        format!("/run/netns/{}", self.name)
    }

    /// Returns a command that runs on this host, by its clock.
    pub fn command(&self, words: &[String]) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace_path())).args(words);
        command.current_dir(&self.home).stdin(Stdio::null()).env_remove("NOTIFY_SOCKET");
        command.env("QUORUMD_SOCKET", self.socket()).env("STATE_DIRECTORY", &self.home);
        command.env("FAULTS_HOST", &self.name).env("FAULTS_HISTORY", self.results.join("history"));
        command.env("PYTHONPATH", repository("clients/python/src"));
        command
            .env("PYTHONPYCACHEPREFIX", "/run/python")
            .env_remove("PYTHONDONTWRITEBYTECODE")
            .env("TZ", "UTC");
        command.env("LD_PRELOAD", self.results.join("preload.so"));
        command.env("DATE_OFFSET_FILE", self.home.join("clock"));
        command
    }

    /// Steps the date of all processes, to this many seconds after the true date.
    pub fn set_date_offset(&self, seconds: i64) {
        let seconds = seconds + self.state().skipped_seconds;
        let file = File::options().write(true).open(self.home.join("clock")).unwrap();
        file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }

    /// Advances the true date, and sets the host's clock to it.
    pub fn skip_time(&self, seconds: i64) {
        self.state().skipped_seconds += seconds;
        self.set_date_offset(0);
    }

    pub fn kill(&self, process: u32) {
        self.recorder.record(Event::Ending { process });
        send_signal(process, Signal::KILL);
    }

    pub fn terminate(&self, process: u32) {
        if self.state().stopping.insert(process) {
            send_signal(process, Signal::TERM);
        }
    }

    pub fn freeze(&self) {
        let mut state = self.state();
        self.recorder.record(Event::Freezing);
        state.is_frozen = true;
        state.stop_processes();
    }

    pub fn thaw(&self) {
        let mut state = self.state();
        state.processes().into_iter().for_each(|process| send_signal(process, Signal::CONT));
        state.is_frozen = false;
        self.recorder.record(Event::Thawed);
    }

    /// Freezes the file systems of both sidecars.
    pub fn freeze_files(&self) {
        self.disk.freeze();
        self.agent_directory.freeze();
    }

    pub fn thaw_files(&self) {
        self.disk.thaw();
        self.agent_directory.thaw();
    }

    pub fn power_on(self: &Arc<Self>) {
        let mut state = self.state();
        self.network.plug(self.index, &self.name);
        let namespace = fs::metadata(self.namespace_path()).unwrap().ino();
        (state.namespace, state.is_frozen) = (Some(namespace), false);
        dns::start(self.clone(), namespace);
        sensors::start(self.clone(), namespace);
        if state.has_proxy {
            proxy::start(self.clone(), namespace);
        }
    }

    /// Lets this host dial its peers through proxies from now on. All of them need one too.
    pub fn add_proxy(self: &Arc<Self>) {
        let mut state = self.state();
        state.has_proxy = true;
        proxy::start(self.clone(), state.namespace.expect("the host has power"));
    }

    /// Ends the effects that the host has on others. [`power_off`](Self::power_off) must follow.
    /// Call this for several hosts first, so that they lose their power in the same moment.
    pub fn disconnect(&self) {
        self.disk.power_off();
        self.network.unplug(self.index);
    }

    pub fn power_off(&self, rng: &mut Rng, tearing: Tearing) {
        self.disconnect();
        let mut state = self.state();
        if state.namespace.is_some() {
            state.stop_processes();
            while let Some(processes) = Some(state.processes()).filter(|it| !it.is_empty()) {
                processes.into_iter().for_each(|process| self.kill(process));
                // A killed process exits only when its call has returned.
                self.thaw_files();
                self.disk.abort_syncs();
                sleep(Duration::from_millis(10));
            }
            run_tool(&format!("ip -n {} link delete eth0", self.name));
            run_tool(&format!("ip netns delete {}", self.name));
            state.namespace = None;
            state.children.clear();
        }
        self.disk.power_on(rng, tearing);
    }

    fn kill_silent_daemon(&self, state: &mut State) {
        let daemon = if state.is_frozen { None } else { state.pid(Program::Daemon) };
        if let Some(silent) = state.watchdog.as_mut().and_then(|watchdog| watchdog.poll(daemon)) {
            self.recorder.note("the watchdog kills the daemon");
            self.kill(silent);
        }
    }

    fn restart_programs(&self) {
        let mut state = self.state();
        self.kill_silent_daemon(&mut state);
        let State { children, stopping, may_be_refused, .. } = &mut *state;
        children.retain(|program, child| {
            let Some(status) = child.try_wait().unwrap() else { return true };
            let was_asked = stopping.contains(&child.id());
            let must_stay = matches!(program, Program::Daemon | Program::Agent);
            let detail = format!("{program:?} (process {}) has ended with {status}", child.id());
            match (status.code(), status.signal()) {
                (Some(0), _) if matches!(program, Program::Job | Program::Lock) => {}
                (Some(101), _) | (_, Some(SIGABRT | SIGBUS | SIGSEGV)) => {
                    self.recorder.record(Event::Crashed { detail });
                }
                (Some(DISK_FAILED), _) if self.disk.take_has_run_full() => {
                    self.recorder.note(detail)
                }
                (Some(code), _) if *may_be_refused && REFUSED.contains(&code) => {
                    self.recorder.note(detail)
                }
                (Some(code), _) if must_stay && (code != 0 || !was_asked) => {
                    self.recorder.record(Event::Crashed { detail });
                }
                _ => self.recorder.note(detail),
            }
            false
        });
        for program in state.enabled.clone() {
            let last = state.started.get(&program).copied();
            let is_due = last.is_none_or(|(at, _)| at.elapsed() >= START_INTERVAL);
            let is_missing = state.pid(program).is_none();
            if is_due && is_missing && state.namespace.is_some() && !state.is_frozen {
                let start = last.map_or(self.index, |(_, start)| start + 1);
                let child = self.start_program(&state, program, start);
                state.stopping.remove(&child.id());
                state.children.insert(program, child);
                state.started.insert(program, (Instant::now(), start));
            }
        }
    }

    fn start_program(&self, state: &State, program: Program, start: usize) -> Child {
        let log = self.results.join(format!("{}-{}.log", self.name, program.name()));
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.command(&program.command_line(&state.version, start));
        if program == Program::Daemon {
            command.env("SLEW_PERCENT", state.slew_percent.to_string());
            command.envs(state.watchdog.iter().flat_map(Watchdog::environment));
        }
        if state.enabled.contains(&Program::Agent) {
            command.env("FAULTS_AGENT", self.home.join(programs::AGENT_SOCKET));
        }
        command.envs(state.version.mutation.map(|it| ("QUORUMD_MUTATION", format!("{it:?}"))));
        command.stdout(Stdio::null()).stderr(log).spawn().unwrap()
    }
}
