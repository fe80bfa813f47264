//! Reads a cluster's schedules, capacity and recent history through the API. It needs the role
//! `read`, and keeps no payloads, outputs or error messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use dtask_client::Services;
use dtask_core::client::ResendPolicy::Read;
use dtask_core::id::Token;
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::workflows::steps;
use dtask_core::time::Timestamp;
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use dtask_server::convert::edit::spec_of;

use super::model::{self, Queue, Worker};
use super::progress::Progress;
use crate::client::Client;
use crate::failure::{Failure, code};

/// The most tasks and attempts that are read, which bounds the time and memory of the command.
pub(super) const ROWS_MAX: usize = 1_000_000;
/// The number of attempts that a task draws its durations from.
pub(super) const SAMPLES: usize = 200;
/// A workflow with fewer recent runs gets older ones too. Each costs one request for each step.
const WORKFLOW_RUNS_MIN: usize = 10;
/// A longer delay between the leader's and the worker's start times is taken for clock skew.
const DISPATCH_MICROS_MAX: i64 = 250_000;
pub(super) const PAGE: Option<u32> = Some(1_000);

#[derive(Debug, Default)]
pub(super) struct History {
    pub workers: Vec<Worker>,
    pub queues: Vec<Queue>,
    pub calendars: Calendars,
    /// The schedules that have not ended, and their stripped definitions.
    pub schedules: BTreeMap<String, (v1::Task, v1::TaskSpec)>,
    pub one_offs: BTreeMap<String, OneOff>,
    /// The distinct definitions of the one-off tasks.
    pub templates: Vec<v1::TaskSpec>,
    /// The attempts of each task, by execution id.
    pub attempts: BTreeMap<String, BTreeMap<u64, Attempt>>,
    /// The number of runs that are waiting or running now.
    pub backlog: u64,
    pub partial: bool,
    /// The `retain` values of the one-off tasks.
    retentions: BTreeSet<Option<i64>>,
    rows: usize,
    names: BTreeSet<Rc<str>>,
}

#[derive(Debug)]
pub(super) struct OneOff {
    pub template: usize,
    pub key: Box<str>,
    pub due: Timestamp,
    pub finished: Option<Timestamp>,
    /// Whether it would have needed a worker even if it has no attempt. A task that was cancelled,
    /// debounced or blocked by another task did not.
    pub wanted_worker: bool,
}

#[derive(Debug)]
pub(super) struct Attempt {
    pub run: u32,
    pub number: u32,
    pub due: Timestamp,
    pub opened: Timestamp,
    /// How long it held its slots, so far if it is running.
    pub duration: Duration,
    pub status: ExecutionStatus,
    pub kind: Rc<str>,
    pub queue: Rc<str>,
    /// Empty for the attempt of a workflow itself.
    pub worker: Rc<str>,
}

