//! [`JoinHandler`]: answers hosts that ask for a certificate. The node sets its handler after it
//! has started.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::SystemTime;

use crate::pki::Identity;
use crate::wire::{JoinAnswer, JoinRequest};

/// The host that sent a request for a certificate.
#[derive(Clone, Debug)]
pub struct JoinRequester {
    /// The node that the host's certificate names. The certificate is signed by a trusted authority
    /// and is for this cluster. `None` if the host presented no certificate.
    pub identity: Option<Identity>,
    /// The end of that certificate, if it has expired.
    pub expired: Option<SystemTime>,
    /// A value that only the two ends of this connection can derive.
    pub exporter: [u8; 32],
}

/// Decides about requests for certificates. This is a trait because this folder knows nothing about
/// join tokens.
pub trait JoinHandler: Send + Sync {
    /// Returns the answer to one request. The future may be dropped at any await; the host then
    /// asks again.
    fn answer<'a>(
        &'a self,
        requester: JoinRequester,
        request: JoinRequest,
    ) -> Pin<Box<dyn Future<Output = JoinAnswer> + Send + 'a>>;
}

/// Holds the join handler once there is one. The reference is weak because the handler holds the
/// node, and the node holds this slot.
#[derive(Default)]
pub struct JoinHandlerSlot {
    join_handler: RwLock<Option<Weak<dyn JoinHandler>>>,
}

impl JoinHandlerSlot {
    /// Sets the handler that answers all further requests.
    pub fn set(&self, join_handler: Weak<dyn JoinHandler>) {
        *self.join_handler.write().unwrap_or_else(PoisonError::into_inner) = Some(join_handler);
    }

    pub(super) fn join_handler(&self) -> Option<Arc<dyn JoinHandler>> {
        self.join_handler.read().unwrap_or_else(PoisonError::into_inner).as_ref()?.upgrade()
    }
}
