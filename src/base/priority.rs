//! The rule that keeps applications from using up what supervisors and administration need.

/// The header with which `quorumctl` claims the reserve for its supervisors, jobs and
/// administration. Its value is `true`, or `half` to claim at most [`Priority::Supervisor`].
pub const RESERVE_HEADER: &str = "quorumd-reserve";

/// How much of the reserve above a shared limit a request may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// An application of any user, including root. It gets none of the reserve.
    #[default]
    Application,
    /// A supervisor or job of a user who is no administrator. It gets half of the reserve, because
    /// any program of that user can claim to be a supervisor. So does a plain `quorumctl lock`.
    Supervisor,
    /// A supervisor, job or administrative command of an administrator, or the daemon itself. It
    /// gets the whole reserve.
    System,
}

impl Priority {
    /// Returns the total use of a resource at which requests of this priority are refused.
    pub fn limit(self, for_applications: usize, reserve: usize) -> usize {
        let share = match self {
            Self::Application => 0,
            Self::Supervisor => reserve / 2,
            Self::System => reserve,
        };
        for_applications.saturating_add(share)
    }
}
