//! Alarms of the etcd-compatible API. An alarm that an administrator raises is stored as a key, and
//! stops writes through that API on all nodes. The alarm for a full store is not stored, because it
//! clears by itself.

use bytes::Bytes;
use quorumd_client::messages::HealthNote;
use quorumd_client::messages::health::HealthCode;
use quorumd_engine::state::{Condition, Operation, Outcome, Selection};

use super::call::Call;
use super::wire::fault::{CORRUPT, Fault, STORE_FULL};
use super::wire::messages::{ALARM_TYPES, AlarmMember, AlarmRequest, AlarmResponse};
use crate::host::RequiredRight;
use crate::node::Node;

/// The key of an alarm continues with its type, a slash, and the member in hexadecimal.
const PREFIX: &str = "_alarms/";

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

const ANY: i32 = 0;
const NO_SPACE: i32 = 1;
const CORRUPTION: i32 = 2;

pub(super) async fn alarm(call: Call, request: AlarmRequest) -> Result<AlarmResponse, Fault> {
    let named = AlarmMember { memberID: request.memberID, alarm: request.alarm };
    let key = Bytes::from(format!("{PREFIX}{}/{:x}", named.alarm, named.memberID));
    let response = |alarms| Ok(AlarmResponse { header: Some(call.current()), alarms });

    let condition = Condition::None;
    let operation = match (request.action, named.alarm) {
        (GET, wanted) => {
            return response(all(&call).filter(|it| [ANY, it.alarm].contains(&wanted)).collect());
        }
        (ACTIVATE, NO_SPACE | CORRUPTION) => {
            Operation::Put { key, value: Bytes::new(), lease: None, condition }
        }
        (DEACTIVATE, _) if raised(&call).contains(&named) => {
            Operation::Delete { selection: Selection::Key(key), condition }
        }
        _ => return response(Vec::new()),
    };

    call.permit(vec![RequiredRight::Admin])?;
    match call.submit(operation).await? {
        Outcome::Deleted { deleted: 0, .. } => response(Vec::new()),
        _ => response(vec![named]),
    }
}

/// Returns the raised alarms, and that of this node if it is full.
pub(super) fn all(call: &Call) -> impl Iterator<Item = AlarmMember> {
    let status = call.context.node.status();
    let raised = raised(call);
    let is_full = status.replica.disk_full || status.live_bytes >= status.store_bytes_max;
    let own = AlarmMember { memberID: status.replica.node.get(), alarm: NO_SPACE };
    (is_full && !raised.contains(&own)).then_some(own).into_iter().chain(raised)
}

/// Returns the alarms that administrators have raised.
pub(super) fn raised(call: &Call) -> Vec<AlarmMember> {
    raised_on(&call.context.node)
}

/// Describes a raised alarm for the status of the node.
pub(crate) fn alarm_note(node: &Node) -> Option<HealthNote> {
    let detail = format!("the alarm {} was raised", name(raised_on(node).first()?));
    Some(HealthCode::EtcdAlarm.note(detail))
}

fn raised_on(node: &Node) -> Vec<AlarmMember> {
    let parse = |key: &[u8]| {
        let (alarm, member) = str::from_utf8(key).ok()?.strip_prefix(PREFIX)?.split_once('/')?;
        Some(AlarmMember {
            memberID: u64::from_str_radix(member, 16).ok()?,
            alarm: alarm.parse().ok()?,
        })
    };
    let view = node.view();
    let keys = Selection::Prefix(PREFIX.into());
    let records = view.machine.records(&keys, None, view.machine.revision());
    records.into_iter().flatten().filter_map(|record| parse(&record.key)).collect()
}

pub(super) fn name(alarm: &AlarmMember) -> &'static str {
    usize::try_from(alarm.alarm).ok().and_then(|at| ALARM_TYPES.get(at)).unwrap_or(&"NONE")
}

/// Refuses a put or a new lease while any alarm is raised.
pub(super) fn check_growth(call: &Call) -> Result<(), Fault> {
    match raised(call).iter().map(|it| it.alarm).max() {
        None => Ok(()),
        Some(NO_SPACE) => Err(STORE_FULL),
        Some(_) => Err(CORRUPT),
    }
}

/// Refuses a request that frees space only while the store is said to be corrupt.
pub(super) fn check_removal(call: &Call) -> Result<(), Fault> {
    check_growth(call).or_else(|fault| if fault == STORE_FULL { Ok(()) } else { Err(fault) })
}
