//! Queries on workflow steps and upstream tasks, and their JSON forms for handlers and clients.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, Slot, Token};
use crate::namespace;
use crate::spec::ReasonCode;
use crate::spec::error_class;
use crate::spec::text::JsonString;
use crate::spec::workflows::steps::{self, StepRow};
use crate::state::State;
use crate::state::rows::run_conditions::{Dependency, RunConditions};
use crate::state::tables::Records;
use crate::state::view::{TaskStatus, WaitCode, WaitView};
use crate::time::Timestamp;

impl State {
    /// How many runs wait for this task, or for this run's task, to finish.
    pub fn dependents_len(&self, record: RecordRef) -> usize {
        if self.records.all_conditions().is_empty() {
            return 0;
        }
        self.task_of(record)
            .and_then(|task| self.records.all_conditions().dependents(task.serial))
            .map_or(0, BTreeSet::len)
    }

    pub fn steps_len(&self, run: RecordRef) -> usize {
        self.records.step_rows(run.slot).len()
    }
}

/// The outcomes of a run's dependencies as JSON, or an empty string if it has none.
pub(in crate::state) fn upstreams_of(state: &State, run: RecordRef, is_step: bool) -> String {
    let before = match is_step {
        true => step_dependencies(state, run),
        false => state.records.conditions(run.slot).map(upstreams_json),
    };
    let items = before.unwrap_or_default();
    if items.is_empty() { String::new() } else { format!("{{{}}}", items.join(",")) }
}

/// The outcomes of a step's dependencies. A step without predecessors gets those of its workflow.
fn step_dependencies(state: &State, step: RecordRef) -> Option<Vec<String>> {
    let &(slot, index) = state.records.all_conditions().dependents(step.serial)?.first()?;
    let (conditions, rows) = (state.records.conditions(slot)?, state.records.step_rows(slot));
    let row = rows.get(index.checked_sub(conditions.upstreams().len())?);
    let steps = conditions.steps();
    let item =
        |index| upstream_json(steps.get(index)?, steps.get(root_cause(index, &rows, steps))?);
    let before: Vec<String> = row.into_iter().flat_map(StepRow::after).filter_map(item).collect();
    Some(if before.is_empty() { upstreams_json(conditions) } else { before })
}

/// The status of a run's steps, as the JSON of a `Graph` and as lines of text.
pub(in crate::state) fn graph(state: &State, slot: Slot, token: Token) -> (String, String) {
    let (steps, rows) = (
        state.records.conditions(slot).map_or(&[][..], RunConditions::steps),
        state.records.step_rows(slot),
    );
    let run = state.records.get(slot).map(|run| run.reference(slot));
    let task = run.and_then(|run| state.id_of(run)).unwrap_or_default();
    let (mut items, mut lines) = (Vec::new(), String::new());
    for (index, step) in steps.iter().enumerate() {
        let live = step.awaits().and_then(|task| state.run_view(task.slot));
        let (status, execution) = match (&step.outcome, live) {
            (Some(end), _) => (end.outcome.into(), end.execution),
            (None, Some(run)) => (run.status, run.token),
            (None, None) => (TaskStatus::Waiting, None),
        };
        let id = step.task.map(|_| steps::id_of(task, token, &step.name));
        let line =
            format!("{:9} {} {}", status.name(), id.as_ref().unwrap_or(&step.name), step.reason);
        lines.extend([line.trim_end(), "\n"]);
        let after = rows.get(index).into_iter().flat_map(StepRow::after);
        let after: Vec<String> = after.map(|it| format!("{}", JsonString(rows[it].name))).collect();
        items.push(format!(
            r#"{{"name":{},"after":[{}],"status":"{}","task_id":{},"reason":{}{}}}"#,
            JsonString(&step.name),
            after.join(","),
            status.name(),
            JsonString(&id.unwrap_or_default()),
            JsonString(&step.reason),
            execution.map(|it| format!(r#","execution_id":{it}"#)).unwrap_or_default(),
        ));
    }
    (format!(r#"{{"steps":[{}]}}"#, items.join(",")), lines)
}

pub(in crate::state) fn wait_for_upstream(
    state: &State,
    slot: Slot,
    since: Timestamp,
) -> Option<WaitView> {
    let mut left =
        state.records.conditions(slot)?.upstreams().iter().filter(|it| it.outcome.is_none());
    let message = match (left.next(), left.count()) {
        (None, _) => "the upstream tasks have just finished".into(),
        (Some(one), 0) => format!("waiting for upstream task {} to finish", one.name),
        (Some(one), more) => {
            format!("waiting for upstream task {} and {more} more to finish", one.name)
        }
    };
    Some(WaitView { code: WaitCode::Dependency, message, since, until: None, position: None })
}

impl Records {
    /// The table of steps of a workflow run. A broadcast has none.
    pub(in crate::state) fn step_rows(&self, slot: Slot) -> Vec<StepRow<'_>> {
        let interned = self.get(slot).and_then(|run| self.profile(run.profile));
        let own = interned.filter(|interned| *interned.profile.kind == *steps::KIND);
        own.and_then(|_| steps::rows(self.payload_of(slot)).ok()).unwrap_or_default()
    }
}

/// The step whose failure kept this one from running, or else this step.
fn root_cause(mut index: usize, rows: &[StepRow<'_>], steps: &[Dependency]) -> usize {
    let has_failed =
        |it: &usize| steps.get(*it).and_then(Dependency::fate).is_some_and(|it| !it.is_success());
    // A step depends only on earlier rows, so this ends.
    while steps.get(index).is_some_and(|step| *step.reason == *ReasonCode::Upstream.as_str())
        && let Some(cause) = rows.get(index).and_then(|row| row.after().find(has_failed))
    {
        index = cause;
    }
    index
}

fn upstreams_json(conditions: &RunConditions) -> Vec<String> {
    conditions.upstreams().iter().filter_map(|part| upstream_json(part, part)).collect()
}

/// A dependency's outcome. If it did not succeed, it has the error of `cause`.
fn upstream_json(part: &Dependency, cause: &Dependency) -> Option<String> {
    let end = part.outcome.as_ref()?;
    // A handler sees the local name, which is the same in every namespace.
    let name = namespace::local_name(namespace::of(&part.name), &part.name);
    let (name, status) = (JsonString(name), TaskStatus::from(end.outcome).name());
    let execution = end.execution.map(|it| format!(r#","execution":{it}"#)).unwrap_or_default();
    let (field, text) = match cause.outcome.as_ref().filter(|_| !end.outcome.is_success()) {
        Some(failure) => {
            let reason = ReasonCode::without_compensations(&cause.reason);
            ("error", failure.output.as_deref().or(Some(reason).filter(|it| !it.is_empty())))
        }
        None => ("output", end.output.as_deref()),
    };
    let output = text.map(|it| format!(r#","{field}":{}"#, JsonString(it))).unwrap_or_default();
    let failure = cause.outcome.as_ref().filter(|_| !end.outcome.is_success());
    let class = error_class::json_member(failure.map_or("", |it| it.error_class()));
    Some(format!(r#"{name}:{{"status":"{status}"{execution}{output}{class}}}"#))
}
