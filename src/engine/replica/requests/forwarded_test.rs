//! Any command that can be decoded can also be applied, so no member can stop the others.
//!
//! Every member applies every entry, and applies it again after a restart, so one panic would end
//! the whole cluster. `state/tests/model.rs` compares sensible commands with a model. The commands
//! here contain the largest numbers, odd keys, and the leases and queue entries of others.

use bytes::Bytes;
use quorumd_base::{
    Boot, Epoch, Index, LeaseId, NodeId, RequestId, Rng, Sequence, Term, Token, WallMillis,
};

use crate::state::{
    Command, Holder, Mode, Operation, QueueKind, QueueName, StateMachine, TxnOperation, check,
    queue_key,
};
use crate::wire::samples_test::{acquire_shared, command, number, operation};
use crate::wire::{decode_command, encode_command};

const SEEDS: u64 = 150;
const COMMANDS: u64 = 400;

#[test]
#[ignore = "slow"]
fn no_command_that_can_be_decoded_makes_the_state_machine_panic() {
    for seed in 0..SEEDS {
        let mut rng = Rng::new(seed);
        let mut machine = StateMachine::new(Epoch(1));
        let mut sequence = 0;
        for index in 1..=COMMANDS {
            let mut forwarded = command(&mut rng);
            let kind = rng.below(17);
            forwarded.operation = match kind {
                15 | 16 => Operation::Acquire(acquire_shared(&mut rng, kind)),
                kind => operation(&mut rng, kind),
            };
            if rng.chance(9, 10) {
                sequence += 1;
                let node = NodeId(rng.below(3));
                forwarded.request = RequestId { node, boot: Boot(1), sequence: Sequence(sequence) };
            }
            use_existing_names(&mut rng, &mut forwarded, &machine);
            let Ok(decoded) = decode_command(&encode_command(&forwarded)) else { continue };
            let next = machine.applied_index().next();
            machine.apply(next, Term(1 + index / 100), WallMillis(number(&mut rng)), &decoded);
        }
        assert!(machine.applied_index() > Index(COMMANDS / 2), "most commands can be decoded");
        check(&machine);
    }
}

/// Makes a command name existing leases and queue entries, and one queue that all commands use.
fn use_existing_names(rng: &mut Rng, command: &mut Command, machine: &StateMachine) {
    let leases: Vec<LeaseId> = machine.leases().map(|lease| lease.id).collect();
    if leases.is_empty() || rng.chance(1, 5) {
        return;
    }
    let lease = leases[rng.below(leases.len() as u64) as usize];
    let kinds = [QueueKind::Barrier, QueueKind::Election, QueueKind::Lock];
    let queue = QueueName { kind: kinds[rng.below(3) as usize], name: Bytes::from_static(b"q") };
    let place = queue_key(&queue, lease, Mode::Exclusive);
    let at = Token(rng.between(1, machine.revision().get()));
    match &mut command.operation {
        Operation::Acquire(acquire) | Operation::AcquireTimed { acquire, .. } => {
            acquire.queue.name = queue.name;
            acquire.slots = 1 + acquire.slots % 2;
            if let Holder::Existing(holder) = &mut acquire.holder {
                *holder = lease;
            }
        }
        Operation::AdoptLeases { leases: named }
        | Operation::RevokeIdle { leases: named, .. }
        | Operation::RevokeLeases { leases: named, .. }
        | Operation::TakeOverLeases { leases: named, .. } => {
            named.extend([lease, lease]);
        }
        Operation::AnnounceRestart { leases: named, .. } => named.extend([lease]),
        Operation::BindLease { lease: named, .. }
        | Operation::RevokeWithCause { lease: named, .. }
        | Operation::GrantChosenLease { id: named, .. } => *named = lease,
        Operation::ExpireLeases { term, leases: named } => {
            *term = machine.applied_term();
            named.extend([(lease, 1), (lease, 1)]);
        }
        Operation::Proclaim { name, token, .. } => (*name, *token) = (queue.name, at),
        Operation::Put { key, lease: attached, .. } => (*key, *attached) = (place, Some(lease)),
        Operation::CancelWait { queue: named, token }
        | Operation::Claim(crate::state::Claim { queue: named, token, .. })
        | Operation::End { queue: named, token, .. }
        | Operation::Lapse { queue: named, token, .. }
        | Operation::Forgo { queue: named, token, .. }
        | Operation::TakeOverEntry { queue: named, token, .. }
        | Operation::Withdraw { queue: named, token }
        | Operation::Release { queue: named, token, .. } => (*named, *token) = (queue, at),
        Operation::Txn(txn) => {
            txn.compares.clear();
            txn.then.push(TxnOperation::Put {
                key: place,
                value: Bytes::new(),
                lease: Some(lease),
            });
        }
        Operation::AbortRestore { .. }
        | Operation::Audit { .. }
        | Operation::BeginRestore { .. }
        | Operation::BeginRestoreAt { .. }
        | Operation::Compact { .. }
        | Operation::Delete { .. }
        | Operation::DeleteRest { .. }
        | Operation::FinishRestore { .. }
        | Operation::Forget { .. }
        | Operation::GrantLease(_)
        | Operation::Jump { .. }
        | Operation::Lead(_)
        | Operation::Manage(_)
        | Operation::NodeBooted
        | Operation::RaiseFormat { .. }
        | Operation::Requeue { .. }
        | Operation::RestoreKeys { .. }
        | Operation::Rise { .. }
        | Operation::StartEpoch { .. } => {}
    }
}
