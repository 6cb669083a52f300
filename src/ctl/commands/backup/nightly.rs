//! Reports the end of `quorumd-backup.service` to the list of services. systemd runs this as
//! `ExecStopPost=`, and says in the environment how the unit has ended (systemd.exec(5)).

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use quorumd_client::{CandidateState, Client, ServiceId, ServiceKind};
use quorumd_supervisor::listing::Listing;

use crate::commands::once::{Schedule, calendars_of};

/// How long the next backup may take, since only its end is reported.
const DURATION_MAX: SignedDuration = SignedDuration::from_hours(1);

pub(super) async fn report(client: &Client) {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let result = variable("SERVICE_RESULT");
    let status = variable("EXIT_STATUS");
    let listing = Listing::default();
    match (&*result, &*status) {
        // Another host makes this backup.
        ("success", "4") => return,
        ("success", _) => listing.set(CandidateState::Standby, ""),
        _ => {
            let detail = format!("{result} {status}: see `journalctl -u quorumd-backup`");
            listing.set(CandidateState::Unfit, &detail);
            listing.note_failure(&detail);
        }
    }
    let timer = calendars_of("quorumd-backup.timer").await.map(Schedule::Calendars).ok();
    let at =
        timer.and_then(|it| it.overdue_at_ms(Timestamp::now(), DURATION_MAX, &TimeZone::system()));
    listing.update(|report| report.overdue_at_ms = at);
    let id = ServiceId { kind: ServiceKind::Backup, name: "quorumd-backup".to_owned() };
    listing.publish(client, id).finish().await;
}
