//! The access rules: which callers may do what with which names.
//!
//! Rules only ever allow. A request is refused if no rule allows it. The order of the rules only
//! decides which rule a message names. `api/` determines the rights that a request needs, and the
//! kernel identifies the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use nix::unistd::Group;
use quorumd_base::{JOB_KEY_PREFIX, KeyRange, NamePattern};

use super::Caller;
use super::agent_rules::{AgentRuleOptions, fingerprint, is_agent_uid};
use super::credentials::{OverflowIds, unit_of};
use super::quota::{Counted, Quota};
use super::resource::Resource;

/// The access rules of a configuration, as written there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessOptions {
    /// The configured rules. `None` if the configuration has no section `access`: then the groups
    /// in `socket_groups` may do everything except administer the cluster.
    pub rules: Option<Vec<AccessRuleOptions>>,
    /// The groups that may use the socket. They have rights of their own only without `rules`.
    pub socket_groups: BTreeSet<u32>,
}

/// One rule: the conditions that a caller must meet, all of them together, and what the rule
/// allows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessRuleOptions {
    /// The rule's name, which refusals and explanations mention.
    pub name: String,
    /// Ranges that must all contain the user's id; both ends are included.
    pub uids: Vec<(u32, u32)>,
    /// Groups that must all have the caller as a member.
    pub gids: Vec<u32>,
    /// The caller's unit. `*` matches any text and `?` any character.
    pub unit: Option<String>,
    /// The caller's control group, or one that contains it.
    pub cgroup: Option<String>,
    /// Patterns for keys, locks, barriers and elections that the caller may read.
    pub read: Vec<String>,
    /// Patterns for keys that the caller may write and delete.
    pub write: Vec<String>,
    /// Patterns for locks and barriers that the caller may acquire, release and read.
    pub lock: Vec<String>,
    /// Patterns for elections in which the caller may campaign, and which it may read.
    pub campaign: Vec<String>,
    /// True if the caller may administer the cluster. This includes all other rights, because
    /// backups and new voters give an administrator the whole store anyway.
    pub admin: bool,
    /// The largest number of leases of each user that the rule matches.
    pub max_leases: Option<u64>,
    /// The largest size of all keys that match `write`, in bytes.
    pub max_bytes: Option<u64>,
    /// Says which user or group of the rule does not exist. The rule then matches nobody.
    pub unknown: Option<String>,
}

impl AccessOptions {
    /// Returns an error with the reason if a text is not a valid pattern.
    pub fn check_pattern(text: &str) -> Result<(), &'static str> {
        NamePattern::parse(text).map(drop)
    }

    /// Returns a warning for each group whose default rights the rules end without replacing them.
    pub(crate) fn lost_rights(&self) -> Vec<String> {
        let Some(rules) = &self.rules else { return Vec::new() };
        let has_rule = |gid: u32| rules.iter().any(|rule| rule.is_for_whole_group(gid));
        let warning = |gid: u32| {
            let (key, group) = match Group::from_gid(gid.into()) {
                Ok(Some(group)) => ("group", group.name),
                _ => ("gid", gid.to_string()),
            };
            format!(
                "with `access`, the group {group} has lost its default rights, so its programs get \
                 403 unless another rule matches them. If that is not intended, add a rule such as \
                 `apps: {{{key}: {group}, read: '*', write: '*', lock: '*', campaign: '*'}}`"
            )
        };
        self.socket_groups.iter().copied().filter(|gid| !has_rule(*gid)).map(warning).collect()
    }
}

impl AccessRuleOptions {
    fn is_for_whole_group(&self, gid: u32) -> bool {
        self.gids == [gid]
            && self.uids.is_empty()
            && self.unit.is_none()
            && self.cgroup.is_none()
            && self.unknown.is_none()
    }
}

/// A right that a request needs. The names and keys come from the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequiredRight {
    /// Administration of the cluster, and use of data that belongs to the daemons.
    Admin,
    /// Taking part in the election with this name.
    Campaign(Bytes),
    /// Creating a lease, or using one of the caller's own.
    Lease,
    /// Acquiring or releasing the lock with this name.
    Lock(Bytes),
    /// Reading these keys, or the queue whose entries they are.
    Read(KeyRange),
    /// Writing or deleting these keys.
    Write(KeyRange),
}

