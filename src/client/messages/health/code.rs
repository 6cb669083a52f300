//! Every kind of problem, with its severity, the command that helps, and why it matters.

use serde::Serialize;

use crate::messages::HealthNote;

/// How soon somebody must attend to a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Something does not work, or runs twice.
    Critical,
    /// It can wait until the morning.
    Warning,
    /// It may be intended or over, so it changes no exit status.
    Notice,
}

/// Where to run the remedy of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunOn {
    /// On any host.
    Any,
    /// On the host that has the problem.
    There,
}

/// What all problems of one kind have in common.
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    pub name: &'static str,
    pub severity: Severity,
    pub run_on: RunOn,
    /// A command, in which `NAME` stands for the service and `USER` for the largest consumer.
    pub remedy: &'static str,
    pub reason: &'static str,
}

macro_rules! codes {
    ($($code:ident = $name:literal, $level:ident, $on:ident, $remedy:literal, $why:literal;)+) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        #[non_exhaustive]
        pub enum HealthCode {
            $(#[serde(rename = $name)] $code,)+
        }

        impl HealthCode {
            pub const ALL: &[Self] = &[$(Self::$code),+];

            pub fn kind(self) -> Kind {
                match self {
                    $(Self::$code => Kind {
                        name: $name,
                        severity: Severity::$level,
                        run_on: RunOn::$on,
                        remedy: $remedy,
                        reason: $why,
                    },)+
                }
            }
        }
    };
}

