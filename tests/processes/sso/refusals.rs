//! Logins that must be refused. Each has a control: the same request without the fault succeeds.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use url::Url;

use crate::sso::client::{Client, encode};
use crate::sso::mock::{
    CLIENT_ID, CLIENT_SECRET, FIRST_KEY, MockProvider, SECOND_KEY, Signature, jwt,
};
use crate::sso::{Site, merged, person, providers};

const WRONG_STATE: &str = "does not belong to a login in this browser";

/// A defect of a JWT.
#[derive(Debug)]
enum Fault {
    /// These claims are replaced, or removed if they are null.
    Claims(Value),
    Unsigned,
    /// Signed with HS256 and this secret.
    Hmac(String),
    /// Signed with an unpublished key, under this key ID.
    OtherKey(&'static str),
    /// A claim was changed after signing.
    Altered,
}

impl Fault {
    /// The faults that apply to every JWT, each with a text of its refusal.
    fn all(mock: &MockProvider) -> Result<Vec<(Self, &'static str)>> {
        let now = jiff::Timestamp::now().as_second();
        let expired = json!({"iat": now - 900, "nbf": now - 900, "exp": now - 120});
        Ok(vec![
            // This issuer is trusted too, and has the same keys.
            (Self::Claims(json!({"iss": mock.issuer("brief")})), "issuer"),
            (Self::Claims(json!({"iss": null})), "not valid"),
            (Self::Claims(json!({"aud": "another-service"})), "audience"),
            (Self::Claims(json!({"aud": []})), "audience"),
            (Self::Claims(json!({"aud": null})), "not valid"),
            (Self::Claims(expired), "expired"),
            (Self::Claims(json!({"exp": null})), "not valid"),
            (Self::Claims(json!({"nbf": now + 500})), "not valid yet"),
            (Self::Claims(json!({"sub": null})), "not valid"),
            (Self::Unsigned, "algorithm"),
            (Self::Hmac(CLIENT_SECRET.to_owned()), "algorithm"),
            (Self::Hmac(mock.public_key()?), "algorithm"),
            (Self::OtherKey(FIRST_KEY), "signature"),
            (Self::OtherKey(SECOND_KEY), "signature"),
            (Self::Altered, "signature"),
        ])
    }

