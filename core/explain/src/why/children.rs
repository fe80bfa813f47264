//! Explains a durable run's waits for children and compensations by the waits of those tasks.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dtask_core::id::RunNumber;
use dtask_core::spec::durable::EntryKind;
use dtask_core::spec::role::{self, Role};
use dtask_core::state::JournalAction;
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;

use super::source::{ChildQuery, Reader, Source};
use super::spans::{RESOLUTION, RunFacts};
use super::steps::{self, StepWaits};
use super::{Code, Question, Span};

/// The most children, at any depth, that are explained for one answer. Each takes several queries.
const CHILDREN_MAX: usize = 20;
/// The share of the row budget that finding one child takes, which limits the number of queries.
const LOOKUP_ROWS: u32 = 5;

/// The child or compensation that a run waited for the longest.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// Such as `child ship/7`.
    pub(super) label: String,
    pub(super) id: Box<str>,
    pub(super) settled_at: Option<Timestamp>,
}

impl Child {
    /// Finds the child that was settled last by `ended`. If the wait has not ended, finds one that
    /// is pending, if there is one.
    pub(super) async fn find<S: Source>(
        reader: &mut Reader<'_, S>,
        (run, scope, before): (RunNumber, &str, u64),
        ended: Option<Timestamp>,
    ) -> Result<Option<Self>, S::Error> {
        if reader.allow(LOOKUP_ROWS) == 0 {
            return Ok(None);
        }
        reader.spend(LOOKUP_ROWS as usize);
        let query = ChildQuery { run, scope, before, settled_by: ended };
        let mut rows = reader.source.child(query).await?;
        if rows.is_empty() && ended.is_none() {
            let settled_by = Some(reader.question.now.max(reader.question.task.updated_at));
            rows = reader.source.child(ChildQuery { settled_by, ..query }).await?;
        }
        let started = rows.pop().filter(|row| row.change.action == JournalAction::Waiting);
        Ok(started.map(|row| Self {
            label: format!("{} {}", row.change.kind.map_or("", EntryKind::name), row.change.name),
            id: String::from_utf8_lossy(&row.change.value).into(),
            settled_at: rows.pop().map(|row| row.change.at),
        }))
    }

    /// Adds the child to the tasks of a span.
    pub(super) fn name_in(&self, question: &Question<'_>, mut span: Span) -> Span {
        span.tasks.splice(..0, question.task_name(&self.id));
        span
    }

    /// One of the child's own spans, as its parent shows it.
    fn wrap(&self, question: &Question<'_>, span: Span) -> Span {
        self.name_in(
            question,
            Span { message: format!("{}: {}", self.label, span.message), ..span },
        )
    }
}

/// Replaces each part of a wait for a child in which that child waited too, longest wait first. The
/// children of a durable child follow.
pub(super) async fn overlay<S: Source>(
    reader: &mut Reader<'_, S>,
    facts: &RunFacts,
    mut spans: Vec<Span>,
    totals: &mut StepWaits,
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
        let (own, children) = steps::waits_of_task(reader, &child.id).await?;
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
        own.iter().filter(|it| !is_nested(it)).for_each(|span| totals.count(&child.label, span));
        spans = steps::overlay(spans, &own, |it| it.message == wait.message);
        left.extend(
            children
                .into_iter()
                .map(|(span, next)| (shown(span), lineage.iter().cloned().chain([next]).collect())),
        );
    }
    Ok(spans)
}

/// Which run created the task, as the end of a summary. It is empty unless that is a durable run.
pub(super) async fn origin<S: Source>(reader: &Reader<'_, S>) -> Result<String, S::Error> {
    let (question, id) = (reader.question, &reader.question.task.id);
    if !Role::of(id).is_created_by_function() {
        return Ok(String::new());
    }
    Ok(match reader.source.creation().await?.map(|row| row.change) {
        Some(row) => {
            let (kind, parent) =
                (row.kind.map_or("", EntryKind::name), question.local(&row.task_id));
            format!("; it is the {kind} {} of run {} of task {parent}", row.name, row.run)
        }
        None => format!("; it descends from task {}", question.local(role::root_of(id))),
    })
}
