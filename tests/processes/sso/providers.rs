//! Runs the entries of `docs/operations/sso-providers.md` against the mock, with claims in the
//! shapes that each provider documents. All values are made up.

use anyhow::{Context as _, Result, ensure};
use dtask_tests::{root, text};
use serde_json::{Value, json};

use crate::sso::client::Client;
use crate::sso::mock::{CLIENT_ID, CLIENT_SECRET, MockProvider, valid_now};
use crate::sso::sessions::lasting;
use crate::sso::{Site, merged, person, provider_entry, stdout};

const NO_RULE: &str = "no rule admits";

/// The page's TOML blocks, with every address moved to the mock. Writes the files that they name.
pub(crate) fn documented_entries(site: &Site, mock: &MockProvider) -> Result<String> {
    let (_, page) = text(&root().join("docs/operations/sso-providers.md"));
    let blocks = page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    for name in ["entra", "google", "okta", "keycloak"] {
        std::fs::write(site.path(&format!("{name}.secret")), CLIENT_SECRET)?;
    }
    std::fs::write(site.path("k8s.jwks"), mock.jwks().to_string())?;
    Ok(blocks.collect::<String>().replace("https://", &mock.issuer("")))
}

/// Logs in with `base` and each case's changes. A case expects a role, or the text of a refusal.
fn check_logins(
    (site, mock): (&Site, &MockProvider),
    provider: &str,
    base: &Value,
    cases: &[(Value, Result<&str, &str>)],
) -> Result<()> {
    for (changes, expected) in cases {
        let (mut client, claims) = (Client::new(site), merged(base, changes));
        let context = || changes.to_string();
        match expected {
            Ok(role) => {
                let session = client.log_in(mock, provider, &claims).with_context(context)?;
                ensure!(session["role"] == *role, "{changes}: {session}");
            }
            Err(text) => {
                client
                    .try_login(mock, provider, &claims)?
                    .require(403, text)
                    .with_context(context)?;
            }
        }
    }
    Ok(())
}

pub(crate) fn entra_id(site: &Site, mock: &MockProvider) -> Result<()> {
    let base = json!({
        "ver": "2.0",
        "tid": "5d1e7a20-8c3b-4f6d-a914-2b7c0e9f3a58",
        "oid": "c47a9b12-06de-4e35-b8f1-93a5d2c6e704",
        "sub": "qK3vN8xT1mZ_r5Yc-7LwB0dHs9JfUa2PeG6iXo4RtVE",
        "name": "Erin Example",
        "preferred_username": "erin@example.com",
        "email": "erin@example.com",
    });
    let admin = json!({"roles": ["Other.Role", "DTask.Admin"]});
    let mut groups: Vec<_> = (1..200).map(|n| format!("00000000-0000-4000-8000-{n:012}")).collect();
    let other_groups = json!({"groups": groups});
    groups.push("0b6f3c1e-52d7-4a89-9c40-7e1d2f8a6b35".to_owned());
    let overage = json!({
        "_claim_names": {"groups": "src1"},
        "_claim_sources": {"src1": {"endpoint": mock.issuer("getMemberObjects")}},
    });
    let cases = [
        (admin.clone(), Ok("admin")),
        (json!({"groups": groups}), Ok("read")),
        (other_groups, Err(NO_RULE)),
        (merged(&overage, &admin), Ok("admin")),
        (overage, Err("too many groups")),
        (json!({"hasgroups": true}), Err("too many groups")),
    ];
    check_logins((site, mock), "entra", &base, &cases)?;

    // The user name can pass to another person, who must not become the same subject.
    let subject = |changes: &Value| -> Result<String> {
        let claims = merged(&merged(&base, &admin), changes);
        let session = Client::new(site).log_in(mock, "entra", &claims)?;
        Ok(session["subject"].as_str().context("no subject")?.to_owned())
    };
    let (first, second) = (subject(&json!({}))?, subject(&json!({"sub": "another"}))?);
    ensure!(first.starts_with("entra:erin@example.com~") && first != second, "{first}, {second}");
    Ok(())
}

pub(crate) fn google(site: &Site, mock: &MockProvider) -> Result<()> {
    let base = json!({
        "azp": CLIENT_ID,
        "nbf": null,
        "sub": "108421975530016648273",
        "hd": "example.com",
        "email": "alice@example.com",
        "email_verified": true,
    });
    let cases = [
        (json!({}), Ok("admin")),
        (json!({"email": "Alice@Example.com"}), Ok("admin")),
        (json!({"email": "carol@example.com"}), Ok("read")),
        (json!({"email_verified": false}), Ok("read")),
        // A private account that was registered with a work address.
        (json!({"hd": null}), Err(NO_RULE)),
        (json!({"hd": "example.org"}), Err(NO_RULE)),
    ];
    check_logins((site, mock), "google", &base, &cases)
}

