//! `quorumctl access`: lists the access rules that the daemon uses, and checks if they allow
//! something.

use std::collections::BTreeSet;
use std::ffi::CString;

use clap::{Args, Subcommand, ValueEnum};
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use quorumd_base::AgentName;
use quorumd_client::{
    AccessCheckAnswer, AccessCheckRequest, AccessRight, AccessRuleView, AccessSubject,
};
use quorumd_supervisor::exit::{CONDITION_FAILED, Failure, SUCCESS, USAGE};

use crate::output::table;
use crate::session::Session;

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quorumctl access list
  quorumctl access check write app/limit --user web")]
pub(crate) enum AccessCommand {
    /// Check whether a user may use a key, lock or election, and print that user's rights
    Check(Check),
    /// List the access rules of this host
    #[command(after_help = "Examples:\n  quorumctl access list")]
    List,
}

/// A right that an access rule can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Right {
    Admin,
    Campaign,
    Lock,
    Read,
    Write,
}

/// The right to check, and the process to check it for. Default: this process.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorumctl access check write app/limit
  quorumctl access check lock nightly --user backup --unit backup.service

Exit status: 0 allowed; 4 not allowed")]
pub(crate) struct Check {
    /// Right to check
    right: Right,
    /// Name of the key, lock or election; omit it for admin
    name: Option<String>,
    /// Check all keys that begin with NAME; only for read and write
    #[arg(long)]
    prefix: bool,
    /// ID of the user to check [default: the user who runs this command]
    #[arg(long, value_name = "N", conflicts_with = "user")]
    uid: Option<u32>,
    /// Name of the user to check, or @RULE for an agent [default: the user who runs this command]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// ID of a supplementary group of the user's process
    #[arg(long = "gid", value_name = "N")]
    gids: Vec<u32>,
    /// Name of a supplementary group of the user's process
    #[arg(long = "group", value_name = "NAME")]
    groups: Vec<String>,
    /// systemd unit of the user's process
    #[arg(long)]
    unit: Option<String>,
    /// Control group of the user's process
    #[arg(long, value_name = "PATH")]
    cgroup: Option<String>,
}

impl AccessCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        match self {
            Self::Check(check) => check.run(session).await,
            Self::List => list(session).await,
        }
    }
}

/// Returns the user ID of `@RULE`, if this member has that rule for agents.
pub(super) async fn uid_of_rule(session: &Session, name: &str) -> Result<Option<u32>, Failure> {
    let rules = session.client.access_rules().await?.rules;
    Ok(rules.iter().find(|rule| rule.name == name).and_then(|rule| Some(rule.uids.first()?.0)))
}

pub(super) fn no_such_rule(name: &str) -> Failure {
    Failure::new(USAGE, format!("this member has no rule {name:?}: see `quorumctl access list`"))
}

impl Check {
    async fn run(mut self, session: &Session) -> Result<u8, Failure> {
        if let Some(rule) = self.user.take_if(|name| AgentName::parse_rule(name).is_some()) {
            self.uid = Some(uid_of_rule(session, &rule).await?.ok_or_else(|| no_such_rule(&rule))?);
        }
        let question = self.question();
        let request = self.request()?;
        let response = session.client.check_access(&request).await?;
        session.output.print(&response, verdict(&question, &request, &response))?;
        Ok(if response.allowed { SUCCESS } else { CONDITION_FAILED })
    }

    fn question(&self) -> String {
        let right = match self.right {
            Right::Admin => return "administer the cluster".to_owned(),
            Right::Campaign => "campaign for",
            Right::Lock => "lock",
            Right::Read => "read",
            Right::Write => "write",
        };
        let rest = if self.prefix { "*" } else { "" };
        format!("{right} {}{rest}", self.name.as_deref().unwrap_or_default())
    }

    fn request(self) -> Result<AccessCheckRequest, Failure> {
        let user = match (&self.user, self.uid) {
            (Some(name), _) => {
                let found = User::from_name(name).ok().flatten();
                let message = match name.parse::<u32>() {
                    Ok(uid) => format!("no user named {name}: for a user ID, use --uid {uid}"),
                    Err(_) => format!("no user named {name}"),
                };
                Some(found.ok_or_else(|| Failure::new(USAGE, message))?)
            }
            (None, Some(uid)) => User::from_uid(Uid::from_raw(uid)).ok().flatten(),
            (None, None) => User::from_uid(Uid::effective()).ok().flatten(),
        };

        // A request without a user ID is about the caller.
        let others = !self.gids.is_empty() || !self.groups.is_empty();
        let described =
            self.user.is_some() || others || self.unit.is_some() || self.cgroup.is_some();
        let uid = if described {
            let found = user.as_ref().map(|user| user.uid.as_raw());
            self.uid.or(found).or(Some(Uid::effective().as_raw()))
        } else {
            self.uid
        };

        let mut gids: BTreeSet<u32> = self.gids.into_iter().collect();
        if uid.is_some() {
            gids.extend(user.iter().flat_map(groups_of));
        }
        for name in &self.groups {
            let found = Group::from_name(name).ok().flatten();
            let group = found.ok_or_else(|| Failure::new(USAGE, format!("no group named {name}")));
            gids.insert(group?.gid.as_raw());
        }

        Ok(AccessCheckRequest {
            right: match self.right {
                Right::Admin => AccessRight::Admin,
                Right::Campaign => AccessRight::Campaign,
                Right::Lock => AccessRight::Lock,
                Right::Read => AccessRight::Read,
                Right::Write => AccessRight::Write,
            },
            name: self.name,
            prefix: self.prefix,
            uid,
            gids: gids.into_iter().collect(),
            cgroup: self.cgroup,
            unit: self.unit,
        })
    }
}

