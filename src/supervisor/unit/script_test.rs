//! Runs the golden scripts in `testscripts/`. A script plays systemd and the check, and shows what
//! the supervisor decides. It sends no events about changes, so each reaction is the slowest one.

use std::error::Error;
use std::time::Duration;

use quorumd_client::BootInstant;
use quorumd_testkit::scripts::run_all;

use super::lifecycle::{CheckPolicy, Lifecycle, UnitAction};
use super::state::UnitState;
use super::stop_order::{BusyMounts, Leftovers, StopAction, StopOrder};

#[derive(goldenscript::Command)]
pub(super) enum Command {
    /// Begins a lease with the units of a service file, which are all inactive.
    Service {
        #[arg(pos, many)]
        units: Vec<String>,
    },
    /// Begins a lease with the unit of `quorumctl once`, of which only the stop is decided here.
    Job(String),
    /// Sets the `STATE` or `STATE/SUBSTATE` of a unit, and other properties.
    Unit {
        #[arg(pos)]
        name: String,
        #[arg(pos)]
        state: String,
        #[arg(pos, many, optional)]
        properties: Vec<String>,
    },
    /// Restarts a unit between two queries, several times, and waits some seconds after each.
    Restarts {
        #[arg(pos)]
        name: String,
        #[arg(pos)]
        times: u64,
        #[arg(pos)]
        seconds: u64,
    },
    /// The check `passes` or `fails`. Later leases have a check with the default settings.
    Check(String),
    /// `systemctl start` `succeeds`, `fails` or `blocks`.
    Start(String),
    /// systemd `responds` or `hangs`.
    Systemd(String),
    /// Lets some seconds pass.
    Wait(u64),
    /// Takes a step of the stop, which `succeeds`, is `refused`, or finds `leftovers`.
    Stop(String),
}

#[derive(Default)]
struct Host {
    now: BootInstant,
    /// What `systemctl show` prints about each unit. A later line overrides an earlier one.
    shown: Vec<(String, String)>,
    check: Option<Result<(), String>>,
    start: String,
    is_starting: bool,
    is_silent: bool,
    lifecycle: Option<Lifecycle>,
    stop: Option<StopOrder>,
    output: String,
}

impl Host {
    fn begin(&mut self, named: &[String], busy_mounts: BusyMounts) {
        let policy = self.check.as_ref().map(|_| CheckPolicy {
            interval: Duration::from_secs(2),
            failures: 3,
            grace: Duration::from_secs(30),
        });
        *self = Self {
            check: self.check.take(),
            lifecycle: Some(Lifecycle::new(named.to_vec(), policy)),
            stop: Some(StopOrder::new(busy_mounts)),
            ..Self::default()
        };
        for name in named {
            self.set(name, "ActiveState=inactive");
        }
    }

    fn set(&mut self, name: &str, line: &str) {
        match self.shown.iter_mut().find(|(known, _)| known == name) {
            Some((_, text)) => text.extend(["\n", line]),
            None => self.shown.push((name.into(), format!("Id={name}\nResult=success\n{line}"))),
        }
    }

    fn states(&self) -> Vec<UnitState> {
        self.shown.iter().flat_map(|(_, text)| UnitState::read(text)).collect()
    }

    fn print(&mut self, line: &str) {
        self.output += &format!("{:.1}s {line}\n", self.now.since_boot().as_secs_f64());
    }

    fn wait(&mut self, seconds: u64) {
        let end = self.now + Duration::from_secs(seconds);
        self.lifecycle = self.lifecycle.take().and_then(|it| self.supervise(it, end));
        self.now = end;
    }

    /// Returns the lifecycle, unless it has ended.
    fn supervise(&mut self, mut lifecycle: Lifecycle, end: BootInstant) -> Option<Lifecycle> {
        loop {
            if self.is_starting && self.start != "blocks" {
                self.is_starting = false;
                lifecycle.started(if self.start == "fails" { Err(()) } else { Ok(()) });
            }

            let before = lifecycle.condition().clone();
            match lifecycle.step(self.now) {
                UnitAction::Start(unit) => {
                    self.print(&format!("start {unit}"));
                    self.is_starting = true;
                }
                UnitAction::Check => lifecycle.checked(self.check.clone().unwrap()),
                UnitAction::Look if self.is_silent => lifecycle.observe(self.now, None),
                UnitAction::Look => lifecycle.observe(self.now, Some(&self.states())),
                UnitAction::Wait(until) if until > end => return Some(lifecycle),
                UnitAction::Wait(until) => self.now = until,
                UnitAction::End(cause) => {
                    let kind = if cause.has_failed { "failed" } else { "ended" };
                    self.print(&format!("{kind}: {}", cause.text));
                    return None;
                }
            }
            if *lifecycle.condition() != before {
                self.print(&format!("{:?}", lifecycle.condition()));
            }
        }
    }

    fn step_stop(&mut self, result: &str) {
        self.lifecycle = None;
        let states = self.states();
        let order = self.stop.as_mut().unwrap();
        let leftovers = if result == "leftovers" { Leftovers::Remain } else { Leftovers::Gone };
        let next = match order.step(self.now, &states, leftovers) {
            StopAction::Stop(next) => next,
            step => return self.print(&format!("{step:?}")),
        };

        let names: Vec<&str> = next.iter().map(|unit| unit.id.as_str()).collect();
        let mut line = format!("stop {}", names.join(" "));
        if result != "refused" {
            for name in names {
                self.set(name, "ActiveState=inactive");
            }
        } else if let Some(points) = order.refused(self.now, &next) {
            line += &format!(", kill the users of {}", points.join(" "));
        }
        self.print(&line);
    }
}

impl goldenscript::Runner for Host {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        match command {
            Command::Service { units } => self.begin(units, BusyMounts::Freed),
            Command::Job(unit) => self.begin(std::slice::from_ref(unit), BusyMounts::Awaited),
            Command::Unit { name, state, properties } => {
                let (state, sub_state) = state.split_once('/').unwrap_or((state.as_str(), ""));
                self.set(name, &format!("ActiveState={state}\nSubState={sub_state}\nJob="));
                for property in properties {
                    self.set(name, property);
                }
            }
            Command::Restarts { name, times, seconds } => {
                for _ in 0..*times {
                    let at = self.now.since_boot().as_micros();
                    self.set(name, &format!("InactiveExitTimestampMonotonic={at}"));
                    self.wait(*seconds);
                }
            }
            Command::Check(result) if result == "passes" => self.check = Some(Ok(())),
            Command::Check(_) => self.check = Some(Err("the check fails".to_owned())),
            Command::Start(result) => self.start.clone_from(result),
            Command::Systemd(state) => self.is_silent = state == "hangs",
            Command::Wait(seconds) => self.wait(*seconds),
            Command::Stop(result) => self.step_stop(result),
        }
        Ok(std::mem::take(&mut self.output))
    }
}

#[test]
fn scripts() {
    assert!(run_all("unit/testscripts", Host::default) > 0);
}
