//! Collects connection parameters from the URL, the service file and the environment, in that order
//! of precedence.
//!
//! An unknown parameter is ignored with a warning, unless it looks like a TLS setting: a misspelt
//! one would give an unprotected connection. No message contains the value of an unknown parameter,
//! which may be a password.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, bail, ensure};

use super::files::{self, Environment};
use super::syntax::{Parameter, looks_like_tls};

/// The supported parameters, each with the environment variable that gives its default.
const KNOWN: [(&str, Option<&str>); 28] = [
    ("application_name", Some("PGAPPNAME")),
    ("channel_binding", Some("PGCHANNELBINDING")),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT")),
    ("dbname", Some("PGDATABASE")),
    ("gssencmode", Some("PGGSSENCMODE")),
    ("host", Some("PGHOST")),
    ("hostaddr", Some("PGHOSTADDR")),
    ("options", Some("PGOPTIONS")),
    ("passfile", Some("PGPASSFILE")),
    ("password", Some("PGPASSWORD")),
    ("port", Some("PGPORT")),
    ("require_auth", Some("PGREQUIREAUTH")),
    ("service", Some("PGSERVICE")),
    ("ssl_max_protocol_version", Some("PGSSLMAXPROTOCOLVERSION")),
    ("ssl_min_protocol_version", Some("PGSSLMINPROTOCOLVERSION")),
    ("sslcert", Some("PGSSLCERT")),
    ("sslcertmode", Some("PGSSLCERTMODE")),
    ("sslcompression", None),
    ("sslcrl", Some("PGSSLCRL")),
    ("sslkey", Some("PGSSLKEY")),
    ("sslmode", Some("PGSSLMODE")),
    ("sslnegotiation", Some("PGSSLNEGOTIATION")),
    ("sslpassword", None),
    ("sslrootcert", Some("PGSSLROOTCERT")),
    ("sslsni", Some("PGSSLSNI")),
    ("statement-cache-capacity", None),
    ("target_session_attrs", Some("PGTARGETSESSIONATTRS")),
    ("user", Some("PGUSER")),
];

/// `sslkey` may hold the private key itself instead of its path.
const SECRET: [&str; 3] = ["password", "sslpassword", "sslkey"];

/// The effective connection parameters, from the URL and the environment.
#[derive(Default)]
pub(super) struct Parameters {
    values: BTreeMap<&'static str, ParameterValue>,
    /// Messages for the log about parameters that have no effect.
    pub(super) warnings: Vec<String>,
}

struct ParameterValue {
    text: String,
    /// The environment variable that it came from.
    variable: Option<&'static str>,
}

impl Parameters {
    /// Fails if a security setting is unsupported, or the service is not defined.
    pub(super) fn collect(url: Vec<Parameter>, environment: Environment<'_>) -> Result<Self> {
        let mut parameters = Self::default();
        let service = url.iter().rfind(|it| it.name == "service").map(|it| it.value.clone());
        // Unlike in libpq, the URL's `options` add to these instead of replacing them.
        let options = environment("PGOPTIONS").map(|options| ("options".to_owned(), options));
        let service = match service.or_else(|| environment("PGSERVICE")) {
            Some(name) if !name.is_empty() => files::service(&name, environment)?,
            Some(_) | None => Vec::new(),
        };
        for (name, value) in options.into_iter().chain(service) {
            parameters.add(Parameter { name, value })?;
        }
        for parameter in url {
            parameters.add(parameter)?;
        }
        let has_host = parameters.values.contains_key("host");
        for (name, variable) in KNOWN {
            // `PGHOSTADDR` must not redirect a URL that names its host.
            if let Some(text) = variable.and_then(environment).filter(|text| !text.is_empty())
                && !(name == "hostaddr" && has_host)
            {
                let value = ParameterValue { text, variable };
                parameters.values.entry(name).or_insert(value);
            }
        }
        if environment("PGREQUIRESSL").is_some_and(|value| value.starts_with('1'))
            && parameters.get("sslmode").is_none()
        {
            parameters.set("sslmode", "require".to_owned());
        }
        // Such a path would otherwise fail only at each connection.
        for name in ["sslrootcert", "sslcrl"] {
            let path = parameters.get(name).unwrap_or_default();
            ensure!(
                Path::new(path).exists() || !Path::new(&path.replace('+', " ")).exists(),
                "the file in {name} does not exist, because `+` is not a space; write a space as %20"
            );
        }
        for variable in ["PGSSLCRLDIR", "PGREQUIREPEER"] {
            ensure!(
                environment(variable).is_none_or(|value| value.is_empty()),
                "{variable} is not supported, so its check would be skipped; unset it"
            );
        }
        Ok(parameters)
    }

    fn add(&mut self, Parameter { name, value }: Parameter) -> Result<()> {
        let shown = shown_name(&name, &value);
        ensure!(
            matches!(&*name, "password" | "sslpassword") || !value.contains("sslmode="),
            "the value of {shown} contains `sslmode=`; separate them with `&`"
        );
        let setting = name.strip_prefix("options[").and_then(|rest| rest.strip_suffix(']'));
        match (known_name(&name), setting) {
            (Some("options"), _) => self.add_options(&value),
            (Some(name), _) => self.set(name, value),
            (None, Some(setting)) => {
                let setting = format!("{setting}={value}");
                let escaped = setting.replace('\\', "\\\\").replace(' ', "\\ ");
                self.add_options(&format!("-c {escaped}"));
            }
            (None, None) if matches!((&*name, &*value), ("ssl", "true") | ("requiressl", "1")) => {
                // These older spellings never lower a mode that verifies the server.
                if !self.get("sslmode").is_some_and(|mode| mode.to_lowercase().contains("verify")) {
                    self.set("sslmode", "require".to_owned());
                }
            }
            (None, None) if looks_like_tls(&name, &value) => bail!(
                "{shown} looks like a TLS setting and is not supported, so the connection might \
                 not be protected; check its spelling, and use sslmode and sslrootcert"
            ),
            (None, None) => {
                self.warnings
                    .push(format!("{shown} in the history URL is not supported and is ignored"));
            }
        }
        Ok(())
    }

    fn set(&mut self, name: &'static str, text: String) {
        self.values.insert(name, ParameterValue { text, variable: None });
    }

    fn add_options(&mut self, more: &str) {
        let all = self.get("options").map_or_else(|| more.to_owned(), |it| format!("{it} {more}"));
        self.set("options", all);
    }

    /// A parameter's value. An empty one selects the default.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|value| &*value.text).filter(|text| !text.is_empty())
    }

    /// The meaning of a parameter that takes one of several words. Fails on any other value.
    pub(super) fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>> {
        let Some(ParameterValue { text, variable, .. }) = self.values.get(name) else {
            return Ok(None);
        };
        if let Some((_, choice)) = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text))
        {
            return Ok(Some(*choice));
        }
        let value = if is_word(text) { format!("`{text}`") } else { "this value".to_owned() };
        let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        bail!("{} cannot be {value}; use one of: {}", variable.unwrap_or(name), words.join(", "))
    }
}

fn known_name(name: &str) -> Option<&'static str> {
    KNOWN.iter().map(|(known, _)| *known).find(|known| *known == name)
}

/// Whether the value of a parameter is known not to be a secret.
pub(super) fn is_public(name: &str) -> bool {
    known_name(name).is_some_and(|name| !SECRET.contains(&name))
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
