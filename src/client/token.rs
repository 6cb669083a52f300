//! Requests about join tokens, for administrators.

use hyper::Method;

use super::call::{Call, Client};
use super::error::Error;
use super::messages::{TokenAnswer, TokenRequest, TokenView, TokensAnswer};

impl Client {
    /// Creates a join token. If the answer is lost, an unknown token may exist until it expires.
    pub async fn create_token(&self, request: &TokenRequest) -> Result<TokenAnswer, Error> {
        self.json(&Call::new(Method::POST, "/v1/tokens").json(request)?).await
    }

    /// Returns the join tokens that the cluster still remembers.
    pub async fn tokens(&self) -> Result<TokensAnswer, Error> {
        self.json(&Call::new(Method::GET, "/v1/tokens")).await
    }

    /// Revokes a join token. Has no effect if a host has already used it.
    pub async fn revoke_token(&self, id: &str) -> Result<TokenView, Error> {
        self.json(&Call::new(Method::DELETE, "/v1/tokens/").name(id.as_bytes())).await
    }
}
