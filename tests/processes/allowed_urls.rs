//! An `http` task goes to a worker that allows its URL, or waits for one.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::run_cli;

#[test]
fn request_goes_to_the_worker_that_allows_its_url_or_waits_for_one() -> Result<()> {
    let (url, _bodies) = dtask_tests::webhook::start()?;
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    let secrets = tempfile::tempdir()?;
    fs::write(secrets.path().join("hook"), format!("{url}/shop/private"))?;
    // The other worker has more free slots, and the secret too.
    for (name, slots) in [("shop", 1), ("alerts", 8)] {
        let args = vec![
            format!("--allow-http={url}/{name}"),
            format!("--secrets-dir={}", secrets.path().display()),
            "--allow-secret=*".to_owned(),
        ];
        cluster.start_worker_at(
            name,
            slots,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
    }
    cluster.until("both workers connect", Duration::from_secs(20), |cluster| {
        let list = cluster.http(1, "/v1/workers").unwrap_or_default();
        Ok(list["workers"].as_array().filter(|it| it.len() == 2).map(drop))
    })?;
    let servers = cluster.servers();
    let run = |line: &str| -> Result<String> {
        let (status, said) = run_cli(&servers, &line.split(' ').collect::<Vec<_>>())?;
        ensure!(status == 0, "{line}: {said}");
        Ok(said)
    };
    let to = |url: &str| format!(r#"--payload {{"url":"{url}"}}"#);
    let (paid, mistyped) = (to(&format!("{url}/shop/paid")), to(&format!("{url}/shoq/paid")));

    run(&format!("submit http --id typo {mistyped}"))?;
    for options in [&paid, &to("secret:hook"), &format!("--broadcast {paid}")] {
        run(&format!("submit http --wait --max-retries 0 {options}"))?;
    }
    let wait = &cluster.http(1, "/v1/tasks/typo")?["wait"];
    let origin = url.trim_end_matches("/ops");
    let expected = format!("no worker for type http in queue default allows the URL at {origin}");
    ensure!(wait["code"] == "no_worker_for_type" && wait["message"] == *expected, "{wait}");

    run(&format!("task update typo {paid}"))?;
    run("task wait typo").map(drop)
}
