//! Names the holders on this host whose fencing tokens do not protect them.

use quorumd_client::messages::HealthNote;
use quorumd_engine::state::{Hold, Lease, QueueKind};

use crate::host::Host;

/// A status must fit into one message to another member.
const NAMED_MAX: usize = 8;

/// The codes of these notes, which reveal the names of locks.
pub(super) const CODES: [&str; 2] = [HealthNote::OUTDATED_TOKEN, HealthNote::SHARED_ID];

pub(super) fn notes(host: &Host) -> Vec<HealthNote> {
    let own = host.node().status().replica.node;
    let shared = host.shared_ids().tokens();
    let machine = &host.node().view().machine;

    // Candidates and timed locks replace their tokens by themselves.
    let keeps_token = |lease: &Lease| !lease.is_timed && lease.candidate().is_none();
    let outdated = machine.outdated_holds().filter(|hold| {
        hold.node == own && machine.entry_lease(&hold.queue, hold.token).is_some_and(keeps_token)
    });
    let mut notes = describe(
        HealthNote::OUTDATED_TOKEN,
        outdated,
        "the token is from before a restore or a recovery, so a database that has seen a later one \
         refuses it: restart or move the holder",
    );

    notes.extend(describe(
        HealthNote::SHARED_ID,
        shared.into_iter().filter_map(|token| machine.hold(token)),
        "several processes or containers use the same `id` in turns, so all of them lead: give \
         each copy a random `id`",
    ));
    notes
}

fn describe<'a>(
    code: &str,
    mut holds: impl Iterator<Item = &'a Hold>,
    text: &str,
) -> Vec<HealthNote> {
    let mut subjects: Vec<String> = holds.by_ref().take(NAMED_MAX).map(subject).collect();
    if let more @ 1.. = holds.count() {
        subjects.push(format!("{more} further holders"));
    }

    let note = |subject| HealthNote { code: code.to_owned(), detail: format!("{subject}: {text}") };
    subjects.into_iter().map(note).collect()
}

fn subject(hold: &Hold) -> String {
    let kind = if hold.queue.kind == QueueKind::Lock { "lock" } else { "election" };
    let name = String::from_utf8_lossy(&hold.queue.name);
    let who = hold.pid.map_or_else(|| format!("{:?}", hold.info), |pid| format!("process {pid}"));
    format!("{kind} {name:?} (token {}, user {}, {who})", hold.token, hold.uid)
}
