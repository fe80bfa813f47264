//! Finds probable secrets in what an importer copies, and reports their places but no values.

use dtask_proto::v1;
use serde_json::Value;

/// Follows the place of a secret in a warning.
pub(super) const WARNING: &str = "seems to contain a secret, which is copied to the output in plain \
    text. Remove it before you commit or apply the file; a task can refer to a secret by name \
    instead (docs/guides/secrets.md)";

/// A name that contains one of these names a secret.
const NAME_PARTS: &str =
    "password passwd passphrase secret token apikey accesskey privatekey credential authorization";
/// A name that has one of these as a whole word names a secret.
const NAME_WORDS: &str = "auth cookie key pass pw pwd sig signature webhook";
/// A name that ends with one of these names the location of a secret.
const LOCATION_SUFFIXES: &str = "file path dir sock";
/// Prefixes of well-known token formats.
const TOKEN_PREFIXES: &str =
    "AKIA AIza eyJ ghp_ gho_ ghs_ github_pat_ glpat- sk- sk_live_ xoxb- xoxp-";
/// Programs that take a password after a one-letter option, and `find`, whose `-print` is not one.
const PROGRAMS: &str = "find login mariadb mongo mysql redis-cli sshpass";
/// URLs that are themselves a credential.
const SECRET_URLS: &str = "hooks.slack.com/ discord.com/api/webhooks/ api.telegram.org/bot hc-ping.com/ .webhook.office.com/";

/// The places in a task that seem to contain a secret.
pub(super) fn in_task(task: &v1::TaskSpec) -> Vec<String> {
    let tags = task.tags.iter().filter(|(name, value)| is_secret_pair(name, value));
    let mut places: Vec<_> = tags.map(|(name, _)| format!("the tag {name}")).collect();
    for payload in task.steps.iter().map(|step| &step.payload).chain([&task.payload]) {
        let payload: Value = serde_json::from_slice(payload).unwrap_or_default();
        for (field, kind) in [("env", "variable"), ("headers", "header")] {
            let pairs = payload[field].as_object().into_iter().flatten();
            let pairs = pairs
                .filter(|(name, value)| is_secret_pair(name, value.as_str().unwrap_or_default()));
            places.extend(pairs.map(|(name, _)| format!("the {kind} {name}")));
        }
        let argv = payload["argv"].as_array().into_iter().flatten().filter_map(Value::as_str);
        places.extend(in_text("the command", &argv.collect::<Vec<_>>().join(" ")));
        for (field, place) in
            [("stdin", "the command's input"), ("url", "the URL"), ("body", "the request body")]
        {
            places.extend(in_text(place, payload[field].as_str().unwrap_or_default()));
        }
    }
    places
}

/// `place` if the text seems to contain a secret, otherwise nothing.
pub(super) fn in_text(place: &str, text: &str) -> Vec<String> {
    contains_secret(text).then(|| place.to_owned()).into_iter().collect()
}

fn is_secret_pair(name: &str, value: &str) -> bool {
    is_secret_name(name) && is_literal(value) || contains_secret(value)
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words: Vec<_> = name.split(|c: char| !c.is_ascii_alphanumeric()).collect();
    let joined = words.concat();
    let matches = NAME_PARTS.split(' ').any(|part| joined.contains(part))
        || NAME_WORDS.split(' ').any(|word| words.contains(&word));
    matches && name != "pwd" && !LOCATION_SUFFIXES.split(' ').any(|end| joined.ends_with(end))
}

/// Whether a value is written out, rather than read from a variable or another command.
fn is_literal(value: &str) -> bool {
    !value.is_empty() && !value.starts_with(['$', '`'])
}

