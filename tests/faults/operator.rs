//! Administers the cluster with the commands of the manual, while faults go on.

use std::process::{Output, Stdio};
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use quorumd::base::Rng;
use serde_json::Value;

use crate::cluster::{Cluster, HOSTS, Part, query, repeat_until};
use crate::declared::Incident;
use crate::history::{Event, Request, Response, SECOND, Time, now, time_until};
use crate::machine::disk::WholePages;
use crate::machine::host::Host;
use crate::machine::network::address;
use crate::machine::programs::{DAEMON_SETTINGS, Program, Version};
use crate::nemesis::choose;

/// The number of hosts that vote after the bootstrap. They have the lowest indexes.
pub const FIRST_VOTERS: usize = 3;

/// A further incident begins only if the faults last for this much longer.
const INCIDENT_TIME: Time = 30 * SECOND;

/// Exit statuses of `quorumctl`.
const NOT_FOUND: i32 = 3;
const NOTHING_CHANGED: i32 = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Task {
    TransferLeadership,
    /// From three voters to five, or back.
    ChangeVoters,
    /// Gives a host an empty disk, and lets it join again.
    Replace,
    /// Saves a backup, and restores it some seconds later.
    Restore,
    RotateCa,
    MoveService,
    Drain,
    /// Takes locks and elections from their holders, without `--now`.
    TakeOver,
}

impl Task {
    pub const ALL: [Self; 8] = [
        Self::TransferLeadership,
        Self::ChangeVoters,
        Self::Replace,
        Self::Restore,
        Self::RotateCa,
        Self::MoveService,
        Self::Drain,
        Self::TakeOver,
    ];
    /// The tasks that would make a declared cluster differ from its list of voters or its secret.
    pub const NOT_DECLARED: [Self; 3] = [Self::ChangeVoters, Self::Replace, Self::RotateCa];
}

/// Does one task at a time. A task that must be completed fails with the step that it could not
/// complete before `deadline`.
pub struct Operator<'a> {
    pub cluster: &'a Cluster,
    pub rng: Rng,
    pub deadline: Time,
}

/// Runs a command on a host.
pub fn output(host: &Host, program: &str, arguments: &str) -> Output {
    let program = host.state().version.path(program);
    let words =
        ["timeout", "--signal=KILL", "20", &program].into_iter().chain(arguments.split(' '));
    let mut command = host.command(&words.map(str::to_owned).collect::<Vec<_>>());
    command.stdout(Stdio::piped()).output().unwrap()
}

/// Runs a command on a host, and returns its output, or else its exit status.
pub fn run(host: &Host, program: &str, arguments: &str) -> Result<String, Option<i32>> {
    let output = output(host, program, arguments);
    if output.status.success() {
        return Ok(String::from_utf8(output.stdout).unwrap().trim().to_owned());
    }
    let error = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    host.recorder.note(format!("`{arguments}` fails with {}: {error}", output.status));
    Err(output.status.code())
}

/// Runs `quorumd init` or `quorumd join` on an empty disk, and starts all programs.
fn install(cluster: &Cluster, host: &Host, command: &str, last_arguments: &str) -> Option<()> {
    let (home, address) = (host.home.display(), address(host.index));
    let arguments = format!(
        "{command} --name {} --listen {address}:7400 --config-dir {home}/disk/etc --data-dir \
         {home}/disk/data --socket {home}/socket --user root {last_arguments}",
        host.name
    );
    run(host, "quorumd", &arguments).ok()?;
    let script = r#"printf %s "$0" >>disk/etc/quorumd.yaml && sync disk/etc/quorumd.yaml"#;
    let agents = cluster.agent_settings("--config disk/etc/quorumd.yaml");
    let settings = [DAEMON_SETTINGS, &agents, cluster.more_settings].concat();
    let mut append = host.command(&["sh", "-c", script, &settings].map(str::to_owned));
    append.status().unwrap().success().then(|| cluster.enable_programs(host))
}

