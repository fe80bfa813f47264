//! Reads and validates the file of `--sso`. It contacts no issuer.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dtask_client::api::http::parse_url;
use dtask_client::net::http::{Url, tls_connector_for};
use dtask_core::spec::qualify::check_namespace;
use dtask_core::spec::text::parse_duration_ms;
use serde::Deserialize;

use super::Sso;
use super::issuer::{ClientAuth, Issuer, KeySource, OidcClient};
use super::redemptions::Redemptions;
use super::rules::RuleEntry;
use super::sources::{read_keys, read_secret, read_text, secure_url};
use crate::edge::authn::rate::LoginRate;

const CLI_REDIRECT: &str = "http://127.0.0.1:7199/callback";
/// A session outlasts changes at the provider, so it must not last long.
const LIFETIME_MS_MAX: u64 = 24 * 3_600_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SsoFile {
    url: Option<String>,
    cli_redirect: Option<String>,
    #[serde(default)]
    provider: Vec<IssuerEntry>,
    #[serde(default)]
    workload: Vec<IssuerEntry>,
}

/// A `[[provider]]` or a `[[workload]]`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IssuerEntry {
    name: String,
    issuer: String,
    lifetime: Option<String>,
    ca_file: Option<PathBuf>,
    name_claim: Option<String>,
    #[serde(default)]
    rule: Vec<RuleEntry>,
    client_id: Option<String>,
    client_secret_file: Option<PathBuf>,
    client_auth: Option<ClientAuth>,
    label: Option<String>,
    scopes: Option<Vec<String>>,
    userinfo: Option<bool>,
    require_iss: Option<bool>,
    trusted_audiences: Option<Vec<String>>,
    audience: Option<String>,
    jwks_file: Option<PathBuf>,
    jwks_url: Option<String>,
    bearer_token_file: Option<PathBuf>,
}

impl Sso {
    /// The error names the file, and the line or entry that is wrong.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let folder = path.parent().unwrap_or(path);
        Self::parse(&read_text(path)?, folder).map_err(|why| format!("{}: {why}", path.display()))
    }

    pub(super) fn parse(text: &str, folder: &Path) -> Result<Self, String> {
        // The parser's own message would quote the line, which may hold a misplaced secret.
        let file: SsoFile = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|at| text.get(..at.start)).unwrap_or_default();
            let hint = match error.message().contains("map, expected a sequence") {
                true => "; use double brackets, as in [[provider]]",
                false => "",
            };
            format!("line {}: {}{hint}", before.matches('\n').count() + 1, error.message())
        })?;
        let url = file.url.as_deref().map(|url| {
            let is_site = |it: &Url| it.as_str() == format!("https://{}/", it.authority());
            parse_url(None, url).ok().filter(is_site).ok_or("url must be https://HOST[:PORT]")
        });
        let url = url.transpose()?;
        if url.is_none() && !file.provider.is_empty() {
            return Err(
                "url is required with a [[provider]]; set it to the web UI's address".into()
            );
        }
        let cli_redirect = file.cli_redirect.unwrap_or_else(|| CLI_REDIRECT.to_owned());
        if super::loopback_port(&cli_redirect).is_none() {
            return Err(format!("cli_redirect must be a loopback address such as {CLI_REDIRECT}"));
        }
        let mut issuers: Vec<Issuer> = Vec::new();
        for (table, entries) in [("provider", file.provider), ("workload", file.workload)] {
            for entry in entries {
                let place = format!("[[{table}]] {:?}", entry.name);
                if issuers.iter().any(|other| other.name == entry.name) {
                    return Err(format!("{place}: the name is used twice"));
                }
                let issuer = entry.check(table == "provider", folder);
                issuers.push(issuer.map_err(|why| format!("{place}: {why}"))?);
            }
        }
        if issuers.is_empty() {
            return Err("the file has no [[provider]] and no [[workload]]".to_owned());
        }
        Ok(Self {
            url,
            cli_redirect,
            issuers,
            user_logins: LoginRate::new(100, Duration::from_secs(1)),
            issuer_logins: LoginRate::new(200, Duration::from_millis(50)),
            warnings: LoginRate::new(1, Duration::from_secs(1)),
        })
    }
}

