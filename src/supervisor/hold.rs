//! Waits for a lock or an election, and holds it until interrupted.
//!
//! `command.rs` runs a command while holding, `unit.rs` a systemd unit.

use std::io;
use std::time::Duration;

use serde::Serialize;

use super::candidate::Candidate;
use super::candidate::preference::Preference;
use super::command::{CommandOptions, run_while_holding};
use crate::client::{
    AcquireOptions, Acquiring, CampaignOptions, Client, Condition, Error, Hold, HoldState, Loss,
    Place, Turn,
};
use crate::ctl::output::{escaped, place_line};
use crate::ctl::session::{Session, duration};
use crate::supervisor::exit::{Failure, HOLD_LOST, SUCCESS};
use crate::supervisor::notices::Notices;
use crate::supervisor::signals::{Signals, ends_waiting, status_of};

/// The value of `--ttl`. `None` is `auto`, by which a unit file asks for the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ttl(pub(crate) Option<Duration>);

impl Ttl {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        (text != "auto").then(|| duration(text)).transpose().map(Self)
    }
}

/// A request for a lock or an election.
#[derive(Clone, Debug)]
pub(crate) enum HoldRequest {
    Election(CampaignOptions),
    Lock(AcquireOptions),
}

impl HoldRequest {
    /// Returns a place that has not been asked for yet.
    pub(super) fn place(&self, client: &Client, name: &[u8]) -> Acquiring {
        match self {
            Self::Election(options) => Acquiring::for_election(client, name, options),
            Self::Lock(options) => Acquiring::for_lock(client, name, options),
        }
    }

    /// Returns the time to live, unless it is left to the daemon.
    pub(super) fn ttl(&self) -> Option<Duration> {
        match self {
            Self::Election(options) => options.ttl,
            Self::Lock(options) => options.ttl,
        }
    }

    /// Returns how long to wait for the hold. `None`: without limit.
    pub(super) fn wait(&self) -> Option<Duration> {
        match self {
            Self::Election(options) => options.wait,
            Self::Lock(options) => options.wait,
        }
    }

    /// Returns the request for one place of a candidate that has `waited` already. The hold
    /// outlives this process, for its time to live.
    pub(super) fn for_work(
        &self,
        preference: Option<Preference>,
        default_ttl: Option<Duration>,
        waited: Duration,
    ) -> Self {
        let mut request = self.clone();
        let (Self::Election(CampaignOptions { ttl, wait, info, outlives_process, .. })
        | Self::Lock(AcquireOptions { ttl, wait, info, outlives_process, .. })) = &mut request;
        *ttl = ttl.or(default_ttl);
        *wait = wait.map(|wait| wait.saturating_sub(waited));
        *info = preference.unwrap_or_default().describe(info.take());
        *outlives_process = true;
        request
    }
}

/// The state of a hold, or of the wait for it, as it is printed.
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
            Self::Waiting { position, holders } => {
                let holders: Vec<String> = holders.iter().map(place_line).collect();
                let by = if holders.is_empty() { "" } else { ", behind " };
                format!("waiting, position {position}{by}{}", holders.join("; "))
            }
        }
    }
}

/// Waits for the lock or the election, then runs the command or, without one, holds until
/// interrupted.
pub(crate) async fn wait_and_hold(
    session: &Session,
    candidate: Candidate,
    options: &CommandOptions,
) -> Result<u8, Failure> {
    if !options.command.is_empty() {
        return run_while_holding(session, candidate, options).await;
    }
    let Candidate { request, queue, .. } = candidate;
    let mut signals = Signals::listen()?;
    let notices = Notices::start();
    let mut acquiring = request.place(&session.client, queue.name());
    acquiring.enter().await?;
    let hold = loop {
        tokio::select! {
            turn = next_turn(&mut acquiring, &notices) => match turn? {
                Turn::Held(hold) => break hold,
                Turn::Waiting { position, holders } => {
                    let printed_state = PrintedState::Waiting { position, holders: &holders };
                    session.output.print(&printed_state, printed_state.line())?;
                }
            },
            signal = signals.next() => if ends_waiting(signal) {
                return Ok(status_of(signal));
            }
        }
    };
    hold_until_interrupted(session, &request, hold, signals).await
}

/// Returns the next turn. Waits for a daemon that is away, as long as `--wait` allows.
pub(super) async fn next_turn(acquiring: &mut Acquiring, notices: &Notices) -> Result<Turn, Error> {
    loop {
        match acquiring.next().await {
            Err(error @ Error::TimedOut { .. }) => {
                let error = acquiring.take_refusal().unwrap_or(error);
                if acquiring.is_overdue() {
                    return Err(error);
                }
                notices.print_note(&format!("still waiting: {error}"));
            }
            turn => return turn,
        }
    }
}

/// Returns a line about a place in a queue.
pub(super) fn waiting_line(name: &[u8], position: u64, holders: &[Place]) -> String {
    format!("\"{}\": {}", escaped(name), PrintedState::Waiting { position, holders }.line())
}

async fn hold_until_interrupted(
    session: &Session,
    request: &HoldRequest,
    mut hold: Hold,
    mut signals: Signals,
) -> Result<u8, Failure> {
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
    let (token, lease) = (hold.token(), hold.lease().to_string());
    let valid_for_ms = u64::try_from(state.valid_until.remaining().as_millis()).unwrap_or(u64::MAX);
    let printed_state = match &state.condition {
        Condition::AtRisk { reason } => PrintedState::AtRisk { token, valid_for_ms, reason },
        Condition::Held => match request {
            HoldRequest::Election(_) => PrintedState::Leader { token, lease, valid_for_ms },
            HoldRequest::Lock(_) => PrintedState::Held { token, lease, valid_for_ms },
        },
        Condition::Lost(loss) => PrintedState::Lost { token, reason: reason_of(loss) },
    };
    session.output.print(&printed_state, printed_state.line())
}

/// Returns the reason of a loss as text.
pub(super) fn reason_of(loss: &Loss) -> &str {
    match loss {
        Loss::Expired => "the daemon did not confirm the lease in time",
        Loss::Reported { reason } => reason,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Reply, ScriptedDaemon, lease_granted, lease_revoked};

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

    #[tokio::test]
    async fn a_waiter_reports_why_the_daemon_refuses_it() {
        let daemon = ScriptedDaemon::start(|seen| match seen.method.as_str() {
            "DELETE" => lease_revoked(),
            _ if seen.target == "/v1/leases" => lease_granted(),
            _ => Reply::problem(503, "unavailable", "no"),
        });
        let options = AcquireOptions { wait: Some(Duration::from_secs(2)), ..Default::default() };
        let mut acquiring = Client::new(&daemon.socket).acquire("l", &options).await.unwrap();
        let error = next_turn(&mut acquiring, &Notices::start()).await.unwrap_err();
        assert_eq!(error.to_string(), "unavailable: said so");
    }
}