/// Returns the groups that the processes of a user have after a login.
pub(crate) fn groups_of(user: &User) -> Vec<u32> {
    let name = CString::new(user.name.as_str()).unwrap_or_default();
    let groups = getgrouplist(&name, user.gid).unwrap_or_default();
    groups.into_iter().chain([user.gid]).map(Gid::as_raw).collect()
}

fn verdict(question: &str, request: &AccessCheckRequest, response: &AccessCheckAnswer) -> String {
    let AccessSubject { uid, gids, unit, cgroup } = &response.subject;
    let listed =
        |list: Vec<String>| if list.is_empty() { "none".to_owned() } else { list.join(", ") };
    let groups = listed(gids.iter().map(u32::to_string).collect());
    let place = unit.as_ref().or(cgroup.as_ref()).map(|place| format!("; in {place}"));
    let who = if response.applies.iter().any(|rule| AgentName::parse(rule).is_some()) {
        "an agent".to_owned()
    } else {
        format!("user {uid} (groups: {groups}{})", place.unwrap_or_default())
    };
    let mut about = listed(response.applies.clone());
    for rule in &response.rights {
        let rights = Some(may(rule)).filter(|rights| !rights.is_empty());
        about += &format!("\n  {}: {}", rule.name, rights.as_deref().unwrap_or("no rights"));
    }
    match &response.rule {
        Some(rule) if !response.allowed => format!(
            "no: {who} may not {question}: the rule {rule} allows it, but {}\n\
             rules that apply: {about}",
            obstacle(request)
        ),
        Some(rule) => {
            format!("yes: {who} may {question}, by the rule {rule}\nrules that apply: {about}")
        }
        None => {
            format!("no: {who} may not {question}: no rule allows it\nrules that apply: {about}")
        }
    }
}

/// Returns why a request is refused although a rule allows it.
fn obstacle(request: &AccessCheckRequest) -> &'static str {
    match request.name.as_deref() {
        None => "only voters, or the hosts that a reservation names, may change the cluster",
        Some(name)
            if request.right == AccessRight::Write
                && quorumd_base::is_reserved(name.as_bytes()) =>
        {
            "keys that begin with \"_\" and a lowercase letter are reserved"
        }
        Some(_) => "the name is invalid or reserved for other hosts: see `quorumctl list _access/`",
    }
}

async fn list(session: &Session) -> Result<u8, Failure> {
    let response = session.client.access_rules().await?;
    let mut rows = vec![["RULE", "WHO", "MAY"].map(str::to_owned).to_vec()];
    rows.extend(response.rules.iter().map(|rule| vec![rule.name.clone(), who(rule), may(rule)]));
    let mut page = table(&rows);
    if !response.sees_all_users {
        page.push_str(
            "\nthe daemon runs in its own user namespace: no rule applies to users who are unknown \
             there",
        );
    }
    session.output.print(&response, page)?;
    Ok(SUCCESS)
}

fn who(rule: &AccessRuleView) -> String {
    let range = |(first, last): &(u32, u32)| {
        if first == last { format!("uid {first}") } else { format!("uids {first}-{last}") }
    };
    let mut parts: Vec<String> = rule.uids.iter().map(range).collect();
    parts.extend(rule.gids.iter().map(|gid| format!("gid {gid}")));
    parts.extend(rule.unit.iter().map(|unit| format!("unit {unit}")));
    parts.extend(rule.cgroup.iter().map(|cgroup| format!("cgroup {cgroup}")));
    if parts.is_empty() { "nobody".to_owned() } else { parts.join(" and ") }
}

fn may(rule: &AccessRuleView) -> String {
    let lists = [
        ("read", &rule.read),
        ("write", &rule.write),
        ("lock", &rule.lock),
        ("campaign", &rule.campaign),
    ];
    let given = lists.into_iter().filter(|(_, list)| !list.is_empty());
    let mut parts: Vec<String> =
        given.map(|(right, list)| format!("{right} {}", list.join(" "))).collect();
    if rule.admin {
        parts.push("admin".to_owned());
    }
    parts.join("; ")
}