impl Operator<'_> {
    pub fn insist<T>(&self, what: &str, attempt: impl FnMut() -> Option<T>) -> Result<T, String> {
        repeat_until(self.deadline, attempt).ok_or_else(|| what.to_owned())
    }

    pub fn on_leader(&self, arguments: &str) -> Option<String> {
        run(self.cluster.leader()?, "quorumctl", arguments).ok()
    }

    /// Creates a cluster of three voters and two learners. Only the first host has the CA's key.
    pub fn bootstrap(&self) -> Result<(), String> {
        self.bootstrap_voters()?;
        self.cluster.hosts[FIRST_VOTERS..]
            .iter()
            .try_for_each(|host| self.join(host, "learner", ""))
    }

    pub fn bootstrap_voters(&self) -> Result<(), String> {
        install(self.cluster, &self.cluster.hosts[0], "init", "--cluster blue").ok_or("init")?;
        self.cluster.hosts[1..FIRST_VOTERS].iter().try_for_each(|host| self.join(host, "voter", ""))
    }

    fn join(&self, host: &Host, role: &str, token_options: &str) -> Result<(), String> {
        let voter = if role == "voter" { "--voter " } else { "" };
        self.insist(&format!("{} joins", host.name), || {
            let token = self.on_leader(&format!("token create --role {role}{token_options}"))?;
            host.disk.erase();
            let file = host.home.join("join.token");
            std::fs::write(&file, token).unwrap();
            install(self.cluster, host, "join", &format!("{voter}--token-file {}", file.display()))
        })?;
        self.insist(&format!("{} becomes a {role}", host.name), || {
            let own = query(host, "/v1/status").filter(|status| status["ready"] == true)?;
            let is_new = |member: &Value| member["incarnation"] == own["incarnation"];
            self.members()?.iter().any(|it| is_new(it) && it["role"] == role).then_some(())
        })
    }

    /// Returns the members, unless they are changing.
    pub fn members(&self) -> Option<Vec<Value>> {
        let leader = self.cluster.leader()?;
        // Only a leader that still has its majority responds to this read.
        query(leader, "/v1/kv?prefix=-")?;
        let members = query(leader, "/v1/members").filter(|it| it["phase"].is_null())?;
        members["members"].as_array().cloned()
    }

    /// Waits until no change of the members is under way.
    pub fn settled_members(&self) -> Result<Vec<Value>, String> {
        self.insist("a change of the members ends", || self.members())
    }

    fn perform(&mut self, task: Task) -> Result<(), String> {
        let host = self.cluster.any_host(&mut self.rng);
        host.recorder.note(format!("the operator begins {task:?}"));
        let breaks_links = matches!(task, Task::ChangeVoters | Task::Replace);
        let _links = breaks_links.then(|| self.cluster.links.read().unwrap());
        // Faults can make these commands fail. That does no harm, and the timeline shows it.
        let has_succeeded = match task {
            Task::TransferLeadership => self.on_leader("members transfer-leader").is_some(),
            Task::RotateCa => {
                let rotate =
                    if self.cluster.has_agents { "ca rotate --force" } else { "ca rotate" };
                run(&self.cluster.hosts[0], "quorumctl", rotate).is_ok()
            }
            Task::MoveService => run(host, "quorumctl", "move web --wait 5s").is_ok(),
            Task::ChangeVoters => self.change_voters()?,
            Task::Restore => self.restore().is_some(),
            Task::Replace => host.index != 0 && self.replace(host)?,
            Task::Drain => self.drain(&host.name)?,
            Task::TakeOver => self.take_over(host).is_some(),
        };
        if has_succeeded {
            host.recorder.record(Event::Fault { kind: format!("{task:?}"), detail: "done".into() });
        }
        Ok(())
    }

    fn take_over(&mut self, host: &Host) -> Option<()> {
        let mut commands = Vec::new();
        let mut add = |command: &str, option: &str, name: &Value, holder: &Value| {
            let (name, lease) = (name.as_str()?, holder["lease"].as_str()?);
            commands.push(format!("{command} {name} {option} {}", holder["token"]));
            commands.push(format!("lease revoke {lease}"));
            Some(())
        };
        for lock in query(host, "/v1/locks")?["locks"].as_array()? {
            add("lock", "--release", &lock["name"], &lock["holders"][0]);
        }
        for election in query(host, "/v1/elections")?["elections"].as_array()? {
            add("elect", "--resign", &election["name"], &election["leader"]);
        }

        let command = commands.get(self.rng.below(commands.len().max(1) as u64) as usize)?;
        host.recorder.note(format!("the operator runs `{command}`"));
        run(host, "quorumctl", &format!("{command} --yes")).ok().map(drop)
    }

    fn drain(&mut self, name: &str) -> Result<bool, String> {
        let is_drained = self.on_leader(&format!("drain {name} --wait 8s")).is_some();
        sleep(Duration::from_millis(self.rng.below(3_000)));
        self.insist("undrain", || {
            let result = run(self.cluster.leader()?, "quorumctl", &format!("undrain {name}"));
            matches!(result, Ok(_) | Err(Some(NOT_FOUND))).then_some(is_drained)
        })
    }

    fn change_voters(&mut self) -> Result<bool, String> {
        let members = self.settled_members()?;
        let learners = members.iter().filter(|member| member["role"] == "learner");
        let learners: Vec<_> = learners.map(|member| member["name"].as_str().unwrap()).collect();
        let demoted = choose(&mut self.rng, &["h2 h3", "h3 h4", "h4 h5"]);
        let output = self.on_leader(&if learners.is_empty() {
            format!("members demote {demoted}")
        } else {
            format!("members promote {}", learners.join(" "))
        });
        Ok(output.is_some())
    }

    fn replace(&mut self, host: &Arc<Host>) -> Result<bool, String> {
        let name = &host.name;
        let Some(_claim) = self.cluster.claim(host, Part::Processes, 15) else { return Ok(false) };
        let is_listed = |members: &[Value]| members.iter().find(|it| it["name"] == *name).cloned();
        let member = is_listed(&self.settled_members()?).ok_or("the host is no member")?;
        let role = member["role"].as_str().unwrap();
        // A learner is removed while it runs, and a voter is replaced after it has failed.
        if role == "learner" {
            self.insist("a learner is removed", || {
                self.on_leader(&format!("members remove {name}"));
                is_listed(&self.members()?).is_none().then_some(())
            })?;
        }
        host.state().enabled.clear();
        host.power_off(&mut self.rng, WholePages);
        host.power_on();
        host.recorder.note(format!("has an empty disk, and joins as a {role}"));
        let replace = if role == "voter" { format!(" --replace {name}") } else { String::new() };
        self.join(host, role, &replace).map(|()| true)
    }

    fn restore(&mut self) -> Option<()> {
        // A restore under a wrong clock pushes the numbers ahead of those of a later bootstrap.
        let cluster = self.cluster;
        let _date = match cluster.is_declared {
            true => Some(cluster.claim(&cluster.hosts[0], Part::Date, 15)?),
            false => None,
        };
        let number = self.rng.next_u64() as u32;
        // A backup from before a restore is never replaced.
        let _ = std::fs::remove_file(cluster.hosts[0].home.join("backup"));
        self.use_backup("save", Request::Save(number))?;
        sleep(Duration::from_millis(self.rng.below(4_000)));
        self.use_backup("restore --yes", Request::Restore(number))
    }

    fn use_backup(&self, command: &str, request: Request) -> Option<()> {
        let (host, file) = (self.cluster.leader()?, self.cluster.hosts[0].home.join("backup"));
        let (id, client, key) = (format!("{request:?}"), "operator".to_owned(), String::new());
        host.recorder.record(Event::Call { id: id.clone(), client, key, request });
        let result = run(host, "quorumctl", &format!("backup {command} {}", file.display()));
        let response = match result {
            Ok(_) => Response::Done,
            Err(Some(NOTHING_CHANGED)) => Response::NotApplied,
            Err(_) => return None,
        };
        host.recorder.record(Event::Return { id, response });
        result.ok().map(drop)
    }

    /// Upgrades one host after the other, and rolls two of them back before the last one.
    pub fn upgrade(&mut self, old: &Version, new: &Version) -> Result<(), String> {
        let first = self.rng.below(HOSTS as u64) as usize;
        let steps = [(0, new), (1, new), (2, new), (3, new), (1, old), (2, old)];
        for (number, version) in steps.into_iter().chain([(4, new), (1, new), (2, new)]) {
            let host = &self.cluster.hosts[(first + number) % HOSTS];
            let kind = if version.folder == old.folder { "Rollback" } else { "Upgrade" }.to_owned();
            host.recorder.record(Event::Fault { kind, detail: String::new() });
            host.state().version = version.clone();
            self.restart(host, &[Program::Daemon])?;
            self.insist(&format!("{} is ready in its new version", host.name), || {
                query(host, "/v1/status").filter(|status| status["ready"] == true)
            })?;
            sleep(Duration::from_millis(self.rng.below(2_000)));
        }
        for host in &self.cluster.hosts {
            self.insist("the format is raised", || {
                query(host, "/v1/status").filter(|it| it["format"] == quorumd::engine::wire::FORMAT)
            })?;
            self.restart(host, &[Program::Lock, Program::Job, Program::Service, Program::Files])?;
            self.restart(host, &[Program::Agent])?;
        }
        Ok(())
    }

    /// Stops programs as systemd does. The host then starts them in its current version.
    pub fn restart(&self, host: &Host, programs: &[Program]) -> Result<(), String> {
        let running = || programs.iter().filter_map(|program| host.state().pid(*program));
        let old: Vec<u32> = running().inspect(|process| host.terminate(*process)).collect();
        self.insist(&format!("{programs:?} on {} to stop", host.name), || {
            running().all(|process| !old.contains(&process)).then_some(())
        })
    }

    /// Performs random tasks, and endures random incidents, until this time.
    pub fn run(&mut self, tasks: &[Task], incidents: &[Incident], end: Time) -> Result<(), String> {
        let mut seeds = self.rng.fork();
        let mut is_first = true;
        while now() + 4 * SECOND < end {
            self.rng = seeds.fork();
            sleep(Duration::from_millis(self.rng.below(4_000)));
            let has_time = is_first || now() + INCIDENT_TIME < end;
            if !incidents.is_empty() && has_time && (tasks.is_empty() || self.rng.chance(1, 2)) {
                let incident = choose(&mut self.rng, incidents);
                self.endure(incident)?;
                is_first = false;
                // The other faults have had to wait.
                sleep(Duration::from_millis(self.rng.between(3_000, 9_000)).min(time_until(end)));
            } else if !tasks.is_empty() {
                let task = choose(&mut self.rng, tasks);
                self.perform(task)?;
            }
        }
        Ok(())
    }
}
