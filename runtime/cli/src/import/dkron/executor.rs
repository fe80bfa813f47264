//! Converts Dkron's `shell` and `http` executors into `exec` and `http` payloads.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dtask_client::api::exec::EXEC;
use dtask_client::api::http::{self, HTTP};
use dtask_proto::v1;
use serde_json::{Map, Value, json};

use crate::import::fields::Fields;
use crate::import::notes::Notes;
use crate::import::schedule;

/// The default timeout of Dkron's `http` executor, in seconds.
const HTTP_TIMEOUT: u32 = 30;

/// Sets the task's type, payload and timeout from `executor` and `executor_config`.
pub(super) fn read(
    job: &mut Fields,
    name: &str,
    task: &mut v1::TaskSpec,
    notes: &mut Notes,
) -> Result<(), String> {
    let mut config = job.object("executor_config")?;
    let (kind, payload, timeout) = match job.text("executor")?.as_str() {
        "shell" => {
            let timeout = match config.scalar("timeout")?.as_str() {
                "" => 0,
                text => {
                    schedule::go_duration(text).map_err(|error| format!("`timeout`: {error}"))?
                }
            };
            (EXEC, command(&mut config, name, notes)?, timeout)
        }
        "http" => {
            let seconds = config.number("timeout")?.unwrap_or(HTTP_TIMEOUT);
            (HTTP, request(&mut config, notes)?, i64::from(seconds) * 1_000)
        }
        other => {
            return Err(format!(
                "DTask has no equivalent of the executor {other:?}; write a program for it and run \
                 that with `dtask work --handler`"
            ));
        }
    };
    config.finish(&["mem_limit", "debug"], notes);
    kind.clone_into(&mut task.r#type);
    task.payload = payload.to_string().into();
    task.timeout = Some(timeout).filter(|timeout| *timeout > 0);
    Ok(())
}

fn command(config: &mut Fields, name: &str, notes: &mut Notes) -> Result<Value, String> {
    let command = config.text("command")?;
    if command.trim().is_empty() {
        return Err("`executor_config.command` is missing".to_owned());
    }
    let argv = match config.scalar("shell")?.as_str() {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => vec!["/bin/sh".into(), "-c".into(), command],
        _ => split_words(&command, notes)?,
    };
    let mut env = Map::new();
    for item in config.text("env")?.split(',').filter(|item| !item.is_empty()) {
        match item.split_once('=').filter(|(name, _)| !name.is_empty()) {
            Some((name, value)) => drop(env.insert(name.to_owned(), value.into())),
            None => notes.push(
                "a part of `executor_config.env` is not carried over: Dkron splits it at every \
                 comma, and this part is not NAME=value"
                    .to_owned(),
            ),
        }
    }
    env.insert("ENV_JOB_NAME".to_owned(), name.into());
    let mut payload = json!({"argv": argv, "env": env});
    let cwd = config.text("cwd")?;
    if !cwd.is_empty() {
        payload["cwd"] = cwd.into();
    }
    let input = config.text("payload")?.replace(['\r', '\n'], "");
    if !input.is_empty() {
        let input = STANDARD.decode(input).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        payload["stdin"] = input.ok_or("`executor_config.payload` must be UTF-8 in base64")?.into();
    }
    let user = config.text("su")?;
    if !user.is_empty() {
        notes.push(format!(
            "`executor_config.su` ({user}) is not carried over: the command runs as the worker's user"
        ));
    }
    Ok(payload)
}

/// Splits a command into arguments as Dkron does without a shell: quotes and backslashes apply,
/// nothing is expanded, and the first unquoted shell operator ends the command.
fn split_words(command: &str, notes: &mut Notes) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), c) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None | Some('"'), '\\') => word.get_or_insert_default().extend(chars.next()),
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, '`' | '(' | ')') => {
                return Err(format!(
                    "its command has an unquoted {c}, but `shell` is not \"true\""
                ));
            }
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The 2 of `2>` belongs to the redirection.
                word.take_if(|word| c == '>' && word.bytes().all(|byte| byte.is_ascii_digit()));
                notes.push(format!(
                    "the part of the command from the first `{c}` on is not carried over: Dkron \
                     ignores it because `shell` is not \"true\""
                ));
                break;
            }
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    match quote {
        Some(open) => Err(format!("its command has an unclosed {open} quote")),
        None => Ok(words),
    }
}

