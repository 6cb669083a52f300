//! Requests about the access rules of this host.

use hyper::Method;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{AccessAnswer, AccessCheckAnswer, AccessCheckRequest};

impl Client {
    /// Returns the access rules. Only administrators may request them.
    pub async fn access_rules(&self) -> Result<AccessAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/access")).await
    }

    /// Checks if the access rules allow something, and returns the first rule that does.
    pub async fn check_access(
        &self,
        request: &AccessCheckRequest,
    ) -> Result<AccessCheckAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/access/check").json(request)?).await
    }
}
