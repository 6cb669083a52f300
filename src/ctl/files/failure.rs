//! Why an entry is not up to date.

use std::fmt;

/// A failure. `Display` shows all of it, and is only for the log of this program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    reason: String,
    /// The output of a command, or the error of a template. Either may quote the value of a key.
    private: String,
}

impl Failure {
    pub(super) fn with_private(reason: String, private: String) -> Self {
        Self { reason, private }
    }

    /// Puts `context` in front of the reason.
    pub(super) fn within(self, context: &str) -> Self {
        Self { reason: format!("{context}: {}", self.reason), ..self }
    }

    /// Returns the text for the daemon and systemd, which show it to users without rights to keys.
    pub(super) fn report(&self) -> String {
        match self.private.is_empty() {
            true => self.reason.clone(),
            false => format!("{} (see the log of `quorumctl files`)", self.reason),
        }
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { reason, private: String::new() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.private.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.reason, self.private)
    }
}
