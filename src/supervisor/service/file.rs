//! Reads the file of a service. Every error is reported with its line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumd_base::{NODE_NAME_RULE, Span, is_node_name, limits};
use quorumd_client::DurationText;
use quorumd_support::yaml::{
    self, ConfigError, Finding, Node, NodeIndex, Report, Section, Setting, read_texts,
};

use crate::address::{Address, TTL_MIN, address, interface_name};
use crate::fence::{Fence, WATCHDOG_TTL};

const HOUR_MS: u64 = 3_600_000;
const UNIT_TYPES: [&str; 8] =
    ["automount", "mount", "path", "service", "socket", "swap", "target", "timer"];
const REPLACES_IS_GONE: &str =
    "no longer exists: disable the units that it names on all hosts, and then delete this setting";
const NO_WORK: &str = "the service has neither `units` nor `addresses`, so this host would keep it \
                       from the others and run nothing: check that the file is complete, or add a \
                       line like `units: [nginx]`";

/// The content of the file. It has units, addresses or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceOptions {
    /// Where the file was read.
    pub(crate) path: PathBuf,
    /// In the order of their start.
    pub units: Vec<String>,
    pub addresses: Vec<Address>,
    /// Present if there are addresses.
    pub interface: Option<String>,
    /// Services with different segments may have the same addresses at once.
    pub segment: Option<String>,
    /// `None`: any host may run the service.
    pub follows: Option<Followed>,
    pub check: Option<CheckOptions>,
    pub fence: Fence,
    /// True if the file has no `fence`, not even `none`.
    pub(crate) omits_fence: bool,
    /// `None`: it depends on how long the units take to stop.
    pub ttl: Option<Duration>,
    pub priority: u16,
    pub preempts: bool,
}

/// A health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckOptions {
    pub(crate) command: Vec<String>,
    pub(crate) user: Option<String>,
    pub interval: Duration,
    pub(crate) timeout: Duration,
    /// How many failures in a row count as a failure of the service.
    pub(crate) failures: u64,
    /// How long after the start of the units failures do not count, until the first success.
    pub(crate) grace: Duration,
}

/// What decides which host may run the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Followed {
    Election(String),
    /// `value` stands for this host. `None`: the name of its node does.
    Key {
        key: String,
        value: Option<String>,
    },
    Lock(String),
}

/// Returns the content of the file of a service, and warnings.
pub fn load(path: &Path) -> Result<(ServiceOptions, Vec<Finding>), ConfigError> {
    yaml::load(path, |root, _, report| {
        Some(ServiceOptions { path: path.to_owned(), ..read(root, report) })
    })
}

/// Returns the units of a service file, as far as they can be read.
pub(super) fn units_despite_errors(path: &Path) -> Vec<String> {
    let mut units = Vec::new();
    let _ = yaml::load(path, |root, _, report| {
        units = read(root, report).units;
        Some(())
    });
    units
}

fn read(root: &Node, report: &mut Report) -> ServiceOptions {
    let mut top = Section::open("", Some(root), report);
    let single = top.text("address", report, address);
    let interface = top.text("interface", report, interface_name);
    let segment = top.text("segment", report, segment_name);
    let ttl = top.duration("ttl", report, (TTL_MIN.as_millis(), HOUR_MS));
    let priority = top.number("priority", report, (0, u16::MAX.into())).or(0);
    let preempts = top.flag("preempt", report);
    let mut options = ServiceOptions {
        addresses: given(single).into_iter().collect(),
        interface: given(interface.clone()),
        segment: given(segment.clone()),
        follows: top.take("follows").and_then(|node| followed(node, report)),
        ttl: given(ttl).map(Span::as_duration),
        priority: u16::try_from(priority).expect("its limit was checked"),
        preempts: preempts.clone().or(false),
        ..ServiceOptions::default()
    };

    read_parts(&mut top, root.at, &mut options, report);
    top.refuse("replaces", REPLACES_IS_GONE, report);
    top.close(report);

    if let (Setting::Given(at, true), 0, []) = (&preempts, priority, &report.errors[..]) {
        report.errors.push((*at, "`preempt` needs a `priority` above 0".to_owned()));
    }

    if !options.addresses.is_empty() && interface == Setting::Absent {
        report.errors.push((root.at, "add a line like `interface: eth0`".to_owned()));
    }

    if let (Setting::Given(at, _), [], []) = (&segment, &options.addresses[..], &report.errors[..])
    {
        report.errors.push((*at, "`segment` needs `addresses`".to_owned()));
    }

    if options.units.is_empty() && options.addresses.is_empty() && report.errors.is_empty() {
        report.errors.push((root.at, NO_WORK.to_owned()));
    }

    if options.units.is_empty() {
        options.ttl.get_or_insert(TTL_MIN.as_duration());
    }
    options
}

