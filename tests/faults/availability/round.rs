//! Derives from the records of one round where each service ran, and when clients had no service.

use super::scenario::{FOLLOWER, Fault, SERVICES, Service};
use crate::history::{Event, Record, SECOND, Time};

/// One fault, and all that has happened from the end of the previous round until all was well.
pub struct Round<'a> {
    pub fault: Fault,
    pub victim: &'a str,
    pub began: Time,
    pub healed: Time,
    pub history: &'a [Record],
}

/// A time in which a service ran on one host without an interruption.
pub struct Stay<'a> {
    pub first: &'a Record,
    /// `None` if the service still runs there.
    pub until: Option<Time>,
}

/// A time in which a service was not there for its clients.
pub struct Gap {
    pub from: Time,
    pub until: Time,
}

impl Stay<'_> {
    pub fn covers(&self, at: Time) -> bool {
        self.first.at <= at && self.until.is_none_or(|until| at < until)
    }
}

/// Returns the stays in the order of their starts.
pub fn stays<'a>(history: &'a [Record], service: &Service) -> Vec<Stay<'a>> {
    let mut stays: Vec<Stay<'_>> = Vec::new();
    for record in history {
        let is_own =
            |stay: &&mut Stay<'_>| stay.first.host == record.host && stay.first.pid == record.pid;
        match (&record.event, stays.iter_mut().rfind(is_own)) {
            (Event::Address { service: name, .. } | Event::Working { lock: name, .. }, _)
                if name != service.name => {}
            (Event::Address { is_present: true, .. }, _) => {
                stays.push(Stay { first: record, until: None })
            }
            (Event::Address { .. } | Event::Working { .. }, Some(stay)) => {
                stay.until = Some(record.at)
            }
            (Event::Working { .. }, None) => {
                stays.push(Stay { first: record, until: Some(record.at) })
            }
            _ => {}
        }
    }

    // A killed command cannot record its end. The last one still runs unless it has fallen silent.
    if let (None, Some(last)) = (service.address, stays.last_mut()) {
        last.until.take_if(|until| end(history) - *until < SECOND);
    }
    stays
}

fn end(history: &[Record]) -> Time {
    history.last().map_or(0, |record| record.at)
}

/// Returns the record with which the current holder of a service began.
pub fn holder<'a>(history: &'a [Record], service: &Service) -> Option<&'a Record> {
    stays(history, service).iter().find(|stay| stay.until.is_none()).map(|stay| stay.first)
}

pub fn leader(history: &[Record], at: Time) -> Option<&Record> {
    history.iter().rfind(|record| record.at <= at && matches!(record.event, Event::Leads { .. }))
}

pub fn followed(history: &[Record], at: Time) -> Option<&Record> {
    history.iter().rfind(|record| record.at <= at && record.event == Event::Followed)
}

/// Returns the records that still hold. The next round begins with them, so that nothing can
/// happen between two rounds.
pub fn carry_over(history: &[Record]) -> Vec<Record> {
    let stays = SERVICES.iter().flat_map(|service| stays(history, service));
    let holders = stays.filter(|stay| stay.until.is_none()).map(|stay| stay.first);
    let current = holders.chain(leader(history, Time::MAX)).chain(followed(history, Time::MAX));
    current.cloned().collect()
}

impl Round<'_> {
    /// A service counts only on a host that clients can reach, and that it should follow.
    pub fn gaps(&self, service: &Service) -> Vec<Gap> {
        let stays = stays(self.history, service);
        let serves = |stay: &Stay<'_>, at: Time| {
            let host = &stay.first.host;
            let is_sick = host == self.victim && (self.began..self.healed).contains(&at);
            let is_unreachable = is_sick && self.fault.is_unreachable();
            let is_misplaced = *service == FOLLOWER
                && followed(self.history, at).is_some_and(|named| named.host != *host);
            stay.covers(at) && !is_unreachable && !is_misplaced
        };

        let mut changes = vec![self.began, self.healed, end(self.history)];
        changes.extend(stays.iter().flat_map(|stay| [Some(stay.first.at), stay.until]).flatten());
        changes.extend(followed(self.history, Time::MAX).map(|record| record.at));
        changes.retain(|at| *at >= self.began);
        changes.sort_unstable();

        let mut gaps: Vec<Gap> = Vec::new();
        for &[from, until] in changes.array_windows() {
            match gaps.last_mut() {
                _ if stays.iter().any(|stay| serves(stay, from)) => {}
                Some(gap) if gap.until == from => gap.until = until,
                _ => gaps.push(Gap { from, until }),
            }
        }
        gaps
    }

    pub fn victim_leads(&self, at: Time) -> bool {
        leader(self.history, at).is_some_and(|record| record.host == self.victim)
    }

    /// Returns the record of each new leader, with the number of terms that its election took.
    pub fn elections(&self) -> Vec<(&Record, u64)> {
        let mut last_term = None;
        let elections = self.history.iter().filter_map(|record| {
            let Event::Leads { term } = record.event else { return None };
            Some((record, term - last_term.replace(term)?))
        });
        elections.collect()
    }
}