/// A process whose rights are checked. Its groups, control group and unit are read from the kernel
/// only when a rule needs them, and only once.
#[derive(Debug)]
pub struct Subject {
    uid: u32,
    caller: Option<Caller>,
    facts: OnceLock<Facts>,
    /// The key that an agent has proved.
    key: Option<String>,
}

/// The properties of a process, besides its user, that rules can check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The ids of all its groups.
    pub groups: BTreeSet<u32>,
    /// Its control group.
    pub cgroup: Option<String>,
    /// Its systemd unit.
    pub unit: Option<String>,
}

impl Facts {
    /// Creates the properties of a process in this control group, which also determines its unit.
    pub fn new(groups: impl IntoIterator<Item = u32>, cgroup: Option<String>) -> Self {
        let unit = cgroup.as_deref().and_then(unit_of);
        Self { groups: groups.into_iter().collect(), cgroup, unit }
    }
}

impl Subject {
    /// Creates the subject for a caller.
    pub fn of(caller: Caller) -> Self {
        Self { uid: caller.uid, caller: Some(caller), facts: OnceLock::new(), key: None }
    }

    /// Creates a subject from a description, to explain what such a process may do.
    pub fn described(uid: u32, facts: Facts) -> Self {
        Self { uid, caller: None, facts: OnceLock::from(facts), key: None }
    }

    /// Returns the id of the user.
    pub fn uid(&self) -> u32 {
        self.uid
    }

    /// Returns the process id, if this daemon can see the process.
    pub fn pid(&self) -> Option<u32> {
        self.caller.as_ref().and_then(|caller| caller.pid)
    }

    /// Returns the groups, control group and unit of the process.
    pub fn facts(&self) -> &Facts {
        self.facts.get_or_init(|| {
            let Some(caller) = &self.caller else { return Facts::default() };
            Facts::new(caller.groups(), caller.cgroup())
        })
    }

    /// Reads nothing for a caller on the socket. Its control group would need a lock of the kernel,
    /// for which any process that moves between control groups can make others wait.
    fn is_in_group(&self, gid: u32) -> bool {
        match &self.caller {
            Some(caller) if !caller.is_user_only => {
                caller.gid == gid || caller.supplementary_groups.contains(&gid)
            }
            _ => self.facts().groups.contains(&gid),
        }
    }
}

/// The rules in force.
#[derive(Clone, Debug)]
pub struct AccessRules {
    rules: Vec<Rule>,
    /// The rules for agents, by user id.
    agents: BTreeMap<u32, (AgentRuleOptions, Rule)>,
    overflow: OverflowIds,
}

/// One rule in force, with parsed patterns.
#[derive(Clone, Debug)]
struct Rule {
    options: AccessRuleOptions,
    read: Vec<NamePattern>,
    write: Vec<NamePattern>,
    lock: Vec<NamePattern>,
    campaign: Vec<NamePattern>,
    quotas: Vec<Arc<Quota>>,
    is_of_agents: bool,
}

/// The reason why the access rules refuse a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denied {
    /// The id of the caller's user.
    pub uid: u32,
    /// The refused action, without the name: for example "write".
    pub what: &'static str,
    /// The name for which the right was needed.
    pub name: Option<String>,
    /// The first rule that matches the caller. It does not allow the action, and neither does any
    /// other.
    pub rule: Option<String>,
}

/// The result of checking one right of one subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The name of the first rule that allows it. `None` if no rule does.
    pub allowed_by: Option<String>,
    /// The names of all rules that match the subject.
    pub applies: Vec<String>,
}

