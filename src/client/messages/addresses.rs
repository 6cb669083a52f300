//! The virtual IPs that the candidates of a service claim, and the JSON that says who has them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The other services that have one of the requested virtual IPs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AddressesAnswer {
    /// One entry for each service, ordered by name.
    pub holders: Vec<AddressHolder>,
}

/// A service whose leader has a virtual IP, or may be about to add it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AddressHolder {
    /// The lowest of the requested IPs that the service has.
    pub address: String,
    /// The name of the service.
    pub service: String,
    /// The host of its leader. Null if that is unknown.
    pub node: Option<String>,
}

/// The virtual IPs of a candidate. They are in the value of its queue entry, so its right to them
/// begins and ends with the leadership, and a failover needs no further write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VirtualIps {
    /// The IPs, without their prefix lengths.
    pub ips: BTreeSet<IpAddr>,
    /// The network in which the IPs are unique. Empty: the default one.
    pub segment: String,
}

impl VirtualIps {
    /// Parses IPs that are separated by commas.
    pub fn parse(ips: &str, segment: &str) -> Option<Self> {
        let ips = ips.split(',').map(|ip| ip.trim().parse().ok()).collect::<Option<_>>()?;
        Some(Self { ips, segment: segment.to_owned() })
    }

    /// Returns the IPs as [`parse`](Self::parse) takes them.
    pub fn ip_list(&self) -> String {
        Vec::from_iter(self.ips.iter().map(IpAddr::to_string)).join(",")
    }

    /// Returns the value of a queue entry, such as `web1 addresses=10.0.0.100 segment=dmz`.
    pub fn to_value(&self, host: &str) -> String {
        match (self.ips.is_empty(), self.segment.as_str()) {
            (true, _) => host.to_owned(),
            (false, "") => format!("{host} addresses={}", self.ip_list()),
            (false, segment) => format!("{host} addresses={} segment={segment}", self.ip_list()),
        }
    }

    /// Returns the virtual IPs in the value of a queue entry, if it has any.
    pub fn from_value(value: &[u8]) -> Option<Self> {
        let value = str::from_utf8(value).ok()?;
        let field = |name| value.split(' ').skip(1).find_map(|word| word.strip_prefix(name));
        Self::parse(field("addresses=")?, field("segment=").unwrap_or_default())
    }

    /// Returns the lowest IP that must not be on the hosts of both lists at once.
    pub fn conflict(&self, other: &Self) -> Option<IpAddr> {
        self.ips.intersection(&other.ips).next().copied().filter(|_| self.segment == other.segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn virtual_ips(value: &str) -> VirtualIps {
        VirtualIps::from_value(value.as_bytes()).unwrap()
    }

    /// Daemons of other versions read these values.
    #[test]
    fn a_value_has_the_host_and_then_the_claim() {
        for value in ["a addresses=10.0.0.1", "a addresses=10.0.0.1,fd00::1 segment=dmz"] {
            assert_eq!(virtual_ips(value).to_value("a"), value);
        }
        assert_eq!(VirtualIps::default().to_value("a"), "a");
        for value in ["", "a", "a 10.0.0.1", "a addresses=", "a addresses=db"] {
            assert_eq!(VirtualIps::from_value(value.as_bytes()), None, "{value}");
        }
    }

    #[test]
    fn claims_conflict_if_they_share_any_ip_in_one_segment() {
        let own = virtual_ips("a addresses=10.0.0.1,fd00::1");
        for (other, wanted) in [
            ("b addresses=10.0.0.2,FD00:0::1", Some("fd00::1")),
            ("b addresses=10.0.0.10", None),
            ("b addresses=10.0.0.1 segment=dmz", None),
        ] {
            assert_eq!(own.conflict(&virtual_ips(other)), wanted.map(|ip| ip.parse().unwrap()));
        }
    }
}
