//! `quorumctl reboot`: hosts reboot one by one, and each waits until the one before is healthy.
//!
//! A slot is an entry in a key. It is no lock, because a lock ends with its lease, and an update
//! after which no host boots would then take all hosts down, one after the other.
//!
//! `rules.rs` decides who gets a slot, and `slots.rs` applies that to the key, for the commands
//! (`command.rs`) and for updaters that speak FleetLock (`fleetlock.rs`). `departure.rs` then
//! empties the host.

mod check;
mod command;
mod departure;
mod fleetlock;
mod rules;
mod slots;
mod upgrade;

pub(crate) use command::RebootCommand;
pub(crate) use slots::is_about_to_reboot;
