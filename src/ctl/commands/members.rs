//! `quorumctl members`: lists the members of the cluster, and changes them.
//!
//! Each request names all members to have after the change, and the index of the members that it is
//! based on. The daemon rejects the request if somebody else has changed the members meanwhile.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use quorumd_client::{
    ChangeDone, Code, Error, Incarnation, JoinView, MemberAddress, MemberRole, MemberView,
    MembersAnswer, MembersMessage, MembersRequest, NewcomerView, RoleAfterChange, WantedMember,
};
use quorumd_supervisor::exit::{FAILED, Failure, NOT_FOUND, SUCCESS, USAGE};
use quorumd_support::terminal::{escaped, print_note};
use serde::Serialize;

use crate::confirm::{ask_to_continue, has_terminal};
use crate::output::{Output, table};
use crate::session::Session;

/// Without a subcommand, the members are listed.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl members
  quorumctl members add web4=10.0.0.4:7400 --voter")]
pub(crate) struct Members {
    #[command(subcommand)]
    command: Option<MembersCommand>,
}

#[derive(Debug, Subcommand)]
enum MembersCommand {
    /// Add nodes as learners, or as voters with --voter
    #[command(after_help = "\
Examples:
  quorumctl members add web4=10.0.0.4:7400
  quorumctl members add web4=10.0.0.4:7400 web5=10.0.0.5:7400 --voter")]
    Add {
        /// Nodes to add; each must be running and waiting to be added
        #[arg(required = true, value_name = "NAME=HOST:PORT", value_parser = node_at)]
        nodes: Vec<MemberAddress>,
        /// Promote the nodes to voters as soon as they have caught up
        #[arg(long)]
        voter: bool,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Cancel a membership change whose new voters have not caught up
    #[command(after_help = "Examples:\n  quorumctl members cancel")]
    Cancel,
    /// Turn voters into learners, which receive the log but do not vote
    #[command(after_help = "Examples:\n  quorumctl members demote web1")]
    Demote(NamedMembers),
    /// List the members and the pending joins
    #[command(after_help = "\
Examples:
  quorumctl members list
  quorumctl members list --output json")]
    List,
    /// Turn learners into voters as soon as they have caught up
    #[command(after_help = "Examples:\n  quorumctl members promote web4 web5")]
    Promote(NamedMembers),
    /// Remove members from the cluster, or cancel pending joins
    #[command(after_help = "Examples:\n  quorumctl members remove web3")]
    Remove(NamedMembers),
    /// Replace a member that lost its data directory with a new node of the same name
    #[command(after_help = "\
Examples:
  quorumctl members replace web2
  quorumctl members replace web2 10.0.0.9:7400")]
    Replace {
        /// Name of the member
        name: String,
        /// Address of the new node [default: the address of the member]
        #[arg(value_name = "HOST:PORT")]
        address: Option<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Set the whole membership at once; members that are not listed are removed
    #[command(after_help = "\
Examples:
  quorumctl members set --voters web1,web2,web4=10.0.0.4:7400 --learners web3")]
    Set {
        /// All members that will vote; new ones need an address
        #[arg(long, required = true, value_delimiter = ',', value_name = "NAME[=HOST:PORT],…")]
        voters: Vec<String>,
        /// All members that will receive the log but not vote
        #[arg(long, value_delimiter = ',', value_name = "NAME[=HOST:PORT],…")]
        learners: Vec<String>,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Transfer leadership to another voter
    #[command(
        visible_alias = "move-leader",
        after_help = "Examples:\n  quorumctl members transfer-leader web2"
    )]
    TransferLeader {
        /// Name of the new leader [default: the voter best placed to take over]
        name: Option<String>,
    },
}

#[derive(Args, Debug)]
struct NamedMembers {
    /// Names of the members
    #[arg(required = true)]
    names: Vec<String>,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Args, Clone, Copy, Debug)]
struct ChangeArgs {
    /// Change the membership even if too few of the new voters are reachable to form a quorum
    #[arg(long)]
    force: bool,
    /// Replace a pending membership change whose new voters have not caught up
    #[arg(long)]
    supersede: bool,
    /// Do not ask for confirmation of a change that leaves fewer than three voters, or of `set`
    /// without --learners
    #[arg(long)]
    yes: bool,
}

