//! Forgetting what a task's `retain` has outlived, in slices between batches (P17.9). Executions go first and
//! the task's row last, so a sweep that is cut off leaves nothing that the next one does not find.

use dtask_core::time::Timestamp;

/// Rows of one statement: as many as a batch may bring, so that sweeping keeps up.
pub(super) const SLICE: i64 = 2_000;

/// What a statement counts for that finds nothing: anybody can name thousands of different `retain`s.
const STATEMENT: i64 = 10;

/// A connection, and how its database says two things.
pub(super) trait Swept {
    /// A task's `retain`, in the words of the index `tasks_to_forget`.
    const RETAIN: &'static str;

    /// A moment, as a literal.
    fn moment(at: Timestamp) -> String;

    /// The one number that a question gives.
    async fn number(&mut self, sql: String) -> Result<Option<i64>, String>;

    /// How many rows a statement has deleted.
    async fn delete(&mut self, sql: String) -> Result<i64, String>;
}

/// Deletes a slice; tells whether more may be due. `done` is the longest `retain` that this sweep is through
/// with; a slice that fails or is cut off leaves none, so that one `retain` stands in the way of no shorter.
pub(super) async fn slice<D: Swept>(
    database: &mut D,
    now: Timestamp,
    done: &mut i64,
) -> Result<bool, String> {
    let retain = D::RETAIN;
    let with = format!("FROM tasks WHERE more IS NOT NULL AND {retain} IS NOT NULL AND {retain}");
    // A `retain` of 0 means forever, and `through` is never below 0.
    let (mut through, mut deleted) = (std::mem::take(done), 0);
    while let Some(span) =
        database.number(format!("SELECT min({retain}) {with} > {through}")).await?
    {
        let before = D::moment(now.plus_micros(span.saturating_mul(-1_000)));
        for sql in statements(&format!("{with} = {span}"), &before, None) {
            deleted += database.delete(sql).await?.max(STATEMENT);
            if deleted >= SLICE {
                *done = through;
                return Ok(true);
            }
        }
        through = span;
    }
    Ok(false)
}

/// Of these tasks: all of those that ended before a moment; of the others the runs that did, but for the
/// latest. There the first row that is young enough ends the search. Runs and attempts that finished
/// before `since` are kept, and so is their task.
pub(super) fn statements(tasks: &str, before: &str, since: Option<&str>) -> [String; 5] {
    let recent = |row: &str| {
        since.map_or(String::new(), |since| {
            format!(" AND ({row}.finished_at IS NULL OR {row}.finished_at >= {since})")
        })
    };
    let childless = since.map_or("", |_| {
        " AND NOT EXISTS (SELECT 1 FROM runs r WHERE r.task_id = tasks.id \
         AND r.incarnation = tasks.incarnation) \
         AND NOT EXISTS (SELECT 1 FROM execution_logs e WHERE e.task_id = tasks.id \
         AND e.incarnation = tasks.incarnation)"
    });
    let ended = format!(
        "(SELECT id, incarnation {tasks} AND finished_at < {before} \
         ORDER BY finished_at, id LIMIT {SLICE}) t"
    );
    let living = format!(
        "(SELECT id, incarnation, runs_count {tasks} AND finished_at IS NULL AND runs_count > 1) t"
    );
    let executions = |from: String| {
        format!(
            "DELETE FROM execution_logs WHERE id IN (SELECT e.id FROM {from}{} LIMIT {SLICE})",
            recent("e")
        )
    };
    let runs = |from: String| {
        format!(
            "DELETE FROM runs WHERE (task_id, incarnation, run) IN \
             (SELECT r.task_id, r.incarnation, r.run FROM {from}{} LIMIT {SLICE})",
            recent("r")
        )
    };
    // An earlier task of the same id may have been somebody else's, who wanted nothing forgotten.
    let its_executions =
        "CROSS JOIN execution_logs e WHERE e.task_id = t.id AND e.incarnation = t.incarnation";
    let its_runs = "CROSS JOIN runs r WHERE r.task_id = t.id AND r.incarnation = t.incarnation";
    let last = i64::MAX;
    [
        executions(format!("{ended} {its_executions}")),
        runs(format!("{ended} {its_runs}")),
        format!(
            "DELETE FROM tasks WHERE id IN (SELECT id FROM {ended}) \
             AND finished_at < {before}{childless}"
        ),
        executions(format!(
            "{living} {its_executions} AND e.finished_at < {before} AND e.run < t.runs_count \
             AND e.id < coalesce((SELECT y.id FROM execution_logs y WHERE y.task_id = t.id \
             AND y.opened_at >= {before} ORDER BY y.id LIMIT 1), {last})"
        )),
        runs(format!(
            "{living} {its_runs} AND r.finished_at < {before} \
             AND r.run < coalesce((SELECT y.run FROM runs y WHERE y.task_id = t.id \
             AND y.incarnation = t.incarnation AND y.scheduled_for >= {before} ORDER BY y.run LIMIT 1), \
             t.runs_count)"
        )),
    ]
}
