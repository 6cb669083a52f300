//! Tests that holders stop in time if NTP slows their clock down by a tenth, which is the most that
//! Linux allows. The daemon counts on a clock that NTP does not steer.

use std::time::Duration;

use quorumd_base::Span;
use quorumd_base::limits::{RESTART_TTL, deadline_margin};
use quorumd_client::{BootInstant, Client, HexId};
use quorumd_testkit::scripted_daemon::{Reply, ScriptedDaemon};

use super::address::{Renewal, SUCCESSOR_WAITS};
use super::machine::{Action, Event, Supervisor};
use super::timing::{Validity, WorkKind};

/// Returns the time on the hardware clock while the slewed clock advances by `slewed`.
fn on_hardware(slewed: Duration) -> Duration {
    slewed * 10 / 9
}

/// Returns for how long the client trusts a lease that was just renewed for `length`.
async fn trusted(length: Duration) -> Duration {
    let valid_for = length - deadline_margin(Span::from_duration(length)).as_duration();
    let body = format!(r#"{{"lease":"a1","ttl_ms":1,"valid_for_ms":{}}}"#, valid_for.as_millis());
    let daemon = ScriptedDaemon::start(move |_| Reply::json(200, &body));
    let (client, mut shortest) = (Client::new(&daemon.socket), Duration::MAX);
    // The client reads the clock a moment after this test does.
    for _ in 0..5 {
        let before = BootInstant::now();
        let renewed = client.keep_alive(HexId(0xa1)).await.unwrap();
        shortest = shortest.min(renewed.valid_until.since(before));
    }
    shortest
}

/// Returns times to live, each with the time for which a renewal keeps such a lease alive: its time
/// to live, or that of an announced restart.
fn leases(shortest_ms: u64) -> impl Iterator<Item = (Duration, Duration)> {
    let ttls = [shortest_ms, 6_000, 60_000, 3_600_000].map(Duration::from_millis);
    ttls.into_iter().flat_map(|ttl| [(ttl, ttl), (ttl, ttl.max(RESTART_TTL.as_duration()))])
}

#[tokio::test]
async fn a_hold_ends_and_its_work_is_killed_before_the_lease_expires() {
    for (ttl, length) in leases(1_000) {
        let (start, trusted) = (BootInstant::default(), trusted(length).await);
        assert!(on_hardware(trusted) < length, "{length:?} is trusted for {trusted:?}");
        for kind in [WorkKind::Address, WorkKind::Command, WorkKind::Units(ttl)] {
            let validity = Validity { ttl, until: start + trusted };
            let (mut supervisor, mut now) = (Supervisor::new(kind), start);
            supervisor.handle(now, Event::Granted(validity));
            while !supervisor.poll(now).contains(&Action::Kill) {
                now = supervisor.next_deadline(now).unwrap();
            }
            let killed = now.max(validity.take_over_at()).since(start);
            assert!(on_hardware(killed) + ttl / 16 < length, "{ttl:?}: killed after {killed:?}");
        }
    }
}

#[tokio::test]
async fn an_unconfirmed_address_outlasts_an_election_but_never_meets_its_successor() {
    let millis = Duration::from_millis;
    for (_, length) in leases(2_800) {
        // The clock of the successor is a tenth too fast.
        let successor_adds = length + SUCCESSOR_WAITS * 10 / 11;
        let trusted = trusted(length).await;
        let (mut now, mut stays_until) = (Duration::ZERO, Duration::ZERO);
        while let Some(renewal) = Renewal::within(trusted - now) {
            assert!(now.is_zero() || now + millis(500) < stays_until, "a pause would cost it");
            let end = now + Duration::from_secs(renewal.seconds.into());
            // The kernel may be a second and the coarseness of its timer late, or 20 ms early.
            let coarse = if renewal.seconds == 1 { 80 } else { u64::from(renewal.seconds) * 125 };
            assert!(
                on_hardware(end + millis(1_000 + coarse)) < successor_adds,
                "{length:?}, at {now:?}"
            );
            stays_until = end - millis(20);
            now += renewal.again_after;
        }
        // `docs/internals/supervisor.md`: an election interrupts renewals for at most 1.32 s.
        assert!(stays_until > millis(1_470), "{length:?}: gone after {stays_until:?}");
    }
}
