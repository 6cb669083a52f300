//! Counts the messages that a leader sends to many learners. `docs/internals/raft.md` quotes the
//! numbers.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorumd_base::{Index, Instant, NodeId, Rng, Span};

use super::{Body, Message, Options, Raft, Role, check};

/// Numbers of messages that a leader sent.
#[derive(Debug, Default, PartialEq)]
struct Sent {
    to_voters: u64,
    to_learners: u64,
}

/// A leader, and simulated responses of all other members, which arrive after a fixed time.
struct Bench {
    now: Instant,
    raft: Raft,
    learners: u64,
    /// Responses in flight, each with its time of arrival.
    answers: Vec<(Instant, Message)>,
    sent: Sent,
    /// Commit indexes that the last learner has not received yet, each with the time of the commit.
    unreceived_commits: Vec<(Index, Instant)>,
    /// The longest time between a commit and its arrival at the last learner.
    slowest: Span,
    /// The commit index after the previous event.
    seen: Index,
}

const DELAY: Span = Span::from_micros(500);

impl Bench {
    fn new(learners: u64, options: Options) -> Self {
        let voters: BTreeSet<NodeId> = (1..=3).map(NodeId).collect();
        let learning: BTreeSet<NodeId> = (4..4 + learners).map(NodeId).collect();
        let membership = crate::fixtures::members(voters, BTreeSet::new(), learning).unwrap();
        let restored = crate::fixtures::restored(membership);
        let now = Instant::from_micros(1_000_000);
        let raft = Raft::new(NodeId(1), options, restored, Rng::new(1), now).unwrap();
        let (answers, sent, unreceived_commits) = (Vec::new(), Sent::default(), Vec::new());
        let (slowest, seen) = (Span::from_micros(0), Index(0));
        let mut bench =
            Bench { now, raft, learners, answers, sent, unreceived_commits, slowest, seen };
        bench.run(Span::from_secs(5), Span::from_micros(0));
        assert_eq!(bench.raft.role(), Role::Leader, "no other node campaigns");
        (bench.sent, bench.slowest) = (Sent::default(), Span::from_micros(0));
        bench.unreceived_commits.clear();
        bench
    }

    /// Simulates the time `span` with a proposal every `every`, or with no proposals if `every` is
    /// zero.
    fn run(&mut self, span: Span, every: Span) {
        let end = self.now + span;
        let mut propose_at = self.now;
        loop {
            self.turn();
            let next = self.answers.iter().map(|(at, _)| *at).min();
            let due = self.raft.next_deadline();
            let proposing = (every > Span::from_micros(0)).then_some(propose_at);
            let Some(at) = [next, due, proposing].into_iter().flatten().min() else { break };
            if at >= end {
                break;
            }
            self.now = self.now.max(at);
            if proposing == Some(at) {
                let command = Bytes::from(vec![7; 200]);
                self.raft.propose(self.now, vec![command]).unwrap();
                propose_at += every;
            }
            let now = self.now;
            for (_, message) in self.answers.extract_if(.., |(at, _)| *at <= now) {
                self.raft.step(now, message);
            }
            if self.raft.next_deadline().is_some_and(|due| due <= now) {
                self.raft.timeout(now);
            }
        }
        self.now = end;
    }

    fn turn(&mut self) {
        while self.raft.has_ready() {
            if self.raft.commit() > self.seen {
                self.seen = self.raft.commit();
                self.unreceived_commits.push((self.seen, self.now));
            }
            let ready = self.raft.ready();
            for message in ready.messages.into_iter().chain(ready.messages_after_persist) {
                self.answer(message);
            }
            if let Some(last) = ready.committed.last() {
                self.raft.applied(last.index);
            }
            self.raft.persisted(self.now, ready.token);
            check(&self.raft);
        }
    }

