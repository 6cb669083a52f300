//! A virtual IP with the length of its prefix, as files spell it.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub(crate) ip: IpAddr,
    pub(super) prefix_length: u8,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_length)
    }
}

/// Parses an address. The error says what is expected.
pub fn address(text: &str) -> Result<Address, String> {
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

    #[test]
    fn only_addresses_of_hosts_are_accepted() {
        let wrong = "10.0.0.0/24 10.0.0.255/24 10.0.0.1/33 10.0.0.1/0 10.0.0.1/ 010.0.0.1 db :: \
                     ff02::1 127.0.0.2 ::ffff:10.0.0.1 10.0.0.1:80";
        wrong.split(' ').for_each(|text| assert!(address(text).is_err(), "{text}"));
        for text in ["10.0.0.255/23", "10.0.0.0/31", "10.0.0.0/32", "fe80::1/64"] {
            assert_eq!(address(text).unwrap().to_string(), text);
        }
    }
}
