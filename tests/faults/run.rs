//! Leads one run through its phases: set-up, faults, recovery, final reads, and the verdict.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::thread::{scope, sleep};
use std::time::Duration;

use quorumd::base::Rng;

use crate::agents;
use crate::checks::{self, Violation, progress};
use crate::clients::registers::send_http;
use crate::cluster::{Cluster, HOSTS, query, repeat_until};
use crate::declared::Incident;
use crate::history::{self, Event, Request, Response, SECOND, Time, now, time_until};
use crate::machine::host::Host;
use crate::machine::programs::{Program, RENDERED_FILE, RENDERED_KEY, Version};
use crate::nemesis::{Fault, Nemesis, choose};
use crate::operator::{Operator, Task};
use crate::timeline::{summary, timeline};

/// The time in which everything must work again. It is long, because the machine may be busy.
const RECOVERY_TIME: Time = 90 * SECOND;

/// What one run does.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Names the folder of the results, together with the seed.
    pub name: &'static str,
    pub seed: u64,
    pub duration: Time,
    pub version: Version,
    /// The version from which the run upgrades.
    pub released: Option<Version>,
    /// The cluster has `voters` and a secret, and is not made with `init`.
    pub is_declared: bool,
    /// Some hosts run an agent.
    pub has_agents: bool,
    /// The connections between members pass through proxies.
    pub has_proxies: bool,
    pub faults: Vec<Fault>,
    pub tasks: Vec<Task>,
    pub incidents: Vec<Incident>,
    /// How many faults there can be at once, besides the operator's task.
    pub nemeses: u64,
    /// The fault that one host has from the last quarter on.
    pub lasting: Option<Fault>,
}

impl Plan {
    /// Leaves out some kinds of faults, so that the others meet more often and that some processes
    /// grow old.
    pub fn random(seed: u64, duration: Time, version: Version, released: Option<Version>) -> Self {
        let rng = &mut Rng::new(seed);
        let (share, certain) = (rng.between(1, 4), choose(rng, &Fault::ALL));
        let mut plan = Self {
            faults: Fault::ALL
                .into_iter()
                .filter(|it| rng.chance(share, 4) || *it == certain)
                .collect(),
            tasks: Task::ALL.into_iter().filter(|_| rng.chance(share, 4)).collect(),
            nemeses: rng.between(2, 3),
            lasting: rng.chance(1, 2).then(|| choose(rng, &Fault::LASTING)),
            released: released.filter(|_| seed.is_multiple_of(2)),
            is_declared: false,
            has_agents: true,
            // These seeds use neither the released version nor new IP addresses.
            has_proxies: seed % 8 == 3,
            incidents: Vec::new(),
            name: "faults",
            seed,
            duration,
            version,
        };

        // Any four seeds in a row have each kind of cluster with and without an upgrade.
        if seed % 4 < 2 {
            plan.is_declared = true;
            plan.faults.retain(|fault| *fault != Fault::Clone);
            plan.faults.extend(Fault::DECLARED.into_iter().filter(|_| rng.chance(3, 4)));
            plan.tasks.retain(|task| !Task::NOT_DECLARED.contains(task));
            plan.incidents = Incident::ALL.into();
        }
        plan
    }

