//! Refuses the commands that an agent does not offer, and names the alternative.

use std::future::pending;
use std::time::Duration;

use quorumd_client::Client;
use quorumd_supervisor::exit::{Failure, USAGE};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::command::Command;
use crate::commands::access::AccessCommand;
use crate::commands::reboot::RebootCommand;

/// How long a command waits to learn what its daemon is. A daemon that hangs must not keep a
/// supervisor from stopping what its predecessor has left running.
const PROBE_HEAD_START: Duration = Duration::from_millis(250);

/// Why a command needs a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembersOnly {
    AccessRules,
    Administration,
    Diagnosis,
    Reboots,
    Services,
}

impl MembersOnly {
    /// Returns `None` if the command works behind an agent, or needs no daemon.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        match command {
            Command::Service(service) if service.check => None,
            Command::Service(_) => Some(Self::Services),
            // The package runs this on every host.
            Command::Reboot(RebootCommand::Upgrade(_)) => None,
            Command::Reboot(_) => Some(Self::Reboots),
            Command::Debug(_) | Command::Top | Command::Ui(_) => Some(Self::Diagnosis),
            Command::Access(AccessCommand::List) => Some(Self::AccessRules),
            Command::Agents(_)
            | Command::Backup(_)
            | Command::Bootstrap(_)
            | Command::Ca(_)
            | Command::Compact(_)
            | Command::Doctor(_)
            | Command::Drain(_)
            | Command::Forget(_)
            | Command::Manage(_)
            | Command::Members(_)
            | Command::Move(_)
            | Command::Pause(_)
            | Command::Reload
            | Command::Resume(_)
            | Command::Services(_)
            | Command::Status { cluster: true, .. }
            | Command::Token(_)
            | Command::Undrain(_)
            | Command::Unmanage(_) => Some(Self::Administration),
            Command::Access(AccessCommand::Check(_))
            | Command::Barrier(_)
            | Command::Completions { .. }
            | Command::Delete(_)
            | Command::Elect(_)
            | Command::Exec { .. }
            | Command::Export(_)
            | Command::Files(_)
            | Command::Generator(_)
            | Command::Get(_)
            | Command::Guard { .. }
            | Command::Import(_)
            | Command::Lease(_)
            | Command::List(_)
            | Command::Lock(_)
            | Command::Log(_)
            | Command::Manual { .. }
            | Command::Once(_)
            | Command::Put(_)
            | Command::Status { cluster: false, .. }
            | Command::Templates(_)
            | Command::Txn(_)
            | Command::Undo(_)
            | Command::UnitStop(_)
            | Command::Watch(_) => None,
        }
    }

    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::AccessRules => {
                "this host runs an agent: `quorumctl access check read KEY` shows its rights. To \
                 list all rules, run this command on a member"
            }
            Self::Administration | Self::Diagnosis => {
                "this host runs an agent, which cannot inspect or administer the cluster: run this \
                 command on a member"
            }
            Self::Reboots => {
                "this host runs an agent, which takes no part in rolling reboots: run this command \
                 on a member, or take turns with `quorumctl lock NAME -- CMD`"
            }
            Self::Services => {
                "this host runs an agent, which offers no services, virtual IPs or fencing: run \
                 them on a member, or use `quorumctl elect NAME -- CMD`"
            }
        }
    }

    /// Runs a command, whose `client` is from [`Client::refusing_agents`].
    pub(crate) async fn run(
        self,
        client: &Client,
        command: impl Future<Output = Result<u8, Failure>>,
    ) -> Result<u8, Failure> {
        // These begin with a request, and end with its error.
        if matches!(self, Self::AccessRules | Self::Administration) {
            return command.await;
        }

        // The others prepare this host first, or outlast errors.
        let probed = Notify::new();
        let until_agent_responds = async {
            client.is_alive().await;
            if !client.is_behind_agent() {
                probed.notify_one();
                pending::<()>().await;
            }
        };
        let after_probe = async {
            let _ = timeout(PROBE_HEAD_START, probed.notified()).await;
            command.await
        };
        tokio::select! {
            biased;
            () = until_agent_responds => Err(Failure::new(USAGE, self.message())),
            result = after_probe => result,
        }
    }
}
