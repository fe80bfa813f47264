//! Tests of the access that a worker needs to create children on a secured cluster.

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, binary};
use dtask_tests::process::run_cli;
use rustix::process::Signal;

use super::api::PATIENCE;

#[test]
fn children_need_a_token_that_allows_them_and_their_queue_and_type() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let (servers, folder) = (cluster.servers(), cluster.folder().display().to_string());
    let key = format!("{folder}/key");
    ensure!(run_cli(&servers, &["cluster", "key", &key])?.0 == 0);
    cluster.options(1).args = vec!["--cluster-key".into(), key.clone()];
    cluster.start_all()?;
    let cli = |line: &str| {
        run_cli(
            &servers,
            &Vec::from_iter(["--cluster-key", &key].into_iter().chain(line.split(' '))),
        )
    };
    let prints = |line: &str, code: i32, text: &str| {
        let (exit, output) = cli(line)?;
        ensure!(exit == code && output.contains(text), "{line}: {exit}: {output}");
        Ok(())
    };
    let level = format!("\"level\": {}", dtask_tests::LEVEL);
    cluster.until("the newest level", PATIENCE, |_| {
        Ok(cli("cluster status -o json")?.1.contains(&level).then_some(()))
    })?;
    prints("token create ci --role submit --children", 2, "only to the worker role")?;
    let create = "token create --role worker --type exec --type effect --namespace shop";
    prints(&format!("{create} plain --queue plain --out {folder}/plain"), 0, "")?;
    prints(&format!("{create} parent --queue default --children"), 0, "")?;
    prints(&format!("token rotate parent --out {folder}/parent"), 0, "")?;
    prints("token list", 0, "worker with children")?;
    prints("audit", 0, "worker with children")?;
    for name in ["plain", "parent"] {
        let args = vec!["--access".into(), format!("{folder}/{name}")];
        cluster.start_worker_at(name, 2, ProcessOptions { args, ..ProcessOptions::default() })?;
    }

    for (id, queue, call) in [
        ("a", "plain", "undo x -- true"),
        ("b", "default", "call x --queue plain -- true"),
        ("c", "default", "call x --type resize"),
        ("d", "default", "call x --queue bank/default -- true"),
        ("e", "default", "call x -- true"),
    ] {
        let submit = format!("--namespace shop submit --durable --id {id} --queue {queue}");
        prints(&format!("{submit} -- {} flow {call}", binary("dtask").display()), 0, "")?;
    }
    for (id, reason) in
        [("a", "--children"), ("b", "does not allow queue"), ("c", "does not allow task type")]
    {
        cluster.until(reason, PATIENCE, |_| {
            let task = cli(&format!("task get shop/{id} -o json"))?.1;
            Ok((task.contains("\"diverged\"") && task.contains(reason)).then_some(()))
        })?;
    }
    prints("task wait shop/d", 1, "not in the task's namespace")?;
    prints("task wait shop/e", 0, "succeeded")?;

    // A worker with a better token continues the run.
    cluster.signal_worker(1, Signal::TERM)?;
    prints(&format!("{create} better --queue plain --children --out {folder}/better"), 0, "")?;
    let args = vec!["--access".into(), format!("{folder}/better")];
    cluster.start_worker_at("better", 2, ProcessOptions { args, ..ProcessOptions::default() })?;
    prints("task wait shop/a", 0, "succeeded")?;
    prints("--namespace shop task steps e", 0, " e~child.")
}
