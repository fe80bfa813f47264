//! The life of a session: where it is valid, and how it ends.

use anyhow::{Context as _, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::sso::client::{Client, SESSION_COOKIE};
use crate::sso::mock::{FIRST_KEY, MockProvider, SECOND_KEY};
use crate::sso::{PATIENCE, Site, merged, person};

/// Calls `create`, and checks that the session that it returns lasts for `seconds`.
pub(crate) fn lasting(seconds: i64, create: impl FnOnce() -> Result<Value>) -> Result<Value> {
    let before = Timestamp::now();
    let session = create()?;
    let end: Timestamp = session["expires_at"].as_str().context("no expiry")?.parse()?;
    // The cluster's clock is that of its last log entry, which can be slightly old.
    let slack = SignedDuration::from_secs(5);
    let start = end - SignedDuration::from_secs(seconds);
    ensure!((before - slack..=Timestamp::now() + slack).contains(&start), "{session}");
    Ok(session)
}

pub(crate) fn login_and_session_span_nodes(site: &Site, mock: &MockProvider) -> Result<()> {
    for (first, second) in [(1, 2), (2, 1)] {
        let mut client = Client::new(site).at(first);
        let callback = client.start_login("corp", "/")?.callback(mock, &person("alice"))?;
        client.node = second;
        lasting(8 * 3600, || client.admitted(&callback).and_then(|_| client.session()))?;
        let mut copy = client.at(first);
        copy.wait_for_status(200)?;
        // A follower passes the write to the leader, which must accept the session too.
        let queue = format!("paused-at-{first}");
        copy.post(&format!("/v1/queues/{queue}/pause"), &json!({}))?.require(200, "")?;
        site.cluster.until("the person in the audit log", PATIENCE, |_| {
            let log = site.admin(&format!("audit {queue}"))?;
            Ok(log.split_whitespace().any(|it| it == "corp:alice@example.com").then_some(()))
        })?;
        copy.get("/v1/tokens")?.require(403, "operate")?;

        client.post("/v1/logout", &json!({}))?.require(204, "")?;
        ensure!(client.cookies.is_empty(), "cookies remain: {:?}", client.cookies);
        copy.wait_for_status(401)?;
    }
    Ok(())
}

pub(crate) fn logins_in_two_tabs_both_finish(site: &Site, mock: &MockProvider) -> Result<()> {
    let mut client = Client::new(site);
    let tabs = [client.start_login("corp", "/tasks")?, client.start_login("corp", "/queues")?];
    for (login, next) in tabs.iter().zip(["/tasks", "/queues"]) {
        let response = client.admitted(&login.callback(mock, &person("alice"))?)?;
        ensure!(response.header("location") == Some(next), "{response:?}");
    }
    Ok(())
}

pub(crate) fn session_and_subject_can_be_revoked(site: &Site, mock: &MockProvider) -> Result<()> {
    let [mut first, mut second, mut third, mut colleague] = [(); 4].map(|()| Client::new(site));
    let session = first.log_in(mock, "corp", &person("leaver"))?;
    second.log_in(mock, "corp", &person("leaver"))?;
    third.log_in(mock, "corp", &person("leaver"))?;
    // This subject starts with the other one.
    let longer = merged(&person("other"), &json!({"email": "leaver@example.com.invalid"}));
    colleague.log_in(mock, "corp", &longer)?;
    let everywhere = |client: &Client, status| {
        site.cluster.ids().try_for_each(|node| client.at(node).wait_for_status(status))
    };
    everywhere(&first, 200)?;

    site.admin(&format!("token revoke {}", session["name"].as_str().context("no name")?))?;
    everywhere(&first, 401)?;
    everywhere(&second, 200)?;

    site.admin("token revoke --subject corp:leaver@example.com")?;
    everywhere(&second, 401)?;
    everywhere(&third, 401)?;
    everywhere(&colleague, 200)
}

pub(crate) fn cookie_ends_with_its_access_token(site: &Site, _: &MockProvider) -> Result<()> {
    let token = site.create_token("office", "read")?;
    let log_in = || -> Result<Client> {
        let mut client = Client::with_bearer(site, &token);
        client.post("/v1/login", &json!({}))?.require(204, "")?;
        client.headers.clear();
        ensure!(client.session()?["subject"] == "office", "the session is not the token's");
        Ok(client)
    };
    let (mut client, mut other) = (log_in()?, log_in()?);
    let cookie = client.cookies.get(SESSION_COOKIE).context("no cookie")?.clone();
    ensure!(!cookie.contains(&token), "the cookie holds the access token");
    ensure!(Client::with_bearer(site, &cookie).status()? == 401, "the cookie is a bearer token");
    let renewal = client.post("/v1/login", &json!({}))?;
    ensure!([401, 403].contains(&renewal.status), "a session renewed itself: {renewal:?}");

    // A logout ends only its own session.
    other.post("/v1/logout", &json!({}))?.require(204, "")?;
    ensure!(Client::with_bearer(site, &token).status()? == 200, "the logout revoked the token");
    client.at(2).wait_for_status(200)?;

    site.admin("token revoke office")?;
    site.cluster.ids().try_for_each(|node| client.at(node).wait_for_status(401))?;
    // A new token with the same name does not revive the session.
    std::fs::remove_file(site.path("office"))?;
    site.create_token("office", "admin")?;
    ensure!(client.status()? == 401, "the session outlived its token");
    Ok(())
}

pub(crate) fn subject_is_revoked_under_all_its_names(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let [mut before, mut after, mut namesake] = [(); 3].map(|()| Client::new(site));
    let named = |id, nick| merged(&person(id), &json!({"nick": nick}));
    before.log_in(mock, "named", &named("alice", "old"))?;
    namesake.log_in(mock, "named", &named("bob", "new"))?;
    let session = after.log_in(mock, "named", &named("alice", "new"))?;
    let subject = session["subject"].as_str().context("no subject")?;
    site.admin(&format!("token revoke --subject {subject}"))?;
    before.wait_for_status(401)?;
    after.wait_for_status(401)?;
    namesake.wait_for_status(200)
}

pub(crate) fn login_ends_the_session_that_it_replaces(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let mut client = Client::new(site);
    client.log_in(mock, "corp", &person("alice"))?;
    let mut copy = client.clone();
    client.log_in(mock, "corp", &person("alice"))?;
    copy.wait_for_status(401)?;
    client.wait_for_status(200)
}

/// Stops node 2 of 2 for a while.
pub(crate) fn token_login_works_without_a_quorum(site: &mut Site) -> Result<()> {
    let token = site.create_token("oncall", "operate")?;
    site.cluster.kill(2)?;
    let log_in = || -> Result<_> {
        let mut client = Client::with_bearer(site, &token);
        client.post("/v1/login", &json!({}))?.require(204, "")?;
        Ok(client.cookies)
    };
    let (first, kept) = std::thread::scope(|scope| {
        let (other, own) = (scope.spawn(log_in), log_in());
        anyhow::Ok((own?, other.join().ok().context("a login panicked")??))
    })?;
    let mut client = Client::new(site);
    client.cookies = first;
    ensure!(client.status()? == 200 && client.session()?["subject"] == "oncall");
    let cookie = client.cookies.get(SESSION_COOKIE).context("no cookie")?.clone();
    ensure!(!cookie.contains(&token), "the cookie holds the access token");
    ensure!(Client::with_bearer(site, &cookie).status()? == 401, "the cookie is a bearer token");
    client.post("/v1/login", &json!({}))?.require(403, "another session")?;
    client.get("/v1/tokens")?.require(403, "operate")?;
    client.clone().post("/v1/logout", &json!({}))?.require(204, "")?;
    ensure!(client.status()? == 401, "the session outlives the logout");

    // Node 2 does not know the session, but accepts the writes that node 1 forwards for it.
    site.cluster.start(2)?;
    site.wait_until_ready()?;
    site.admin("cluster transfer 2")?;
    let mut client = Client::new(site);
    client.cookies = kept;
    site.cluster.until("a forwarded write", PATIENCE, |_| {
        Ok((client.post("/v1/queues/oncall/pause", &json!({}))?.status == 200).then_some(()))
    })?;
    site.admin("token revoke oncall")?;
    client.wait_for_status(401)
}

/// The client keeps sending the cookie, so it is the node that ends the session.
pub(crate) fn session_expires(site: &Site, mock: &MockProvider) -> Result<()> {
    let (mut brief, mut control) = (Client::new(site), Client::new(site));
    control.log_in(mock, "corp", &person("alice"))?;
    let before = Timestamp::now();
    brief.try_login(mock, "brief", &person("alice"))?.require(303, "")?;
    ensure!(brief.cookies.contains_key(SESSION_COOKIE), "the login set no cookie");
    brief.wait_for_status(401)?;
    let lasted = Timestamp::now().duration_since(before);
    ensure!(lasted >= SignedDuration::from_secs(2), "the session ended after {lasted}");
    brief.at(2).wait_for_status(401)?;
    ensure!(brief.session()?.is_null() && control.status()? == 200);
    Ok(())
}

pub(crate) fn rotated_key_replaces_the_old_one(site: &Site, mock: &MockProvider) -> Result<()> {
    let log_in_with = |key: &str| {
        let mut client = Client::new(site);
        let login = client.start_login("corp", "/")?;
        let token = mock.sign_with(key, key, &login.claims(&person("alice")))?;
        client.get(&login.callback_with(mock, token)?)
    };
    let mut earlier = Client::new(site);
    earlier.log_in(mock, "corp", &person("alice"))?;
    log_in_with(SECOND_KEY)?.require(401, "signature")?;

    mock.publish(SECOND_KEY)?;
    // A node fetches the keys at most once per second, and has just done so.
    site.cluster.until("the new key is accepted", PATIENCE, |_| {
        Ok((log_in_with(SECOND_KEY)?.status == 303).then_some(()))
    })?;
    log_in_with(FIRST_KEY)?.require(401, "signature")?;
    ensure!(earlier.status()? == 200, "the rotation ended a session");
    Ok(())
}

pub(crate) fn subject_is_revoked_under_all_its_addresses(
    site: &Site,
    mock: &MockProvider,
) -> Result<()> {
    let mut colleague = Client::new(site);
    colleague.log_in(mock, "corp", &person("alice"))?;
    let (earlier, unverified) =
        (json!({"email": "before@example.com"}), json!({"email_verified": false}));
    for subject in ["corp:ann@example.com", "corp:id-ann"] {
        let mut clients = [(); 3].map(|()| Client::new(site));
        for (client, changes) in clients.iter_mut().zip([&earlier, &unverified, &json!({})]) {
            client.log_in(mock, "corp", &merged(&person("ann"), changes))?;
        }
        site.admin(&format!("token revoke --subject {subject}"))?;
        let left = site.admin("token sessions")?;
        ensure!(
            !["corp:before@", "corp:id-ann", "corp:ann@"].iter().any(|it| left.contains(it)),
            "{left}"
        );
        clients.iter_mut().try_for_each(|client| client.wait_for_status(401))?;
    }
    colleague.wait_for_status(200)
}

pub(crate) fn finished_login_leads_to_the_web_ui(site: &Site, mock: &MockProvider) -> Result<()> {
    let mut client = Client::new(site);
    client.headers.push("accept: text/html".to_owned());
    let callback = client.start_login("corp", "/tasks")?.callback(mock, &person("alice"))?;
    client.admitted(&callback)?;
    let again = client.get(&callback)?.require(303, "")?;
    ensure!(again.header("location") == Some("/"), "{again:?}");
    client.post("/v1/logout", &json!({}))?.require(204, "")?;
    client.refused(&callback, 400, "Login failed").map(drop)
}
