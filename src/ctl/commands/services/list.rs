//! `quorumctl services`: shows everything that should run, and removes retired entries.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorumd_base::{AgentName, is_node_name};
use quorumd_client::messages::ReportAnswer;
use quorumd_client::{CandidateState, Client, ReadOptions, ServiceId, ServiceView, ServicesAnswer};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::time_text;
use quorumd_support::terminal::escaped;
use serde::Serialize;

use super::{find, read};
use crate::commands::history::{host_of, reason};
use crate::output::table;
use crate::session::Session;

/// Stands above the tables of a node that is not ready.
pub(crate) const OUT_OF_DATE: &str =
    "This node has no leader or has not caught up, so what follows may be out of date.";
/// Longest list of hosts in one cell.
const HOSTS_MAX: usize = 4;
/// Maximum number of characters of a problem in the table. Its whole text is in the details.
const PROBLEM_CHARS_MAX: usize = 100;

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  quorumctl services
  quorumctl services db
  quorumctl services @shop
  quorumctl services remove job/report")]
pub(crate) struct Services {
    /// Show the hosts and failovers of this service or job: NAME or KIND/NAME. @RULE lists what
    /// runs behind the agents of a rule
    name: Option<String>,
    #[command(subcommand)]
    command: Option<Remove>,
}

#[derive(Debug, Subcommand)]
enum Remove {
    /// Remove a retired service or job from the list, or those of its hosts that are gone
    #[command(after_help = "\
Examples:
  quorumctl services remove db
  quorumctl services remove @shop")]
    Remove {
        /// Service or job: NAME or KIND/NAME. @RULE: all that the agents of a rule neither run nor
        /// wait for
        name: String,
    },
}

/// An entry as `services`, `status`, `top` and `ui` show it. All texts are harmless and on one
/// line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ServiceRow {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) state: String,
    pub(crate) hosts: String,
    pub(crate) since: String,
    pub(crate) standbys: String,
    pub(crate) has_problem: bool,
    /// The problem, or else a note, or else the last failure.
    pub(crate) remark: String,
    /// When the service has left a host, which one, and why. The newest is the first.
    pub(crate) failovers: Vec<[String; 3]>,
}

impl ServiceRow {
    pub(crate) const HEAD: [&str; 7] =
        ["SERVICE", "KIND", "STATE", "HOST", "SINCE", "STANDBYS", "LAST PROBLEM"];

    pub(crate) fn of(view: &ServiceView) -> Self {
        let problem = view.problem.as_ref().map(|problem| problem.detail.clone());
        let note = view.note.as_ref().map(|note| format!("note: {note}"));
        let failure = view.last_failure();
        let failure =
            failure.map(|(host, it)| format!("{} on {host}: {}", time(it.at_ms), it.detail));
        let failovers = if view.kind.fails_over() {
            let ends = view.history.iter();
            ends.map(|it| [time(it.until_ms), host_of(it).into(), reason(it)]).collect()
        } else {
            Vec::new()
        };
        Self {
            name: text(&view.name),
            kind: view.kind.to_string(),
            state: if view.is_unmanaged() { "unmanaged".into() } else { view.state.to_string() },
            hosts: hosts(&view.hosts),
            since: view.since_ms.map(time).unwrap_or_default(),
            standbys: hosts(&view.standbys),
            has_problem: problem.is_some(),
            remark: text(&problem.or(note).or(failure).unwrap_or_default()),
            failovers,
        }
    }

    pub(crate) fn cells(&self) -> Vec<String> {
        let mut remark: String = self.remark.chars().take(PROBLEM_CHARS_MAX).collect();
        if remark.len() < self.remark.len() {
            remark.push_str("...");
        }
        let Self { name, kind, state, hosts, since, standbys, .. } = self;
        [name, kind, state, hosts, since, standbys, &remark].map(Clone::clone).to_vec()
    }
}

impl Services {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        if let Some(Remove::Remove { name }) = self.command {
            return remove(session, &name).await;
        }
        let response = session.client.services(&ReadOptions::local()).await;
        let response = response.map_err(|error| Failure::from(error).into_read_failure())?;
        let rule = self.name.as_deref().and_then(|name| rule_named(&response, name));
        let response = match rule {
            Some(rule) => {
                let of_rule = session.client.services_of_rule(rule, &ReadOptions::local()).await;
                of_rule.map_err(|error| Failure::from(error).into_read_failure())?
            }
            None => response,
        };
        if let Some(rule) = rule
            && response.services.is_empty()
        {
            return Err(unlisted_rule(rule));
        }

        let warning = if response.stale { format!("{OUT_OF_DATE}\n\n") } else { String::new() };
        match self.name.as_deref().filter(|_| rule.is_none()) {
            Some(name) => {
                let view = find(&response.services, name)?;
                session.output.print(view, warning + &details(view))?;
            }
            None => {
                let page = services_table(&response).unwrap_or_else(|| "no services".to_owned());
                session.output.print(&response, warning + &page)?;
            }
        }
        Ok(SUCCESS)
    }
}

/// Returns the rule of `@RULE`, unless a service of members has that name. An agent must not take
/// the name of a rule by calling its election so.
fn rule_named<'a>(all: &ServicesAnswer, name: &'a str) -> Option<&'a str> {
    let rule = AgentName::parse_rule(name).filter(|rule| is_node_name(rule))?;
    let namesakes = all.services.iter().filter(|view| view.name == name);
    let mut candidates = namesakes.flat_map(|view| &view.candidates);
    candidates.all(|it| AgentName::parse(&it.host).is_some()).then_some(rule)
}