/// The members to have after the change, by name: true for a voter, and an address to connect to.
type Wanted = BTreeMap<String, (bool, Option<String>)>;

/// The output of `members list`.
#[derive(Serialize)]
struct Listing {
    #[serde(flatten)]
    members: MembersAnswer,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    joins: Vec<JoinView>,
}

impl Members {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let client = &session.client;
        match self.command {
            None | Some(MembersCommand::List) => {
                list(session).await.map_err(Failure::into_read_failure)
            }
            Some(MembersCommand::Cancel) => {
                let done = client.cancel_change().await?;
                session.output.print(&done, done_text(&done))?;
                Ok(SUCCESS)
            }
            Some(MembersCommand::TransferLeader { name }) => {
                let moved = client.move_leader(name.as_deref()).await?;
                let text = format!("{} leads (term {})", moved.leader, moved.term);
                session.output.print(&moved, text)?;
                Ok(SUCCESS)
            }
            Some(MembersCommand::Remove(named)) => remove(session, named).await,
            Some(command) => change(session, command).await,
        }
    }
}

async fn list(session: &Session) -> Result<u8, Failure> {
    let response = session.client.members().await?;
    let mut text = members_table(&response.members);
    if response.phase.is_some() || response.joint {
        text.push_str("\nA membership change is in progress.");
    }
    for newcomer in &response.newcomers {
        text.push('\n');
        text.push_str(&newcomer_line(newcomer));
    }
    let joins = session.client.joins().await?.joins;
    text.push_str(&join_lines(&joins));
    session.output.print(&Listing { members: response, joins }, text)?;
    Ok(SUCCESS)
}

/// Returns a line for each pending join, to append to a table.
pub(super) fn join_lines(joins: &[JoinView]) -> String {
    let mut text = String::new();
    for JoinView { name, address, token, .. } in joins {
        let line = format!("pending join: {name} at {address}, with token {token}");
        text.push('\n');
        text.push_str(&escaped(line.as_bytes()));
    }
    text
}

/// Tells the operator which joins `cause` cancels as a side effect.
pub(super) fn note_cancelled_joins<'a>(cause: &str, joins: impl IntoIterator<Item = &'a JoinView>) {
    for join in joins {
        let name = escaped(join.name.as_bytes());
        print_note(&format!("{cause} cancels the pending join of {name}"));
    }
}

/// Cancels the joins of the named hosts that are not members yet, and removes the other hosts.
async fn remove(session: &Session, named: NamedMembers) -> Result<u8, Failure> {
    // In this order, a host that is just being added is in at least one of the two lists.
    let joins = session.client.joins().await?.joins;
    let members = session.client.members().await?.members;
    let is_member = |name: &String| members.iter().any(|member| member.name == *name);
    let (names, joining): (Vec<_>, Vec<_>) = named.names.into_iter().partition(is_member);
    if let Some(name) = joining.iter().find(|name| joins.iter().all(|join| join.name != **name)) {
        return Err(no_member(name));
    }

    for name in joining {
        let cancelled = session.client.cancel_join(&name).await?;
        session.output.print(&cancelled, format!("cancelled the pending join of {name}"))?;
    }
    if names.is_empty() {
        return Ok(SUCCESS);
    }
    change(session, MembersCommand::Remove(NamedMembers { names, how: named.how })).await
}

