//! Requests about the cluster's certificate authority (CA), for administrators.

use hyper::Method;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{CaAnswer, CaFinishRequest};

impl Client {
    /// Returns what this node knows about the CA, its rotation and all certificates.
    pub async fn ca(&self) -> Result<CaAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/ca")).await
    }

    /// Starts a rotation, which replaces the CA with a new one. This node must have the CA key. The
    /// rotation then proceeds automatically.
    pub async fn rotate_ca(&self) -> Result<CaAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/ca/rotate")).await
    }

    /// Like [`rotate_ca`](Self::rotate_ca), even if that invalidates the tokens of agents.
    pub async fn rotate_ca_despite_agents(&self) -> Result<CaAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/ca/rotate").query_if("force", true)).await
    }

    /// Ends the current phase of a rotation although some members have not completed it.
    pub async fn force_ca(&self) -> Result<CaAnswer, Error> {
        let request = CaFinishRequest { force: true };
        self.json(&Call::new(Method::POST, "/v1/ca/finish").json(&request)?).await
    }
}
