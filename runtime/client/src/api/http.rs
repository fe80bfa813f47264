//! The payload of an `http` task. Nodes validate it on submit, and workers parse it to run it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::spec::secret::{NAME_RULE, URL_PREFIX, is_valid_name};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Method};
use serde::Deserialize;
use serde_json::value::RawValue;
use url::Url;

/// The task type that sends an HTTP request.
pub const HTTP: &str = "http";
/// An example payload for error messages.
pub const EXAMPLE: &str =
    r#"{"url":"https://…","method":"POST","headers":{…},"body":…,"expect_status":[200]}"#;

/// The allowed methods. CONNECT would open a tunnel, and TRACE would echo the request's signature.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
/// Headers with which a task could reach a URL that is not allowed or smuggle a second request.
const FRAMING: [&str; 7] = [
    "host",
    "x-original-url",
    "x-rewrite-url",
    "content-length",
    "transfer-encoding",
    "connection",
    "upgrade",
];
/// The prefixes of headers that only the worker may set.
const RESERVED_PREFIXES: [&str; 2] = ["dtask-", "webhook-"];
/// Many servers reject requests with more headers.
const HEADERS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub enum UrlSource {
    Url(Url),
    /// The name of the secret that contains the URL.
    Secret(String),
}

#[derive(Clone, Debug)]
pub struct SecretHeader {
    pub name: HeaderName,
    /// Text that precedes the secret's value, such as `Bearer `. Can be empty.
    pub prefix: String,
    /// The name of the secret that provides the value.
    pub secret: String,
}

/// A request, ready to be sent once its secrets are resolved.
#[derive(Clone, Debug)]
pub struct HttpPayload {
    /// The first address. Redirects can lead to others.
    pub target: UrlSource,
    /// Headers that the worker adds to `headers`.
    pub secret_headers: Vec<SecretHeader>,
    pub method: Method,
    /// The task's headers, and the body's content type.
    pub headers: HeaderMap,
    /// The request body, which is a JSON object if `upstreams` is set.
    pub body: Bytes,
    /// The status codes that count as success. Empty means 200 to 299.
    pub expect_status: Vec<u16>,
    /// Whether the worker adds the results of the task's dependencies to the body, as `upstreams`.
    pub upstreams: bool,
}

/// The payload as JSON, before validation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct RawPayload<'a> {
    url: String,
    method: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    secret_headers: BTreeMap<String, String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    #[serde(default)]
    expect_status: Vec<u16>,
    #[serde(default)]
    upstreams: bool,
}

/// Parses and validates a payload. The error message does not include [`EXAMPLE`].
pub fn parse(payload: &[u8]) -> Result<HttpPayload, String> {
    if payload.is_empty() {
        return Err("the payload is empty".to_owned());
    }
    let RawPayload { url, method, headers, secret_headers, body, expect_status, upstreams } =
        serde_json::from_slice(payload)
            .map_err(|error| format!("malformed JSON payload: {error}"))?;
    let target = match url.strip_prefix(URL_PREFIX) {
        Some(name) if is_valid_name(name) => UrlSource::Secret(name.to_owned()),
        Some(_) => return Err(format!("url must name a secret after {URL_PREFIX}; {NAME_RULE}")),
        None => UrlSource::Url(parse_url(None, &url).map_err(|wrong| format!("url {wrong}"))?),
    };
    let body = body.map(RawValue::get).or(upstreams.then_some("{}"));
    if upstreams && body.is_some_and(|body| !body.starts_with('{')) {
        return Err("body must be a JSON object when upstreams is true".to_owned());
    }
    let method = method.as_deref().unwrap_or(if body.is_some() { "POST" } else { "GET" });
    let Some(method) = method.parse().ok().filter(|_| METHODS.contains(&method)) else {
        return Err(format!("method must be one of {}", METHODS.join(", ")));
    };
    if let Some(status) = expect_status.iter().find(|status| !(200..600).contains(*status)) {
        return Err(format!("expect_status contains {status}, but each status must be 200 to 599"));
    }
    let mut headers = header_map(&headers)?;
    let secret_headers = read_secret_headers(&secret_headers, &headers)?;
    let body = body.map_or_else(String::new, |json| {
        let text = serde_json::from_str(json).ok().filter(|_| headers.contains_key(CONTENT_TYPE));
        headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static("application/json"));
        text.unwrap_or_else(|| json.to_owned())
    });
    Ok(HttpPayload {
        target,
        secret_headers,
        method,
        headers,
        body: body.into(),
        expect_status,
        upstreams,
    })
}

/// The [destination](dtask_core::spec::destination) of a payload, by which the leader chooses a
/// worker. `None` if the payload has no valid URL.
pub fn read_destination(payload: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct Target {
        url: String,
    }
    let Target { url } = serde_json::from_slice(payload).ok()?;
    if let Some(name) = url.strip_prefix(URL_PREFIX) {
        return is_valid_name(name).then(|| secret_destination(name));
    }
    let url = parse_url(None, &url).ok()?;
    Some(format!("{}{}/", url.origin().ascii_serialization(), url.path()))
}

/// The destination of a request whose URL is in the secret `name`.
pub fn secret_destination(name: &str) -> String {
    format!("{URL_PREFIX}{name}/")
}

/// Parses a URL that a worker could request, optionally relative to `base`. The error message is a
/// sentence without its subject.
pub fn parse_url(base: Option<&Url>, text: &str) -> Result<Url, String> {
    let url = Url::options().base_url(base).parse(text);
    let url =
        url.map_err(|error| format!("is not a valid URL such as https://host/path: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("must start with http:// or https://".to_owned());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(
            "must not contain a user name or password; use an Authorization header instead"
                .to_owned(),
        );
    }
    Ok(url)
}

/// Each value is a secret's name, optionally after a word such as `Bearer`.
fn read_secret_headers(
    written: &BTreeMap<String, String>,
    plain: &HeaderMap,
) -> Result<Vec<SecretHeader>, String> {
    let read = |(name, value): (&HeaderName, &HeaderValue)| {
        if plain.contains_key(name) {
            return Err(format!("header {name:?} is set in both headers and secret_headers"));
        }
        if name == CONTENT_TYPE {
            return Err("Content-Type cannot be a secret; set it in headers".to_owned());
        }
        let value = value.to_str().unwrap_or_default();
        let (prefix, secret) = value.split_at(value.find(' ').map_or(0, |space| space + 1));
        if !is_valid_name(secret) {
            return Err(format!(
                "secret_headers.{name} must be a secret's name, optionally after one word such as \
                 Bearer; {NAME_RULE}"
            ));
        }
        Ok(SecretHeader { name: name.clone(), prefix: prefix.into(), secret: secret.into() })
    };
    header_map(written)?.iter().map(read).collect()
}

fn header_map(written: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    if written.len() > HEADERS_MAX {
        return Err(format!(
            "the payload has {} headers, but the limit is {HEADERS_MAX}",
            written.len()
        ));
    }
    let mut headers = HeaderMap::new();
    for (name, value) in written {
        let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value.parse()) else {
            return Err(format!("header {name:?} has an invalid character in its name or value"));
        };
        // Some servers treat `_` and other punctuation in a name like `-`.
        let plain = name.as_str().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        if FRAMING.contains(&&*plain) || RESERVED_PREFIXES.iter().any(|own| plain.starts_with(own))
        {
            return Err(format!("header {name:?} is set by the worker and cannot be overridden"));
        }
        headers.insert(name, value);
    }
    Ok(headers)
}