async fn change(session: &Session, command: MembersCommand) -> Result<u8, Failure> {
    let client = &session.client;
    let mut now = client.members().await?;
    let mut change = loop {
        let (wanted, how) = match &command {
            MembersCommand::Set { voters, learners, how } => {
                let wanted = set(voters, learners)?;
                if learners.is_empty() && !how.yes {
                    confirm_no_learners(&now, &wanted)?;
                }
                (wanted, *how)
            }
            _ => edited_members(&now, &command)?,
        };
        confirm_few_voters(&now, &wanted, how)?;
        let error = match client.change_members(&request(&wanted, &now, how)).await {
            Err(error) if error.code() == Some(Code::Conflict) => error,
            begun => break begun?,
        };

        // A learner that has joined or left meanwhile does not concern a command about others.
        let before = std::mem::replace(&mut now, client.members().await?);
        let differs = |role| incarnations(&before, role).ne(incarnations(&now, role));
        let names_all = matches!(command, MembersCommand::Set { .. });
        if names_all || differs(MemberRole::Voter) || !differs(MemberRole::Learner) {
            return Err(error.into());
        }
    };

    let done = follow(session.output, &mut change).await?;
    if let MembersCommand::Replace { name, .. } = &command {
        check_replaced(&now, &done, name)?;
    }
    if session.output == Output::Text {
        session.output.print(&done, done_text(&done))?;
    }
    Ok(SUCCESS)
}

fn incarnations(all: &MembersAnswer, role: MemberRole) -> impl Iterator<Item = u64> {
    all.members.iter().filter(move |it| it.role == role).map(|it| it.incarnation.0)
}

/// Asks for confirmation if learners would be removed, because `--learners` may be forgotten.
fn confirm_no_learners(now: &MembersAnswer, wanted: &Wanted) -> Result<(), Failure> {
    let is_removed =
        |it: &&MemberView| it.role == MemberRole::Learner && !wanted.contains_key(&it.name);
    let removed = Vec::from_iter(now.members.iter().filter(is_removed).map(|it| it.name.as_str()));
    if removed.is_empty() {
        return Ok(());
    }

    let message =
        format!("this removes all learners: keep them with --learners {}", removed.join(","));
    if !has_terminal() {
        return Err(Failure::new(USAGE, format!("{message}, or confirm with --yes")));
    }
    print_note(&message);
    ask_to_continue()
}

/// Warns if a change takes voters away and leaves fewer than three. On a terminal, also asks for
/// confirmation.
fn confirm_few_voters(
    now: &MembersAnswer,
    wanted: &Wanted,
    how: ChangeArgs,
) -> Result<(), Failure> {
    let before = now.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    let voters = wanted.iter().filter(|(_, (votes, _))| *votes);
    let consequence = match voters.map(|(name, _)| name).collect::<Vec<_>>()[..] {
        [only] if before > 1 => format!("{only} as the only voter: if it fails"),
        [one, other] if before > 2 => format!("only the voters {one} and {other}: if one fails"),
        _ => return Ok(()),
    };
    print_note(&format!("warning: this leaves {consequence}, nobody can write or hold a lock"));
    if how.yes || !has_terminal() { Ok(()) } else { ask_to_continue() }
}

/// Returns the membership that results from `command`, which changes some of the current members.
fn edited_members(
    now: &MembersAnswer,
    command: &MembersCommand,
) -> Result<(Wanted, ChangeArgs), Failure> {
    let mut wanted: Wanted = now.members.iter().filter_map(becomes).collect();
    let how = match command {
        MembersCommand::Add { nodes, voter, how } => {
            for node in nodes {
                if wanted.contains_key(&node.name) {
                    let message = format!(
                        "{0} is already a member: if it has a new data directory, run \
                         `quorumctl members replace {0}`",
                        node.name
                    );
                    return Err(Failure::new(FAILED, message));
                }
                wanted.insert(node.name.clone(), (*voter, Some(node.address.clone())));
            }
            how
        }
        MembersCommand::Demote(named) | MembersCommand::Promote(named) => {
            let votes = matches!(command, MembersCommand::Promote(_));
            for name in &named.names {
                wanted.get_mut(name).ok_or_else(|| no_member(name))?.0 = votes;
            }
            &named.how
        }
        MembersCommand::Remove(named) => {
            for name in &named.names {
                wanted.remove(name).ok_or_else(|| no_member(name))?;
            }
            &named.how
        }
        MembersCommand::Replace { name, address, how } => {
            let current = now.members.iter().find(|member| member.name == *name);
            let current = current.ok_or_else(|| no_member(name))?;
            let address = address.clone().unwrap_or_else(|| current.address.clone());
            wanted.get_mut(name).ok_or_else(|| no_member(name))?.1 = Some(address);
            how
        }
        MembersCommand::Cancel
        | MembersCommand::List
        | MembersCommand::Set { .. }
        | MembersCommand::TransferLeader { .. } => {
            return Err(Failure::new(FAILED, "this command changes no single member"));
        }
    };
    Ok((wanted, *how))
}