pub(crate) fn okta(site: &Site, mock: &MockProvider) -> Result<()> {
    let thin =
        json!({"sub": "00u7example1", "ver": 1, "amr": ["pwd", "mfa"], "idp": "00o7example"});
    let userinfo = json!({
        "sub": "00u7example1",
        "email": "olga@example.com",
        "email_verified": true,
        "groups": ["Everyone", "dtask-operators"],
    });
    let scope = Client::new(site).start_login("okta", "/")?.parameter("scope");
    ensure!(scope.split(' ').any(|it| it == "groups"), "the scopes are {scope}");
    mock.set_userinfo(userinfo.clone());
    let session = Client::new(site).log_in(mock, "okta", &thin)?;
    ensure!(session["role"] == "operate" && session["subject"] == "okta:olga@example.com");

    mock.set_userinfo(merged(&userinfo, &json!({"groups": ["Everyone"]})));
    Client::new(site).try_login(mock, "okta", &thin)?.require(403, NO_RULE)?;
    // The claims of another user must not be used.
    mock.set_userinfo(merged(&userinfo, &json!({"sub": "00u7example2"})));
    let response = Client::new(site).try_login(mock, "okta", &thin)?;
    ensure!(response.status >= 400, "{response:?}");
    Ok(())
}

pub(crate) fn keycloak(site: &Site, mock: &MockProvider) -> Result<()> {
    let base = json!({
        "typ": "ID",
        "azp": CLIENT_ID,
        "sub": "e2b8f0c4-71a3-4d59-8e26-5c9a1b3d7f60",
        "preferred_username": "kim",
        "email_verified": false,
        "realm_access": {"roles": ["offline_access", "default-roles-corp"]},
    });
    let cases = [
        (json!({"realm_access": {"roles": ["offline_access", "dtask-admin"]}}), Ok("admin")),
        (json!({"resource_access": {CLIENT_ID: {"roles": ["operator"]}}}), Ok("operate")),
        (json!({"resource_access": {"another-client": {"roles": ["operator"]}}}), Err(NO_RULE)),
        (json!({"groups": ["/engineering/platform"]}), Ok("read")),
        (json!({"groups": ["/engineering-interns", "/sales/engineering"]}), Err(NO_RULE)),
        // An audience mapper adds further audiences.
        (json!({"groups": ["/engineering"], "aud": [CLIENT_ID, "account"]}), Ok("read")),
    ];
    check_logins((site, mock), "keycloak", &base, &cases)
}

/// The claims of a job that the documented rule admits.
pub(crate) fn github_claims(mock: &MockProvider) -> Value {
    let job = json!({
        "sub": "repo:acme@123456/shop@456789:ref:refs/heads/main",
        "repository": "acme/shop",
        "repository_id": "456789",
        "repository_owner": "acme",
        "repository_owner_id": "123456",
        "ref": "refs/heads/main",
        "event_name": "push",
        "run_id": "9001",
    });
    merged(&valid_now(&mock.issuer("token.actions.githubusercontent.com"), "dtask"), &job)
}

pub(crate) fn github_actions(site: &Site, mock: &MockProvider) -> Result<()> {
    let exchange = |changes: &Value| {
        let jwt = mock.sign(&merged(&github_claims(mock), changes))?;
        Client::new(site).post("/v1/sso/exchange", &json!({"jwt": jwt}))
    };
    for changes in [
        // A repository that has taken over the name.
        json!({"repository_id": "999"}),
        json!({"ref": "refs/heads/main-2"}),
        json!({"event_name": "pull_request_target"}),
    ] {
        exchange(&changes)?.require(403, NO_RULE).with_context(|| changes.to_string())?;
    }
    // GitHub's default audience is the owner's address.
    exchange(&json!({"aud": "https://github.com/acme"}))?.require(401, "audience")?;

    let mut response = Value::Null;
    let session = lasting(15 * 60, || {
        response = exchange(&json!({}))?.json()?;
        Ok(response["session"].clone())
    })?;
    ensure!(session["role"] == "submit" && session["namespace"] == "shop", "{session}");
    let mut job = Client::with_bearer(site, response["secret"].as_str().context("no secret")?);
    job.post("/v1/tasks", &json!({"id": "deploy", "type": "deploy"}))?.require(201, "")?;
    site.admin("--namespace shop task get deploy")?;
    site.admin("submit deploy --id foreign")?;
    let foreign = job.get("/v1/tasks/foreign")?;
    ensure!([403, 404].contains(&foreign.status), "the job left its namespace: {foreign:?}");
    job.post("/v1/queues/default/pause", &json!({}))?.require(403, "submit")?;
    job.post("/v1/login", &json!({}))?.require(403, "").map(drop)
}

