//! Validates the parameters of a PostgreSQL URL before sqlx sees them.
//!
//! sqlx ignores a parameter that it does not know and logs its value. A misspelt TLS setting would
//! give a plain-text connection, and a misspelt `password` would end up in the log.

use sqlx::postgres::PgSslMode;
use url::Url;

const SSL_MODES: &str = "disable, allow, prefer, require, verify-ca or verify-full";

const MODE: [&str; 2] = ["sslmode", "ssl-mode"];
const ROOT_CERTIFICATE: [&str; 3] = ["sslrootcert", "ssl-root-cert", "ssl-ca"];

/// The other parameters that sqlx applies, except `password` and `options[NAME]`.
const APPLIED: [&str; 12] = [
    "sslcert",
    "ssl-cert",
    "sslkey",
    "ssl-key",
    "statement-cache-capacity",
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "application_name",
    "options",
];

/// Security settings of libpq, with the values that every connection satisfies anyway.
const SATISFIED: [(&str, &[&str]); 8] = [
    ("channel_binding", &["disable", "prefer"]),
    ("gssencmode", &["disable", "prefer"]),
    ("sslcertmode", &["allow"]),
    ("sslcompression", &["0"]),
    ("sslnegotiation", &["postgres"]),
    ("sslsni", &["1"]),
    ("ssl_min_protocol_version", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
];

/// Parts of a parameter name that suggest a setting for TLS or server authentication.
const TLS_WORDS: [&str; 12] = [
    "ssl", "tls", "cert", "crl", "crypt", "secur", "verif", "gssenc", "binding", "require",
    "slmode", "ssmode",
];

/// Whether the value of a parameter is known not to be a secret.
pub(super) fn is_public(name: &str) -> bool {
    MODE.contains(&name)
        || ROOT_CERTIFICATE.contains(&name)
        // These two may hold the private key itself instead of its path.
        || APPLIED.contains(&name) && !matches!(name, "sslkey" | "ssl-key")
        || SATISFIED.iter().any(|(known, _)| *known == name)
        || matches!(name, "connect_timeout" | "target_session_attrs")
}

/// Removes the parameters that have no effect from `url`, and returns warnings for the log.
/// `default_mode` is the value of `PGSSLMODE`.
///
/// # Errors
/// A TLS setting cannot be applied. The message contains no secret.
pub(super) fn check(url: &mut Url, default_mode: Option<&str>) -> Result<Vec<String>, String> {
    let misplaced = |text: &str| text.contains('=') && looks_like_tls(text, "");
    if misplaced(url.path()) || url.fragment().is_some_and(misplaced) {
        return Err(
            "a TLS setting is outside the URL's query and would be ignored; put `?` before \
                    the first parameter, and write `#` as %23"
                .to_owned(),
        );
    }
    let (mut kept, mut warnings) = (Vec::new(), Vec::new());
    let (mut mode, mut has_root) = (None, false);
    for (name, value) in url.query_pairs().into_owned() {
        let shown = shown_name(&name, &value);
        if MODE.contains(&&*name) {
            mode = Some(ssl_mode(&name, &value)?);
        } else if ROOT_CERTIFICATE.contains(&&*name) {
            if value == "system" {
                return Err(format!(
                    "{name}=system is not supported; use sslmode=verify-full, which trusts \
                     Mozilla's CAs, and name a PEM file to trust another CA"
                ));
            }
            has_root = true;
        } else if name != "password" && value.contains("sslmode=") {
            return Err(format!(
                "the value of {shown} contains `sslmode=`; separate them with `&`"
            ));
        } else if APPLIED.contains(&&*name) || name == "password" || name.starts_with("options[") {
            // sqlx applies it.
        } else if let Some((_, values)) = SATISFIED.iter().find(|(known, _)| *known == name) {
            if values.contains(&&*value) {
                continue;
            }
            return Err(format!(
                "{name} can only be {}; remove it, and use sslmode=verify-full to authenticate the \
                 server",
                values.join(" or ")
            ));
        } else if name == "sslpassword" {
            return Err("sslpassword is not supported; remove it and give sslkey an unencrypted \
                        key file"
                .to_owned());
        } else if looks_like_tls(&name, &value) {
            return Err(format!(
                "{shown} looks like a TLS setting and is not supported, so the connection might \
                 not be protected; the TLS parameters are sslmode, sslrootcert, sslcert and sslkey"
            ));
        } else {
            warnings.push(format!("{shown} in the history URL is not supported and is ignored"));
            continue;
        }
        kept.push((name, value));
    }
    if mode.is_none() {
        let default_mode = default_mode.filter(|mode| !mode.is_empty());
        mode = default_mode.map(|mode| ssl_mode("PGSSLMODE", mode)).transpose()?;
    }
    if has_root && !matches!(mode, Some(PgSslMode::VerifyCa | PgSslMode::VerifyFull)) {
        warnings.push(
            "sslrootcert in the history URL has no effect and the server's certificate is not \
             checked; add sslmode=verify-full"
                .to_owned(),
        );
    }
    url.query_pairs_mut().clear().extend_pairs(kept);
    Ok(warnings)
}

fn ssl_mode(name: &str, value: &str) -> Result<PgSslMode, String> {
    value.parse().map_err(|_| {
        let value = if is_word(value) { format!("`{value}`") } else { "this value".to_owned() };
        format!("{name} cannot be {value}; use {SSL_MODES}")
    })
}

fn looks_like_tls(name: &str, value: &str) -> bool {
    let (name, value) = (name.to_ascii_lowercase(), value.to_ascii_lowercase());
    TLS_WORDS.iter().any(|word| name.contains(word))
        || matches!(&*value.replace('_', "-"), "require" | "verify-ca" | "verify-full")
}

/// A parameter's name for a message. One without a value may be the rest of a password that
/// contains an unescaped `&`.
fn shown_name(name: &str, value: &str) -> String {
    if is_word(name) && !value.is_empty() {
        format!("the parameter `{name}`")
    } else {
        "a parameter without a name or value".to_owned()
    }
}

/// Whether `text` can be a parameter's name.
pub(super) fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(rest: &str, default_mode: Option<&str>) -> Result<(String, Vec<String>), String> {
        let mut url = Url::parse(&format!("postgres://me@db.example/history{rest}")).expect(rest);
        let warnings = check(&mut url, default_mode)?;
        Ok((url.query().unwrap_or_default().to_owned(), warnings))
    }

    #[test]
    fn tls_settings_that_cannot_be_applied_are_refused() {
        for (rest, cause) in [
            ("?sslmod=verify-full", "`sslmod`"),
            ("?SSLMODE=require", "`SSLMODE`"),
            ("?ssl_mode=require", "`ssl_mode`"),
            ("?sskmode=require", "`sskmode`"),
            ("?ssl=true", "`ssl`"),
            ("?tls=1", "`tls`"),
            ("?sslcrl=list.pem", "`sslcrl`"),
            ("?require_auth=scram-sha-256", "`require_auth`"),
            ("?channel_binding=require", "channel_binding can only be"),
            ("?gssencmode=require", "gssencmode can only be"),
            ("?ssl_min_protocol_version=TLSv1.3", "ssl_min_protocol_version can only be"),
            ("?sslpassword=s3cretword", "sslpassword is not supported"),
            ("?sslpasword=s3cretword", "`sslpasword`"),
            ("?sslmode=verify_full", "sslmode cannot be `verify_full`"),
            ("?sslmode=require;password=s3cretword", "sslmode cannot be this value"),
            ("?sslmode=verify-full&sslrootcert=system", "sslrootcert=system"),
            ("?connect_timeout=5?sslmode=require", "separate them with `&`"),
            ("&sslmode=require", "outside the URL's query"),
            ("?password=s3cret#word&sslmode=require", "outside the URL's query"),
        ] {
            let message = checked(rest, None).expect_err(rest);
            assert!(message.contains(cause) && !message.contains("s3cret"), "{rest}: {message}");
        }
    }

    #[test]
    fn misspelt_pgsslmode_is_refused_unless_the_url_overrides_it() {
        assert!(checked("", Some("requier")).expect_err("no mode").contains("PGSSLMODE"));
        assert!(checked("?sslmode=require", Some("requier")).is_ok());
    }

    #[test]
    fn harmless_parameters_are_removed_and_their_values_are_not_logged() {
        let rest = "?connect_timeout=5&sslmode=require&channel_binding=prefer&pasword=s3cretword\
                    &password=a%26b&s3cretrest";
        let (query, warnings) = checked(rest, None).expect("accepted");
        assert_eq!(query, "sslmode=require&password=a%26b");
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        assert!(!warnings.concat().contains("s3cret"), "{warnings:?}");
    }

    #[test]
    fn root_certificate_that_is_not_used_gives_a_warning() {
        let warnings = |rest| checked(rest, None).expect(rest).1.len();
        assert_eq!(warnings("?sslmode=require&sslrootcert=ca.pem"), 1);
        assert_eq!(warnings("?sslmode=verify-full&sslrootcert=ca.pem"), 0);
    }
}
