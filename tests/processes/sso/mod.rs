//! Tests of single sign-on on real processes: a browser against a real OpenID Connect provider, and
//! HTTP requests against a mock provider that can issue faulty tokens. All are on loopback.

mod client;
mod mock;
mod outage;
mod providers;
mod refusals;
#[cfg(feature = "services")]
mod services;
mod sessions;
#[cfg(feature = "slow")]
mod slow;

use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use serde_json::{Value, json};

use crate::sso::client::Client;
use crate::sso::mock::{CLIENT_ID, CLIENT_SECRET, MockProvider};

const PATIENCE: Duration = Duration::from_secs(30);

/// A secured cluster with single sign-on.
struct Site {
    cluster: Cluster,
    /// The port of a reverse proxy in front of the nodes. Its certificate is in `site.pem`.
    proxy_port: Option<u16>,
}

impl Site {
    fn new(nodes: usize) -> Result<Self> {
        Ok(Self { cluster: Cluster::new(nodes)?, proxy_port: None })
    }

    /// The web UI's port.
    fn port(&self) -> u16 {
        self.proxy_port.unwrap_or_else(|| self.cluster.http_port(1))
    }

    /// The web UI's address.
    fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port())
    }

    fn path(&self, name: &str) -> String {
        self.cluster.folder().join(name).display().to_string()
    }

    /// Starts the nodes with `config` as the rest of the `--sso` file.
    fn start(&mut self, config: &str) -> Result<()> {
        let (key, file) = (self.path("cluster.key"), self.path("sso.toml"));
        std::fs::write(&file, format!("url = \"{}\"\n{config}", self.url()))?;
        std::fs::write(self.path("client.secret"), format!("{CLIENT_SECRET}\n"))?;
        stdout(&dtask().args(["cluster", "key", &key]).output()?)?;
        for id in self.cluster.ids() {
            let args = ["--cluster-key", &key, "--sso", &file];
            self.cluster.options(id).args.extend(args.map(str::to_owned));
        }
        self.cluster.start_all()?;
        self.wait_until_ready()?;
        Ok(std::fs::write(self.path("ca.pem"), self.admin("cluster ca")?)?)
    }

    /// Waits until every node knows a leader and has the newest feature level.
    fn wait_until_ready(&self) -> Result<()> {
        for id in self.cluster.ids() {
            self.cluster.until("the newest feature level", PATIENCE, |cluster| {
                let mut status = dtask();
                status.args(["--server", &cluster.address(id), "cluster", "status", "-o", "json"]);
                let output = status.args(["--cluster-key", &self.path("cluster.key")]).output()?;
                let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
                Ok((status["level"] == dtask_tests::LEVEL && status["leader"].is_u64())
                    .then_some(()))
            })?;
        }
        Ok(())
    }

    /// Runs a command with the cluster key, and returns its output.
    fn admin(&self, line: &str) -> Result<String> {
        let mut command = dtask();
        command.env("DTASK_SERVER", self.cluster.servers());
        command.args(["--cluster-key", &self.path("cluster.key")]).args(line.split(' '));
        stdout(&command.output()?).with_context(|| line.to_owned())
    }

    /// Creates an access token, and returns its secret once node 1 accepts it.
    fn create_token(&self, name: &str, role: &str) -> Result<String> {
        self.admin(&format!("token create {name} --role {role} --out {}", self.path(name)))?;
        let file = std::fs::read_to_string(self.path(name))?;
        let secret = file.split('"').find(|it| it.starts_with("dtask_")).context("no token")?;
        Client::with_bearer(self, secret).wait_for_status(200)?;
        Ok(secret.to_owned())
    }

    /// A command of a user who has no credentials but those that `dtask login` saves.
    fn user(&self, line: &str) -> Command {
        let mut command = dtask();
        command.env("XDG_CONFIG_HOME", self.path("config")).args(line.split(' '));
        // Without a login, the command must not fall back to the default address.
        command.env("DTASK_SERVER", self.cluster.address(1));
        command
    }
}

/// The standard output of a process that must have succeeded.
fn stdout(output: &Output) -> Result<String> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout.clone())?)
}

/// `base` with the fields of `changes`. A null removes its field.
fn merged(base: &Value, changes: &Value) -> Value {
    let fields = [base, changes].into_iter().filter_map(Value::as_object).flatten();
    let mut all: serde_json::Map<_, _> = fields.map(|(k, v)| (k.clone(), v.clone())).collect();
    all.retain(|_, value| !value.is_null());
    all.into()
}

