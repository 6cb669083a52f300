//! Runs the golden scripts in `testscripts/`: several hosts with the real policy and the real
//! [`Supervisor`], around a queue that stands for the cluster.
//!
//! Each command changes a host, and `run` shows what follows. Work starts and stops at once.

use std::error::Error;
use std::time::Duration;

use quorumd_base::Span;
use quorumd_client::{BootInstant, Condition, HexId, HoldState, Place, StopCause};
use quorumd_testkit::scripts::run_all;
use rustix::process::Signal;

use super::*;
use crate::{Action, Event, Supervisor, Validity, WorkKind};

const TICK: Duration = Duration::from_millis(20);

/// The queue, the time and the output.
#[derive(Default)]
struct World {
    elapsed: Duration,
    /// Each entry, and when its lease expires.
    queue: Vec<(Place, BootInstant)>,
    last_token: u64,
    moves_to: Option<String>,
    output: String,
}

impl World {
    fn now(&self) -> BootInstant {
        BootInstant::from_since_boot(Duration::from_secs(1_000) + self.elapsed)
    }

    fn entries(&self) -> QueueEntries {
        let mut places = self.queue.iter().map(|(place, _)| place.clone());
        let holders = places.next().into_iter().collect();
        QueueEntries { slots: 1, holders, waiters: places.collect() }
    }

    fn print(&mut self, host: &str, text: &str) {
        let seconds = self.elapsed.as_secs();
        let hundredths = self.elapsed.subsec_millis() / 10;
        self.output += &format!("{seconds:>3}.{hundredths:02} {host} {text}\n");
    }
}

/// What is wrong with a host.
#[derive(Default)]
struct Faults {
    obstacle: Option<Obstacle>,
    /// How long a renewal takes.
    delay: Duration,
    is_partitioned: bool,
    is_broken: bool,
    is_signalled: bool,
}

struct Host {
    name: String,
    kind: WorkKind,
    faults: Faults,
    rounds: Rounds,
    /// The current step and its beginning. `None` after the exit.
    step: Option<(Duty, BootInstant)>,
    preference: Preference,
    lease: HexId,
    validity: Validity,
    supervisor: Supervisor,
    /// The last line about the list of services.
    listed: String,
    has_waited: bool,
}

impl Host {
    /// Carries out steps until one has to wait.
    fn tick(&mut self, world: &mut World) {
        let now = world.now();
        if !self.faults.is_partitioned {
            let ttl = self.validity.ttl;
            let valid_for = (ttl * 15 / 16).saturating_sub(self.faults.delay);
            self.validity.until = self.validity.until.max(now.plus_validity(valid_for));
            if let Some(entry) = world.queue.iter_mut().find(|entry| entry.0.lease == self.lease) {
                entry.1 = now + ttl;
            }
        }

        while let Some((mut step, since)) = self.step.take() {
            match step {
                Duty::Exit(status) => return world.print(&self.name, &format!("exits: {status}")),
                Duty::Fail => return world.print(&self.name, "exits with the error"),
                _ => {}
            }
            let Some(input) = self.carry_out(world, &mut step, now.since(since)) else {
                self.step = Some((step, since));
                return;
            };
            self.step = Some((self.rounds.next_duty(now, input), now));
        }
    }

    fn carry_out(&mut self, world: &mut World, step: &mut Duty, took: Duration) -> Option<Input> {
        let obstacle = self.obstacle(world);
        match step {
            Duty::Supervise(tenure) => return self.supervise(world, tenure),
            Duty::Release(cause) => self.release(world, cause.take()),
            Duty::List(state, detail) => self.list(world, &format!("{state}: {detail}")),
            Duty::Say(Notice::Waiting(_)) | Duty::ListFailure(_) => {}
            Duty::Say(notice) => world.print(&self.name, &format!("says {notice:?}")),
            _ if std::mem::take(&mut self.faults.is_signalled) => return Some(Input::Signalled(0)),
            Duty::Sleep(pause) => return (took >= *pause).then_some(Input::Done),
            _ if self.faults.is_partitioned => {
                let has_timed_out = took >= Duration::from_secs(5);
                return has_timed_out.then(|| Input::Unavailable("no leader".to_owned()));
            }
            Duty::Qualify => return Some(obstacle.map_or(Input::Qualified, Input::Unmet)),
            Duty::AwaitChange(within) if took >= *within => return Some(Input::Failed),
            Duty::AwaitChange(_) => return obstacle.is_none().then_some(Input::Done),
            Duty::Probe => return Some(Input::Probed(self.kind, self.validity)),
            Duty::Grant(preference, _) => {
                self.preference = preference.unwrap_or_default();
                return Some(Input::Granted);
            }
            Duty::Enter => self.enter(world),
            Duty::AwaitTurn => return self.turn(world),
            Duty::Survey => {
                return Some(Input::Surveyed(Survey {
                    has_obstacle: obstacle.is_some(),
                    is_outranked: better_behind(&world.entries(), self.lease).is_some(),
                    was_moved_here: world.moves_to.is_some(),
                    contest: Contest::Unopposed,
                }));
            }
            Duty::Start => {
                self.supervisor = Supervisor::new(self.kind);
                self.supervisor.handle(world.now(), Event::Granted(self.validity));
                let has_started = self.supervisor.poll(world.now()) == [Action::Start];
                return Some(if has_started { Input::Started } else { Input::TooLate });
            }
            Duty::HandsOff => unreachable!("no script unmanages its service"),
            Duty::Exit(_) | Duty::Fail => unreachable!("see the caller"),
        }
        Some(Input::Done)
    }

