//! Keeps four services running while one host at a time has a fault, and measures their gaps.
//!
//! A round injects one fault, heals it, and waits until all is well again. `scenario.rs` lists the
//! faults, and `judge.rs` states the guarantees. `docs/internals/testing.md` says how to run it.

mod inject;
mod judge;
mod judge_test;
mod observers;
mod report;
mod round;
mod runaway;
mod scenario;
mod views;

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread::{scope, sleep};
use std::time::Duration;

use quorumd::base::Rng;
use serde_json::Value;

use self::inject::{inject, put};
use self::judge::{Finding, RECOVERY_TIME, judge};
use self::observers::{Observers, listed_services, monitor_addresses};
use self::report::Report;
use self::round::{Round, carry_over, holder, leader};
pub use self::scenario::scenarios;
use self::scenario::{
    CANDIDATES, FOLLOWED_KEY, FOLLOWER, Fault, OBSERVER, SERVICES, Scenario, Target,
};
use self::views::Views;
use crate::checks::{self, Violation};
use crate::cluster::{Cluster, query, repeat_until};
use crate::history::{self, Event, MILLISECOND, Record, SECOND, Tail, Time, now};
use crate::machine::host::Host;
use crate::machine::network::address;
use crate::machine::programs::{Program, Version};
use crate::machine::run_tool;
use crate::machine::watchdog::Watchdog;
use crate::nemesis::choose;
use crate::operator::Operator;
use crate::run::record_panics;
use crate::timeline::timeline;

/// The time in which all must be well after a repair.
const SETTLING_TIME: Time = 120 * SECOND;
/// A round ends when all has been well for this long, so that it includes the fault's late effects.
const CALM_TIME: Time = 4 * SECOND;

pub struct Plan {
    pub seed: u64,
    /// No round begins after this time. Without it, each scenario runs once.
    pub duration: Option<Time>,
    pub version: Version,
    pub scenarios: Vec<Scenario>,
}

struct Run<'a> {
    cluster: &'a Cluster,
    observers: &'a Observers<'a>,
    rng: Rng,
    tail: Tail,
    /// The records of the current round.
    history: Vec<Record>,
    report: Report,
    violations: Vec<Violation>,
}

/// Prints each round and a summary, and returns true if the run has passed. A run with violations
/// leaves its files, even if they are all inconclusive.
pub fn run(plan: &Plan) -> bool {
    let results =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("availability-{}", plan.seed));
    if results.exists() {
        fs::remove_dir_all(&results).unwrap();
    }
    fs::create_dir_all(&results).unwrap();

    // All threads and programs inherit the priority, so that other work delays them less.
    rustix::process::setpriority_process(None, -15).unwrap();
    let mut rng = Rng::new(plan.seed);
    let mut cluster = Cluster::new(&results, &plan.version, rng.fork());
    cluster.programs = [Program::Daemon].into();
    cluster.more_settings = runaway::LOW_LIMITS;
    cluster.recorder.note(format!("it is {}; {:?}", jiff::Timestamp::now(), plan.version));

    let observers =
        Observers { cluster: &cluster, victim: OBSERVER.into(), is_stopped: false.into() };
    let mut run = Run {
        cluster: &cluster,
        observers: &observers,
        rng,
        tail: Tail::open(&results.join("history")),
        history: Vec::new(),
        report: Report::default(),
        violations: Vec::new(),
    };
    let outcome = scope(|scope| {
        let _monitor = monitor_addresses(&cluster);
        run.set_up()?;
        let _running = observers.start(scope);
        run.rounds(plan)
    });
    let Run { report, mut violations, .. } = run;
    record_panics(&cluster);
    drop(cluster);

    let history = history::read(&results.join("history"));
    let mut others = checks::check(&history);
    if let Err(step) = outcome {
        let detail = format!("waited in vain for: {step}");
        others.push(Violation { at: now(), check: "progress", detail });
    }
    eprintln!("{report}");
    others.iter().for_each(|violation| eprintln!("VIOLATION {violation}"));
    let has_passed = report.has_passed() && others.is_empty();

    violations.extend(others);
    if violations.is_empty() {
        fs::remove_dir_all(&results).unwrap();
    } else {
        fs::write(results.join("timeline"), timeline(&history, &violations)).unwrap();
        eprintln!("timeline, history and logs: {}", results.display());
    }
    has_passed
}

fn pause(span: Time) {
    sleep(Duration::from_micros(span.cast_unsigned()));
}

fn enable_services(host: &Host) {
    // The monitor of addresses learns from this which namespace the host has.
    run_tool(&format!("ip -n {} address replace {}/24 dev eth0", host.name, address(host.index)));

    for service in SERVICES {
        let program = if let Some(address) = service.address {
            let file = format!("address: {address}\ninterface: eth0\n{}\n", service.settings);
            fs::write(host.home.join(format!("{}.yaml", service.name)), file).unwrap();
            Program::NamedService(service.name)
        } else {
            Program::Command(service.name)
        };
        host.state().enabled.insert(program);
    }
}

fn is_green(entry: &Value) -> bool {
    let is_fit =
        |host: &&Value| matches!(host["state"].as_str(), Some("running" | "standby" | "following"));
    let fit = entry["candidates"].as_array().into_iter().flatten().filter(is_fit).count();
    entry["state"] == "running" && entry["problem"].is_null() && fit == CANDIDATES.len()
}

