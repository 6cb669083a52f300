//! Tests that applications cannot use up the reserves of the replicated state.

use quorumd_base::Priority::{self, Application, Supervisor, System};
use quorumd_base::{Boot, Epoch, NodeId, RequestId, Sequence, Span, limits};

use super::capacity::{Demand, InFlight};
use crate::replica::tests::cluster::{Cluster, lease, put};
use crate::replica::{Event, Options, RequestError, Submitter, Ticket, UnavailableReason};
use crate::state::{
    Acquire, Bind, Condition, Holder, Mode, Operation, Outcome, QueueKind, QueueName, Selection,
    StateMachine, WaitPolicy,
};
use crate::wire::{FORMAT, FORMAT_MIN, ForwardRefusal};

const TTL: Span = Span::from_secs(600);
const QUOTA: usize = 100_000;

fn campaign_as(holder: Holder, value_bytes: usize) -> Operation {
    Operation::Acquire(Acquire {
        queue: QueueName { kind: QueueKind::Election, name: "web".into() },
        holder,
        slots: 1,
        mode: Mode::Exclusive,
        value: vec![0; value_bytes].into(),
        wait_policy: WaitPolicy::Wait,
    })
}

fn campaign(value_bytes: usize) -> Operation {
    campaign_as(Holder::New(lease(TTL, Bind::None)), value_bytes)
}

/// Repeats an operation at each priority until it is refused, and applies nothing. Returns how many
/// were accepted at each priority.
fn burst(operation: &Operation, expected: ForwardRefusal) -> [u64; 3] {
    let machine = StateMachine::new(Epoch(1));
    let request = |number| RequestId { node: NodeId(1), boot: Boot(1), sequence: Sequence(number) };
    let demand = || Demand::of(NodeId(1), operation, &machine);
    let check = |all: &InFlight, priority| {
        all.check_room(operation, &demand(), priority, &machine, 1 << 20)
    };

    let mut in_flight = InFlight::default();
    let mut total = 0;
    let accepted = [Application, Supervisor, System].map(|priority| {
        let before = total;
        while check(&in_flight, priority).is_ok() {
            in_flight.insert(request(total), demand());
            total += 1;
        }
        assert_eq!(check(&in_flight, priority), Err(expected));
        total - before
    });

    in_flight.remove(&request(0));
    assert_eq!(check(&in_flight, System), Ok(()), "a finished request still counts");
    accepted
}

#[test]
fn a_burst_stops_at_the_limit_of_its_priority() {
    let grant = Operation::GrantLease(lease(TTL, Bind::None));
    assert_eq!(burst(&grant, ForwardRefusal::Leases), [100_000, 10_000, 10_000]);
    assert_eq!(burst(&campaign(0), ForwardRefusal::Queue), [10_000, 1_000, 1_000]);

    let mebibyte = "v".repeat(1 << 20);
    assert_eq!(burst(&put("quorumd-reboot", &mebibyte), ForwardRefusal::Quota), [65, 32, 32]);
    assert_eq!(burst(&put("quorumd-once/job", &mebibyte), ForwardRefusal::Quota), [65, 0, 0]);
    assert_eq!(burst(&put("data", &mebibyte), ForwardRefusal::Quota), [65, 0, 0]);
    assert_eq!(burst(&campaign(1 << 20), ForwardRefusal::Quota), [65, 0, 0]);

    let small_values = burst(&campaign(limits::SMALL_VALUE_BYTES_MAX), ForwardRefusal::Quota);
    assert!(small_values.iter().all(|&count| count > 1_000), "{small_values:?}");
}

/// Two members with a small quota, which start in the oldest format that is served in.
struct Pair {
    cluster: Cluster,
    leader: NodeId,
    follower: NodeId,
}

impl Pair {
    fn new() -> Self {
        let options = Options { store_bytes_max: QUOTA as u64, ..Options::default() };
        let mut cluster = Cluster::begun_in(FORMAT_MIN, 2, &options);
        let leader = cluster.elect();
        Self { follower: cluster.node_other_than(leader), leader, cluster }
    }