impl IssuerEntry {
    fn check(self, for_people: bool, folder: &Path) -> Result<Issuer, String> {
        check_namespace("name", &self.name).map_err(|it| format!("invalid name; {}", it.hint))?;
        self.check_keys(for_people)?;
        let audience = self.client_id.or(self.audience).filter(|it| !it.is_empty());
        let audience = audience.ok_or(if for_people {
            "client_id is required"
        } else {
            "audience is required"
        })?;
        let lifetime = self.lifetime.as_deref().unwrap_or(if for_people { "8h" } else { "1h" });
        let lifetime = parse_duration_ms("lifetime", lifetime).ok();
        let lifetime = lifetime.filter(|ms| (1_000..=LIFETIME_MS_MAX).contains(ms));
        let lifetime = lifetime.ok_or("lifetime must be a duration from 1s to 24h, such as 8h")?;
        let shared = ["/common/", "/organizations/", "/consumers/", "{tenantid}"];
        if self.issuer.contains("://login.microsoftonline.")
            && shared.iter().any(|it| format!("{}/", self.issuer).contains(it))
        {
            return Err("a multi-tenant issuer is not supported; use your tenant's, which is \
                        https://login.microsoftonline.com/TENANT_ID/v2.0"
                .to_owned());
        }
        let secret = |path: Option<PathBuf>| {
            let path = path.map(|path| folder.join(path));
            path.map(|path| read_secret(&path).map(|_| path)).transpose()
        };
        let keys = match (self.jwks_file, self.jwks_url, secret(self.bearer_token_file)?) {
            // A provider's other addresses always come from its discovery document.
            (None, keys, None) if keys.is_none() || for_people => {
                let base = self.issuer.trim_end_matches('/');
                let address = format!("{base}/.well-known/openid-configuration");
                let keys = keys.map(|url| secure_url("jwks_url", &url, true)).transpose()?;
                KeySource::Discovery(secure_url("issuer", &address, true)?, keys)
            }
            (None, Some(url), bearer) => {
                KeySource::Url(secure_url("jwks_url", &url, true)?, bearer)
            }
            (Some(path), None, None) => {
                let path = folder.join(path);
                read_keys(&path)?;
                KeySource::File(path)
            }
            _ => return Err("set either jwks_file, or jwks_url with any bearer_token_file".into()),
        };
        let mut scopes = self.scopes.unwrap_or_else(|| vec!["email".into(), "profile".into()]);
        scopes.retain(|scope| scope != "openid");
        scopes.insert(0, "openid".to_owned());
        if self.client_auth.is_some() && self.client_secret_file.is_none() {
            return Err("client_auth needs a client_secret_file".to_owned());
        }
        let client = OidcClient {
            auth: self.client_auth,
            label: self.label.unwrap_or_else(|| self.name.clone()),
            secret_file: secret(self.client_secret_file)?,
            scope: scopes.join(" "),
            userinfo: self.userinfo.unwrap_or(false),
            require_iss: self.require_iss,
            trusted_audiences: self.trusted_audiences.unwrap_or_default(),
        };
        if self.rule.is_empty() {
            return Err("it has no rule, so it would admit nobody".to_owned());
        }
        let rules = self.rule.into_iter().zip(1..).map(|(rule, number)| {
            rule.check(&self.issuer).map_err(|why| format!("rule {number}: {why}"))
        });
        Ok(Issuer {
            rules: rules.collect::<Result<_, _>>()?,
            tls: tls_connector_for(self.ca_file.map(|path| folder.join(path)).as_deref())?,
            name: self.name,
            id: self.issuer,
            audience,
            lifetime: Duration::from_millis(lifetime),
            name_claim: self.name_claim,
            client: for_people.then_some(client),
            keys,
            cache: Default::default(),
            redemptions: Redemptions::new(),
            warnings: LoginRate::new(1, Duration::from_secs(1)),
        })
    }

    /// Refuses the keys of the other kind of entry, which would have no effect.
    fn check_keys(&self, for_people: bool) -> Result<(), String> {
        let keys = [
            ("client_id", self.client_id.is_some(), true),
            ("client_secret_file", self.client_secret_file.is_some(), true),
            ("client_auth", self.client_auth.is_some(), true),
            ("label", self.label.is_some(), true),
            ("scopes", self.scopes.is_some(), true),
            ("userinfo", self.userinfo.is_some(), true),
            ("require_iss", self.require_iss.is_some(), true),
            ("trusted_audiences", self.trusted_audiences.is_some(), true),
            ("audience", self.audience.is_some(), false),
            ("jwks_file", self.jwks_file.is_some(), false),
            ("bearer_token_file", self.bearer_token_file.is_some(), false),
        ];
        let other = if for_people { "workload" } else { "provider" };
        let misplaced =
            keys.iter().find(|(_, is_set, of_people)| *is_set && *of_people != for_people);
        misplaced.map_or(Ok(()), |(key, ..)| Err(format!("{key} applies only to a [[{other}]]")))
    }
}
