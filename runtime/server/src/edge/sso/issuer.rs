//! A trusted issuer of JWTs, and all requests that a node sends to it. Their addresses come from
//! the configuration or from the issuer's discovery document, never from a client.

pub(super) mod fuzzing;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dtask_client::api::{ApiError, Reason};
use dtask_client::net::http::{TlsConnector, Url, fetch};
use serde::Deserialize;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Code;

use super::jwt::{self, Claims, Keys, text};
use super::redemptions::Redemptions;
use super::rules::{Rule, entries, with_verified_email};
use super::sources::{is_loopback, read_keys, read_secret, secure_url};
use super::{printable, refused_by_provider};
use crate::edge::authn::rate::LoginRate;

const REQUEST_MAX: Duration = Duration::from_secs(10);
/// How long a key that the issuer has withdrawn can still be accepted. The issuer's own
/// `Cache-Control` is ignored, because some allow a week.
const KEYS_AGE_MAX: Duration = Duration::from_secs(300);
/// The shortest time between two fetches of the keys, which any client can cause.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks of an issuer. A check sends no request while the keys are recent.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const JSON: &str = "application/json";
/// The Kubernetes API server produces only the second.
const KEY_SET_TYPES: &str = "application/json, application/jwk-set+json";

pub(super) struct Issuer {
    pub(super) name: String,
    /// The value of the `iss` claim.
    pub(super) id: String,
    /// The required `aud` claim, which for people is the client id.
    pub(super) audience: String,
    pub(super) lifetime: Duration,
    pub(super) name_claim: Option<String>,
    pub(super) rules: Vec<Rule>,
    /// `None` for an issuer of workloads' JWTs.
    pub(super) client: Option<OidcClient>,
    pub(super) keys: KeySource,
    pub(super) tls: TlsConnector,
    pub(super) cache: Cache,
    pub(super) redemptions: Redemptions,
    /// Limits the log lines about its failures.
    pub(super) warnings: LoginRate,
}

/// The settings of a provider at which people log in.
pub(super) struct OidcClient {
    pub(super) label: String,
    pub(super) secret_file: Option<PathBuf>,
    /// `None` to follow the discovery document.
    pub(super) auth: Option<ClientAuth>,
    pub(super) scope: String,
    pub(super) userinfo: bool,
    /// Whether a response must name its issuer. `None` to follow the discovery document.
    pub(super) require_iss: Option<bool>,
    /// The further audiences that an ID token without `azp` may have.
    pub(super) trusted_audiences: Vec<String>,
}

/// Where a token request carries the client's secret.
#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
pub(super) enum ClientAuth {
    #[serde(rename = "client_secret_basic")]
    Header,
    #[serde(rename = "client_secret_post")]
    Body,
}

pub(super) enum KeySource {
    /// The address of the discovery document, and one that replaces its `jwks_uri`.
    Discovery(Url, Option<Url>),
    /// The address of the keys, and the file of a bearer token for it.
    Url(Url, Option<PathBuf>),
    File(PathBuf),
}

#[derive(Default)]
pub(super) struct Cache {
    published: Mutex<Option<Arc<Published>>>,
    /// Locked for the duration of a fetch.
    last_fetch: tokio::sync::Mutex<LastFetch>,
    check_failed: AtomicBool,
}

#[derive(Default)]
struct LastFetch {
    began: Option<Instant>,
    /// When the latest failure ended, and its cause.
    failed: Option<(Instant, String)>,
}

/// What an issuer published at one time.
pub(super) struct Published {
    as_of: Instant,
    keys: Keys,
    /// The discovery document, which is empty if the keys have another source.
    metadata: Claims,
}