    fn obstacle(&self, world: &World) -> Option<Obstacle> {
        match &world.moves_to {
            Some(to) if *to != self.name => obstacle(ObstacleKind::Suspended, "it is moved"),
            _ => self.faults.obstacle.clone(),
        }
    }

    fn enter(&mut self, world: &mut World) {
        world.last_token += 1;
        self.lease = HexId(world.last_token);
        self.has_waited = false;

        let info = self.preference.describe(None).unwrap_or_default();
        world.print(&self.name, format!("queues {info}").trim_end());
        let place = serde_json::json!({
            "token": world.last_token, "lease": self.lease, "node": self.name, "info": info,
        });
        let expires_at = world.now() + self.validity.ttl;
        world.queue.push((serde_json::from_str(&place.to_string()).unwrap(), expires_at));
    }

    fn turn(&mut self, world: &World) -> Option<Input> {
        let must_leave =
            self.obstacle(world).is_some() || better_behind(&world.entries(), self.lease).is_some();
        match world.queue.iter().position(|(place, _)| place.lease == self.lease) {
            Some(0) => Some(Input::Acquired),
            Some(_) if !must_leave => {
                (!std::mem::replace(&mut self.has_waited, true)).then_some(Input::Waiting)
            }
            _ => Some(Input::Declined),
        }
    }

    fn supervise(&mut self, world: &mut World, tenure: &mut Tenure) -> Option<Input> {
        let now = world.now();
        let requirement = self.obstacle(world);
        tenure.observe(now, Observation::Lease(self.kind, self.validity));
        tenure.observe(now, requirement.map_or(Observation::CarrierReturned, Observation::Unmet));
        if let Some(competitor) = preempting(&world.entries(), self.lease) {
            tenure.observe(now, Observation::Preempted(competitor.node.clone()));
        }

        // The lease comes first, as in `runner.rs`.
        let state = HoldState { condition: Condition::Held, valid_until: self.validity.until };
        self.supervisor.handle(now, Event::Lease(state));
        let mut actions = self.supervisor.poll(now);
        if let Some(cause) = tenure.poll(now) {
            self.supervisor.handle(now, Event::Yield(cause.text.clone()));
        }
        if self.faults.is_signalled {
            self.supervisor.handle(now, Event::Signal(Signal::TERM));
        }
        actions.extend(self.supervisor.poll(now));

        if actions == [Action::InformGuard] && !self.faults.is_broken {
            let impaired = tenure.impairment(now).map(|reason| format!("starting: {reason}"));
            self.list(world, impaired.as_deref().unwrap_or("running"));
            return None;
        }

        self.supervisor.handle(now, Event::WorkEnded(self.faults.is_broken.into()));
        let [Action::Release(outcome)] = self.supervisor.poll(now)[..] else {
            panic!("the work has ended");
        };
        let own_end = (self.faults.is_broken && self.kind != WorkKind::Command)
            .then(|| StopCause { text: "it is broken".to_owned(), has_failed: true });
        Some(Input::Ended(outcome, own_end, Box::new(tenure.clone())))
    }

    fn release(&mut self, world: &mut World, cause: Option<StopCause>) {
        let lease = std::mem::replace(&mut self.lease, HexId(0));
        let Some(position) = world.queue.iter().position(|entry| entry.0.lease == lease) else {
            return;
        };
        if !self.faults.is_partitioned {
            world.queue.remove(position);
        }

        let text = match cause {
            Some(StopCause { text, has_failed: true }) => format!("fails: {text}"),
            Some(StopCause { text, .. }) if position == 0 => format!("releases: {text}"),
            _ => "leaves".to_owned(),
        };
        world.print(&self.name, &text);
    }

