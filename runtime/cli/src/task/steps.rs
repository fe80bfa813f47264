//! The steps of a workflow run: their statuses (`dtask task steps`) and their output.

use std::time::Duration;

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;

use super::fetch_task;
use super::logs::{self, LogSelector};
use crate::client::Client;
use crate::durable;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer, table};
use crate::show::tables::name;

/// The most predecessors that a row lists by name.
const AFTER_MAX: usize = 4;
/// The most steps whose output `dtask task logs` prints.
const LOGS_MAX: usize = 20;
/// How long `dtask task logs` waits to learn whether a task is a workflow.
const GRAPH_MAX: Duration = Duration::from_secs(5);

/// `dtask task steps`
#[derive(Args, Debug)]
pub(crate) struct StepsArgs {
    /// Task id
    id: String,
    /// Run number (default: the latest run that has started)
    #[arg(long, value_name = "N")]
    run: Option<u32>,
    /// List every child of a map, instead of their numbers and the first failures
    #[arg(long)]
    expand: bool,
}

impl StepsArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let task = fetch_task(client, &self.id).await?;
        if let Some(task) = task.as_ref().filter(|task| task.durable) {
            return durable::show_journal(client, out, task, self.run, self.expand).await;
        }
        let request = v1::GetGraphRequest { id: self.id.clone(), run: self.run };
        let graph = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.get_graph(request.clone()).await)
            .await;
        let graph = match (graph, task) {
            (Ok(graph), _) => graph,
            // A task that is no longer durable keeps the journals of its earlier runs.
            (Err(_), Some(task)) if durable::has_journal(client, &task.id, self.run).await => {
                return durable::show_journal(client, out, &task, self.run, self.expand).await;
            }
            (Err(failure), _) => return Err(failure),
        };
        out.show(&graph, |graph| {
            table(["STEP", "STATUS", "AFTER", "TASK", "REASON"], graph.steps.iter().map(row))
        })?;
        if graph.run.is_none() {
            out::note(&format!(
                "note: the run has not started; `dtask task get {}` shows why",
                self.id
            ));
        }
        Ok(())
    }
}

/// Prints the output of a workflow run's steps, each under a heading. Does nothing for other tasks,
/// or for JSON and YAML, which consist of the chunks of one attempt.
pub(crate) async fn print_logs(
    client: &Client,
    out: &Printer,
    id: &str,
    run: Option<u32>,
) -> Result<(), Failure> {
    if !out.is_table() {
        return Ok(());
    }
    let request = v1::GetGraphRequest { id: id.to_owned(), run };
    let graph =
        client.call(ResendPolicy::Read, async |mut to| to.tasks.get_graph(request.clone()).await);
    let Ok(Ok(graph)) = tokio::time::timeout(GRAPH_MAX, graph).await else { return Ok(()) };
    let mut steps: Vec<_> = graph.steps.iter().filter(|step| !step.task_id.is_empty()).collect();
    if steps.len() > LOGS_MAX {
        steps.retain(|step| step.status() == v1::TaskStatus::Failed);
        steps.truncate(LOGS_MAX);
        out::note(&format!(
            "note: showing the output of at most {LOGS_MAX} failed steps; for another step, pass \
             its task id to `dtask task logs`"
        ));
    }
    for step in steps {
        let status = name::<v1::TaskStatus>(step.status);
        out::raw(out::sanitize(&format!("\n==> {} ({status}) <==\n", step.task_id)).as_bytes())?;
        let which = LogSelector { run: None, execution: step.execution_id };
        match logs::print(client, out, &step.task_id, which, false).await {
            // The step has had no attempt, or its retention has expired.
            Err(gone) if gone.code == code::NOT_FOUND => {}
            printed => printed?,
        }
    }
    Ok(())
}

fn row(step: &v1::StepState) -> [String; 5] {
    let after = match step.after.len() {
        ..=AFTER_MAX => step.after.join(", "),
        many => format!("{many} steps"),
    };
    let status = name::<v1::TaskStatus>(step.status);
    [step.name.clone(), status, after, step.task_id.clone(), step.reason.clone()]
}
