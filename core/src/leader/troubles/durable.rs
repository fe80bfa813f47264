//! The troubles of durable runs: their code has diverged from their journals, their journals are
//! long, or their compensations have failed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::group::{SCAN_MAX, TroubleGroup, TroubleText, because};
use crate::api::{Trouble, TroubleKind, pattern};
use crate::limits;
use crate::spec::text::shell_operand;
use crate::state::State;

/// One trouble for each pattern of divergence, and for each reason why journals are long. The state
/// does not record when they began, so they date from the run's latest start or wait.
pub(super) fn journals(state: &State) -> Vec<Trouble> {
    let mut diverged: BTreeMap<String, (TroubleGroup, &str)> = BTreeMap::new();
    let (mut long, mut undos) = (TroubleGroup::new(), TroubleGroup::new());
    for journal in state.troubled_journals().take(SCAN_MAX) {
        let Some((id, run)) = state.id_of(journal.run).zip(state.record(journal.run)) else {
            continue;
        };
        if !journal.diverged.is_empty() {
            let error = journal.diverged.trim().lines().next().unwrap_or_default();
            let (group, _) =
                diverged.entry(pattern(error)).or_insert_with(|| (TroubleGroup::new(), error));
            group.add_run(state, run.updated_at, id);
        }
        if journal.has_many_undos {
            undos.add_run(state, run.updated_at, id);
        } else if journal.is_long {
            long.add_run(state, run.updated_at, id);
        }
    }
    let diverged = diverged.into_values().filter_map(|(group, error)| divergence(group, error));
    diverged.chain(long_journals(long)).chain(many_undos(undos)).collect()
}

fn divergence(group: TroubleGroup, error: &str) -> Option<Trouble> {
    let text = |runs: &str, id: &str| {
        TroubleText::new(
            format!("{runs} cannot continue{}", because(error)),
            format!("see the steps that the code must replay with `dtask task steps {id}`"),
        )
    };
    let trouble = group.into_trouble(
        TroubleKind::JournalDiverged,
        |id| text("the durable run", &shell_operand(id)),
        |count| text(&format!("{count} durable runs"), "ID"),
    )?;
    Some(Trouble { error: error.into(), ..trouble })
}

fn long_journals(group: TroubleGroup) -> Option<Trouble> {
    let text = |runs: &str| {
        TroubleText::new(
            format!(
                "{runs} filled half of a journal, or waited more than {} times outside a loop",
                limits::SUSPENSIONS_WARNING
            ),
            "use `loop`, which forgets finished iterations, and store large results elsewhere, \
             because every attempt replays the journal and a full one fails the run",
        )
    };
    group.into_trouble(
        TroubleKind::LongJournal,
        |_| text("the durable run has"),
        |count| text(&format!("{count} durable runs have each")),
    )
}

fn many_undos(group: TroubleGroup) -> Option<Trouble> {
    let text = |runs: &str| {
        TroubleText::new(
            format!(
                "{runs} registered half of the {} compensations that a run can have",
                limits::UNDOS_MAX
            ),
            "call `release` for those that are no longer needed, because a loop keeps them, and \
             one too many fails the run and starts all of them",
        )
    };
    group.into_trouble(
        TroubleKind::LongJournal,
        |_| text("the durable run has"),
        |count| text(&format!("{count} durable runs have each")),
    )
}

/// One trouble for all the failed compensations that the state lists (P19.10). It names the newest,
/// so that old failures do not hide a new one.
pub(super) fn failed_compensations(state: &State) -> Option<Trouble> {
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
            "see the error with `dtask task get {id}`, then run `dtask task retry {id}`, or \
             dismiss it with `dtask task delete {id}`"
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
