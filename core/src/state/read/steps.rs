//! Queries on workflow steps and upstream tasks, and their JSON forms for handlers and clients.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{RecordRef, Token};
use crate::namespace;
use crate::seeded_bugs::Bug;
use crate::spec::Profile;
use crate::spec::steps::{self, Row};
use crate::spec::text::Json;
use crate::state::State;
use crate::state::rows::course::{Course, Part};
use crate::state::rows::record::flag;
use crate::state::view::{TaskStatus, WaitCode, WaitView};
use crate::time::Timestamp;

impl State {
    pub fn profile_of(&self, record: RecordRef) -> Option<&Profile> {
        Some(&self.profiles.at(self.record(record)?.profile)?.profile)
    }

    /// Whether no task has conditions or steps.
    pub const fn is_plain(&self) -> bool {
        self.profiles.are_plain()
    }

    /// Whether alarms are due that the last entry could not handle.
    pub fn is_behind_alarms(&self) -> bool {
        self.courses.first_alarm().is_some_and(|(at, _)| at <= self.meta.at)
    }

    /// How many runs wait for this task, or for this run's task, to finish.
    pub fn awaiting(&self, record: RecordRef) -> usize {
        if self.courses.is_empty() {
            return 0;
        }
        self.task_of(record)
            .and_then(|task| self.courses.awaiting(task.serial))
            .map_or(0, BTreeSet::len)
    }

    /// The number of steps in a run's workflow.
    pub fn steps_len(&self, run: RecordRef) -> usize {
        self.rows_of(run.slot.0).len()
    }

    /// The payload that a run uses. Upholds S33: a started run keeps its payload.
    pub(in crate::state) fn payload_of(&self, slot: u32) -> &[u8] {
        let Some(run) = self.slab.at(slot) else { return &[] };
        if !run.has(flag::RUN) {
            return run.body.payload();
        }
        let head = run.body.run_head();
        let kept = self.extras.get(&head.parent.slot.0).and_then(|own| own.kept_for(head.number.0));
        let kept = kept.filter(|_| !Bug::EditChangesStartedRun.is_on());
        kept.or_else(|| Some(self.record(head.parent)?.body.payload())).unwrap_or_default()
    }

    /// The table of steps of a workflow run. A broadcast has none.
    pub(in crate::state) fn rows_of(&self, slot: u32) -> Vec<Row<'_>> {
        let held = self.slab.at(slot).and_then(|run| self.profiles.at(run.profile));
        let own = held.filter(|held| *held.profile.kind == *steps::KIND);
        own.and_then(|_| steps::rows(self.payload_of(slot)).ok()).unwrap_or_default()
    }

    /// The outcomes of a run's dependencies as JSON, or an empty string if it has none.
    pub(super) fn upstreams_of(&self, run: RecordRef, is_step: bool) -> String {
        let before = match is_step {
            true => self.before_step(run),
            false => self.courses.at(run.slot.0).map(|it| it.upstreams().iter().collect()),
        };
        let told: Vec<String> = before.into_iter().flatten().filter_map(upstream).collect();
        if told.is_empty() { String::new() } else { format!("{{{}}}", told.join(",")) }
    }

    /// The dependencies of a step. A step without predecessors gets those of its workflow.
    fn before_step(&self, step: RecordRef) -> Option<Vec<&Part>> {
        let &(slot, place) = self.courses.awaiting(step.serial)?.first()?;
        let (course, rows) = (self.courses.at(slot)?, self.rows_of(slot));
        let row = rows.get(place.checked_sub(course.upstreams().len())?);
        let before: Vec<&Part> =
            row.into_iter().flat_map(Row::after).filter_map(|it| course.steps().get(it)).collect();
        Some(if before.is_empty() { course.upstreams().iter().collect() } else { before })
    }

    /// The status of a run's steps, as the JSON of a `Graph` and as lines of text.
    pub(in crate::state) fn graph(&self, slot: u32, token: Token) -> (String, String) {
        let (steps, rows) =
            (self.courses.at(slot).map_or(&[][..], Course::steps), self.rows_of(slot));
        let task =
            self.slab.at(slot).and_then(|run| self.id_of(run.named(slot))).unwrap_or_default();
        let (mut told, mut lines) = (Vec::new(), String::new());
        for (place, step) in steps.iter().enumerate() {
            let live = step.awaits().and_then(|task| self.run_view(task.slot.0));
            let (status, execution) = match (&step.end, live) {
                (Some(end), _) => (end.fate.into(), end.execution),
                (None, Some(run)) => (run.status, run.token),
                (None, None) => (TaskStatus::Waiting, None),
            };
            let id = step.task.map(|_| steps::id_of(task, token, &step.name));
            let line = format!(
                "{:9} {} {}",
                status.name(),
                id.as_ref().unwrap_or(&step.name),
                step.reason
            );
            lines.extend([line.trim_end(), "\n"]);
            let after = rows.get(place).into_iter().flat_map(Row::after);
            let after: Vec<String> = after.map(|it| format!("{}", Json(rows[it].name))).collect();
            told.push(format!(
                r#"{{"name":{},"after":[{}],"status":"{}","task_id":{},"reason":{}{}}}"#,
                Json(&step.name),
                after.join(","),
                status.name(),
                Json(&id.unwrap_or_default()),
                Json(&step.reason),
                execution.map(|it| format!(r#","execution_id":{it}"#)).unwrap_or_default(),
            ));
        }
        (format!(r#"{{"steps":[{}]}}"#, told.join(",")), lines)
    }

    /// The wait reason of a run with unfinished upstream tasks.
    pub(super) fn wait_for_upstream(&self, slot: u32, since: Timestamp) -> Option<WaitView> {
        let mut left = self.courses.at(slot)?.upstreams().iter().filter(|it| it.end.is_none());
        let message = match (left.next(), left.count()) {
            (None, _) => "the upstream tasks have just finished".into(),
            (Some(one), 0) => format!("waiting for upstream task {} to finish", one.name),
            (Some(one), more) => {
                format!("waiting for upstream task {} and {more} more to finish", one.name)
            }
        };
        Some(WaitView { code: WaitCode::Dependency, message, since, until: None, position: None })
    }
}

fn upstream(part: &Part) -> Option<String> {
    let end = part.end.as_ref()?;
    // A handler sees the local name, which is the same in every namespace.
    let name = namespace::short(namespace::of(&part.name), &part.name);
    let (name, status) = (Json(name), TaskStatus::from(end.fate).name());
    let execution = end.execution.map(|it| format!(r#","execution":{it}"#)).unwrap_or_default();
    let output =
        end.output.as_ref().map(|it| format!(r#","output":{}"#, Json(it))).unwrap_or_default();
    Some(format!(r#"{name}:{{"status":"{status}"{execution}{output}}}"#))
}
