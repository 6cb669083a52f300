//! Finds the address of a learner whose configuration has none.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

use crate::node::saved_ips;
use crate::peer::transport::own_ips::{is_local, source_for};

/// Returns the address at which the voters should dial this host: its last one, or else the IP
/// address from which it reaches them. Only a host that has never had an address waits for DNS.
pub(super) fn find(
    data_dir: &Path,
    last_address: Option<String>,
    voters: &BTreeMap<String, String>,
    port: u16,
) -> Option<String> {
    let ip_of = |address: &String| address.parse().ok().map(|it: SocketAddr| it.ip());
    let last_ip = last_address.as_ref().and_then(ip_of);

    let ip = last_ip.filter(|ip| is_local(*ip)).or_else(|| {
        let known = voters.values().filter_map(ip_of).chain(saved_ips(data_dir).into_values());
        // The voters have reached the last address, so the route to it probably leads to them too.
        known.chain(last_ip).find_map(source_for)
    });
    if ip.is_none() && last_address.is_some() {
        return last_address;
    }

    let resolved = voters.values().filter_map(|address| address.to_socket_addrs().ok());
    let ip = ip.or_else(|| resolved.flatten().find_map(|voter| source_for(voter.ip())))?;
    Some(SocketAddr::new(ip, port).to_string())
}
