//! Priorities of candidates, and which candidate yields to which.
//!
//! The cluster serves a queue in the order of arrival. Each candidate has its priority in its
//! queue entry, and goes to the end of the queue when it sees a better one behind it. The queue is
//! thus sorted before its holder fails, and a wrong priority can never result in two holders.

use std::cmp::Reverse;

use quorumd_client::{HexId, Mode, Place};

/// The entries of a queue, in order.
#[derive(Debug)]
pub struct QueueEntries {
    /// The number of exclusive holders that the lock can have.
    pub slots: usize,
    /// The entries that hold the lock.
    pub holders: Vec<Place>,
    /// The others.
    pub waiters: Vec<Place>,
}

impl QueueEntries {
    /// Returns true if nobody holds, and no waiter will as soon as it has a new token.
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty() && self.waiters.is_empty()
    }

    /// Returns the first waiter, unless the lock has room for it. Such a waiter lacks only a new
    /// token, after a restart of the voters, and the entries behind it may already hold.
    pub fn first_blocked(&self) -> Option<&Place> {
        let is_shared = |place: &Place| place.mode == Some(Mode::Shared);
        let first = self.waiters.first()?;
        let has_room = self.holders.len() < self.slots
            || (is_shared(first) && self.holders.iter().all(is_shared));
        (!has_room).then_some(first)
    }
}

/// How much a candidate is wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// Higher is better.
    pub priority: u16,
    /// True if running work with a lower priority stops for this candidate.
    pub preempts: bool,
}

impl Preference {
    /// Returns the description of a queue entry, such as `[priority 100, preempts] the user's
    /// text`.
    pub fn describe(self, info: Option<String>) -> Option<String> {
        Place::ranked_info(self.priority, self.preempts, info)
    }
}

/// Returns a better candidate that waits behind the queue entry of `lease`.
pub fn better_behind(places: &QueueEntries, lease: HexId) -> Option<&Place> {
    let own = own_entry(places, lease)?;
    places.waiters.iter().find(|place| place.token > own.token && place.priority > own.priority)
}

/// Returns the queue entry of `lease`, and the one behind it that it follows: the first with a
/// greater lease id. Those ids are as good as random. So in a queue of n, about log n entries
/// follow none, and each chain of followers is about that long.
pub fn with_followed(places: &QueueEntries, lease: HexId) -> Option<[&Place; 2]> {
    let own = own_entry(places, lease)?;
    Some([own, places.waiters.iter().find(|it| it.token > own.token && it.lease.0 > lease.0)?])
}

fn own_entry(places: &QueueEntries, lease: HexId) -> Option<&Place> {
    places.holders.iter().chain(&places.waiters).find(|place| place.lease == lease)
}

/// Returns the candidate for which the work under `lease` stops. Of several holders only the worst
/// one stops, and only when no worse candidate would get its slot.
pub fn preempting(places: &QueueEntries, lease: HexId) -> Option<&Place> {
    places.first_blocked()?;
    let worst = places.holders.iter().min_by_key(|place| (place.priority, Reverse(place.token)));
    let own = worst.filter(|place| place.lease == lease)?;
    let mut better = places.waiters.iter().take_while(|place| place.priority > own.priority);
    better.find(|place| place.preempts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `queue`: priorities, with `!` for one that preempts. Leases count from 1.
    fn places(slots: usize, queue: &str) -> QueueEntries {
        let place = |(text, token): (&str, u64)| {
            let info = format!("[priority {}]", text.replace('!', ", preempts"));
            let place = serde_json::json!({"token": token, "lease": HexId(token), "info": info});
            serde_json::from_str(&place.to_string()).unwrap()
        };
        let mut holders: Vec<Place> = queue.split(' ').zip(1..).map(place).collect();
        QueueEntries { slots, waiters: holders.split_off(slots), holders }
    }

    #[test]
    fn only_a_better_candidate_behind_sends_one_to_the_end() {
        let places = places(1, "9 1 5 5 1");
        let leaving = (1..=6).filter(|lease| better_behind(&places, HexId(*lease)).is_some());
        assert_eq!(leaving.collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn at_most_one_holder_stops_and_only_for_a_better_one() {
        for (slots, queue, wanted) in [
            (1, "1 9", &[][..]),
            (1, "1 9!", &[1]),
            (1, "9 9!", &[]),
            (1, "1 0 9!", &[]),
            (1, "1 9 5!", &[1]),
            (3, "1 1 5 9!", &[2]),
        ] {
            let places = places(slots, queue);
            let stopping = (1..=4).filter(|lease| preempting(&places, HexId(*lease)).is_some());
            assert_eq!(stopping.collect::<Vec<_>>(), wanted, "{queue}");
        }
    }

    #[test]
    fn nobody_stops_for_a_waiter_that_lacks_only_a_new_token() {
        let places = QueueEntries { slots: 2, ..places(1, "5 9!") };
        assert!(preempting(&places, HexId(1)).is_none());
    }

    #[test]
    fn a_waiter_is_blocked_unless_it_can_share_the_lock() {
        use Mode::{Exclusive, Shared};
        for (holder, waiter, is_blocked) in
            [(Exclusive, Shared, true), (Shared, Exclusive, true), (Shared, Shared, false)]
        {
            let mut places = places(1, "1 1");
            places.holders[0].mode = Some(holder);
            places.waiters[0].mode = Some(waiter);
            assert_eq!(places.first_blocked().is_some(), is_blocked, "{holder:?} {waiter:?}");
        }
        assert!(QueueEntries { slots: 1, ..places(0, "1") }.first_blocked().is_none());
    }
}
