//! `quorumctl elect`: runs a command while leading an election, or shows who leads.

use std::ffi::OsString;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorumd_client::messages::ElectionView;
use quorumd_client::{
    CampaignOptions, ElectionMessage, ElectionWatch, Error, Place, TakeoverTarget, WriteOptions,
};
use quorumd_supervisor::candidate::pause::Paused;
use quorumd_supervisor::candidate::queue::entry_line;
use quorumd_supervisor::candidate::request::HoldRequest;
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::{escaped, print_note};

use super::entries::entry_lines;
use super::history::history_page;
use super::pause::note_pause;
use super::takeover::Takeover;
use super::watch::command::fail_if_removed;
use super::watch::reader::while_output_is_read;
use super::work::{Ttl, WorkOptions};
use crate::output::bytes_of;
use crate::session::{Session, duration};

/// The daemon sends a message at least every 10 s. After this much silence, the client reconnects.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Pause before each attempt to reconnect.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl elect reports --value web1:8080 -- ./worker
  quorumctl elect reports --list
  quorumctl elect reports --observe
  quorumctl elect reports --history")]
pub(crate) struct Elect {
    /// Name of the election
    #[arg(required_unless_present = "list")]
    name: Option<OsString>,
    /// Value to publish while leading, such as an address
    #[arg(long)]
    value: Option<OsString>,
    /// How long to wait to become the leader; 0s: do not wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// How long the leadership lasts after this host fails [default: auto, which is 6s]
    #[arg(long, value_name = "DURATION", value_parser = Ttl::parse)]
    ttl: Option<Ttl>,
    /// Free-form description, visible to other users
    #[arg(long)]
    info: Option<String>,
    /// Print the current leader and each new leader, without becoming a candidate
    #[arg(long, requires = "name")]
    #[arg(conflicts_with_all = ["value", "wait", "ttl", "info", "command"])]
    #[arg(conflicts_with_all = ["list", "resign"])]
    pub(crate) observe: bool,
    /// List the leader and the candidates of this election, or of all elections, without becoming
    /// a candidate
    #[arg(long, conflicts_with = "resign")]
    #[arg(conflicts_with_all = ["value", "wait", "ttl", "info", "command"])]
    list: bool,
    /// Show the current and previous leaders of this election, and why each leadership ended
    #[arg(long, requires = "name", conflicts_with_all = ["list", "observe", "resign", "command"])]
    #[arg(conflicts_with_all = ["value", "wait", "ttl", "info"])]
    history: bool,
    /// End the leadership or candidacy with this token, even another user's: stop its renewals,
    /// and wait until the leader has stopped or its lease has expired
    #[arg(long, value_name = "TOKEN", requires = "name")]
    #[arg(conflicts_with_all = ["value", "wait", "ttl", "info", "command"])]
    resign: Option<u64>,
    /// With --resign, let the next candidate lead at once; only for a leader that is known to be
    /// dead
    #[arg(long, requires = "resign")]
    now: bool,
    /// Do not ask for confirmation of --resign
    #[arg(long, requires = "resign")]
    yes: bool,
    #[command(flatten)]
    pub(crate) work: WorkOptions,
}

impl Elect {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Some(name) = self.name.as_deref().map(bytes_of) else {
            return list(session).await.map_err(Failure::into_read_failure);
        };

        if self.list || self.history {
            let view = session.client.listed_election(&name).await;
            let view = view.map_err(|error| Failure::from(error).into_read_failure())?;
            let text = match self.history {
                true => {
                    // `timed` marks a leader in steps, whose leadership has no planned end.
                    let mut leader = view.leader.clone();
                    leader.iter_mut().for_each(|it| it.timed = None);
                    history_page(leader.as_slice(), view.history.as_deref().unwrap_or(&[]))
                }
                false => page(&view),
            };
            session.output.print(&view, text)?;
            note_pause(session, &name).await;
            return Ok(SUCCESS);
        }

        if self.observe {
            return while_output_is_read(observe(session, &name))
                .await
                .map_err(Failure::into_read_failure);
        }

        if let Some(token) = self.resign {
            let takeover = Takeover {
                target: TakeoverTarget::Election { name: &name, token },
                action: format!("resigning token {token}"),
                options: WriteOptions::default(),
                is_immediate: self.now,
                is_confirmed: self.yes,
            };
            return takeover.run(session).await;
        }