impl History {
    /// Reads everything from `since` on, and older attempts of the schedules that have few.
    pub(super) async fn read(
        client: &Client,
        since: Timestamp,
        samples_before: Timestamp,
    ) -> Result<Self, Failure> {
        let (mut history, progress) = (Self::default(), Progress::new());
        history.read_capacity(client).await?;
        let full = v1::ListTasksRequest { page_size: PAGE, ..Default::default() };
        let recent =
            v1::ListTasksRequest { created_after: Some(since.as_micros()), ..full.clone() };
        let mut templates = BTreeMap::new();
        for mut request in [
            v1::ListTasksRequest { recurring: true, ..full },
            // Only the full view has the steps, but it also has the payloads.
            v1::ListTasksRequest { r#type: steps::KIND.to_owned(), ..recent.clone() },
            v1::ListTasksRequest { view: v1::View::Brief.into(), ..recent },
        ] {
            loop {
                let send = async |mut to: Services| to.tasks.list_tasks(request.clone()).await;
                let page = client.call(Read, send).await?;
                history.count(page.tasks.len(), page.partial)?;
                progress.show(|| format!("read {} rows of history", history.rows));
                for task in page.tasks {
                    if request.recurring {
                        history.add_schedule(task)?;
                    } else if (task.r#type == steps::KIND) != request.r#type.is_empty() {
                        history.add_one_off(task, &mut templates)?;
                    }
                }
                request.page_token = page.next_page_token;
                if request.page_token.is_empty() {
                    break;
                }
            }
        }
        history.calendars = super::calendars::read(client).await?;
        let from = Some(since.as_micros());
        let all = v1::ListExecutionsRequest { from, ..Default::default() };
        history.read_attempts(client, all, usize::MAX, &progress).await?;
        let ids: Vec<String> = history.schedules.keys().cloned().collect();
        for id in ids {
            history.read_older(client, &id, (since, samples_before), &progress).await?;
        }
        Ok(history)
    }

    /// How far back the history of one-off tasks reaches, if it does not reach `since`: the cluster
    /// or its database is younger, or a retention has deleted some of them. The result is rounded
    /// down to one unit, so that it is a valid `--history`.
    pub(super) async fn observed(
        &self,
        client: &Client,
        Range { start: since, end: now }: Range<Timestamp>,
        default_retain: Option<i64>,
    ) -> Result<Option<Duration>, Failure> {
        let older = v1::ListExecutionsRequest {
            to: Some(since.as_micros()),
            page_size: Some(1),
            order_by: "id desc".to_owned(),
            view: v1::View::Brief.into(),
            ..Default::default()
        };
        let send = async |mut to: Services| to.tasks.list_executions(older.clone()).await;
        let start = match client.call(Read, send).await?.executions.is_empty() {
            true => self.attempts.values().flat_map(BTreeMap::values).map(|it| it.opened).min(),
            false => Some(since),
        };
        let retentions = self.retentions.iter().filter_map(|own| own.or(default_retain));
        let retentions = retentions.chain(default_retain.filter(|_| self.one_offs.is_empty()));
        // A negative retention means forever.
        let retentions = retentions.filter_map(|it| it.try_into().ok().map(Duration::from_millis));
        let observed = retentions.fold(now.since(start.unwrap_or(now)), Duration::min);
        let seconds = observed.as_secs();
        let unit = [86_400, 3_600, 60].into_iter().find(|unit| seconds >= *unit).unwrap_or(1);
        Ok((observed < now.since(since)).then(|| Duration::from_secs(seconds / unit * unit)))
    }

    async fn read_capacity(&mut self, client: &Client) -> Result<(), Failure> {
        let send =
            async |mut to: Services| to.workers.list_workers(v1::ListWorkersRequest {}).await;
        let workers = client.call(Read, send).await?.workers.into_iter();
        for worker in workers.filter(|worker| worker.connected && !worker.draining) {
            let v1::Worker { name, slots, types, queues, mut labels, .. } = worker;
            labels.remove("worker");
            self.workers.push(Worker { name, slots, types, queues, labels });
        }
        let request = v1::ListQueuesRequest::default();
        let send = async |mut to: Services| to.queues.list_queues(request).await;
        for queue in client.call(Read, send).await?.queues {
            self.backlog += queue.ready + u64::from(queue.running);
            self.queues.push(queue.into());
        }
        Ok(())
    }

    /// Counts the rows of a page against the limit.
    pub(super) fn count(&mut self, rows: usize, partial: bool) -> Result<(), Failure> {
        self.partial |= partial;
        self.rows += rows;
        if self.rows > ROWS_MAX {
            let why = format!("the history to learn from has more than {ROWS_MAX} rows");
            return Err(Failure::usage(why).hint("shorten --history, for example to 1d"));
        }
        Ok(())
    }

    fn add_schedule(&mut self, mut task: v1::Task) -> Result<(), Failure> {
        let spec = model::strip(spec_of(&task)?);
        (task.payload, task.steps) = Default::default();
        self.schedules.insert(task.id.clone(), (task, spec));
        Ok(())
    }

    fn add_one_off(
        &mut self,
        task: v1::Task,
        templates: &mut BTreeMap<String, usize>,
    ) -> Result<(), Failure> {
        // A simulated run creates its own steps, but no children, so those arrive like submits.
        if task.every.is_some() || task.cron_expr.is_some() || model::owner_of(&task.id) != task.id
        {
            return Ok(());
        }
        self.retentions.insert(task.retain);
        let (key, owner, after_task, on_upstream_failure, overlap) = Default::default();
        let spec = v1::TaskSpec {
            id: model::group_name(&task.r#type),
            at: None,
            postpone_max: None,
            // History has only the tasks that were created, so none of them was a duplicate.
            unique: String::new(),
            unique_for: None,
            key,
            owner,
            after_task,
            on_upstream_failure,
            overlap,
            ..model::strip(spec_of(&task)?)
        };
        let template = *templates.entry(format!("{spec:?}")).or_insert_with(|| {
            self.templates.push(spec);
            self.templates.len() - 1
        });
        let one_off = OneOff {
            template,
            key: task.key.as_str().into(),
            due: Timestamp::from_micros(task.at.unwrap_or(0).max(task.created_at)),
            finished: task.finished_at.map(Timestamp::from_micros),
            wanted_worker: task.after_task.is_empty()
                && task.paused.is_none()
                && !matches!(task.status(), TaskStatus::Cancelled | TaskStatus::Skipped),
        };
        self.one_offs.insert(task.id, one_off);
        Ok(())
    }

    /// Reads the attempts before `since` that a schedule needs for its samples.
    async fn read_older(
        &mut self,
        client: &Client,
        id: &str,
        (since, samples_before): (Timestamp, Timestamp),
        progress: &Progress,
    ) -> Result<(), Failure> {
        let spec = &self.schedules[id].1;
        let names: Vec<String> = spec.steps.iter().map(|step| step.name.clone()).collect();
        let wanted = if names.is_empty() { SAMPLES } else { WORKFLOW_RUNS_MIN };
        let known = self.attempts.get(id).into_iter().flat_map(BTreeMap::values);
        let missing = wanted.saturating_sub(known.filter(|it| it.opened < samples_before).count());
        if missing == 0 || self.schedules[id].0.created_at >= since.as_micros() {
            return Ok(());
        }
        let of = |task_id: String| v1::ListExecutionsRequest { task_id, ..Default::default() };
        let older = v1::ListExecutionsRequest { to: Some(since.as_micros()), ..of(id.to_owned()) };
        self.read_attempts(client, older, missing, progress).await?;
        let runs = self.attempts.get(id).into_iter().flatten().filter(|(_, it)| it.opened < since);
        for token in runs.map(|(token, _)| Token(*token)).collect::<Vec<_>>() {
            for name in &names {
                let step = of(steps::id_of(id, token, name).into());
                self.read_attempts(client, step, SAMPLES, progress).await?;
            }
        }
        Ok(())
    }

    /// Reads the newest `limit` attempts that match a request.
    async fn read_attempts(
        &mut self,
        client: &Client,
        mut request: v1::ListExecutionsRequest,
        limit: usize,
        progress: &Progress,
    ) -> Result<(), Failure> {
        (request.order_by, request.view) = ("id desc".to_owned(), v1::View::Brief.into());
        request.page_size = PAGE.min(Some(u32::try_from(limit).unwrap_or(u32::MAX)));
        loop {
            let send = async |mut to: Services| to.tasks.list_executions(request.clone()).await;
            let page = match client.call(Read, send).await {
                // A step that was skipped has no task, and a schedule may have been deleted.
                Err(failure) if failure.code == code::NOT_FOUND => return Ok(()),
                page => page?,
            };
            self.count(page.executions.len(), page.partial)?;
            progress.show(|| format!("read {} rows of history", self.rows));
            page.executions.into_iter().for_each(|execution| self.add_attempt(execution));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() || limit <= SAMPLES {
                return Ok(());
            }
        }
    }

    fn add_attempt(&mut self, execution: v1::Execution) {
        let started = execution.started_at.unwrap_or(execution.opened_at);
        let finished = execution.finished_at.unwrap_or_else(|| crate::now().as_micros());
        let dispatch = (started - execution.opened_at).clamp(0, DISPATCH_MICROS_MAX);
        let mut shared = |name: &str| {
            let name = self.names.get(name).cloned().unwrap_or_else(|| name.into());
            self.names.insert(name.clone());
            name
        };
        let attempt = Attempt {
            run: execution.run,
            number: execution.attempt,
            due: Timestamp::from_micros(execution.scheduled_for),
            opened: Timestamp::from_micros(execution.opened_at),
            // The model file has milliseconds.
            duration: Duration::from_millis((finished - started + dispatch).max(0) as u64 / 1_000),
            status: execution.status(),
            kind: shared(&execution.r#type),
            queue: shared(&execution.queue),
            worker: shared(&execution.worker_id),
        };
        self.attempts.entry(execution.task_id).or_default().insert(execution.id, attempt);
    }
}