    /// Uses exactly the faults, tasks and incidents with these names, which are separated by
    /// commas, and a kind of cluster that can have them.
    pub fn restrict(&mut self, names: &str) {
        let is_named = |kind: &dyn Debug| names.split(',').any(|name| name == format!("{kind:?}"));
        let faults = [&Fault::ALL[..], &Fault::DECLARED].concat();
        self.faults = faults.iter().copied().filter(|fault| is_named(fault)).collect();
        self.tasks = Task::ALL.into_iter().filter(|task| is_named(task)).collect();
        self.incidents = Incident::ALL.into_iter().filter(|incident| is_named(incident)).collect();
        self.lasting = None;
        assert!(
            self.faults.len() + self.tasks.len() + self.incidents.len() == names.split(',').count(),
            "{names}: choose from {faults:?}, {:?} and {:?}",
            Task::ALL,
            Incident::ALL
        );

        let needs_voters =
            !self.incidents.is_empty() || Fault::DECLARED.iter().any(|fault| is_named(fault));
        let needs_init =
            is_named(&Fault::Clone) || Task::NOT_DECLARED.iter().any(|task| is_named(task));
        assert!(!(needs_voters && needs_init), "{names}: no kind of cluster has all of these");
        self.is_declared = needs_voters || (self.is_declared && !needs_init);
        self.has_proxies &= !self.is_declared;
    }

    fn results(&self) -> PathBuf {
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}-{}", self.name, self.seed))
    }
}

/// Returns the violations, and prints a summary. A run with violations leaves its files.
pub fn run(plan: &Plan) -> Vec<Violation> {
    let results = plan.results();
    if results.exists() {
        fs::remove_dir_all(&results).unwrap();
    }
    fs::create_dir_all(&results).unwrap();
    let mut rng = Rng::new(!plan.seed);
    let mut cluster =
        Cluster::new(&results, plan.released.as_ref().unwrap_or(&plan.version), rng.fork());
    cluster.is_declared = plan.is_declared;
    cluster.has_agents = plan.has_agents;
    if plan.has_proxies {
        cluster.hosts.iter().for_each(Host::add_proxy);
    }
    cluster.recorder.note(format!("it is {}; {plan:?}", jiff::Timestamp::now()));
    let stuck = disturb(&cluster, plan, rng).and_then(|healthy| recover(&cluster, plan, &healthy));
    let stuck = stuck.err().map(|step| Violation {
        at: now(),
        check: "progress",
        detail: format!("waited in vain for: {step}"),
    });
    record_panics(&cluster);
    drop(cluster);
    let history = history::read(&results.join("history"));
    let mut violations = checks::check(&history);
    violations.extend(stuck);
    eprintln!("seed {}: {} s, {}", plan.seed, plan.duration / SECOND, summary(&history));
    if violations.is_empty() {
        fs::remove_dir_all(&results).unwrap();
    } else {
        fs::write(results.join("timeline"), timeline(&history, &violations)).unwrap();
        violations.iter().take(5).for_each(|it| eprintln!("seed {} fails: {it}", plan.seed));
        eprintln!(
            "{} violations; timeline, history and logs: {}",
            violations.len(),
            results.display()
        );
    }
    violations
}

/// Sets the cluster up, and injects faults. Returns the hosts that are healthy afterwards.
fn disturb<'a>(cluster: &'a Cluster, plan: &Plan, mut rng: Rng) -> Result<Vec<&'a Host>, String> {
    let mut operator = Operator { cluster, rng: rng.fork(), deadline: now() + RECOVERY_TIME };
    if plan.is_declared { operator.declare() } else { operator.bootstrap() }?;
    let end = now() + plan.duration;
    operator.deadline = end + RECOVERY_TIME;
    let mut victims = rng.fork();
    let mut nemesis = || Nemesis { cluster, rng: rng.fork() };
    let mut healthy: Vec<&Host> = cluster.hosts.iter().map(|host| &**host).collect();
    scope(|scope| {
        for _ in (0..plan.nemeses).filter(|_| !plan.faults.is_empty()) {
            let mut nemesis = nemesis();
            scope.spawn(move || nemesis.run(&plan.faults, end));
        }
        if cluster.has_agents {
            scope.spawn(move || agents::disturb(cluster, Rng::new(plan.seed), end));
        }
        if let Some(released) = &plan.released {
            operator.upgrade(released, &plan.version)?;
        }
        cluster.allows_new_addresses.store(true, Ordering::Relaxed);
        // The operator stops before the damage, because a second lost voter would be one too many.
        let last_task = plan.lasting.map_or(end, |_| end - plan.duration / 4);
        operator.run(&plan.tasks, &plan.incidents, last_task)?;
        sleep(time_until(last_task));
        if let Some(fault) = plan.lasting {
            operator.settled_members()?;
            let host = cluster.victim(&mut victims);
            if nemesis().damage(fault, host) {
                healthy.remove(host.index);
            }
        }
        Ok(healthy)
    })
}

