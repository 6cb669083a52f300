//! The only place that reads states from sentences. All other code decides by fields.
//!
//! Two kinds of sentences need this:
//!
//! - **Stored ones:** the `info` of a queue entry, the `cause` in a history, and the `detail` of a
//!   report. A daemon of 0.8.0 drops a report with an unknown field, so reports have no other form.
//! - **Responses of 0.8.0,** which lack the fields. They are completed when they are deserialized.
//!
//! 0.8.0 reads these sentences too, so they must not change. A new state gets only a field.

use quorumd_base::UNMANAGED_DETAIL;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::health::HealthCode;
use super::{
    CandidateView, CauseCode, FileReport, HealthNote, PastHolder, Place, PlaceMessage, ServiceId,
    ServiceReport, ServiceState, ServiceView, Situation, VirtualIps,
};

/// Completes each of these types after its derived deserializer, which `remote = "Self"` has turned
/// into an inherent function.
macro_rules! completed {
    ($($name:ident)*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                $name::serialize(self, serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut message = $name::deserialize(deserializer)?;
                message.complete();
                Ok(message)
            }
        }
    )*};
}

completed!(CandidateView HealthNote PastHolder Place ServiceReport ServiceView);

impl Situation {
    /// Returns the beginning of a `detail` in this situation.
    pub(super) fn opening(self) -> &'static str {
        match self {
            Self::Application => ServiceReport::APPLICATION,
            Self::CannotStop => ServiceReport::CANNOT_STOP,
            Self::NotWorking => ServiceReport::NOT_WORKING,
            Self::Unmanaged => UNMANAGED_DETAIL,
            Self::Unknown => "",
        }
    }

    fn read(detail: &str) -> Option<Self> {
        if detail.split(' ').next() == Some(UNMANAGED_DETAIL) {
            return Some(Self::Unmanaged);
        }
        let others = [Self::Application, Self::CannotStop, Self::NotWorking];
        others.into_iter().find(|situation| detail.starts_with(situation.opening()))
    }
}

impl ServiceReport {
    /// Returns the `detail` without the words that name the situation, for a message.
    #[doc(hidden)]
    pub fn explanation(&self) -> &str {
        let opening = self.situation.map_or("", Situation::opening);
        self.detail.strip_prefix(opening).unwrap_or(&self.detail)
    }

    fn complete(&mut self) {
        self.situation = Situation::read(&self.detail);
    }
}

impl CandidateView {
    fn complete(&mut self) {
        self.situation = self.situation.or_else(|| Situation::read(&self.detail));
    }
}

impl ServiceView {
    fn complete(&mut self) {
        self.unmanaged |= self.state == ServiceState::Paused
            && self.note.as_deref().and_then(Situation::read) == Some(Situation::Unmanaged);
    }
}

impl CauseCode {
    /// Returns the code of a stored cause.
    #[doc(hidden)]
    pub fn read(cause: &str) -> Option<Self> {
        match cause {
            ServiceView::NOT_STARTED => Some(Self::NotStarted),
            ServiceView::RENEWED_LATE => Some(Self::RenewedLate),
            "ended on time" => Some(Self::TimeUp),
            _ => None,
        }
    }
}

impl PastHolder {
    fn complete(&mut self) {
        self.cause_code = self.cause_code.or_else(|| CauseCode::read(self.cause.as_deref()?));
    }
}

impl Place {
    /// Returns the `info` that stores a priority, such as `[priority 100, preempts] the user's
    /// text`. A text that looks like a priority gets one in front, so that it cannot pose as one.
    #[doc(hidden)]
    pub fn ranked_info(priority: u16, preempts: bool, text: Option<String>) -> Option<String> {
        if priority == 0 && !preempts && text.as_deref().and_then(split_rank).is_none() {
            return text;
        }
        let preempts = if preempts { ", preempts" } else { "" };
        let text = text.map(|text| format!(" {text}")).unwrap_or_default();
        Some(format!("[priority {priority}{preempts}]{text}"))
    }

    /// Sets the stored `info`, and the priority in it.
    #[doc(hidden)]
    pub fn set_info(&mut self, info: String) {
        self.info = info;
        self.complete();
    }

    fn complete(&mut self) {
        if let Some((priority, preempts, _)) = split_rank(&self.info) {
            self.priority = priority;
            self.preempts = preempts;
        }
    }
}

/// Returns the priority in an `info`, whether the candidate preempts, and the rest of the text.
fn split_rank(info: &str) -> Option<(u16, bool, &str)> {
    let (rank, rest) = info.strip_prefix("[priority ")?.split_once(']')?;
    let number = rank.strip_suffix(", preempts");
    let priority = number.unwrap_or(rank).parse().ok()?;
    Some((priority, number.is_some(), rest.strip_prefix(' ').unwrap_or(rest)))
}

impl ServiceId {
    /// Returns true if a lease with this stored `info` belongs to the supervisor of this service.
    #[doc(hidden)]
    pub fn is_supervisor(&self, info: &str) -> bool {
        let text = split_rank(info).map_or(info, |(_, _, text)| text);
        self.supervisor_info().as_deref() == Some(text)
    }
}

impl PlaceMessage {
    /// The `reason` of a queue entry that is gone while its lease lives. It serves as a code,
    /// because the public type `Loss` has no room for a field.
    #[doc(hidden)]
    pub const RELEASED: &str = "the place was released";
}

impl HealthNote {
    /// Returns a note that tells the supervisor of `service` why it must hand over.
    #[doc(hidden)]
    pub fn handover(code: &str, service: &ServiceId, cause: &str) -> Self {
        let service = service.to_string();
        let note = Self::new(code, format!("{service:?}: {cause}"));
        Self { service: Some(service), ..note }
    }

