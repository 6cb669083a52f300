//! `quorumctl service`: runs the service of a file whenever this host is elected, or checks the
//! file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorumd_base::{NODE_NAME_RULE, is_node_name};
use quorumd_client::{DurationText, ServiceId, ServiceKind};
use quorumd_supervisor::address::Interface;
use quorumd_supervisor::exit::{Failure, SUCCESS, USAGE};
use quorumd_supervisor::fence::Fence;
use quorumd_supervisor::listing::report_invalid;
use quorumd_supervisor::service::check::{Check, unusable_units};
use quorumd_supervisor::service::file::{Followed, ServiceOptions, load};
use quorumd_supervisor::service::owned_units::{FILES, OwnedUnits};
use quorumd_supervisor::service::run_service;
use quorumd_support::terminal::print_note;

use crate::commands::work::NotesOption;
use crate::hints::hint_at_supervision;
use crate::session::Session;

#[derive(Args, Debug)]
#[command(after_help = "\
This command makes this host a candidate, and may start the service here. To only see where the
service runs, use `quorumctl services NAME`.

The unit quorumd-service@NAME runs this command. The file needs `units`, `addresses` or both:

  units: [srv-data.mount, postgresql@15-main]
  addresses: [10.0.0.100]
  interface: eth0
  check: {command: [pg_isready, -q]}
  fence: watchdog

Examples:
  quorumctl service db --check
  quorumctl service web --config web.yaml")]
pub(crate) struct Service {
    /// Name of the service; must be the same on all hosts
    #[arg(value_parser = service_name)]
    name: String,
    /// Configuration file of the service [default: /etc/quorumd/services/NAME.yaml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Validate the file, print a summary, and exit
    #[arg(long)]
    pub(crate) check: bool,
    #[command(flatten)]
    notes: NotesOption,
}

impl Service {
    pub(crate) async fn run(self, session: &Session) -> Result<u8, Failure> {
        let Self { name, config, .. } = self;
        let path = config.unwrap_or_else(|| Path::new(FILES).join(format!("{name}.yaml")));
        if self.check {
            return check_file(session, &name, &path);
        }

        let id = ServiceId { kind: ServiceKind::Service, name };
        hint_at_supervision(&id);
        let result = match read_file(&id.name, &path) {
            Ok(options) => run_service(&session.client, &id, &options, self.notes.notes).await,
            Err(failure) => Err(failure),
        };
        if let Err(Failure { status: USAGE, message, .. }) = &result {
            report_invalid(&session.client, id, message).await;
        }
        result
    }
}

/// Checks the file of the service `name`, and prints what it says.
fn check_file(session: &Session, name: &str, path: &Path) -> Result<u8, Failure> {
    let options = read_file(name, path)?;
    if let Some(conflict) =
        options.units.iter().find_map(|unit| OwnedUnits::new(name).conflict(unit))
    {
        return Err(Failure::new(USAGE, conflict));
    }

    let interface = options.interface.as_deref().and_then(|it| Interface::working(it).err());
    let check = options.check.as_ref().and_then(|check| match Check::new(check) {
        Ok(check) => check.obstacle(),
        Err(error) => Some(error),
    });
    let units = unusable_units(&options.units);

    for warning in [interface, check].into_iter().flatten().chain(units) {
        print_note(&format!("{warning} (warning)"));
    }
    let line = summary(&options);
    session.output.print(&line, &line)?;
    Ok(SUCCESS)
}

fn read_file(name: &str, path: &Path) -> Result<ServiceOptions, Failure> {
    let (options, warnings) = load(path).map_err(|it| Failure::new(USAGE, it.to_string()))?;
    for warning in warnings {
        print_note(&format!("{warning} (warning)"));
    }
    if let Some(Followed::Election(followed) | Followed::Lock(followed)) = &options.follows
        && let Some(other) = service_called(followed).filter(|other| other != name)
    {
        print_note(&format!(
            "the service {other} does not hold {followed:?}: to follow that service, write \
             `follows: {{election: service/{other}}}` (warning)"
        ));
    }
    Ok(options)
}

/// Returns the service of this host whose name or unit `followed` may mean.
fn service_called(followed: &str) -> Option<String> {
    let unit = format!("{followed}.service");
    let mut files = std::fs::read_dir(FILES).ok()?.flatten();
    files.find_map(|file| {
        let name = file.file_name().to_str()?.strip_suffix(".yaml")?.to_owned();
        let is_meant = name == followed
            || load(&file.path()).is_ok_and(|(options, _)| options.units.contains(&unit));
        is_meant.then_some(name)
    })
}

fn summary(options: &ServiceOptions) -> String {
    let interface = options.interface.as_deref().unwrap_or_default();
    let addresses = options.addresses.iter().map(|address| format!("{address} on {interface}"));
    let parts: Vec<String> = addresses.chain(options.units.iter().cloned()).collect();
    let parts = parts.join(", then ");

    let host = match &options.follows {
        None => "any one host".to_owned(),
        Some(Followed::Election(name)) => format!("the host that leads {name:?}"),
        Some(Followed::Lock(name)) => format!("the host that holds {name:?}"),
        Some(Followed::Key { key, value: None }) => format!("the node that the key {key:?} names"),
        Some(Followed::Key { key, value: Some(value) }) => {
            format!("this host while the key {key:?} says {value:?}")
        }
    };

    let time = |duration: Duration| DurationText(duration).to_string();
    let ttl = options.ttl.map_or("auto".to_owned(), time);
    let priority = options.priority;
    let of = if options.units.is_empty() { "of" } else { "on" };
    let mut line = format!("valid: {parts} {of} {host}; ttl {ttl}, priority {priority}");
    line.extend(options.segment.iter().map(|segment| format!(", in the segment {segment}")));
    line.extend(options.preempts.then_some(", preempts"));
    line.extend(options.check.iter().map(|it| format!(", a check every {}", time(it.interval))));
    line.extend((options.fence == Fence::Reboot).then_some(", fenced by a reboot"));
    line.extend((options.fence == Fence::Watchdog).then_some(", fenced by a watchdog"));
    line
}

fn service_name(text: &str) -> Result<String, String> {
    is_node_name(text).then(|| text.to_owned()).ok_or_else(|| format!("must have {NODE_NAME_RULE}"))
}
