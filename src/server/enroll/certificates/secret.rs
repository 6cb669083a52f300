//! Keeps the CA key of a voter and its secret file in step.
//!
//! A rotation leaves the new key on one voter, and no daemon ever sends it. The other voters get it
//! when an operator replaces their secret files.

use std::path::Path;

use quorumd_base::log;
use quorumd_support::os::create_directories;

use crate::pki::{Authority, Credentials, Pin, PkiError, read_pem};

/// Returns the CA of the secret file if it has signed this node's certificate.
fn current(file: &Path, own: &Credentials) -> Result<Option<Authority>, PkiError> {
    let secret = Authority::load_secret(file)?;
    Ok((own.issuer() == Some(secret.pin())).then_some(secret))
}

/// Says why this voter could not return with its secret file after the loss of its data.
pub(crate) fn warning(file: &Path, own: &Credentials) -> Option<String> {
    match current(file, own) {
        Ok(Some(_)) => None,
        Ok(None) => Some(format!(
            "{} is not the current secret of this cluster: replace it with the output of `quorumd \
             secret --current -` on a voter that `quorumctl ca status` lists as holding the key; \
             if no host has it any more, see \"The CA key is lost\" in docs/operations/recovery.md",
            file.display()
        )),
        Err(error) => Some(format!("the secret file cannot be read: {error}")),
    }
}

/// Copies the key of a current secret to the `directory` of the CA, unless it is there.
pub(super) fn adopt(
    file: &Path,
    directory: &Path,
    roots: &Path,
    own: &Credentials,
) -> Result<(), PkiError> {
    // A trusted key may be the only copy of the next CA, so it is never overwritten.
    let key = Authority::load(directory);
    let trusted = Pin::of_pem(&read_pem(roots)?);
    let is_trusted = key.is_ok_and(|it| trusted.contains(&it.pin()));
    if is_trusted || directory.join("next").exists() {
        return Ok(());
    }
    let Some(secret) = current(file, own)? else { return Ok(()) };

    create_directories(directory, 0o700)
        .map_err(|source| PkiError::File { path: directory.to_owned(), source })?;
    secret.replace(directory)?;
    log::info!(file = %file.display(), "this voter signs with the key of a new secret");
    Ok(())
}