/// Returns a member as it will be after the current change. Returns `None` if it will be removed.
fn becomes(member: &MemberView) -> Option<(String, (bool, Option<String>))> {
    let votes = match (member.becomes, member.role) {
        (Some(RoleAfterChange::Removed), _) => return None,
        (Some(RoleAfterChange::Voter), _) => true,
        (Some(RoleAfterChange::Learner), _) => false,
        (_, role) => role == MemberRole::Voter,
    };
    Some((member.name.clone(), (votes, None)))
}

fn set(voters: &[String], learners: &[String]) -> Result<Wanted, Failure> {
    let mut wanted = Wanted::new();
    let all = voters.iter().map(|text| (true, text));
    for (votes, text) in all.chain(learners.iter().map(|text| (false, text))) {
        let (name, address) = match text.split_once('=') {
            Some((name, address)) => (name, Some(address.to_owned())),
            None => (text.as_str(), None),
        };
        if wanted.insert(name.to_owned(), (votes, address)).is_some() {
            return Err(Failure::new(USAGE, format!("{name} is named twice")));
        }
    }
    Ok(wanted)
}

fn request(wanted: &Wanted, now: &MembersAnswer, how: ChangeArgs) -> MembersRequest {
    let member = |(name, (_, address)): (&String, &(bool, Option<String>))| match address {
        Some(address) => {
            WantedMember::At(MemberAddress { name: name.clone(), address: address.clone() })
        }
        None => WantedMember::Known(name.clone()),
    };
    let half = |votes: bool| {
        wanted.iter().filter(|(_, (of, _))| *of == votes).map(member).collect::<Vec<_>>()
    };
    MembersRequest {
        voters: half(true),
        learners: half(false),
        index: Some(now.index),
        force: how.force,
        supersede: how.supersede,
    }
}

fn no_member(name: &str) -> Failure {
    Failure::new(NOT_FOUND, format!("no member is named {name}: see `quorumctl members`"))
}

fn node_at(text: &str) -> Result<MemberAddress, String> {
    let at = text.split_once('=').filter(|(name, address)| !name.is_empty() && !address.is_empty());
    let (name, address) = at.ok_or("expected NAME=HOST:PORT")?;
    Ok(MemberAddress { name: name.to_owned(), address: address.to_owned() })
}

/// Prints the progress of a change until it is done. Does not repeat equal lines.
async fn follow(
    output: Output,
    change: &mut quorumd_client::MembersChange,
) -> Result<ChangeDone, Failure> {
    let mut last_line = String::new();
    let mut last_wait = None;
    while let Some(message) = change.next().await? {
        if output != Output::Text {
            output.print(&message, "")?;
        }

        let line = match message {
            MembersMessage::CatchingUp { members, waits, .. } => {
                let mut lines: Vec<String> = members.iter().map(newcomer_line).collect();
                lines.extend(waits.map(|waits| format!("waiting: {waits}")));
                lines.join("; ")
            }
            MembersMessage::Done(done) => return Ok(done),
            MembersMessage::Error(problem) => {
                return Err(Error::Problem(Box::new(problem)).into());
            }
            MembersMessage::Joint { waits, .. } => joint_line(waits, &mut last_wait),
            MembersMessage::Unknown => continue,
        };

        if output == Output::Text && line != last_line && !line.is_empty() {
            print_note(&line);
            last_line = line;
        }
    }

    let message = "the daemon closed the connection; the change continues: see `quorumctl members`";
    Err(Failure::new(FAILED, message))
}

/// Names what the switch waits for only when the daemon repeats it, some seconds later. A short
/// election is a normal part of demoting or removing the leader.
fn joint_line(wait: Option<String>, last_wait: &mut Option<String>) -> String {
    match (std::mem::replace(last_wait, wait.clone()), wait) {
        (Some(_), Some(wait)) => format!("waiting: {wait}"),
        _ => "switching to the new members".to_owned(),
    }
}