    /// Returns the cause of a [`handover`](Self::handover), if it concerns `service`.
    #[doc(hidden)]
    pub fn handover_cause(&self, service: &ServiceId) -> Option<&str> {
        let service = service.to_string();
        let cause = self.detail.strip_prefix(format!("{service:?}: ").as_str());
        match &self.service {
            Some(named) => (*named == service).then_some(cause.unwrap_or(&self.detail)),
            None => cause,
        }
    }

    fn complete(&mut self) {
        if self.member.is_none() && HealthCode::of(self) == HealthCode::PeerUnreachable {
            self.member = self.detail.split_once(": ").map(|(member, _)| member.to_owned());
        }
        self.uid = self.uid.or_else(|| {
            let (_, rest) = self.detail.rsplit_once("the largest consumer is user ")?;
            rest.split(' ').next()?.parse().ok()
        });
    }
}

impl FileReport {
    /// Returns the virtual IPs, separated by commas. A long list ends in a checksum.
    #[doc(hidden)]
    pub fn listed_ips(&self) -> Option<&str> {
        let ips = self.settings.get("addresses")?.trim_matches(['[', ']']);
        (!ips.is_empty()).then_some(ips)
    }

    /// Returns the virtual IPs of a queue entry that was stored by 0.7.0, and so names none.
    #[doc(hidden)]
    pub fn listed_addresses(&self) -> Option<VirtualIps> {
        let ips = self.listed_ips()?.split(", ").filter_map(|ip| ip.parse().ok()).collect();
        let segment = self.settings.get("segment").and_then(|it| it.split('"').nth(1));
        Some(VirtualIps { ips, segment: segment.unwrap_or_default().to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;
    use crate::messages::{CandidateState, HexId};

    fn read<T: DeserializeOwned>(json: Value) -> T {
        serde_json::from_str(&json.to_string()).unwrap()
    }

    #[test]
    fn the_sentences_of_released_versions_keep_their_meaning() {
        for (detail, situation) in [
            ("an application whose last step ends within 5s", Some(Situation::Application)),
            ("cannot stop: not working: x", Some(Situation::CannotStop)),
            ("not working: x", Some(Situation::NotWorking)),
            ("unmanaged", Some(Situation::Unmanaged)),
            ("unmanaged.service has ended", None),
        ] {
            let report = json!({"state": "standby", "since_ms": 0, "detail": detail});
            assert_eq!(read::<ServiceReport>(report).situation, situation);
            let candidate = json!({"host": "a", "state": "standby", "detail": detail});
            assert_eq!(read::<CandidateView>(candidate).situation, situation);
        }

        for (cause, code) in [
            ("nothing was started", CauseCode::NotStarted),
            ("the lease was lost, or was not renewed in time", CauseCode::RenewedLate),
            ("ended on time", CauseCode::TimeUp),
        ] {
            let past = json!({"token": 1, "uid": 0, "info": "", "since_ms": 0, "until_ms": 0,
                "end": "released", "cause": cause});
            assert_eq!(read::<PastHolder>(past).cause_code, Some(code));
        }

        let note = |code: &str, detail: &str| -> HealthNote {
            read(json!({"code": code, "detail": detail}))
        };
        assert_eq!(note("peer_unreachable", "n2: it: hangs").member.as_deref(), Some("n2"));
        let full = "9 of 9 leases are used; the largest consumer is user 33 with 8";
        assert_eq!(note("leases_nearly_full", full).uid, Some(33));

        let info = "[priority 7, preempts] a";
        let place: Place = read(json!({"token": 1, "lease": "1", "info": info}));
        assert_eq!((place.priority, place.preempts), (7, true));
    }

    #[test]
    fn a_field_needs_no_sentence() {
        let candidate: CandidateView =
            read(json!({"host": "a", "state": "standby", "detail": "", "situation": "unmanaged"}));
        assert_eq!(candidate.situation, Some(Situation::Unmanaged));
        let place: Place = read(json!({"token": 1, "lease": "1", "priority": 7}));
        assert_eq!(place.priority, 7);
    }

    #[test]
    fn a_report_has_no_field_that_a_released_daemon_refuses() {
        let mut report = ServiceReport::new(CandidateState::Stopping, 1);
        report.describe(Situation::CannotStop, "x");
        let stored = serde_json::to_value(&report).unwrap();
        assert_eq!(stored, json!({"state": "stopping", "since_ms": 1, "detail": "cannot stop: x"}));
        assert_eq!(read::<ServiceReport>(stored), report);
        assert_eq!(report.explanation(), "x");
    }

    #[test]
    fn the_text_of_a_user_is_no_priority() {
        let info = |text: &str| Place::ranked_info(0, false, Some(text.to_owned())).unwrap();
        assert_eq!(info("[urgent]"), "[urgent]");
        assert_eq!(split_rank(&info("[priority 7] a")), Some((0, false, "[priority 7] a")));

        let mut place = Place::new(1, HexId(1));
        place.set_info(info("[priority 7, preempts]"));
        assert_eq!((place.priority, place.preempts), (0, false));
    }

    #[test]
    fn a_name_cannot_pose_as_another_service() {
        let [odd, plain] = [r#"lock/a": \"#, "lock/a"].map(|id| ServiceId::parse(id).unwrap());
        let note = HealthNote::handover(HealthNote::HANDOVER_ORDERED, &odd, "it is paused");
        for note in [HealthNote { service: None, ..note.clone() }, note] {
            assert_eq!(note.handover_cause(&odd), Some("it is paused"));
            assert_eq!(note.handover_cause(&plain), None);
        }
    }
}
