//! Two cells share one PostgreSQL database, set up and queried with the SQL of
//! docs/operations/cells.md.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, dtask};
use dtask_tests::postgres::Postgres;
use dtask_tests::{root, text};

use crate::scale::{run_ok, run_refused};

const DATABASE: &str = "cells";
const PASSWORD: &str = "cell-password";

/// A secured cluster of one node, with the access file and a worker of one namespace.
struct Cell {
    cluster: Cluster,
    access: String,
}

impl Cell {
    fn start(server: &Postgres, role: &str, namespace: &str) -> Result<Self> {
        let mut cluster = Cluster::new(1)?;
        let [key, access, worker_access] =
            ["key", "client", "worker"].map(|it| cluster.folder().join(it).display().to_string());
        run_ok(dtask().args(["cluster", "key", &key]))?;
        let port = server.port();
        cluster
            .set_history_url(format!("postgres://{role}:{PASSWORD}@127.0.0.1:{port}/{DATABASE}"));
        cluster.options(1).args = vec!["--cluster-key".into(), key.clone()];
        cluster.start_all()?;
        for (role, file) in [("operate", &access), ("worker", &worker_access)] {
            let mut create = dtask();
            create.args(["token", "create", role, "--role", role, "--namespace", namespace]);
            // The test's workers also handle `exec`, which a token must name.
            create.args(["--type", "*"]);
            run_ok(create.args([
                "--out",
                file,
                "--server",
                &cluster.servers(),
                "--cluster-key",
                &key,
            ]))?;
        }
        let args = ["--access", &worker_access, "--noop", "report"].map(String::from).into();
        cluster.start_worker_at(namespace, 4, ProcessOptions { args, ..Default::default() })?;
        Ok(Self { cluster, access })
    }

    /// A command that finds the cell through the access file alone.
    fn command(&self, words: &[&str]) -> Command {
        let mut command = dtask();
        command.args(["--access", &self.access]).args(words);
        command
    }

    fn run_task(&self, id: &str) -> Result<()> {
        let words = ["submit", "report", "--id", id, "--wait", "--wait-timeout", "30s"];
        run_ok(&mut self.command(&words)).map(drop).with_context(|| self.cluster.logs())
    }
}

/// The page's SQL blocks: the roles, the views and the example query.
fn documented_sql() -> Result<[String; 3]> {
    let (_, page) = text(&root().join("docs/operations/cells.md"));
    let blocks = page.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next());
    let blocks: Vec<_> = blocks.map(|sql| sql.replace('…', PASSWORD)).collect();
    blocks.try_into().ok().context("the page must have 3 SQL blocks")
}

#[test]
fn two_cells_share_a_database_and_a_view_shows_both() -> Result<()> {
    let [roles, views, report] = documented_sql()?;
    let server = Postgres::shared()?;
    server.create_database(DATABASE)?;
    let as_role = |role: &str, sql: &str| server.psql(DATABASE, &format!("SET ROLE {role}; {sql}"));
    server.psql(DATABASE, &roles)?;

    // Both leaders create their tables at the same time, and both namespaces use the same ids.
    let start = |role, namespace| -> Result<Cell> {
        let cell = Cell::start(server, role, namespace)?;
        ["first", "second"].into_iter().try_for_each(|id| cell.run_task(id))?;
        cell.cluster.until("the cell has stored its tasks", Duration::from_secs(30), |_| {
            let sql = format!("SELECT count(*) FROM {role}.tasks WHERE status = 'succeeded'");
            Ok(server.psql(DATABASE, &sql).ok().filter(|count| count == "2"))
        })?;
        Ok(cell)
    };
    let (a, b) = std::thread::scope(|scope| {
        let a = scope.spawn(|| start("cell_a", "shop"));
        let b = start("cell_b", "mail");
        (a.join().expect("the thread does not panic"), b)
    });
    let (mut a, b) = (a?, b?);
    server.psql(DATABASE, &views)?;
    assert_eq!(
        as_role("cell_reports", "SELECT cell, id FROM cells.tasks ORDER BY 1, 2")?,
        "a|shop/first\na|shop/second\nb|mail/first\nb|mail/second"
    );

    // Neither a cell's role nor its access file reaches the other cell.
    let denied = as_role("cell_a", "SELECT count(*) FROM cell_b.tasks").err();
    let denied = format!("{:#}", denied.context("cell_a can read the tables of cell_b")?);
    ensure!(denied.contains("permission denied for schema cell_b"), "{denied}");
    let refused = run_refused(&mut a.command(&["task", "list", "--server", &b.cluster.servers()]))?;
    ensure!(refused.contains("certificate"), "{refused}");

    // A cell keeps running and storing tasks while the other is down.
    a.cluster.kill_all();
    b.run_task("third")?;
    b.cluster.until("the view shows all attempts", Duration::from_secs(30), |_| {
        let expected = "a|shop/default|succeeded|2\nb|mail/default|succeeded|3";
        Ok((as_role("cell_reports", &report)? == expected).then_some(()))
    })
}