impl Run<'_> {
    fn set_up(&mut self) -> Result<(), String> {
        let cluster = self.cluster;
        for host in &cluster.hosts {
            host.state().watchdog = Some(Watchdog::bind(&host.home.join("notify")));
        }
        Operator { cluster, rng: self.rng.fork(), deadline: now() + SETTLING_TIME }.bootstrap()?;

        for index in CANDIDATES {
            enable_services(&cluster.hosts[index]);
        }
        self.switch_over(OBSERVER)
    }

    fn rounds(&mut self, plan: &Plan) -> Result<(), String> {
        self.settle()?;

        // The order of the scenarios must not depend on what happens in the rounds.
        let mut order = self.rng.fork();
        let end = plan.duration.map(|duration| now() + duration);
        let mut left = plan.scenarios.clone();
        while end.map_or(!left.is_empty(), |end| now() < end) {
            if left.is_empty() {
                left.clone_from(&plan.scenarios);
            }
            self.round(left.swap_remove(order.below(left.len() as u64) as usize))?;
        }
        Ok(())
    }

    fn round(&mut self, scenario: Scenario) -> Result<(), String> {
        let Scenario(fault, target) = scenario;
        let chosen = match target {
            Target::Leader => leader(&self.history, Time::MAX),
            Target::Holder(service) => holder(&self.history, service),
        };
        let name = &chosen.ok_or("a victim")?.host;
        let victim = self.cluster.hosts.iter().find(|host| host.name == *name).unwrap();
        let mut held = SERVICES.to_vec();
        held.retain(|service| holder(&self.history, service).is_some_and(|it| it.host == *name));
        self.history = carry_over(&self.history);

        // The fault hits at a random point between two renewals.
        self.observers.victim.store(victim.index, Ordering::Relaxed);
        pause(self.rng.below(1_000).cast_signed() * MILLISECOND);
        let views = Views::before_fault(self.cluster);
        let began = now();
        let detail = format!("at {}", jiff::Timestamp::now());
        victim.recorder.record(Event::Fault { kind: scenario.to_string(), detail });
        let heal = inject(self.cluster, fault, victim, &mut self.rng);

        // If the key goes on naming the victim, the follower cannot recover, and must be reported.
        // The key is an application's, so a store that a runaway has filled refuses to change it.
        let can_switch = fault.length().is_none() && fault != Fault::BesideRunaway;
        if can_switch && held.contains(&&FOLLOWER) && self.rng.chance(2, 3) {
            self.switch_over(victim.index)?;
        }

        // An outage may begin some seconds after the fault, and its deadline must pass too.
        let longest_ttl = held.iter().map(|service| service.ttl).max().unwrap_or(0);
        pause(fault.length().unwrap_or(longest_ttl + RECOVERY_TIME + 7 * SECOND));
        let shown = views.check_lasting(fault, victim);
        let healed = now();
        heal();
        victim.recorder.record_at(healed, Event::Healed);
        let settled = self.settle();

        let round = Round { fault, victim: &victim.name, began, healed, history: &self.history };
        let mut findings = judge(&round);
        if let Err(detail) = shown.and(views.check_routine(fault)) {
            let violation = Violation { at: healed, check: "views_tell_the_truth", detail };
            findings.push(Finding { violation, broken_assumption: None });
        }
        eprintln!("{}", self.report.add(scenario, &round, &findings));
        self.violations.extend(findings.into_iter().map(|finding| finding.violation));
        settled
    }

    /// Lets the followed key name another host than `old`, as Patroni does after a failure.
    fn switch_over(&mut self, old: usize) -> Result<(), String> {
        let others: Vec<usize> = CANDIDATES.into_iter().filter(|index| *index != old).collect();
        let host = &self.cluster.hosts[choose(&mut self.rng, &others)];
        put(self.cluster, FOLLOWED_KEY, host.name.as_bytes())
            .ok_or("a write of the followed key")?;
        host.recorder.record(Event::Followed);
        Ok(())
    }

    /// Waits until the next fault would be the only one.
    fn settle(&mut self) -> Result<(), String> {
        let mut last_missing = (now(), String::new());
        let settled = repeat_until(now() + SETTLING_TIME, || {
            pause(800 * MILLISECOND);
            if let Some(missing) = self.missing() {
                last_missing = (now(), missing);
            }
            (now() - last_missing.0 >= CALM_TIME).then_some(())
        });
        settled.ok_or(last_missing.1)
    }

    /// Reads the new records, and says what is not well yet.
    fn missing(&mut self) -> Option<String> {
        self.history.extend(self.tail.read());
        self.history.sort_by_key(|record| record.at);

        let list = listed_services(self.cluster);
        for service in SERVICES {
            let entry = list.iter().find(|it| it["name"] == service.name).unwrap_or(&Value::Null);
            let holder = holder(&self.history, service);
            if !is_green(entry) || holder.is_none_or(|holder| entry["hosts"][0] != holder.host) {
                return Some(format!(
                    "{} to run as listed, with two standbys: {entry}",
                    service.name
                ));
            }
        }

        let is_current = self.cluster.hosts.iter().all(|it| query(it, "/v1/kv?prefix=-").is_some());
        (!is_current || !self.cluster.is_connected()).then(|| "all daemons to be ready".to_owned())
    }
}
