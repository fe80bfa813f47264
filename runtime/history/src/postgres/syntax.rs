//! Splits a PostgreSQL URL into parameters. The syntax is libpq's, which is not that of other URLs:
//! the host can be empty or a list, and `+` is a space only in `options`.

use anyhow::{Context as _, Result, bail, ensure};
use percent_encoding::percent_decode_str;

/// Parts of a parameter name that suggest a setting for TLS or server authentication.
const TLS_WORDS: [&str; 12] = [
    "ssl", "tls", "cert", "crl", "crypt", "secur", "verif", "gssenc", "binding", "require",
    "slmode", "ssmode",
];

pub(super) fn looks_like_tls(name: &str, value: &str) -> bool {
    let (name, value) = (name.to_ascii_lowercase(), value.to_ascii_lowercase());
    TLS_WORDS.iter().any(|word| name.contains(word))
        || matches!(&*value.replace('_', "-"), "require" | "verify-ca" | "verify-full")
}

pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) value: String,
}

/// The parameters in `[USER[:PASSWORD]@][HOST[:PORT],...][/DATABASE][?NAME=VALUE&...]`, in order.
/// An error repeats no part of the text, because it may hold a password.
pub(super) fn split(text: &str) -> Result<Vec<Parameter>> {
    let (user, rest) = split_user(text);
    let rest = without_fragment(rest)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = rest.split_once('/').unwrap_or((rest, ""));
    check_misplaced(database)?;
    let (user, password) = user.split_once(':').unwrap_or((user, ""));
    let servers = servers.split(',').map(split_port).collect::<Result<Vec<_>>>()?;
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
    let has_port = ports.iter().any(|port| !port.is_empty());
    let mut parameters = Vec::new();
    for (name, value) in [
        ("user", user),
        ("password", password),
        ("host", &hosts.join(",")),
        ("port", &if has_port { ports.join(",") } else { String::new() }),
        ("dbname", database.trim_start_matches('/')),
    ] {
        if !value.is_empty() {
            parameters.push(Parameter { name: name.to_owned(), value: decode(value)? });
        }
    }
    for part in query.split('&').filter(|part| !part.is_empty()) {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        let name = decode(name)?;
        let is_options = name == "options" || name.starts_with("options[");
        let value = if is_options { decode(&value.replace('+', " ")) } else { decode(value) }?;
        parameters.push(Parameter { name, value });
    }
    Ok(parameters)
}

/// Splits at the `@` after the user and password, which may contain `@`, `?` and `#`.
pub(super) fn split_user(text: &str) -> (&str, &str) {
    let mut head = text.split('/').next().unwrap_or_default();
    if let Some((before, after)) = head.split_once('?')
        && after.split('@').next().is_some_and(|start| start.contains('='))
    {
        head = before;
    }
    head.rfind('@').map_or(("", text), |at| (&text[..at], &text[at + 1..]))
}

/// Removes a `#` and everything after it, unless the `#` is part of a password.
fn without_fragment(text: &str) -> Result<&str> {
    let is_in_password = |at: usize| {
        let query = text[..at].split_once('?').map_or("", |(_, query)| query);
        let parameter = query.rsplit('&').next().unwrap_or_default();
        parameter.starts_with("password=") || parameter.starts_with("sslpassword=")
    };
    match text.match_indices('#').find(|(at, _)| !is_in_password(*at)) {
        Some((at, _)) => check_misplaced(&text[at..]).map(|()| &text[..at]),
        None => Ok(text),
    }
}

fn check_misplaced(text: &str) -> Result<()> {
    ensure!(
        !(text.contains('=') && looks_like_tls(text, "")),
        "a TLS setting is outside the URL's query and would be ignored; put `?` before the first \
         parameter, and write `#` as %23"
    );
    Ok(())
}

fn split_port(server: &str) -> Result<(&str, &str)> {
    let Some(address) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };
    match address.split_once(']') {
        Some((host, "")) => Ok((host, "")),
        Some((host, port)) if port.starts_with(':') => Ok((host, &port[1..])),
        Some(_) | None => bail!("write an IPv6 address as [ADDRESS] or [ADDRESS]:PORT"),
    }
}

fn decode(text: &str) -> Result<String> {
    let text = String::from_utf8(percent_decode_str(text).collect())
        .ok()
        .filter(|text| !text.contains('\0'));
    text.context("a percent-encoded value contains %00 or is not UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_split_as_by_libpq() {
        for (text, expected) in [
            ("", ""),
            ("me:p%2Fw@db:5433/history", "user=me password=p/w host=db port=5433 dbname=history"),
            ("a:1,[::1],c:3/d", "host=a,::1,c port=1,,3 dbname=d"),
            ("me@/d?host=/run/postgresql", "user=me dbname=d host=/run/postgresql"),
            ("%2Frun%2Fpostgresql/d", "host=/run/postgresql dbname=d"),
            ("me:a@b?c#d@db", "user=me password=a@b?c#d host=db"),
            ("db?user=me@example", "host=db user=me@example"),
            ("?password=a+b#c&sslmode=require", "password=a+b#c sslmode=require"),
            ("db/d?user=me#comment", "host=db dbname=d user=me"),
        ] {
            let parameters = split(text).expect(text);
            let pairs = parameters.iter().map(|it| format!("{}={}", it.name, it.value));
            assert_eq!(pairs.collect::<Vec<_>>().join(" "), expected, "{text}");
        }
        for text in ["[::1/d", "[::1]x/d", "db/a%00b", "db/%ff"] {
            assert!(split(text).is_err(), "{text}");
        }
    }
}
