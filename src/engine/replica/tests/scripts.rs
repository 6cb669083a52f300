//! Runs the golden scripts of `testscripts/`: whole nodes, their callers, and the responses that
//! each caller gets.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --lib replica::tests` rewrites the expected output. Read
//! the difference line by line before you commit it. `script_hosts.rs` prints the output.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use quorumd_base::{LeaseId, NodeId, Priority, Revision, Span, Token};
use quorumd_testkit::caught_by;
use quorumd_testkit::scripts::run_all;

use super::cluster::{lease, put};
use super::script_hosts::{Hosts, Shown, text};
use crate::replica::{Event, Options, Submitter, Ticket, View};
use crate::state::{
    Acquire, Bind, Condition, Holder, IdempotencyKey, Mode, Operation, QueueEntry, QueueKind,
    QueueName, Selection, WaitPolicy,
};
use crate::watch::{Cursor, Filter, WatchRequest};

/// The commands of a script. Hosts are numbers. A lease is named by the ticket that it was granted
/// to.
#[derive(goldenscript::Command)]
enum Command {
    /// Advances the time by this many milliseconds.
    Advance(u64),
    /// Starts a new cluster of this size. With `leader`, also elects this host, without output.
    Cluster {
        #[arg(pos)]
        size: u64,
        #[arg(key)]
        leader: Option<u64>,
    },
    /// Sets a host's clock ahead by this many milliseconds.
    Ahead {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        by: u64,
    },
    /// Makes the host campaign at once.
    Campaign(u64),
    /// Compacts the store's history.
    Compact {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        revision: u64,
    },
    /// Kills the process of a host.
    Crash(u64),
    /// Loses all messages from one host to another.
    Cut {
        #[arg(pos)]
        from: u64,
        #[arg(pos)]
        to: u64,
    },
    /// Deletes a key.
    Delete {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        key: String,
    },
    /// Makes a host reject new requests from now on.
    Drain(u64),
    /// Delivers the held messages from one host to another, and stops holding them.
    Free {
        #[arg(pos)]
        from: u64,
        #[arg(pos)]
        to: u64,
    },
    /// Reports to a host that the process or connection of a lease has ended.
    Gone {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        lease: u64,
    },
    /// Does a linearizable read.
    Get {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        key: String,
        #[arg(key)]
        timeout: Option<u64>,
    },
    /// Grants a lease that its caller has to renew.
    Grant {
        #[arg(pos)]
        host: u64,
        #[arg(key)]
        ttl: u64,
    },
    /// Ends every cut, and delivers the held messages.
    Heal,
    /// Holds all messages from one host to another, until `free` or `heal`.
    Hold {
        #[arg(pos)]
        from: u64,
        #[arg(pos)]
        to: u64,
    },
    /// Loses all messages from and to a host.
    Isolate(u64),
    /// Renews a lease.
    Keep {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        lease: u64,
        #[arg(key)]
        timeout: Option<u64>,
    },
    /// Reads a key from a host's own state.
    Local {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        key: String,
    },
    /// Enters the queue of a lock, under the lease of an earlier ticket or under a new lease that
    /// is bound to a connection.
    Lock {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        name: String,
        #[arg(key)]
        ttl: Option<u64>,
        #[arg(key)]
        lease: Option<u64>,
        #[arg(key)]
        slots: Option<u32>,
        #[arg(key)]
        at_once: Option<bool>,
    },
    /// Stops a process as SIGSTOP does.
    Pause(u64),
    /// Prints what a host tells the holder of a lease.
    Deadline {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        lease: u64,
    },
    /// Sets a key.
    Put {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        key: String,
        #[arg(pos)]
        value: String,
        #[arg(key)]
        idempotency: Option<String>,
        #[arg(key)]
        lease: Option<u64>,
        #[arg(key)]
        timeout: Option<u64>,
    },
    /// Prints who holds a lock and who waits, as a host sees it.
    Queue {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        name: String,
    },
    /// Releases a lock.
    Release {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        name: String,
        #[arg(pos)]
        token: u64,
    },
    /// Delivers the last request or keepalive from one host to another once more.
    Repeat {
        #[arg(pos)]
        from: u64,
        #[arg(pos)]
        to: u64,
    },
    /// Continues a paused process.
    Resume(u64),
    /// Revokes a lease.
    Revoke {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        lease: u64,
    },
    /// Selects which messages are printed: `none`, `requests` (the default) or `all`.
    Show(String),
    /// Starts the process of a host again after a crash.
    Start(u64),
    /// Prints the status of every host.
    Status,
    /// Watches all keys with a prefix, from now on or from a revision.
    Watch {
        #[arg(pos)]
        host: u64,
        #[arg(pos)]
        name: String,
        #[arg(pos)]
        prefix: String,
        #[arg(key)]
        from: Option<u64>,
    },
}

struct Script {
    hosts: Hosts,
    tickets: u64,
}

