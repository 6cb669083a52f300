//! `quorumctl lease`: grants, renews, revokes and shows leases.

use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use nix::unistd::User;
use quorumd_base::{AgentName, UNMANAGED_PREFIX};
use quorumd_client::{
    Bind, DurationText, GrantLeaseRequest, HexId, LeaseMessage, LeaseState, LeaseView, ReadOptions,
    RevokeScope, TakeoverTarget,
};
use quorumd_supervisor::exit::{Failure, HOLD_LOST, SUCCESS, USAGE};
use quorumd_support::os::{millis_since_1970, time_text};
use quorumd_support::terminal::escaped;

use super::access::{no_such_rule, uid_of_rule};
use super::history::{agent_rule, timed_text};
use super::takeover::Takeover;
use super::watch::reader::while_output_is_read;
use crate::output::table;
use crate::session::{Session, WriteArgs, duration};

/// The default time limit for revoking a user's leases, which can take hundreds of log entries.
const REVOKE_USER_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Subcommand)]
#[command(after_help = "\
Examples:
  quorumctl lease grant --ttl 30s
  quorumctl lease list")]
pub(crate) enum LeaseCommand {
    /// Print the state of a lease, and then every change of state
    #[command(after_help = "Examples:\n  quorumctl lease events 1f")]
    Events {
        /// Lease ID
        id: HexId,
    },
    /// Show a lease and the keys that are attached to it
    #[command(after_help = "Examples:\n  quorumctl lease get 1f")]
    Get {
        /// Lease ID
        id: HexId,
    },
    /// Grant a lease and print its ID
    #[command(after_help = "\
Examples:
  quorumctl lease grant --ttl 30s
  quorumctl lease grant --bind process --pid 4711")]
    Grant {
        /// How long the lease lasts without a renewal [default: 10s]
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        ttl: Option<Duration>,
        /// Who renews the lease: the caller (none), or the daemon while a process runs (process)
        /// [default: none]
        #[arg(long, value_parser = ["none", "process"])]
        bind: Option<String>,
        /// Process to bind the lease to; implies --bind process [default: the process that started
        /// quorumctl]
        #[arg(long)]
        pid: Option<u32>,
        /// Free-form description, visible to other users
        #[arg(long)]
        info: Option<String>,
        #[command(flatten)]
        write_args: WriteArgs,
    },
    /// Keep renewing a lease until interrupted
    #[command(after_help = "\
Examples:
  quorumctl lease keepalive 1f
  quorumctl lease keepalive 1f --once")]
    Keepalive {
        /// Lease ID
        id: HexId,
        /// Renew the lease only once
        #[arg(long)]
        once: bool,
    },
    /// List all leases
    #[command(after_help = "Examples:\n  quorumctl lease list")]
    List,
    /// Revoke a lease, or a user's leases, and delete the keys that are attached to them
    Revoke(Revoke),
}

#[derive(Args, Debug)]
#[command(after_help = "\
A program may still rely on a lock or a key of the lease. So this command stops the renewals, and
waits until the lease has ended.

Examples:
  quorumctl lease revoke 1f
  quorumctl lease revoke 1f --now
  quorumctl lease revoke --user 1000
  quorumctl lease revoke --user @shop --locks --now")]
pub(crate) struct Revoke {
    /// Lease ID
    #[arg(required_unless_present = "user", conflicts_with_all = ["user", "locks"])]
    id: Option<HexId>,
    /// Revoke the leases of this user (name, ID, or @RULE for agents) on all hosts, except those of
    /// locks, elections and barriers; --timeout then defaults to 2m
    #[arg(long, value_parser = Owner::parse, conflicts_with = "idempotency_key")]
    user: Option<Owner>,
    /// With --user, also revoke the leases of locks, elections and barriers, except those of the
    /// supervisors and jobs in `quorumctl services`
    #[arg(long, requires = "user")]
    locks: bool,
    /// Revoke at once; only for your own lease, or for a holder that is known to be dead
    #[arg(long)]
    now: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    write_args: WriteArgs,
}

