//! A mock OpenID Connect provider. Each path on its port is an issuer. It has no login page: a test
//! asks it for an authorization code, and chooses the ID token that the code is worth.
//!
//! The tokens do not come from the JWT library that verifies them. The RSA keys in `keys` were
//! generated for these tests and protect nothing.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::signature::{RSA_PKCS1_SHA256, RsaKeyPair, RsaPublicKeyComponents};
use ring::{digest, hmac};
use serde_json::{Value, json};
use url::{Url, form_urlencoded};

use crate::sso::merged;

pub(crate) const CLIENT_ID: &str = "CLIENT_ID";
/// Has characters that the client must encode.
pub(crate) const CLIENT_SECRET: &str = "s3cret+/:=~%41";

/// The ID of the key that the provider publishes at first.
pub(crate) const FIRST_KEY: &str = "first";
/// The ID of a key that the provider does not publish at first.
pub(crate) const SECOND_KEY: &str = "second";

const JWK_SET: &str = "application/jwk-set+json";

/// How the provider treats a connection.
#[derive(Clone, Copy, Default)]
pub(crate) enum Health {
    #[default]
    Up,
    /// Closes it at once.
    Down,
    /// Keeps it open and never responds.
    Hanging,
}

/// What an authorization code is bound to, and what it is worth.
struct Code {
    request: BTreeMap<String, String>,
    id_token: String,
}

#[derive(Default)]
struct State {
    health: Health,
    jwks: Value,
    userinfo: Value,
    codes: BTreeMap<String, Code>,
    codes_issued: usize,
    hanging: Vec<TcpStream>,
}

pub(crate) struct MockProvider {
    base: String,
    state: Arc<Mutex<State>>,
}

impl MockProvider {
    pub(crate) fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let base = format!("http://{}", listener.local_addr()?);
        let mock = Self { base: base.clone(), state: Arc::default() };
        mock.publish(FIRST_KEY)?;
        let state = Arc::clone(&mock.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (base, state) = (base.clone(), Arc::clone(&state));
                // A node reports a failed request to the test.
                std::thread::spawn(move || serve(stream, &base, &state));
            }
        });
        Ok(mock)
    }

    pub(crate) fn issuer(&self, path: &str) -> String {
        format!("{}/{path}", self.base)
    }

    pub(crate) fn set_health(&self, health: Health) {
        lock(&self.state).health = health;
    }

    /// The number of connections that have been left without a response.
    pub(crate) fn hanging_connections(&self) -> usize {
        lock(&self.state).hanging.len()
    }

    pub(crate) fn set_userinfo(&self, claims: Value) {
        lock(&self.state).userinfo = claims;
    }

    pub(crate) fn jwks(&self) -> Value {
        lock(&self.state).jwks.clone()
    }

    /// Makes `key` the only signing key.
    pub(crate) fn publish(&self, key: &str) -> Result<()> {
        lock(&self.state).jwks = key_set(key)?;
        Ok(())
    }

    /// A JWT that is signed with the first key.
    pub(crate) fn sign(&self, claims: &Value) -> Result<String> {
        self.sign_with(FIRST_KEY, FIRST_KEY, claims)
    }

    /// A JWT that is signed with `key`, and whose header names the key `kid`.
    pub(crate) fn sign_with(&self, key: &str, kid: &str, claims: &Value) -> Result<String> {
        jwt(&json!({"alg": "RS256", "kid": kid}), claims, Signature::Rsa(key))
    }

    /// The first key's public half, in PEM format.
    pub(crate) fn public_key(&self) -> Result<String> {
        Ok(std::fs::read_to_string(key_file(FIRST_KEY, "pub"))?)
    }

    /// Approves the authorization request at `url`, and returns a code that is worth `id_token`.
    pub(crate) fn issue_code(&self, url: &Url, id_token: String) -> Result<String> {
        let request = parameters(url.query().unwrap_or_default().as_bytes());
        let has = |name: &str, value: &str| request.get(name).is_some_and(|it| it == value);
        let is_oidc = request.get("scope").is_some_and(|it| it.split(' ').any(|it| it == "openid"));
        ensure!(
            is_oidc
                && has("client_id", CLIENT_ID)
                && has("response_type", "code")
                && has("code_challenge_method", "S256"),
            "not an authorization code request with PKCE: {url}"
        );
        // Some providers refuse the optional value `select_account`.
        let prompts = &discovery(issuer_of(url))["prompt_values_supported"];
        let is_listed = |it: &str| prompts.as_array().is_some_and(|all| all.contains(&it.into()));
        ensure!(request.get("prompt").is_none_or(|it| it == "login" || is_listed(it)), "{url}");
        let mut state = lock(&self.state);
        state.codes_issued += 1;
        let code = format!("code-{}", state.codes_issued);
        state.codes.insert(code.clone(), Code { request, id_token });
        Ok(code)
    }
}