impl Script {
    fn new() -> Self {
        Self { hosts: Hosts::new(1, options()), tickets: 0 }
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn submit(
        &mut self,
        host: u64,
        operation: Operation,
        idempotency: Option<&String>,
        timeout: Option<u64>,
    ) -> Result<(), Box<dyn Error>> {
        let (node, ticket) = (NodeId(host), self.ticket());
        let deadline = self.hosts.now_of(node) + millis(timeout.unwrap_or(5_000));
        let idempotency = idempotency.map(|key| IdempotencyKey::new(0, key));
        let event = Event::Submit {
            ticket,
            operation,
            submitter: Submitter { idempotency, ..Submitter::default() },
            priority: Priority::Application,
            deadline,
        };
        Ok(self.hosts.event(node, event)?)
    }

    fn lease(&self, ticket: u64) -> Result<LeaseId, String> {
        let name = format!("t{ticket}");
        let found = self.hosts.leases.iter().find(|(_, other)| **other == name);
        found.map(|(&lease, _)| lease).ok_or(format!("{name} was granted no lease"))
    }

    fn surroundings(&mut self, command: &Command) -> Result<bool, Box<dyn Error>> {
        match command {
            Command::Advance(span) => self.hosts.advance(millis(*span)),
            Command::Ahead { host, by } => self.hosts.set_ahead(NodeId(*host), millis(*by)),
            Command::Campaign(host) => self.hosts.campaign(NodeId(*host)),
            Command::Cluster { size, leader } => {
                *self = Self { hosts: Hosts::new(*size, options()), tickets: 0 };
                if let Some(leader) = leader {
                    self.hosts.settle();
                    self.hosts.campaign(NodeId(*leader));
                    self.hosts.output.clear();
                }
            }
            Command::Crash(host) => self.hosts.crash(NodeId(*host)),
            Command::Cut { from, to } => self.hosts.cut(NodeId(*from), NodeId(*to)),
            Command::Free { from, to } => self.hosts.free(NodeId(*from), NodeId(*to)),
            Command::Heal => self.hosts.heal(),
            Command::Hold { from, to } => self.hosts.hold(NodeId(*from), NodeId(*to)),
            Command::Isolate(host) => self.hosts.isolate(NodeId(*host)),
            Command::Pause(host) => self.hosts.pause(NodeId(*host), true),
            Command::Repeat { from, to } => self.hosts.repeat(NodeId(*from), NodeId(*to))?,
            Command::Resume(host) => self.hosts.pause(NodeId(*host), false),
            Command::Show(what) => {
                self.hosts.shown = match what.as_str() {
                    "none" => Shown::None,
                    "requests" => Shown::Requests,
                    "all" => Shown::All,
                    other => return Err(format!("no messages are called {other}").into()),
                }
            }
            Command::Start(host) => self.hosts.start(NodeId(*host)),
            Command::Status => self.hosts.status(),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Runs a command that only reads one host, without network messages.
    fn look(&mut self, command: &Command) -> Result<bool, Box<dyn Error>> {
        let line = match command {
            Command::Local { host, key } => {
                let record = self.hosts.view(NodeId(*host), |view| {
                    view.machine.get(key.as_bytes(), None).expect("the present is readable")
                })?;
                let value = record.map_or("absent".to_owned(), |record| text(&record.value));
                format!("{key} is {value} on n{host}")
            }
            Command::Deadline { host, lease } => {
                let (node, id) = (NodeId(*host), self.lease(*lease)?);
                let now = self.hosts.now_of(node);
                match self.hosts.view(node, |view| view.deadlines.lease_deadline(id, now))? {
                    Some(lease_deadline) => {
                        format!(
                            "{:?}, valid for {}",
                            lease_deadline.state, lease_deadline.valid_for
                        )
                    }
                    None => "nothing is promised".to_owned(),
                }
            }
            Command::Queue { host, name } => {
                let queue =
                    self.hosts.view(NodeId(*host), |view| view.machine.queue(&lock(name)))?;
                let names: &BTreeMap<LeaseId, String> = &self.hosts.leases;
                let entry = |entry: &QueueEntry| {
                    let holder = names.get(&entry.lease).map_or("?", String::as_str);
                    format!("{holder} (token {})", entry.token)
                };
                match queue {
                    None => format!("nobody is in the queue of {name}"),
                    Some(queue) => {
                        let list = |entries: &[QueueEntry]| {
                            let all: Vec<String> = entries.iter().map(entry).collect();
                            if all.is_empty() { "nobody".to_owned() } else { all.join(", ") }
                        };
                        format!("holds: {}; waits: {}", list(&queue.holders), list(&queue.waiters))
                    }
                }
            }
            Command::Watch { host, name, prefix, from } => {
                let request = WatchRequest {
                    filter: Filter::Prefix(Bytes::copy_from_slice(prefix.as_bytes())),
                    from: from.map(Revision),
                    initial: false,
                    previous: false,
                    resume_after: None,
                    epoch: None,
                };
                let open = |view: &View| Cursor::open(request, &view.history, &view.machine);
                match self.hosts.view(NodeId(*host), open)? {
                    Ok(cursor) => {
                        self.hosts.add_watcher(NodeId(*host), name.clone(), cursor);
                        return Ok(true);
                    }
                    Err(error) => format!("{name} is refused: {error:?}"),
                }
            }
            _ => return Ok(false),
        };
        self.hosts.line(line);
        Ok(true)
    }

    /// Submits a request to a host. Its response is printed when it arrives.
    fn ask(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        match command {
            Command::Compact { host, revision } => {
                let operation = Operation::Compact { revision: Revision(*revision) };
                self.submit(*host, operation, None, None)
            }
            Command::Delete { host, key } => {
                let selection = Selection::Key(Bytes::copy_from_slice(key.as_bytes()));
                let condition = Condition::None;
                self.submit(*host, Operation::Delete { selection, condition }, None, None)
            }
            Command::Drain(host) => Ok(self.hosts.event(NodeId(*host), Event::Drain)?),
            Command::Gone { host, lease } => {
                let leases = vec![self.lease(*lease)?];
                Ok(self.hosts.event(NodeId(*host), Event::EndLeases(leases))?)
            }
            Command::Get { host, key, timeout } => {
                let (node, ticket) = (NodeId(*host), self.ticket());
                self.hosts.reads.insert(ticket, key.clone());
                let deadline = self.hosts.now_of(node) + millis(timeout.unwrap_or(5_000));
                Ok(self.hosts.event(node, Event::Read { ticket, deadline })?)
            }
            Command::Grant { host, ttl } => {
                let operation = Operation::GrantLease(lease(millis(*ttl), Bind::None));
                self.submit(*host, operation, None, None)
            }
            Command::Keep { host, lease, timeout } => {
                let (node, lease, ticket) = (NodeId(*host), self.lease(*lease)?, self.ticket());
                let deadline = self.hosts.now_of(node) + millis(timeout.unwrap_or(5_000));
                Ok(self.hosts.event(node, Event::Keepalive { ticket, lease, deadline })?)
            }
            Command::Lock { host, name, ttl, lease, slots, at_once } => {
                let holder = match lease {
                    Some(ticket) => Holder::Existing(self.lease(*ticket)?),
                    None => {
                        Holder::New(self::lease(millis(ttl.unwrap_or(10_000)), Bind::Connection))
                    }
                };
                let wait_policy = match at_once {
                    Some(true) => WaitPolicy::Try,
                    _ => WaitPolicy::Wait,
                };
                let operation = Operation::Acquire(Acquire {
                    queue: lock(name),
                    holder,
                    slots: slots.unwrap_or(1),
                    mode: Mode::Exclusive,
                    value: Bytes::new(),
                    wait_policy,
                });
                self.submit(*host, operation, None, None)
            }
            Command::Put { host, key, value, idempotency, lease, timeout } => {
                let lease = lease.map(|ticket| self.lease(ticket)).transpose()?;
                let mut operation = put(key, value);
                if let Operation::Put { lease: attached, .. } = &mut operation {
                    *attached = lease;
                }
                self.submit(*host, operation, idempotency.as_ref(), *timeout)
            }
            Command::Release { host, name, token } => {
                let operation =
                    Operation::Release { queue: lock(name), token: Token(*token), by: None };
                self.submit(*host, operation, None, None)
            }
            Command::Revoke { host, lease } => {
                let leases = vec![self.lease(*lease)?];
                self.submit(*host, Operation::RevokeLeases { leases, by: Some(0) }, None, None)
            }
            _ => unreachable!("every other command was dealt with before"),
        }
    }
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        if !self.surroundings(command)? && !self.look(command)? {
            self.ask(command)?;
        }
        self.hosts.settle();
        Ok(std::mem::take(&mut self.hosts.output))
    }
}

fn millis(count: u64) -> Span {
    Span::from_millis(count)
}

fn lock(name: &str) -> QueueName {
    QueueName { kind: QueueKind::Lock, name: Bytes::copy_from_slice(name.as_bytes()) }
}

#[test]
fn scripts() {
    let count = run_all("replica/testscripts", Script::new);
    assert!(count >= 25, "only {count} scripts were found");
}

fn script(name: &str) {
    crate::fixtures::assert_script(Script::new(), &format!("replica/testscripts/{name}"));
}

caught_by!(AppliedRequestAppended, script("repeated_forward_is_applied_once"));
caught_by!(DeadlineFromResponse, script("granted_lease_is_promised_from_when_it_was_asked_for"));

/// Returns the options of scripts, in which a round election timeout keeps times easy to follow.
fn options() -> Options {
    let mut options = Options::default();
    options.raft.election_timeout = Span::from_secs(1);
    options
}