impl LeaseCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        match self {
            Self::Events { id } => {
                while_output_is_read(events(session, id)).await.map_err(Failure::into_read_failure)
            }
            Self::Get { id } => {
                let reply =
                    session.client.lease(id, &ReadOptions::default()).await.map(|it| it.answer);
                let view = reply.map_err(|error| Failure::from(error).into_read_failure())?;
                let now_ms = millis_since_1970(SystemTime::now());
                session.output.print(&view, page(&view, now_ms))?;
                Ok(SUCCESS)
            }
            Self::Grant { ttl, bind, pid, info, write_args } => {
                let (bind, pid) = binding(bind.as_deref(), pid)?;
                let request = GrantLeaseRequest { ttl: ttl.map(DurationText), bind, pid, info };
                let reply = session.client.grant_lease(&request, &write_args.options()).await?;
                session.output.print(&reply.answer, reply.answer.lease.to_string())?;
                Ok(SUCCESS)
            }
            Self::Keepalive { id, once } => keep_alive(session, id, once).await,
            Self::List => {
                let response = session.client.leases().await;
                let response =
                    response.map_err(|error| Failure::from(error).into_read_failure())?;
                session.output.print(&response, list_table(&response.leases))?;
                Ok(SUCCESS)
            }
            Self::Revoke(revoke) => revoke.run(session).await,
        }
    }
}

impl Revoke {
    async fn run(self, session: &Session) -> Result<u8, Failure> {
        let mut options = self.write_args.options();
        if self.user.is_some() {
            options.timeout.get_or_insert(REVOKE_USER_TIMEOUT);
        }

        let scope = if self.locks { RevokeScope::WithLocks } else { RevokeScope::WithoutLocks };
        let (target, action) = match (self.id, self.user) {
            (Some(id), _) => (TakeoverTarget::Lease(id), format!("revoking lease {id}")),
            (None, Some(Owner::Rule(rule))) => {
                let uid = find_rule(session, &rule).await.map_err(Failure::into_read_failure)?;
                (TakeoverTarget::User { uid, scope }, format!("revoking the leases of {rule}"))
            }
            (None, Some(Owner::User(uid))) => {
                (TakeoverTarget::User { uid, scope }, format!("revoking the leases of user {uid}"))
            }
            (None, None) => unreachable!("the command line requires an ID or --user"),
        };

        let takeover =
            Takeover { target, action, options, is_immediate: self.now, is_confirmed: self.yes };
        takeover.run(session).await
    }
}

/// Whose leases to revoke.
#[derive(Clone, Debug)]
enum Owner {
    /// `@RULE`.
    Rule(String),
    User(u32),
}

impl Owner {
    fn parse(text: &str) -> Result<Self, &'static str> {
        if AgentName::parse_rule(text).is_some() {
            return Ok(Self::Rule(text.to_owned()));
        }
        let by_name = || Some(User::from_name(text).ok()??.uid.as_raw());
        let uid = text.parse().ok().or_else(by_name);
        uid.map(Self::User).ok_or("this host has no such user; for a rule's agents, write @RULE")
    }
}

/// Returns the user ID of `@RULE`. The leases of a rule outlast its deletion, and still name it.
async fn find_rule(session: &Session, rule: &str) -> Result<u32, Failure> {
    if let Some(uid) = uid_of_rule(session, rule).await? {
        return Ok(uid);
    }
    let leases = session.client.leases().await?.leases;
    let lease = leases.iter().find(|it| agent_rule(it.node.as_deref()).as_deref() == Some(rule));
    lease.map(|lease| lease.uid).ok_or_else(|| no_such_rule(rule))
}

/// Returns what a new lease is bound to. `quorumctl` itself ends at once, so the default process is
/// the one that started it.
fn binding(bind: Option<&str>, pid: Option<u32>) -> Result<(Option<Bind>, Option<u32>), Failure> {
    match (bind, pid) {
        (Some("process"), None) => {
            let parent = std::os::unix::process::parent_id();
            Ok((Some(Bind::Process), Some(parent)))
        }
        (Some("none"), Some(_)) => {
            let text = "--pid requires --bind process";
            Err(Failure::new(USAGE, text.to_owned()))
        }
        (_, Some(pid)) => Ok((Some(Bind::Process), Some(pid))),
        (_, None) => Ok((None, None)),
    }
}

async fn keep_alive(session: &Session, id: HexId, once: bool) -> Result<u8, Failure> {
    let mut valid_until = None;
    loop {
        let pause = match session.client.keep_alive(id).await {
            Ok(reply) => {
                let text = format!("valid for {} ms", reply.answer.valid_for_ms);
                session.output.print(&reply.answer, text)?;
                valid_until = Some(reply.valid_until);
                Duration::from_millis(reply.answer.ttl_ms / 3)
            }
            // While the lease is valid, the next renewal may still succeed in time.
            Err(error) if error.is_transient() && valid_until.is_some() => {
                if valid_until.is_some_and(|until| until.remaining().is_zero()) {
                    return Err(Failure::new(HOLD_LOST, format!("not renewed in time: {error}")));
                }
                Duration::from_millis(100)
            }
            Err(error) => return Err(error.into()),
        };

        if once {
            return Ok(SUCCESS);
        }
        tokio::time::sleep(pause).await;
    }
}