impl AccessRules {
    /// Creates the rules of a configuration, and the built-in ones for root and for this daemon's
    /// user.
    pub fn new(options: &AccessOptions) -> Self {
        let own = rustix::process::geteuid().as_raw();
        let mut rules = vec![everything("root", 0)];
        if own != 0 {
            // This user can read the data directory and use the node's key anyway.
            rules.push(everything("daemon", own));
        }
        match &options.rules {
            Some(configured) => rules.extend(configured.iter().cloned().map(Rule::new)),
            None => rules.extend(options.socket_groups.iter().map(|gid| members(*gid))),
        }
        let overflow = OverflowIds::of_this_host();
        Self { rules, agents: BTreeMap::new(), overflow }
    }

    /// Adds the rules for agents.
    pub(crate) fn with_agents(mut self, agents: &[AgentRuleOptions]) -> Self {
        for agent in agents {
            let uid = agent.uid();
            let rights = AccessRuleOptions { uids: vec![(uid, uid)], ..agent.rights.clone() };
            self.agents
                .insert(uid, (agent.clone(), Rule { is_of_agents: true, ..Rule::new(rights) }));
        }
        self
    }

    /// Returns the subject for an agent that has proved this key, if a rule lists it.
    pub(crate) fn agent(&self, key: &str) -> Option<Subject> {
        let (uid, _) = self.agents.iter().find(|(_, (agent, _))| agent.keys.contains(key))?;
        Some(Subject { key: Some(key.to_owned()), ..Subject::described(*uid, Facts::default()) })
    }

    /// Returns the rule of an agent, unless its key has been revoked.
    pub(crate) fn agent_rule(&self, subject: &Subject) -> Option<&AgentRuleOptions> {
        let (agent, _) = self.agents.get(&subject.uid)?;
        agent.keys.contains(subject.key.as_ref()?).then_some(agent)
    }

    /// Returns the rules for agents.
    pub(crate) fn agent_rules(&self) -> impl Iterator<Item = &AgentRuleOptions> {
        self.agents.values().map(|(agent, _)| agent)
    }

    /// Returns a text by which members compare their rules for agents.
    pub(crate) fn agents_fingerprint(&self) -> String {
        fingerprint(self.agent_rules())
    }

    /// Creates only the given rules, without those for root and this daemon's user.
    #[cfg(test)]
    pub(crate) fn only(rules: Vec<AccessRuleOptions>) -> Self {
        let overflow = OverflowIds { uid: 65_534, gid: 65_534 };
        let rules = rules.into_iter().map(Rule::new).collect();
        Self { rules, agents: BTreeMap::new(), overflow }
    }

    /// Checks that the rules allow all of these actions to the subject.
    pub fn authorize(&self, subject: &Subject, wanted: &[RequiredRight]) -> Result<(), Denied> {
        wanted.iter().try_for_each(|wanted| {
            let resolved = ResolvedRight::of(wanted);
            let mut matching_rules = self.matching_rules(subject);
            if matching_rules.any(|rule| rule.allows(&resolved)) {
                return Ok(());
            }
            let rule = self.matching_rules(subject).next().map(|rule| rule.options.name.clone());
            Err(Denied { uid: subject.uid, what: what(wanted), name: name(wanted), rule })
        })
    }

    /// Checks that the subject may use leases of this user.
    pub fn authorize_lease(&self, subject: &Subject, owner: u32) -> Result<(), Denied> {
        let own = subject.uid == owner && subject.uid != self.overflow.uid;
        let wanted = if own { RequiredRight::Lease } else { RequiredRight::Admin };
        let denied = self.authorize(subject, &[wanted]);
        denied.map_err(|denied| Denied { what: "use a lease of another user", ..denied })
    }

    /// Returns which rules match the subject, and which one allows the action.
    pub fn decide(&self, subject: &Subject, wanted: &RequiredRight) -> Decision {
        let resolved = ResolvedRight::of(wanted);
        let name = |rule: &Rule| rule.options.name.clone();
        Decision {
            allowed_by: self.matching_rules(subject).find(|rule| rule.allows(&resolved)).map(name),
            applies: self.matching_rules(subject).map(name).collect(),
        }
    }