fn request(config: &mut Fields, notes: &mut Notes) -> Result<Value, String> {
    let (mut url, method) = (config.text("url")?, config.text("method")?);
    if url.is_empty() || method.is_empty() {
        return Err("the http executor needs `url` and `method` in `executor_config`".to_owned());
    }
    let mut headers = headers(config, notes)?;
    let has = |headers: &Map<String, Value>, name: &str| {
        headers.keys().any(|key| key.eq_ignore_ascii_case(name))
    };
    if let Some(credentials) = take_credentials(&mut url)
        && !has(&headers, "Authorization")
    {
        let value = format!("Basic {}", STANDARD.encode(credentials));
        headers.insert("Authorization".to_owned(), value.into());
    }
    let mut payload = json!({"url": url, "method": method.to_ascii_uppercase()});
    let body = config.text("body")?;
    // Without a Content-Type, an `http` task would send the body as a quoted JSON string.
    if !body.is_empty() && !has(&headers, "Content-Type") {
        let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&body).is_ok();
        let kind = if is_json { "application/json" } else { "text/plain" };
        headers.insert("Content-Type".to_owned(), kind.into());
        notes.push(format!("the request has `Content-Type: {kind}`; Dkron sent no such header"));
    }
    if !headers.is_empty() {
        payload["headers"] = headers.into();
    }
    if !body.is_empty() {
        payload["body"] = body.into();
    }
    let codes = config.scalar("expectCode")?;
    let statuses = codes.split(',').map(str::trim).filter(|code| !code.is_empty());
    let statuses = statuses.map(str::parse).collect::<Result<Vec<u16>, _>>().map_err(|_| {
        format!("`executor_config.expectCode` must be a list such as 200,206, not {codes:?}")
    })?;
    match statuses.is_empty() {
        true => notes.push(
            "without `expectCode`, Dkron accepted every status; the task accepts 200 to 299".into(),
        ),
        false => payload["expect_status"] = statuses.into(),
    }
    if !config.text("expectBody")?.is_empty() {
        notes.drop_field("expectBody",
            "`executor_config.expectBody` is not carried over: only the status decides whether the \
             request succeeded"
                .to_owned(),
        );
    }
    if config.flag("tlsNoVerifyPeer")? {
        let text =
            "`executor_config.tlsNoVerifyPeer` is not carried over: certificates are verified";
        notes.drop_field("tlsNoVerifyPeer", text.to_owned());
    }
    notes.push(
        "an `http` task needs a worker with `--allow-http URL-PREFIX`, and does not retry most 4xx \
         responses"
            .to_owned(),
    );
    Ok(payload)
}

/// Reads `headers`: a JSON list of `Name: value` strings, itself stored in a string.
fn headers(config: &mut Fields, notes: &mut Notes) -> Result<Map<String, Value>, String> {
    let invalid = r#"`executor_config.headers` must be a JSON list of "Name: value" strings"#;
    let lines: Vec<String> = match config.take("headers") {
        Value::Null => Vec::new(),
        Value::String(text) if text.trim().is_empty() => Vec::new(),
        Value::String(text) => serde_json::from_str(&text).map_err(|_| invalid)?,
        list => serde_json::from_value(list).map_err(|_| invalid)?,
    };
    let mut headers = Map::new();
    for line in lines.iter().filter(|line| !line.is_empty()) {
        let (name, value) = line.split_once(':').ok_or(invalid)?;
        let (name, value) = (name.trim(), value.trim());
        let probe = json!({"url": "http://localhost/", "headers": {name: value}});
        if let Err(reason) = http::parse(probe.to_string().as_bytes()) {
            let text = format!("the header {name} is not carried over: {reason}");
            notes.drop_field(&format!("headers.{name}"), text);
            continue;
        }
        if value.contains(':') {
            notes
                .push(format!("the header {name} is sent whole; Dkron cut its value at the colon"));
        }
        headers.insert(name.to_owned(), value.into());
    }
    Ok(headers)
}

/// Removes `user:password@` from a URL, where an `http` task does not allow it, and decodes it.
fn take_credentials(url: &mut String) -> Option<Vec<u8>> {
    let start = url.find("://")? + 3;
    let end = start + url[start..].split(['/', '?', '#']).next()?.rfind('@')?;
    let mut parts = url[start..end].split('%');
    let mut decoded = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        decoded.push(u8::from_str_radix(digits, 16).ok()?);
        decoded.extend(rest.bytes());
    }
    if !url[start..end].contains(':') {
        decoded.push(b':');
    }
    url.replace_range(start..=end, "");
    Some(decoded)
}
