//! Single sign-on (docs/operations/sso.md): verifies a person's OpenID Connect login or a
//! workload's JWT, and decides which session it gets (P12.11).
//!
//! A node keeps nothing about a login in progress, so any node can finish it. The client holds the
//! PKCE verifier, and the state and the nonce are hashes of that.

mod config;
mod issuer;
mod jwt;
pub mod messages;
mod redemptions;
mod rules;
mod sources;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dtask_client::api::{ApiError, Reason, when};
use dtask_client::net::http::Url;
use dtask_proto::v1;
use tonic::Code;

#[doc(hidden)]
pub use self::issuer::fuzzing::OfflineSso;
use self::issuer::{Issuer, OidcClient};
use self::jwt::Claims;
use self::messages::{StartRequest, Started};
pub(crate) use self::rules::Purpose;
use super::authn::rate::LoginRate;
use super::secrets::{generate_token, sha256};
use super::users::user_hash;

/// The issuers that a node trusts.
pub(crate) struct Sso {
    /// The address of the web UI. It is set if there is a provider for people.
    pub(crate) url: Option<Url>,
    cli_redirect: String,
    issuers: Vec<Issuer>,
    /// The admitted logins of each user, whose subject can change, and of each issuer.
    user_logins: LoginRate,
    issuer_logins: LoginRate,
    warnings: LoginRate,
}

/// The provider's response to a person's login, with the verifier that the login began with.
pub(crate) struct Callback<'a> {
    pub(crate) provider: Option<&'a str>,
    pub(crate) code: &'a str,
    pub(crate) verifier: &'a str,
    /// The issuer that the response names, if any.
    pub(crate) iss: Option<&'a str>,
    /// Tells the client that sent the response from other clients.
    pub(crate) sender: &'a str,
}

/// A login that a rule has admitted.
pub(crate) struct Admitted {
    /// The session's permissions. The name is its subject.
    pub(crate) grant: v1::CreateTokenRequest,
    /// The hash of the `sub` claim.
    pub(crate) user: String,
}

