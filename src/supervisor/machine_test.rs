//! Tests the decisions of a supervisor at exact times.

use std::time::Duration;

use quorumd_client::{BootInstant, Condition, HoldState, Loss};
use rustix::process::Signal;

use super::machine::{Action, Cause, Event, Outcome, Supervisor};
use super::timing::{COMMAND_TTL, Validity, WorkKind, units_ttl};

const TTL: Duration = Duration::from_secs(10);
const TERMINATE: Action = Action::Terminate(Cause::LeaseEnding);

fn at(millis: u64) -> BootInstant {
    BootInstant::from_since_boot(Duration::from_millis(100_000 + millis))
}

fn valid_until(millis: u64) -> Validity {
    Validity { ttl: TTL, until: at(millis) }
}

fn renewed(until: u64) -> Event {
    Event::Lease(HoldState { condition: Condition::Held, valid_until: at(until) })
}

/// Returns the actions after an event, without those that only inform.
fn after(supervisor: &mut Supervisor, now: u64, event: Event) -> Vec<Action> {
    supervisor.handle(at(now), event);
    let mut actions = supervisor.poll(at(now));
    actions.retain(|action| !matches!(action, Action::InformGuard | Action::Report(_)));
    actions
}

fn started(kind: WorkKind) -> Supervisor {
    let mut supervisor = Supervisor::new(kind);
    assert_eq!(after(&mut supervisor, 0, Event::Granted(valid_until(9_000))), [Action::Start]);
    supervisor
}

#[track_caller]
fn assert_next(supervisor: &mut Supervisor, millis: u64, action: Action) {
    assert_eq!(supervisor.next_deadline(at(0)), Some(at(millis)));
    assert_eq!(supervisor.poll(at(millis - 1)), []);
    assert_eq!(supervisor.poll(at(millis)), [action]);
}

#[test]
fn without_renewals_sigterm_and_sigkill_come_in_time() {
    let supervisor = &mut started(WorkKind::Command);
    assert_next(supervisor, 6_500, TERMINATE);
    assert_next(supervisor, 8_500, Action::Kill);
    assert_eq!(supervisor.next_deadline(at(8_600)), Some(at(8_610)), "a pause after a slow round");
    assert_eq!(supervisor.poll(at(8_610)), [Action::Kill], "until nothing is left");
    let lost = Outcome { status: 137, is_lost: true, ..Outcome::default() };
    assert_eq!(after(supervisor, 8_620, Event::WorkEnded(137)), [Action::Release(lost)]);
}

#[test]
fn nothing_starts_under_a_lease_that_is_about_to_end() {
    let supervisor = &mut Supervisor::new(WorkKind::Command);
    assert_eq!(after(supervisor, 6_500, Event::Granted(valid_until(9_000))), [Action::Decline]);
}

#[test]
fn only_a_later_renewal_moves_the_deadline_and_only_before_sigterm() {
    let supervisor = &mut started(WorkKind::Command);
    assert_eq!([12_000, 3_000].map(|until| after(supervisor, 0, renewed(until))), [[], []]);
    assert_next(supervisor, 9_500, TERMINATE);
    assert_eq!(after(supervisor, 9_600, renewed(30_000)), []);
    assert_next(supervisor, 11_500, Action::Kill);
}

#[test]
fn units_get_the_time_they_ask_for_and_more_if_the_daemon_returns() {
    let units = |seconds| WorkKind::Units(Duration::from_secs(seconds));
    assert_eq!([0, 4, 90].map(|wanted| units(wanted).stop_time(TTL).as_secs()), [3, 4, 5]);
    let supervisor = &mut started(units(4));
    assert_next(supervisor, 4_500, TERMINATE);
    assert_eq!(after(supervisor, 5_000, renewed(15_000)), []);
    assert_next(supervisor, 14_500, Action::Kill);
}

#[test]
fn the_default_leases_leave_the_released_times_to_stop() {
    assert_eq!(WorkKind::Command.stop_time(COMMAND_TTL), Duration::from_secs(2));
    for millis in (0..20_000).step_by(130) {
        let wanted = Duration::from_millis(millis);
        let given = WorkKind::Units(wanted).stop_time(units_ttl(wanted));
        assert_eq!(given, Duration::from_millis(millis.clamp(3_000, 7_500)));
    }
}

#[test]
fn a_reported_loss_leaves_half_a_margin() {
    let condition = Condition::Lost(Loss::Reported { reason: String::new() });
    let lost = Event::Lease(HoldState { condition, valid_until: at(9_000) });
    for (now, kill_at) in [(1_000, at(1_312) + Duration::from_micros(500)), (9_000, at(8_500))] {
        let supervisor = &mut started(WorkKind::Command);
        assert_eq!(after(supervisor, now, lost.clone()), [TERMINATE]);
        assert_eq!(supervisor.next_deadline(at(now)), Some(kill_at));
    }
}

#[test]
fn a_command_that_yields_gets_one_sigterm_and_sigkill_after_90_seconds() {
    for (until, kill_at) in [(9_000, 8_500), (200_000, 91_000)] {
        let supervisor = &mut started(WorkKind::Command);
        let terminate = Action::Terminate(Cause::Yield(String::new()));
        assert_eq!(after(supervisor, 1_000, Event::Yield(String::new())), [terminate]);
        assert_eq!(after(supervisor, 6_500, renewed(until)), []);
        assert_next(supervisor, kill_at, Action::Kill);
    }
}

#[test]
fn a_signal_is_forwarded_to_a_command_and_stops_other_work() {
    let term = |kind| after(&mut started(kind), 1, Event::Signal(Signal::TERM));
    assert_eq!(term(WorkKind::Command), [Action::Forward(Signal::TERM)]);
    assert_eq!(term(WorkKind::Address), [Action::Terminate(Cause::Signal)]);
    assert_eq!(after(&mut started(WorkKind::Units(TTL)), 1, Event::Signal(Signal::HUP)), []);
}

#[test]
fn a_guard_takes_over_only_from_a_supervisor_that_hangs_or_has_ended() {
    let guarding = || {
        let mut guard = Supervisor::guard();
        assert_eq!(after(&mut guard, 0, Event::TakeOverAt(valid_until(9_000).take_over_at())), []);
        guard
    };
    assert_eq!(after(&mut guarding(), 1, Event::WorkEnded(3)), [Action::Exit(3)]);
    assert_next(&mut guarding(), 7_000, Action::TakeOver);
    let guard = &mut guarding();
    assert_eq!(after(guard, 1, Event::SupervisorEnded), [Action::TakeOver]);
    assert_eq!(after(guard, 1, Event::Adopted(valid_until(9_000))), [Action::Kill]);
}
