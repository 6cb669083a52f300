//! Fetches the ages of all leases in pages, if a vote or a keepalive response had no room for them.
//!
//! A new leader fetches from its voters, and a voter that has missed renewals from its leader.
//! A page can replace the message that it follows, because the sender's later times cover every
//! renewal that its earlier times covered. Until the page arrives, its leases count from a time
//! that is too late, which is safe. So no election waits for a page.

use quorumd_base::{Instant, LeaseId, NodeId, Span, limits};

use super::renewal_times::ReportedTimes;
use crate::replica::Replica;
use crate::wire::{AgesPage, AgesRequest, KeepaliveAnswer, PeerMessage};

/// The time after which a page is requested again. It doubles, so that the repeated pages do not
/// fill a narrow link.
const RETRY_MIN: Span = Span::from_millis(250);
const RETRY_MAX: Span = Span::from_secs(8);
/// A voter that has sent no page for this long may have failed, and delays no other voter.
const STALLED_AFTER: Span = Span::from_secs(2);

/// The progress of fetching one peer's ages. Only one page is under way at a time.
#[derive(Debug)]
pub(crate) struct AgesFetch {
    source: Source,
    request: AgesRequest,
    /// When the fetch began, or its last page arrived.
    advanced_at: Instant,
    sent_at: Option<Instant>,
    retry_after: Span,
}

/// The message whose ages were incomplete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Vote,
    /// The response to the keepalive with this context, which was sent at this time.
    Keepalive(u64, Instant),
}

impl Replica {
    /// Begins to fetch a peer's ages, if a message with this many of them may lack some.
    pub(super) fn fetch_remaining_ages(&mut self, peer: NodeId, source: Source, received: usize) {
        if received < limits::LEASE_AGES_MAX {
            return;
        }

        // A page for an earlier fetch or boot may lack renewals. A term has only one vote.
        let context = match source {
            Source::Vote => 0,
            Source::Keepalive(context, _) => context,
        };
        let fetch = AgesFetch {
            source,
            request: AgesRequest { term: self.raft.term(), context, after: None },
            advanced_at: self.now,
            sent_at: None,
            retry_after: RETRY_MIN,
        };
        self.leases.fetches.insert(peer, fetch);
    }

    /// Takes over the ages in the leader's response to a keepalive that was `sent` at that time.
    pub(super) fn receive_leader_ages(&mut self, response: &KeepaliveAnswer, sent: Instant) {
        let times = &mut self.leases.times;
        let was_estimate = times.is_estimate();
        times.correct(&ReportedTimes::of(&response.ages, self.now), sent);
        times.follow_unapplied(&response.ages, self.now);

        let is_corrected = was_estimate && !times.is_estimate();
        if is_corrected && let Some(leader) = self.raft.leader() {
            let source = Source::Keepalive(response.context, sent);
            self.fetch_remaining_ages(leader, source, response.ages.len());
        }
    }

    /// Requests the pages that are due. Heartbeats wake the replica, so this needs no timer.
    pub(crate) fn request_age_pages(&mut self, now: Instant) {
        let term = self.raft.term();
        self.leases.votes.retain(|&(of, _), _| of == term);
        if self.leases.fetches.extract_if(.., |_, it| it.request.term != term).count() > 0 {
            // Some times are still too late, so this node must request the next leader's ages.
            self.leases.times.caught_up(now);
        }

        let mut requests = Vec::new();
        for (&peer, fetch) in &mut self.leases.fetches {
            if fetch.source == Source::Vote && self.expiry.is_none() {
                continue;
            }
            match fetch.sent_at {
                Some(sent_at) if now < sent_at + fetch.retry_after => continue,
                Some(_) => fetch.retry_after = fetch.retry_after.times(2).min(RETRY_MAX),
                None => {}
            }
            fetch.sent_at = Some(now);
            requests.push((peer, fetch.request));
        }
        for (peer, request) in requests {
            self.send(peer, PeerMessage::AgesRequest(request));
        }
    }

    /// Responds to the request for a page, if this node's times can be relied on in that term.
    pub(crate) fn send_age_page(&mut self, to: NodeId, request: AgesRequest) {
        let is_ready = if self.expiry.is_some() {
            // The voter would keep the times that this leader is about to correct.
            let is_stalled = |it: &AgesFetch| self.now >= it.advanced_at + STALLED_AFTER;
            self.leases.fetches.values().all(is_stalled)
        } else {
            self.raft.leader() == Some(to) && request.term <= self.writes.durable_term
        };
        if is_ready && request.term == self.raft.term() {
            let members = self.settled_members();
            let ages = self.leases.times.page(request.after, self.now);
            self.send(to, PeerMessage::AgesPage(AgesPage { request, members, ages }));
        }
    }

    /// Takes over the ages in a page. An empty page ends the fetch.
    pub(crate) fn receive_age_page(&mut self, from: NodeId, page: &AgesPage) {
        let Some(fetch) = self.leases.fetches.get_mut(&from) else { return };
        if fetch.request != page.request || page.request.term != self.raft.term() {
            return;
        }
        let last: Option<LeaseId> = page.ages.last().map(|it| it.lease);
        if last <= fetch.request.after {
            self.leases.fetches.remove(&from);
            return;
        }
        fetch.request.after = last;
        fetch.advanced_at = self.now;
        fetch.sent_at = None;

        let times = ReportedTimes::of(&page.ages, self.now);
        match fetch.source {
            Source::Vote => self.extend_vote(from, page.members, times),
            Source::Keepalive(_, sent) => self.leases.times.correct(&times, sent),
        }
    }
}
