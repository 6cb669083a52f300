//! Checks that elections finish on disks and links that are slow to the end, with the default
//! settings: after each loss of a leader, the next one commits within a time that follows from the
//! delays. Distant voters rarely need a second term, and slowness alone deposes nobody.

use quorumd_base::{Index, Term};

use crate::cluster::Cluster;

const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const STEP: u64 = 20 * MILLISECOND;
const FSYNC_MAX: u64 = 4 * SECOND;
const ROUND_TRIP_MAX: u64 = 300 * MILLISECOND;
/// The time to notice that a leader is silent, and one more election timeout.
const TIMEOUTS: u64 = 2 * SECOND;
/// An election may take this many fsyncs, and as many round trips. It needs three of each, after
/// the two writes that may be under way. The rest is for two attempts that fail.
const DELAYS_MAX: u64 = 12;
const DISK_HANG: u64 = 12 * SECOND;
/// The number of attempts that a witness may need to pass the leadership on.
const HANDOVERS_MAX: u64 = 3;

/// How slow a cluster is.
#[derive(Clone, Copy, Debug)]
struct Delays {
    /// The longest fsync.
    fsync: u64,
    disks: Disks,
    round_trip: u64,
    /// True if clients keep the disks busy.
    has_writes: bool,
}

/// How the times of fsyncs differ.
#[derive(Clone, Copy, Debug)]
enum Disks {
    Equal,
    /// Some hosts are fast, some are slow, and some in between.
    ByHost,
    /// Each fsync takes a random time.
    ByWrite,
}

const DISKS: [Disks; 3] = [Disks::Equal, Disks::ByHost, Disks::ByWrite];

impl Delays {
    fn election_max(self) -> u64 {
        TIMEOUTS + DELAYS_MAX * (self.fsync + self.round_trip)
    }
}

/// How a cluster loses its leader.
#[derive(Clone, Copy, Debug)]
enum Loss {
    AllCrash,
    Crash,
    DiskHangs,
    Partition,
}

const LOSSES: [Loss; 4] = [Loss::AllCrash, Loss::Crash, Loss::DiskHangs, Loss::Partition];

impl Cluster {
    /// Makes all disks and links slow, and takes the leader away several times.
    pub(crate) fn elect_slowly(&mut self) {
        let delays = Delays {
            fsync: self.rng.between(1, 8) * FSYNC_MAX / 8,
            disks: DISKS[self.rng.below(DISKS.len() as u64) as usize],
            round_trip: self.rng.below(4) * ROUND_TRIP_MAX / 3,
            has_writes: self.rng.chance(1, 2),
        };
        self.slow_down(delays);
        self.await_leader(delays, Term(0));

        for _ in 0..3 {
            self.keep_leader(delays);
            let loss = LOSSES[self.rng.below(LOSSES.len() as u64) as usize];
            self.replace_leader(delays, loss);
        }
    }

    /// Kills the leader of distant voters ten times, and counts the elections with a second term.
    pub(crate) fn elect_at_a_distance(&mut self) {
        let round_trip = self.rng.between(70 * MILLISECOND, ROUND_TRIP_MAX);
        let delays =
            Delays { fsync: MILLISECOND, disks: Disks::ByWrite, round_trip, has_writes: false };
        self.slow_down(delays);
        self.await_leader(delays, Term(0));

        let mut ties = 0;
        for _ in 0..10 {
            self.keep_leader(delays);
            ties += u64::from(self.replace_leader(delays, Loss::Crash) > 1);
        }
        crate::ensure!(ties <= 2, "ties_are_rare", "{ties} of 10 elections, with {delays:?}");
    }

    fn slow_down(&mut self, delays: Delays) {
        self.log(|| format!("from now on: {delays:?}"));
        for node in 0..self.nodes.len() {
            let fsync = match delays.disks {
                Disks::Equal => delays.fsync..=delays.fsync,
                Disks::ByHost => {
                    let own = self.rng.below(3) * delays.fsync / 2;
                    own..=own
                }
                Disks::ByWrite => 0..=delays.fsync,
            };
            self.nodes[node].fsync = Some(fsync);
        }
        self.restore_slow_links(delays);
    }