/// The issuer of the authorization request at `url`.
pub(crate) fn issuer_of(url: &Url) -> &str {
    url.as_str().split("/authorize?").next().unwrap_or_default()
}

/// Whether the issuer's discovery document promises the `iss` parameter of RFC 9207.
fn promises_iss(issuer: &str) -> bool {
    !["microsoftonline", "okta"].iter().any(|it| issuer.contains(it))
}

/// Whether the issuer sends that parameter. Keycloak can omit it for one client, and still
/// promises it.
pub(crate) fn sends_iss(issuer: &str) -> bool {
    promises_iss(issuer) && !issuer.ends_with("/lenient")
}

/// The claims that make a token of `issuer` valid for 10 minutes.
pub(crate) fn valid_now(issuer: &str, audience: &str) -> Value {
    let now = jiff::Timestamp::now().as_second();
    json!({"iss": issuer, "aud": audience, "iat": now, "nbf": now, "exp": now + 600})
}

/// How a JWT is signed, whatever its header says.
#[derive(Clone, Copy)]
pub(crate) enum Signature<'a> {
    None,
    /// With this secret.
    Hmac(&'a str),
    /// With the key of this ID.
    Rsa(&'a str),
}

pub(crate) fn jwt(header: &Value, claims: &Value, signature: Signature<'_>) -> Result<String> {
    let text = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
    let signature = match signature {
        Signature::None => Vec::new(),
        Signature::Hmac(secret) => {
            let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
            hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
        }
        Signature::Rsa(key) => {
            let (key, random) = (key_pair(key)?, ring::rand::SystemRandom::new());
            let mut bytes = vec![0; key.public().modulus_len()];
            let signed = key.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut bytes);
            ensure!(signed.is_ok(), "cannot sign a JWT");
            bytes
        }
    };
    Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
}

/// Like Entra ID's keys, `key` names no algorithm. Like Keycloak's set, this one also has a key for
/// encryption.
fn key_set(key: &str) -> Result<Value> {
    let public = RsaPublicKeyComponents::<Vec<u8>>::from(key_pair(key)?.public());
    let modulus = URL_SAFE_NO_PAD.encode(public.n);
    let signing = json!({"kty": "RSA", "use": "sig", "kid": key, "n": modulus, "e": "AQAB"});
    let other = merged(&signing, &json!({"use": "enc", "kid": "enc", "alg": "RSA-OAEP"}));
    Ok(json!({"keys": [other, signing]}))
}

fn key_pair(key: &str) -> Result<RsaKeyPair> {
    RsaKeyPair::from_pkcs8(&std::fs::read(key_file(key, "der"))?).map_err(anyhow::Error::msg)
}

