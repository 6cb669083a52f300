//! Tests a candidate whose agent sends its requests to different replicas.

use bytes::Bytes;
use quorumd_base::{Instant, NodeId, Span, Token};
use quorumd_testkit::caught_by;

use crate::replica::tests::cluster::Cluster;
use crate::replica::{
    AgentCandidate, AgentDeparture, AgentDuty, AgentRelease, AgentStep, CandidateLease, Kinship,
    Objection, Step, StepAction, StepCaller, StepRequest, Worker,
};
use crate::state::Candidacy;

const AGENT: NodeId = NodeId(77);
const TIMEOUT: Span = Span::from_secs(5);
const SHORT: Step = Step::of(Span::from_secs(1));
const LONG: Step = Step::of(Span::from_secs(20));

fn caller(worker: Option<Worker>) -> StepCaller {
    StepCaller::new(worker, worker.map(|it| it.0.to_string()))
}

struct Agent {
    cluster: Cluster,
    members: [NodeId; 2],
    candidate: AgentCandidate,
}

impl Agent {
    fn new() -> Self {
        let (mut cluster, leader) = Cluster::with_leader();
        cluster.agent = Some(AGENT);
        let members = [leader, cluster.node_other_than(leader)];
        Self { cluster, members, candidate: AgentCandidate::default() }
    }

    /// Lets a member serve a request, without the agent's knowledge.
    fn serve(
        &mut self,
        member: usize,
        step: Step,
        shorten: Option<CandidateLease>,
    ) -> CandidateLease {
        let node = self.members[member];
        let candidacy = Candidacy {
            name: "billing".into(),
            identity: "a".to_owned(),
            ttl: step.ttl(),
            pid: None,
            uid: 7,
            info: String::new(),
            value: Bytes::new(),
            owner: None,
            bounds: None,
        };
        let arrived = self.cluster.now;
        let mut request =
            StepRequest { candidacy, step, arrived, value: None, caller: caller(None) };
        for _ in 0..5 {
            let order = AgentStep { agent: AGENT, shorten };
            let action = order.decide(&mut request, &self.cluster.replicas[&node].view(), arrived);
            match action {
                StepAction::Grant(_) => return self.lease(),
                StepAction::Submit(operation) => _ = self.cluster.submit(node, operation, TIMEOUT),
                StepAction::Renew(lease) => _ = self.cluster.keepalive(node, lease, TIMEOUT),
                other => panic!("{other:?}"),
            }
            self.cluster.settle();
        }
        panic!("the request makes no progress");
    }

    fn step(&mut self, member: usize, step: Step, worker: Option<Worker>) -> Token {
        let mut caller = caller(worker);
        // Each process descends from the earlier ones.
        while let Err(Objection::LookUp(it)) = self.candidate.admit(&caller, self.cluster.now) {
            caller.learn(it, Kinship::Possible);
        }
        let shorten = self.candidate.begin(&caller, step, self.cluster.now);
        let lease = self.serve(member, step, shorten);
        self.candidate.granted(&caller, step, Some(lease), self.cluster.now).unwrap();
        self.candidate.finish(step, self.cluster.now);
        lease.token
    }

    fn lease(&self) -> CandidateLease {
        let view = self.cluster.replicas[&self.members[0]].view();
        let candidate = view.machine.candidates(AGENT).next().unwrap();
        CandidateLease::of(candidate.token, candidate.lease).unwrap()
    }

    fn restart(&mut self) {
        self.candidate = AgentCandidate::resume(self.candidate.kept().clone(), self.cluster.now);
    }

    fn duty(&self) -> AgentDuty {
        self.candidate.duty(self.cluster.now)
    }
}

#[test]
fn another_member_grants_the_next_step_without_a_write() {
    let mut agent = Agent::new();
    let token = agent.step(0, SHORT, None);
    let before = agent.lease();
    agent.cluster.advance(SHORT.length());

    assert_eq!(agent.step(1, SHORT, None), token);
    assert_eq!(agent.lease(), before);
    for node in agent.members {
        assert_eq!(agent.cluster.replicas[&node].view().machine.candidates(node).count(), 0);
    }
}

#[test]
fn a_lease_is_shortened_when_its_long_step_has_ended() {
    let mut agent = Agent::new();
    agent.step(0, LONG, None);
    agent.step(1, SHORT, None);
    assert_eq!(agent.lease().ttl, LONG.ttl());

    agent.cluster.advance(Span::from_secs(24));
    agent.step(1, SHORT, None);
    assert_eq!(agent.lease().ttl, SHORT.ttl());
}