/// The claims of a member of the group `operators`.
fn person(name: &str) -> Value {
    json!({
        "sub": format!("id-{name}"),
        "email": format!("{name}@example.com"),
        "email_verified": true,
        "groups": ["staff", "operators"],
    })
}

/// A `[[provider]]` of the mock, with further `settings`.
fn provider_entry(mock: &MockProvider, name: &str, settings: &str) -> String {
    format!(
        r#"
        [[provider]]
        name = "{name}"
        issuer = "{}"
        client_id = "{CLIENT_ID}"
        client_secret_file = "client.secret"
        {settings}
        rule = [
            {{ match.groups = "operators", role = "operate" }},
            {{ match.groups = "shop", role = "submit", namespace = "shop" }},
            {{ match.email = "*@example.com", role = "read" }},
        ]
        "#,
        mock.issuer(name)
    )
}

/// The scenarios share one cluster, which takes longer to start than most of them take to run.
#[test]
fn logins_through_a_mock_provider() -> Result<()> {
    type Scenario = fn(&Site, &MockProvider) -> Result<()>;
    let (mut site, mock) = (Site::new(2)?, MockProvider::start()?);
    let config = [
        provider_entry(&mock, "corp", ""),
        provider_entry(&mock, "brief", "lifetime = \"2s\""),
        provider_entry(&mock, "named", "name_claim = \"nick\""),
        providers::special_entries(&mock),
        providers::documented_entries(&site, &mock)?,
    ];
    site.start(&config.concat())?;
    let scenarios: [(&str, Scenario); 30] = [
        ("faulty ID tokens", refusals::faulty_id_token_is_refused),
        ("faulty workload JWTs", refusals::faulty_workload_jwt_is_refused),
        ("state", refusals::callback_needs_the_state_and_cookie_of_its_login),
        ("replay", refusals::callback_works_once),
        ("email", refusals::email_rule_needs_a_verified_address_of_its_domain),
        ("next", refusals::login_never_leads_to_another_site),
        ("error page", refusals::provider_error_is_shown_as_text),
        ("response issuer", refusals::response_must_name_its_issuer),
        ("another account", refusals::refused_person_can_choose_another_account),
        ("Back button", sessions::finished_login_leads_to_the_web_ui),
        ("new address", sessions::subject_is_revoked_under_all_its_addresses),
        ("audiences", providers::id_token_can_have_further_audiences),
        ("nodes", sessions::login_and_session_span_nodes),
        ("tabs", sessions::logins_in_two_tabs_both_finish),
        ("revocation", sessions::session_and_subject_can_be_revoked),
        ("token login", sessions::cookie_ends_with_its_access_token),
        ("rename", sessions::subject_is_revoked_under_all_its_names),
        ("second login", sessions::login_ends_the_session_that_it_replaces),
        ("expiry", sessions::session_expires),
        ("Entra ID", providers::entra_id),
        ("Google", providers::google),
        ("Okta", providers::okta),
        ("Keycloak", providers::keycloak),
        ("GitHub Actions", providers::github_actions),
        ("Kubernetes", providers::kubernetes),
        ("client_secret_post", providers::secret_can_be_sent_in_the_body),
        ("client_id in the body", providers::refusal_of_basic_credentials_names_the_other_method),
        ("own signing key", providers::application_can_have_its_own_key),
        ("API server", providers::keys_come_from_an_api_server),
        // This one replaces the key that the others sign with.
        ("key rotation", sessions::rotated_key_replaces_the_old_one),
    ];
    let failures: Vec<String> = scenarios
        .iter()
        .filter_map(|(name, run)| run(&site, &mock).err().map(|it| format!("{name}: {it:#}")))
        .collect();
    ensure!(failures.is_empty(), "{}\n{}", failures.join("\n"), site.cluster.logs());
    sessions::token_login_works_without_a_quorum(&mut site)?;
    for id in site.cluster.ids() {
        // Every JWT starts with `eyJ`.
        let log = site.cluster.log_of(id);
        ensure!(!log.contains(CLIENT_SECRET) && !log.contains("eyJ"), "a secret is logged: {log}");
    }
    Ok(())
}
