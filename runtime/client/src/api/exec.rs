//! The payload of an `exec` task: checked where it is submitted, read where it runs.

use std::collections::BTreeMap;

use dtask_core::limits::SECRETS_MAX;
use dtask_core::spec::secret::{NAME_RULE, is_valid_name};
use serde::Deserialize;

/// The type of tasks that are command lines.
pub const EXEC: &str = "exec";
/// How a payload is written.
pub const EXAMPLE: &str = r#"{"argv":["sh","-c","…"],"env":{…},"cwd":"…","stdin":"…"}"#;

/// A command line, ready to be started.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Payload {
    /// The program and its arguments; the program has a name.
    pub argv: Vec<String>,
    /// Variables beside those that every handler gets.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Variables whose values are secrets, each with the name of its secret.
    #[serde(default)]
    pub secret_env: BTreeMap<String, String>,
    /// Where it runs.
    #[serde(default)]
    pub cwd: Option<String>,
    /// What it reads.
    #[serde(default)]
    pub stdin: Option<String>,
    /// Someone reads the output as it comes: nothing of it is dropped, and the command waits when
    /// its reader does (`dtask run`).
    #[serde(default)]
    pub attached: bool,
}

/// Reads a payload.
///
/// # Errors
/// What no process could be started with, without the [`EXAMPLE`].
pub fn parse(payload: &[u8]) -> Result<Payload, String> {
    if payload.is_empty() {
        return Err("the payload is empty".to_owned());
    }
    let payload: Payload = serde_json::from_slice(payload)
        .map_err(|error| format!("malformed JSON payload: {error}"))?;
    if payload.argv.first().is_none_or(String::is_empty) {
        return Err("argv must start with the program to run".to_owned());
    }
    let words = payload.argv.iter().chain(&payload.cwd);
    let words = words.chain(payload.env.iter().flat_map(|(name, value)| [name, value]));
    if let Some(word) = words.chain(payload.secret_env.keys()).find(|word| word.contains('\0')) {
        return Err(format!("{word:?} contains a NUL byte"));
    }
    let mut names = payload.env.keys().chain(payload.secret_env.keys());
    if let Some(name) = names.find(|name| name.is_empty() || name.contains('=')) {
        return Err(format!("{name:?} is not a valid environment variable name"));
    }
    if payload.secret_env.len() > SECRETS_MAX {
        let count = payload.secret_env.len();
        return Err(format!("secret_env has {count} variables, but the limit is {SECRETS_MAX}"));
    }
    for (variable, secret) in &payload.secret_env {
        if !is_valid_name(secret) {
            return Err(format!("secret_env.{variable:.64} must name a secret; {NAME_RULE}"));
        }
        if payload.env.contains_key(variable) {
            return Err(format!("{variable:.64} is set in both env and secret_env"));
        }
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_payload_is_read() {
        let text = r#"{"argv":["a","b"],"env":{"K":"v"},"cwd":"/tmp","stdin":"in"}"#;
        let payload = parse(text.as_bytes()).expect("it is well formed");
        assert_eq!(payload.argv, ["a", "b"]);
        assert_eq!(payload.env["K"], "v");
        assert_eq!((payload.cwd.as_deref(), payload.stdin.as_deref()), (Some("/tmp"), Some("in")));
    }

    #[test]
    fn a_malformed_payload_is_told_what_is_wrong() {
        for (text, part) in [
            ("", "empty"),
            ("[]", "malformed"),
            (r#"{"argv":[]}"#, "must start with the program"),
            (r#"{"argv":[""]}"#, "must start with the program"),
            (r#"{"argv":["a"],"evn":{}}"#, "unknown field `evn`"),
            (r#"{"argv":"ls -l"}"#, "expected a sequence"),
            (r#"{"argv":["a"],"secret_env":{"A":"../a"}}"#, "secret_env.A must name a secret"),
            (r#"{"argv":["a"],"secret_env":{"A":"a"},"env":{"A":""}}"#, "A is set in both"),
            ("{\"argv\":[\"a\\u0000b\"]}", "NUL"),
            (r#"{"argv":["a"],"env":{"A=B":""}}"#, "\"A=B\" is not a valid environment variable"),
        ] {
            let error = parse(text.as_bytes()).expect_err(text);
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
