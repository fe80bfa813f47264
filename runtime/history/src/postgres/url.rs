//! Parses a `postgres://` URL, and hides its password in all output.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::files::Environment;
use super::parameters::{self, Parameters};
use super::settings::PgSettings;
use super::syntax;

const HIDDEN: &str = "***";
/// A password of this length is unlikely to occur in a text by chance.
const LONG_CHARS: usize = 8;

/// The reason why a URL is invalid. It never repeats the URL, which may hold a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid PostgreSQL URL: {0}")]
pub struct UrlError(String);

/// A parsed PostgreSQL URL. Its password never appears in `Debug`, `Display` or an error.
#[derive(Clone)]
pub struct PostgresUrl {
    pub(super) settings: Arc<PgSettings>,
    shown: Box<str>,
    /// The passwords, both decoded and as written in the URL.
    secrets: Vec<Box<str>>,
    /// Messages for the log about parameters that have no effect.
    warnings: Vec<String>,
}

impl PostgresUrl {
    pub fn has_scheme(text: &str) -> bool {
        text.starts_with("postgres://") || text.starts_with("postgresql://")
    }

    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Removes the password from a text.
    pub(crate) fn hide(&self, text: &str) -> String {
        hide(text, &self.secrets)
    }

    /// Parses a URL, taking the `PG…` variables and the home directory from `environment`.
    pub fn parse(text: &str, environment: Environment<'_>) -> Result<Self, UrlError> {
        let (shown, mut secrets) = redact(text);
        let Some((_, rest)) = text.split_once("://").filter(|_| Self::has_scheme(text)) else {
            return Err(UrlError("expected postgres://USER@HOST:PORT/DATABASE".to_owned()));
        };
        let invalid = |error: anyhow::Error| UrlError(hide(&format!("{error:#}"), &secrets));
        let parameters = syntax::split(rest.trim_end()).map_err(invalid)?;
        let parameters = Parameters::collect(parameters, environment).map_err(invalid)?;
        let settings = PgSettings::new(&parameters, environment).map_err(invalid)?;
        let warnings = parameters.warnings;
        // Also hide the percent-decoded form.
        let plain = |secret: &str| percent_decode_str(secret).decode_utf8_lossy().into();
        let plain: Vec<Box<str>> = secrets.iter().map(|secret| plain(secret)).collect();
        secrets.extend(plain);
        secrets.sort_unstable();
        secrets.dedup();
        // Longest first, because a short secret may be part of a longer one.
        secrets.sort_by_key(|secret| core::cmp::Reverse(secret.len()));
        Ok(Self { settings: Arc::new(settings), shown: shown.into(), secrets, warnings })
    }
}

impl FromStr for PostgresUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        Self::parse(text, &|name| match name {
            "HOME" => std::env::home_dir()?.into_os_string().into_string().ok(),
            name => std::env::var(name).ok(),
        })
    }
}

impl fmt::Display for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

impl fmt::Debug for PostgresUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PostgresUrl({self})")
    }
}

impl PartialEq for PostgresUrl {
    fn eq(&self, other: &Self) -> bool {
        (&self.shown, &self.secrets) == (&other.shown, &other.secrets)
    }
}

impl Eq for PostgresUrl {}

/// Hides the password of any URL in `text`, and long secrets anywhere. Short secrets are not
/// replaced elsewhere, because masking every `a` in a text would reveal the password.
fn hide(text: &str, secrets: &[Box<str>]) -> String {
    let words = text.split_inclusive(char::is_whitespace);
    let text: String = words.map(|word| redact(word).0).collect();
    let long = secrets.iter().filter(|secret| secret.chars().count() >= LONG_CHARS);
    long.fold(text, |text, secret| text.replace(&**secret, HIDDEN))
}

/// Returns a URL of any scheme with its passwords masked, and the passwords.
pub fn redact(url: &str) -> (String, Vec<Box<str>>) {
    let mut ranges = assigned_passwords(url);
    if let Some((scheme, rest)) = url.split_once("://") {
        let offset = scheme.len() + "://".len();
        // The parser's reading comes first. The other also covers URLs that the parser rejects.
        let user = syntax::split_user(rest).0;
        let parsed = user.find(':').map(|colon| colon + 1..user.len());
        let found = parsed.into_iter().chain(password_of_user(rest)).chain(secret_parameters(rest));
        ranges.extend(found.map(|range| offset + range.start..offset + range.end));
    }
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by_key(|range| (range.start, range.end));
    ranges.dedup();
    // In a malformed URL the ranges can overlap.
    let (mut shown, mut end) = (String::new(), 0);
    for range in &ranges {
        if range.start > end {
            shown.push_str(&url[end..range.start]);
            shown.push_str(HIDDEN);
        }
        end = end.max(range.end);
    }
    shown.push_str(&url[end..]);
    (shown, ranges.into_iter().map(|range| url[range].into()).collect())
}

/// The password in `user:PASSWORD@host`. It may contain an unescaped `@`, `/` or `?`.
fn password_of_user(rest: &str) -> Option<Range<usize>> {
    let before_query = rest.split('?').next().unwrap_or_default();
    let end = before_query.rfind('@').or_else(|| rest.rfind('@'))?;
    Some(rest[..end].find(':')? + 1..end)
}