fn check_replaced(now: &MembersAnswer, done: &ChangeDone, name: &str) -> Result<(), Failure> {
    let before = now.members.iter().find(|member| member.name == name);
    let after = done.voters.get(name).or_else(|| done.learners.get(name));
    match (before.map(|member| member.incarnation), after) {
        (Some(before), Some(after)) if before == *after => Err(Failure::new(
            FAILED,
            format!(
                "{name} still has its data directory ({before}), so nothing was replaced; to \
                 change only its address, use `quorumctl members set`"
            ),
        )),
        _ => Ok(()),
    }
}

fn newcomer_line(newcomer: &NewcomerView) -> String {
    let behind = newcomer.last_index.saturating_sub(newcomer.matched_index);
    let how = match newcomer {
        NewcomerView { connected: false, .. } => "does not answer".to_owned(),
        NewcomerView { snapshot: true, .. } => "receives a snapshot".to_owned(),
        NewcomerView { caught_up: true, .. } => "has caught up".to_owned(),
        // Rounded, or each write would print a new line.
        _ => format!("is catching up (less than {} entries behind)", next_power_of_ten(behind)),
    };
    format!("{} {how}", newcomer.name)
}

fn next_power_of_ten(number: u64) -> u64 {
    10_u64.saturating_pow(number.max(100).ilog10() + 1)
}

fn done_text(done: &ChangeDone) -> String {
    let names =
        |half: &BTreeMap<String, Incarnation>| half.keys().cloned().collect::<Vec<_>>().join(" ");
    let mut text = format!("voters: {}", names(&done.voters));
    if !done.learners.is_empty() {
        text.push_str(&format!("; learners: {}", names(&done.learners)));
    }
    for warning in &done.warnings {
        text.push_str(&format!("\nwarning: {warning}"));
    }
    text
}

pub(crate) fn members_table(members: &[MemberView]) -> String {
    let head = ["NAME", "ROLE", "ADDRESS", "INCARNATION", "LEADER"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];

    for member in members {
        let role = match member.role {
            MemberRole::Learner => "learner",
            MemberRole::Unknown => "unknown",
            MemberRole::Voter => "voter",
        };
        let becomes = match member.becomes {
            None | Some(RoleAfterChange::Unknown) => "",
            Some(RoleAfterChange::Learner) => " -> learner",
            Some(RoleAfterChange::Removed) => " -> removed",
            Some(RoleAfterChange::Voter) => " -> voter",
        };
        rows.push(vec![
            member.name.clone(),
            format!("{role}{becomes}"),
            member.address.clone(),
            member.incarnation.to_string(),
            if member.leader { "yes".to_owned() } else { String::new() },
        ]);
    }

    table(&rows)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::{joint_line, newcomer_line};

    #[test]
    fn only_a_lasting_election_is_mentioned() {
        let mut last_wait = None;
        let lines = [Some("no leader"), None, Some("no leader"), Some("no leader")]
            .map(|wait| joint_line(wait.map(str::to_owned), &mut last_wait));
        assert_eq!(lines[..3], ["switching to the new members"; 3]);
        assert_eq!(lines[3], "waiting: no leader");
    }

    #[test]
    fn writes_during_a_change_print_few_lines() {
        let lines = |snapshot: bool| -> BTreeSet<String> {
            let line = |last_index: u64| {
                let view = json!({"name": "n3", "incarnation": "1", "connected": true,
                    "matched_index": 0, "last_index": last_index, "snapshot": snapshot,
                    "caught_up": false});
                newcomer_line(&serde_json::from_value(view).unwrap())
            };
            (0..2_000).map(line).collect()
        };
        assert_eq!(Vec::from_iter(lines(true)), ["n3 receives a snapshot"]);
        let behind = |entries| format!("n3 is catching up (less than {entries} entries behind)");
        assert_eq!(lines(false), BTreeSet::from([behind(1_000), behind(10_000)]));
    }
}
