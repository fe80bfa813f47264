//! The URL prefixes to which a worker may send requests (`--allow-http`).

use std::str::FromStr;

use dtask_client::api::http::{parse_url, secret_destination};
use dtask_core::spec::destination::AllowedUrls;
use dtask_core::spec::secret::URL_PREFIX;
use percent_encoding::percent_decode_str;
use url::Url;

use super::HttpSettings;
use crate::builtin::secrets::Secrets;

/// The most secrets that a worker reports as not allowed, which keeps its `Hello` within its limit.
/// An attempt for any further one fails and is retried.
const EXCLUDED_MAX: usize = 200;

/// An allowed URL prefix: a scheme, host, port and whole path segments.
#[derive(Clone, Debug)]
pub struct UrlPrefix(Url);

impl FromStr for UrlPrefix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = parse_url(None, text).map_err(|wrong| format!("the URL {wrong}"))?;
        if text.contains(['?', '#', '*']) {
            return Err(
                "a URL prefix cannot contain ?, # or *; give only a scheme, host, port and path"
                    .to_owned(),
            );
        }
        Ok(Self(url))
    }
}

impl UrlPrefix {
    /// Whether a request to `url` is allowed.
    pub fn covers(&self, url: &Url) -> bool {
        let own = self.0.path().trim_end_matches('/');
        let below =
            |rest: &str| rest.is_empty() || rest.starts_with('/') && !has_parent_segment(rest);
        self.0.origin() == url.origin()
            && (own.is_empty() || url.path().strip_prefix(own).is_some_and(below))
    }
}

impl HttpSettings {
    /// The destinations that this worker asks the leader for. The leader cannot see a secret's
    /// URL, so the worker lists the secrets that now contain one which it does not allow.
    pub(crate) fn allowed_urls(&self, secrets: &Secrets) -> AllowedUrls {
        let urls = self.allowed.iter().map(|UrlPrefix(url)| {
            format!("{}{}/", url.origin().ascii_serialization(), url.path().trim_end_matches('/'))
        });
        let names = secrets.patterns().iter().map(|pattern| match pattern.prefix() {
            Some(prefix) => format!("{URL_PREFIX}{prefix}"),
            None => secret_destination(pattern.as_str()),
        });
        let is_refused = |url: Url| !self.allowed.iter().any(|prefix| prefix.covers(&url));
        let refused =
            secrets.all().filter(|(_, value)| parse_url(None, value).is_ok_and(is_refused));
        let refused = refused.map(|(name, _)| secret_destination(&name).into());
        AllowedUrls {
            allowed: urls.chain(names).map(Into::into).collect(),
            excluded: refused.take(EXCLUDED_MAX).collect(),
        }
    }
}

/// Whether a path could escape the prefix. URL parsing has resolved plain `..`, but some servers
/// also treat `..%2f` and `..;` as the parent, and behind a proxy a path may be decoded twice.
fn has_parent_segment(path: &str) -> bool {
    let path = percent_decode_str(path).decode_utf8_lossy();
    let path: Vec<u8> = percent_decode_str(&path).collect();
    path.split(|byte| b"/\\".contains(byte)).any(|segment| segment.starts_with(b".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_and_worker_agree_on_the_allowed_urls() {
        let prefixes =
            ["https://A.example:443/hooks/", "http://bücher.example", "http://[::1]:81/a b"];
        let settings = HttpSettings::allowing(prefixes.map(|it| it.parse().expect("a URL")).into());
        let declared = settings.allowed_urls(&Secrets::default());
        for (url, allowed) in [
            ("https://a.example/hooks", true),
            ("https://a.example/x/../hooks/paid?to=/admin#top", true),
            ("https://a.example/hooks?x", true),
            ("https://a.example/hooks-admin", false),
            ("https://a.example/hooks/%2e%2E/admin", false),
            ("https://a.example", false),
            ("http://xn--bcher-kva.example:80", true),
            ("http://bücher.example:8080/", false),
            ("http://bücher.example.org/", false),
            ("http://[0:0::1]:81/a%20b/c", true),
        ] {
            let payload = serde_json::json!({"body": {"url": "x"}, "url": url}).to_string();
            let destination = dtask_client::api::http::read_destination(payload.as_bytes());
            let parsed = url.parse().expect("a URL");
            let by_worker = settings.allowed.iter().any(|prefix| prefix.covers(&parsed));
            let by_leader = declared.allows(&destination.expect("a valid payload"));
            assert_eq!((by_leader, by_worker), (allowed, allowed), "{url}");
        }
    }

    #[test]
    fn prefix_is_compared_as_a_url_and_not_as_text() {
        let prefix: UrlPrefix = "https://a.example/hooks/".parse().expect("well formed");
        for (url, allowed) in [
            ("https://a.example/hooks", true),
            ("https://A.example:443/hooks/x%2Fy?z=../..", true),
            ("http://a.example/hooks", false),
            ("https://a.example:444/hooks", false),
            ("https://a.example.evil.example/hooks", false),
            ("https://a.example/hooks-admin", false),
            ("https://a.example/hooks/../admin", false),
            ("https://a.example/hooks/%2e%2E/admin", false),
            ("https://a.example/hooks/..%2fadmin", false),
            ("https://a.example/hooks/x%5c..%5c..%5cadmin", false),
            ("https://a.example/hooks/..;/admin", false),
            ("https://a.example/hooks/%252e%252e/admin", false),
        ] {
            assert_eq!(prefix.covers(&url.parse().expect("a URL")), allowed, "{url}");
        }
    }
}