/// The values of all parameters not known to be harmless, because `password` may be misspelt.
fn secret_parameters(rest: &str) -> Vec<Range<usize>> {
    let Some(query) = rest.find('?') else { return Vec::new() };
    let (mut ranges, mut start) = (Vec::new(), query + 1);
    for part in rest[start..].split('&') {
        let end = start + part.len();
        match part.split_once('=') {
            Some((name, value))
                if parameters::is_public(name) && (name == "options" || !value.contains('=')) => {}
            Some((name, _)) if parameters::is_word(name) => {
                ranges.push(start + name.len() + 1..end)
            }
            Some(_) | None => ranges.push(start..end),
        }
        start = end + 1;
    }
    ranges
}

/// The text from each `password=` to the next `&`, even outside a query or a URL.
fn assigned_passwords(text: &str) -> Vec<Range<usize>> {
    let lower = text.to_ascii_lowercase();
    let values = lower.match_indices("password=").map(|(at, name)| {
        let start = at + name.len();
        start..text[start..].find('&').map_or(text.len(), |length| start + length)
    });
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_texts_are_shown_as_they_are() {
        for text in ["sqlite:./a:b@c", "127.0.0.1:7100", "1=node:7100", "none", "a://b:c"] {
            assert_eq!(redact(text), (text.to_owned(), Vec::new()));
        }
    }

    #[test]
    fn password_with_an_at_sign_and_a_question_mark_is_hidden_whole() {
        assert_eq!(redact("postgres://me:head@middle?tail@db/history").0, "postgres://me:***");
    }

    #[test]
    fn password_never_appears_in_output() {
        let texts = [
            "postgres://me:s3cret%2Fword@db.example:5433/history?sslmode=require",
            "postgresql://me:s3cret/word@db.example/history",
            "postgres://me:s3cret@word@db.example/history",
            "postgres://db.example/history?user=me&password=s3cretword&sslmode=disable",
            "mysql://me:s3cretword@db.example/history",
        ];
        for text in texts {
            let (shown, secrets) = redact(text);
            assert!(!shown.contains("s3cret") && !shown.contains("word@"), "{shown}");
            assert_eq!(secrets.len(), 1, "{text}");
            match text.parse::<PostgresUrl>() {
                Ok(url) => {
                    assert!(!format!("{url} {url:?}").contains("s3cret"), "{url:?}");
                    let message = url.hide("password s3cret%2Fword or s3cret/word failed");
                    assert!(!text.contains("%2F") || !message.contains("s3cret"), "{message}");
                }
                Err(error) => assert!(!error.to_string().contains("s3cret"), "{error}"),
            }
        }
    }

    #[test]
    fn password_is_hidden_under_any_name_and_in_a_malformed_url() {
        for text in [
            "postgres://db/history?pasword=s3cretword",
            "postgres://db/history?PWD=s3cretword&sslmode=require",
            "postgres://db/history?pass%77ord=s3cretword",
            "postgres://db/history?password=first&password=s3cretword",
            "postgres://db/history?password=first&s3cretword",
            "postgres://db/history?password:s3cretword",
            "postgres://db/history?user=me;pwd=s3cretword",
            "postgres://db/history&password=s3cretword",
            "postgres://db:5432/history?password=first@s3cretword",
            "postgres://me:s3cret?s3cret@db/history",
            "postgres://me:first@second/s3cret@db/history",
            "host=db password=s3cretword",
        ] {
            let (shown, _) = redact(text);
            assert!(!shown.contains("s3cret"), "{shown}");
            let parsed = text.parse::<PostgresUrl>().map(|url| (url.to_string(), url.warnings));
            assert!(!format!("{parsed:?}").contains("s3cret"), "{parsed:?}");
        }
        let plain = "postgres://me@db/history?sslmode=verify-full&sslrootcert=ca.pem";
        assert_eq!(redact(plain).0, plain);
    }

    #[test]
    fn short_password_is_masked_only_inside_urls() {
        let url: PostgresUrl = "postgres://me:a@db.example/history".parse().expect("a URL");
        assert_eq!(url.to_string(), "postgres://me:***@db.example/history");
        let text = "database \"a\" at postgres://me:a@db.example/history is away";
        let shown = "database \"a\" at postgres://me:***@db.example/history is away";
        assert_eq!(url.hide(text), shown);
    }

    #[test]
    fn a_url_without_a_password_is_shown_whole() {
        let url: PostgresUrl = "postgres://me@db.example/history".parse().expect("a URL");
        assert_eq!(url.to_string(), "postgres://me@db.example/history");
        assert_eq!(url.hide("nothing to hide"), "nothing to hide");
    }

    #[test]
    fn invalid_url_is_refused_without_repeating_it() {
        for text in ["postgres:/me:s3cret@x", "sqlite:s3cret", "postgres://x:s3cret@h:port/d"] {
            let error = text.parse::<PostgresUrl>().expect_err("it is none").to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
