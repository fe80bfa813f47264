//! Applies the cluster's default retention to tasks without a `retain` of their own (P17.9).
//!
//! An index of these tasks by their end would slow the writes of every cluster. A pass therefore
//! reads the table in the order of its primary key, one window of tasks at a time.

use dtask_core::state::Retention;
use dtask_core::time::Timestamp;

use super::durable;
use super::sweep::Expired;
use super::sweep_backend::{SLICE, SweepBackend};
use super::writer::DefaultSweep;

pub(super) trait PagedSweep: SweepBackend {
    /// The part of `tasks.id` before its first `~`: the task that created a step or notification.
    const CREATOR: &'static str;
    /// The number after that `~`: the execution id of a step's workflow run.
    const WORKFLOW_ATTEMPT: &'static str;

    fn literal(text: &str) -> String;

    async fn text(&mut self, sql: String) -> Result<Option<String>, String>;
}

/// Deletes expired rows of the next window of tasks. Returns whether the pass has more to do.
pub(super) async fn slice<D: PagedSweep>(
    database: &mut D,
    now: Timestamp,
    pass: &mut DefaultSweep,
) -> Result<bool, String> {
    let Some(last) = database.text(window_end::<D>(&pass.after, SLICE)).await? else {
        return Ok(false);
    };
    let (mut deleted, has_journals) = (0, durable::has_rows(database).await?);
    for sql in expired::<D>(now, pass.retention, (&pass.after, &last)).statements(has_journals) {
        deleted += database.delete(sql).await?;
        if deleted >= SLICE {
            return Ok(true);
        }
    }
    pass.after = last;
    Ok(true)
}

/// The query for the last id of the next `size` tasks.
pub(super) fn window_end<D: PagedSweep>(after: &str, size: i64) -> String {
    let after = D::literal(after);
    format!(
        "SELECT max(id) AS id FROM (SELECT id FROM tasks WHERE id > {after} ORDER BY id LIMIT {size}) w"
    )
}

/// The expired history of the tasks after one id, and up to another.
pub(super) fn expired<D: PagedSweep>(
    now: Timestamp,
    retention: Retention,
    (after, last): (&str, &str),
) -> Expired {
    let ago = |ms| now.minus_ms(ms);
    let since = D::time_literal(retention.since);
    let (retain, creator, attempt) = (D::RETAIN, D::CREATOR, D::WORKFLOW_ATTEMPT);
    // A default notification does not belong to a user's task with the id `cluster`.
    let has_no_creator = format!(
        "id NOT LIKE '%~%' OR id LIKE 'cluster~%' AND NOT ({})",
        super::erase::descends_from_task_named_cluster("tasks")
    );
    // A step keeps its workflow's old `retain`, so the workflow's current one counts too.
    let mut tasks = format!(
        "FROM tasks WHERE id > {} AND id <= {} AND {retain} IS NULL \
         AND (finished_at IS NULL OR finished_at >= {since}) \
         AND ({has_no_creator} OR \
         (SELECT {retain} FROM tasks creator WHERE creator.id = {creator}) IS NULL)",
        D::literal(after),
        D::literal(last)
    );
    let failed_before = (retention.failed_ms != Some(retention.retain_ms))
        .then(|| D::time_literal(retention.failed_ms.map_or_else(Timestamp::default, ago)));
    if let Some(before) = &failed_before {
        // The retry of a failed workflow run needs the results of the steps that succeeded, however
        // long before the run they ended. The only run of a one-off task has no row in `runs`.
        tasks += &format!(
            " AND (finished_at IS NULL OR (finished_at < {before} OR status <> 'failed' \
             AND NOT EXISTS (SELECT 1 FROM runs f WHERE f.task_id = tasks.id \
             AND f.incarnation = tasks.incarnation AND f.status = 'failed' \
             AND f.finished_at >= {before})) \
             AND ({has_no_creator} OR NOT EXISTS (SELECT 1 FROM tasks creator \
             WHERE creator.id = {creator} AND creator.last_run_status = 'failed' \
             AND (tasks.finished_at >= {before} \
             OR creator.runs_count = 1 AND creator.finished_at >= {before})) \
             AND NOT EXISTS (SELECT 1 FROM execution_logs w CROSS JOIN runs f WHERE w.id = {attempt} \
             AND (f.task_id, f.incarnation, f.run) = (w.task_id, w.incarnation, w.run) \
             AND f.status = 'failed' AND f.finished_at >= {before})))"
        );
    }
    let before = D::time_literal(ago(retention.retain_ms));
    Expired { tasks, before, since: Some(since), failed_before }
}