    /// Returns the rules that match the subject.
    pub fn rules_for<'a>(
        &'a self,
        subject: &'a Subject,
    ) -> impl Iterator<Item = &'a AccessRuleOptions> {
        self.matching_rules(subject).map(|rule| &rule.options)
    }

    /// Returns true if a rule matches the subject, whatever the rule allows.
    pub fn has_rule_for(&self, subject: &Subject) -> bool {
        self.matching_rules(subject).next().is_some()
    }

    /// Returns true if the subject may lock or campaign for any name, as a supervisor must.
    pub fn may_supervise(&self, subject: &Subject) -> bool {
        self.matching_rules(subject).any(|rule| !rule.lock.is_empty() || !rule.campaign.is_empty())
    }

    /// Returns true if a rule makes this user an administrator by its id.
    pub fn names_administrator(&self, uid: u32) -> bool {
        self.rules.iter().map(|rule| &rule.options).any(|rule| {
            rule.admin
                && !rule.uids.is_empty()
                && rule.uids.iter().all(|(first, last)| (*first..=*last).contains(&uid))
        })
    }

    /// Returns the limits of all rules.
    pub fn quotas(&self) -> impl Iterator<Item = &Arc<Quota>> {
        let of_agents = self.agents.values().map(|(_, rule)| rule);
        self.rules.iter().chain(of_agents).flat_map(|rule| &rule.quotas)
    }

    /// Returns the limits of all rules that match the subject. Administrators have none, or a rule
    /// for a wide range of users or units would also limit root's supervisors.
    pub fn quotas_of(&self, subject: &Subject) -> Vec<Arc<Quota>> {
        if self.quotas().next().is_none()
            || self.matching_rules(subject).any(|rule| rule.options.admin)
        {
            return Vec::new();
        }
        self.matching_rules(subject).flat_map(|rule| &rule.quotas).cloned().collect()
    }

    /// Returns the rules in force, beginning with the built-in ones.
    pub fn list(&self) -> impl Iterator<Item = &AccessRuleOptions> {
        self.rules.iter().map(|rule| &rule.options)
    }

    fn matching_rules<'a>(&'a self, subject: &'a Subject) -> impl Iterator<Item = &'a Rule> {
        // The kernel shows this id for all users that are unknown in this namespace, so no rule
        // matches it. Nor does one match a local user who could use the leases of agents.
        let known = subject.uid != self.overflow.uid
            && subject.key.is_none()
            && !self.agents.contains_key(&subject.uid);
        let local =
            self.rules.iter().filter(move |rule| known && rule.matches(subject, self.overflow));
        local.chain(self.agent_rule(subject).map(|_| &self.agents[&subject.uid].1))
    }
}

fn everything(name: &str, uid: u32) -> Rule {
    let options = AccessRuleOptions { uids: vec![(uid, uid)], admin: true, ..all(name) };
    Rule::new(options)
}

fn members(gid: u32) -> Rule {
    Rule::new(AccessRuleOptions { gids: vec![gid], ..all(&format!("group {gid}")) })
}

fn all(name: &str) -> AccessRuleOptions {
    let all = || vec!["*".to_owned()];
    AccessRuleOptions {
        name: name.to_owned(),
        read: all(),
        write: all(),
        lock: all(),
        campaign: all(),
        ..AccessRuleOptions::default()
    }
}

/// A right in terms of names: keys of locks, barriers and elections are replaced by their names.
enum ResolvedRight {
    Admin,
    Campaign(KeyRange),
    Lease,
    Lock(KeyRange),
    ReadDrained,
    ReadElections(KeyRange),
    ReadKeys(KeyRange),
    ReadLocks(KeyRange),
    ReadPauses(KeyRange),
    ReadReservations,
    Write(KeyRange),
}

