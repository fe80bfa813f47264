//! The settings of a real cluster: default notifications reach a webhook, and limits apply.

use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::run_cli;
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(40);
const WARNING: &str = "no connected worker handles type http in queue notify";

#[test]
fn defaults_report_a_failed_task_and_a_lost_leader() -> Result<()> {
    let (hook, bodies) = dtask_tests::webhook::start()?;
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        let views = cluster.views().unwrap_or_default();
        Ok(views.iter().any(|view| view["level"] == dtask_tests::LEVEL).then_some(()))
    })?;
    let (leader, follower) = (cluster.leader()?, cluster.follower()?);
    let server = cluster.address(follower);
    let run = |line: &str, rest: &[&str]| {
        run_cli(&server, &[&line.split(' ').collect::<Vec<_>>(), rest].concat())
    };

    // On a busy machine, other faults can really last for the second that this test allows.
    let next = || loop {
        let body = bodies.recv_timeout(PATIENCE)??;
        if body["fault"].is_null() || body["fault"] == "unreachable" && body["node"] == leader {
            return anyhow::Ok(body);
        }
    };

    let set = "cluster settings --ui-url https://ui.example --node-fault-after 1s --notify";
    let (status, said) = run(set, &[&format!("failure,node={hook}")])?;
    ensure!(status == 0 && said.contains(WARNING), "{said}");
    let (_, said) = run("submit --id quiet --max-retries 0 --notify none -- false", &[])?;
    ensure!(!said.contains(WARNING), "{said}");
    let script = "echo '<!channel> out of cheese'; exit 3";
    let (_, said) = run("submit --id loud --max-retries 0 -- sh -c", &[script])?;
    ensure!(said.contains(WARNING), "{said}");

    let place =
        ProcessOptions { args: vec!["--allow-http".into(), hook], ..ProcessOptions::default() };
    cluster.start_worker_at("w", 1, place)?;
    let body = next()?;
    let link = "https://ui.example/tasks/loud/runs/1";
    ensure!(body["event"] == "failure" && body["task"] == "loud" && body["link"] == link, "{body}");
    ensure!(body["log"] == "<!channel> out of cheese", "{body}");
    let text = body["text"].as_str().unwrap_or_default();
    ensure!(text.contains(link) && text.contains("&lt;!channel&gt; out of cheese"), "{text}");
    let (_, said) = run("cluster settings", &[])?;
    ensure!(said.contains("https://ui.example") && !said.contains(WARNING), "{said}");

    // Delivery is at least once, so the leader must not die before it has committed the result.
    cluster.until("the notification task ends", PATIENCE, |cluster| {
        Ok((cluster.http(leader, "/v1/cluster")?["live_tasks"] == 0).then_some(()))
    })?;
    cluster.kill(leader)?;
    let body = next()?;
    ensure!(body["event"] == "node_fault", "{body}");
    cluster.start(leader)?;
    let body = next()?;
    ensure!(body["event"] == "node_recovered", "{body}");
    Ok(())
}

#[test]
fn chosen_id_is_reserved_although_other_ids_overflow_the_table() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        Ok(cluster.http(1, "/v1/cluster").ok().filter(|view| view["level"] == dtask_tests::LEVEL))
    })?;
    let server = cluster.address(1);
    let run = |line: &str| run_cli(&server, &line.split(' ').collect::<Vec<_>>());
    let submit = |options: &str| {
        let (status, said) = run(&format!("-o json submit nobody{options}"))?;
        ensure!(status == 0, "{said}");
        let first = serde_json::Deserializer::from_str(&said).into_iter::<Value>().next();
        anyhow::Ok(first.transpose()?.unwrap_or_default())
    };
    let finish = |options: &str| {
        run(&format!("task cancel {}", submit(options)?["id"].as_str().unwrap_or_default()))?;
        cluster.until("the task leaves memory", PATIENCE, |cluster| {
            Ok((cluster.http(1, "/v1/cluster")?["history_lag"] == 0).then_some(()))
        })
    };
    run("cluster settings --dedup-ids-max 3")?;
    finish(" --id invoice")?;
    (0..4).try_for_each(|_| finish(""))?;
    ensure!(submit(" --id invoice")?["created"] == false);

    (0..4).try_for_each(|number| finish(&format!(" --id other-{number}")))?;
    ensure!(submit(" --id invoice")?["created"] == false);
    ensure!(submit(" --id new")?["created"] == true);
    Ok(())
}