fn unlisted_rule(rule: &str) -> Failure {
    let message =
        format!("no election or job of @{rule} is listed: `quorumctl services` lists all");
    Failure::new(NOT_FOUND, message)
}

async fn remove_rule(session: &Session, rule: &str) -> Result<u8, Failure> {
    let response = session.client.remove_services_of_rule(rule).await?;
    let kept = session.client.services_of_rule(rule, &ReadOptions::default()).await?.services;
    let line = match (response.hosts.is_empty(), kept.len()) {
        (false, 0) => format!("forgot the elections and jobs of @{rule}"),
        (false, kept) => format!("forgot the elections and jobs of @{rule}, except {kept} in use"),
        (true, 0) => return Err(unlisted_rule(rule)),
        (true, _) => {
            let message =
                format!("all elections and jobs of @{rule} are in use: stop them instead");
            return Err(Failure::new(CONDITION_FAILED, message));
        }
    };
    session.output.print(&response, line)?;
    Ok(SUCCESS)
}

async fn remove(session: &Session, name: &str) -> Result<u8, Failure> {
    let all = read(&session.client).await?;
    if let Some(rule) = rule_named(&all, name) {
        return remove_rule(session, rule).await;
    }

    let (id, response) = match find(&all.services, name).map(ServiceView::id) {
        Ok(id) => (id.clone(), session.client.remove_service(&id).await?),
        Err(failure) if failure.status == NOT_FOUND => {
            remove_departed(&session.client, name).await?.ok_or(failure)?
        }
        Err(failure) => return Err(failure),
    };
    let shown = text(&id.to_string());
    if response.hosts.is_empty() {
        let message = format!(
            "all hosts of {shown} are running it or waiting for it: stop it on those hosts instead"
        );
        return Err(Failure::new(CONDITION_FAILED, message));
    }
    let line = format!("forgot {shown} on {}", response.hosts.join(", "));
    session.output.print(&response, line)?;
    Ok(SUCCESS)
}

/// Retires a service that is no longer listed, because its last candidate has left.
async fn remove_departed(
    client: &Client,
    name: &str,
) -> Result<Option<(ServiceId, ReportAnswer)>, Failure> {
    let prefixes = ["", "service/", "address/", "election/", "lock/"];
    for id in prefixes.iter().filter_map(|prefix| ServiceId::parse(&format!("{prefix}{name}"))) {
        let response = client.remove_service(&id).await?;
        if !response.hosts.is_empty() {
            return Ok(Some((id, response)));
        }
    }
    Ok(None)
}

/// Returns the table and the drained hosts, or `None` if there is neither.
pub(crate) fn services_table(all: &ServicesAnswer) -> Option<String> {
    let mut rows = vec![ServiceRow::HEAD.map(str::to_owned).to_vec()];
    rows.extend(all.services.iter().map(|view| ServiceRow::of(view).cells()));
    let parts = (rows.len() > 1).then(|| table(&rows)).into_iter().chain(exclusion_lines(all));
    parts.reduce(|page, line| format!("{page}\n{line}"))
}

/// Returns a line for the pauses that no row shows, and one for the drained hosts.
pub(crate) fn exclusion_lines(all: &ServicesAnswer) -> impl Iterator<Item = String> {
    let line = |state, command, names: &[String]| {
        let names = text(&names.join(", "));
        (!names.is_empty()).then(|| format!("{state}, until `quorumctl {command}`: {names}"))
    };
    line("paused", "resume", &all.paused).into_iter().chain(line(
        "drained",
        "undrain",
        &all.drained,
    ))
}

fn details(view: &ServiceView) -> String {
    let row = ServiceRow::of(view);
    let since = if row.since.is_empty() { String::new() } else { format!(" since {}", row.since) };
    let mut page = format!("{}/{}: {}{since}", row.kind, row.name, row.state);
    if row.has_problem {
        page += &format!("\nproblem: {}", row.remark);
    }
    page.extend(view.note.iter().map(|note| format!("\nnote: {}", text(note))));

    let mut hosts = vec![["HOST", "STATE", "LAST FAILURE"].map(str::to_owned).to_vec()];
    hosts.extend(view.candidates.iter().map(|it| {
        let is_new =
            !it.detail.is_empty() && it.failure.as_ref().is_none_or(|f| f.detail != it.detail);
        let state = match it.state {
            _ if view.is_unmanaged() && view.hosts.contains(&it.host) => "holder".to_owned(),
            CandidateState::Standby if !view.kind.fails_over() => "ok".to_owned(),
            CandidateState::Unfit if !view.kind.fails_over() => "failed".to_owned(),
            state => state.to_string(),
        };
        let state = if is_new { format!("{state}: {}", it.detail) } else { state };
        let failure = it.failure.as_ref().map(|it| format!("{} {}", time(it.at_ms), it.detail));
        vec![text(&it.host), text(&state), text(&failure.unwrap_or_default())]
    }));
    page += &format!("\n\n{}", table(&hosts));

    if !row.failovers.is_empty() {
        let head = ["UNTIL", "RAN ON", "CAUSE"].map(str::to_owned);
        let rows: Vec<_> = [head].into_iter().chain(row.failovers).map(Vec::from).collect();
        page += &format!("\n\n{}", table(&rows));
    }
    page
}

fn hosts(names: &[String]) -> String {
    let shown = text(&names[..names.len().min(HOSTS_MAX)].join(", "));
    match names.len().saturating_sub(HOSTS_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

fn time(since_1970_ms: u64) -> String {
    time_text(Duration::from_millis(since_1970_ms))
}

fn text(text: &str) -> String {
    escaped(text.as_bytes())
}
