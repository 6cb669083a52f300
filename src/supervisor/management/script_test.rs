//! Runs the golden scripts in `testscripts/`: one host, against the real store.

use std::error::Error;
use std::fmt::Write as _;

use quorumd_base::{Boot, LeaseId, NodeId, RequestId, Sequence, Span, StageChange, Term};
use quorumd_engine::state::{
    self, Acquire, Bind, Holder, ManageRequest, NewLease, Operation, Outcome, QueueKind, QueueName,
    StateMachine, WaitPolicy,
};
use quorumd_engine::wire::FORMAT;
use quorumd_testkit::scripts::run_all;

use crate::policy::maintenance::{Action, Mode, next};

const NAME: &str = "service/db";

#[derive(goldenscript::Command)]
pub(super) enum Command {
    /// This host enters the empty queue, and starts the work.
    Start,
    /// Another host enters the queue.
    Rival,
    /// An operator takes this step.
    Operator(String),
    /// The host acts until it has to wait.
    Run,
    /// The host takes one action.
    Step,
    /// The supervisor is replaced. Its guard stops the work, unless that is unmanaged.
    Crash,
    Reboot,
    /// The leader finds the holder's lease overdue.
    Expire,
}

pub(super) struct Scene {
    store: StateMachine,
    mode: Mode,
    owned: Option<LeaseId>,
}

impl Scene {
    fn new() -> Self {
        let store = StateMachine::founded(None).at_least_in_format(FORMAT);
        Self { store, mode: Mode::Waiting, owned: None }
    }

    fn apply(&mut self, operation: Operation) -> Outcome {
        let index = self.store.applied_index().next();
        let request = RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(index.get()) };
        let command = state::Command {
            request,
            floor: Sequence(0),
            idempotency: None,
            agent: None,
            fence: None,
            uid: None,
            operation,
        };
        self.store.apply(index, Term(1), self.store.wall(), &command).outcome
    }

    fn enter(&mut self, host: &'static str) {
        let (ttl, info) = (Span::from_secs(10), host.to_owned());
        let lease = NewLease { ttl, bind: Bind::None, pid: None, uid: 0, info, process: None };
        self.apply(Operation::Acquire(Acquire {
            queue: QueueName { kind: QueueKind::Election, name: NAME.into() },
            holder: Holder::New(lease),
            slots: 1,
            mode: state::Mode::Exclusive,
            value: host.into(),
            wait_policy: WaitPolicy::Wait,
        }));
    }

    fn submit(&mut self, step: StageChange) {
        let name = NAME.into();
        let request = ManageRequest { name, step, if_revision: None, by: 0, note: String::new() };
        let outcome = self.apply(Operation::Manage(request));
        assert!(matches!(outcome, Outcome::Done { .. }), "{step:?}: {outcome:?}");
    }

    fn holder(&self) -> Option<&state::Lease> {
        let queue = QueueName { kind: QueueKind::Election, name: NAME.into() };
        self.store.lease(self.store.holders(&queue).first()?.lease)
    }

    /// Takes the next action, and returns its name.
    fn act(&mut self) -> Option<&'static str> {
        let action = next(self.mode, self.owned, self.store.maintenance(NAME.as_bytes()).as_ref());
        let (mode, name) = match action {
            Action::Wait => return None,
            Action::Own(lease) => {
                self.owned = lease;
                (self.mode, if lease.is_some() { "own" } else { "forget" })
            }
            Action::Submit(step) => {
                self.submit(step);
                (self.mode, step.name())
            }
            Action::Leave if self.mode == Mode::Waiting => (Mode::HandsOff, "leave"),
            Action::Leave => (Mode::LeftRunning, "leave"),
            Action::Adopt => (Mode::Running(self.owned?), "adopt"),
            Action::Clear => (Mode::Waiting, "clear"),
        };
        self.mode = mode;
        Some(name)
    }
}

impl goldenscript::Runner for Scene {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let mut actions = Vec::new();
        match (command, self.mode) {
            (Command::Start, _) => {
                self.enter("this host");
                self.mode = Mode::Running(self.holder().ok_or("no holder")?.id);
            }
            (Command::Rival, _) => self.enter("the rival"),
            (Command::Operator(step), _) => self.submit(StageChange::named(step).ok_or("no step")?),
            (Command::Run, _) => actions.extend(std::iter::from_fn(|| self.act())),
            (Command::Step, _) => actions.extend(self.act()),
            (Command::Crash | Command::Reboot, Mode::Running(_)) => self.mode = Mode::Waiting,
            (Command::Reboot, Mode::LeftRunning) => self.mode = Mode::HandsOff,
            (Command::Crash | Command::Reboot, _) => {}
            (Command::Expire, _) => {
                let leases = Vec::from_iter(self.holder().map(|it| (it.id, it.generation)));
                self.apply(Operation::ExpireLeases { term: Term(1), leases });
            }
        }

        let mut output = String::new();
        if !actions.is_empty() {
            writeln!(output, "{}", actions.join(", "))?;
        }
        if let Command::Run | Command::Expire = command {
            let record = self.store.maintenance(NAME.as_bytes());
            let stage = record.map_or("managed", |record| record.stage.name());
            let holder = self.holder().map_or("nobody", |lease| &lease.info);
            writeln!(output, "=> {stage}, held by {holder}")?;
        }
        Ok(output)
    }
}

#[test]
fn scripts() {
    assert!(run_all("management/testscripts", Scene::new) > 0);
}
