//! Fuzzes single sign-on: JWTs, JWK sets, discovery documents, `--sso` files, and the cookies and
//! query of a callback. The target signs the claims of its input, so that the fuzzer reaches the
//! code behind the signature. The properties are stated one by one.

use axum::http::{HeaderMap, HeaderValue};
use dtask_client::api::{ApiError, when};
use dtask_client::net::http::Url;
use dtask_proto::v1::{self, AccessRole};
use dtask_server::edge::sso::OfflineSso;
use dtask_server::edge::sso::messages::StartRequest;
use dtask_server::http::parse_callback;
use futures_util::FutureExt as _;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use ring::{digest, hmac};
use serde_json::{Map, Value, json};

use crate::meter;

type Claims = Map<String, Value>;

const SITE: &str = "https://dtask.test/";
const ISSUER: &str = "https://issuer.test";
const AUDIENCE: &str = "dtask";
const NONCE: &str = "nonce";
const HEADER: &[u8] = br#"{"alg":"EdDSA","kid":"k"}"#;
const RULES: &str = "rule = [
    { match.groups = ['admins', 7], role = 'admin' },
    { match.email = '*@example.com', role = 'operate' },
    { match.sub = 'repo:acme/*', match.realm.roles = 'ci', role = 'read' },
]";
/// The memory allowed per input byte: `[0],` is an array with room for 4 values of 72 bytes.
const FACTOR: usize = 400;

/// The first byte selects the parser.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    let mut parts = bytes.splitn(3, |byte| *byte == b'\n');
    let [first, second, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
    match kind % 7 {
        0 => signed(false, first, second),
        1 => signed(true, first, second),
        2 => unsigned(first, second, rest),
        3 => key_set(bytes),
        4 => discovery(bytes),
        5 => configuration(bytes),
        _ => callback(first, &String::from_utf8_lossy(second), rest),
    }
}

/// A signed JWT gets exactly the role that a simple model gives to its claims. With the input's own
/// header and spelling, which may repeat a claim, it can also be refused.
fn signed(is_person: bool, header: &[u8], text: &[u8]) {
    let sso = trusting(key_set_of(&own_key()).as_bytes(), b"{}").expect("it is valid");
    let role = |jwt: &str| meter::bounded(jwt.len(), FACTOR, || log_in(&sso, is_person, jwt));
    let as_given = role(&sign(&own_key(), header, text));
    let Ok(claims) = serde_json::from_slice::<Claims>(text) else {
        return assert_eq!(as_given, None);
    };
    let plain = Value::from(claims.clone()).to_string();
    // serde_json gives that key a meaning, so the claims would change when they are read again.
    if plain.contains("$serde_json") {
        return;
    }
    // The real clock decides, with a leeway.
    let now = (when::now().as_micros() / 1_000_000) as f64;
    let mut times = ["exp", "nbf"].into_iter().filter_map(|name| claims.get(name)?.as_f64());
    if times.all(|at| (at - now).abs() > 300.0) {
        let expected = model(&claims, is_person, now);
        assert!(as_given.is_none() || as_given == expected, "{as_given:?} for {plain}");
        assert_eq!(role(&sign(&own_key(), HEADER, plain.as_bytes())), expected, "{plain}");
    }
}

/// The role that [`RULES`] give to the claims of a signed JWT.
fn model(claims: &Claims, is_person: bool, now: f64) -> Option<AccessRole> {
    let get = |name: &str| claims.get(name).unwrap_or(&Value::Null);
    let list = |value: &Value| value.as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
    let has = |value: &Value, wanted: &[Value]| list(value).iter().any(|it| wanted.contains(it));
    let text = |name: &str| get(name).as_str().unwrap_or_default();
    let time =
        |name: &str| get(name).as_f64().filter(|at| get(name).is_u64() || *at < 2f64.powi(64));
    let audiences = list(get("aud"));
    let is_valid = text("iss") == ISSUER
        && !text("sub").is_empty()
        && audiences.iter().all(Value::is_string)
        && audiences.contains(&json!(AUDIENCE))
        && time("exp").is_some_and(|at| at > now)
        && claims.get("nbf").is_none_or(|_| time("nbf").is_some_and(|at| (0.0..now).contains(&at)));
    let is_for_client = match text("azp") {
        "" => audiences.iter().all(|it| it == AUDIENCE || it == "trusted"),
        party => party == AUDIENCE,
    };
    let is_for_login = is_for_client && text("nonce") == NONCE && get("iat").is_number();
    let is_verified = [json!(true), json!("true")].contains(get("email_verified"));
    if !is_valid || is_person && !is_for_login {
        None
    } else if has(get("groups"), &[json!("admins"), json!(7), json!("7")]) {
        Some(AccessRole::Admin)
    } else if is_verified && text("email").to_ascii_lowercase().ends_with("@example.com") {
        Some(AccessRole::Operate)
    } else {
        let is_job = text("sub").starts_with("repo:acme/");
        (is_job && has(&get("realm")["roles"], &[json!("ci")])).then_some(AccessRole::Read)
    }
}

