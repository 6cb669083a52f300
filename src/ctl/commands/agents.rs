//! `quorumctl agents`: lists the agents of all members, and the keys of their tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use quorumd_base::{AGENT_PREFIX, AgentName};
use quorumd_client::messages::{AgentKeyView, AgentView, AgentsAnswer, DisconnectedAgent};
use quorumd_client::{Client, ListOptions, ReadOptions};
use quorumd_supervisor::exit::{Failure, NOT_FOUND, SUCCESS};
use quorumd_support::os::time_text;
use quorumd_support::terminal::escaped;

use crate::dashboard::overview::age;
use crate::output::table;
use crate::session::Session;

/// The row of an agent has so many characters of its key. The table of keys has all of them.
const KEY_CHARS: usize = 8;

#[derive(Args, Debug)]
#[command(after_help = "\
OPEN counts an agent's open requests, and REFUSED those that a limit has refused on its connection.

Examples:
  quorumctl agents
  quorumctl agents @shop
  quorumctl agents web1@shop --output json")]
pub(crate) struct Agents {
    /// Show only @RULE, HOST or HOST@RULE; exit with status 3 if no key and no connected agent
    /// matches
    name: Option<String>,
}

impl Agents {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let mut all = session.client.agents().await?;
        if let Some(name) = &self.name {
            select(&mut all, name);

            // A member that has not responded may have a match.
            let is_complete = all.members.iter().all(|member| member.error.is_none());
            if is_complete && all.agents.is_empty() && all.keys.is_empty() {
                let message = why_unlisted(&session.client, name, &all.disconnected).await;
                return Err(Failure::new(NOT_FOUND, message));
            }
        }
        session.output.print(&all, page(&all))?;
        Ok(SUCCESS)
    }
}

/// Tells an agent that has gone from a name that the cluster has never seen.
async fn why_unlisted(client: &Client, name: &str, with_leases: &[DisconnectedAgent]) -> String {
    if !with_leases.is_empty() {
        return Vec::from_iter(with_leases.iter().map(disconnected_line)).join("; ");
    }

    // The store has the name of each agent that has written to it.
    let options = ListOptions { read: ReadOptions::local(), ..ListOptions::default() };
    let records = match client.list_all_with(AGENT_PREFIX, options).await {
        Ok(records) => records,
        Err(error) => {
            return format!(
                "no connected agent matches {name:?}, and earlier ones are unknown: {error}"
            );
        }
    };
    let mut known = records.iter().filter_map(|it| str::from_utf8(it.value.as_ref()?).ok());
    let is_meant = |known: &&str| *known == name || known.split('@').next() == Some(name);
    match known.find(is_meant) {
        Some(known) => format!(
            "{} is disconnected: it has used this cluster, and has no leases left",
            escaped(known.as_bytes())
        ),
        None => format!(
            "no agent or key matches {name:?}, and the cluster remembers no write by such an \
             agent: give @RULE, HOST or HOST@RULE"
        ),
    }
}

fn disconnected_line(agent: &DisconnectedAgent) -> String {
    let name = AgentName { host: Some(&agent.host), rule: &agent.rule };
    let leases = match agent.leases {
        1 => "1 lease".to_owned(),
        count => format!("{count} leases"),
    };
    let end = agent.held_until_ms.map(|at_ms| {
        format!(", and its locks and elections end by {}", time_text(Duration::from_millis(at_ms)))
    });
    let line = format!("{name} is disconnected: it still has {leases}{}", end.unwrap_or_default());
    escaped(line.as_bytes())
}

/// Keeps the agents and keys of a rule, or those of a host.
fn select(all: &mut AgentsAnswer, name: &str) {
    let agent = AgentName::parse(name);
    if let Some(AgentName { rule, .. }) = agent {
        all.agents.retain(|agent| agent.rule == rule);
        all.disconnected.retain(|agent| agent.rule == rule);
        all.keys.retain(|key| key.rule == rule);
    }
    if let Some(host) = agent.map_or(Some(name), |agent| agent.host) {
        all.agents.retain(|agent| agent.host.as_deref() == Some(host));
        all.disconnected.retain(|agent| agent.host == host);
        let used = BTreeSet::from_iter(all.agents.iter().map(|agent| &agent.key));
        all.keys.retain(|key| used.contains(&key.key));
    }
}

