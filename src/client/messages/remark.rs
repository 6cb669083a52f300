//! Reads the states that are passed in sentences.
//!
//! These sentences are stored, and the last release expects them. No other code may decide by the
//! text of a message, and new states get a field or a code of their own.

use quorumd_base::UNMANAGED_DETAIL;

use super::{EndReason, PastHolder, ServiceId, ServiceReport, ServiceView};

/// The cause in the history of a timed lock whose holder has not released it.
const ON_TIME: &str = "ended on time";

/// The meaning of a `detail`, a `note`, a `cause` or an `info`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remark<'a> {
    /// The candidates of the host use `POST /v1/lead`.
    Application,
    /// The stop has failed because of this obstacle.
    CannotStop(&'a str),
    /// The start or stop is an outage, for this reason.
    NotWorking(&'a str),
    /// The supervisor leaves the service alone.
    Unmanaged,
    /// A supervisor has released the lock without starting anything.
    NotStarted,
    /// A supervisor has released the lock after a late renewal.
    RenewedLate,
    /// A note of the status about one service.
    About {
        /// `KIND/NAME`, escaped and in quotes.
        quoted_id: &'a str,
        /// The rest of the note.
        text: &'a str,
    },
    /// The description of a queue entry whose candidate has a priority.
    Ranked {
        /// Higher is better.
        priority: u16,
        /// True if work with a lower priority stops for this candidate.
        preempts: bool,
        /// The rest of the description.
        text: &'a str,
    },
    /// Another caller has removed the queue entry, while its lease was still valid.
    Released,
    /// This user uses most of a limit.
    Consumer(u32),
    /// The text is only for people.
    Plain,
}

impl<'a> Remark<'a> {
    /// Returns what a sentence means.
    pub fn read(text: &'a str) -> Self {
        let consumer = || {
            let (_, rest) = text.rsplit_once("the largest consumer is user ")?;
            rest.split(' ').next()?.parse().ok()
        };

        if let Some(obstacle) = text.strip_prefix(ServiceReport::CANNOT_STOP) {
            Self::CannotStop(obstacle)
        } else if let Some(reason) = text.strip_prefix(ServiceReport::NOT_WORKING) {
            Self::NotWorking(reason)
        } else if text.starts_with(ServiceReport::APPLICATION) {
            Self::Application
        } else if text.split(' ').next() == Some(UNMANAGED_DETAIL) {
            Self::Unmanaged
        } else if text == ServiceView::NOT_STARTED {
            Self::NotStarted
        } else if text == ServiceView::RENEWED_LATE {
            Self::RenewedLate
        } else if text == "the place was released" {
            Self::Released
        } else if let Some(ranked) = Self::ranked(text) {
            ranked
        } else if let Some((quoted_id, rest)) = split_quoted(text)
            && let Some(text) = rest.strip_prefix(": ")
        {
            Self::About { quoted_id, text }
        } else {
            consumer().map_or(Self::Plain, Self::Consumer)
        }
    }

    fn ranked(info: &'a str) -> Option<Self> {
        let (rank, rest) = info.strip_prefix("[priority ")?.split_once(']')?;
        let number = rank.strip_suffix(", preempts");
        let priority = number.unwrap_or(rank).parse().ok()?;
        let text = rest.strip_prefix(' ').unwrap_or(rest);
        Some(Self::Ranked { priority, preempts: number.is_some(), text })
    }

    /// Returns the description of a lease or a queue entry without its priority.
    pub fn unranked(info: &'a str) -> &'a str {
        match Self::read(info) {
            Self::Ranked { text, .. } => text,
            _ => info,
        }
    }

    /// Returns true if this was a timed lock that its holder has not released.
    #[doc(hidden)]
    pub fn has_run_out(past: &PastHolder) -> bool {
        past.end == EndReason::Expired && past.cause.as_deref() == Some(ON_TIME)
    }

    /// Returns the member that a note with the code `peer_unreachable` is about.
    pub(super) fn peer_of(detail: &str) -> Option<&str> {
        Some(detail.split_once(": ")?.0)
    }

    /// Returns the sentence for [`Remark::About`].
    pub fn about(service: &ServiceId, text: &str) -> String {
        format!("{:?}: {text}", service.to_string())
    }

    /// Returns the text, if this is a remark about `service`.
    pub fn text_about(self, service: &ServiceId) -> Option<&'a str> {
        let Self::About { quoted_id, text } = self else { return None };
        (quoted_id == format!("{:?}", service.to_string())).then_some(text)
    }
}

/// Splits a text after the quoted string with which it begins.
fn split_quoted(text: &str) -> Option<(&str, &str)> {
    let mut characters = text.strip_prefix('"')?.chars();
    loop {
        match characters.next()? {
            '"' => return Some(text.split_at(text.len() - characters.as_str().len())),
            '\\' => _ = characters.next(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentences_of_released_versions_keep_their_meaning() {
        for (text, remark) in [
            ("an application whose last step ends within 5s", Remark::Application),
            ("cannot stop: not working: x", Remark::CannotStop("not working: x")),
            ("not working: x", Remark::NotWorking("x")),
            ("unmanaged", Remark::Unmanaged),
            ("unmanaged since today", Remark::Unmanaged),
            ("unmanaged.service has ended", Remark::Plain),
            ("the place was released", Remark::Released),
            ("[priority 7, preempts] a", Remark::Ranked { priority: 7, preempts: true, text: "a" }),
            ("nothing was started", Remark::NotStarted),
            ("the lease was lost, or was not renewed in time", Remark::RenewedLate),
            (
                "9 of 9 leases are used; the largest consumer is user 33 with 8",
                Remark::Consumer(33),
            ),
        ] {
            assert_eq!(Remark::read(text), remark);
        }
    }

    #[test]
    fn a_name_cannot_pose_as_another_service() {
        let [odd, plain] = [r#"lock/a": \"#, "lock/a"].map(|id| ServiceId::parse(id).unwrap());
        let sentence = Remark::about(&odd, "it is paused");
        assert_eq!(Remark::read(&sentence).text_about(&odd), Some("it is paused"));
        assert_eq!(Remark::read(&sentence).text_about(&plain), None);
    }
}
