//! Plays the operator after an incident, who does nothing but what `quorumctl doctor` names.
//!
//! The operator refuses advice that would lose data without need. So a cluster that should heal by
//! itself must do so.

use std::fs;
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::Duration;

use quorumd::client::messages::health::HealthCode::HistoryLost;

use super::incidents::TIME_TO_BOOTSTRAP;
use super::{DATA, serves};
use crate::cluster::query;
use crate::history::{Event, SECOND, Time, now};
use crate::machine::dns::Resolver;
use crate::machine::host::Host;
use crate::operator::{FIRST_VOTERS, Operator, output, run};

/// Advice must stay the same for this long, so that clients meet the problem too.
const TIME_TO_REACT: Time = 3 * SECOND;
/// As many lines as `systemctl status` shows.
const LOG_LINES: usize = 10;
/// What a member says whose volume is of no use to its cluster.
const OUTDATED_VOLUME: [&str; 3] =
    ["older than what the node acknowledged", "\"removed\"", "voter_replaced"];

/// What an incident has done.
pub struct Damage<'a> {
    /// The hosts whose volumes it has changed.
    pub hosts: Vec<&'a Arc<Host>>,
    /// Every volume that is not empty has the writes from before this time.
    pub since: Time,
    pub kind: Kind,
}

/// What has become of the volumes.
#[derive(PartialEq)]
pub enum Kind {
    Emptied,
    Returned,
    RolledBack,
}

/// Hosts are given by their indexes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Remedy {
    /// Empties the data directory of a member, which then catches up from the leader.
    Empty(usize),
    /// Runs `quorumd recover` on a voter, and empties all other hosts.
    Recover(usize),
    /// Empties all hosts, because only learners have data.
    BeginAnew,
    AddVoter(usize),
    CreateToken,
}

/// What the operator reads on a host where `doctor` finds a problem.
pub(super) struct Report {
    /// The findings for the whole cluster.
    doctor: String,
    /// The host's own status, and the last message of its daemon if that has just exited.
    own: String,
    is_ready: bool,
}