        let request = HoldRequest::Election(CampaignOptions {
            value: self.value.as_deref().map_or_else(Bytes::new, bytes_of),
            ttl: self.ttl.and_then(|ttl| ttl.0),
            wait: self.wait,
            info: self.info,
            outlives_process: false,
        });
        self.work.run(session, request, &name).await
    }
}

async fn list(session: &Session) -> Result<u8, Failure> {
    let response = session.client.elections().await?;
    session.output.print_pages(&response, response.elections.iter().map(page))?;
    // A paused election has no candidates, and so is not in the list.
    for paused in Paused::all(&session.client).await.unwrap_or_default() {
        print_note(&paused.line());
    }
    Ok(SUCCESS)
}

/// Prints each new leader until interrupted. Reconnects when the connection breaks.
async fn observe(session: &Session, name: &[u8]) -> Result<u8, Failure> {
    let mut last: Option<Option<Place>> = None;
    let mut watch = session.client.watch_election(name).await?;
    loop {
        let failure = follow(session, &mut watch, &mut last).await?;
        if !failure.is_transient() {
            return Err(failure.into());
        }
        print_note(&format!("interrupted, reconnecting: {failure}"));
        watch = loop {
            tokio::time::sleep(PAUSE).await;
            match session.client.watch_election(name).await {
                Ok(watch) => break watch,
                Err(error) if error.is_transient() => {
                    fail_if_removed(session, error).await?;
                }
                Err(error) => return Err(error.into()),
            }
        };
    }
}

/// Prints each new leader until the stream ends. Returns the reason for its end.
async fn follow(
    session: &Session,
    watch: &mut ElectionWatch,
    last: &mut Option<Option<Place>>,
) -> Result<Error, Failure> {
    loop {
        let message = match tokio::time::timeout(SILENCE_MAX, watch.next()).await {
            Ok(Ok(Some(message))) => message,
            Ok(Ok(None)) => return Ok(Error::Broken { detail: "the stream ended".to_owned() }),
            Ok(Err(error)) => return Ok(error),
            Err(_) => return Ok(Error::TimedOut { waited: SILENCE_MAX }),
        };
        match &message {
            ElectionMessage::Error(problem) => {
                return Ok(Error::Problem(Box::new(problem.clone())));
            }
            ElectionMessage::Leader { leader, .. } if last.as_ref() != Some(leader) => {
                session.output.print(&message, leader_line(leader.as_ref()))?;
                *last = Some(leader.clone());
            }
            _ => {}
        }
    }
}

/// Omits an empty value where the info would look like the value.
fn place_line(place: &Place) -> String {
    let mut place = place.clone();
    if !place.info.is_empty() {
        place.value.take_if(|value| value.is_empty());
    }
    entry_line(&place)
}

fn leader_line(leader: Option<&Place>) -> String {
    leader.map_or_else(|| "no leader".to_owned(), |place| format!("leader: {}", place_line(place)))
}

fn page(view: &ElectionView) -> String {
    let show = |role, entry: &Place| entry_lines(role, &place_line(entry), entry);
    let leader = view.leader.as_ref().map(|leader| show("leader", leader));
    let mut lines = vec![escaped(&view.name), leader.unwrap_or_else(|| "  no leader".to_owned())];
    lines.extend(view.candidates.iter().map(|candidate| show("candidate", candidate)));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_is_shown_with_its_leader_and_candidates() {
        let view: ElectionView = serde_json::from_str(
            r#"{"name":"e",
                "leader":{"value":"h:80","token":3,"lease":"2","node":"n1","pid":4,"uid":0},
                "candidates":[{"value":"","token":5,"lease":"4","node":"n2","pid":6,"uid":0}],
                "revision":9}"#,
        )
        .unwrap();
        assert_eq!(
            page(&view),
            "e\n  leader: token 3 on n1 pid 4 uid 0 lease 2 value h:80\n  \
             candidate: token 5 on n2 pid 6 uid 0 lease 4 value "
        );
        assert_eq!(leader_line(None), "no leader");

        let place = r#"{"value":"","token":5,"lease":"4","node":"n2","uid":0,"info":"id=a"}"#;
        let line = leader_line(Some(&serde_json::from_str(place).unwrap()));
        assert!(line.ends_with("lease 4 (id=a)"), "{line}");
    }
}