fn key_file(key: &str, extension: &str) -> PathBuf {
    dtask_tests::root().join(format!("tests/processes/sso/keys/{key}.{extension}"))
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn parameters(form: &[u8]) -> BTreeMap<String, String> {
    form_urlencoded::parse(form).into_owned().collect()
}

fn serve(stream: TcpStream, base: &str, state: &Mutex<State>) -> Result<()> {
    let health = lock(state).health;
    match health {
        Health::Up => respond(stream, base, state)?,
        Health::Down => drop(stream),
        Health::Hanging => lock(state).hanging.push(stream),
    }
    Ok(())
}

fn respond(stream: TcpStream, base: &str, state: &Mutex<State>) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |name: &str| {
        let mut fields = head.iter().filter_map(|line| line.split_once(": "));
        fields.find(|it| it.0.eq_ignore_ascii_case(name)).map_or("", |it| it.1)
    };
    let mut form = vec![0; header("content-length").parse().unwrap_or(0)];
    reader.read_exact(&mut form)?;
    let path = head.first().and_then(|line| line.split(' ').nth(1)).context("no request")?;
    let (status, body) =
        if let Some(issuer) = path.strip_suffix("/.well-known/openid-configuration") {
            (200, discovery(&format!("{base}{issuer}")))
        } else if path == "/api-server/keys" && !header("accept").contains(JWK_SET) {
            // The Kubernetes API server produces no other type.
            (406, json!({"reason": "NotAcceptable"}))
        } else if path == "/own-key/keys" {
            // Entra ID lists an application's own signing key only if the query names it.
            (200, key_set(SECOND_KEY)?)
        } else if path.ends_with("/keys") || path.ends_with("/keys?appid=CLIENT_ID") {
            (200, lock(state).jwks.clone())
        } else if path == "/post-only/token" && !header("authorization").is_empty() {
            // The discovery document cannot say which method a single client has registered.
            (401, json!({"error": "invalid_client"}))
        } else if path == "/id-in-body/token" && !parameters(&form).contains_key("client_id") {
            // This provider needs the client's id in the body.
            (400, json!({"error": "invalid_request"}))
        } else if path.ends_with("/token") {
            redeem(&parameters(&form), header("authorization"), state)?
        } else if path.ends_with("/userinfo") && header("authorization") == "Bearer opaque" {
            (200, lock(state).userinfo.clone())
        } else {
            (404, json!({}))
        };
    let body = body.to_string();
    let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    let response = format!("HTTP/1.1 {status} \r\n{headers}\r\nconnection: close\r\n\r\n{body}");
    Ok(reader.get_mut().write_all(response.as_bytes())?)
}

fn discovery(issuer: &str) -> Value {
    let prompts = issuer.ends_with("/named").then_some(["none", "login", "select_account"]);
    let optional = json!({
        "authorization_response_iss_parameter_supported": promises_iss(issuer).then_some(true),
        "prompt_values_supported": prompts,
    });
    let required = json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "userinfo_endpoint": format!("{issuer}/userinfo"),
        "jwks_uri": format!("{issuer}/keys"),
        "response_types_supported": ["code"],
        "subject_types_supported": ["public"],
        // A node must refuse the last 2, whatever the provider claims to support.
        "id_token_signing_alg_values_supported": ["RS256", "HS256", "none"],
    });
    merged(&required, &optional)
}

/// The token endpoint. A code works once, with the client secret and its PKCE verifier.
fn redeem(
    form: &BTreeMap<String, String>,
    authorization: &str,
    state: &Mutex<State>,
) -> Result<(u16, Value)> {
    let field = |name: &str| form.get(name).cloned().unwrap_or_default();
    // Okta refuses a client that identifies itself both in the header and in the body.
    if authorization.is_empty() != form.contains_key("client_id") {
        return Ok((401, json!({"error": "invalid_request"})));
    }
    // HTTP Basic credentials are form-encoded first (RFC 6749, section 2.3.1).
    let basic = STANDARD.decode(authorization.trim_start_matches("Basic "))?;
    let basic = parameters(String::from_utf8(basic)?.replacen(':', "=", 1).as_bytes());
    if basic.get(CLIENT_ID).cloned().unwrap_or_else(|| field("client_secret")) != CLIENT_SECRET {
        return Ok((401, json!({"error": "invalid_client"})));
    }
    let challenge =
        URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, field("code_verifier").as_bytes()));
    let code = lock(state).codes.remove(&field("code")).filter(|code| {
        code.request.get("code_challenge") == Some(&challenge)
            && code.request.get("redirect_uri") == form.get("redirect_uri")
    });
    Ok(code.map_or((400, json!({"error": "invalid_grant"})), |code| {
        (200, json!({"id_token": code.id_token, "access_token": "opaque", "token_type": "Bearer"}))
    }))
}
