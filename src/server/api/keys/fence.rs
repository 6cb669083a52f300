//! Reads the lock or election that a write names. The state machine decides if its token holds.

use quorumd_base::{Token, limits};
use quorumd_engine::state::{Fence, QueueKind, QueueName};

use crate::api::rights::permit::use_queue;
use crate::host::RequiredRight;
use crate::sidecar::http::params::Params;
use crate::sidecar::http::problem::ApiError;

pub const PARAMETERS: &[&str] = &["lock", "election", "token"];

/// Returns the fence in a query. Half a fence is an error, because the write would go unprotected.
pub fn parse(params: &Params<'_>) -> Result<Option<Box<Fence>>, ApiError> {
    let (kind, name, token) =
        match (params.bytes("lock"), params.bytes("election"), params.number("token")?) {
            (None, None, None) => return Ok(None),
            (Some(name), None, Some(token)) => (QueueKind::Lock, name, token),
            (None, Some(name), Some(token)) => (QueueKind::Election, name, token),
            _ => {
                let detail = "a fenced write needs \"token\", and either \"lock\" or \"election\"";
                return Err(ApiError::invalid(detail));
            }
        };

    let what = "the name of the lock or election";
    if name.is_empty() {
        return Err(ApiError::invalid(format!("{what} is empty")));
    }
    if name.len() > limits::NAME_BYTES_MAX {
        return Err(ApiError::too_large(what, limits::NAME_BYTES_MAX, "bytes"));
    }
    Ok(Some(Box::new(Fence { queue: QueueName { kind, name }, token: Token(token) })))
}

/// Adds the right to the fence's name. The token may be another user's: it only restricts a write.
pub fn with_right(mut wanted: Vec<RequiredRight>, fence: Option<&Fence>) -> Vec<RequiredRight> {
    wanted.extend(fence.map(|fence| use_queue(&fence.queue)));
    wanted
}
