//! Names the holders on this host whose fencing tokens do not protect them.

use quorumd_base::Token;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::state::{Lease, QueueKind, QueueName};

use crate::host::Host;

/// A status must fit into one message to another member.
const NAMED_MAX: usize = 8;

struct Holder<'a> {
    queue: &'a QueueName,
    token: Token,
    lease: &'a Lease,
}

pub(super) fn notes(host: &Host) -> Vec<HealthNote> {
    let own = host.node().status().replica.node;
    let shared = host.shared_ids().tokens();
    let machine = &host.node().view().machine;

    // Candidates and timed locks replace their tokens by themselves.
    let keeps_token = |lease: &Lease| !lease.kind().is_claimed();
    let holder =
        |queue, token| Some(Holder { queue, token, lease: machine.entry_lease(queue, token)? });
    let outdated = machine
        .outdated_holders()
        .filter_map(|(queue, token)| holder(queue, token))
        .filter(|holder| holder.lease.node == own && keeps_token(holder.lease));
    let mut notes = describe(
        HealthCode::OutdatedToken,
        outdated,
        "the token is from before a restore or a recovery, so a database that has seen a later one \
         refuses it: restart or move the holder",
    );

    notes.extend(describe(
        HealthCode::SharedId,
        shared.into_iter().filter_map(|token| holder(&machine.hold(token)?.queue, token)),
        "several processes or containers use the same `id` in turns, so all of them lead: give \
         each copy a random `id`",
    ));
    notes
}

fn describe<'a>(
    code: HealthCode,
    mut holders: impl Iterator<Item = Holder<'a>>,
    text: &str,
) -> Vec<HealthNote> {
    let mut subjects: Vec<String> = holders.by_ref().take(NAMED_MAX).map(subject).collect();
    if let more @ 1.. = holders.count() {
        subjects.push(format!("{more} further holders"));
    }

    let note = |subject| code.note(format!("{subject}: {text}"));
    subjects.into_iter().map(note).collect()
}

fn subject(Holder { queue, token, lease }: Holder<'_>) -> String {
    let kind = if queue.kind == QueueKind::Lock { "lock" } else { "election" };
    let name = String::from_utf8_lossy(&queue.name);
    // Several processes may use the `id` in a candidate's description.
    let pid = lease.pid.filter(|_| lease.candidate().is_none() || lease.info.is_empty());
    let who = pid.map_or_else(|| format!("{:?}", lease.info), |pid| format!("process {pid}"));
    format!("{kind} {name:?} (token {token}, user {}, {who})", lease.uid)
}