/// Nothing is admitted without the issuer's signature: not another key's, not a MAC with the public
/// key or a listed secret, not the signature of other claims, and not a valid JWT with any edit.
fn unsigned(header: &[u8], claims: &[u8], edit: &[u8]) {
    let key = own_key();
    let sso = trusting(key_set_of(&key).as_bytes(), b"{}").expect("it is valid");
    let (valid, message) = (valid_jwt(), format!("{}.{}", base64(header), base64(claims)));
    let mac = |secret: &[u8]| {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());
        format!("{message}.{}", base64(tag.as_ref()))
    };
    let mut edited = valid.clone().into_bytes();
    for part in edit.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([part[0], part[1]])) % edited.len();
        edited[at] = part[2];
    }
    let forged = [
        sign(&Ed25519KeyPair::from_seed_unchecked(&[2; 32]).expect("32 bytes"), header, claims),
        mac(key.public_key().as_ref()),
        mac(b"secret"),
        format!("{message}.{}", valid.rsplit('.').next().unwrap_or_default()),
        format!("{message}.{}", base64(edit)),
        format!("{message}."),
        String::from_utf8_lossy(&edited).into_owned(),
        String::from_utf8_lossy(edit).into_owned(),
    ];
    for jwt in forged.iter().filter(|jwt| **jwt != valid) {
        assert_eq!([false, true].map(|is_person| log_in(&sso, is_person, jwt)), [None; 2], "{jwt}");
    }
}

/// A JWK set admits a JWT only if it lists the key for signatures. `KEY` stands for that key.
fn key_set(bytes: &[u8]) {
    let public = base64(own_key().public_key().as_ref());
    let keys = String::from_utf8_lossy(bytes).replace("KEY", &public);
    let Ok(sso) = trusting(keys.as_bytes(), b"{}") else { return };
    let Ok(Value::Object(set)) = serde_json::from_str(&keys) else { return };
    let is_listed = set["keys"].as_array().into_iter().flatten().any(|key| {
        let names = |field: &str, value: &str| key[field].is_null() || key[field] == value;
        key["x"] == public && names("use", "sig") && names("kid", "k")
    });
    assert!(is_listed || log_in(&sso, false, &valid_jwt()).is_none(), "{keys}");
}

/// A discovery document can send the browser only to an HTTPS address, with the parameters of this
/// login last. A response needs the issuer's name if the document promises it.
fn discovery(metadata: &[u8]) {
    let Ok(sso) = trusting(key_set_of(&own_key()).as_bytes(), metadata) else { return };
    let request = StartRequest { provider: None, other_account: true };
    if let Ok(login) = ready(sso.start(&request)) {
        let url = Url::parse(&login.url).expect("it is a URL");
        assert_eq!((url.scheme(), url.username(), url.password()), ("https", "", None));
        let last = |name: &str| url.query_pairs().filter(|it| it.0 == name).last().map(|it| it.1);
        assert_eq!(last("state"), Some(hash("state", &login.verifier).into()));
        assert_eq!(last("code_challenge"), Some(hash("", &login.verifier).into()));
        assert_eq!(last("redirect_uri"), Some(format!("{SITE}v1/sso/callback").into()));
        assert!(!login.url.contains(&login.verifier));
    }
    let metadata: Claims = serde_json::from_slice(metadata).expect("it was accepted");
    let promise = metadata.get("authorization_response_iss_parameter_supported");
    let admits = |iss| ready(sso.finish(&valid_jwt(), NONCE, iss)).is_ok();
    assert_eq!(admits(None), promise != Some(&Value::Bool(true)));
    assert!(admits(Some(ISSUER)) && !admits(Some(SITE)));
}

/// No `--sso` file admits a user by the claims that all users of an issuer have.
fn configuration(bytes: &[u8]) {
    // The fuzzer must not choose files to read, and an escape could spell such a key.
    let text = std::str::from_utf8(bytes).ok().filter(|it| !it.contains("_file"));
    let Some(text) = text.filter(|it| !it.contains('\\')) else { return };
    match OfflineSso::new(text, key_set_of(&own_key()).as_bytes(), b"{}") {
        Ok(sso) => {
            let stranger = json!({
                "iss": ISSUER, "aud": AUDIENCE, "azp": AUDIENCE, "email_verified": true,
                "typ": "Bearer", "ver": "2.0", "token_use": "id", "sub": "\\",
            });
            assert!(!sso.admits(stranger.as_object().expect("it is an object")), "{text}");
        }
        Err(error) => assert!(!error.is_empty()),
    }
}