codes! {
    AccessUnknown = "access_unknown", Warning, There, "quorumd check",
        "the programs that the rule was meant for have no access";
    AddressConflict = "address_conflict", Critical, Any, "quorumctl services NAME",
        "clients may reach the wrong machine";
    AgentCaOutdated = "agent_ca_outdated", Warning, Any, "quorumctl agents",
        "these agents cannot connect after a restart; renew their tokens with `quorumd \
         agent-token NEW --renew OLD`";
    AgentLimit = "agent_limit", Warning, Any, "quorumctl agents",
        "at the limit, applications behind agents get errors; stop what uses it up, or raise it on \
         all members";
    AgentRefused = "agent_refused", Notice, Any, "quorumctl agents",
        "the applications behind that agent may have no access to the cluster";
    AgentRulesDiffer = "agent_rules_differ", Warning, There, "quorumctl reload",
        "an agent's rights depend on its member, and a revoked token may still work";
    AgentTokenExposed = "agent_token_exposed", Warning, Any, "quorumctl agents",
        "every user of that host has the agent's rights; run `chmod 600` on the token's file \
         there, and replace the token if somebody may have copied it";
    AwaitsRestore = "awaits_restore", Critical, Any, "quorumctl backup restore FILE",
        "applications get errors, and no service or job runs";
    Behind = "behind", Warning, There, "journalctl -u quorumd -n 50",
        "its watches, files and local reads are out of date, and it is no standby";
    CaExpires = "ca_expires", Warning, Any, "quorumctl ca rotate",
        "without a valid CA, no member can connect to another";
    CaMissing = "ca_missing", Warning, Any, "quorumctl ca status",
        "no host can join, and the cluster stops when its certificates expire";
    CaOnLearner = "ca_on_learner", Warning, Any, "quorumctl ca status",
        "with this host, an attacker could create certificates";
    CaOutdated = "ca_outdated", Warning, Any, "quorumctl ca status",
        "the host cannot sign certificates";
    CaRotationStuck = "ca_rotation_stuck", Warning, There, "quorumd check",
        "the old authority stays trusted";
    CaUnusable = "ca_unusable", Warning, There, "quorumd check",
        "the host cannot sign certificates";
    CannotRejoin = "cannot_rejoin", Warning, There, "quorumctl status",
        "the host is no member; it reads its token file again at each attempt";
    CertificateExpires = "certificate_expires", Warning, Any, "quorumctl ca status",
        "with an expired certificate, the node cannot connect to any member";
    ChangeWaits = "change_waits", Warning, Any, "quorumctl members",
        "no other membership change can start";
    ClockBehind = "clock_behind", Warning, There, "timedatectl set-ntp true",
        "the node refuses the certificates of other members";
    ClusterReplaced = "cluster_replaced", Critical, There, "quorumctl backup save --local FILE",
        "programs on that host cannot write or acquire locks until it joins the new cluster";
    ConnectionsNearlyFull = "connections_nearly_full", Warning, There, "ps -f -u USER",
        "at the limit, applications are refused; stop what leaks them, or raise \
         limits.connections";
    DiskFull = "disk_full", Critical, There, "journalctl --vacuum-size=500M",
        "the host cannot lead, and may fall behind";
    DiskLow = "disk_low", Warning, There, "journalctl --vacuum-size=500M",
        "writes will be refused when the disk is full";
    DiskSlow = "disk_slow", Warning, There, "cat /proc/pressure/io",
        "every write waits for the disks of a majority of the voters";
    Draining = "draining", Warning, There, "systemctl start quorumd",
        "programs on that host lose their access to the cluster";
    EtcdAlarm = "etcd_alarm", Warning, Any, "etcdctl alarm disarm",
        "etcd clients cannot write";
    HistoryLost = "history_lost", Critical, Any, "quorumctl status --cluster",
        "acknowledged writes are missing from the cluster, and fencing tokens may be issued twice";
    HolderUnreachable = "holder_unreachable", Warning, Any, "quorumctl services NAME",
        "the work may have stopped, and no standby takes over before the lease ends; check that \
         host, and see \"A lock is stuck\" in docs/troubleshooting.md";
    IdempotencyNearlyFull = "idempotency_nearly_full", Warning, Any, "ps -f -u USER",
        "at the limit, that user's writes fail; slow its programs down";
    KeyExposed = "key_exposed", Warning, There, "quorumd check",
        "other users of that host could take control of the node or the cluster";
    LeasesNearlyFull = "leases_nearly_full", Warning, Any, "quorumctl lease revoke --user USER",
        "at the limit, applications cannot acquire locks or leases";
    LimitNearlyReached = "limit_nearly_reached", Warning, Any, "quorumctl list --keys-only",
        "at the limit, its users cannot write; delete data, or raise it";
    MemberBehind = "member_behind", Warning, Any, "quorumctl doctor",
        "programs on that host may read stale data, and it is no standby";
    MemberFile = "member_file", Warning, Any, "quorumctl members",
        "if it loses its data, the host could bootstrap a second cluster";
    NoLeader = "no_leader", Critical, Any, "quorumctl status --cluster",
        "no client can write or acquire a lock, and services stop when their leases run out";
    NotReady = "not_ready", Warning, There, "journalctl -u quorumd -n 50",
        "programs on that host may read stale data";
    NumbersAhead = "numbers_ahead", Warning, There, "timedatectl status",
        "until then, a rollback of the voters' volumes would repeat fencing tokens";
    OutdatedToken = "outdated_token", Notice, There, "quorumctl status",
        "a database that has seen a later token refuses the holder";
    PeerUnreachable = "peer_unreachable", Warning, Any, "quorumctl doctor",
        "that member may be down; writes need a majority of the voters, but no learner";
    QueueNearlyFull = "queue_nearly_full", Warning, Any, "quorumctl lease list",
        "at the limit, applications cannot join it; stop what leaks waiters";
    RebootOverdue = "reboot_overdue", Warning, Any, "quorumctl reboot list",
        "the host keeps its slot, so other hosts cannot reboot";
    ReloadFailed = "reload_failed", Warning, There, "quorumd check",
        "the changes are not in force, and an invalid file would prevent the next start";
    Removed = "removed", Warning, There, "systemctl disable --now quorumd.socket quorumd.service",
        "programs on that host cannot use the cluster";
    ReportsNearlyFull = "reports_nearly_full", Warning, Any, "quorumctl services remove NAME",
        "at the limit, that user's new services and jobs cannot be listed";
    RestartNeeded = "restart_needed", Warning, There, "systemctl restart quorumd",
        "the files are valid, but none of their changes is in force until then";
    SecondCluster = "second_cluster", Warning, Any, "quorumctl members",
        "programs that reach different clusters can hold the same lock";
    SecretOutdated = "secret_outdated", Warning, Any, "quorumctl ca status",
        "if that voter loses its data, it cannot return";
    ServiceDeparted = "service_departed", Notice, Any, "quorumctl services remove NAME",
        "it runs nowhere, and nobody has retired it";
    ServiceDown = "service_down", Critical, Any, "quorumctl services NAME",
        "this is an outage; `quorumctl services remove` removes retired services and hosts from \
         the list";
    ServiceFlapping = "service_flapping", Notice, Any, "quorumctl services NAME",
        "each failover interrupts it";
    ServiceNoStandby = "service_no_standby", Warning, Any, "quorumctl services NAME",
        "if its host fails, it will run nowhere; `quorumctl services remove` removes retired \
         services and hosts from the list";
    ServiceOutdated = "service_outdated", Warning, Any, "quorumctl services NAME",
        "a host may act on outdated settings or data";
    ServiceStopped = "service_stopped", Critical, Any, "quorumctl status --cluster",
        "it runs nowhere, unless another of its hosts can reach a majority of the voters";
    ServiceUnmanaged = "service_unmanaged", Warning, Any, "quorumctl services NAME",
        "it does not fail over";
    SharedId = "shared_id", Notice, There, "quorumctl status",
        "several programs lead at once";
    SnapshotRefused = "snapshot_refused", Warning, There, "journalctl -u quorumd -n 50",
        "a member cannot catch up with the others";
    SplitBrain = "split_brain", Critical, There, "journalctl -u quorumd -n 50",
        "both clusters grant the same locks, so services and jobs can run twice";
    SplitCluster = "split_cluster", Critical, There, "quorumctl status",
        "two clusters would run each service twice";
    Starting = "starting", Warning, There, "journalctl -u quorumd -n 50",
        "programs on that host cannot use the cluster yet";
    StoreNearlyFull = "store_nearly_full", Warning, Any, "quorumctl list --keys-only",
        "at the limit, applications cannot write; delete keys, or raise quota.store_bytes and \
         restart the daemons";
    SupervisorStopped = "supervisor_stopped", Warning, There,
        "systemctl list-units --all 'quorumd-*'",
        "the host cannot run that work; start the unit, or disable it";
    TokensBehind = "tokens_behind", Warning, Any,
        "quorumctl backup save FILE && quorumctl backup restore FILE",
        "a database that has seen a token of the other cluster rejects this cluster's lock holders";
    TwoVoters = "two_voters", Notice, Any, "quorumctl members",
        "two voters tolerate no failure";
    Unknown = "unknown", Warning, There, "quorumctl status",
        "this problem was reported by a newer version of quorumd";
    VoterCannotWrite = "voter_cannot_write", Warning, Any, "quorumctl status --cluster",
        "writes fail if that voter is needed for a quorum";
    VoterMissing = "voter_missing", Warning, Any, "quorumctl members",
        "the cluster may tolerate fewer failures than its list of voters suggests";
    VoterReplaced = "voter_replaced", Critical, Any, "quorumctl status --cluster",
        "voters that were replaced cannot form a majority";
    WaitingToBeAdded = "waiting_to_be_added", Warning, There, "quorumctl status",
        "programs on that host cannot use the cluster yet";
    WorkNotDone = "work_not_done", Warning, Any, "quorumctl services NAME",
        "its work is not being done; `quorumctl services remove` removes retired services and \
         hosts from the list";
}