async fn events(session: &Session, id: HexId) -> Result<u8, Failure> {
    let mut events = session.client.lease_events(id).await?;
    while let Some(message) = events.next().await? {
        session.output.print(&message, event_line(&message))?;
        if message.state == LeaseState::Lost {
            return Ok(HOLD_LOST);
        }
    }
    Ok(SUCCESS)
}

fn event_line(message: &LeaseMessage) -> String {
    let state = match message.state {
        LeaseState::Active => "active",
        LeaseState::AtRisk => "at_risk",
        LeaseState::Error => "error",
        LeaseState::Lost => "lost",
        LeaseState::Unknown => "unknown",
    };
    let reason = message.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("{state}, valid for {} ms{reason}", message.valid_for_ms)
}

fn bind_name(bind: Bind) -> &'static str {
    match bind {
        Bind::Connection => "connection",
        Bind::Node => "node",
        Bind::None => "none",
        Bind::Process => "process",
    }
}

fn page(view: &LeaseView, now_ms: u64) -> String {
    let timed = view.timed;
    let is_unmanaged = view.keys.iter().any(|key| key.0.starts_with(UNMANAGED_PREFIX.as_bytes()));
    let time = |left| time_text(Duration::from_millis(now_ms.saturating_add(left)));
    let expires = match view.remaining_ms {
        Some(left) if view.taken_over => format!("{}, because it is being taken over", time(left)),
        Some(left) => format!("{}, unless it is renewed", time(left)),
        None if is_unmanaged => "not while its service is unmanaged".to_owned(),
        None => "unknown, because this member has no Raft leader".to_owned(),
    };
    let known = |millis: Option<u64>| {
        millis.map_or_else(|| "unknown".to_owned(), |millis| format!("{millis} ms"))
    };
    let mut lines = vec![
        format!("lease: {}", view.lease),
        format!("ttl: {} ms", view.ttl_ms),
        format!("remaining: {}", known(view.remaining_ms)),
        format!("expires: {expires}"),
    ];
    // Only the member through which the lease is renewed has a lease deadline.
    lines.extend(view.valid_for_ms.map(|millis| format!("valid for: {millis} ms")));
    lines.extend([
        format!("bind: {}", bind_name(view.bind)),
        format!("node: {}", view.node.as_deref().unwrap_or("?")),
        format!("pid: {}", view.pid.map_or_else(|| "?".to_owned(), |pid| pid.to_string())),
        format!("uid: {}", view.uid),
        format!("info: {}", escaped(view.info.as_bytes())),
    ]);
    lines.extend(timed.map(|timed| format!("lock: {}", timed_text(timed))));
    lines.extend(view.keys.iter().map(|key| format!("key: {}", escaped(&key.0))));
    lines.join("\n")
}

fn list_table(leases: &[LeaseView]) -> String {
    let head = ["LEASE", "TTL", "BIND", "NODE", "PID", "UID", "INFO"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for view in leases {
        let info = Some(escaped(view.info.as_bytes())).filter(|info| !info.is_empty());
        rows.push(vec![
            view.lease.to_string(),
            DurationText(Duration::from_millis(view.ttl_ms)).to_string(),
            bind_name(view.bind).to_owned(),
            view.node.clone().unwrap_or_else(|| "?".to_owned()),
            view.pid.map_or_else(|| "?".to_owned(), |pid| pid.to_string()),
            agent_rule(view.node.as_deref()).unwrap_or_else(|| view.uid.to_string()),
            Vec::from_iter(info.into_iter().chain(view.timed.map(timed_text))).join(", "),
        ]);
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_shown_on_a_page_and_in_a_table() {
        let view: LeaseView = serde_json::from_str(
            r#"{"lease":"1f","ttl_ms":10000,"remaining_ms":2000,"valid_for_ms":900,
                "bind":"none","node":"n1","pid":7,"uid":0,
                "info":"x","keys":[{"key":"a"}]}"#,
        )
        .unwrap();
        let text = page(&view, 0);
        let times = "remaining: 2000 ms\nexpires: 1970-01-01T00:00:02Z, unless it is renewed\n\
                     valid for: 900 ms\nbind: none";
        assert!(text.contains(times), "{text}");
        assert!(text.ends_with("info: x\nkey: a"), "{text}");
        let text = list_table(&[view]);
        assert_eq!(
            text,
            "LEASE  TTL  BIND  NODE  PID  UID  INFO\n1f     10s  none  n1    7    0    x"
        );
    }
}