    fn token(&self, mock: &MockProvider, claims: &Value) -> Result<String> {
        let header = |algorithm: &str| json!({"alg": algorithm, "kid": FIRST_KEY});
        match self {
            Self::Claims(changes) => mock.sign(&merged(claims, changes)),
            Self::Unsigned => jwt(&header("none"), claims, Signature::None),
            Self::Hmac(secret) => jwt(&header("HS256"), claims, Signature::Hmac(secret)),
            Self::OtherKey(kid) => mock.sign_with(SECOND_KEY, kid, claims),
            Self::Altered => {
                let original = mock.sign(&merged(claims, &json!({"sub": "someone-else"})))?;
                let (_, signature) = original.rsplit_once('.').context("no signature")?;
                Ok(jwt(&header("RS256"), claims, Signature::None)? + signature)
            }
        }
    }
}

pub(crate) fn faulty_id_token_is_refused(site: &Site, mock: &MockProvider) -> Result<()> {
    let other_nonce = Client::new(site).start_login("corp", "/")?.parameter("nonce");
    let mut faults = Fault::all(mock)?;
    faults.push((Fault::Claims(json!({"nonce": other_nonce})), "nonce"));
    faults.push((Fault::Claims(json!({"nonce": null})), "nonce"));
    faults.push((Fault::Claims(json!({"iat": null})), "iat"));
    faults.push((Fault::Claims(json!({"iat": "today"})), "not valid"));
    faults.push((Fault::Claims(json!({"aud": [CLIENT_ID, "other"]})), "trusted_audiences"));
    for (fault, text) in faults {
        let mut client = Client::new(site);
        let login = client.start_login("corp", "/")?;
        let mut control = client.clone();
        let claims = login.claims(&person("alice"));
        let callback = login.callback_with(mock, fault.token(mock, &claims)?)?;
        client.refused(&callback, 401, text).with_context(|| format!("{fault:?}"))?;
        control.admitted(&login.callback_with(mock, mock.sign(&claims)?)?)?;
    }
    Ok(())
}

pub(crate) fn faulty_workload_jwt_is_refused(site: &Site, mock: &MockProvider) -> Result<()> {
    let claims = providers::github_claims(mock);
    let valid = mock.sign(&claims)?;
    let exchange = |jwt: &str| {
        Client::new(site).post("/v1/sso/exchange", &json!({"provider": "github", "jwt": jwt}))
    };
    for (fault, text) in Fault::all(mock)? {
        let refusal = exchange(&fault.token(mock, &claims)?)?.require(401, text);
        refusal.with_context(|| format!("{fault:?}"))?;
    }
    exchange(&valid)?.require(200, "secret")?;
    // A person's ID token is not a workload's JWT, and no JWT is an access token.
    let id_token =
        mock.sign(&Client::new(site).start_login("corp", "/")?.claims(&person("eve")))?;
    for body in [json!({"jwt": id_token}), json!({"jwt": id_token, "provider": "corp"})] {
        let response = Client::new(site).post("/v1/sso/exchange", &body)?;
        ensure!([400, 401].contains(&response.status), "an ID token was exchanged: {response:?}");
    }
    ensure!(Client::with_bearer(site, &valid).status()? == 401, "a JWT works as an access token");
    Ok(())
}

pub(crate) fn callback_needs_the_state_and_cookie_of_its_login(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let (mut client, mut other) = (Client::new(site), Client::new(site));
    let (login, other_login) = (client.start_login("corp", "/")?, other.start_login("corp", "/")?);
    let callback = login.callback(mock, &person("alice"))?;
    let (with_code, _) = callback.split_once("&state=").context("no state")?;
    let other_state = encode(&other_login.parameter("state"));
    for state in ["", "made-up", &other_state] {
        client.clone().refused(&format!("{with_code}&state={state}"), 400, "state")?;
    }
    client.clone().refused(with_code, 400, "state")?;
    // The link must not log another browser in, whether or not that one has started a login.
    Client::new(site).refused(&callback, 400, WRONG_STATE)?;
    other.clone().refused(&callback, 400, WRONG_STATE)?;
    client.admitted(&callback)?;

    // PKCE makes a leaked code useless in another login.
    let leaked = login.callback(mock, &person("alice"))?;
    let (with_code, _) = leaked.split_once("&state=").context("no state")?;
    other.clone().refused(&format!("{with_code}&state={other_state}"), 401, "invalid_grant")?;
    other.admitted(&other_login.callback(mock, &person("alice"))?).map(drop)
}

pub(crate) fn callback_works_once(site: &Site, mock: &MockProvider) -> Result<()> {
    let mut client = Client::new(site);
    let callback = client.start_login("corp", "/")?.callback(mock, &person("once"))?;
    let recorded = client.clone();
    client.admitted(&callback)?;
    client.get(&callback)?.require(400, WRONG_STATE)?;
    // With a copy of the login's cookie, the request gets as far as the provider.
    for node in site.cluster.ids() {
        recorded.at(node).refused(&callback, 401, "the provider refused the login")?;
    }
    let sessions = site.admin("token sessions")?;
    let count = sessions.lines().filter(|line| line.contains("once@example.com")).count();
    ensure!(count == 1 && client.status()? == 200, "expected 1 valid session:\n{sessions}");
    Ok(())
}

pub(crate) fn email_rule_needs_a_verified_address_of_its_domain(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let reader = merged(&person("rita"), &json!({"groups": null}));
    for (changes, text) in [
        (json!({"email_verified": false}), "verified"),
        (json!({"email_verified": "false"}), "verified"),
        (json!({"email_verified": null}), "verified"),
        (json!({"email": "rita@notexample.com"}), "no rule admits"),
        (json!({"email": "rita@example.com.example.invalid"}), "no rule admits"),
        (json!({"email": "rita@example.com@example.invalid"}), "no rule admits"),
        (json!({"email": null, "groups": ["shop"]}), "cannot use the web UI"),
    ] {
        let mut client = Client::new(site);
        let callback =
            client.start_login("corp", "/")?.callback(mock, &merged(&reader, &changes))?;
        client.refused(&callback, 403, text).with_context(|| changes.to_string())?;
    }
    let session = Client::new(site).log_in(mock, "corp", &reader)?;
    ensure!(
        session["role"] == "read" && session["subject"] == "corp:rita@example.com",
        "{session}"
    );
    // A rule on groups does not need the address, but the audit log must not trust it.
    let unverified = merged(&person("rita"), &json!({"email_verified": false}));
    let session = Client::new(site).log_in(mock, "corp", &unverified)?;
    ensure!(session["role"] == "operate" && session["subject"] == "corp:id-rita", "{session}");
    Ok(())
}

pub(crate) fn login_never_leads_to_another_site(site: &Site, mock: &MockProvider) -> Result<()> {
    for next in [
        "https://example.invalid/",
        "https:example.invalid",
        "//example.invalid",
        "///example.invalid",
        "/\\example.invalid",
        "\\\\example.invalid",
        "/\t/example.invalid",
        "/\n/example.invalid",
        "/\r\nlocation: https://example.invalid",
        "/\0/example.invalid",
        " //example.invalid",
        "@example.invalid",
        ".example.invalid",
        "%2F%2Fexample.invalid",
        "javascript:alert(1)",
    ] {
        let path = format!("/v1/sso/login?provider=corp&next={}", encode(next));
        let refusal = Client::new(site).get(&path)?.require(400, "must be a path on this site");
        ensure!(refusal.context(next)?.header("location").is_none(), "{next:?} redirects");
    }
    // Returns the callback's target, resolved as a browser would.
    let base = Url::parse(&site.url())?;
    let destination = |next: &str| -> Result<Url> {
        let mut client = Client::new(site);
        let callback = client.start_login("corp", next)?.callback(mock, &person("alice"))?;
        let response = client.get(&callback)?.require(303, "")?;
        Ok(base.join(response.header("location").context("no location")?)?)
    };
    // These are local paths, unless the node decodes or normalizes them once more.
    for next in [
        "/%2Fexample.invalid",
        "/%5Cexample.invalid",
        "/%09/example.invalid",
        "/.//example.invalid",
        "/a/..//example.invalid",
    ] {
        let path = format!("/v1/sso/login?provider=corp&next={}", encode(next));
        if Client::new(site).get(&path)?.status != 400 {
            let url = destination(next)?;
            ensure!(url.origin() == base.origin(), "{next} leads to {url}");
        }
    }
    // A browser leaves `\` and `|` in a query as they are.
    for next in ["/tasks/shop%2Fa?name=%C3%A9+b&from=-12h#tz=Europe/Paris", "/tasks?name=a\\b|c;d"]
    {
        let url = destination(next).context(next)?;
        ensure!(url == base.join(next)?, "{next} leads to {url}");
    }
    Ok(())
}

pub(crate) fn provider_error_is_shown_as_text(site: &Site, _: &MockProvider) -> Result<()> {
    let mut client = Client::new(site);
    client.headers.push("accept: text/html".to_owned());
    let state = encode(&client.start_login("corp", "/")?.parameter("state"));
    let markup = encode("access_denied<img src=x>");
    let callback =
        format!("/v1/sso/callback?state={state}&error={markup}&error_description={markup}");
    let page = client.refused(&callback, 401, "the provider refused the login")?;
    let is_html = page.header("content-type").is_some_and(|it| it.starts_with("text/html"));
    ensure!(is_html && !page.body.contains("<img"), "{page:?}");
    Ok(())
}

pub(crate) fn response_must_name_its_issuer(site: &Site, mock: &MockProvider) -> Result<()> {
    let named = |provider| format!("&iss={}", encode(&mock.issuer(provider)));
    let mut client = Client::new(site);
    let callback = client.start_login("corp", "/")?.callback(mock, &person("alice"))?;
    client.clone().refused(&callback.replace(&named("corp"), ""), 401, "require_iss")?;
    client.clone().refused(&callback.replace(&named("corp"), &named("brief")), 401, "issuer")?;
    client.admitted(&callback)?;

    let started = client.post("/v1/sso/start", &json!({"provider": "corp"}))?.json()?;
    let body = json!({"provider": "corp", "code": "any", "verifier": started["verifier"]});
    client.post("/v1/sso/exchange", &body)?.require(401, "require_iss").map(drop)
}

pub(crate) fn refused_person_can_choose_another_account(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let visitor = json!({"sub": "visitor"});
    for (provider, prompt) in [("corp", "login"), ("named", "select_account")] {
        let mut client = Client::new(site);
        client.headers.push("accept: text/html".to_owned());
        let login = client.start_login(provider, "/tasks?a=\"b\"")?;
        ensure!(login.parameter("prompt").is_empty(), "a first login has a prompt");
        let page = client.refused(&login.callback(mock, &visitor)?, 403, "another account")?;
        let link = page.body.split('"').find(|it| it.starts_with("/v1/sso/login"));
        let login = client.follow_to_provider(&link.context("no link")?.replace("&amp;", "&"))?;
        ensure!(login.parameter("prompt") == prompt, "{provider} does not get {prompt}");
        let response = client.admitted(&login.callback(mock, &person("alice"))?)?;
        ensure!(response.header("location") == Some("/tasks?a=\"b\""), "{response:?}");
    }
    Ok(())
}