impl Operator<'_> {
    /// Follows the advice of `doctor` until the cluster is whole.
    pub(super) fn mend(&mut self, damage: &Damage<'_>) -> Result<(), String> {
        let keeps_lost_writes = self.rng.chance(1, 2);
        let (mut advice, mut advised_at) = (Vec::new(), now());
        while !self.is_whole() {
            if now() > self.deadline {
                return Err("a whole cluster, or advice from `doctor` that helps".to_owned());
            }

            let reports = self.reports();
            let mut remedies = self.remedies(&reports, damage);
            let is_lost = |index: &usize| has_lost_history(reports[*index].as_ref());
            if let Some(voter) = (0..FIRST_VOTERS).find(is_lost)
                && keeps_lost_writes
                && remedies.contains(&Remedy::Empty(voter))
            {
                remedies = vec![Remedy::Recover(voter)];
            }

            if remedies != advice {
                (advice, advised_at) = (remedies, now());
            } else if advice.first().is_some_and(|it| now() > advised_at + it.patience()) {
                self.note(&reports);
                std::mem::take(&mut advice)
                    .into_iter()
                    .try_for_each(|it| self.apply(it, damage))?;
            }
            sleep(Duration::from_secs(1));
        }
        Ok(())
    }

    /// Looks at all hosts at once, because `doctor` waits for members that do not respond.
    pub(super) fn reports(&self) -> Vec<Option<Report>> {
        scope(|scope| {
            let hosts = self.cluster.hosts.iter();
            let threads: Vec<_> = hosts.map(|host| scope.spawn(|| self.report(host))).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        })
    }

    fn report(&self, host: &Host) -> Option<Report> {
        let doctor = output(host, "quorumctl", "doctor --config disk/etc/quorumd.yaml -o json");
        if doctor.status.success() {
            return None;
        }

        let status = output(host, "quorumctl", "status -o json");
        let mut own = String::from_utf8_lossy(&status.stdout).into_owned();
        let log = self.cluster.results.join(format!("{}-daemon.log", host.name));
        let log = fs::read_to_string(log).unwrap();
        own.extend(log.lines().rev().take(LOG_LINES).find(|line| line.starts_with("quorumd: ")));

        let is_ready = query(host, "/v1/status").is_some_and(|status| status["ready"] == true);
        Some(Report { doctor: String::from_utf8_lossy(&doctor.stdout).into_owned(), own, is_ready })
    }

    pub(super) fn note(&self, reports: &[Option<Report>]) {
        for (host, report) in self.cluster.hosts.iter().zip(reports) {
            host.recorder.note(match report {
                Some(Report { doctor, own, .. }) => {
                    format!("doctor: {} status: {}", doctor.trim(), own.trim())
                }
                None => "doctor finds nothing".to_owned(),
            });
        }
    }

    fn remedies(&self, reports: &[Option<Report>], damage: &Damage<'_>) -> Vec<Remedy> {
        let cluster = self.cluster;
        let is_hit = |index: usize| damage.hosts.iter().any(|host| host.index == index);
        let says = |index: usize, words: &str| {
            reports[index].as_ref().is_some_and(|report| report.own.contains(words))
        };

        if !cluster.leader().is_some_and(|leader| serves(leader)) {
            let names_recover = reports.iter().flatten().any(|it| it.doctor.contains("recover"));
            let lost_voters = (0..FIRST_VOTERS).filter(|index| is_hit(*index)).count();
            let has_lost_majority = lost_voters > FIRST_VOTERS / 2 && damage.kind != Kind::Returned;
            if !names_recover || !has_lost_majority {
                return Vec::new();
            }
            // Once all hosts are empty, nothing keeps the voters from a bootstrap.
            if damage.kind == Kind::Emptied && damage.hosts.len() == cluster.hosts.len() {
                return Vec::new();
            }
            let has_data = |index: &usize| !is_hit(*index) || damage.kind == Kind::RolledBack;
            let newest = (0..FIRST_VOTERS).filter(has_data).min_by_key(|index| is_hit(*index));
            return vec![newest.map_or(Remedy::BeginAnew, Remedy::Recover)];
        }

        let mut remedies = Vec::new();
        for (index, report) in reports.iter().enumerate() {
            let (name, is_voter) = (&cluster.hosts[index].name, index < FIRST_VOTERS);
            if has_lost_history(report.as_ref()) && says(index, &format!("directory of {name} ")) {
                // An operator may look at any host.
                let names_it = |it: &Report| it.doctor.contains(HistoryLost.kind().reason);
                let all_name_it = reports.iter().all(|it| it.as_ref().is_some_and(names_it));
                remedies.extend(all_name_it.then_some(Remedy::Empty(index)));
            } else if is_hit(index) && OUTDATED_VOLUME.iter().any(|words| says(index, words)) {
                remedies.push(Remedy::Empty(index));
            } else if is_voter && says(index, &format!("members add {name}=")) {
                remedies.push(Remedy::AddVoter(index));
            } else if !is_voter && says(index, "join token") {
                remedies.push(Remedy::CreateToken);
            }
        }
        remedies.dedup();
        remedies
    }

    fn apply(&mut self, remedy: Remedy, damage: &Damage<'_>) -> Result<(), String> {
        let cluster = self.cluster;
        let hosts: Vec<_> = cluster.hosts.iter().collect();
        let (kind, recorder) = match remedy {
            Remedy::Empty(index) => ("Empty", &hosts[index].recorder),
            Remedy::Recover(index) => ("Recover", &hosts[index].recorder),
            Remedy::AddVoter(index) => ("AddVoter", &hosts[index].recorder),
            Remedy::BeginAnew => ("BeginAnew", &cluster.recorder),
            Remedy::CreateToken => ("CreateToken", &cluster.recorder),
        };
        recorder.record(Event::Fault { kind: kind.into(), detail: "as `doctor` advises".into() });

        match remedy {
            Remedy::Empty(index) => {
                self.power_off(&hosts[index..=index]);
                start_empty(hosts[index]);
            }
            Remedy::Recover(index) => {
                self.power_off(&hosts);
                self.record_loss(Some(damage.since..now()));
                self.recover(hosts[index])?;
                hosts.into_iter().filter(|host| host.index != index).for_each(start_empty);
            }
            Remedy::BeginAnew => {
                self.power_off(&hosts);
                self.record_loss(None);
                for learner in cluster.learners() {
                    let mut state = learner.state();
                    state.may_be_refused = true;
                    // Without its data, it has only the names in its token.
                    state.resolver = Resolver::Healthy;
                }
                hosts.into_iter().for_each(start_empty);
            }
            // If one of these commands fails, `doctor` repeats its advice.
            Remedy::AddVoter(index) => {
                let name = &hosts[index].name;
                self.on_leader(&format!("members add {name}={name}:7400 --voter"));
            }
            Remedy::CreateToken => self.create_token().unwrap_or_default(),
        }
        Ok(())
    }

    fn recover(&self, host: &Arc<Host>) -> Result<(), String> {
        let programs = std::mem::take(&mut host.state().enabled);
        host.power_on();
        let arguments = "recover --config disk/etc/quorumd.yaml --force-new-cluster --yes";
        self.insist("`quorumd recover`", || run(host, "quorumd", arguments).ok())?;
        host.state().enabled = programs;
        Ok(())
    }
}

impl Remedy {
    fn patience(self) -> Time {
        match self {
            // Meanwhile, the cluster may elect a leader, or wrongly bootstrap a second one.
            Self::Recover(_) | Self::BeginAnew => TIME_TO_BOOTSTRAP,
            Self::Empty(_) => TIME_TO_REACT,
            Self::AddVoter(_) | Self::CreateToken => 0,
        }
    }
}

fn has_lost_history(report: Option<&Report>) -> bool {
    report.is_some_and(|report| !report.is_ready && report.own.contains("history_lost"))
}

fn start_empty(host: &Arc<Host>) {
    host.disk.remove(DATA);
    host.power_on();
}
