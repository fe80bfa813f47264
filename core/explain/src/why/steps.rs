//! Explains the waits of a workflow's steps, and shows them in the time in which the workflow ran.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use dtask_core::spec::role::Role;
use dtask_core::state::view::WaitCode;

use super::children::Child;
use super::source::{Reader, Source};
use super::spans::{self, RESOLUTION, RunFacts, SAMPLE_GAP, push};
use super::{Code, Question, Span, words};

/// The most steps that are explained for one answer. Each takes several queries.
const STEPS_MAX: u32 = 100;

/// The waits of the steps of one run.
#[derive(Default)]
pub(super) struct StepWaits {
    /// In the order in which they are preferred if they overlap.
    spans: Vec<Span>,
    /// How long each step or child waited for each cause.
    totals: BTreeMap<(Box<str>, Option<WaitCode>), Duration>,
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
            let (spans, _) = waits_of_task(reader, id).await?;
            let waited: Duration = spans.iter().map(|it| it.to.since(it.from)).sum();
            for mut span in spans.into_iter().filter(|_| waited >= RESOLUTION) {
                waits.count(&format!("step {name}"), &span);
                span.message = format!("step {name}: {}", span.message);
                span.tasks.splice(..0, reader.question.task_name(id));
                ranked.push(((span.code == Code::Unknown, Reverse(waited)), span));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        waits.spans = ranked.into_iter().map(|(_, span)| span).collect();
        Ok(waits)
    }

    /// Counts a wait of a step or a child toward the summary.
    pub(super) fn count(&mut self, label: &str, span: &Span) {
        let cause = if let Code::Wait(code) = span.code { Some(code) } else { None };
        *self.totals.entry((label.into(), cause)).or_default() += span.to.since(span.from);
    }

    /// The longest wait, as the end of a summary. It is empty if no step waited.
    pub(super) fn summary(&self) -> String {
        let longest = self
            .totals
            .iter()
            .filter(|(_, waited)| !waited.is_zero())
            .max_by_key(|(_, waited)| **waited);
        longest.map_or_else(String::new, |((name, cause), waited)| {
            let cause = cause.map_or("an unknown reason", words::cause);
            format!("; {name} waited {} for {cause}", words::duration(*waited))
        })
    }

    /// Replaces each part of the workflow's `running` spans in which a step waited.
    pub(super) fn overlay(&self, own: Vec<Span>) -> Vec<Span> {
        overlay(own, &self.spans, |span| span.code == Code::Running)
    }
}

/// Replaces each part of the selected spans that one of `waits` covers. An earlier wait wins.
pub(super) fn overlay(
    own: Vec<Span>,
    waits: &[Span],
    selects: impl Fn(&Span) -> bool,
) -> Vec<Span> {
    let mut spans = Vec::new();
    for span in own {
        let waits = if selects(&span) { waits } else { &[] };
        let edges = waits.iter().flat_map(|it| [it.from, it.to]);
        let mut edges: Vec<_> = edges.filter(|it| (span.from..span.to).contains(it)).collect();
        edges.extend([span.from, span.to]);
        edges.sort_unstable();
        let shown = |at| waits.iter().position(|it| (it.from..it.to).contains(at));
        let mut parts: Vec<_> = edges.iter().map(|at| (*at, shown(at))).collect();
        parts.dedup_by_key(|(_, wait)| *wait);
        let ends = parts.iter().skip(1).map(|(at, _)| *at).chain([span.to]);
        for (&(from, wait), to) in parts.iter().zip(ends) {
            // The edges of a wait are imprecise, so a short rest of it may be wholly wrong.
            let wait = wait.map(|index| &waits[index]);
            let wait =
                wait.filter(|it| (it.from, it.to) == (from, to) || to.since(from) >= SAMPLE_GAP);
            push(&mut spans, Span { from, to, ..wait.unwrap_or(&span).clone() });
        }
    }
    spans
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
            spans = spans::of_run(&mut own, &facts).await?;
        }
    }
    reader.rejoin(&own);
    spans.retain(|span| span.code != Code::Running);
    Ok((spans, children))
}
