//! What all views say about a holder that is unreachable, or is being taken over.

use std::time::Duration;

use quorumd_base::AgentName;
use quorumd_support::os::time_text;

use crate::messages::{Place, Unreachable};

impl Unreachable {
    /// Returns the end of the lease for people.
    #[doc(hidden)]
    pub fn end_text(self) -> String {
        time_text(Duration::from_millis(self.lease_ends_ms))
    }

    /// Says what has happened to `host`, and for how long others must wait.
    #[doc(hidden)]
    pub fn describe(self, host: &str) -> String {
        let cause = match AgentName::parse(host) {
            Some(_) => "its agent is disconnected",
            None => "it is down or partitioned",
        };
        format!("{host} is unreachable: {cause}, and its lease ends by {}", self.end_text())
    }
}

impl Place {
    /// Says why the entry is about to end, if it is.
    #[doc(hidden)]
    pub fn warning(&self) -> Option<String> {
        let lost =
            self.unreachable.map(|it| format!("unreachable, lease ends by {}", it.end_text()));
        let takeover = self.taken_over.then(|| "being taken over".to_owned());
        lost.into_iter().chain(takeover).reduce(|lost, takeover| format!("{lost}, {takeover}"))
    }
}
