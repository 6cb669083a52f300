//! Says what a starting node waits for, and what an operator can do about it. It decides nothing.

use core::net::IpAddr;
use std::fmt;

use quorumd_base::Instant;

use super::{Bootstrap, StartMode};
use crate::wire::{HelloAnswer, HelloRefusal};

const NOT_READY: &str = "it is starting, has heard of another cluster, or runs an older version: \
                         see `quorumctl status` there";

/// The phase of a node's start, with what the node waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartPhase {
    /// A member of a running cluster dials the blank node, which has no address to contact that
    /// member.
    AddressMissing {
        /// The name of that member.
        by: String,
    },
    /// The host has been a member, but its data directory is empty, and no member responds.
    DataLost {
        /// The name of this node.
        name: String,
    },
    /// The node is one of `voters`, and can neither enter a cluster nor bootstrap one.
    EmptyVoter(StartObstacle),
    /// The first boot of a cluster waits for members that have not responded yet.
    FirstBoot {
        /// The names of the missing members.
        waiting_for: Vec<String>,
    },
    /// The node requests its first certificate with a join token.
    Joining {
        /// Why the last attempt has failed.
        reason: String,
    },
    /// The node listens for members of an earlier cluster before it bootstraps one.
    Listening,
    /// The node loads its files.
    Loading,
    /// A running cluster does not know the node: an operator has to add it.
    WaitingToBeAdded {
        /// The name of the member that responded.
        by: String,
        /// True if the cluster has another member with this name. Then the node can only replace
        /// that member.
        replaces: bool,
        /// The command that an operator must run on a voter.
        command: String,
    },
}

/// The way out where `members replace` cannot work.
pub const NO_MAJORITY: &str = "if most voters have lost their data, see \"Quorum lost for good\" \
                               in docs/operations/recovery.md";

impl StartPhase {
    /// Returns one sentence that describes the phase to people.
    pub fn sentence(&self) -> String {
        match self {
            Self::AddressMissing { by } => format!(
                "waiting to be added: {by} is a member of a running cluster that expects this \
                 node; add {by} and its address to `members` in the configuration, and restart \
                 this daemon"
            ),
            Self::DataLost { name } => format!(
                "waiting to be added: the data directory is empty, but this host is not new, and \
                 no member of its cluster answers. If its volume is not mounted, mount it and \
                 restart this daemon. Only if all hosts have lost their data, run `quorumctl \
                 backup restore FILE` on the host that ran `quorumd init`, or `quorumctl \
                 bootstrap` to begin an empty cluster; {NO_MAJORITY}. In any other case, start the \
                 other members, and run on a voter: quorumctl members replace {name}"
            ),
            Self::EmptyVoter(obstacle) => obstacle.to_string(),
            Self::Joining { reason } => format!("cannot join yet: {reason}"),
            Self::FirstBoot { waiting_for } => format!(
                "first boot: all members must be up together; waiting for {}",
                waiting_for.join(", ")
            ),
            Self::Listening => "first boot: listening for members of an earlier cluster".to_owned(),
            Self::Loading => "loading".to_owned(),
            Self::WaitingToBeAdded { by, replaces: true, command } => format!(
                "waiting to be added: this node lacks the data of its member, which {by} knows \
                 with another data directory; if its volume is not mounted, mount it and restart \
                 this daemon; {NO_MAJORITY}; otherwise, to let this node replace that member, run \
                 on a voter: {command}"
            ),
            Self::WaitingToBeAdded { by, replaces: false, command } => format!(
                "waiting to be added: {by} does not know this node yet. If you ran `quorumd join`, \
                 the leader adds this node as soon as it can reach it. If you did not, or the join \
                 was cancelled or has expired, add the node yourself (append --voter to make it a \
                 voter); run on a voter: {command}"
            ),
        }
    }
}

/// What an empty voter waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartObstacle {
    /// This member has the data of a cluster, and dials the node.
    Member(String),
    /// This host has another CA, and dials the node as its peer.
    Stranger(IpAddr),
    /// This voter has another CA.
    OtherSecret(String),
    /// The leader has yet to put the node in place of the member with this name.
    NotReplaced(String),
    /// The cluster has no member of this name. Contains `NAME=ADDRESS`.
    NotMember(String),
    /// No member responds, and no operator has requested a new cluster.
    Forbidden,
}

