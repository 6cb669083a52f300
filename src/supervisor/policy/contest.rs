//! Decides between services that claim the same virtual IP.
//!
//! A service has its IPs from the moment it leads, and each new leader looks for competitors
//! before it starts. Of two leaders, the later one therefore sees the earlier one, and does not
//! start. It leaves its queue, so it keeps nobody waiting, whatever other IPs it has.
//!
//! A failover hands the leadership over in one log entry, so a waiting service finds no gap.

use quorumd_base::mutant;

/// What a new leader finds about its virtual IPs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Contest {
    /// No other leader claims one of them.
    #[default]
    Unopposed,
    /// The others leave if they have not started yet, so this leader waits briefly. If both sides
    /// left, two services that start together could do so again and again.
    Precedes,
    /// This leader leaves.
    Yields,
}

impl Contest {
    /// Takes the names of this service and of those whose leaders claim one of its IPs.
    pub fn of<'a>(own: &str, competitors: impl IntoIterator<Item = &'a str>) -> Self {
        mutant!(AddressContestIgnored, return Self::Unopposed);
        match competitors.into_iter().min() {
            None => Self::Unopposed,
            Some(competitor) if own < competitor => Self::Precedes,
            Some(_) => Self::Yields,
        }
    }
}
