//! Explains the waits of a workflow's steps, and shows them in the time in which the workflow ran.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use dtask_core::spec::role::Role;

use super::facts::RunFacts;
use super::source::{Reader, Source};
use super::spans::{RESOLUTION, overlay};
use super::subtasks::{WaitTotals, waits_of_task};
use super::{Code, Span, Subtask, SubtaskKind};

/// The most steps that are explained for one answer. Each takes several queries.
const STEPS_MAX: u32 = 100;

/// The waits of the steps of one run.
#[derive(Default)]
pub(super) struct StepWaits {
    /// In the order in which they are preferred if they overlap.
    spans: Vec<Span>,
    pub(super) totals: WaitTotals,
}

impl StepWaits {
    pub(super) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        workflow: &RunFacts,
    ) -> Result<Self, S::Error> {
        // The scheduler itself runs the attempt of a workflow.
        if workflow.attempts.iter().all(|row| !row.view.worker.is_empty()) {
            return Ok(Self::default());
        }
        let (mut waits, mut ranked) = (Self::default(), Vec::new());
        let ids = reader.source.steps(workflow.run.view.run).await?;
        let allowed = reader.allow(STEPS_MAX) as usize;
        reader.partial |= ids.len() > allowed;
        for id in ids.iter().take(allowed) {
            let name = Role::of(id).step().map_or(&**id, |step| step.name);
            let step = Subtask { kind: SubtaskKind::Step, name: name.into() };
            let (spans, _) = waits_of_task(reader, id).await?;
            let waited: Duration = spans.iter().map(|it| it.to.since(it.from)).sum();
            for mut span in spans.into_iter().filter(|_| waited >= RESOLUTION) {
                waits.totals.count(&step, &span);
                span.via.insert(0, step.clone());
                span.tasks.splice(..0, reader.question.task_name(id));
                ranked.push(((span.code == Code::Unknown, Reverse(waited)), span));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        waits.spans = ranked.into_iter().map(|(_, span)| span).collect();
        Ok(waits)
    }

    /// Replaces each part of the workflow's `running` spans in which a step waited.
    pub(super) fn overlay(&self, own: Vec<Span>) -> Vec<Span> {
        overlay(own, &self.spans, |span| span.code == Code::Running)
    }
}
