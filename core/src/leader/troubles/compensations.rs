//! Reports the failed compensations that the replicated state lists (P19.10).

use alloc::format;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::group::{TroubleGroup, TroubleText};
use crate::api::{Trouble, TroubleKind};
use crate::spec::text::shell_operand;
use crate::state::State;

/// One trouble for all of them. It names the newest, so that old failures do not hide a new one.
pub(super) fn trouble(state: &State) -> Option<Trouble> {
    let mut rows = Vec::from_iter(state.failed_compensations());
    rows.sort_by_key(|(_, row)| Reverse(row.since));
    let kind = &rows.first()?.1.kind;
    let mut group = TroubleGroup::new();
    for (id, row) in &rows {
        group.add(state, row.since, id);
    }
    for (task, (_, row)) in group.tasks.iter_mut().zip(&rows) {
        if state.find(&task.id).is_none() {
            (task.name, task.kind, task.queue) =
                (task.id.clone(), row.kind.clone(), row.queue.clone());
        }
    }
    let advice = |id: &str| {
        format!(
            "see the error with `dtask task get {id}`, then run `dtask task retry {id}`, or dismiss \
             it with `dtask task delete {id}`"
        )
    };
    group.into_trouble(
        TroubleKind::CompensationFailed,
        |id| {
            TroubleText::new(
                format!("a compensation of type {kind} has failed"),
                advice(&shell_operand(id)),
            )
        },
        |count| TroubleText::new(format!("{count} compensations have failed"), advice("ID")),
    )
}
