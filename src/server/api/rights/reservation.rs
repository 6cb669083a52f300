//! Checks the values of keys under `_access/`, which reserve names for certain nodes.
//!
//! The leader parses these values and expects a single form. `replica/` decides what a reservation
//! allows.

use bytes::Bytes;
use quorumd_base::{
    DRAINED_KEY, KeyRange, MOVE_PREFIX, NamePattern, PAUSE_PREFIX, Token, is_reserved_prefix,
    limits,
};
use quorumd_client::messages::Reservation;
use quorumd_engine::replica::{Origin, Reservations};
use quorumd_engine::state::{Condition, Operation, QueueKind, QueueName, Selection};
use quorumd_support::os::without_byte_order_mark;

use crate::api::context::Context;
use crate::host::RequiredRight;
use crate::sidecar::http::problem::ApiError;

const PREFIX: &[u8] = b"_access/";

/// Returns the name of the reservation if the key contains one.
pub fn name(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(PREFIX)
}

/// Refuses keys that callers must not write. Reservations, pauses, moves and drains are allowed.
pub fn check_writable_key(context: &Context, key: &[u8]) -> Result<(), ApiError> {
    let is_below = |prefix: &str| key.len() > prefix.len() && key.starts_with(prefix.as_bytes());
    let places_services = is_below(MOVE_PREFIX) || key == DRAINED_KEY.as_bytes();
    if places_services || is_below(PAUSE_PREFIX) {
        return context.check_key(key);
    }
    let Some(name) = name(key) else { return context.check_written_key(key) };
    let letter = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    match (1..=limits::RESERVATION_NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(letter)
    {
        true => Ok(()),
        false => Err(ApiError::invalid(
            "the name of a reservation has 1 to 63 letters, digits, \"-\", \"_\" or \".\"",
        )),
    }
}

/// Returns false if no caller on this node can use a right, because its name is reserved for the
/// daemons or for other nodes. Applies the leader's rule to an operation that needs this right.
pub fn is_free(context: &Context, wanted: &RequiredRight) -> bool {
    let delete = |selection| Operation::Delete { selection, condition: Condition::None };
    let release = |kind, name: &Bytes| {
        let queue = QueueName { kind, name: name.clone() };
        Operation::Release { queue, token: Token(0), by: None }
    };
    let operation = match wanted {
        RequiredRight::Lease | RequiredRight::Read(_) => return true,
        RequiredRight::Admin => Operation::AbortRestore { id: 0 },
        RequiredRight::Campaign(name) => release(QueueKind::Election, name),
        RequiredRight::Lock(name) => release(QueueKind::Lock, name),
        RequiredRight::Write(KeyRange::Key(key)) if check_writable_key(context, key).is_ok() => {
            delete(Selection::Key(key.clone()))
        }
        RequiredRight::Write(KeyRange::Prefix(prefix)) if !is_reserved_prefix(prefix) => {
            delete(Selection::Prefix(prefix.clone()))
        }
        RequiredRight::Write(_) => return false,
    };

    let status = context.node.status();
    let node = status.replica.node;
    let term = status.replica.term;
    let votes = status.replica.members.iter().any(|member| member.node == node && member.voter);
    let origin = Origin { node, name: Some(&status.name), votes, leads: false, term }
        .or_agent(context.agent.as_ref().map(|agent| agent.id));
    let view = context.node.view();
    Reservations::read(&view.machine).allow(origin, &operation, &view.machine)
}

/// Returns an error that names a reservation which keeps this node from using a right.
pub fn refusal(context: &Context, wanted: &RequiredRight) -> Option<ApiError> {
    if is_free(context, wanted) {
        return None;
    }

    if context.agent.is_some() {
        return Some(ApiError::forbidden(
            "the name is reserved for members, and nothing was applied",
        ));
    }

    let overlaps = |patterns: &[String], range: &KeyRange| {
        let mut patterns = patterns.iter().filter_map(|text| NamePattern::parse(text).ok());
        patterns.any(|pattern| pattern.part_of(range).is_some())
    };
    let own = KeyRange::Key(Bytes::from(context.node.status().name.clone()));
    let all = Selection::Prefix(Bytes::from_static(PREFIX));
    let machine = &context.node.view().machine;

    machine.records(&all, None, machine.revision()).into_iter().flatten().find_map(|record| {
        let Reservation { nodes, write, lock, campaign, .. } =
            serde_json::from_slice(&record.value).ok()?;
        let is_reserved = match wanted {
            RequiredRight::Campaign(name) => overlaps(&campaign, &KeyRange::Key(name.clone())),
            RequiredRight::Lock(name) => overlaps(&lock, &KeyRange::Key(name.clone())),
            RequiredRight::Write(range) => overlaps(&write, range),
            RequiredRight::Admin | RequiredRight::Lease | RequiredRight::Read(_) => false,
        };
        (is_reserved && !overlaps(&nodes, &own)).then(|| {
            ApiError::forbidden(format!(
                "the name is reserved for other nodes by {}, and nothing was applied: send the \
                 request through {}, or change the reservation",
                String::from_utf8_lossy(&record.key),
                nodes.join(" or ")
            ))
        })
    })
}

/// Returns a reservation in the form that is stored, from the JSON that a caller sent.
pub fn canonical(context: &Context, value: &[u8]) -> Result<Bytes, ApiError> {
    let max = limits::RESERVATION_BYTES_MAX;
    if value.len() > max {
        return Err(ApiError::too_large("a reservation", max, "bytes"));
    }

    let reservation: Reservation = serde_json::from_slice(without_byte_order_mark(value))
        .map_err(|error| ApiError::invalid(format!("the reservation is invalid: {error}")))?;
    let Reservation { nodes, write, lock, campaign, admin } = &reservation;

    let mut parsed = Vec::new();
    for (field, list) in
        [("nodes", nodes), ("write", write), ("lock", lock), ("campaign", campaign)]
    {
        for text in list {
            let pattern = NamePattern::parse(text);
            let pattern = pattern.map_err(|why| ApiError::invalid(format!("{field:?}: {why}")))?;
            if text.chars().any(char::is_control) {
                return Err(ApiError::invalid(format!("{field:?} contains a control character")));
            }
            if field == "nodes" {
                parsed.push(pattern);
            }
        }
    }

    if nodes.is_empty() {
        return Err(ApiError::invalid("\"nodes\" is empty: no node could use the names"));
    }
    if write.is_empty() && lock.is_empty() && campaign.is_empty() && !admin {
        return Err(ApiError::invalid("the reservation contains no names to reserve"));
    }

    // If administration were reserved for other nodes only, this node could never undo it.
    let own = KeyRange::Key(Bytes::from(context.node.status().name.clone()));
    if *admin && !parsed.iter().any(|pattern| pattern.covers(&own)) {
        return Err(ApiError::precondition_unmet(
            "this node could no longer administer the cluster: send the request through a node \
             that \"nodes\" contains",
        ));
    }

    let text = serde_json::to_vec(&reservation).expect("the types of the API can be serialized");
    Ok(Bytes::from(text))
}
