//! What steps and upstreams need of history: how the steps of a run ended, which of them a retry takes over
//! (P18.5), and how a task ended that a new one comes after (P18.6).

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::{Fault, Reason, json};
use dtask_core::id::{RunNumber, Token};
use dtask_core::limits;
use dtask_core::spec::steps::{self, Step};
use dtask_core::spec::{Fate, Handed, NewTask, Profile, Recalled};
use dtask_core::state::Wish;
use dtask_core::state::view::TaskView;
use dtask_proto::v1::{self, TaskStatus};

use crate::convert::spec::wrong_fields;
use crate::service::Api;

impl Api {
    /// The steps of a run, and how each stands.
    pub async fn graph(&self, mut request: v1::GetGraphRequest) -> Result<v1::Graph, Fault> {
        self.qualify(&mut [&mut request.id]);
        let task = self.view(&request.id, false).await?;
        if let Some(graph) = self.begun(&task, request.run).await? {
            return Ok(graph);
        }
        if !task.profile.has_steps() {
            let detail = format!("task {} is not a workflow, so it has no steps", task.id);
            return Err(Fault::invalid("id", detail, "list its executions instead"));
        }
        let planned = steps::read(&task.payload).unwrap_or_default().into_iter();
        let steps = planned.map(|Step { name, after, .. }| v1::StepState {
            name: name.into(),
            after: after.into_iter().map(Into::into).collect(),
            status: TaskStatus::Waiting.into(),
            ..v1::StepState::default()
        });
        Ok(v1::Graph { task_id: request.id, run: None, steps: steps.collect() })
    }

