//! Acts on the units and virtual IPs of a service while no task supervises them.

use std::io;

use nix::net::if_::if_nametoindex;
use quorumd_client::HexId;
use serde::{Deserialize, Serialize};

use crate::address::work::forget_leftovers;
use crate::address::{Address, Assignment, interface_with};
use crate::exit::Failure;
use crate::fence::Fence;
use crate::fence::deadlines::DeadlineLink;
use crate::service::file::ServiceOptions;
use crate::unit::group::{Job, UnitGroup};
use crate::unit::notes::RuntimeDir;
use crate::unit::{refuse_stale_mounts, stop_verified};

/// The lifetime of an address that never expires (`INFINITY_LIFE_TIME`).
const FOREVER: u32 = u32::MAX;

/// The settings of a service file that cannot change under running work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parts {
    units: Vec<String>,
    fence: Fence,
    #[serde(default)]
    omits_fence: bool,
    addresses: Vec<Address>,
    interface: Option<String>,
}

impl Parts {
    pub(super) fn of(options: &ServiceOptions) -> Self {
        Self {
            units: options.units.clone(),
            fence: options.fence,
            omits_fence: options.omits_fence,
            addresses: options.addresses.clone(),
            interface: options.interface.clone(),
        }
    }

    /// Returns true if work that was started with these parts can continue with `current`.
    pub(super) fn can_become(&self, current: &Self) -> bool {
        // This matters only for the next stop.
        Self { omits_fence: current.omits_fence, ..self.clone() } == *current
    }

    /// Turns off all that would end the work without its supervisor. This can be repeated.
    pub(super) fn disarm(&self, notes: &RuntimeDir, lease: HexId, token: u64) -> io::Result<()> {
        DeadlineLink::of(lease).remove()?;
        for mut assignment in self.present_addresses()? {
            assignment.renew(FOREVER)?;
        }

        // Without its notes, the guard does nothing.
        notes.path().map_or(Ok(()), forget_leftovers)?;
        notes.dismiss_guard()?;

        // The operator may restart the units.
        if self.units.is_empty() { Ok(()) } else { notes.allow_starts(token, lease) }
    }

    /// Returns true if this host is known to have none of the addresses.
    pub(super) fn are_addresses_absent(&self) -> bool {
        self.addresses.iter().all(|address| matches!(interface_with(address.ip), Ok(None)))
    }

    pub(super) fn remove_addresses(&self) -> io::Result<()> {
        self.present_addresses()?.into_iter().try_for_each(Assignment::remove_leftover)
    }

    /// Returns when the kernel confirms that nothing is left of the units.
    pub(super) async fn stop_units(&self, notes: &RuntimeDir) {
        if !self.units.is_empty() {
            stop_verified(self.job(), notes).await;
        }
    }

    /// Fails while the operator has a disk of the stopped units mounted elsewhere.
    pub(super) async fn check_unmounted(&self) -> Result<(), Failure> {
        if self.units.is_empty() {
            return Ok(());
        }
        refuse_stale_mounts(&UnitGroup::new(self.job())).await
    }

    fn job(&self) -> Job {
        Job::Service { units: self.units.clone(), fence: self.fence, omits_fence: self.omits_fence }
    }

    /// An address that the operator has removed stays so.
    fn present_addresses(&self) -> io::Result<Vec<Assignment>> {
        let mut present = Vec::new();
        for address in &self.addresses {
            if let Some(name) = interface_with(address.ip)?
                && self.interface.as_ref() == Some(&name)
            {
                present.push(Assignment::new(*address, if_nametoindex(name.as_str())?)?);
            }
        }
        Ok(present)
    }
}
