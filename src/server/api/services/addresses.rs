//! Handles `/v1/addresses`: which other services have one of a service's virtual IPs.
//!
//! A supervisor may read only its own election, so the daemon searches the others for it.

use http::StatusCode;
use quorumd_client::messages::{
    AddressHolder, AddressesAnswer, ServiceId, ServiceKind, VirtualIps,
};
use quorumd_engine::state::StateMachine;

use super::facts::queue_of;
use super::id_of;
use super::leaders::{self, Leader};
use crate::api::context::Context;
use crate::api::rights::permit::use_queue;
use crate::node::NodeStatus;
use crate::sidecar::http::problem::{ApiError, ApiResult};
use crate::sidecar::http::request::ApiRequest;
use crate::sidecar::http::response::{StoreVersion, json};

/// `GET /v1/addresses/service/{name}`
pub(in crate::api) async fn list(context: &Context, request: ApiRequest) -> ApiResult {
    let own = id_of(&request)?;
    let Some(election) = queue_of(&own).filter(|_| own.kind == ServiceKind::Service) else {
        return Err(ApiError::invalid("only a service file has virtual IPs: write service/NAME"));
    };
    context.permit(&request.subject, vec![use_queue(&election)])?;

    let params = request.params(&["consistency", "ips", "min_revision", "segment"])?;
    let [ips, segment] = ["ips", "segment"].map(|name| params.bytes(name).unwrap_or_default());
    let virtual_ips =
        VirtualIps::parse(&String::from_utf8_lossy(&ips), &String::from_utf8_lossy(&segment));
    let virtual_ips =
        virtual_ips.ok_or_else(|| ApiError::invalid("\"ips\" must be IPs, separated by commas"))?;
    context.wait_until_fresh(params.consistency()?, params.timeout()?).await?;

    let status = context.node.status();
    let holders = holders(&context.node.view().machine, &status, &own, &virtual_ips);
    Ok(json(StatusCode::OK, &AddressesAnswer { holders }, StoreVersion::of(&context.node.view())))
}

fn holders(
    machine: &StateMachine,
    status: &NodeStatus,
    own: &ServiceId,
    wanted: &VirtualIps,
) -> Vec<AddressHolder> {
    let holder = |leader: Leader| {
        let address = virtual_ips_of(machine, &leader)?.conflict(wanted)?.to_string();
        Some(AddressHolder { address, service: leader.id.name, node: leader.node })
    };
    leaders::all(machine, status).filter(|leader| leader.id != *own).filter_map(holder).collect()
}

fn virtual_ips_of(machine: &StateMachine, leader: &Leader) -> Option<VirtualIps> {
    if let Some(virtual_ips) = VirtualIps::from_value(&leader.entry.value) {
        return Some(virtual_ips);
    }

    // A supervisor of 0.7.0 claims nothing, and its entry may be adopted after a maintenance.
    leader.report(machine)?.file?.listed_addresses()
}
