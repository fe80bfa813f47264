//! Checks workflow steps and upstream tasks. Which step can begin is recomputed recursively on each
//! query (S36), and results must be passed on as reported (S38).

use std::collections::BTreeMap;

use dtask_core::frame::Assignment;
use dtask_core::id::{InstanceId, Token};
use dtask_core::spec::workflows::steps::{self, WorkflowStep};
use dtask_core::spec::{ArchivedUpstreams, AttemptOutcome, OnFailure, UpstreamOutcome};
use dtask_core::state::Applied;
use dtask_core::state::view::TaskStatus;
use dtask_core::stored_text::NO_STEPS;
use xxhash_rust::xxh3::xxh3_64;

use super::access::local_name;
use super::views::reason_as_json;
use super::{
    EntryContext, FinalStatus, Ledger, LedgerAttempt, LedgerEvent, LedgerRecord, RecordKind,
};
use crate::check::{Verdict, Violation, hold};

/// A workflow run or a broadcast that has begun.
#[derive(Clone, Debug, Default)]
pub(super) struct WorkflowRun {
    steps: Vec<WorkflowStep>,
    /// The names of a broadcast's workers.
    workers: Vec<Box<str>>,
    /// The serials of the steps that have become tasks, by name.
    made: BTreeMap<Box<str>, u64>,
}

impl WorkflowRun {
    fn names(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().map(|step| &*step.name).chain(self.workers.iter().map(|name| &**name))
    }
}

/// How a task or step finished, as its downstream tasks see it.
#[derive(Clone, Debug, Default)]
pub(super) struct PassedOutcome {
    /// Whether it succeeded or was not needed. `None` if the ledger does not know, as for a whole
    /// schedule.
    pub(super) good: Option<bool>,
    /// The status that handlers are told, if the ledger knows it.
    pub(super) status: Option<TaskStatus>,
    /// The successful attempt and its result.
    pub(super) result: Option<(Token, Vec<u8>)>,
    /// The error that handlers are told, if the ledger knows it.
    pub(super) error: Option<Box<str>>,
    /// The class of that error, if the ledger knows it.
    pub(super) error_class: Option<Box<str>>,
}

/// The progress of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StepState {
    Waiting,
    Due,
    Running,
    Finished { good: bool },
}

/// Whether a step or task with this policy runs, given whether all of its upstreams succeeded.
fn runs(rule: OnFailure, all_good: bool) -> bool {
    rule == OnFailure::Run || all_good != (rule == OnFailure::Only)
}

impl Ledger {
    /// Remembers a payload's size, and its steps if it is a table of steps.
    pub(super) fn remember_table(&mut self, payload: &[u8]) {
        self.largest_payload = self.largest_payload.max(payload.len() as u64);
        let hash = xxh3_64(payload);
        self.payload_sizes.insert(hash, payload.len());
        if let Ok(steps) = steps::read(payload) {
            self.flows.tables.insert(hash, steps);
        }
    }

    pub(super) fn begin_steps(
        &mut self,
        entry: EntryContext<'_>,
        workers: &[&str],
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let Applied::Opened { token, target } = answer else { return Ok(LedgerEvent::Nothing) };
        self.open(entry, target, token, InstanceId::SCHEDULER)?;
        let began = self.records[&target.serial.0].began.filter(|_| workers.is_empty());
        let steps =
            began.and_then(|(_, table)| self.flows.tables.get(&table)).cloned().unwrap_or_default();
        let workers = workers.iter().map(|&name| name.into()).collect();
        self.flows
            .graphs
            .insert(target.serial.0, WorkflowRun { steps, workers, ..WorkflowRun::default() });
        Ok(LedgerEvent::Nothing)
    }

    /// If the new task `id` is a step, enters it in its workflow and returns that run's serial.
    pub(super) fn enter_step(&mut self, id: &str, serial: u64) -> Option<u64> {
        let [_, token, name] = id.split('~').collect::<Vec<_>>()[..] else { return None };
        let run = self.attempts.get(&Token(token.parse().ok()?))?.serial;
        self.flows.graphs.get_mut(&run)?.made.insert(name.into(), serial);
        Some(run)
    }