impl Sso {
    /// The names and labels of the providers for people.
    pub(crate) fn providers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.issuers.iter().filter_map(|it| Some((&*it.name, &*it.client.as_ref()?.label)))
    }

    /// Whether an access token with this name could be mistaken for the subject of a login.
    pub(crate) fn reserves(&self, name: &str) -> bool {
        let prefix = name.split_once(':').map(|(prefix, _)| prefix);
        self.issuers.iter().any(|issuer| Some(&*issuer.name) == prefix)
    }

    /// The `iss` claim of the provider with this name. That of a workload identifies nothing,
    /// because unrelated Kubernetes clusters have the same.
    pub(crate) fn issuer_id(&self, name: &str) -> Option<&str> {
        self.issuers.iter().find(|it| it.name == name && it.client.is_some()).map(|it| &*it.id)
    }

    /// Checks every issuer for [`Self::troubles`], until the future is dropped.
    pub(crate) async fn watch(&self) {
        let checks = futures_util::future::join_all(self.issuers.iter().map(Issuer::watch));
        checks.await;
    }

    pub(crate) fn troubles(&self) -> Vec<String> {
        self.issuers.iter().filter_map(Issuer::trouble).collect()
    }

    /// Logs a refused login, unless that would flood the log.
    pub(crate) fn report(&self, error: &ApiError) {
        if self.warnings.count("").is_ok() {
            tracing::warn!(why = error.0.detail, "login refused");
        }
    }

    /// Begins a person's login.
    pub(crate) async fn start(
        &self,
        StartRequest { provider, other_account }: &StartRequest,
        purpose: Purpose<'_>,
    ) -> Result<Started, ApiError> {
        let (issuer, client) = self.provider(provider.as_deref())?;
        let mut url = issuer.endpoint("authorization_endpoint").await?;
        if *other_account {
            let prompt = issuer.account_prompt().await?;
            url.query_pairs_mut().append_pair("prompt", prompt);
        }
        let random = generate_token();
        let random = random.ok_or_else(|| ApiError::internal("cannot generate a random number"))?;
        let verifier = derive("verifier", &random);
        let (state, redirect) = (state_of(&verifier), self.redirect(purpose));
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &issuer.audience),
            ("redirect_uri", &redirect),
            ("scope", &client.scope),
            ("state", &state),
            ("nonce", &derive("nonce", &verifier)),
            ("code_challenge", &derive("", &verifier)),
            ("code_challenge_method", "S256"),
        ]);
        Ok(Started { provider: issuer.name.clone(), url: url.into(), redirect, state, verifier })
    }

    /// Finishes a person's login, and returns the subject and permissions of the session.
    pub(crate) async fn finish(
        &self,
        Callback { provider, code, verifier, iss, sender }: Callback<'_>,
        purpose: Purpose<'_>,
    ) -> Result<Admitted, ApiError> {
        let (issuer, client) = self.provider(provider)?;
        issuer.check_response_issuer(client, iss).await?;
        let redirect = self.redirect(purpose);
        let grant = [("code", code), ("code_verifier", verifier), ("redirect_uri", &redirect)];
        let claims = issuer.redeem(client, &grant, &derive("nonce", verifier), sender).await?;
        self.admit(issuer, &claims, purpose)
    }

    /// Verifies a workload's JWT, and returns the subject and permissions of the session.
    pub(crate) async fn exchange(
        &self,
        name: Option<&str>,
        jwt: &str,
        purpose: Purpose<'_>,
    ) -> Result<Admitted, ApiError> {
        let claims = jwt::unverified_claims(jwt)?;
        let workloads = self.issuers.iter().filter(|issuer| issuer.client.is_none());
        let trusted = Vec::from_iter(workloads.filter(|it| jwt::is_from(&claims, &it.id)));
        if trusted.is_empty() {
            let named = printable(jwt::text(&claims, "iss").unwrap_or_default());
            return Err(jwt::invalid(format!("no [[workload]] has its issuer, `{named}`")));
        }
        let issuer = Self::choose(&trusted, name)?;
        self.admit(issuer, &issuer.verify(jwt).await?, purpose)
    }

    /// Applies the rules and the rate limits to verified claims. Only admitted logins count, and
    /// the user's smaller limit comes first, so that no client or user can use up the issuer's.
    fn admit(
        &self,
        issuer: &Issuer,
        claims: &Claims,
        purpose: Purpose<'_>,
    ) -> Result<Admitted, ApiError> {
        let name = rules::subject(&issuer.name, issuer.name_claim.as_deref(), claims);
        let rule = rules::select(&issuer.rules, claims, &name, purpose)?;
        let user = user_hash(jwt::text(claims, "sub").unwrap_or_default());
        self.user_logins.count_as(&format!("{}:{user}", issuer.name), &name)?;
        self.issuer_logins.count(&issuer.name)?;
        let expires_at = Some((when::now() + issuer.lifetime).as_micros());
        let grant = v1::CreateTokenRequest { name, expires_at, ..rule.request.clone() };
        Ok(Admitted { grant, user })
    }

    fn provider(&self, name: Option<&str>) -> Result<(&Issuer, &OidcClient), ApiError> {
        let providers = Vec::from_iter(self.issuers.iter().filter(|it| it.client.is_some()));
        let issuer = Self::choose(&providers, name)?;
        Ok((issuer, issuer.client.as_ref().expect("only providers were candidates")))
    }

    /// Returns the candidate with this name, or the only one.
    fn choose<'a>(all: &[&'a Issuer], name: Option<&str>) -> Result<&'a Issuer, ApiError> {
        let is_meant = |it: &&&Issuer| name.map_or(all.len() == 1, |name| it.name == name);
        if let Some(issuer) = all.iter().find(is_meant) {
            return Ok(issuer);
        }
        let hint = match Vec::from_iter(all.iter().map(|it| &*it.name)).join(", ") {
            names if names.is_empty() => "add a [[provider]] to the nodes' --sso file".to_owned(),
            names => format!("use one of: {names}"),
        };
        let detail =
            name.map_or("is required".into(), |it| format!("`{}` is unknown", printable(it)));
        Err(ApiError::invalid("provider", detail, hint))
    }

    fn redirect(&self, purpose: Purpose<'_>) -> String {
        match (purpose, &self.url) {
            (Purpose::WebUi, Some(url)) => format!("{url}v1/sso/callback"),
            _ => self.cli_redirect.clone(),
        }
    }
}

impl std::fmt::Debug for Sso {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.issuers.iter().map(|issuer| &issuer.name)).finish()
    }
}

/// The `state` parameter of the login with this PKCE verifier.
pub(crate) fn state_of(verifier: &str) -> String {
    derive("state", verifier)
}

/// A value that does not reveal `secret`. Without a label, it is PKCE's S256 challenge.
fn derive(label: &str, secret: &str) -> String {
    URL_SAFE_NO_PAD.encode(sha256(&format!("{label}{secret}")))
}

/// The port of a redirect address at which `dtask login` can listen on 127.0.0.1.
pub fn loopback_port(redirect: &str) -> Option<u16> {
    let url = Url::parse(redirect).ok().filter(|url| url.scheme() == "http")?;
    url.port().filter(|port| *port > 0 && matches!(url.host_str(), Some("127.0.0.1" | "localhost")))
}

/// The error for an OAuth error response.
pub fn refused_by_provider(error: &str, description: Option<&str>) -> ApiError {
    let more = description.map(|text| format!(" ({})", printable(text))).unwrap_or_default();
    let detail = format!("the provider refused the login: {}{more}", printable(error));
    ApiError::new(Code::Unauthenticated, Reason::Unauthenticated, detail)
}

/// Shortens another party's text to one line that is safe to print.
fn printable(text: &str) -> String {
    text.chars().take(300).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
