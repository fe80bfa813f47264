//! Finds the child or compensation that a durable run waited for, and the run that created a child.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use dtask_core::id::RunNumber;
use dtask_core::spec::role::{self, Role};
use dtask_core::state::JournalAction;
use dtask_core::time::Timestamp;

use crate::why::source::{ChildQuery, Reader, Source};
use crate::why::{Parent, Question, Span, Subtask};

/// The share of the row budget that finding one child takes, which limits the number of queries.
const LOOKUP_ROWS: u32 = 5;

/// The child or compensation that a run waited for the longest.
#[derive(Clone, Debug)]
pub(in crate::why) struct Child {
    pub(in crate::why) role: Subtask,
    pub(in crate::why) id: Box<str>,
    pub(super) settled_at: Option<Timestamp>,
}

/// The children among which [`Child::find`] searches. The fields are those of [`ChildQuery`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidates<'a> {
    pub(super) run: RunNumber,
    pub(super) scope: &'a str,
    pub(super) before: u64,
}

impl Child {
    /// Finds the child that was settled last by `ended`. If the wait has not ended, finds one that
    /// is pending, if there is one.
    pub(super) async fn find<S: Source>(
        reader: &mut Reader<'_, S>,
        among: Candidates<'_>,
        ended: Option<Timestamp>,
    ) -> Result<Option<Self>, S::Error> {
        if reader.allow(LOOKUP_ROWS) == 0 {
            return Ok(None);
        }
        reader.spend(LOOKUP_ROWS as usize);
        let Candidates { run, scope, before } = among;
        let query = ChildQuery { run, scope, before, settled_by: ended };
        let mut rows = reader.source.child(query).await?;
        if rows.is_empty() && ended.is_none() {
            let settled_by = Some(reader.question.now.max(reader.question.task.updated_at));
            rows = reader.source.child(ChildQuery { settled_by, ..query }).await?;
        }
        let started = rows.pop().filter(|row| row.change.action == JournalAction::Waiting);
        Ok(started.map(|row| Self {
            role: Subtask::of_entry(row.change.kind, &row.change.name),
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
    pub(in crate::why) fn wrap(&self, question: &Question<'_>, mut span: Span) -> Span {
        span.via.insert(0, self.role.clone());
        self.name_in(question, span)
    }
}

/// Which run created the task, as the end of a summary. It is empty unless that is a durable run.
pub(in crate::why) async fn origin<S: Source>(
    reader: &mut Reader<'_, S>,
) -> Result<String, S::Error> {
    let (question, id) = (reader.question, &reader.question.task.id);
    if !Role::of(id).is_created_by_function() {
        return Ok(String::new());
    }
    Ok(match reader.source.creation().await?.map(|row| row.change) {
        Some(row) => {
            let (role, task) =
                (Subtask::of_entry(row.kind, &row.name), question.local(&row.task_id));
            let text = format!("; it is the {role} of run {} of task {task}", row.run);
            reader.outline.parent = Some(Parent { task: task.into(), run: row.run, role });
            text
        }
        None => format!("; it descends from task {}", question.local(role::root_of(id))),
    })
}