    fn list(&mut self, world: &mut World, line: &str) {
        if self.listed != line {
            self.listed = line.to_owned();
            world.print(&self.name, &format!("is {}", line.trim_end_matches(": ")));
        }
    }
}

fn obstacle(kind: ObstacleKind, reason: &str) -> Option<Obstacle> {
    Some(Obstacle { kind, reason: reason.to_owned() })
}

fn duration(text: &str) -> Duration {
    Span::parse(text).unwrap().as_duration()
}

/// Returns a host with the options `work`, `ttl`, `priority`, `preempt` and `wait`.
fn start(name: &str, now: BootInstant, option: impl Fn(&str) -> Option<String>) -> Host {
    let units = WorkKind::Units(Duration::from_secs(3));
    let (kind, restart, ttl) = match option("work").as_deref().unwrap_or("service") {
        "address" => (WorkKind::Address, Restart::AtOnce, "2800ms"),
        "command" => (WorkKind::Command, Restart::Never, "6s"),
        "restarted_command" => (WorkKind::Command, Restart::OnFailure, "6s"),
        "service" => (units, Restart::WithBackoff { grace: Duration::ZERO }, "8s"),
        other => panic!("unknown work: {other}"),
    };
    let preference = Preference {
        priority: option("priority").map_or(0, |text| text.parse().unwrap()),
        preempts: option("preempt").is_some(),
    };
    let mut rounds = Rounds::new(Settings {
        restart,
        preference: Some(preference),
        wait: option("wait").as_deref().map(duration),
        has_addresses: matches!(restart, Restart::AtOnce | Restart::WithBackoff { .. }),
    });

    Host {
        name: name.to_owned(),
        kind,
        faults: Faults::default(),
        step: Some((rounds.next_duty(now, Input::Done), now)),
        rounds,
        preference,
        lease: HexId(0),
        validity: Validity { ttl: duration(option("ttl").as_deref().unwrap_or(ttl)), until: now },
        supervisor: Supervisor::new(kind),
        listed: String::new(),
        has_waited: false,
    }
}

#[derive(Default)]
struct Script {
    world: World,
    hosts: Vec<Host>,
}

impl Script {
    fn run_for(&mut self, time: Duration) {
        let end = self.world.elapsed + time;
        while self.world.elapsed < end {
            let now = self.world.now();
            self.world.queue.retain(|(_, expires_at)| now < *expires_at);
            self.hosts.iter_mut().for_each(|host| host.tick(&mut self.world));
            self.world.elapsed += TICK;
        }
    }

    fn inflict(&mut self, fault: &str, host: &str, by: Option<String>) {
        let faults = &mut self.hosts.iter_mut().find(|it| it.name == host).unwrap().faults;
        match fault {
            "break" => faults.is_broken = true,
            "delay" => faults.delay = duration(&by.unwrap()),
            "drain" => faults.obstacle = obstacle(ObstacleKind::Drained, "it is drained"),
            "fail_check" => faults.obstacle = obstacle(ObstacleKind::Unfit, "its check fails"),
            "heal" => *faults = Faults::default(),
            "partition" => faults.is_partitioned = true,
            "pause" => faults.obstacle = obstacle(ObstacleKind::Suspended, "it is paused"),
            "signal" => faults.is_signalled = true,
            "unfollow" => faults.obstacle = obstacle(ObstacleKind::Following, "the key differs"),
            "unplug" => faults.obstacle = obstacle(ObstacleKind::NoCarrier, "no carrier"),
            other => panic!("unknown command: {other}"),
        }
    }
}

impl goldenscript::Runner for Script {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let option = |key: &str| command.consume_args().take_key(key).map(str::to_owned);

        let mut arguments = command.consume_args();
        while let Some(value) = arguments.next_pos() {
            match command.name.as_str() {
                "run" => self.run_for(duration(value)),
                "start" => self.hosts.push(start(value, self.world.now(), option)),
                "move" => {
                    self.world.moves_to = Some(value.to_owned());
                    self.run_for(5 * TICK);
                    self.world.moves_to = None;
                }
                fault => self.inflict(fault, value, option("by")),
            }
        }
        Ok(std::mem::take(&mut self.world.output))
    }
}

#[test]
fn scripts() {
    assert!(run_all("policy/testscripts", Script::default) > 0);
}