    fn step_state(&self, graph: &WorkflowRun, name: &str) -> StepState {
        match graph.made.get(name).map(|serial| self.records[serial].done) {
            Some(Some(end)) => StepState::Finished { good: end == FinalStatus::Succeeded },
            Some(None) => StepState::Running,
            None => self.pending_step_state(graph, name),
        }
    }

    /// The state of a step that has not become a task, according to its dependencies.
    fn pending_step_state(&self, graph: &WorkflowRun, name: &str) -> StepState {
        let Some(step) = graph.steps.iter().find(|step| *step.name == *name) else {
            return if graph.workers.contains(&name.into()) {
                StepState::Due
            } else {
                StepState::Waiting
            };
        };
        let mut all_good = true;
        for before in &step.after {
            let StepState::Finished { good } = self.step_state(graph, before) else {
                return StepState::Waiting;
            };
            all_good &= good;
        }
        match &step.work.reused_result {
            _ if !runs(step.on_failure, all_good) => StepState::Finished { good: all_good },
            Some(end) => StepState::Finished {
                good: matches!(
                    end.outcome,
                    UpstreamOutcome::Succeeded | UpstreamOutcome::NotNeeded
                ),
            },
            None => StepState::Due,
        }
    }

    fn step_states(&self, graph: &WorkflowRun) -> Vec<StepState> {
        graph.names().map(|name| self.step_state(graph, name)).collect()
    }

    /// Whether a worker has started the run or any of its steps.
    pub(super) fn has_started(&self, run: u64) -> bool {
        match self.flows.graphs.get(&run) {
            Some(graph) => graph.made.values().any(|step| self.has_started(*step)),
            None => self.records[&run].began.is_some(),
        }
    }

    fn is_stopping(&self, run: u64) -> bool {
        let run = &self.records[&run];
        run.cancelled || run.deadline().is_some_and(|at| at <= self.at)
    }

    pub(super) fn is_workflow_stopping(&self, step: u64) -> bool {
        self.records[&step].flow.workflow.is_some_and(|run| self.is_stopping(run))
    }

    /// S36: a step begins after all its dependencies have finished, as its policy says, with the
    /// spec in its table.
    pub(super) fn s36_step_is_due(&self, run: u64, serial: u64) -> Result<LedgerEvent, Violation> {
        let (graph, made) = (&self.flows.graphs[&run], &self.records[&serial]);
        let (id, name) = (&made.id, made.id.rsplit('~').next().unwrap_or_default());
        let turn = self.pending_step_state(graph, name);
        hold!("S36", turn == StepState::Due, "{id} begins; by those before it: {turn:?}");
        let step = graph.steps.iter().find(|step| *step.name == *name);
        self.s33_step_matches(made, &self.records[&run], name, step)?;
        let Some(step) = step else { return Ok(LedgerEvent::Broadcast) };
        hold!("S17", !self.is_stopping(run), "{id} begins, and its run was stopped");
        Ok(LedgerEvent::StepBegan {
            joins: step.after.len() > 1,
            is_cleanup: step.on_failure == OnFailure::Only,
        })
    }

    /// S36: a workflow run finishes after its steps, and succeeds exactly if they all did.
    pub(super) fn s36_workflow_follows_steps(
        &mut self,
        serial: u64,
        status: TaskStatus,
    ) -> Result<LedgerEvent, Violation> {
        let (states, stopped) =
            (self.step_states(&self.flows.graphs[&serial]), self.is_stopping(serial));
        let over = |it: &StepState| {
            matches!(it, StepState::Finished { .. }) || stopped && *it != StepState::Running
        };
        let well =
            !states.is_empty() && states.iter().all(|it| *it == StepState::Finished { good: true });
        let first_bad =
            states.iter().position(|stand| *stand != StepState::Finished { good: true });
        let reason = match first_bad.and_then(|place| self.flows.graphs[&serial].names().nth(place))
        {
            _ if states.is_empty() => NO_STEPS.into(),
            Some(name) if !stopped => format!("step {name}: "),
            Some(_) | None => "deadline".into(),
        };
        let Some(run) = self.records.get_mut(&serial) else { return Ok(LedgerEvent::Nothing) };
        run.visible.reason = reason.into();
        let (right, outcome) = match status {
            TaskStatus::Succeeded => (well, AttemptOutcome::Succeeded),
            TaskStatus::Failed if stopped && !states.is_empty() => {
                (!run.cancelled, AttemptOutcome::TimedOut)
            }
            TaskStatus::Failed => (!well, AttemptOutcome::Failed),
            _ => (run.cancelled, AttemptOutcome::Cancelled),
        };
        hold!(
            "S36",
            right && states.iter().all(over),
            "{} ends as {status:?}; its steps: {states:?}",
            run.id
        );
        if let Some(attempt) = run.open.take().and_then(|token| self.attempts.get_mut(&token)) {
            attempt.outcome = Some(outcome);
        }
        let profile = run.profile.clone();
        self.release_limits(&profile);
        Ok(if stopped { LedgerEvent::StepsStopped } else { LedgerEvent::Nothing })
    }