    fn answer(&mut self, message: Message) {
        let learner = message.to > NodeId(3);
        if learner {
            self.sent.to_learners += 1
        } else {
            self.sent.to_voters += 1
        }
        let body = match message.body {
            Body::AppendRequest { prev_index, entries, .. } => {
                let matched = prev_index.plus(entries.len() as u64);
                if message.to == NodeId(3 + self.learners) {
                    self.record_last_learner(matched);
                }
                Body::AppendAccepted { matched }
            }
            Body::Heartbeat { round, .. } => {
                Body::HeartbeatResponse { round, last_index: self.raft.last_index() }
            }
            Body::VoteRequest { campaign, .. } => {
                Body::VoteResponse { campaign, granted: true, leaderless: Span::ZERO }
            }
            _ => return,
        };
        let (from, to, term) = (message.to, message.from, message.term);
        self.answers.push((self.now + DELAY + DELAY, Message { from, to, term, body }));
    }

    fn record_last_learner(&mut self, matched: Index) {
        let now = self.now;
        for (_, at) in self.unreceived_commits.extract_if(.., |(commit, _)| *commit <= matched) {
            self.slowest = self.slowest.max(now.since(at));
        }
    }
}

/// Options without a pause between appends to learners, so that they get appends as fast as voters.
fn unpaced() -> Options {
    Options { learner_pause: Span::from_micros(0), ..Options::default() }
}

/// In ten idle seconds, a learner gets a third of the heartbeats that a voter gets.
#[test]
fn idle_learners_get_a_third_of_the_heartbeats() {
    let mut bench = Bench::new(200, Options::default());
    bench.run(Span::from_secs(10), Span::from_micros(0));
    assert_eq!(bench.sent, Sent { to_voters: 200, to_learners: 6_600 }, "heartbeats");
}

/// One second with 2,000 writes. Without a pause, each write causes an append to each learner. With
/// a pause, the number of appends is limited whatever is written, and a learner receives each
/// commit after one pause at most.
#[test]
#[ignore = "slow"]
fn appends_to_learners_are_limited_under_load() {
    let (second, every) = (Span::from_secs(1), Span::from_micros(500));
    let mut paced = Bench::new(200, Options::default());
    paced.run(second, every);
    let mut unpaced = Bench::new(200, unpaced());
    unpaced.run(second, every);
    assert!(paced.sent.to_learners <= 11_000, "{:?}", paced.sent);
    assert!(unpaced.sent.to_learners > 150_000, "{:?}", unpaced.sent);
    let (least, most) = (Span::from_millis(15), Span::from_millis(22));
    assert!(
        (least..=most).contains(&paced.slowest),
        "{:?} until the last learner has it",
        paced.slowest
    );
    assert_eq!(paced.sent.to_voters, unpaced.sent.to_voters, "the pause does not concern voters");
}

/// After an idle time, a write is sent to all learners at once. With a single learner, the pause is
/// negligible.
#[test]
fn a_write_after_an_idle_time_is_sent_at_once() {
    let mut bench = Bench::new(200, Options::default());
    bench.run(Span::from_millis(1), Span::from_secs(1));
    bench.run(Span::from_secs(1), Span::from_micros(0));
    assert_eq!(bench.slowest, Span::from_micros(0), "the round starts with the commit");
    let mut bench = Bench::new(1, Options::default());
    bench.run(Span::from_secs(1), Span::from_millis(2));
    assert!(
        bench.slowest <= Span::from_micros(1_000),
        "{:?} until the only learner has it",
        bench.slowest
    );
}

/// Each `Ready` of a leader may visit all members, so one for each learner would be quadratic.
#[test]
fn acknowledgements_of_learners_that_have_everything_cause_no_work() {
    let mut bench = Bench::new(200, Options::default());
    // The voters have responded, and the responses of the learners are in flight.
    bench.run(DELAY.times(3), Span::from_secs(1));
    assert!(bench.answers.len() >= 200);
    for (at, message) in std::mem::take(&mut bench.answers) {
        bench.raft.step(at, message);
        assert!(!bench.raft.has_ready());
    }
}