impl fmt::Display for StartObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(name) => write!(
                f,
                "no new cluster is bootstrapped, because {name} has the data of one: start its \
                 voters with their volumes mounted, and list them in `voters`; {NO_MAJORITY}; to \
                 begin without data, stop all members that have any, and then restart the empty \
                 voters"
            ),
            Self::Stranger(ip) => write!(
                f,
                "no new cluster is bootstrapped, because {ip} has another secret and dials this \
                 node as its peer: use the secret of that cluster, or stop the daemon there"
            ),
            Self::OtherSecret(name) => write!(
                f,
                "wrong secret: {name} has another one than this node; give all voters the same \
                 file and restart this daemon (after `quorumctl ca rotate`, `quorumd secret \
                 --current -` prints it on the host of that command)"
            ),
            Self::NotReplaced(name) => write!(
                f,
                "this node is empty, and waits for the leader to replace the old {name} with it. \
                 Check that the old {name} is stopped, that the leader can reach this node, and \
                 that a majority of the voters are running with their data. If volumes are not \
                 mounted, mount them and restart the daemons; {NO_MAJORITY}. If {name} was \
                 demoted, run `quorumctl members replace {name}` on a voter"
            ),
            Self::Forbidden => write!(
                f,
                "this node is empty, and no member of a cluster responds: if the cluster has \
                 data, mount the volumes and restart the daemons, or start the other voters; if \
                 all data is lost, run `quorumctl backup restore FILE` on one voter; to begin a \
                 new, empty cluster, run `quorumctl bootstrap` on one voter"
            ),
            Self::NotMember(voter) => write!(
                f,
                "waiting to be added: the cluster exists, and has no member of this name; run on a \
                 voter: quorumctl members add {voter} --voter"
            ),
        }
    }
}

/// Why a node creates no cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapRefusal {
    /// Two data directories have the same incarnation.
    Copied,
    /// This member has the data of a cluster.
    HasData(String),
    /// The host is about to bootstrap a cluster without any request.
    NewHost,
    /// The node is a learner, or has joined with a token.
    NoVoter,
    /// A restore waits on the voter with this name, or else on this node.
    Restoring(Option<String>),
    /// The host at this IP address has another CA, and dials the node as its peer.
    Stranger(IpAddr),
}

impl fmt::Display for BootstrapRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copied => write!(
                f,
                "the data directory of one voter is a copy of another's: empty both, and restart \
                 their daemons"
            ),
            Self::HasData(name) => write!(
                f,
                "{name} has the data of one: start its voters with their volumes mounted; \
                 {NO_MAJORITY}; to give that data up, stop all members that have any, empty their \
                 data directories, and restart all voters"
            ),
            Self::NewHost => write!(
                f,
                "this host was set up for a new cluster, which begins by itself once all its \
                 `members` are up"
            ),
            Self::NoVoter => write!(
                f,
                "this node's configuration does not list it as a voter: run the command on a \
                 listed voter, or on the host that ran `quorumd init`"
            ),
            Self::Restoring(voter) => write!(
                f,
                "a restore is waiting to start the cluster from a backup on {}: let it finish, or \
                 stop it if you want an empty cluster",
                voter.as_deref().unwrap_or("this node")
            ),
            Self::Stranger(ip) => write!(
                f,
                "{ip} has another secret or CA, and dials this node as its peer: give all voters \
                 the same secret, or stop the daemon there"
            ),
        }
    }
}

impl Bootstrap {
    /// Returns what this node waits for. `None` while the first responses are missing.
    pub fn phase(&self, now: Instant) -> Option<StartPhase> {
        let unlisted_by = self.responses.unlisted_by();
        if unlisted_by.is_none() && !self.responses.is_complete() {
            return None;
        }
        if self.mode.has_voter_list() {
            return Some(self.phase_of_voter(now));
        }

        Some(match (unlisted_by, self.member_without_address(), &self.mode) {
            (Some((replaces, by)), _, _) => {
                let command = self.command_to_add(replaces);
                StartPhase::WaitingToBeAdded { by: by.to_owned(), replaces, command }
            }
            (None, Some(by), _) => StartPhase::AddressMissing { by: by.clone() },
            (None, None, StartMode::FormerMember { .. }) => {
                StartPhase::DataLost { name: self.name.clone() }
            }
            (None, None, StartMode::Unknown) if self.seeds[&self.name].voter => {
                StartPhase::EmptyVoter(StartObstacle::Forbidden)
            }
            (None, None, _) => {
                let delays = |name: &&String| {
                    let creates = *name == self.first_voter();
                    **name != self.name && (creates || !self.introduced.contains_key(*name))
                };
                let waiting_for = self.seeds.keys().filter(delays).cloned().collect();
                StartPhase::FirstBoot { waiting_for }
            }
        })
    }

