//! The systemd generator, which keeps units from starting on a host that does not run their
//! service.
//!
//! systemd runs `systemd/quorumd-generator` at boot before it starts any unit, and at each
//! `daemon-reload`. `command.rs` reads and writes the files, and `drop_ins.rs` decides without I/O.
//! `testscripts/` shows the result for each kind of unit.

pub(super) mod command;
mod drop_ins;
mod names;
mod settings;
mod siblings;
mod units;

#[cfg(test)]
mod script_test;
