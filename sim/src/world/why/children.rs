//! S82 across durable runs: an answer names the right children, compensations and parents.

use dtask_core::state::view::WaitCode;
use dtask_explain::why::{Answer, Code, Span};

use super::rows::TaskRows;
use crate::check::{Verdict, Violation, hold};
use crate::world::World;

impl World {
    /// The serial of the run or descendant that a span is about, and the span as that one's own.
    pub(super) fn descendant_of(&self, serial: u64, span: Span) -> Result<(u64, Span), Violation> {
        let is_for_child =
            matches!(span.code, Code::Wait(WaitCode::Children | WaitCode::Compensating));
        let named = span.tasks.first().and_then(|id| self.chain.ledger().find(id));
        let label = named.and_then(|(task, record)| {
            let (_, name) = record.parent().filter(|(parent, _)| *parent == serial)?;
            Some((task, format!("{} {name}", kind_of(&record.id))))
        });
        let Some((task, label)) = label else {
            let is_about_child =
                ["child ", "compensation "].iter().any(|it| span.message.starts_with(it))
                    || is_for_child && named.is_some();
            hold!("S82", !is_about_child, "{span:?} names no child of serial {serial}");
            return Ok((serial, span));
        };
        match span.message.strip_prefix(&format!("{label}: ")) {
            Some(own) => self.descendant_of(
                task,
                Span { message: own.into(), tasks: span.tasks[1..].to_vec(), ..span },
            ),
            None => {
                // A child can also hold the slot or the key that its parent waits for.
                let is_named = !is_for_child
                    || span.message.contains(&label)
                    || span.message.contains("the race");
                hold!("S82", is_named, "{span:?} is about the {label}");
                Ok((serial, span))
            }
        }
    }

    /// The summary of a child or a compensation names the run that created it.
    pub(super) fn check_origin(&self, rows: &TaskRows<'_>, answer: &Answer) -> Verdict {
        let (ledger, id) = (self.chain.ledger(), &rows.task.id);
        let parent = ledger.record(rows.task.serial).and_then(|task| task.parent());
        let Some((run, name)) = parent.filter(|_| rows.is_complete) else { return Ok(()) };
        let (kind, number, task) = (kind_of(id), ledger.task_and_number(run).1, ledger.id_of(run));
        let origin = format!("; it is the {kind} {name} of run {number} of task {task}");
        hold!("S82", answer.summary.ends_with(&origin), "{id}: {answer:?} lacks `{origin}`");
        Ok(())
    }
}

fn kind_of(id: &str) -> &'static str {
    if id.contains("~undo.") { "compensation" } else { "child" }
}
