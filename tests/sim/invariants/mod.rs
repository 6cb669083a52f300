//! Holds the checks of the simulator, one file per invariant. A check that fails panics with the
//! name of its invariant.
//!
//! `docs/internals/correctness.md` refers to the invariants by these numbers:
//!
//! | number | what must hold | checked in |
//! |---|---|---|
//! | R1 | a term has at most one leader | `election_safety` |
//! | R2 | a node votes for one candidate per term | `vote_unique` |
//! | R3 | only candidates with a log as complete as the voter's get its vote | `vote_legal` |
//! | R4 | terms never decrease, and the vote of a term never changes | `vote_unique` |
//! | R5 | a leader never replaces entries of its own log | `oracle.rs` |
//! | R6 | entries of equal index and term have equal logs before them | `log_matching` |
//! | R7 | each later leader has all committed entries | `committed_kept` |
//! | R8 | equal applied indexes mean equal states | `state_agrees` |
//! | R9 | votes and acknowledgements are durable first | `durable_before_send`, `profile_true` |
//! | R10 | committed entries are on the disks of a quorum | `committed_kept`, `oracle.rs` |
//! | R11 | committed entries never change | `committed_kept` |
//! | R12 | log start <= saved state <= durable log | `order` |
//! | R13 | commit and applied index never decrease | `order`, `oracle.rs` |
//! | R14 | configurations that can decide have a voter in common | `config_safety` |
//! | R15 | the entries of an append follow each other without gaps | `oracle.rs` |
//! | R16 | an installed snapshot is a committed state | `oracle.rs`, `state_agrees` |
//! | R17 | a leader counts only acknowledgements of its own term | `progress_true` |
//! | K1 | requests have one order that agrees with real time | `histories`, `store_model` |
//! | K2 | acknowledged writes are kept | `histories` |
//! | K3 | each value was written by a request | `histories` |
//! | K4 | a request takes effect at most once | `histories`, `store_model` |
//! | K5 | each change increases the revision by one | `state_agrees`, `store_model` |
//! | K6 | linearizable reads see all acknowledged writes | `read_confirmed`, `histories` |
//! | K7 | after the faults the cluster heals and serves every request | `run.rs` |
//! | K8 | in a format that is only replayed, nothing but its raise is written | `store_model` |
//! | L1 | a lease does not end before its time | `holder_exclusive` |
//! | L2 | a lease that nobody keeps alive ends in time | `lease_ends`, `restart_covers`, `run.rs` |
//! | L3 | a deposed leader ends no lease | `lock_order` |
//! | L5 | a lock has no more holders than slots, and tokens increase | `lock_order` |
//! | L6 | a promised lease excludes other holders | `holder_exclusive`, `read_confirmed` |
//! | L7 | an ended lease has no queue entry | `lock_order` |
//! | L8 | queue entries are granted in the order of the queue | `lock_order` |
//! | L9 | a node extends no lease without the entries that affect it | `holder_exclusive` |
//! | L10 | no supervised work outlives its lease | `supervisors/mod.rs` |
//! | L11 | steps never overlap, and a silent leader is replaced in time | `steps_exclusive` |
//! | L12 | a fenced write is applied only while its token holds | `lock_order` |
//! | W1 | a watch delivers revisions in order | `watch_complete` |
//! | W2 | a watch delivers each event once | `watch_complete` |
//! | W3 | a watch leaves no event out | `watch_complete` |
//! | W4 | a watch delivers all events of a revision together | `watch_complete` |
//! | W5 | a watch can be resumed on another node | `watch_complete` |
//! | W6 | reported progress covers only delivered revisions | `watch_complete` |
//! | W7 | a watch of a future revision delivers nothing earlier | `watch_complete` |
//! | W8 | events contain the right previous value | `store_model` |
//! | W9 | a watcher that is too slow gets an error, not a gap | `watch_complete` |
//! | | elections finish on slow disks and links, and distant voters rarely tie | `slow.rs` |
//! | | one `id` has one live process | `one_process` |
//! | | no entry does an unbounded amount of work | `entry_bounded` |
//! | | a backup is restored as a whole, or changes nothing | `restorer.rs`, `store_model` |
//! | | all founders learn the same cluster | `lives.rs` |
//! | | no epoch, lease id, revision or token is given out twice | `numbers_fresh` |
//! | | after a rollback of the volumes, new holders have greater tokens | `rollback_safe` |
//! | | a watch that has seen lost revisions is refused | `rollbacks.rs` |
//! | | a start shows what was known to be committed, or shown before a clean stop | `node.rs` |
//! | | a watcher that has read everything is not too slow | `watch_complete` |
//! | | a member catches up from one snapshot | `catches_up` |
//! | | all members have the same index for their configuration | `run.rs` |
//! | | the times of holds are those of the leader's wall clock | `hold_time` |
//!
//! `quorumd_engine::raft::check` also checks R12 and R13 within a process, after each poll. L4 is
//! about reads under a leader's lease, which do not exist here. W10 is about access rules of the
//! local API, which is not simulated.

pub mod catches_up;
pub mod committed_kept;
pub mod config_safety;
pub mod durable_before_send;
pub mod election_safety;
pub mod entry_bounded;
pub mod grants_end;
pub mod histories;
pub mod hold_time;
pub mod holder_exclusive;
pub mod lease_ends;
pub mod lock_order;
pub mod log_matching;
pub mod numbers_fresh;
pub mod one_process;
pub mod order;
pub mod profile_true;
pub mod progress_true;
pub mod read_confirmed;
pub mod restart_covers;
pub mod rollback_safe;
pub mod state_agrees;
pub mod steps_exclusive;
pub mod store_model;
pub mod vote_legal;
pub mod vote_unique;
pub mod watch_complete;
