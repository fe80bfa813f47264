//! Handles durable tasks from history that the backup's feature level cannot run.

use alloc::sync::Arc;

use crate::member::LEVEL_3;
use crate::state::restore::{Reconciler, WarningKind};
use crate::state::view::TaskView;

impl Reconciler {
    /// Upholds S24: no task is durable below level 3. Makes such a task a plain one, which
    /// [`Self::finish`] cancels, so that its row in history does not stay unfinished.
    pub(in crate::state::restore) fn check_durable_level(&mut self, task: &mut TaskView) {
        if self.state.level() >= LEVEL_3 || !task.profile.conditions().needs.durable {
            return;
        }
        let mut conditions = task.profile.conditions().clone();
        conditions.needs.durable = false;
        Arc::make_mut(&mut task.profile).conditions = conditions.boxed();
        self.unsupported.push(task.id.clone());
        let what = "cancelled by a restore because it is durable, and the backup's feature level \
                    is below 3; its compensations do not run; delete it and submit it again at \
                    level 3, which repeats all its steps";
        self.warn(WarningKind::Unsupported.about_task(&task.id, what));
    }
}