/// A callback needs the cookie whose verifier has its state. The browser then stays on this site,
/// and no text adds markup to an error page. `STATE` and `NEXT` stand for the state of the verifier
/// `v`, and for the encoding of `next`.
fn callback(cookies: &[u8], query: &str, next: &[u8]) {
    let state = hash("state", "v");
    let fill = |text: &str| text.replace("STATE", &state).replace("NEXT", &base64(next));
    let parse = |cookies: &[&[u8]], query: &str| {
        let values = cookies.iter().filter_map(|it| HeaderValue::from_bytes(it).ok());
        let headers = HeaderMap::from_iter(values.map(|it| (axum::http::header::COOKIE, it)));
        parse_callback(&headers, &fill(query))
    };
    // Each byte of `cookies` becomes one character and then that byte again.
    let filled = fill(&String::from_iter(cookies.iter().copied().map(char::from)));
    let filled = Vec::from_iter(filled.chars().map(|c| c as u8));
    let own = fill("__Host-dtask-login-STATE=corp.v.NEXT");
    let found = parse(&[&[own.as_bytes(), b"; ", &filled].concat(), own.as_bytes()], "state=STATE");
    assert_eq!(found.is_some(), std::str::from_utf8(next).is_ok(), "another cookie hides a login");

    let Some(parsed) = parse(&[&filled], query) else { return };
    let site = Url::parse(SITE).expect("it is a URL");
    let filled_query = fill(query);
    let named = percent_encoding::percent_decode_str(&filled_query).decode_utf8_lossy();
    assert!(named.contains(&format!("state={}", hash("state", &parsed.verifier))), "{query}");
    if let Some(next) = parsed.next {
        assert_eq!(site.join(&next).map(|it| it.origin()), Ok(site.origin()), "{next}");
        assert!(HeaderValue::from_str(&next).is_ok(), "{next}");
    }
    let plain = fill("__Host-dtask-login-STATE=corp.v.Lw");
    let plain = parse(&[plain.as_bytes()], "state=STATE").expect("it has its cookie");
    assert_eq!(parsed.pages.map(markup), plain.pages.map(markup));
}

/// The number of quotation marks in each tag of a page.
fn markup(page: axum::response::Response) -> Vec<usize> {
    let body = ready(axum::body::to_bytes(page.into_body(), usize::MAX)).expect("it is in memory");
    let tags = std::str::from_utf8(&body).expect("it is text").split('<');
    tags.map(|tag| tag.split('>').next().unwrap_or_default().matches('"').count()).collect()
}

/// The role of a login. Its subject must be a valid name, and its error must be one line.
fn log_in(sso: &OfflineSso, is_person: bool, jwt: &str) -> Option<AccessRole> {
    let login: Result<v1::CreateTokenRequest, ApiError> = match is_person {
        true => ready(sso.finish(jwt, NONCE, None)),
        false => ready(sso.exchange(jwt)),
    };
    match login {
        Ok(grant) => {
            let (name, prefix) = (&grant.name, if is_person { "corp:" } else { "jobs:" });
            let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
            assert!(is_plain && name.starts_with(prefix) && name.len() <= 128, "{name:?}");
            Some(grant.role())
        }
        Err(error) => {
            assert!([401, 403, 503].contains(&error.http_status()), "{error:?}");
            assert!(!error.0.detail.contains(char::is_control), "{error:?}");
            None
        }
    }
}

fn trusting(keys: &[u8], metadata: &[u8]) -> Result<OfflineSso, String> {
    let file = format!(
        "url = '{SITE}'\n[[provider]]\nname = 'corp'\nissuer = '{ISSUER}'\n\
         client_id = '{AUDIENCE}'\ntrusted_audiences = ['trusted']\n{RULES}\n\
         [[workload]]\nname = 'jobs'\nissuer = '{ISSUER}'\naudience = '{AUDIENCE}'\n{RULES}"
    );
    OfflineSso::new(&file, keys, metadata)
}

fn own_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).expect("it has 32 bytes")
}

/// `key`, a shared secret, and keys of the other families for which nobody can sign.
fn key_set_of(key: &Ed25519KeyPair) -> String {
    let (own, point) = (base64(key.public_key().as_ref()), base64(&[7; 32]));
    let keys = json!([
        {"kty": "oct", "k": base64(b"secret")},
        {"kty": "RSA", "n": base64(&[0xc5; 256]), "e": "AQAB"},
        {"kty": "EC", "crv": "P-256", "x": point, "y": point},
        {"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": own},
    ]);
    json!({"keys": keys}).to_string()
}

fn valid_jwt() -> String {
    let claims = json!({
        "iss": ISSUER, "aud": AUDIENCE, "sub": "a", "exp": 1_u64 << 40, "iat": 1, "nonce": NONCE,
        "groups": "admins",
    });
    sign(&own_key(), HEADER, claims.to_string().as_bytes())
}

fn sign(key: &Ed25519KeyPair, header: &[u8], claims: &[u8]) -> String {
    let message = format!("{}.{}", base64(header), base64(claims));
    format!("{message}.{}", base64(key.sign(message.as_bytes()).as_ref()))
}

fn hash(label: &str, verifier: &str) -> String {
    base64(digest::digest(&digest::SHA256, format!("{label}{verifier}").as_bytes()).as_ref())
}

/// The URL-safe alphabet, without padding.
fn base64(bytes: &[u8]) -> String {
    let digits = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let groups = bytes.chunks(3).flat_map(|group| {
        let bits = group.iter().zip([16, 8, 0]).map(|(byte, shift)| usize::from(*byte) << shift);
        let bits: usize = bits.sum();
        (0..=group.len()).map(move |index| char::from(digits[(bits >> (18 - 6 * index)) & 63]))
    });
    groups.collect()
}

fn ready<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("nothing is fetched")
}
