//! `dtask task steps`: how the steps of a run stand.

use clap::Args;
use dtask_core::client::Repeat;
use dtask_proto::v1;

use crate::calls::Calls;
use crate::fail::Failure;
use crate::show::out::{self, Out, table};
use crate::show::tables::name;

/// Steps before it that a row names.
const AFTER_MAX: usize = 4;

/// `dtask task steps`
#[derive(Args, Debug)]
pub(crate) struct StepsArgs {
    /// Task id
    id: String,
    /// Run number (default: the latest run that has started)
    #[arg(long, value_name = "N")]
    run: Option<u32>,
}

impl StepsArgs {
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        let request = v1::GetGraphRequest { id: self.id.clone(), run: self.run };
        let graph = calls
            .call(Repeat::Read, async |mut to| to.tasks.get_graph(request.clone()).await)
            .await?;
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

fn row(step: &v1::StepState) -> [String; 5] {
    let after = match step.after.len() {
        ..=AFTER_MAX => step.after.join(", "),
        many => format!("{many} steps"),
    };
    let status = name::<v1::TaskStatus>(step.status);
    [step.name.clone(), status, after, step.task_id.clone(), step.reason.clone()]
}