impl Issuer {
    /// Checks repeatedly that the issuer publishes its keys and, for people, its endpoints. A
    /// failed login does not count, because any client can cause one.
    pub(super) async fn watch(&self) {
        loop {
            let is_usable = match self.client {
                Some(_) => {
                    self.endpoint("authorization_endpoint").await.is_ok()
                        && self.endpoint("token_endpoint").await.is_ok()
                }
                None => self.recent().await.is_ok(),
            };
            self.cache.check_failed.store(!is_usable, Ordering::Relaxed);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Describes the failure of the latest check. Only the log has its cause.
    pub(super) fn trouble(&self) -> Option<String> {
        self.cache.check_failed.load(Ordering::Relaxed).then(|| {
            format!(
                "the single sign-on provider {} is unusable, so its logins fail; look up the cause \
                 in the node's log, then check the provider and the --sso file",
                self.name
            )
        })
    }

    /// Returns the claims of a valid JWT, without an unverified email address.
    pub(super) async fn verify(&self, jwt: &str) -> Result<Claims, ApiError> {
        jwt::header(jwt)?;
        let arrived = Instant::now();
        let mut claims = self.recent().await?.keys.verify(jwt, &self.id, &self.audience)?;
        if claims.is_none() {
            // The issuer may have rotated its keys, with or without a new key id.
            let newest = self.published(|as_of| as_of >= arrived).await?;
            claims = newest.keys.verify(jwt, &self.id, &self.audience)?;
        }
        let unsigned = || jwt::invalid(format!("its signature matches no key of {}", self.id));
        let claims = claims.ok_or_else(unsigned)?;
        text(&claims, "sub").ok_or_else(|| jwt::invalid("its claim sub is empty"))?;
        Ok(with_verified_email(claims))
    }

    /// An address from the discovery document.
    pub(super) async fn endpoint(&self, key: &str) -> Result<Url, ApiError> {
        let published = self.recent().await?;
        self.address_in(&published.metadata, key).map_err(|why| self.unusable(&why))
    }

    /// The `prompt` parameter that lets a person choose another account. Every provider must
    /// support `login`, while some refuse `select_account`. Google documents only the latter.
    pub(super) async fn account_prompt(&self) -> Result<&'static str, ApiError> {
        let published = self.recent().await?;
        let supported = published.metadata.get("prompt_values_supported").map(entries);
        let is_listed = supported.is_some_and(|all| all.iter().any(|it| it == "select_account"));
        Ok(if is_listed || self.id == jwt::GOOGLE { "select_account" } else { "login" })
    }

    /// Checks the `iss` parameter of an authorization response. Otherwise one provider could obtain
    /// a code that another has issued (RFC 9207, section 2.4).
    pub(super) async fn check_response_issuer(
        &self,
        client: &OidcClient,
        named: Option<&str>,
    ) -> Result<(), ApiError> {
        let published = self.recent().await?;
        let promise = published.metadata.get("authorization_response_iss_parameter_supported");
        let is_required = client.require_iss.unwrap_or(promise.is_some_and(|it| it == true));
        let detail = match named {
            Some(named) if named != self.id => format!("its issuer is not {}", self.id),
            None if is_required => format!(
                "it has no iss parameter; have the provider send one, or set require_iss = false \
                 for the provider {}",
                self.name
            ),
            Some(_) | None => return Ok(()),
        };
        let detail = format!("the provider's response is not valid: {detail}");
        Err(ApiError::new(Code::Unauthenticated, Reason::Unauthenticated, detail))
    }

    /// Redeems an authorization code, and returns the person's claims. `grant` has the parameters
    /// of the token request that belong to this login, and `sender` names the client that sent it.
    pub(super) async fn redeem(
        &self,
        client: &OidcClient,
        grant: &[(&str, &str)],
        nonce: &str,
        sender: &str,
    ) -> Result<Claims, ApiError> {
        let slot = timeout(REQUEST_MAX, self.redemptions.enter(sender)).await;
        let slot = slot.map_err(|_| self.unusable("too many logins are waiting for it"))?;
        let tokens = self.request_tokens(client, grant).await?;
        self.identify(client, &tokens, nonce).await.inspect(|_| slot.release())
    }

    /// Returns the claims of the person for whom the provider has issued `tokens`.
    async fn identify(
        &self,
        client: &OidcClient,
        tokens: &Claims,
        nonce: &str,
    ) -> Result<Claims, ApiError> {
        let id_token = text(tokens, "id_token").ok_or_else(|| self.unusable("it sent no ID token"));
        let claims = self.verify(id_token?).await?;
        if text(&claims, "nonce") != Some(nonce) {
            return Err(jwt::invalid("its nonce belongs to another login"));
        }
        if !claims.get("iat").is_some_and(serde_json::Value::is_number) {
            return Err(jwt::invalid("its claim iat is missing or malformed"));
        }
        self.check_audiences(client, &claims)?;
        if !client.userinfo {
            return Ok(claims);
        }
        let url = self.endpoint("userinfo_endpoint").await?;
        let body = self.get(&url, JSON, text(tokens, "access_token")).await;
        let more = body.and_then(|body| object(&url, &body)).map_err(|why| self.unusable(&why))?;
        if more.get("sub") != claims.get("sub") {
            return Err(self.unusable("its UserInfo response describes another user"));
        }
        Ok(with_verified_email(more).into_iter().chain(claims).collect())
    }

    /// Fails unless an ID token was issued to this client (OpenID Connect Core, section 3.1.3.7).
    /// `azp` settles that, so a provider such as Zitadel can list all applications of a project.
    fn check_audiences(&self, client: &OidcClient, claims: &Claims) -> Result<(), ApiError> {
        let mut audiences = claims.get("aud").into_iter().flat_map(entries);
        let trusted = || client.trusted_audiences.iter().chain([&self.audience]);
        match (text(claims, "azp"), audiences.find(|it| !trusted().any(|own| *it == own))) {
            (Some(party), _) if party != self.audience => {
                Err(jwt::invalid("its audience includes this client, but its azp is another"))
            }
            (None, Some(other)) => Err(jwt::invalid(format!(
                "it has no azp, and the further audience {}; if you trust that audience, add it to \
                 trusted_audiences of the provider {}",
                printable(&other.to_string()),
                self.name
            ))),
            (Some(_), _) | (None, None) => Ok(()),
        }
    }

    async fn request_tokens(
        &self,
        client: &OidcClient,
        grant: &[(&str, &str)],
    ) -> Result<Claims, ApiError> {
        let (url, published) = (self.endpoint("token_endpoint").await?, self.recent().await?);
        let secret = client.secret_file.as_deref().map(read_secret).transpose();
        let secret = secret.map_err(|why| self.unusable(&why))?;
        let methods = published.metadata.get("token_endpoint_auth_methods_supported");
        let takes_basic = methods
            .and_then(|methods| methods.as_array())
            .is_none_or(|methods| methods.iter().any(|it| it == "client_secret_basic"));
        let takes_basic = client.auth.map_or(takes_basic, |it| it == ClientAuth::Header);
        let mut form = grant.to_vec();
        form.push(("grant_type", "authorization_code"));
        let mut headers = vec![("content-type", "application/x-www-form-urlencoded")];
        let basic;
        match &secret {
            // Okta refuses these credentials if the body names the client too.
            Some(secret) if takes_basic => {
                let [id, secret] = [&self.audience, secret]
                    .map(|it| String::from_iter(form_urlencoded::byte_serialize(it.as_bytes())));
                basic = format!("Basic {}", STANDARD.encode(format!("{id}:{secret}")));
                headers.push(("authorization", &basic));
            }
            Some(secret) => {
                form.extend([("client_id", &*self.audience), ("client_secret", secret)])
            }
            None => form.push(("client_id", &self.audience)),
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let sent = fetch(&self.tls, &url, &headers, Some(body), REQUEST_MAX).await;
        let (status, body) = sent.map_err(|why| self.unusable(&format!("{url}: {why}")))?;
        match (status, object(&url, &body)) {
            (200, tokens) => tokens.map_err(|why| self.unusable(&why)),
            (400..500, Ok(ref reply)) if let Some(error) = text(reply, "error") => {
                let mut refusal = refused_by_provider(error, text(reply, "error_description"));
                let is_about_client = matches!(error, "invalid_client" | "invalid_request");
                if is_about_client && secret.is_some() && takes_basic {
                    refusal.0.detail += "; if the provider needs the client's id in the request's \
                                         body, set client_auth = \"client_secret_post\"";
                }
                Err(refusal)
            }
            _ => Err(self.unusable(&format!("{url} returned the status {status}"))),
        }
    }

    async fn recent(&self) -> Result<Arc<Published>, ApiError> {
        self.published(|as_of| as_of.elapsed() < KEYS_AGE_MAX).await
    }

    /// Returns the cached documents if their time is recent enough, and otherwise fetches them.
    /// Concurrent callers share one fetch, and its failure.
    async fn published(
        &self,
        is_recent: impl Fn(Instant) -> bool,
    ) -> Result<Arc<Published>, ApiError> {
        let slot = || self.cache.published.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = || slot().clone().filter(|it| is_recent(it.as_of));
        if let Some(published) = cached() {
            return Ok(published);
        }
        let arrived = Instant::now();
        let mut last = self.cache.last_fetch.lock().await;
        if let Some(published) = cached() {
            return Ok(published);
        }
        if let Some((_, why)) = last.failed.as_ref().filter(|(ended, _)| *ended >= arrived) {
            return Err(self.unusable(why));
        }
        if let Some(began) = last.began {
            sleep_until(began + FETCH_INTERVAL).await;
        }
        last.began = Some(Instant::now());
        match self.fetch_published().await {
            Ok(published) => Ok(slot().insert(Arc::new(published)).clone()),
            Err(why) => Err(self.unusable(&last.failed.insert((Instant::now(), why)).1)),
        }
    }

    async fn fetch_published(&self) -> Result<Published, String> {
        let (as_of, mut metadata) = (Instant::now(), Claims::new());
        let (url, bearer) = match &self.keys {
            KeySource::File(path) => {
                return Ok(Published { as_of, keys: read_keys(path)?, metadata });
            }
            KeySource::Url(url, file) => {
                (url.clone(), file.as_deref().map(read_secret).transpose()?)
            }
            KeySource::Discovery(url, keys) => {
                metadata = object(url, &self.get(url, JSON, None).await?)?;
                let named = text(&metadata, "issuer").unwrap_or_default();
                if named != self.id {
                    let own = &self.id;
                    return Err(format!("it names the issuer `{named:.200}`, not `{own}`"));
                }
                (keys.clone().map_or_else(|| self.address_in(&metadata, "jwks_uri"), Ok)?, None)
            }
        };
        let keys = Keys::parse(&self.get(&url, KEY_SET_TYPES, bearer.as_deref()).await?);
        Ok(Published { as_of, keys: keys.map_err(|why| format!("{url}: {why}"))?, metadata })
    }

    fn address_in(&self, metadata: &Claims, key: &str) -> Result<Url, String> {
        let address = text(metadata, key).ok_or_else(|| format!("it publishes no {key}"))?;
        // A remote issuer must not direct the node to a plain HTTP service on the node's machine.
        secure_url(
            key,
            address,
            matches!(&self.keys, KeySource::Discovery(at, _) if is_loopback(at)),
        )
    }

    async fn get(&self, url: &Url, accept: &str, bearer: Option<&str>) -> Result<Vec<u8>, String> {
        let bearer = bearer.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("accept", accept)];
        headers.extend(bearer.as_deref().map(|value| ("authorization", value)));
        match fetch(&self.tls, url, &headers, None, REQUEST_MAX).await {
            Ok((200, body)) => Ok(body),
            Ok((status, _)) => Err(format!("{url} returned the status {status}")),
            Err(why) => Err(format!("{url}: {why}")),
        }
    }

    /// Only the log gets the cause, which can name internal addresses and the files of secrets.
    fn unusable(&self, why: &str) -> ApiError {
        let provider = self.name.as_str();
        if self.warnings.count("").is_ok() {
            tracing::warn!(provider, why, "cannot use a single sign-on provider");
        }
        let detail = format!(
            "cannot use the provider {provider}; try again, or ask an administrator to look up the \
             cause in the node's log"
        );
        ApiError::new(Code::Unavailable, Reason::Unavailable, detail)
    }
}

fn object(url: &Url, body: &[u8]) -> Result<Claims, String> {
    serde_json::from_slice(body).map_err(|_| format!("{url} did not return a JSON object"))
}
