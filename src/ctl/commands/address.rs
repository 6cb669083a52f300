//! `quorumctl address`: keeps an IP address on one host, or shows where the addresses are.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumd_client::{Client, Error, Place, ServiceId, ServiceKind};
use quorumd_supervisor::exit::{Failure, SUCCESS};
use quorumd_support::terminal::escaped;
use serde::Serialize;

use super::services::run::{check_file, run_file};
use crate::output::table;
use crate::session::{ADDRESS_PREFIX, Session};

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
            let all = locations(&session.client).await;
            let all = all.map_err(|error| Failure::from(error).into_read_failure())?;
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

/// Where an address is.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Location {
    name: String,
    /// The address with its interface, and the node that has it. `None`: no host has it.
    address: Option<String>,
    node: Option<String>,
    /// The nodes that would get it next, in their order.
    next: Vec<String>,
}

/// Returns the addresses in use, as far as this node knows, and those of this host's files.
pub(crate) async fn locations(client: &Client) -> Result<Vec<Location>, Error> {
    let mut all = BTreeMap::new();
    for file in std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten() {
        if let Some(name) = file.file_name().as_encoded_bytes().strip_suffix(b".yaml") {
            all.insert(escaped(name), Location { name: escaped(name), ..Location::default() });
        }
    }
    let node = |place: &Place| place.node.clone().unwrap_or_else(|| "?".to_owned());
    for view in client.elections_below(ADDRESS_PREFIX).await? {
        let location = Location {
            name: escaped(&view.name[ADDRESS_PREFIX.len()..]),
            address: view.leader.as_ref().and_then(|place| place.value.as_deref()).map(escaped),
            node: view.leader.as_ref().map(node),
            next: view.candidates.iter().map(node).collect(),
        };
        all.insert(location.name.clone(), location);
    }
    Ok(all.into_values().collect())
}

/// Returns `None` if there are no addresses.
pub(crate) fn locations_table(all: &[Location]) -> Option<String> {
    let mut rows = vec![["ADDRESS", "ON", "AS", "NEXT"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().map(|it| {
        let node = it.node.as_deref().unwrap_or("no host").to_owned();
        vec![it.name.clone(), node, it.address.clone().unwrap_or_default(), it.next.join(", ")]
    }));
    let mut text = table(&rows);
    let mut names = BTreeMap::new();
    for Location { name, address, .. } in all {
        if let Some((ip, _)) = address.as_deref().and_then(|it| it.split_once('/'))
            && let Some(first) = names.insert(ip, name)
        {
            text += &format!("\nwarning: {ip} is both {first} and {name}: use one name everywhere");
        }
    }
    (!all.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::{Location, locations_table};

    #[test]
    fn one_address_under_two_names_is_reported() {
        let all = [("Web", "::1/64 dev a"), ("db", "::2/64 dev a"), ("web", "::1/128 dev b")];
        let all = all.map(|(name, address)| {
            let (name, address) = (name.to_owned(), Some(address.to_owned()));
            Location { name, address, ..Location::default() }
        });
        assert!(locations_table(&all).unwrap().contains("::1 is both Web and web"));
        assert!(!locations_table(&all[1..]).unwrap().contains("warning"));
    }
}
