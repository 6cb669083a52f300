//! `quorumctl once`: a job that all hosts start, and that runs once for each time that it is due.
//!
//! A job is a lock and a key of the same name. The lock keeps runs apart, and the key lists the
//! last runs, so that a host that gets the lock later finds its due time done.
//!
//! `schedule.rs` says when a job was last due, and `runs.rs` whether it must run. Neither reads a
//! clock, so that `model_test.rs` can take them through a hundred years. `job.rs` acts on them.

mod calendar;
mod command;
mod cron;
mod history;
mod job;
mod listed;
mod runs;
mod schedule;
mod zone;

#[cfg(test)]
mod calendar_test;
#[cfg(test)]
mod cron_test;
#[cfg(test)]
mod model_test;

pub(crate) use command::{Once, calendars_of};
pub(crate) use schedule::Schedule;
