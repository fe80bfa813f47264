//! S82 across durable runs: an answer names the right children, compensations and parents.

use dtask_core::id::RunNumber;
use dtask_core::state::view::WaitCode;
use dtask_explain::why::{
    Answer, Claim, Code, JournalClaim, Parent, RaceEnd, Span, Subtask, SubtaskKind,
};

use super::rows::TaskRows;
use crate::check::{Verdict, Violation, hold};
use crate::world::World;

impl World {
    /// The serial of the run or descendant that a span is about, and the span as that one's own.
    pub(super) fn descendant_of(&self, serial: u64, span: Span) -> Result<(u64, Span), Violation> {
        let is_for_child =
            matches!(span.code, Code::Wait(WaitCode::Children | WaitCode::Compensating));
        let named = span.tasks.first().and_then(|id| self.chain.ledger().find(id));
        let child = named.and_then(|(task, record)| {
            let (_, name) = record.parent().filter(|(parent, _)| *parent == serial)?;
            Some((task, role_of(&record.id, name)))
        });
        let Some((task, role)) = child else {
            let is_about_child = !span.via.is_empty() || is_for_child && named.is_some();
            hold!("S82", !is_about_child, "{span:?} names no child of serial {serial}");
            return Ok((serial, span));
        };
        if let Some((first, via)) = span.via.split_first() {
            hold!("S82", *first == role, "{span:?} is about {role:?}");
            let own = Span { via: via.to_vec(), tasks: span.tasks[1..].to_vec(), ..span };
            return self.descendant_of(task, own);
        }
        // A child can also hold the slot or the key that its parent waits for.
        let is_named = !is_for_child || span.claims.iter().any(|claim| names(claim, &role));
        hold!("S82", is_named, "{span:?} is about {role:?}");
        Ok((serial, span))
    }

    /// The summary of a child or a compensation names the run that created it.
    pub(super) fn check_origin(&self, rows: &TaskRows<'_>, answer: &Answer) -> Verdict {
        let (ledger, id) = (self.chain.ledger(), &rows.task.id);
        let parent = ledger.record(rows.task.serial).and_then(|task| task.parent());
        let Some((run, name)) = parent.filter(|_| rows.is_complete) else { return Ok(()) };
        let (task, run) = (ledger.id_of(run), RunNumber(ledger.task_and_number(run).1));
        let parent = Some(Parent { task, run, role: role_of(id, name) });
        hold!("S82", answer.outline.parent == parent, "{id}: {answer:?} lacks {parent:?}");
        Ok(())
    }
}

fn role_of(id: &str, name: &str) -> Subtask {
    let kind = if id.contains("~undo.") { SubtaskKind::Compensation } else { SubtaskKind::Child };
    Subtask { kind, name: name.into() }
}

/// Whether a claim is about this child or compensation, or about a race that no other child won.
fn names(claim: &Claim, role: &Subtask) -> bool {
    let Claim::Journal(claim) = claim else { return false };
    match claim {
        JournalClaim::Children { child, .. }
        | JournalClaim::Ending(child)
        | JournalClaim::Race { end: Some(RaceEnd::Child(child)), .. } => child == role,
        JournalClaim::Race { .. } => true,
        JournalClaim::Compensation { name, .. } => {
            (SubtaskKind::Compensation, name) == (role.kind, &role.name)
        }
        _ => false,
    }
}
