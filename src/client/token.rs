//! Requests about join tokens, for administrators.

use std::time::Duration;

use hyper::Method;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{
    DurationText, JoinView, JoinsAnswer, TokenAnswer, TokenRequest, TokenView, TokensAnswer,
};

impl Client {
    /// Creates a join token. If the response is lost, an unknown token may exist until it expires.
    pub async fn create_token(&self, request: &TokenRequest) -> Result<TokenAnswer, Error> {
        self.create_token_for(1, request).await
    }

    /// Creates a join token that admits several hosts, as learners.
    pub async fn create_token_for(
        &self,
        hosts: u32,
        request: &TokenRequest,
    ) -> Result<TokenAnswer, Error> {
        let call = Call::new(Method::POST, "/v1/tokens")
            .query_some("hosts", (hosts != 1).then_some(hosts));
        self.json(&call.json(request)?).await
    }

    /// Creates a join token that does not expire. It admits any number of learners, each of which
    /// is removed when it has not responded for the time `silence`.
    pub async fn create_ephemeral_token(&self, silence: Duration) -> Result<TokenAnswer, Error> {
        let call = Call::new(Method::POST, "/v1/tokens")
            .query_some("ephemeral", Some(DurationText(silence)));
        self.json(&call.json(&TokenRequest::default())?).await
    }

    /// Returns the join tokens that the cluster still remembers.
    pub async fn tokens(&self) -> Result<TokensAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/tokens")).await
    }

    /// Revokes a join token, and cancels its pending joins. Hosts that are members stay members.
    pub async fn revoke_token(&self, id: &str) -> Result<TokenView, Error> {
        self.json(&Call::new(Method::DELETE, "/v1/tokens/").name(id.as_bytes())).await
    }

    /// Returns the hosts that have used a token, but are not members yet.
    pub async fn joins(&self) -> Result<JoinsAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/joins")).await
    }

    /// Cancels the pending join of a host, so that it is not added when its daemon starts.
    pub async fn cancel_join(&self, name: &str) -> Result<JoinView, Error> {
        self.json(&Call::new(Method::DELETE, "/v1/joins/").name(name.as_bytes())).await
    }
}
