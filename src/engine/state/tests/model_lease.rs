//! A lease as the model of `model_test.rs` knows it: by the requests that made it. What the state
//! machine stores and updates, such as the parent and the generation, follows from these.

use quorumd_base::{LeaseId, RequestId};

use crate::state::{Bind, Lease, NewLease};

#[derive(Clone, Debug)]
pub(crate) struct ModelLease {
    pub(crate) id: LeaseId,
    pub(crate) asked: NewLease,
    /// The request that granted the lease, and then each that adopted it.
    pub(crate) requests: Vec<RequestId>,
    pub(crate) owned_by_place: bool,
}

impl ModelLease {
    pub(crate) fn owner(&self) -> RequestId {
        *self.requests.last().expect("a request granted it")
    }

    pub(crate) fn generation(&self) -> u64 {
        self.requests.len() as u64
    }

    pub(crate) fn has_process(&self) -> bool {
        matches!(self.asked, NewLease { bind: Bind::Process, process: Some(_), .. })
    }

    pub(crate) fn needs_host(&self) -> bool {
        matches!(self.asked.bind, Bind::Connection | Bind::Process)
    }

    pub(crate) fn is_of_boot_before(&self, request: RequestId) -> bool {
        self.owner().node == request.node && self.owner().boot < request.boot
    }

    pub(crate) fn is_host_of(&self, request: RequestId) -> bool {
        let owner = self.owner();
        self.asked.bind == Bind::Node && (owner.node, owner.boot) == (request.node, request.boot)
    }

    pub(crate) fn is_parent_of(&self, other: &Self) -> bool {
        other.needs_host() && self.is_host_of(other.owner())
    }

    /// Compares all of a stored lease but its parent and its keys, which depend on others.
    pub(crate) fn check(&self, stored: &Lease) {
        let Lease { ttl, bind, pid, uid, info, process, .. } = stored.clone();
        assert_eq!(process.is_some(), self.has_process(), "{stored:?}");
        let process = process.or(self.asked.process.clone());
        assert_eq!(NewLease { ttl, bind, pid, uid, info, process }, self.asked);
        assert_eq!((stored.node, stored.boot), (self.owner().node, self.owner().boot));
        assert_eq!(stored.generation, self.generation(), "{stored:?}");
        assert_eq!(stored.owned_by_place, self.owned_by_place, "{stored:?}");
    }
}