/// The summaries come last, where thousands of agents do not push them off the screen.
fn page(all: &AgentsAnswer) -> String {
    if all.members.is_empty() {
        return "no member serves agents: see docs/guides/agents.md".to_owned();
    }

    let mut parts = Vec::new();
    if all.agents.is_empty() {
        let is_partial = all.members.iter().any(|member| member.error.is_some());
        let scope = if is_partial { " on the members that responded" } else { "" };
        parts.push(format!("no agents found{scope}"));
    } else {
        let head =
            ["AGENT", "ADDRESS", "KEY", "VERSION", "MEMBER", "CONNECTED", "OPEN", "REFUSED", "CA"];
        parts.push(escaped_table(head, all.agents.iter().map(agent_row)));
    }
    if !all.keys.is_empty() {
        let head = ["RULE", "KEY", "AGENTS", "LAST USED", "LISTED ON"];
        parts.push(escaped_table(head, all.keys.iter().map(|key| key_row(key, all))));
    }

    let mut notes = Vec::from_iter(all.disconnected.iter().map(disconnected_line));
    if !notes.is_empty() && all.members.iter().any(|member| member.error.is_some()) {
        notes.push("these agents may be connected to a member that did not respond".to_owned());
    }
    let outdated = all.agents.iter().filter(|agent| agent.outdated_ca).count();
    if outdated > 0 {
        notes.push(format!(
            "agents with an outdated CA: {outdated}; renew their tokens with `quorumd agent-token \
             NEW --renew OLD`"
        ));
    }
    notes.extend(all.members.iter().filter_map(|member| {
        let error = escaped(member.error.as_ref()?.as_bytes());
        Some(format!("the agents and keys of {} are missing: {error}", member.name))
    }));
    if !notes.is_empty() {
        parts.push(notes.join("\n"));
    }
    parts.join("\n\n")
}

fn escaped_table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut cells = vec![head.map(str::to_owned).to_vec()];
    cells.extend(rows.map(|row| Vec::from(row.map(|cell| escaped(cell.as_bytes())))));
    table(&cells)
}

fn agent_row(agent: &AgentView) -> [String; 9] {
    [
        AgentName { host: agent.host.as_deref().or(Some("?")), rule: &agent.rule }.to_string(),
        agent.address.clone(),
        agent.key.chars().take(KEY_CHARS).collect(),
        agent.version.as_deref().unwrap_or("?").to_owned(),
        agent.member.clone(),
        age(Duration::from_millis(agent.connected_ms)),
        agent.open_requests.to_string(),
        agent.refusals.to_string(),
        if agent.outdated_ca { "outdated" } else { "current" }.to_owned(),
    ]
}

fn key_row(key: &AgentKeyView, all: &AgentsAnswer) -> [String; 5] {
    let time = |millis| age(Duration::from_millis(millis));

    // A member forgets at a restart, so only the shortest uptime is known to be free of other uses.
    let listing = all.members.iter().filter(|member| key.members.contains(&member.name));
    let observed_ms = listing.filter_map(|member| member.uptime_ms).min().unwrap_or(0);
    let last_use = match key.unused_ms {
        _ if key.agents > 0 => "now".to_owned(),
        Some(unused_ms) if unused_ms <= observed_ms => format!("{} ago", time(unused_ms)),
        Some(unused_ms) => format!("{} to {} ago", time(observed_ms), time(unused_ms)),
        None => format!("not in the last {}", time(observed_ms)),
    };

    let responding = all.members.iter().filter(|member| member.error.is_none()).count();
    let only = if key.members.len() < responding { "only " } else { "" };
    let members = format!("{only}{}", key.members.join(", "));
    let rule = AgentName::of_rule(&key.rule).to_string();
    [rule, key.key.clone(), key.agents.to_string(), last_use, members]
}
