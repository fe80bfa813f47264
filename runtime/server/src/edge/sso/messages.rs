//! The JSON bodies of the routes under `/v1/sso`, which nodes and `dtask login` share.

use serde::{Deserialize, Serialize};

#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct StartRequest {
    pub provider: Option<String>,
    /// Asks the provider not to reuse the account that is logged in there.
    pub other_account: bool,
}

/// A login in progress. The node keeps nothing of it.
#[derive(Deserialize, Serialize)]
pub struct Started {
    pub provider: String,
    /// The provider's login page.
    pub url: String,
    /// Where the provider sends the browser afterwards, with `state` and a code.
    pub redirect: String,
    pub state: String,
    /// The PKCE verifier. It is secret, and the state and the nonce are derived from it.
    pub verifier: String,
}

/// Either a workload's `jwt`, or the `code` and `verifier` of a person's login.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExchangeRequest {
    pub jwt: Option<String>,
    pub code: Option<String>,
    pub verifier: Option<String>,
    /// The issuer that the provider has named next to the code (RFC 9207).
    pub iss: Option<String>,
    pub provider: Option<String>,
    pub namespace: Option<String>,
}

/// A new session, and the rest of its access file.
#[derive(Deserialize, Serialize)]
pub struct Exchanged {
    pub secret: String,
    pub session: SessionInfo,
    pub authority: String,
    pub servers: Vec<String>,
}

/// What the holder of a session may know about it.
#[derive(Deserialize, Serialize)]
pub struct SessionInfo {
    pub name: String,
    pub subject: String,
    pub role: String,
    /// Empty unless the session is restricted to a namespace.
    pub namespace: String,
    /// In RFC 3339.
    pub expires_at: String,
}
