//! The lock or election under which keys are written.

use bytes::Bytes;

use super::call::Call;

/// The condition that a token holds a lock or leads an election: see
/// [`Client::with_fence`](crate::Client::with_fence).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    parameter: &'static str,
    pub(super) name: Bytes,
    pub(super) token: u64,
}

impl Fence {
    /// Returns the condition that `token` holds this lock, or a slot of this semaphore.
    pub fn lock(name: impl AsRef<[u8]>, token: u64) -> Self {
        Self { parameter: "lock", name: Bytes::copy_from_slice(name.as_ref()), token }
    }

    /// Returns the condition that `token` leads this election.
    pub fn election(name: impl AsRef<[u8]>, token: u64) -> Self {
        Self { parameter: "election", name: Bytes::copy_from_slice(name.as_ref()), token }
    }

    pub(super) fn is_election(&self) -> bool {
        self.parameter == "election"
    }
}

impl Call {
    pub(super) fn under(self, fence: Option<&Fence>) -> Self {
        let Some(fence) = fence else { return self };
        self.query(fence.parameter, &fence.name).query("token", fence.token.to_string())
    }
}
