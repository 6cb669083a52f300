//! `quorumctl address`: keeps an IP address on one host, or shows where the addresses are.

use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_client::{ReadOptions, ServiceId, ServiceKind};
use quorumd_supervisor::exit::{Failure, SUCCESS};

use super::services::addresses::{locations, locations_table};
use super::services::run::{check_file, run_file};
use crate::session::Session;

const DIRECTORY: &str = "/etc/quorumd/addresses";

#[derive(Args, Debug)]
#[command(after_help = "\
With a NAME, this host becomes a candidate, and may take the virtual IP. Only --list and --check
change nothing.

The file needs at least the lines `address: 10.0.0.100` and `interface: eth0`. The unit
quorumd-address@NAME runs this command.

Examples:
  quorumctl address web --check
  quorumctl address web
  quorumctl address --list")]
pub(crate) struct Address {
    /// Name of the virtual IP; must be the same on all hosts
    #[arg(required_unless_present = "list")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: Option<String>,
    /// Configuration file of the virtual IP [default: /etc/quorumd/addresses/NAME.yaml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Validate the file, print a summary, and exit
    #[arg(long)]
    pub(crate) check: bool,
    /// Directory for the state file that `unit-stop` reads; it must be emptied at boot
    #[arg(long, value_name = "DIR")]
    notes: Option<PathBuf>,
    /// Show which host has each virtual IP
    #[arg(long, conflicts_with_all = ["name", "config", "check", "notes"])]
    pub(crate) list: bool,
}

impl Address {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Some(name) = self.name else {
            let all = session.client.services(&ReadOptions::local()).await;
            let all = all.map_err(|error| Failure::from(error).into_read_failure())?;
            let all = locations(&all.services);
            let response = serde_json::json!({ "addresses": all });
            session.output.print_pages(&response, locations_table(&all).into_iter())?;
            return Ok(SUCCESS);
        };
        let path = self.config.unwrap_or_else(|| Path::new(DIRECTORY).join(format!("{name}.yaml")));
        if self.check {
            return check_file(session, ServiceKind::Address, &path).await;
        }
        run_file(session, ServiceId { kind: ServiceKind::Address, name }, &path, self.notes).await
    }
}