    /// S36: no due step is left unstarted, no workflow outlasts its steps, and no task that its
    /// upstream tasks should finish remains.
    pub(super) fn s36_nothing_is_left_waiting(&self, serial: u64) -> Verdict {
        let run = &self.records[&serial];
        let rule = run.profile.conditions().on_failure;
        let stays =
            upstreams_good(run).is_none_or(|good| good.into_iter().any(|good| runs(rule, good)));
        hold!(
            if run.is_retry { "S139" } else { "S36" },
            stays || !run.former_profiles.is_empty() || run.flow.is_released,
            "{} goes on behind {:?}",
            run.id,
            run.flow.upstreams
        );
        let Some(graph) = self.flows.graphs.get(&serial) else { return Ok(()) };
        let (states, stopped) = (self.step_states(graph), self.is_stopping(serial));
        let moves =
            states.contains(&StepState::Running) && (stopped || !states.contains(&StepState::Due));
        hold!("S36", moves, "{} makes no progress; its steps: {states:?}", run.id);
        let mut left =
            graph.made.values().map(|step| &self.records[step]).filter(|it| it.done.is_none());
        hold!(
            "S17",
            !stopped || left.all(|it| it.cancelled),
            "{} was stopped, and a step goes on",
            run.id
        );
        Ok(())
    }

    pub(super) fn may_end_by_upstreams(&self, run: &LedgerRecord, status: TaskStatus) -> bool {
        let rule = run.profile.conditions().on_failure;
        let end = if rule == OnFailure::Fail { TaskStatus::Failed } else { TaskStatus::Skipped };
        status == end
            && (!run.is_retry || self.is_at_level_5())
            && upstreams_good(run)
                .is_some_and(|good| good.into_iter().any(|good| !runs(rule, good)))
    }

    pub(super) fn release_retries_below_level_5(&mut self) {
        if !self.is_at_level_5() {
            for serial in &self.flows.watched {
                let Some(run) = self.records.get_mut(serial) else { continue };
                run.flow.is_released = run.is_retry && !run.awaits_upstream();
            }
        }
    }

    /// A cleanup task that was not needed counts as a success.
    pub(super) fn skipped_by_upstreams(&mut self, serial: u64) {
        if let Some(run) = self.records.get_mut(&serial) {
            run.flow.outcome.good = Some(run.profile.conditions().on_failure == OnFailure::Only);
        }
    }

    /// Makes a new run wait for its task's upstream tasks.
    pub(super) fn wait_for_upstreams(&mut self, serial: u64) {
        let run = &self.records[&serial];
        let before = run.profile.conditions().after.iter().filter_map(|id| self.find(id));
        // The ledger knows the outcome of a finished upstream task only if both are one-off tasks.
        let known = |task: &LedgerRecord| {
            matches!((&run.kind, &task.kind), (RecordKind::OneOff, RecordKind::OneOff))
        };
        let end = |task: &LedgerRecord| {
            if known(task) && !task.deleted {
                // The outcome may come from history, which supplies the error only from level 4.
                PassedOutcome { error: None, ..task.flow.outcome.clone() }
            } else {
                PassedOutcome::default()
            }
        };
        let after = before.map(|(serial, task)| (serial, task.done.map(|_| end(task)))).collect();
        if let Some(run) = self.records.get_mut(&serial) {
            run.flow.upstreams = after;
        }
    }

