//! Carries the faults of members between `api/health/relay.rs` and the links.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorumd_base::{NodeId, Priority, Term, lock};
use quorumd_engine::split_brain::encounters::Recent;
use quorumd_engine::wire::Concern;

use super::Node;
use super::mailbox::Mail;
use crate::node::process::clock::Clock;

type Reports = BTreeMap<NodeId, Recent<(Term, Vec<Concern>)>>;

/// The last report of each member. It expires, because the message that withdraws it may be lost.
#[derive(Debug, Default)]
pub(crate) struct ReceivedConcerns(Mutex<Reports>);

impl ReceivedConcerns {
    pub(crate) fn record(&self, peer: NodeId, term: Term, concerns: Vec<Concern>) {
        lock(&self.0).entry(peer).or_default().set((term, concerns), Clock.instant());
    }

    /// Forgets the report of a peer that may have restarted, and would then not withdraw it.
    pub(crate) fn forget(&self, peer: NodeId) {
        lock(&self.0).remove(&peer);
    }
}

impl Node {
    /// Sends `concerns` to all members if this node leads, and otherwise to the leader.
    pub(crate) fn report_concerns(&self, term: Term, concerns: Vec<Concern>) {
        // A report that is lost is repeated, or expires.
        let _ = self.shared.mailbox.try_send(Mail::Concerns(term, concerns), Priority::System);
    }

    /// Returns what each member has lately reported in this term.
    pub(crate) fn received_concerns(&self, term: Term) -> BTreeMap<NodeId, Vec<Concern>> {
        let now = Clock.instant();
        let mut reports = lock(&self.shared.concerns.0);
        reports.retain(|_, report| report.get(now).is_some());
        let current = reports.iter().filter_map(|(sender, report)| {
            let (sent_in, concerns) = report.get(now)?;
            (*sent_in == term).then(|| (*sender, concerns.clone()))
        });
        current.collect()
    }
}
