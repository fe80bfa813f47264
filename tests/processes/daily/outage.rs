//! Tests that no command reports an empty result when it could not read the history database.

use anyhow::{Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::free_port;
use serde_json::Value;

use super::{ok, run_cli};

#[test]
fn incomplete_results_do_not_look_empty() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.set_history_url(format!("postgres://dtask@127.0.0.1:{}/dtask", free_port()?));
    cluster.start_all()?;
    cluster.leader()?;
    ok(&cluster, &["submit", "x", "--id", "live", "--queue", "mail"])?;
    ok(&cluster, &["submit", "x", "--id", "flood", "--queue", "flood"])?;
    ok(&cluster, &["submit", "x", "--id", "leap", "--cron", "0 6 29 2 *"])?;
    let check = |line: &str, status: i32, stdout: &str, warns: bool| {
        let output = run_cli(&cluster, &Vec::from_iter(line.split(' ')))?;
        let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        let is_right = output.status.code() == Some(status)
            && if stdout.is_empty() { out.is_empty() } else { out.contains(stdout) }
            && error.contains("incomplete") == warns;
        ensure!(is_right, "{line}: {}\n{out}{error}", output.status);
        if line.ends_with("json") {
            serde_json::from_str::<Value>(&out)?;
        }
        Ok(())
    };
    let unknown = [
        "task list --status failed",
        "task list --prefix gone",
        "task runs leap",
        "task executions leap",
        "executions",
        "errors",
        "audit",
        "stats",
        "runs",
        "runs leap",
        "task retry --status failed --dry-run",
        "task retry --status failed --yes",
        "task delete --status succeeded --yes",
    ];
    let others = [
        ("task list --queue mail", 4, "live", true),
        ("task list --status failed -o json", 4, "\"partial\": true", true),
        ("task delete --queue mail --dry-run", 4, "at least 1 task (live)", true),
        // Unfinished tasks are all in memory, so these results are complete.
        ("task list --status running", 0, "STATUS", false),
        ("export --all", 0, "id: live", false),
        ("fires", 0, "leap", false),
        ("queue purge flood --yes", 0, "1 cancelled", false),
    ];
    // In parallel, because each command waits for the database.
    std::thread::scope(|scope| {
        let cases = unknown.map(|line| (line, 4, "", true)).into_iter().chain(others);
        let run = |(line, status, out, warns)| scope.spawn(move || check(line, status, out, warns));
        Vec::from_iter(cases.map(run)).into_iter().try_for_each(|it| it.join().expect("no panic"))
    })
}
