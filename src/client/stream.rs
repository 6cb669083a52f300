//! Reads the messages of a stream.

use std::marker::PhantomData;

use serde::de::DeserializeOwned;

use super::call::{Call, Client, message};
use super::connection::Lines;
use super::error::Error;

/// A stream of messages from the daemon. Dropping it closes its connection.
pub struct Messages<T>(Lines, PhantomData<T>);

impl<T: DeserializeOwned> Messages<T> {
    /// Returns the next message, or `None` when the stream has ended. This future may be dropped at
    /// any time.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        self.0.next().await?.map(|line| message(&line)).transpose()
    }
}

impl Client {
    pub(super) async fn messages<T>(&self, call: &Call) -> Result<Messages<T>, Error> {
        Ok(Messages(self.stream(call).await?, PhantomData))
    }
}