#[test]
fn a_lease_gets_a_chosen_ttl_however_little_that_saves() {
    let mut agent = Agent::new();
    let chosen = SHORT.with_ttl(Span::from_secs(2)).unwrap();
    agent.step(0, chosen, None);
    assert_eq!(agent.lease().ttl, chosen.ttl());

    agent.step(0, Step::of(Span::from_secs(2)), None);
    agent.step(1, chosen, None);
    assert!(agent.lease().ttl > chosen.ttl(), "the longer step still needs its time");

    agent.cluster.advance(Span::from_secs(1));
    agent.step(1, chosen, None);
    let lease = agent.lease();
    assert_eq!(lease.ttl, chosen.ttl());
    agent.step(0, chosen, None);
    assert_eq!(agent.lease(), lease);
}

#[test]
fn a_silent_candidate_is_forgotten_when_its_shortened_lease_is_over() {
    let mut agent = Agent::new();
    agent.step(0, SHORT.with_ttl(Span::from_secs(3_600)).unwrap(), None);
    agent.cluster.advance(Span::from_secs(10));
    agent.step(0, SHORT, None);
    assert_eq!(agent.candidate.lease_lasts(), SHORT.ttl());
    assert_eq!(agent.duty(), AgentDuty::Stay(Some(agent.cluster.now + SHORT.ttl())));
}

#[test]
fn a_late_request_shortens_no_later_step() {
    let mut agent = Agent::new();
    agent.step(0, LONG, None);
    agent.cluster.advance(Span::from_secs(24));
    let late = agent.candidate.begin(&caller(None), SHORT, agent.cluster.now);
    assert!(late.is_some());
    assert_eq!(agent.candidate.lease_lasts(), LONG.ttl(), "the order may never arrive");

    agent.restart();
    agent.step(1, LONG, None);
    assert_eq!(agent.serve(0, SHORT, late).ttl, LONG.ttl());
}
caught_by!(AgentForgetsShortening, a_late_request_shortens_no_later_step());

#[test]
fn a_shortening_is_called_off_unless_it_was_stored_or_ordered() {
    let mut agent = Agent::new();
    agent.step(0, LONG, None);
    agent.cluster.advance(Span::from_secs(24));
    let now = agent.cluster.now;
    assert!(agent.candidate.begin(&caller(None), SHORT, now).is_some());
    agent.candidate.begin(&caller(None), LONG, now);

    // The long step may now be granted under the old generation, which must therefore last.
    assert!(!agent.candidate.orders_shortening(false));
    assert!(!agent.candidate.orders_shortening(true));
    agent.candidate.granted(&caller(None), SHORT, Some(agent.lease()), now).unwrap();
    agent.candidate.finish(SHORT, now);
    agent.candidate.finish(LONG, now);

    assert!(agent.candidate.begin(&caller(None), SHORT, now).is_some());
    assert!(agent.candidate.orders_shortening(true));
    assert!(agent.candidate.orders_shortening(false));
    agent.restart();
    assert!(agent.candidate.orders_shortening(false));
}

#[test]
fn an_order_for_a_generation_to_come_causes_no_writes() {
    let mut agent = Agent::new();
    agent.step(0, LONG, None);
    let lease = agent.lease();
    assert_eq!(
        agent.serve(0, SHORT, Some(CandidateLease { generation: u64::MAX, ..lease })),
        lease
    );
}

#[test]
fn a_restarted_agent_waits_for_the_longest_step() {
    let mut agent = Agent::new();
    agent.step(0, LONG, None);
    agent.step(0, SHORT, None);
    agent.restart();
    agent.candidate.refused(true);

    let end = agent.cluster.now + Span::from_millis(22_500);
    assert_eq!(agent.duty(), AgentDuty::Stay(Some(end)));
    assert_eq!(agent.candidate.duty(end), AgentDuty::Leave(Some(AgentDeparture::Barred)));
}
caught_by!(AgentForgetsStep, a_restarted_agent_waits_for_the_longest_step());

#[test]
fn an_exit_ends_no_step_before_one_that_has_named_another_process_or_none() {
    for later in [Some(Worker(1)), Some(Worker(2)), None] {
        let mut agent = Agent::new();
        agent.step(0, LONG, Some(Worker(1)));
        agent.step(0, SHORT, later);

        agent.candidate.worker_exited(Worker(2), agent.cluster.now);
        agent.candidate.worker_exited(Worker(1), agent.cluster.now);
        let expected = match later {
            Some(Worker(1)) => AgentDuty::Leave(Some(AgentDeparture::Exited)),
            _ => AgentDuty::Stay(Some(agent.cluster.now + LONG.ttl())),
        };
        assert_eq!(agent.duty(), expected);
    }
}

