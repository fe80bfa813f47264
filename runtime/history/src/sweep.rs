//! Deletes history that is older than its task's `retain`, in slices between batches (P17.9). The
//! task's row is deleted last, so the next sweep finds whatever an interrupted one left. It also
//! deletes the expired rows of `dtask_waits`.

use dtask_core::time::Timestamp;

use crate::read::WAITS_KEPT;

/// Rows deleted per statement: the size of a batch, so that sweeping keeps up with writing.
pub(super) const SLICE: i64 = 2_000;

/// The minimum cost of a statement, in rows. Clients can create thousands of `retain` values.
const STATEMENT_COST: i64 = 10;

/// A database connection and the SQL dialect that a sweep needs.
pub(super) trait SweepBackend {
    /// The expression for a task's `retain`, exactly as in the index `tasks_to_forget`.
    const RETAIN: &'static str;

    fn time_literal(at: Timestamp) -> String;

    async fn number(&mut self, sql: String) -> Result<Option<i64>, String>;

    /// Runs a statement, and returns the number of deleted rows.
    async fn delete(&mut self, sql: String) -> Result<i64, String>;
}

/// Deletes one slice, and returns whether more may be due. `done` is the longest `retain` finished
/// so far. A failed or cancelled slice resets it, so that one `retain` cannot block shorter ones.
pub(super) async fn slice<D: SweepBackend>(
    database: &mut D,
    now: Timestamp,
    done: &mut i64,
) -> Result<bool, String> {
    // The oldest go first, so that no wait row outlives the later row that ends it.
    let expired = D::time_literal(now.plus_micros(-(WAITS_KEPT.as_micros() as i64)));
    // The last expired leader row stays, because it proves that later times were recorded.
    let waits = format!(
        "DELETE FROM dtask_waits WHERE at < {expired} AND (at, change) IN (SELECT at, change \
         FROM dtask_waits WHERE at < {expired} AND (line <> '' OR at < (SELECT max(at) \
         FROM dtask_waits WHERE line = '' AND at < {expired})) ORDER BY at, change LIMIT {SLICE})"
    );
    if database.delete(waits).await? >= SLICE {
        return Ok(true);
    }
    let retain = D::RETAIN;
    let with = format!("FROM tasks WHERE more IS NOT NULL AND {retain} IS NOT NULL AND {retain}");
    // A `retain` of 0 means forever, and `through` is never below 0.
    let (mut through, mut deleted) = (std::mem::take(done), 0);
    while let Some(span) =
        database.number(format!("SELECT min({retain}) {with} > {through}")).await?
    {
        let before = D::time_literal(now.plus_micros(span.saturating_mul(-1_000)));
        for sql in statements(&format!("{with} = {span}"), &before, None) {
            deleted += database.delete(sql).await?.max(STATEMENT_COST);
            if deleted >= SLICE {
                *done = through;
                return Ok(true);
            }
        }
        through = span;
    }
    Ok(false)
}

/// The statements that delete expired history of the selected `tasks`. A task that finished before
/// `before` is deleted entirely. Of the others, old runs are deleted except the latest, and the
/// scan stops at the first recent row. Runs and attempts that finished before `since` are kept, and
/// so is their task.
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
    let unfinished = format!(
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
    // An earlier incarnation of the id may have had another owner, who wanted its history kept.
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
            "{unfinished} {its_executions} AND e.finished_at < {before} AND e.run < t.runs_count \
             AND e.id < coalesce((SELECT y.id FROM execution_logs y WHERE y.task_id = t.id \
             AND y.opened_at >= {before} ORDER BY y.id LIMIT 1), {last})"
        )),
        runs(format!(
            "{unfinished} {its_runs} AND r.finished_at < {before} \
             AND r.run < coalesce((SELECT y.run FROM runs y WHERE y.task_id = t.id \
             AND y.incarnation = t.incarnation AND y.scheduled_for >= {before} ORDER BY y.run LIMIT 1), \
             t.runs_count)"
        )),
    ]
}