/// Reads the units, the list of addresses, the check and the fence.
fn read_parts(
    top: &mut Section<'_>,
    root: NodeIndex,
    options: &mut ServiceOptions,
    report: &mut Report,
) {
    let errors_before = report.errors.len();
    options.units = list(top, "units", report, unit_name);
    let has_valid_units = report.errors.len() == errors_before;
    options.addresses.extend(list(top, "addresses", report, address));
    options.check = top.take("check").and_then(|node| check(node, &options.units, report));

    let fence = top.text("fence", report, |text| {
        Fence::named(text).ok_or_else(|| "watchdog, reboot or none".to_owned())
    });
    let mount = options.units.iter().find(|unit| unit.ends_with("mount"));
    match (&fence, mount) {
        (Setting::Absent, Some(mount)) => {
            let text = format!(
                "a service with {mount} needs `fence: reboot` or `fence: watchdog`, which reset \
                 this host if it cannot unmount in time, or `fence: none`, which risks that two \
                 hosts write to the disk"
            );
            report.errors.push((root, text));
        }
        (Setting::Given(at, fence @ (Fence::Reboot | Fence::Watchdog)), _)
            if options.units.is_empty() && has_valid_units =>
        {
            report.errors.push((*at, format!("`fence: {}` needs `units`", fence.name())));
        }
        (Setting::Given(at, Fence::Watchdog), _)
            if options.ttl.is_some_and(|ttl| ttl < WATCHDOG_TTL) =>
        {
            let least = DurationText(WATCHDOG_TTL);
            report.errors.push((*at, format!("`fence: watchdog` needs `ttl: {least}` or more")));
        }
        _ => {}
    }
    options.omits_fence = fence == Setting::Absent;
    options.fence = fence.or(Fence::None);

    let ips = options.addresses.iter().map(|address| address.ip.to_string());
    let parts: Vec<String> = options.units.iter().cloned().chain(ips).collect();
    for (_, part) in parts.iter().enumerate().filter(|(at, part)| parts[..*at].contains(part)) {
        report.errors.push((root, format!("{part} is listed twice")));
    }
}

