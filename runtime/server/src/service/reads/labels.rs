//! The name, type and queue of the tasks that runs and attempts belong to.
//!
//! The rows of runs and attempts do not repeat these columns, which keeps history writes cheap. A list
//! looks them up by primary key instead, in one query for each page.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::state::outbox::AttemptRow;
use dtask_history::read::{HistoryRead, TaskSummary};
use dtask_proto::v1;

use crate::convert::views;
use crate::edge::context::RequestContext;
use crate::service::Api;

/// Labels by task id. It holds only tasks that the caller's token covers.
#[derive(Debug, Default)]
pub(in crate::service) struct TaskLabels(BTreeMap<Box<str>, TaskSummary>);

impl TaskLabels {
    pub(super) fn visible(
        context: &RequestContext,
        labels: impl IntoIterator<Item = TaskSummary>,
    ) -> Self {
        // A task may have moved to another queue since an attempt that the token may list.
        let visible = labels.into_iter().filter(|label| context.may_see(&label.queue, &label.kind));
        Self(visible.map(|label| (label.id.clone(), label)).collect())
    }

    /// The label of a task, unless its id now belongs to another incarnation.
    pub(in crate::service) fn of(&self, id: &str, incarnation: u64) -> Option<&TaskSummary> {
        self.0.get(id).filter(|label| label.incarnation == incarnation)
    }

    pub(in crate::service) fn execution(&self, row: AttemptRow) -> v1::Execution {
        let label = self.of(&row.task_id, row.incarnation);
        v1::Execution {
            task_name: label.map(|it| it.name.to_string()).unwrap_or_default(),
            r#type: label.map(|it| it.kind.to_string()).unwrap_or_default(),
            queue: row.queue.into(),
            ..views::execution(&row.task_id, row.view)
        }
    }
}

impl Api {
    /// Reads the labels of some tasks. If the read fails, there are none and `partial` is set.
    pub(in crate::service) async fn labels(
        &self,
        history: &dyn HistoryRead,
        ids: BTreeSet<&str>,
        partial: &mut bool,
    ) -> TaskLabels {
        let labels = history.labels(ids.into_iter().map(Into::into).collect()).await;
        TaskLabels::visible(&self.context, self.rows_or_partial(labels, partial))
    }
}
