//! One client or user cannot use up the logins of others.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};

use crate::sso::client::{Client, Response};
use crate::sso::mock::{MockProvider, valid_now};
use crate::sso::{Site, merged, person, provider_entry};

const EXCHANGE: &str = "/v1/sso/exchange";

/// Sends `count` requests, 20 at a time, and returns their statuses.
fn repeat(count: usize, send: impl Fn() -> Result<Response> + Sync) -> Result<Vec<u16>> {
    std::thread::scope(|scope| {
        let some = || (0..count / 20).map(|_| Ok(send()?.status)).collect::<Result<Vec<_>>>();
        let threads = [(); 20].map(|()| scope.spawn(some));
        let all = threads.into_iter().map(|it| it.join().map_err(|_| anyhow!("it panicked"))?);
        Ok(all.collect::<Result<Vec<_>>>()?.concat())
    })
}

#[test]
fn one_client_cannot_use_up_the_logins_of_others() -> Result<()> {
    dtask_tests::exclusive::run_alone();
    let (mut site, mock) = (Site::new(1)?, MockProvider::start()?);
    let issuer = mock.issuer("ci");
    let workload = format!(
        "[[workload]]\nname = 'ci'\nissuer = '{issuer}'\naudience = 'dtask'\nname_claim = 'job'\n\
         rule = [{{ match.team = 'shop', role = 'read' }}]\n"
    );
    site.start(&(provider_entry(&mock, "corp", "") + &workload))?;
    let post = |path, body: &Value| Client::new(&site).post(path, body);
    let job = |claims: Value| -> Result<Value> {
        Ok(json!({"jwt": mock.sign(&merged(&valid_now(&issuer, "dtask"), &claims))?}))
    };

    // Requests that log nobody in count against no limit.
    let stranger = job(json!({"sub": "stranger"}))?;
    for (path, body, status) in [("/v1/sso/start", &json!({}), 200), (EXCHANGE, &stranger, 403)] {
        let statuses = repeat(400, || post(path, body))?;
        ensure!(statuses.iter().all(|it| *it == status), "{path}: {statuses:?}");
    }

    // A user has one limit under all its names, and its excess does not count against the issuer.
    let names = std::sync::atomic::AtomicUsize::new(0);
    let statuses = repeat(300, || {
        let name = names.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string();
        post(EXCHANGE, &job(json!({"sub": "busy", "team": "shop", "job": name}))?)
    })?;
    ensure!(statuses.contains(&429), "the user has no limit: {statuses:?}");
    let other = job(json!({"sub": "other", "team": "shop"}))?;
    ensure!(repeat(60, || post(EXCHANGE, &other))? == [200; 60], "another user is refused");

    // Invalid codes slow down only their sender.
    let invalid = json!({"code": "made-up", "verifier": "v", "iss": mock.issuer("corp")});
    let began = Instant::now();
    let statuses = repeat(20, || {
        let mut client = Client::new(&site);
        client.headers.push("x-forwarded-for: 192.0.2.1".to_owned());
        client.post(EXCHANGE, &invalid)
    })?;
    ensure!(statuses == [401; 20], "{statuses:?}");
    ensure!(began.elapsed() >= Duration::from_millis(3_200), "3 rounds of 8 codes had no delay");
    Client::new(&site).log_in(&mock, "corp", &person("alice")).map(drop)
}
