//! The URL prefixes to which a worker may send requests (`--allow-http`).

use std::str::FromStr;

use dtask_client::api::http::parse_url;
use percent_encoding::percent_decode_str;
use url::Url;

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