#[test]
fn a_request_that_is_not_granted_leaves_the_steps_to_their_process() {
    let mut agent = Agent::new();
    agent.step(0, LONG, Some(Worker(1)));
    agent.candidate.begin(&caller(None), LONG, agent.cluster.now);
    agent.candidate.worker_exited(Worker(1), agent.cluster.now);
    assert_eq!(agent.duty(), AgentDuty::Leave(Some(AgentDeparture::Exited)));
}

#[test]
fn only_an_abandoned_delete_outlasts_a_file_that_cannot_be_marked() {
    let now = Instant::ZERO;
    let silent = Some(AgentDeparture::Silent);
    for (departure, is_awaited, is_owed) in
        [(None, true, false), (None, false, true), (silent, false, false)]
    {
        let mut candidate = AgentCandidate::default();
        candidate.begin(&caller(None), LONG, now);
        candidate.give_up(departure, now);
        assert!(!candidate.may_pass_on());

        assert_eq!(candidate.marking_failed(is_awaited), is_owed);
        assert_eq!(candidate.may_pass_on(), !is_owed);
        assert_eq!(candidate.duty(now) == AgentDuty::Leave(None), is_owed);

        candidate.begin(&caller(None), LONG, now);
        assert!(candidate.may_pass_on(), "a later request takes the DELETE back");
    }
}

#[test]
fn a_stopping_agent_waits_only_for_a_lease_that_may_exist() {
    let now = Instant::ZERO;
    for repeat_for in [None, Some(LONG.ttl())] {
        let mut candidate = AgentCandidate::default();
        candidate.begin(&caller(None), LONG, now);
        if repeat_for.is_some() {
            candidate.sending();
        }
        candidate.dismiss_standby();
        let departure = Some(AgentDeparture::Barred);
        assert_eq!(candidate.duty(now), AgentDuty::Leave(departure));

        candidate.give_up(departure, now);
        assert_eq!(candidate.needs_agent(now), repeat_for.is_some());
        assert_eq!(candidate.release_held_up_for(now), repeat_for);
        assert!(!candidate.needs_agent(now + LONG.ttl()));
        assert_eq!(candidate.into_release(), AgentRelease { departure, repeat_for });
    }
}

#[test]
fn a_barred_leader_leaves_after_its_step_without_a_further_request() {
    let mut agent = Agent::new();
    let (began, ttl) = (agent.cluster.now, Span::from_secs(40));
    agent.step(0, SHORT.with_ttl(ttl).unwrap(), None);

    agent.candidate.set_barred(true);
    let end = began + Span::from_millis(1_125);
    assert_eq!(agent.duty(), AgentDuty::Stay(Some(end)));
    assert_eq!(agent.candidate.duty(end), AgentDuty::Leave(Some(AgentDeparture::Barred)));

    agent.candidate.set_barred(false);
    assert_eq!(agent.candidate.duty(end), AgentDuty::Stay(Some(began + ttl)));
}

#[test]
fn a_restart_keeps_no_long_lease_for_a_short_step() {
    let mut agent = Agent::new();
    agent.step(0, SHORT.with_ttl(Span::from_secs(3_600)).unwrap(), None);
    agent.restart();
    let chosen = SHORT.with_ttl(Span::from_secs(2)).unwrap();
    agent.step(0, chosen, None);
    agent.step(0, chosen, None);
    assert_eq!(agent.lease().ttl, chosen.ttl());
    assert_eq!(agent.duty(), AgentDuty::Stay(Some(agent.cluster.now + Span::from_secs(3))));
}

#[test]
fn of_two_processes_with_open_requests_only_the_first_is_granted_a_step() {
    let now = Instant::ZERO;
    let [mut first, mut second] = [1, 2].map(|it| caller(Some(Worker(it))));
    first.learn("2".to_owned(), Kinship::Stranger);
    second.learn("1".to_owned(), Kinship::Stranger);

    let mut candidate = AgentCandidate::default();
    for caller in [&second, &first] {
        assert_eq!(candidate.admit(caller, now), Ok(()));
        candidate.begin(caller, LONG, now);
    }
    let in_use = Err(Objection::InUseBy("1".to_owned()));
    assert_eq!(candidate.granted(&first, LONG, None, now), Ok(()));
    assert_eq!(candidate.granted(&second, LONG, None, now), in_use);

    let resumed = AgentCandidate::resume(candidate.kept().clone(), now);
    assert_eq!([&first, &second].map(|it| resumed.admit(it, now)), [Ok(()), in_use]);
    assert_eq!(resumed.admit(&second, now + LONG.ttl()), Ok(()));
}