    fn restore_slow_links(&mut self, delays: Delays) {
        self.network.heal();
        for from in 0..self.nodes.len() {
            for to in 0..self.nodes.len() {
                self.network.slow_down(from, to, delays.round_trip / 2);
            }
        }
    }

    /// Runs without faults until one leader has led for a while. Only a witness may stop leading.
    fn keep_leader(&mut self, delays: Delays) {
        // A voter that was away or hung must catch up before the next loss.
        let hang = self.nodes.iter().map(|host| host.hangs_until.saturating_sub(self.now)).max();
        let catch_up = hang.unwrap_or(0) + 3 * (delays.fsync + delays.round_trip);
        let span = catch_up + self.rng.between(SECOND, 2 * SECOND);
        for _ in 0..=HANDOVERS_MAX {
            let (leader, term) = self.working_leader().expect("a leader was awaited");
            if !self.steps_down_within(span, delays) {
                return;
            }
            crate::ensure!(self.is_witness(leader), "leader_stays", "term {term}: {delays:?}");
            self.await_leader(delays, term);
        }
        panic!("invariant leader_stays: the witness is elected again and again: {delays:?}");
    }

    /// Runs for `span`. Returns true as soon as the leader has stepped down.
    fn steps_down_within(&mut self, span: u64, delays: Delays) -> bool {
        let (before, end) = (self.working_leader(), self.now + span);
        while self.now < end && self.working_leader() == before {
            self.step(delays);
        }
        self.working_leader() != before
    }

    /// Takes the leader away, and waits for the next. Returns the number of terms that this took.
    fn replace_leader(&mut self, delays: Delays, loss: Loss) -> u64 {
        let (leader, term) = self.working_leader().expect("a leader was awaited");
        self.log(|| format!("n{} is lost: {loss:?}", self.nodes[leader].id));
        let hosts = 0..self.nodes.len();
        match loss {
            Loss::AllCrash => hosts.clone().for_each(|node| {
                self.crash(node);
                self.start(node);
            }),
            Loss::Crash => self.crash(leader),
            Loss::DiskHangs => {
                self.nodes[leader].hangs_until = self.now + DISK_HANG;
                self.put_fresh(leader, "k");
                // The leader stays if no voter catches up during a transfer. The others must then
                // commit without its disk.
                let committed = self.commit_of(leader);
                let mut has_left = self.steps_down_within(DISK_HANG - STEP, delays);
                let works = has_left || self.commit_of(leader) > committed;
                crate::ensure!(works, "hung_leader_commits", "term {term}: {delays:?}");
                has_left = has_left || self.steps_down_within(3 * delays.fsync + SECOND, delays);
                if !has_left {
                    return 0;
                }
            }
            Loss::Partition => hosts.for_each(|other| {
                self.network.cut(leader, other);
                self.network.cut(other, leader);
            }),
        }

        let next_term = self.await_leader(delays, term);
        self.restore_slow_links(delays);
        self.start(leader);
        next_term.get() - term.get()
    }

    /// Runs until a leader of a term after `lost` has committed an entry. Returns its term.
    fn await_leader(&mut self, delays: Delays, lost: Term) -> Term {
        let began = self.now;
        loop {
            if let Some((_, term)) = self.working_leader().filter(|&(_, term)| term > lost) {
                return term;
            }
            let is_in_time = self.now - began < delays.election_max();
            crate::ensure!(is_in_time, "election_in_time", "none since {began} us: {delays:?}");
            self.step(delays);
        }
    }

    /// Returns the newest leader and its term, if it has committed an entry.
    fn working_leader(&self) -> Option<(usize, Term)> {
        let leader = self.leader()?;
        let raft = self.nodes[leader].process.as_ref()?.replica.raft();
        raft.has_committed_in_term().then(|| (leader, raft.term()))
    }

    fn commit_of(&self, node: usize) -> Index {
        self.nodes[node].process.as_ref().expect("the node runs").replica.raft().commit()
    }

    fn step(&mut self, delays: Delays) {
        let node = self.rng.below(self.nodes.len() as u64) as usize;
        if delays.has_writes && self.nodes[node].runs() && self.rng.chance(1, 25) {
            self.put_fresh(node, "k");
        }
        self.run_until(self.now + STEP);
    }
}