impl ResolvedRight {
    fn of(wanted: &RequiredRight) -> Self {
        match wanted {
            RequiredRight::Admin => Self::Admin,
            RequiredRight::Campaign(name) => Self::Campaign(KeyRange::Key(name.clone())),
            RequiredRight::Lease => Self::Lease,
            RequiredRight::Lock(name) => Self::Lock(KeyRange::Key(name.clone())),
            RequiredRight::Read(range) => match Resource::of(range) {
                Resource::Drained => Self::ReadDrained,
                Resource::Elections(names) => Self::ReadElections(names),
                Resource::Internal => Self::Admin,
                Resource::Keys(keys) => Self::ReadKeys(keys),
                Resource::Locks(names) => Self::ReadLocks(names),
                Resource::Pauses(names) => Self::ReadPauses(names),
                Resource::Reservations => Self::ReadReservations,
            },
            RequiredRight::Write(range) => match Resource::of(range) {
                Resource::Keys(keys) => Self::Write(keys),
                _ => Self::Admin,
            },
        }
    }
}

impl Rule {
    fn new(options: AccessRuleOptions) -> Self {
        // An invalid pattern allows nothing. The configuration has already refused it.
        let parsed = |list: &[String]| {
            list.iter().filter_map(|text| NamePattern::parse(text).ok()).collect::<Vec<_>>()
        };
        let write = parsed(&options.write);
        let limits = [
            (options.max_leases, Counted::Leases),
            (options.max_bytes, Counted::bytes_of(&write)),
            (options.max_bytes, Counted::ElectionValues),
        ];
        let quota =
            |(max, counted): (Option<u64>, Counted)| Some(Quota::new(&options, max?, counted));
        let quotas = limits.into_iter().filter_map(quota).collect();
        Self {
            read: parsed(&options.read),
            write,
            lock: parsed(&options.lock),
            campaign: parsed(&options.campaign),
            quotas,
            is_of_agents: false,
            options,
        }
    }

    fn matches(&self, subject: &Subject, overflow: OverflowIds) -> bool {
        let AccessRuleOptions { uids, gids, unit, cgroup, .. } = &self.options;
        let conditions = uids.len() + gids.len();
        let has_condition = conditions > 0 || unit.is_some() || cgroup.is_some();
        if !has_condition || self.options.unknown.is_some() {
            return false;
        }
        uids.iter().all(|(first, last)| (*first..=*last).contains(&subject.uid))
            && gids.iter().all(|gid| *gid != overflow.gid && subject.is_in_group(*gid))
            && unit.as_ref().is_none_or(|pattern| {
                let unit = subject.facts().unit.as_deref();
                unit.is_some_and(|unit| matches_glob(pattern.as_bytes(), unit.as_bytes()))
            })
            && cgroup.as_ref().is_none_or(|path| {
                let cgroup = subject.facts().cgroup.as_deref();
                cgroup.is_some_and(|cgroup| is_below(cgroup, path))
            })
    }

    fn allows(&self, resolved: &ResolvedRight) -> bool {
        let covers = |patterns: &[NamePattern], range| patterns.iter().any(|it| it.covers(range));
        match resolved {
            // These name the members.
            ResolvedRight::ReadDrained | ResolvedRight::ReadReservations if self.is_of_agents => {
                false
            }
            _ if self.options.admin => true,
            ResolvedRight::Admin => false,
            ResolvedRight::Campaign(name) => covers(&self.campaign, name),
            ResolvedRight::Lease => {
                let lists = [&self.write, &self.lock, &self.campaign];
                lists.iter().any(|list| !list.is_empty())
            }
            ResolvedRight::Lock(name) => covers(&self.lock, name),
            ResolvedRight::ReadDrained => {
                [&self.read, &self.lock, &self.campaign].iter().any(|list| !list.is_empty())
            }
            ResolvedRight::ReadElections(names) => {
                covers(&self.read, names) || covers(&self.campaign, names)
            }
            ResolvedRight::ReadKeys(keys) => covers(&self.read, keys),
            ResolvedRight::ReadLocks(names) => {
                covers(&self.read, names) || covers(&self.lock, names)
            }
            ResolvedRight::ReadPauses(names) => {
                // A service file and a job are paused by their names without the prefix.
                let below = |list: &[NamePattern], prefix: &str| match names {
                    KeyRange::Key(name) => {
                        let queue = KeyRange::Key([prefix.as_bytes(), name].concat().into());
                        list.iter().any(|pattern| pattern.covers(&queue))
                    }
                    KeyRange::Prefix(_) => false,
                };
                [&self.read, &self.lock, &self.campaign].into_iter().any(|list| covers(list, names))
                    || below(&self.campaign, "service/")
                    || below(&self.lock, JOB_KEY_PREFIX)
            }
            ResolvedRight::ReadReservations => !self.read.is_empty(),
            ResolvedRight::Write(keys) => covers(&self.write, keys),
        }
    }
}