    fn raise_format(&mut self, format: u32) {
        let term = self.cluster.replicas[&self.leader].raft().term();
        self.cluster.submit(self.leader, Operation::RaiseFormat { term, format }, TTL);
        self.cluster.advance(Span::from_secs(1));
        assert_eq!(self.cluster.replicas[&self.follower].status().format, format);
    }

    /// Submits an operation through the follower.
    fn run(&mut self, priority: Priority, operation: Operation) -> Result<Outcome, RequestError> {
        let ticket = Ticket(u64::from(u32::MAX) + self.cluster.answers.len() as u64);
        let deadline = self.cluster.now + TTL;
        let event = Event::Submit {
            ticket,
            operation,
            submitter: Submitter::default(),
            priority,
            deadline,
        };
        self.cluster.event(self.follower, event);
        self.cluster.advance(Span::from_millis(20));
        self.cluster.answer(self.follower, ticket).expect("the request has ended").clone()
    }
}

#[test]
fn a_full_store_refuses_only_data_and_raises_its_format() {
    let mut pair = Pair::new();
    pair.run(Application, put("data", &"v".repeat(QUOTA))).unwrap();
    for operation in [put("more", "v"), campaign(limits::SMALL_VALUE_BYTES_MAX + 1)] {
        assert_eq!(pair.run(System, operation), Err(RequestError::QuotaExceeded));
    }

    // Coordination keys have room of their own.
    for key in [
        "quorumd-reboot",
        "quorumd-reset",
        "quorumd-once/job",
        "_moves/web",
        "_tokens/1",
        "_ca/rotation",
    ] {
        pair.run(Application, put(key, "v")).unwrap();
    }
    pair.run(Application, campaign(limits::SMALL_VALUE_BYTES_MAX)).unwrap();
    pair.raise_format(FORMAT);

    let selection = Selection::Key("data".into());
    pair.run(Application, Operation::Delete { selection, condition: Condition::None }).unwrap();
    pair.run(Application, put("more", "v")).unwrap();
}

#[test]
fn a_full_store_accepts_a_smaller_value() {
    let mut pair = Pair::new();
    for (extra, is_accepted) in [(2, true), (1, true), (1, false), (2, false), (0, true)] {
        let outcome = pair.run(Application, put("data", &"v".repeat(QUOTA + extra)));
        assert_eq!(outcome.is_ok(), is_accepted, "{extra}: {outcome:?}");
    }
}

#[test]
fn history_yields_to_writes() {
    let mut pair = Pair::new();
    for _ in 0..40 {
        pair.run(Application, put("data", &"v".repeat(QUOTA / 4))).unwrap();
    }
    pair.cluster.advance(Span::from_secs(3));
    assert!(pair.cluster.replicas[&pair.leader].view().machine.history_bytes() <= QUOTA as u64);
}

#[test]
#[ignore = "slow"]
fn a_full_queue_admits_its_holder_and_a_forwarded_supervisor() {
    let mut pair = Pair::new();
    let Ok(Outcome::Acquired { lease, .. }) = pair.run(Application, campaign(0)) else {
        panic!("the election is free");
    };
    for _ in 0..limits::QUEUE_LENGTH_MAX + limits::QUEUE_LENGTH_RESERVE {
        pair.cluster.submit(pair.leader, campaign(0), TTL);
    }
    pair.cluster.advance(Span::from_millis(100));
    let (length, largest) = pair.cluster.replicas[&pair.leader].view().machine.longest_queue();
    assert_eq!((length, largest.map(|(_, entries)| entries)), (10_000, Some(10_000)));

    let found = pair.run(Application, campaign_as(Holder::Existing(lease), 0));
    assert!(matches!(found, Ok(Outcome::Acquired { ahead: 0, .. })), "{found:?}");
    let full = Err(RequestError::Unavailable(UnavailableReason::Queue));
    assert_eq!(pair.run(Application, campaign(0)), full);
    let queued = pair.run(Supervisor, campaign(0));
    assert!(matches!(queued, Ok(Outcome::Acquired { ahead: 10_000, .. })), "{queued:?}");
}