#[test]
fn limits_refuse_new_tasks_by_name_and_survive_a_restore() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.until("the newest level", PATIENCE, |cluster| {
        Ok(cluster.http(1, "/v1/cluster").ok().filter(|view| view["level"] == dtask_tests::LEVEL))
    })?;
    let server = cluster.address(1);
    let run = |line: &str, succeeds: bool, expected: &str| {
        let (status, said) = run_cli(&server, &line.split(' ').collect::<Vec<_>>())?;
        ensure!((status == 0) == succeeds && said.contains(expected), "{line}: {status} {said}");
        Ok(())
    };
    run("cluster settings --namespace-quota 1GB", false, "\"1GB\" is not a size")?;
    run("cluster settings --namespace-quota default", false, "--reset namespace_quota")?;
    run("cluster settings --strict-dedup Shop", false, "not a valid namespace")?;
    run("cluster settings --strict-dedup a,default", false, "ids without a namespace")?;
    run("cluster settings --strict-dedup none", false, "--reset strict_dedup")?;
    run("cluster settings --strict-dedup b,a", true, "a,b")?;
    run("cluster settings --live-tasks-max 0", false, "range from 1 to 100000000")?;
    let quotas = "--namespace-quota 2GiB --namespace-quota my-shop=1MiB --namespace-quota a-b=1TiB";
    run(&format!("cluster settings --dedup-ids-max 7 {quotas}"), true, "1 TiB")?;
    run("cluster settings --reset namespace-quotas.a-b", true, "namespace_quotas.my-shop")?;

    // HTTP reports a refusal at once, while the command line would retry it.
    let submit = |tasks: Vec<Value>| -> Result<String> {
        let url = format!("http://127.0.0.1:{}/v1/tasks/batch", cluster.http_port(1));
        Ok(ureq::post(url).send_json(json!({ "tasks": tasks }))?.body_mut().read_to_string()?)
    };
    let payload = "x".repeat(600_000);
    let task = |n| {
        let id = format!("my-shop/{n}");
        json!({"id": id, "queue": "my-shop/default", "type": "t", "payload": payload})
    };
    let said = submit((0..3).map(task).collect())?;
    let refusal = "quota of 1 MiB, the setting namespace_quotas.my-shop";
    ensure!(said.matches(refusal).count() == 1, "{said:.2000}");
    run("cluster settings --live-tasks-max 1", true, "")?;
    let said = submit(vec![json!({"type": "t"})])?;
    ensure!(said.contains("limit of 1 unfinished tasks, the setting live_tasks_max"), "{said}");
    cluster.until("the doctor names both limits", PATIENCE, |_| {
        let (_, said) = run_cli(&server, &["cluster", "doctor"])?;
        let texts = ["my-shop has reached its quota of 1 MiB", "limit of 1 unfinished tasks"];
        Ok(texts.iter().all(|text| said.contains(text)).then_some(()))
    })?;

    let (file, data) = (cluster.folder().join("backup"), cluster.data(1));
    run(&format!("cluster backup {}", file.display()), true, "")?;
    cluster.kill_all();
    std::fs::remove_dir_all(&data)?;
    let restore = format!("{} --data {} --history none", file.display(), data.display());
    run(&format!("cluster restore {restore}"), true, "")?;
    cluster.set_history_url("none".into());
    cluster.start_all()?;
    let settings = cluster.until("the settings are readable", PATIENCE, |cluster| {
        Ok(cluster.http(1, "/v1/cluster/settings").ok())
    })?;
    ensure!(settings["namespace_quota"] == 2_u64 << 30, "{settings}");
    ensure!(settings["namespace_quotas"] == json!({"my-shop": 1 << 20}), "{settings}");
    ensure!(settings["strict_dedup"] == json!(["a", "b"]), "{settings}");
    let view = cluster.http(1, "/v1/cluster")?;
    let limits = (&view["limits"]["live_tasks_max"], &view["limits"]["dedup_ids_max"]);
    ensure!(limits == (&json!(1), &json!(7)) && view["live_tasks"] == 2, "{view}");
    Ok(())
}

#[test]
fn doctor_warns_until_a_retention_and_a_notification_are_set() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let server = cluster.servers();
    for (warning, option) in [
        ("no default retention", "--retain=30d"),
        ("no default notifications", "--notify=secret:a"),
    ] {
        let (code, text) = run_cli(&server, &["cluster", "doctor"])?;
        ensure!(code == 0 && text.starts_with("the cluster is healthy, with"), "{text}");
        ensure!(text.contains(warning), "{text}");
        run_cli(&server, &["cluster", "settings", option])?;
        let (_, text) = run_cli(&server, &["cluster", "doctor"])?;
        ensure!(!text.contains(warning) && text.contains("not checked: backups"), "{text}");
    }
    Ok(())
}
