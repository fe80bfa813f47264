//! S45 for compensations: a restore neither repeats one nor drops one silently.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::spec::durable::{EntryKind, EntryState};
use dtask_core::state::JournalAction;
use dtask_core::state::view::TaskStatus;

use super::RestoreBaseline;
use crate::check::{Verdict, hold};
use crate::world::history::HistoryDb;

/// No compensation starts in both the old and the restored cluster.
pub(super) fn s45_compensations_run_once(history: &HistoryDb) -> Verdict {
    let mut started = BTreeSet::new();
    for (_, row) in history.journal() {
        let starts =
            (row.kind, row.action) == (Some(EntryKind::Compensation), JournalAction::Waiting);
        let is_first =
            !starts || started.insert((&row.task_id, row.incarnation, row.run, &row.name));
        hold!("S45", is_first, "the restored cluster repeats {row:?}");
    }
    Ok(())
}

impl RestoreBaseline {
    /// A run that fails or is cancelled in the restored cluster runs each compensation that it has
    /// not released, unless the restore has warned of its task.
    pub(super) fn s45_compensations_are_kept(&self, history: &HistoryDb) -> Verdict {
        if history.gaps().next().is_some() || !history.swept().is_empty() {
            return Ok(());
        }
        let mut owed = BTreeMap::new();
        for (_, row) in history.journal() {
            let key = |name: &str| (&row.task_id, row.incarnation, row.run, name.to_owned());
            let entry = row.kind.map(|kind| row.entry(kind, EntryState::Succeeded));
            match (row.kind, entry.as_ref().and_then(|it| it.released_undo())) {
                (Some(EntryKind::Undo), _) => _ = owed.insert(key(&row.name), row),
                (Some(EntryKind::Compensation), _) => _ = owed.remove(&key(&row.name)),
                (_, Some(undo)) => _ = owed.remove(&key(undo)),
                _ => {}
            }
        }
        for row in owed.into_values().filter(|row| !self.warned.contains(&row.task_id)) {
            let status = |db: &HistoryDb| {
                let own = db.run((&row.task_id, row.incarnation, row.run)).map(|it| &it.view);
                let task = db.incarnation(&row.task_id, row.incarnation);
                let last = task.and_then(|it| it.view.last_run.as_ref());
                own.or(last.filter(|it| it.run == row.run)).map(|it| it.status)
            };
            let is_dropped = status(&self.history).is_some_and(|it| !it.is_terminal())
                && matches!(status(history), Some(TaskStatus::Failed | TaskStatus::Cancelled));
            hold!("S45", !is_dropped, "the restored cluster drops {row:?} without a warning");
        }
        Ok(())
    }
}
