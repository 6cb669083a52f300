//! A key with a JSON value that several hosts change, without losing each other's changes.

use std::time::Duration;

use bytes::Bytes;
use quorumd_client::{Client, Code, PutCondition, PutOptions, WriteOptions};
use quorumd_supervisor::exit::{FAILED, Failure};
use quorumd_support::terminal::escaped;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// How long a write is retried until its outcome is known.
const RETRY_FOR: Duration = Duration::from_secs(10);

pub(super) struct JsonKey<'a> {
    pub(super) client: &'a Client,
    pub(super) name: Bytes,
}

impl JsonKey<'_> {
    /// Returns the value, which is the default while the key does not exist.
    pub(super) async fn read<T: Default + DeserializeOwned>(&self) -> Result<T, Failure> {
        Ok(self.read_for_update().await?.0)
    }

    /// Changes the value, and returns the result of `change`, which is called again if somebody
    /// else has written meanwhile.
    pub(super) async fn update<T, R>(&self, change: impl Fn(&mut T) -> R) -> Result<R, Failure>
    where
        T: Clone + Default + DeserializeOwned + PartialEq + Serialize,
    {
        loop {
            let (before, condition) = self.read_for_update::<T>().await?;
            let mut value = before.clone();
            let result = change(&mut value);
            if value == before {
                return Ok(result);
            }
            let json = serde_json::to_vec(&value).map_err(std::io::Error::from)?;
            let write = WriteOptions::retrying(RETRY_FOR);
            let options = PutOptions { condition, lease: None, write };
            match self.client.put_with(&self.name, json, &options).await {
                Ok(_) => return Ok(result),
                Err(error) if error.code() == Some(Code::PreconditionFailed) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn read_for_update<T>(&self) -> Result<(T, PutCondition), Failure>
    where
        T: Default + DeserializeOwned,
    {
        let found = self.client.get(&self.name).await.map_err(Failure::from);
        let Some(record) = found.map_err(Failure::into_read_failure)? else {
            return Ok((T::default(), PutCondition::Absent));
        };
        let value = serde_json::from_slice(&record.value.unwrap_or_default()).map_err(|error| {
            let name = escaped(&self.name);
            let advice = "inspect it with `quorumctl get`, and delete it to start afresh";
            Failure::new(
                FAILED,
                format!("the key \"{name}\" has a foreign value ({error}): {advice}"),
            )
        })?;
        Ok((value, PutCondition::Revision(record.mod_revision)))
    }
}
