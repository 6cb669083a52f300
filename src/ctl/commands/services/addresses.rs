//! The table of virtual IPs in `quorumctl status`.

use quorumd_client::ServiceView;
use quorumd_support::terminal::escaped;
use serde::Serialize;

use crate::output::table;

/// Where the virtual IP of a service is.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Location {
    name: String,
    /// The address with its interface, and the node that has it. `None`: no host has it.
    address: Option<String>,
    node: Option<String>,
    /// True if nobody knows whether that node still has it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unreachable: bool,
    /// The nodes that would get it next, in their order.
    next: Vec<String>,
}

pub(crate) fn locations(services: &[ServiceView]) -> Vec<Location> {
    let location = |service: &ServiceView| {
        let address = escaped(service.address.as_ref()?.as_bytes());
        let node = service.hosts.first().cloned();
        Some(Location {
            name: escaped(service.name.as_bytes()),
            address: node.is_some().then_some(address),
            node,
            unreachable: service.unreachable_holder().is_some(),
            next: service.standbys.clone(),
        })
    };
    services.iter().filter_map(location).collect()
}

/// Returns `None` if there are no addresses.
pub(crate) fn locations_table(all: &[Location]) -> Option<String> {
    let mut rows = vec![["ADDRESS", "ON", "AS", "NEXT"].map(str::to_owned).to_vec()];
    rows.extend(all.iter().map(|it| {
        let doubt = if it.unreachable { " (unreachable)" } else { "" };
        let node = format!("{}{doubt}", it.node.as_deref().unwrap_or("no host"));
        vec![it.name.clone(), node, it.address.clone().unwrap_or_default(), it.next.join(", ")]
    }));
    (!all.is_empty()).then(|| table(&rows))
}