    /// A run with steps is one execution, of no worker, whose result is the graph.
    async fn begun(&self, task: &TaskView, run: Option<u32>) -> Result<Option<v1::Graph>, Fault> {
        let request = v1::ListExecutionsRequest {
            task_id: task.id.to_string(),
            run,
            order_by: "id desc".into(),
            page_size: Some(1),
            view: v1::View::Full.into(),
            ..Default::default()
        };
        let mut list = self.executions(request).await?;
        let newest = list.executions.pop();
        // A partial list may lack the newest execution, unless that one is still running.
        if list.partial
            && newest.as_ref().is_none_or(|it| it.status() != v1::ExecutionStatus::Running)
        {
            let latest = self.latest(&task.id, run.map(RunNumber)).await?;
            if latest.map(|it| it.token.0) != newest.as_ref().map(|it| it.id) {
                return Err(Fault::history_unavailable());
            }
        }
        match newest {
            Some(it) if it.worker_id.is_empty() && !it.output.is_empty() => {
                let mut graph: v1::Graph = json::read(&it.output)?;
                for step in &mut graph.steps {
                    step.reason = dtask_core::stored_text::display(&step.reason).into_owned();
                }
                Ok(Some(v1::Graph { task_id: it.task_id, run: Some(it.run), ..graph }))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// What a further run brings along: a table in which steps are taken over, and the ends of those that
    /// its task comes after.
    pub(super) async fn for_further_run(
        &self,
        id: &str,
        wish: Wish,
        all_steps: bool,
    ) -> Result<(Option<Bytes>, Recalled), Fault> {
        // Of a task that is not there the wish itself tells.
        let Some(task) = found(self.view(id, false).await)? else { return Ok(Default::default()) };
        let run = match wish {
            Wish::Retry(run) => run.0,
            Wish::RetryLatest | Wish::Trigger => task.runs_count,
        };
        let table = if all_steps { None } else { self.rest_of(&task, run).await? };
        Ok((table, self.ends_before(&task.profile, &mut BTreeMap::new()).await?))
    }

    /// The table for a retry, if that takes any step over.
    async fn rest_of(&self, task: &TaskView, run: u32) -> Result<Option<Bytes>, Fault> {
        let table = steps::read(&task.payload).ok().filter(|_| *task.profile.kind == *steps::KIND);
        let Some(mut table) = table.filter(|_| (1..=task.runs_count).contains(&run)) else {
            return Ok(None);
        };
        let Some(graph) = self.last_tried(task, run).await? else { return Ok(None) };
        // The leader refuses to repeat what is under way, or knows the request for a repeat. Should the run
        // end before it looks, a retry without steps fails: nothing that has just succeeded runs again.
        let goes_on = |it: &v1::StepState| {
            matches!(it.status(), TaskStatus::Waiting | TaskStatus::Ready | TaskStatus::Running)
        };
        if graph.steps.iter().any(goes_on) {
            return Ok(steps::table(&[]).ok());
        }
        let is_good = |it: &&v1::StepState| {
            it.status() == TaskStatus::Succeeded
                || it.status() == TaskStatus::Skipped && it.reason == "not_needed"
        };
        let good: BTreeMap<&str, _> =
            graph.steps.iter().filter(is_good).map(|it| (&*it.name, it)).collect();
        let taken = steps::to_take_over(&table, |name| good.contains_key(name));
        // Who repeats a success wants something to run.
        if taken.is_empty() || taken.len() == table.len() {
            return Ok(None);
        }
        let rest = table.iter().filter(|step| !taken.contains(&step.name));
        let wanted: Vec<Box<str>> = rest.flat_map(|step| step.after.clone()).collect();
        let mut room =
            limits::PAYLOAD_BYTES_MAX.saturating_sub(task.payload.len() + 16 * taken.len());
        for step in table.iter_mut().filter(|step| taken.contains(&step.name)) {
            let Some(token) = good[&*step.name].execution_id.map(Token) else { continue };
            let result = match wanted.contains(&step.name) && room > 0 {
                true => self.result_of(&good[&*step.name].task_id, Some(token)).await?,
                false => None,
            };
            let end = Handed::new(Fate::Succeeded, Some(token), result.as_deref());
            (step.work.taken_over, step.work.payload) = (Some(end.within(&mut room)), Bytes::new());
        }
        steps::table(&table).map(Some).map_err(|fault| wrong_fields(&[fault]))
    }

    /// The steps of a run or, if that was a retry which came to none of them, of the run that it repeated.
    async fn last_tried(&self, task: &TaskView, mut run: u32) -> Result<Option<v1::Graph>, Fault> {
        loop {
            let graph = self.begun(task, Some(run)).await?;
            if graph
                .iter()
                .flat_map(|it| &it.steps)
                .any(|step| !step.task_id.is_empty() || step.status() != TaskStatus::Cancelled)
            {
                return Ok(graph);
            }
            let told = found(self.run(&task.id, run, false).await)?;
            let Some(told) = told.filter(|told| told.attempts == 0 || graph.is_some()) else {
                let detail =
                    format!("the history does not record which steps of run {run} succeeded");
                return Err(Fault::invalid(
                    "all_steps",
                    detail,
                    "set `all_steps` to run every step again",
                ));
            };
            let Some(earlier) = told.retry_of.filter(|earlier| *earlier < run) else {
                return Ok(None);
            };
            run = earlier;
        }
    }

    /// Gives tasks what is known of those that they come after, as far as these have ended. Tells whether
    /// any has learnt something.
    pub(super) async fn recall(&self, tasks: &mut [NewTask]) -> Result<bool, Fault> {
        let (mut known, mut news) = (BTreeMap::new(), false);
        // Of one call, so that a batch of many behind one large result stays a batch.
        let mut left = limits::INFLIGHT_BYTES_MAX / 4;
        for task in tasks {
            let ends = self.ends_before(&task.profile, &mut known).await?;
            news |= ends.len() > task.recalled.len();
            task.recalled = ends.into_iter().map(|(id, end)| (id, end.within(&mut left))).collect();
        }
        Ok(news)
    }

    async fn ends_before(
        &self,
        task: &Profile,
        known: &mut BTreeMap<Box<str>, Option<Handed>>,
    ) -> Result<Recalled, Fault> {
        let (mut ends, mut room) = (Vec::new(), limits::HANDED_OF_RUN_BYTES_MAX);
        for id in &task.conditions().after {
            if !known.contains_key(id) {
                known.insert(id.clone(), self.end_of(id).await?);
            }
            ends.extend(known[id].as_ref().map(|end| (id.clone(), end.within(&mut room))));
        }
        Ok(ends)
    }

    async fn end_of(&self, id: &str) -> Result<Option<Handed>, Fault> {
        let Some(task) = found(self.view(id, false).await)? else { return Ok(None) };
        let (run, reason) = task.last_run.map(|run| (run.run, run.reason)).unzip();
        let Some(fate) = task.status.fate(&reason.unwrap_or_default()) else { return Ok(None) };
        let (token, output) = self.latest(id, run).await?.map(|it| (it.token, it.output)).unzip();
        Ok(Some(Handed::new(fate, token, output.as_deref())))
    }

    async fn result_of(&self, task: &str, token: Option<Token>) -> Result<Option<Bytes>, Fault> {
        let Some(token) = token else { return Ok(None) };
        // The step may have been in a queue that the task has left since, and its caller never reached.
        if found(self.may_look_at(task).await)?.is_none() {
            return Ok(None);
        }
        Ok(self.whole_attempt(task, token).await?.map(|attempt| attempt.output))
    }
}

fn found<T>(looked: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match looked {
        Err(fault) if fault.is(Reason::NotFound) => Ok(None),
        other => other.map(Some),
    }
}
