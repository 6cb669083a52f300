//! Keeps what an agent has requested and passed on of one timed lock, and decides when it ends.
//!
//! The agent draws the lock's number before it sends anything, so it can end a lock of which it has
//! never heard. It gives the number up before it reports the end, so a late report ends no later
//! grant.

use std::collections::BTreeSet;

use quorumd_base::{Span, Token};

use crate::replica::leases::ends::GrantEnds;
use crate::replica::leases::timed::GRACE;
use crate::replica::{GivenUp, Moment, Worker};
use crate::state::{Claim, OwnerEnd};

/// The requests and grants under one number.
#[derive(Debug, Default)]
pub struct AgentLock {
    ends: GrantEnds<Moment>,
    open_requests: usize,
    /// The number of sent requests whose outcome is unknown.
    unanswered: usize,
    /// What members have granted, and no caller has released. There can be several tokens, because
    /// an idempotency key may be used again after ten minutes.
    tokens: BTreeSet<Token>,
    last_grant: Option<(Token, Option<u64>)>,
    was_passed_on: bool,
}

/// What an agent has to do about a timed lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockDuty {
    /// Give up the number. Nothing exists under it.
    Forget,
    /// Give up the number, and then send this report until a member confirms it.
    Report(GivenUp),
    /// Decide again after this time, or after a request or an exit.
    Stay(Option<Span>),
}

impl AgentLock {
    /// Begins a caller's request, which must end with [`finish`](Self::finish).
    pub fn begin(&mut self) {
        self.open_requests += 1;
    }

    /// Notes that a request is about to be sent to a member.
    pub fn sending(&mut self) {
        self.unanswered += 1;
    }

    /// Notes that a member has granted nothing.
    pub fn refused(&mut self) {
        self.unanswered -= 1;
    }

    /// Notes a member's grant, and the generation of its lease.
    pub fn received(&mut self, token: Token, generation: Option<u64>) {
        self.unanswered -= 1;
        self.tokens.insert(token);
        let expected = match self.last_grant {
            Some((last, generation)) if last == token => generation.map(|it| it + 1),
            _ => Some(Claim::FIRST),
        };
        self.last_grant = Some((token, generation.filter(|_| generation == expected)));
    }

    /// Notes the time that a caller is about to be told.
    pub fn pass_on(&mut self, worker: Option<Worker>, until: Moment) {
        self.ends.grant(worker, until.after(GRACE));
        self.was_passed_on = true;
    }

    /// Ends a caller's request, whatever has become of it.
    pub fn finish(&mut self) {
        self.open_requests -= 1;
    }

    /// Notes that a member has confirmed the end of a queue entry.
    pub fn released(&mut self, token: Token) {
        self.tokens.remove(&token);
        if self.tokens.is_empty() {
            self.ends = GrantEnds::default();
        }
    }

    /// Ends the grants of a process that has exited.
    pub fn worker_exited(&mut self, worker: Worker) {
        self.ends.exited(worker);
    }

    /// Returns true if the last grant has named this process.
    pub fn depends_on(&self, worker: Worker) -> bool {
        self.ends.worker() == Some(worker)
    }

    /// Returns the tokens that may still be held.
    pub fn tokens(&self) -> impl Iterator<Item = Token> {
        self.tokens.iter().copied()
    }

    /// Returns what ends a lock whose lease has no owner: the last token, with its generation if
    /// each one has come from a grant under this number.
    pub fn last_grant(&self) -> Option<(Token, Option<u64>)> {
        self.last_grant
    }

    /// Decides whether the agent keeps the lock's number.
    pub fn duty(&self, number: u64, now: Moment) -> LockDuty {
        let pause = self.ends.end().and_then(|end| now.pause_before(end));
        if pause.is_some() || self.open_requests > 0 {
            return LockDuty::Stay(pause);
        }
        let has_unanswered = self.unanswered > 0;
        if self.tokens.is_empty() && !has_unanswered {
            return LockDuty::Forget;
        }

        let reason = if !self.was_passed_on {
            OwnerEnd::Unused
        } else if self.ends.has_exited() {
            OwnerEnd::Exited
        } else {
            OwnerEnd::OnTime
        };
        LockDuty::Report(GivenUp { number, reason, has_unanswered })
    }
}
