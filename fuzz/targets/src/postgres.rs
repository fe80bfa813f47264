//! Fuzzes PostgreSQL URLs, password files and the server's side of a login, all in memory. Escaped
//! values must be read back, a password must not reach a log or an unauthorized server, and no text
//! before `sslmode=verify-full` may disable it silently.

use std::io::Cursor;

use dtask_history::PostgresUrl;
use dtask_history::postgres::fuzzing::{destination, find_password, log_in, logged};
use dtask_history::postgres::redact;
use futures_util::FutureExt as _;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tokio::io::AsyncReadExt as _;

/// A password that the seeds and the dictionary contain.
const SECRET: &str = "s3cretword";

/// The first byte selects the parser.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, rest)) = data.split_first() else { return };
    match (kind % 4, std::str::from_utf8(rest)) {
        (0, _) => login(rest),
        (1, Ok(text)) => escaped_values(text),
        (_, Ok(text)) => any_url(text),
        (_, Err(_)) => {}
    }
}

/// Parses a URL without the variables and the service files of this machine.
fn parse(rest: &str) -> Option<PostgresUrl> {
    let environment = |name: &str| (name == "PGSYSCONFDIR").then(|| "/dev/null".to_owned());
    PostgresUrl::parse(&format!("postgres://{rest}"), &environment).ok()
}

fn any_url(text: &str) {
    if let Some(url) = parse(text)
        && text.matches(SECRET).count() == 1
        && destination(&url).password.is_some_and(|it| it.contains(SECRET))
    {
        assert!(!logged(&url).contains(SECRET), "{}", logged(&url));
    }
    // The password of the client's key may contain any text, and `destination` does not show it.
    if percent_decode_str(text).decode_utf8_lossy().contains("sslpassword=") {
        return;
    }
    for separator in ['?', '&'] {
        let Some(url) = parse(&format!("{text}{separator}sslmode=verify-full")) else { continue };
        let read = destination(&url);
        // In a host name or a password, the text makes the connection fail.
        let mut parts = read.servers.iter().map(|(host, _)| host).chain(&read.password);
        let is_misread = parts.any(|part| part.ends_with("sslmode=verify-full"));
        assert!(read.verifies_host || is_misread, "{url}");
    }
}

/// The text has one line each for a user, a password and a database.
fn escaped_values(text: &str) {
    let [user, password, database] = text.split('\n').collect::<Vec<_>>()[..] else { return };
    if text.contains(['\0', '\r']) || [user, password, database].contains(&"") {
        return;
    }
    let escape = |value: &str| value.replace('\\', r"\\").replace(':', r"\:");
    let line = format!("db:5432:{}:{}:{}\n", escape(database), escape(user), escape(password));
    assert_eq!(find_password(&line, ["db", "5432", database, user]).as_deref(), Some(password));
    assert_eq!(find_password(&line, ["other", "5432", database, user]), None);

    let encode = |value| utf8_percent_encode(value, NON_ALPHANUMERIC).to_string();
    let (name, path) = (encode(user), encode(database));
    let forms: [&dyn Fn(&str) -> String; 2] =
        [&|word| format!("{name}:{word}@[::1]:7/{path}"), &|word| {
            format!("[::1]:7?user={name}&password={word}&dbname={path}")
        }];
    for form in forms {
        let written = form(&encode(password));
        let Some(url) = parse(&written) else {
            // A value with `sslmode=` is refused as a probable mistake, unless it is the password.
            return assert!([user, database].iter().any(|it| it.contains("sslmode=")), "{written}");
        };
        let read = destination(&url);
        assert_eq!(read.servers, [("::1".to_owned(), 7)]);
        assert_eq!([&*read.user, &*read.database], [user, database]);
        assert_eq!(read.password.as_deref(), Some(password));
        assert_eq!(url.to_string(), redact(&format!("postgres://{}", form("x"))).0);
    }
}

/// Logs in to a server that sends `script`, whatever it receives.
fn login(script: &[u8]) {
    let attempt = |options: &str| {
        let url = parse(&format!("me:{SECRET}@db/history?{options}")).expect("a valid URL");
        let (mut server, client) = tokio::io::duplex(1 << 16);
        let stream = tokio::io::join(Cursor::new(script.to_vec()), client);
        let result = log_in(&url, stream).now_or_never().expect("the streams are always ready");
        let mut sent = Vec::new();
        server.read_to_end(&mut sent).now_or_never().and_then(Result::ok).expect("it is closed");
        (result.ok(), String::from_utf8_lossy(&sent).into_owned())
    };
    if let (Some(greeting), _) = attempt("") {
        let (mut rest, mut last) = (&greeting[..], 0);
        while let Some((&[tag, length @ ..], _)) = rest.split_first_chunk::<5>() {
            let message;
            (message, rest) = rest.split_at(1 + u32::from_be_bytes(length) as usize);
            assert!(script.windows(message.len()).any(|sent| sent == message));
            last = tag;
        }
        assert!(rest.is_empty() && last == b'Z', "the greeting ends with ReadyForQuery");
    }
    // A script cannot prove that it knows the password, because the client's nonce is random.
    let (greeting, sent) = attempt("require_auth=scram-sha-256");
    assert!(greeting.is_none() && !sent.contains(SECRET), "{sent:?}");
}
