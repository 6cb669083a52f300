//! Reads the file of an address. Every mistake is reported with its line.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::interface::interface_name;
use super::lifetime::TTL_MIN;
use crate::support::yaml::{self, ConfigError, Finding, Node, Report, Section, Setting, Value};

const TTL_MAX_MS: u64 = 3_600_000;

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressOptions {
    pub(crate) address: Address,
    pub(crate) interface: String,
    /// `None`: any host may have the address.
    pub(crate) follows: Option<Followed>,
    pub(crate) ttl: Duration,
    pub(crate) priority: u16,
    pub(crate) preempts: bool,
}

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) ip: IpAddr,
    pub(super) prefix_length: u8,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_length)
    }
}

/// What decides which host may have the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Followed {
    Election(String),
    /// `value` stands for this host. `None`: the name of its node does.
    Key {
        key: String,
        value: Option<String>,
    },
    Lock(String),
}

/// Returns the content of the file, and warnings.
pub(crate) fn load(path: &Path) -> Result<(AddressOptions, Vec<Finding>), ConfigError> {
    yaml::load(path, |root, _, report| read(root, report))
}

fn read(root: &Node, report: &mut Report) -> Option<AddressOptions> {
    let mut top = Section::open("", Some(root), report);
    let address = top.text("address", report, address);
    let interface = top.text("interface", report, interface_name);
    let follows = top.take("follows").and_then(|node| followed(node, report));
    let ttl = top.duration("ttl", report, (TTL_MIN.as_millis(), TTL_MAX_MS)).or(TTL_MIN);
    let priority = top.number("priority", report, (0, u16::MAX.into())).or(0);
    let preempts = top.value("preempt", report, |value| match value {
        Value::Bool(value) => Ok(*value),
        _ => Err("true or false".to_owned()),
    });
    top.close(report);
    if let (Setting::Given(at, true), 0, []) = (&preempts, priority, &report.errors[..]) {
        report.errors.push((*at, "`preempt` needs a `priority` above 0".to_owned()));
    }
    let mut missing = |line| report.errors.push((root.at, format!("add a line like `{line}`")));
    if address == Setting::Absent {
        missing("address: 10.0.0.100");
    }
    if interface == Setting::Absent {
        missing("interface: eth0");
    }
    Some(AddressOptions {
        address: given(address)?,
        interface: given(interface)?,
        follows,
        ttl: ttl.as_duration(),
        priority: u16::try_from(priority).expect("its limit was checked"),
        preempts: preempts.or(false),
    })
}

fn given<T: Clone>(setting: Setting<T>) -> Option<T> {
    setting.given().map(|(_, value)| value.clone())
}

/// An empty section is a mistake, because the address would go to a host without the service.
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
        [Some(name), None, None, None] => Some(Followed::Election(name)),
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

fn address(text: &str) -> Result<Address, String> {
    let expected = || "the address of one host, such as 10.0.0.100/24 or fd00::100".to_owned();
    let (ip, length) = text.split_once('/').map_or((text, None), |(ip, it)| (ip, Some(it)));
    let ip: IpAddr = ip.parse().map_err(|_| expected())?;
    let bits = if ip.is_ipv4() { 32 } else { 128 };
    let length = length.map_or(Some(bits), |length| length.parse().ok());
    let prefix_length = length.filter(|length| (1..=bits).contains(length)).ok_or_else(expected)?;
    let is_special = match ip {
        IpAddr::V4(ip) if prefix_length < 31 => {
            let hosts = u32::MAX >> prefix_length;
            [0, hosts].contains(&(ip.to_bits() & hosts))
        }
        IpAddr::V4(ip) => ip.is_broadcast(),
        IpAddr::V6(ip) => ip.to_ipv4_mapped().is_some(),
    };
    if is_special || ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() {
        return Err(expected());
    }
    Ok(Address { ip, prefix_length })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<AddressOptions, String> {
        let path = Path::new("f");
        let parsed = yaml::parse(text.as_bytes(), path, path, |root, _, it| read(root, it));
        parsed.map(|(options, _)| options).map_err(|error| error.to_string())
    }

    #[test]
    fn two_lines_are_enough() {
        let options = parse("\u{feff}address: FD00::0100\r\ninterface: bond0.7").unwrap();
        assert_eq!(options.address.to_string(), "fd00::100/128");
        assert_eq!((options.ttl.as_millis(), options.follows), (2_800, None));
    }

    #[test]
    fn only_addresses_of_hosts_are_accepted() {
        let wrong = "10.0.0.0/24 10.0.0.255/24 10.0.0.1/33 10.0.0.1/0 10.0.0.1/ 010.0.0.1 db :: \
                     ff02::1 127.0.0.2 ::ffff:10.0.0.1 10.0.0.1:80";
        wrong.split(' ').for_each(|text| assert!(address(text).is_err(), "{text}"));
        for text in ["10.0.0.255/23", "10.0.0.0/31", "10.0.0.0/32", "fe80::1/64"] {
            assert_eq!(address(text).unwrap().to_string(), text);
        }
    }

    #[test]
    fn mistakes_have_their_line() {
        for (line, wanted) in [
            ("follows: {}", "needs one of"),
            ("follows: {lock: a, election: a}", "needs one of"),
            ("follows: {lock: a, value: b}", "goes with `key`"),
            ("follows: nginx", "must be a section"),
            ("ttl: 2s", "between"),
            ("preempt: true", "needs a `priority`"),
            ("priority: -1", "between 0 and 65535"),
        ] {
            let error = parse(&format!("address: 10.0.0.9\ninterface: e\n{line}")).unwrap_err();
            assert!(error.starts_with("f:3:") && error.contains(wanted), "{error}");
        }
        assert_eq!(parse("# nothing").unwrap_err().matches("add a line").count(), 2);
    }
}
