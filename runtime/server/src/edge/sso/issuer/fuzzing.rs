//! Runs single sign-on on given documents, for the fuzz targets. Nothing here opens a connection.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_proto::v1;
use tokio::time::Instant;

use super::Published;
use crate::edge::sso::jwt::{Claims, Keys};
use crate::edge::sso::messages::{StartRequest, Started};
use crate::edge::sso::{Purpose, Sso};

/// Documents that are dated this far ahead are never fetched again.
const AHEAD: Duration = Duration::from_secs(365 * 86_400);

/// A login's subject and permissions.
type Login = Result<v1::CreateTokenRequest, ApiError>;

/// Issuers that have their documents already. No future of this type waits.
pub struct OfflineSso(Sso);

impl OfflineSso {
    /// Takes the text of an `--sso` file, and the JWK set and discovery document of every issuer.
    pub fn new(file: &str, keys: &[u8], metadata: &[u8]) -> Result<Self, String> {
        let mut sso = Sso::parse(file, Path::new(""))?;
        for issuer in &mut sso.issuers {
            let metadata = serde_json::from_slice(metadata).map_err(|error| error.to_string())?;
            let (as_of, keys) = (Instant::now() + AHEAD, Keys::parse(keys)?);
            issuer.cache.published =
                Mutex::new(Some(Arc::new(Published { as_of, keys, metadata })));
            issuer.client.iter_mut().for_each(|client| client.userinfo = false);
        }
        Ok(Self(sso))
    }

    pub async fn start(&self, request: &StartRequest) -> Result<Started, ApiError> {
        self.0.start(request, Purpose::WebUi).await
    }

    /// Finishes a person's login, as if the provider had redeemed its code for `id_token`.
    pub async fn finish(&self, id_token: &str, nonce: &str, iss: Option<&str>) -> Login {
        let (issuer, client) = self.0.provider(None)?;
        issuer.check_response_issuer(client, iss).await?;
        let tokens = Claims::from_iter([("id_token".to_owned(), id_token.into())]);
        let claims = issuer.identify(client, &tokens, nonce).await?;
        Ok(self.0.admit(issuer, &claims, Purpose::Any)?.grant)
    }

    pub async fn exchange(&self, jwt: &str) -> Login {
        Ok(self.0.exchange(None, jwt, Purpose::Any).await?.grant)
    }

    /// Whether a rule of any issuer admits these claims.
    pub fn admits(&self, claims: &serde_json::Map<String, serde_json::Value>) -> bool {
        self.0.issuers.iter().any(|issuer| self.0.admit(issuer, claims, Purpose::Any).is_ok())
    }
}