    /// Passes the outcome of a task, or of one of its runs, to the runs that wait for it.
    pub(super) fn notify_downstream(&mut self, task: u64, outcome: &PassedOutcome) {
        for serial in &self.flows.watched {
            let Some(run) = self.records.get_mut(serial) else { continue };
            for (_, end) in run.flow.upstreams.iter_mut().filter(|(own, _)| *own == task) {
                end.get_or_insert_with(|| outcome.clone());
            }
        }
    }

    /// Forgets the outcome of an upstream task if the submitter read another one from history. The
    /// state then uses that one, unless the task is in memory.
    pub(super) fn distrust_recalled(&mut self, serial: u64, recalled: &ArchivedUpstreams) {
        for (id, told) in recalled {
            let Some((upstream, task)) = self.find(id) else {
                // After a restore, history can know a task that the ledger does not.
                let unknown = (0, Some(PassedOutcome::default()));
                self.records.entry(serial).and_modify(|run| run.flow.upstreams.push(unknown));
                continue;
            };
            let is_same = TaskStatus::from(told.outcome) == task.run_status()
                && told.execution == task.visible.last_token
                && (told.outcome == UpstreamOutcome::Failed
                    || told.output.is_some() == task.flow.outcome.result.is_some());
            // S130: an error that was read from history must be the true one, with its class.
            let error = task.flow.outcome.error.clone().filter(|_| told.output.is_some());
            let Some(run) = self.records.get_mut(&serial) else { continue };
            for (_, end) in run.flow.upstreams.iter_mut().filter(|(own, _)| *own == upstream) {
                *end = end.take().map(|known| match is_same {
                    true => PassedOutcome { error: error.clone(), ..known },
                    false => PassedOutcome::default(),
                });
            }
        }
    }

    /// How a step of a workflow has finished.
    fn step_outcome(&self, graph: &WorkflowRun, name: &str) -> PassedOutcome {
        if let Some(task) = graph.made.get(name) {
            return self.records[task].flow.outcome.clone();
        }
        let Some(step) = graph.steps.iter().find(|step| *step.name == *name) else {
            return PassedOutcome::default();
        };
        let is_good = |it: &str| self.step_state(graph, it) == StepState::Finished { good: true };
        let cause = step.after.iter().find(|it| !is_good(it));
        let all_good = cause.is_none();
        let (status, result) = match &step.work.reused_result {
            Some(end) if runs(step.on_failure, all_good) => {
                let output = end.output.as_ref().map(|output| output.as_bytes().to_vec());
                (end.outcome.into(), end.execution.zip(output))
            }
            _ if step.on_failure == OnFailure::Fail => (TaskStatus::Failed, None),
            _ => (TaskStatus::Skipped, None),
        };
        let cause = cause.filter(|_| !runs(step.on_failure, all_good));
        let cause = cause.map(|cause| self.step_outcome(graph, cause)).unwrap_or_default();
        PassedOutcome { good: None, status: Some(status), result, ..cause }
    }

