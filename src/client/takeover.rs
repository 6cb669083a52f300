//! Requests that take a lock, an election or leases from a holder that may still work.

use hyper::Method;

use super::call::{Call, Client, WriteOptions};
use super::error::Error;
use super::lease::RevokeScope;
use super::messages::{HexId, TakeoverAnswer};

/// What an operator takes over.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub enum TakeoverTarget<'a> {
    Election { name: &'a [u8], token: u64 },
    Lease(HexId),
    Lock { name: &'a [u8], token: u64 },
    User { uid: u32, scope: RevokeScope },
}

impl TakeoverTarget<'_> {
    fn call(self, method: Method) -> Call {
        let call = Call::new(method, "/v1/takeover");
        match self {
            Self::Election { name, token } => {
                call.query("election", name).query("token", token.to_string())
            }
            Self::Lease(lease) => call.query("lease", lease.to_string()),
            Self::Lock { name, token } => {
                call.query("lock", name).query("token", token.to_string())
            }
            Self::User { uid, scope } => call
                .query("uid", uid.to_string())
                .query_if("locks", scope == RevokeScope::WithLocks),
        }
    }
}

impl Client {
    /// Stops the renewals and extensions of the target, which then ends by itself.
    #[doc(hidden)]
    pub async fn begin_takeover(
        &self,
        target: TakeoverTarget<'_>,
        options: &WriteOptions,
    ) -> Result<TakeoverAnswer, Error> {
        self.json(&target.call(Method::POST).write(options)).await
    }

    /// Returns what is left of a takeover.
    #[doc(hidden)]
    pub async fn takeover(&self, target: TakeoverTarget<'_>) -> Result<TakeoverAnswer, Error> {
        self.json(&target.call(Method::GET)).await
    }
}
