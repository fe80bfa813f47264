//! The payload of an `exec` task. Nodes validate it on submit, and workers parse it to run it.

use std::collections::BTreeMap;

use dtask_core::limits::SECRETS_MAX;
use dtask_core::spec::secret::{NAME_RULE, is_valid_name};
use serde::Deserialize;

/// The task type that runs a command line.
pub const EXEC: &str = "exec";
/// An example payload for error messages.
pub const EXAMPLE: &str = r#"{"argv":["sh","-c","…"],"env":{…},"cwd":"…","stdin":"…"}"#;

/// The validated payload of an `exec` task.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
pub struct ExecPayload {
    /// The program, which is not empty, and its arguments.
    pub argv: Vec<String>,
    /// Environment variables in addition to those that every command gets.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Variables whose values are secrets, each with the name of its secret.
    #[serde(default)]
    pub secret_env: BTreeMap<String, String>,
    #[serde(default)]
    pub cwd: Option<String>,
    #[serde(default)]
    pub stdin: Option<String>,
    /// Only with `false`, output that is valid JSON becomes that value instead of a string.
    #[serde(default)]
    pub text: Option<bool>,
    /// A client reads the output live (`dtask run`), so a slow reader slows the command.
    #[serde(default)]
    pub attached: bool,
}

/// Parses and validates a payload. The error message does not include [`EXAMPLE`].
pub fn parse(payload: &[u8]) -> Result<ExecPayload, String> {
    if payload.is_empty() {
        return Err("the payload is empty".to_owned());
    }
    let payload: ExecPayload = serde_json::from_slice(payload)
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
    fn complete_payload_is_parsed() {
        let text = r#"{"argv":["a","b"],"env":{"K":"v"},"cwd":"/tmp","stdin":"in"}"#;
        let payload = parse(text.as_bytes()).expect("it is well formed");
        assert_eq!(payload.argv, ["a", "b"]);
        assert_eq!(payload.env["K"], "v");
        assert_eq!((payload.cwd.as_deref(), payload.stdin.as_deref()), (Some("/tmp"), Some("in")));
    }

    #[test]
    fn error_names_the_problem_of_a_malformed_payload() {
        for (text, part) in [
            ("", "empty"),
            ("[]", "malformed"),
            ("3", "expected a JSON object"),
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