fn contains_secret(text: &str) -> bool {
    if text.contains("PRIVATE KEY-----") || SECRET_URLS.split(' ').any(|url| text.contains(url)) {
        return true;
    }
    // Without quotes, `"token":"x"` and `TOKEN='x'` look like a header and a plain assignment.
    let text = text.replace("\":", ": ").replace(['"', '\'', '\\'], "");
    if text.split_whitespace().any(has_url_password) {
        return true;
    }
    let words = text.split(|c: char| c.is_whitespace() || "&?;,{}[]".contains(c));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    // `-p` and `-a` take a password only in the arguments of certain programs.
    let mut program = "";
    words.iter().enumerate().any(|(index, word)| {
        let name = word.rsplit('/').next().unwrap_or_default();
        program = PROGRAMS.split(' ').find(|it| name.starts_with(it)).unwrap_or(program);
        let next = words.get(index + 1).copied().unwrap_or_default();
        let next_is_value = is_literal(next) && !next.starts_with('-');
        let is_secret_option = match *word {
            "-u" | "--user" => next.split_once(':').is_some_and(|(_, it)| is_password(it)),
            "-p" => matches!(program, "mongo" | "sshpass" | "login"),
            "-a" => program == "redis-cli",
            "Bearer" => true,
            _ if next == "Bearer" => false,
            _ => {
                let is_name = word.starts_with("--") && !word.contains('=') || word.ends_with(':');
                is_name && is_secret_name(word)
            }
        };
        is_secret_option && next_is_value
            || matches!(program, "mysql" | "mariadb" | "sshpass")
                && word.strip_prefix("-p").is_some_and(is_literal)
            || is_token(word)
            || has_secret_assignment(word)
    })
}

/// Whether the part after the colon in `user:…` is a password rather than a numeric group id.
fn is_password(text: &str) -> bool {
    is_literal(text) && text.parse::<u16>().is_err()
}

fn is_token(word: &str) -> bool {
    let value = word.rsplit(['=', ':']).next().unwrap_or_default();
    value.len() >= 20 && TOKEN_PREFIXES.split(' ').any(|prefix| value.starts_with(prefix))
}

/// Matches `scheme://user:password@host`, and a long token in place of the user.
fn has_url_password(word: &str) -> bool {
    let user_info = word.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
    user_info.is_some_and(|(user_info, _)| match user_info.split_once(':') {
        Some((user, password)) => !user.contains('/') && is_literal(password),
        None => user_info.len() >= 20 && !user_info.contains('/'),
    })
}

/// Matches `name=value`, also after another name as in `--env=TOKEN=x`, and `Header-Name:value`.
fn has_secret_assignment(word: &str) -> bool {
    let is_header = word.starts_with(|c: char| c.is_ascii_uppercase());
    let parts: Vec<_> = word.split(|c| c == '=' || c == ':' && is_header).collect();
    parts
        .windows(2)
        .any(|pair| !pair[0].contains('/') && is_secret_name(pair[0]) && is_literal(pair[1]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_forms_of_secrets_are_found() {
        for text in [
            "psql postgres://app:s3cret@db/shop",
            "PGPASSWORD='s3cret' pg_dump shop",
            "mysqldump -u root -ps3cret shop",
            "restic --password s3cret backup",
            "curl -u ann:s3cret https://host/",
            "curl -H 'Authorization: Bearer s3cret' https://host/",
            "curl -H \"X-Api-Key: s3cret\" https://host/",
            "curl https://host/cron?id=1&token=s3cret",
            "curl https://hooks.slack.com/services/team/bot/x",
            r#"{"user":"ann","password":"s3cret"}"#,
        ] {
            assert!(contains_secret(text), "{text}");
        }
        assert!(is_secret_pair("AWS_SECRET_ACCESS_KEY", "x") && is_secret_pair("DB_PASS", "x"));
    }

    #[test]
    fn references_to_secrets_are_not_reported() {
        for text in [
            "mkdir -p /srv/tokens && ./refresh_token.sh --all",
            "restic --password-file /etc/restic backup",
            "curl -H \"Authorization: Bearer $TOKEN\" https://host:8443/a",
            "PGPASSWORD=$(cat /run/pw) psql postgres://app@db/shop",
            "php artisan auth:clear-resets",
            "mkdir -p /b && mysqldump shop > /b/shop.sql; find /b -print",
            "docker run -u 1000:1000 image",
        ] {
            assert!(!contains_secret(text), "{text}");
        }
        assert!(!is_secret_pair("PATH", "/bin") && !is_secret_pair("TOKEN_FILE", "/run/token"));
    }
}