/// Returns true if a control group is `path` or lies below it.
fn is_below(cgroup: &str, path: &str) -> bool {
    let rest = cgroup.strip_prefix(path.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns true if the text matches a pattern with `*` and `?`. The time grows with the product of
/// both lengths, which are short.
pub(super) fn matches_glob(pattern: &[u8], text: &[u8]) -> bool {
    let mut at = 0;
    let mut place = 0;
    let mut star = None;
    while place < text.len() {
        match pattern.get(at) {
            Some(b'*') => {
                star = Some((at, place));
                at += 1;
            }
            Some(letter) if *letter == b'?' || *letter == text[place] => {
                at += 1;
                place += 1;
            }
            _ => {
                let Some((star_at, taken)) = star else { return false };
                star = Some((star_at, taken + 1));
                at = star_at + 1;
                place = taken + 1;
            }
        }
    }
    pattern[at..].iter().all(|letter| *letter == b'*')
}

const CAMPAIGN: &str = "campaign for";
const LOCK: &str = "lock";

fn what(wanted: &RequiredRight) -> &'static str {
    match wanted {
        RequiredRight::Admin => "administer the cluster",
        RequiredRight::Campaign(_) => CAMPAIGN,
        RequiredRight::Lease => "use leases",
        RequiredRight::Lock(_) => LOCK,
        RequiredRight::Read(KeyRange::Key(_)) => "read",
        RequiredRight::Read(KeyRange::Prefix(_)) => "read all keys that begin with",
        RequiredRight::Write(KeyRange::Key(_)) => "write",
        RequiredRight::Write(KeyRange::Prefix(_)) => "write all keys that begin with",
    }
}

/// Maximum number of characters of a name in a message to a caller.
const SHOWN_CHARACTERS_MAX: usize = 200;

fn name(wanted: &RequiredRight) -> Option<String> {
    let bytes = match wanted {
        RequiredRight::Admin | RequiredRight::Lease => return None,
        RequiredRight::Campaign(name) | RequiredRight::Lock(name) => name,
        RequiredRight::Read(KeyRange::Key(name) | KeyRange::Prefix(name))
        | RequiredRight::Write(KeyRange::Key(name) | KeyRange::Prefix(name)) => name,
    };
    let text = String::from_utf8_lossy(bytes);
    let mut shown: String =
        text.chars().take(SHOWN_CHARACTERS_MAX).flat_map(char::escape_debug).collect();
    if text.chars().nth(SHOWN_CHARACTERS_MAX).is_some() {
        shown.push('…');
    }
    Some(shown)
}

impl Denied {
    /// Returns what a warning may say of the name. The name of a key can be a secret.
    pub(super) fn public_name(&self) -> Option<&str> {
        let name = self.name.as_deref()?;
        Some(if matches!(self.what, CAMPAIGN | LOCK) { name } else { "(not logged)" })
    }
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { uid, what, name, rule } = self;
        match is_agent_uid(*uid) {
            true => write!(f, "an agent may not {what}")?,
            false => write!(f, "user {uid} may not {what}")?,
        }
        if let Some(name) = name {
            write!(f, " \"{name}\"")?;
        }
        match rule {
            Some(rule) if is_agent_uid(*uid) => {
                write!(f, ": the agent's token has only the rights of `agents.rules.{rule}`")
            }
            Some(rule) => write!(f, ": rule \"{rule}\" matches this user, but no rule allows this"),
            None if is_agent_uid(*uid) => return write!(f, ": the agent's token has been revoked"),
            None => write!(f, ": no access rule matches this user"),
        }?;
        write!(f, "; `quorumctl access check` explains why")
    }
}
