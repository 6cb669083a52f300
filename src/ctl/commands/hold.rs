//! `lock` and `elect` without a command: prints each state, and holds until it is interrupted.

use std::io;

use quorumd_client::{Condition, Hold, HoldState, Place, Turn};
use quorumd_supervisor::candidate::next_turn;
use quorumd_supervisor::candidate::queue::waiting_line;
use quorumd_supervisor::candidate::request::HoldRequest;
use quorumd_supervisor::exit::{Failure, HOLD_LOST, SUCCESS};
use quorumd_supervisor::reporter::Reporter;
use quorumd_supervisor::signals::{Signals, ends_waiting, status_of};
use serde::Serialize;

use crate::hints::{hint_at_acquisition, hint_at_campaign, hint_at_holders, hint_at_subcommand};
use crate::session::Session;

/// The state of a holder or waiter, as it is printed.
#[derive(Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
enum PrintedState<'a> {
    AtRisk { token: u64, valid_for_ms: u64, reason: &'a str },
    Held { token: u64, lease: String, valid_for_ms: u64 },
    Leader { token: u64, lease: String, valid_for_ms: u64 },
    Lost { token: u64, reason: &'a str },
    Waiting { position: u64, holders: &'a [Place] },
}

impl PrintedState<'_> {
    fn line(&self) -> String {
        match self {
            Self::AtRisk { valid_for_ms, reason, .. } => {
                format!("at risk, valid for {valid_for_ms} ms: {reason}")
            }
            Self::Held { token, lease, .. } => format!("held, token {token}, lease {lease}"),
            Self::Leader { token, lease, .. } => format!("leader, token {token}, lease {lease}"),
            Self::Lost { reason, .. } => format!("lost: {reason}"),
            Self::Waiting { position, holders } => waiting_line(*position, holders),
        }
    }
}

pub(super) async fn hold_until_interrupted(
    session: &Session,
    request: &HoldRequest,
    name: &[u8],
) -> Result<u8, Failure> {
    match request {
        HoldRequest::Election(_) => {
            hint_at_campaign(name);
            hint_at_subcommand("elect", name);
        }
        HoldRequest::Lock(_) => {
            hint_at_acquisition(name);
            hint_at_subcommand("lock", name);
        }
    }

    let mut signals = Signals::listen()?;
    let reporter = Reporter::start();
    let mut acquiring = request.place(&session.client, name).without_command();

    // Only the first response is explained. With `--wait 0s`, that is a refusal.
    let mut is_first = true;
    let mut hint = |holders: &[Place]| {
        if std::mem::take(&mut is_first) {
            hint_at_holders(name, holders);
        }
    };
    if let Err(error) = acquiring.enter().await {
        if let Some(holders) = error.problem().and_then(|problem| problem.holders.as_deref()) {
            hint(holders);
        }
        return Err(error.into());
    }

    let mut hold = loop {
        tokio::select! {
            turn = next_turn(&mut acquiring, &reporter) => match turn? {
                Turn::Held(hold) => break hold,
                Turn::Waiting { position, holders } => {
                    hint(&holders);
                    let printed_state = PrintedState::Waiting { position, holders: &holders };
                    session.output.print(&printed_state, printed_state.line())?;
                }
            },
            signal = signals.next() => if ends_waiting(signal) {
                return Ok(status_of(signal));
            }
        }
    };

    hint(&[]);

    let mut last = None;
    loop {
        let state = hold.state();
        if last.as_ref() != Some(&state.condition) {
            print(session, request, &hold, &state)?;
            if let Condition::Lost(_) = state.condition {
                return Ok(HOLD_LOST);
            }
            last = Some(state.condition);
        }

        tokio::select! {
            _ = hold.changed() => {}
            signal = signals.next() => {
                if ends_waiting(signal) {
                    hold.release().await?;
                    return Ok(SUCCESS);
                }
            }
        }
    }
}

fn print(
    session: &Session,
    request: &HoldRequest,
    hold: &Hold,
    state: &HoldState,
) -> io::Result<()> {
    let token = hold.token();
    let lease = hold.lease().to_string();
    let valid_for_ms = u64::try_from(state.valid_until.remaining().as_millis()).unwrap_or(u64::MAX);
    let printed_state = match &state.condition {
        Condition::AtRisk { reason } => PrintedState::AtRisk { token, valid_for_ms, reason },
        Condition::Held => match request {
            HoldRequest::Election(_) => PrintedState::Leader { token, lease, valid_for_ms },
            HoldRequest::Lock(_) => PrintedState::Held { token, lease, valid_for_ms },
        },
        Condition::Lost(loss) => PrintedState::Lost { token, reason: loss.reason() },
    };
    session.output.print(&printed_state, printed_state.line())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_printed_as_text_or_json() {
        let place = r#"{"token":3,"lease":"2","node":"n1","pid":4,"uid":0,"info":"x"}"#;
        let holders: [Place; 1] = [serde_json::from_str(place).unwrap()];
        let waiting = PrintedState::Waiting { position: 2, holders: &holders };
        assert_eq!(
            waiting.line(),
            "waiting, position 2, behind token 3 on n1 pid 4 uid 0 lease 2 (x)"
        );
        let held = PrintedState::Held { token: 7, lease: "a".into(), valid_for_ms: 9 };
        let json = r#"{"state":"held","token":7,"lease":"a","valid_for_ms":9}"#;
        assert_eq!(serde_json::to_string(&held).unwrap(), json);
    }

    #[test]
    fn a_waiter_omits_the_empty_value_of_the_leader() {
        let place = r#"{"value":"","token":3,"lease":"2","node":"n1","pid":4,"uid":0}"#;
        let holders: [Place; 1] = [serde_json::from_str(place).unwrap()];
        assert_eq!(
            waiting_line(1, &holders),
            "waiting, position 1, behind token 3 on n1 pid 4 uid 0 lease 2"
        );
    }
}