    /// S36: the result of a finished workflow lists each step with its status and its task.
    pub(super) fn s36_result_lists_steps(&self, attempt: &LedgerAttempt, result: &[u8]) -> Verdict {
        let (graph, result) =
            (&self.flows.graphs[&attempt.serial], String::from_utf8_lossy(result));
        for name in graph.names() {
            let task = graph.made.get(name).map_or("", |task| &self.records[task].id);
            // A stop cancels the steps that have not begun, unless they were skipped before it.
            let status = self
                .step_outcome(graph, name)
                .status
                .filter(|_| !task.is_empty() || attempt.stop.is_none());
            let step = graph.steps.iter().find(|step| *step.name == *name);
            let after: Vec<_> =
                step.iter().flat_map(|it| &it.after).map(|it| format!("{it:?}")).collect();
            let rest = status
                .map(|it| format!(r#""{}","task_id":"{task}""#, it.name()))
                .unwrap_or_default();
            let expected =
                format!(r#"{{"name":"{name}","after":[{}],"status":{rest}"#, after.join(","));
            hold!("S36", result.contains(&expected), "the result {result} lacks {expected}");
        }
        Ok(())
    }

    /// S38: an attempt receives its checkpoint and the results of exactly its upstream steps or
    /// tasks, byte for byte. A step without dependencies receives those of its workflow.
    pub(super) fn s38_inputs_match_the_log(
        &self,
        run: &LedgerRecord,
        given: &Assignment,
    ) -> Verdict {
        let id = &run.id;
        if run.open == Some(given.token) {
            let saved = &run.flow.checkpoints;
            hold!(
                "S38",
                saved.contains(&given.saved.to_vec()),
                "{id} is given {:?}; saved was {saved:?}",
                given.saved
            );
        }
        let outer = run.flow.workflow.map_or(run, |workflow| &self.records[&workflow]);
        let graph = run.flow.workflow.map(|workflow| &self.flows.graphs[&workflow]);
        let step = graph.and_then(|graph| graph.steps.iter().find(|it| it.name == given.step));
        let (upstreams, is_complete): (Vec<(&str, PassedOutcome)>, _) = match graph.zip(step) {
            Some((graph, step)) if !step.after.is_empty() => {
                (step.after.iter().map(|it| (&**it, self.step_outcome(graph, it))).collect(), true)
            }
            _ => {
                let tasks = outer.flow.upstreams.iter().map(|(serial, end)| {
                    let id = self.record(*serial).map_or("", |task| &task.id);
                    (local_name(id, id), end.clone().unwrap_or_default())
                });
                // A later run omits the upstream tasks that are no longer known.
                (tasks.collect(), matches!(outer.kind, RecordKind::OneOff))
            }
        };
        let told = String::from_utf8_lossy(&given.upstreams);
        let count = told.matches(r#":{"status":""#).count();
        let is_right = count == upstreams.len() || !is_complete && count < upstreams.len();
        hold!("S38", is_right, "{id} is given {told} for {upstreams:?}");
        for (name, PassedOutcome { status, result, error, error_class, .. }) in upstreams {
            let Some(status) = status else { continue };
            let result = result.map(|(token, output)| {
                format!(r#","execution":{token},"output":"{}""#, String::from_utf8_lossy(&output))
            });
            let wanted =
                format!(r#""{name}":{{"status":"{}"{}"#, status.name(), result.unwrap_or_default());
            let has_error = |rest: &str| {
                let rest = rest.trim_start_matches(r#","execution":"#);
                let rest = rest.trim_start_matches(|it: char| it.is_ascii_digit());
                match (&error, rest.strip_prefix(r#","error":"#)) {
                    (Some(error), given) => {
                        let own = given.and_then(|it| it.split(r#""}"#).next()).unwrap_or_default();
                        let class = own.split_once(r#","error_class":""#).map_or("", |it| it.1);
                        given.is_some_and(|it| it.starts_with(&reason_as_json(error)))
                            && error_class.as_deref().is_none_or(|it| it == class)
                    }
                    (None, Some(_)) => status != TaskStatus::Succeeded,
                    (None, None) => status == TaskStatus::Succeeded || rest.starts_with('}'),
                }
            };
            // Upstream tasks of different namespaces can have the same local name.
            let is_right = told.split(&wanted).skip(1).any(has_error);
            hold!(
                "S38",
                is_right,
                "{id} is given {told}, without {wanted} and the error {error:?}"
            );
        }
        Ok(())
    }
}

/// Whether all upstream tasks succeeded, in the worst and the best case. `None` if they do not
/// decide about this run yet.
fn upstreams_good(run: &LedgerRecord) -> Option<[bool; 2]> {
    let judged = (matches!(run.kind, RecordKind::OneOff) || run.is_retry && run.ending().is_none())
        && !run.flow.upstreams.is_empty()
        && !run.awaits_upstream();
    let ends = || run.flow.upstreams.iter().filter_map(|(_, end)| end.as_ref());
    judged.then(|| [false, true].map(|unknown| ends().all(|end| end.good.unwrap_or(unknown))))
}