/// Waits until everything works again, and then reads all keys and rendered files.
fn recover(cluster: &Cluster, plan: &Plan, healthy: &[&Host]) -> Result<(), String> {
    cluster.recorder.record(Event::Healed);
    let (deadline, path) = (now() + RECOVERY_TIME, cluster.results.join("history"));
    let names: Vec<&str> = healthy.iter().map(|host| host.name.as_str()).collect();
    let mut missing = BTreeSet::new();
    let mut pin = String::new();
    let recovered = repeat_until(deadline, || {
        if cluster.has_agents && plan.tasks.contains(&Task::RotateCa) {
            agents::replace_token(cluster, healthy, &mut pin);
        }
        sleep(Duration::from_secs(2));
        let history = history::read(&path);
        missing = progress::missing(&history, &names);
        if cluster.has_agents {
            missing.extend(agents::missing_grants(&history));
            missing.extend(agents::missing_leaders(&history));
        }
        missing.is_empty().then_some(())
    });
    recovered.ok_or_else(|| format!("{missing:?}"))?;
    // A rotation waits for every member, so a damaged host holds it up.
    if healthy.len() == HOSTS {
        let is_over = || query(healthy[0], "/v1/ca").filter(|ca| ca["phase"].is_null());
        repeat_until(now() + RECOVERY_TIME, is_over).ok_or("the end of the CA's rotation")?;
    }
    for host in &cluster.hosts {
        let mut state = host.state();
        state.enabled.remove(&Program::Keys);
        state.pid(Program::Keys).inspect(|process| host.kill(*process));
    }
    let keys = history::read(&path).into_iter().filter_map(|record| match record.event {
        Event::Call { key, .. } if !key.is_empty() => Some(key),
        _ => None,
    });
    let deadline = now() + RECOVERY_TIME;
    for host in healthy {
        let is_current = || Some(read(host, RENDERED_KEY)? == host.disk.read(RENDERED_FILE));
        let rendered = repeat_until(deadline, || is_current().filter(|is_current| *is_current));
        rendered.ok_or_else(|| format!("the current value in the file on {}", host.name))?;
    }
    for (key, host) in keys.collect::<BTreeSet<_>>().iter().zip(healthy.iter().cycle()) {
        repeat_until(deadline, || read(host, key)).ok_or_else(|| format!("a read of {key}"))?;
    }
    Ok(())
}

/// Finds panics that ended only a thread or a task.
pub fn record_panics(cluster: &Cluster) {
    let files = fs::read_dir(&cluster.results).unwrap().map(|entry| entry.unwrap().path());
    for log in files.filter(|path| path.extension().is_some_and(|it| it == "log")) {
        let text = String::from_utf8_lossy(&fs::read(&log).unwrap()).into_owned();
        if let Some(line) = text.lines().find(|line| line.contains("panicked at")) {
            cluster
                .recorder
                .record(Event::Crashed { detail: format!("{}: {line}", log.display()) });
        }
    }
}

/// Reads a key, and records that in the history.
fn read(host: &Host, key: &str) -> Option<Option<String>> {
    let (id, client) = (format!("last-{}", now()), "last".to_owned());
    let call = Event::Call { id: id.clone(), client, key: key.to_owned(), request: Request::Read };
    host.recorder.record(call);
    let Response::Found(value) = send_http(&host.socket(), key, &Request::Read)? else {
        return None;
    };
    host.recorder.record(Event::Return { id, response: Response::Found(value.clone()) });
    Some(value)
}