    fn command_to_add(&self, replaces: bool) -> String {
        let (name, address) = (&self.name, &self.seeds[&self.name].address);
        if replaces && matches!(self.mode, StartMode::FormerMember { .. }) {
            format!("quorumctl members replace {name}")
        } else if replaces {
            // Another host had this name, perhaps at another address.
            format!("quorumctl members replace {name} {address}")
        } else {
            let has_voted = self.remembered().any(|(other, seed)| other == name && seed.voter);
            let role = if has_voted { " --voter" } else { "" };
            format!("quorumctl members add {name}={address}{role}")
        }
    }

    /// Returns what one of `voters` waits for, the most telling reason first.
    fn phase_of_voter(&self, now: Instant) -> StartPhase {
        let own = &self.name;
        let is_refused = |wanted| self.responses.refusals().any(|(_, refusal)| refusal == wanted);
        let mut responses = self.responses.latest();
        let other_ca = responses.find(|(_, it)| it.as_ref().is_err_and(|error| error.is_other_ca));

        let obstacle = if is_refused(HelloRefusal::Incarnation) {
            Some(StartObstacle::NotReplaced(own.clone()))
        } else if is_refused(HelloRefusal::Unknown) {
            Some(StartObstacle::NotMember(format!("{own}={}", self.seeds[own].address)))
        } else if let Some((name, _)) = other_ca {
            Some(StartObstacle::OtherSecret(name.to_owned()))
        } else {
            let dialer = self.survivor().or(self.signs.recent(now).cloned());
            let forbidden = (self.mode == StartMode::Never).then_some(StartObstacle::Forbidden);
            dialer.or(forbidden).filter(|_| !is_refused(HelloRefusal::Format))
        };
        if let Some(obstacle) = obstacle {
            return StartPhase::EmptyVoter(obstacle);
        }

        let missing = self.responses.latest().filter_map(|(name, response)| match response {
            Ok(HelloAnswer::Refused(HelloRefusal::NotReady)) => Some(format!("{name} (starting)")),
            Ok(HelloAnswer::Refused(HelloRefusal::ListedMembersDiffer)) => {
                Some(format!("{name} (its list of voters differs from this node's)"))
            }
            Ok(HelloAnswer::Refused(refusal)) => Some(format!("{name} ({refusal})")),
            Ok(_) => None,
            Err(error) => Some(format!("{name} ({})", error.text)),
        });
        match Vec::from_iter(missing) {
            waiting_for if waiting_for.is_empty() => StartPhase::Listening,
            waiting_for => StartPhase::FirstBoot { waiting_for },
        }
    }

    /// Returns what an operator's request waits for.
    pub fn missing_for_request(&self) -> String {
        let (mut consenting, mut objecting, mut missing) = (Vec::new(), Vec::new(), Vec::new());
        for (name, response) in self.responses.current(Instant::ZERO) {
            let Some(response) = response else {
                missing.push((name, "it has not responded yet".to_owned()));
                continue;
            };
            let reason = match response {
                Ok(HelloAnswer::Refused(HelloRefusal::NotReady)) => {
                    objecting.push((name, NOT_READY.to_owned()));
                    continue;
                }
                _ if !self.seeds.contains_key(name) => continue,
                Ok(HelloAnswer::Blank { profile }) if self.is_consent(name, profile) => {
                    consenting.push(name);
                    continue;
                }
                Ok(HelloAnswer::Blank { .. }) => "it runs an older version".to_owned(),
                Ok(HelloAnswer::Refused(HelloRefusal::ListedMembersDiffer)) => {
                    "its list of voters differs from this node's, or it runs an older version"
                        .to_owned()
                }
                Ok(HelloAnswer::Refused(refusal)) => refusal.to_string(),
                Ok(_) => "it belongs to a cluster".to_owned(),
                Err(error) => error.text.clone(),
            };
            missing.push((name, reason));
        }

        // One address of a name is enough for its consent.
        missing.retain(|(name, _)| !consenting.contains(name));
        missing.append(&mut objecting);
        missing.sort();
        let missing = Vec::from_iter(missing.iter().map(|(name, why)| format!("{name} ({why})")));
        if missing.is_empty() {
            return "this node is still listening for members of an earlier cluster".to_owned();
        }
        format!("all voters must be up and empty; waiting for {}", missing.join(", "))
    }
}
