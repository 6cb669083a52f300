//! Describes how much of a limited resource is in use, and by whom.

use std::fmt;
use std::sync::OnceLock;

/// The use of one limited resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// What is limited, in the plural.
    pub limit: &'static str,
    /// The amount in use.
    pub used: u64,
    /// The limit for applications.
    pub max: u64,
    /// What the limit applies to, if its name does not say so.
    pub scope: Option<String>,
    /// The user who has most.
    pub largest: Option<Consumer>,
}

/// A user of a limited resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The id of the user.
    pub uid: u32,
    /// The id and the amount of an application's process that has more than half of `used`.
    pub process: Option<(u32, u64)>,
    /// What all processes of the user have together.
    pub used: u64,
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {} are used", self.used, self.max, self.limit)?;
        if let Some(scope) = &self.scope {
            write!(f, " ({scope})")?;
        }

        // The `quorumctl` of 0.8.0 reads the user from this sentence.
        let Some(Consumer { uid, process, used }) = self.largest else { return Ok(()) };
        write!(f, "; the largest consumer is user {uid} with {used}")?;
        process.map_or(Ok(()), |(pid, used)| write!(f, ", of which process {pid} has {used}"))
    }
}

/// Counts the resources of the API server.
pub type CountUsage = Box<dyn Fn() -> Vec<Usage> + Send + Sync>;

/// Empty until the API server runs. Other members can request the status earlier.
#[derive(Default)]
pub(super) struct UsageSource(pub(super) OnceLock<CountUsage>);

impl fmt::Debug for UsageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UsageSource")
    }
}