impl HealthCode {
    pub fn of(note: &HealthNote) -> Self {
        let known = Self::ALL.iter().find(|code| code.kind().name == note.code);
        known.copied().unwrap_or(Self::Unknown)
    }

    /// Returns the entry for the status of a node.
    pub fn note(self, detail: impl ToString) -> HealthNote {
        HealthNote::new(self.kind().name, detail.to_string())
    }

    /// Returns the problems of the same host that include this one, the deepest cause first.
    pub(super) fn causes(self) -> &'static [Self] {
        match self {
            Self::Behind => &[Self::HistoryLost, Self::DiskFull],
            Self::NoLeader => &[Self::ClusterReplaced, Self::HistoryLost, Self::VoterReplaced],
            Self::NotReady => &[
                Self::ClusterReplaced,
                Self::HistoryLost,
                Self::VoterReplaced,
                Self::NoLeader,
                Self::DiskFull,
                Self::Behind,
            ],
            // Without a leader, a node cannot tell whether it is the one that is partitioned.
            Self::PeerUnreachable => {
                &[Self::ClusterReplaced, Self::HistoryLost, Self::VoterReplaced, Self::NoLeader]
            }
            Self::ReloadFailed => &[Self::RestartNeeded],
            Self::Removed => &[Self::CannotRejoin],
            Self::SecondCluster => &[Self::ClusterReplaced],
            _ => &[],
        }
    }
}

impl std::fmt::Display for Severity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
