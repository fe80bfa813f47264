//! Tests that a refused write names the permission that the access token lacks.

use anyhow::{Result, ensure};

use super::SecuredCluster;

fn name_the_missing_permission(secured: &SecuredCluster) -> Result<()> {
    let scoped =
        secured.token("fax", &["--role", "operate", "--queue", "fax", "--type", "send"])?;
    let plain = secured.token("plain", &["--role", "submit"])?;
    let words = |line: &'static str| Vec::from_iter(line.split(' '));
    secured.run_ok(&scoped, &words("submit send --id own --queue fax --in 1h"))?;
    secured
        .run_ok(&secured.with_key(), &words("submit --id shell --queue hidden --in 1h -- true"))?;
    for (token, line, cause) in [
        (&scoped, "submit send --queue sms", r#"not allow queue "sms""#),
        (&scoped, "submit print --queue fax", r#"not allow task type "print""#),
        (&scoped, "submit send --queue fax --notify secret:ops", "which `notify` needs"),
        (&scoped, "submit send --queue fax --key k --overlap buffer-one", "all task types"),
        (&scoped, "task update own --queue sms", r#"not allow queue "sms""#),
        (&scoped, "task cancel shell", "uses another queue"),
        (&scoped, "queue pause sms", r#"not allow queue "sms""#),
        (&scoped, "queue limit fax --per-key 2", "all task types"),
        (&plain, "submit -- true", r#"plain does not allow task type "exec""#),
        (&plain, "task trigger shell", r#"plain does not allow task type "exec""#),
    ] {
        let text = secured.refused(token, &words(line))?;
        ensure!(text.contains(cause) && !text.contains("revoked"), "{line}: {text}");
        ensure!(!text.contains("hidden"), "{line} reveals the queue of another task: {text}");
    }
    secured.run_ok(&secured.with_key(), &words("task delete own shell")).map(drop)
}

#[test]
fn refusals_name_the_missing_permission_and_the_status_names_versions() -> Result<()> {
    let secured = SecuredCluster::start()?;
    name_the_missing_permission(&secured)?;
    secured.cluster.until("all versions are known", std::time::Duration::from_secs(30), |_| {
        let status = secured.run_cli(&secured.with_key(), &["cluster", "status"])?.stdout;
        let is_node = |line: &&str| line.ends_with(env!("CARGO_PKG_VERSION"));
        Ok((String::from_utf8(status)?.lines().filter(is_node).count() == 3).then_some(()))
    })
}
