//! Rotates an access token and the cluster key, and checks what an operator sees meanwhile.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::dtask;
use serde_json::Value;

use super::{SecuredCluster, file_option};

const PATIENCE: Duration = Duration::from_secs(20);

fn listed(secured: &SecuredCluster, name: &str) -> Result<Value> {
    let list = secured.run_ok(&secured.with_key(), &["token", "list", "-o", "json"])?;
    let list: Value = serde_json::from_str(&list)?;
    let mut tokens = list["tokens"].as_array().into_iter().flatten();
    Ok(tokens.find(|token| token["name"] == name).cloned().unwrap_or_default())
}

#[test]
fn rotations_overlap_and_show_who_lags() -> Result<()> {
    let mut secured = SecuredCluster::start()?;
    let (key, folder) = (secured.with_key(), secured.cluster.folder().to_owned());
    let path = |name: &str| folder.join(name).display().to_string();
    let first = secured.token("ci", &["--role", "operate", "--expires", "90d"])?;
    let idle = secured.token("idle", &["--role", "read"])?;
    ensure!(listed(&secured, "ci")?["used_at"].is_null());

    // The response of the first rotation stands for a lost one.
    for file in ["lost", "second"] {
        secured.run_ok(&key, &["token", "rotate", "ci", "--out", &path(file)])?;
    }
    let second = file_option("--access", &folder.join("second"));
    secured.run_ok(&first, &["queue", "pause", "old"])?;
    let token = listed(&secured, "ci")?;
    ensure!(token["used_at"].is_null() && token["overlap_used_at"].is_string(), "{token}");
    ensure!(token["role"] == "operate" && token["expires_at"].is_string(), "{token}");
    secured.run_ok(&second, &["queue", "pause", "new"])?;
    let audit = secured.run_ok(&key, &["audit", "--actor", "ci"])?;
    ensure!(audit.contains("old") && audit.contains("new"), "{audit}");
    secured.run_ok(&key, &["token", "rotate", "ci", "--overlap", "0s", "--out", &path("third")])?;
    for earlier in [&first, &second] {
        secured.refused(earlier, &["queue", "pause", "late"])?;
    }

    // Each node knows its own clients, and remembers them across a restart.
    let node = secured.cluster.client_address(3);
    ensure!(
        dtask().args(["--server", &node, "queue", "list"]).args(&idle).output()?.status.success()
    );
    ensure!(listed(&secured, "idle")?["used_at"].is_string(), "the use at another node is missing");
    // The file is a JSON object with an entry for each secret that node 3 has seen.
    let secret = std::fs::read_to_string(path("idle"))?;
    let secret = secret.lines().find_map(|line| line.strip_prefix("token = ")).unwrap_or_default();
    let mut hash = Command::new("sh");
    hash.args(["-c", &format!("printf %s {secret} | sha256sum | cut -c1-64")]);
    let hash = String::from_utf8(hash.output()?.stdout)?;
    secured.cluster.until("the use is saved", PATIENCE, |cluster| {
        let saved = std::fs::read_to_string(cluster.data(3).join("token-use.json"));
        Ok(saved.ok().filter(|text| text.contains(hash.trim())))
    })?;
    ensure!(dtask().args(["cluster", "key", &path("new.key")]).output()?.status.success());
    let keys = [path("cluster.key"), path("new.key")].map(std::fs::read_to_string);
    std::fs::write(path("cluster.key"), keys.into_iter().collect::<Result<String, _>>()?)?;
    secured.cluster.kill_all();
    secured.cluster.start_all()?;
    let third = file_option("--access", &folder.join("third"));
    secured.run_ok(&third, &["queue", "resume", "new"])?;
    ensure!(listed(&secured, "idle")?["used_at"].is_string(), "a restart has lost the last use");

    let doctor = |secured: &SecuredCluster| -> Result<[String; 2]> {
        let output = secured.run_cli(&key, &["cluster", "doctor"])?;
        Ok([output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()))
    };
    let [problems, notes] = doctor(&secured)?;
    ensure!(
        problems.contains("lock them out: ci\n") && notes.contains("trust: idle\n"),
        "{problems}{notes}"
    );
    secured.run_ok(&key, &["token", "refresh", &path("third")])?;
    secured.run_ok(&third, &["queue", "resume", "old"])?;
    secured.cluster.until("the doctor is satisfied", PATIENCE, |_| {
        Ok((!doctor(&secured)?[0].contains("lock them out")).then_some(()))
    })?;
    // Another client may still have a copy of the old file.
    ensure!(doctor(&secured)?[1].contains("are refreshed: ci\n"));
    // A client that does not say what it trusts is not hidden by one that does.
    let file = std::fs::read_to_string(path("third"))?;
    let secret = file.lines().find_map(|line| line.strip_prefix("token = ")).unwrap_or_default();
    let header = format!("Authorization: Bearer {}", secret.trim_matches('"'));
    let url = format!("https://127.0.0.1:{}/v1/queues", secured.cluster.http_port(1));
    ensure!(Command::new("curl").args(["-fk", "-H", &header, &url]).output()?.status.success());
    ensure!(doctor(&secured)?[1].contains("trust: ci, idle\n"));
    let unchecked = secured.run_cli(&idle, &["cluster", "doctor"])?.stderr;
    ensure!(String::from_utf8(unchecked)?.contains("was not checked"));
    Ok(())
}
