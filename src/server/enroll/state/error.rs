//! Errors of requests about tokens and certificates.

use quorumd_engine::replica::RequestError;

/// The reason why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnrollError {
    /// The request is invalid. The message says what is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The store could not be read or changed, or the outcome is unknown.
    #[error("{0}")]
    Request(#[from] RequestError),
    /// No token has this id.
    #[error("there is no such token: it expired and was deleted, or never existed")]
    TokenNotFound,
    /// The request is not possible in the current state of the cluster. The message says why, and
    /// what to do.
    #[error("{0}")]
    Unmet(String),
}