fn list<T>(
    section: &mut Section<'_>,
    key: &'static str,
    report: &mut Report,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Vec<T> {
    let path = section.path_of(key);
    let most = limits::SERVICE_PARTS_MAX;
    section.take(key).and_then(|it| read_texts(&path, it, report, most, parse)).unwrap_or_default()
}

fn given<T: Clone>(setting: Setting<T>) -> Option<T> {
    setting.given().map(|(_, value)| value.clone())
}

fn check(node: &Node, units: &[String], report: &mut Report) -> Option<CheckOptions> {
    let errors_before = report.errors.len();
    let mut section = Section::open("check", Some(node), report);
    if units.is_empty() {
        section.refuse("grace", "is the time that `units` get to start", report);
    }

    let word = |text: &str| match text.contains('\0') {
        true => Err("text without a null character".to_owned()),
        false => Ok(text.to_owned()),
    };
    let command = list(&mut section, "command", report, word);

    let mut time = |key, least_ms, default_s| {
        let found = section.duration(key, report, (least_ms, HOUR_MS));
        found.or(Span::from_secs(default_s)).as_duration()
    };
    let interval = time("interval", 100, 2);
    let timeout = time("timeout", 100, 2);
    let grace = time("grace", 0, 30);
    let failures = section.number("failures", report, (1, 1_000)).or(3);
    let user = given(section.text("user", report, word));
    section.close(report);

    if command.is_empty() && report.errors.len() == errors_before {
        let text = "`check` needs a line like `command: [curl, -fsS, http://localhost/]`";
        report.errors.push((node.at, text.to_owned()));
    }

    (!command.is_empty()).then_some(CheckOptions {
        command,
        user,
        interval,
        timeout,
        failures,
        grace,
    })
}

fn segment_name(text: &str) -> Result<String, String> {
    is_node_name(text)
        .then(|| text.to_owned())
        .ok_or_else(|| format!("a name with {NODE_NAME_RULE}"))
}

/// Parses the name of a unit. As for systemctl, a name without a type is that of a service.
fn unit_name(text: &str) -> Result<String, String> {
    let has_type = text.rsplit_once('.').is_some_and(|(_, it)| UNIT_TYPES.contains(&it));
    let name = if has_type { text.to_owned() } else { format!("{text}.service") };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || br":-_.\@".contains(&byte);
    let is_name =
        name.len() < 256 && name.bytes().all(is_allowed) && !name.starts_with(['.', '@', '-']);
    if !is_name || name.contains("@.") {
        return Err("the name of a unit, such as nginx.service or srv-data.mount".to_owned());
    }
    if name.starts_with("quorumd-") || name.starts_with("quorumd.") {
        return Err("a unit that does the work, and none of quorumd's own".to_owned());
    }
    Ok(name)
}

/// An empty section is an error, because the address would go to a host without the service.
fn followed(node: &Node, report: &mut Report) -> Option<Followed> {
    let before = report.errors.len();
    let mut section = Section::open("follows", Some(node), report);
    let name = |text: &str| match text {
        "" => Err("text that is not empty".to_owned()),
        _ => Ok(text.to_owned()),
    };
    let found =
        ["election", "lock", "key", "value"].map(|it| given(section.text(it, report, name)));
    section.close(report);
    match found {
        _ if report.errors.len() > before => None,
        [Some(name), None, None, None] => match name.strip_prefix("address/") {
            Some(service) => {
                let text = format!("no host leads {name:?}: write `election: service/{service}`");
                report.errors.push((node.at, text));
                None
            }
            None => Some(Followed::Election(name)),
        },
        [None, Some(name), None, None] => Some(Followed::Lock(name)),
        [None, None, Some(key), value] => Some(Followed::Key { key, value }),
        _ => {
            let text =
                "`follows` needs one of `election`, `lock` and `key`; `value` goes with `key`";
            report.errors.push((node.at, text.to_owned()));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ServiceOptions, String> {
        let path = Path::new("f");
        let read = |root: &Node, _: &Path, report: &mut Report| Some(read(root, report));
        let parsed = yaml::parse(text.as_bytes(), path, path, read);
        parsed.map(|(options, _)| options).map_err(|error| error.to_string())
    }

    #[test]
    fn a_single_address_needs_no_list() {
        let text = "\u{feff}address: FD00::0100\r\ninterface: bond0.7";
        let options = parse(text).unwrap();
        assert_eq!(options.addresses[0].to_string(), "fd00::100/128");
        assert_eq!(options.ttl, Some(Duration::from_millis(2_800)));
        assert_eq!(parse("addresses: [fd00::100]\ninterface: bond0.7"), Ok(options));
    }

    #[test]
    fn a_file_without_work_is_refused() {
        for text in [
            "",
            "\u{feff}\r\n",
            "# nothing",
            "---\n",
            "{}",
            "priority: 1\nttl: 1m\nfence: none",
            "interface: eth0\ncheck: {command: [sleep, 1]}\nfollows: {key: k}",
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("neither `units` nor `addresses`"), "{text:?}: {error}");
        }

        let whole = "ttl: 1m\nunits: [a]";
        for end in 0..whole.len() {
            assert!(parse(&whole[..end]).is_err(), "{:?}", &whole[..end]);
        }
    }

    #[test]
    fn units_need_no_address() {
        let text = "units: [srv-data.mount, postgresql@15-main, php8.2-fpm]\nfence: none\n\
                    check: {command: [sleep, 1]}";
        let options = parse(text).unwrap();
        let units = ["srv-data.mount", "postgresql@15-main.service", "php8.2-fpm.service"];
        assert_eq!((options.units, options.ttl), (units.map(str::to_owned).to_vec(), None));
        assert_eq!(options.check.unwrap().command, ["sleep", "1"]);
    }

    #[test]
    fn errors_have_their_line() {
        for (line, wanted) in [
            ("follows: {}", "needs one of"),
            ("follows: {lock: a, election: a}", "needs one of"),
            ("follows: {lock: a, value: b}", "goes with `key`"),
            ("follows: nginx", "must be a section"),
            ("follows: {election: address/web}", "write `election: service/web`"),
            ("ttl: 2s", "between"),
            ("unts: [a]", "did you mean `units`?"),
            ("segment: a b", "a name with"),
            ("preempt: true", "needs a `priority`"),
            ("priority: -1", "between 0 and 65535"),
            ("replaces: [quorumd-lock@data]", "delete this setting"),
        ] {
            let text = format!("address: 10.0.0.9\ninterface: e\n{line}");
            let error = parse(&text).unwrap_err();
            assert!(error.starts_with("f:3:") && error.contains(wanted), "{error}");
        }
    }

    #[test]
    fn an_invalid_service_is_refused_with_the_reason() {
        for (text, wanted) in [
            ("units: [srv.mount]", "needs `fence: reboot`"),
            ("fence: reboot", "needs `units`"),
            ("fence: watchdog", "needs `units`"),
            ("units: [a]\nfence: watchdog\nttl: 14s", "needs `ttl: 15s`"),
            ("units: nginx", "must be a list"),
            ("units: ['ngin*']", "the name of a unit"),
            ("units: [--all]", "the name of a unit"),
            ("units: [getty@.service]", "the name of a unit"),
            ("units: [quorumd]", "quorumd's own"),
            ("units: [a, a.service]", "listed twice"),
            ("addresses: [10.0.0.9]", "interface: eth0"),
            ("segment: dmz", "needs `addresses`"),
            ("check: {interval: 1s}", "needs a line like `command"),
            ("check: {command: pg_isready -q}", "must be a list"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(wanted), "{text}: {error}");
        }
    }
}