pub(crate) fn kubernetes(site: &Site, mock: &MockProvider) -> Result<()> {
    let issuer = mock.issuer("kubernetes.default.svc.cluster.local");
    let token = |namespace: &str, audience: &str| {
        let pod = json!({
            "aud": [audience],
            "sub": format!("system:serviceaccount:{namespace}:invoices"),
            "kubernetes.io": {
                "namespace": namespace,
                "pod": {"name": "invoices-5c7d", "uid": "7f3e1a90-2b6c-4d48-9e05-a1c8b4f6d273"},
                "serviceaccount": {"name": "invoices", "uid": "18d5c2e7-9a40-4b63-8f1c-6e2a7d0b9c54"},
            },
        });
        mock.sign(&merged(&valid_now(&issuer, audience), &pod))
    };
    let exchange = |jwt: String| Client::new(site).post("/v1/sso/exchange", &json!({"jwt": jwt}));
    exchange(token("staging", "dtask")?)?.require(403, NO_RULE)?;
    // A pod's default token is for the API server.
    exchange(token("billing", &issuer)?)?.require(401, "audience")?;
    let valid = token("billing", "dtask")?;
    let session = lasting(3600, || Ok(exchange(valid.clone())?.json()?["session"].take()))?;
    ensure!(session["subject"] == "k8s:system:serviceaccount:billing:invoices", "{session}");

    let (file, ca) = (site.path("pod.jwt"), site.path("ca.pem"));
    std::fs::write(&file, valid + "\n")?;
    stdout(&site.user(&format!("login {} --ca {ca} --jwt-file {file}", site.url())).output()?)?;
    stdout(&site.user("submit invoice").output()?)?;
    let refused = site.user("submit refund").output()?;
    let error = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && error.contains("is limited to"), "{error}");
    Ok(())
}

/// The issuers whose discovery document is absent or incomplete.
pub(crate) fn special_entries(mock: &MockProvider) -> String {
    let (api_server, own_key) = (mock.issuer("api-server"), mock.issuer("own-key"));
    let workload = format!(
        r#"
        [[workload]]
        name = "api-server"
        issuer = "{api_server}"
        audience = "dtask"
        jwks_url = "{api_server}/keys"
        rule = [{{ match.sub = "id-job", role = "submit" }}]
        "#
    );
    provider_entry(mock, "post-only", "client_auth = \"client_secret_post\"")
        + &provider_entry(
            mock,
            "own-key",
            &format!("jwks_url = \"{own_key}/keys?appid=CLIENT_ID\""),
        )
        + &provider_entry(mock, "id-in-body", "")
        + &provider_entry(mock, "lenient", "require_iss = false\ntrusted_audiences = ['project']")
        + &workload
}

pub(crate) fn secret_can_be_sent_in_the_body(site: &Site, mock: &MockProvider) -> Result<()> {
    check_logins((site, mock), "post-only", &person("alice"), &[(json!({}), Ok("operate"))])
}

pub(crate) fn refusal_of_basic_credentials_names_the_other_method(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let refused = Client::new(site).try_login(mock, "id-in-body", &person("alice"))?;
    refused.require(401, "client_secret_post").map(drop)
}

pub(crate) fn application_can_have_its_own_key(site: &Site, mock: &MockProvider) -> Result<()> {
    check_logins((site, mock), "own-key", &person("alice"), &[(json!({}), Ok("operate"))])
}

pub(crate) fn keys_come_from_an_api_server(site: &Site, mock: &MockProvider) -> Result<()> {
    let jwt =
        mock.sign(&merged(&valid_now(&mock.issuer("api-server"), "dtask"), &person("job")))?;
    Client::new(site)
        .post("/v1/sso/exchange", &json!({"jwt": jwt}))?
        .require(200, "secret")
        .map(drop)
}

/// Zitadel lists the project and all its applications as audiences.
pub(crate) fn id_token_can_have_further_audiences(site: &Site, mock: &MockProvider) -> Result<()> {
    let project = json!({"aud": ["another-app", CLIENT_ID, "project"], "azp": CLIENT_ID});
    let cases = [(project, Ok("operate")), (json!({"aud": [CLIENT_ID]}), Ok("operate"))];
    check_logins((site, mock), "corp", &person("alice"), &cases)?;
    let trusted = json!({"aud": ["project", CLIENT_ID]});
    check_logins((site, mock), "lenient", &person("alice"), &[(trusted, Ok("operate"))])?;
    for changes in [
        json!({"aud": ["project", CLIENT_ID, "another-app"]}),
        json!({"aud": ["project", CLIENT_ID], "azp": "project"}),
    ] {
        let claims = merged(&person("alice"), &changes);
        Client::new(site).try_login(mock, "lenient", &claims)?.require(401, "azp")?;
    }
    Ok(())
}
