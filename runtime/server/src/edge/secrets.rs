//! Generates and hashes the secrets of access tokens and sessions. A simulated node is never
//! secured, so a madsim build has only stubs.

#[cfg(not(madsim))]
pub(crate) use dtask_client::credentials::token::{generate_token, sha256};

#[cfg(madsim)]
pub(crate) fn generate_token() -> Option<String> {
    unreachable!("only a secured node creates access tokens")
}

#[cfg(madsim)]
pub(crate) fn sha256(_: &str) -> [u8; 32] {
    unreachable!("only a secured node hashes access tokens")
}
