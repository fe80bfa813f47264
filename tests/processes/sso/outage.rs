//! A provider that is unreachable or hangs affects only its own new logins.

use anyhow::{Result, anyhow, ensure};
use dtask_tests::process::run_cli;
use serde_json::json;

use crate::sso::client::Client;
use crate::sso::mock::{Health, MockProvider};
use crate::sso::{PATIENCE, Site, person, provider_entry};

const LOGIN: &str = "/v1/sso/login?provider=corp";
const UNAVAILABLE: &str = "cannot use the provider";

#[test]
fn provider_outage_affects_only_new_logins() -> Result<()> {
    let (mock, healthy) = (MockProvider::start()?, MockProvider::start()?);
    let mut site = Site::new(1)?;
    let wait_for_recovery = |site: &Site| {
        mock.set_health(Health::Up);
        site.cluster.until("a login after the outage", PATIENCE, |_| {
            Ok((Client::new(site).get(LOGIN)?.status == 303).then_some(()))
        })
    };

    // The node starts while the provider is down.
    mock.set_health(Health::Down);
    site.start(&(provider_entry(&mock, "corp", "") + &provider_entry(&healthy, "other", "")))?;
    let token = site.create_token("office", "read")?;
    let refusal = Client::new(&site).get(LOGIN)?.require(503, UNAVAILABLE)?;
    let address = mock.issuer("corp");
    ensure!(!refusal.body.contains(&address), "a client sees the cause: {refusal:?}");
    site.cluster.until("the cause in the log", PATIENCE, |cluster| {
        Ok(cluster.log_of(1).contains(&address).then_some(()))
    })?;
    wait_for_recovery(&site)?;
    let mut client = Client::new(&site);
    client.log_in(&mock, "corp", &person("alice"))?;
    let cookies = client.cookies;
    let everything_else_works = |site: &Site| -> Result<()> {
        let mut client = Client::new(site);
        client.get("/v1/sso")?.require(200, "corp")?;
        client.cookies = cookies.clone();
        client.post("/v1/queues/mail/pause", &json!({}))?.require(200, "")?;
        Client::with_bearer(site, &token).post("/v1/login", &json!({}))?.require(204, "")?;
        Client::new(site).log_in(&healthy, "other", &person("bob"))?;
        site.admin("queue resume mail").map(drop)
    };

    // The provider goes down in the middle of a login.
    let mut late = Client::new(&site);
    let callback = late.start_login("corp", "/")?.callback(&mock, &person("carol"))?;
    mock.set_health(Health::Down);
    late.refused(&callback, 503, UNAVAILABLE)?;
    everything_else_works(&site)?;

    // The node restarts while the provider hangs. Several logins wait for it, and all time out.
    mock.set_health(Health::Hanging);
    site.cluster.kill(1)?;
    site.cluster.start(1)?;
    site.wait_until_ready()?;
    std::thread::scope(|scope| {
        let logins = [(); 5].map(|()| scope.spawn(|| Client::new(&site).get(LOGIN)));
        site.cluster.until("a request to the provider", PATIENCE, |_| {
            Ok((mock.hanging_connections() > 0).then_some(()))
        })?;
        everything_else_works(&site)?;
        logins.into_iter().try_for_each(|login| {
            let response = login.join().map_err(|_| anyhow!("a login panicked"))??;
            response.require(503, UNAVAILABLE).map(drop)
        })
    })?;
    wait_for_recovery(&site)?;
    let session = Client::new(&site).log_in(&mock, "corp", &person("carol"))?;
    ensure!(session["subject"] == "corp:carol@example.com", "{session}");
    Ok(())
}

#[test]
fn doctor_reports_an_unusable_provider_before_anyone_logs_in() -> Result<()> {
    let (mock, healthy) = (MockProvider::start()?, MockProvider::start()?);
    let mut site = Site::new(1)?;
    mock.set_health(Health::Down);
    site.start(&(provider_entry(&mock, "corp", "") + &provider_entry(&healthy, "other", "")))?;
    let key = site.path("cluster.key");
    let doctor = |status| {
        site.cluster.until("the doctor's verdict", PATIENCE, |cluster| {
            let words = ["--cluster-key", &key, "cluster", "doctor"];
            let (code, text) = run_cli(&cluster.servers(), &words)?;
            Ok((code == status).then_some(text))
        })
    };
    let text = doctor(4)?;
    ensure!(
        text.contains("provider corp is unusable") && !text.contains("provider other"),
        "{text}"
    );
    ensure!(!text.contains(&mock.issuer("corp")), "a client sees the cause: {text}");
    mock.set_health(Health::Up);
    doctor(0).map(drop)
}
