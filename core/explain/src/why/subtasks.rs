//! Explains a run's waits by the waits of its subtasks: a workflow's steps, or a durable run's
//! children and compensations. Each subtask gets a timeline of its own, within the same row limit.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::state::view::WaitCode;

use super::durable::Child;
use super::facts::RunFacts;
use super::source::{Reader, Source};
use super::spans::{RESOLUTION, overlay};
use super::{Code, Question, Span, Subtask, timeline, words};

/// The most children, at any depth, that are explained for one answer. Each takes several queries.
const CHILDREN_MAX: usize = 20;

/// How long each step or child waited for each cause.
#[derive(Default)]
pub(super) struct WaitTotals {
    /// By the subtask and the cause, which is `None` if it is unknown.
    by_cause: BTreeMap<(Subtask, Option<WaitCode>), Duration>,
}

impl WaitTotals {
    /// Counts a wait of a step or a child toward the summary.
    pub(super) fn count(&mut self, subtask: &Subtask, span: &Span) {
        let cause = if let Code::Wait(code) = span.code { Some(code) } else { None };
        *self.by_cause.entry((subtask.clone(), cause)).or_default() += span.to.since(span.from);
    }

    /// The subtask with the longest wait, and that wait as the end of a summary.
    pub(super) fn slowest(&self) -> Option<(Subtask, String)> {
        let waits = self.by_cause.iter().filter(|(_, waited)| !waited.is_zero());
        let ((subtask, cause), waited) = waits.max_by_key(|(_, waited)| **waited)?;
        let cause = cause.map_or("an unknown reason", words::cause);
        Some((
            subtask.clone(),
            format!("; {subtask} waited {} for {cause}", words::duration(*waited)),
        ))
    }
}

/// The spans in which the first run of a step or a child did not run, and its waits for children.
pub(super) async fn waits_of_task<S: Source>(
    reader: &mut Reader<'_, S>,
    id: &str,
) -> Result<(Vec<Span>, Vec<(Span, Child)>), S::Error> {
    reader.spend(1);
    let (mut spans, mut children) = (Vec::new(), Vec::new());
    let Some((task, source)) = reader.source.step(id).await? else { return Ok((spans, children)) };
    if task.finished_at.is_some_and(|end| end.since(task.created_at) < RESOLUTION) {
        return Ok((spans, children));
    }
    let question = Question { task: &task, ..*reader.question };
    let mut own = reader.fork(&source, &question);
    if let Some(run) = own.runs(1, 1).await?.pop() {
        let facts = RunFacts::read(&mut own, run).await?;
        let started = facts.attempts.first().map(|row| row.view.opened_at.since(facts.start));
        children.extend(facts.suspensions.children(facts.end));
        let is_plain = facts.attempts.len() == 1 && task.finished_at.is_some();
        if !is_plain || started >= Some(RESOLUTION) || !children.is_empty() {
            spans = timeline::of_run(&mut own, &facts).await?;
        }
    }
    reader.rejoin(&own);
    spans.retain(|span| span.code != Code::Running);
    Ok((spans, children))
}

/// Replaces each part of a wait for a child in which that child waited too, longest wait first. The
/// children of a durable child follow.
pub(super) async fn overlay_children<S: Source>(
    reader: &mut Reader<'_, S>,
    facts: &RunFacts,
    mut spans: Vec<Span>,
    totals: &mut WaitTotals,
) -> Result<Vec<Span>, S::Error> {
    let question = reader.question;
    // Each wait as the answer shows it, and the children down to the one that it is for.
    let own = facts.suspensions.children(facts.end).map(|(wait, it)| (wait, alloc::vec![it]));
    let mut left = Vec::from_iter(own);
    for explained in 0.. {
        left.retain(|(wait, _)| wait.to.since(wait.from) >= RESOLUTION);
        left.sort_by_key(|(wait, _)| wait.to.since(wait.from));
        let Some((wait, lineage)) = left.pop() else { break };
        let Some(child) = lineage.last().filter(|_| explained < CHILDREN_MAX) else {
            reader.partial = true;
            break;
        };
        let (own, children) = waits_of_task(reader, &child.id).await?;
        let shown = |span: Span| {
            let (from, to) = (span.from.max(wait.from), span.to.min(wait.to));
            let span = lineage.iter().rev().fold(span, |span, it| it.wrap(question, span));
            Span { from, to: to.max(from), ..span }
        };
        // A child's short wait is mostly the usual cost of starting it.
        let own = Vec::from_iter(
            own.into_iter()
                .map(shown)
                .filter(|it| it.code != Code::Unknown || it.to.since(it.from) >= RESOLUTION),
        );
        let is_nested = |it: &&Span| it.code == Code::Wait(WaitCode::Children);
        own.iter().filter(|it| !is_nested(it)).for_each(|span| totals.count(&child.role, span));
        spans = overlay(spans, &own, |it| it.via == wait.via && it.claims == wait.claims);
        left.extend(
            children
                .into_iter()
                .map(|(span, next)| (shown(span), lineage.iter().cloned().chain([next]).collect())),
        );
    }
    Ok(spans)
}
