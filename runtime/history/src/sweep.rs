//! Deletes history that is older than its task's `retain`, in slices between batches (P17.9). The
//! task's row is deleted last, so the next sweep finds whatever an interrupted one left. It also
//! deletes the expired rows of `dtask_waits`.

use dtask_core::state::OVERDUE_LINE;
use dtask_core::time::Timestamp;

use crate::durable;
use crate::read::WAITS_KEPT;
use crate::sweep_backend::{SLICE, SweepBackend};

/// The minimum cost of a statement, in rows. Clients can create thousands of `retain` values.
const STATEMENT_COST: i64 = 10;

/// Deletes a slice of the wait rows from before a time, and returns whether more are due.
pub(super) async fn waits<D: SweepBackend>(
    database: &mut D,
    before: Timestamp,
) -> Result<bool, String> {
    // The oldest go first, so that no wait row outlives the later row that ends it.
    let expired = D::time_literal(before);
    // The rows about leaders stay. They show which times were recorded and had a leader, and a
    // reader takes a time without an overdue row for one in which the leader was on time.
    let waits = format!(
        "DELETE FROM dtask_waits WHERE at < {expired} AND (at, change) IN (SELECT at, change \
         FROM dtask_waits WHERE at < {expired} AND line NOT IN ('', '{OVERDUE_LINE}') \
         ORDER BY at, change LIMIT {SLICE})"
    );
    Ok(database.delete(waits).await? >= SLICE)
}

/// Deletes one slice, and returns whether more may be due. `done` is the longest `retain` finished
/// so far. A failed or cancelled slice resets it, so that one `retain` cannot block shorter ones.
pub(super) async fn slice<D: SweepBackend>(
    database: &mut D,
    now: Timestamp,
    done: &mut i64,
) -> Result<bool, String> {
    if waits(database, now.plus_micros(-(WAITS_KEPT.as_micros() as i64))).await? {
        return Ok(true);
    }
    let (retain, has_journals) = (D::RETAIN, durable::has_rows(database).await?);
    let with = format!("FROM tasks WHERE more IS NOT NULL AND {retain} IS NOT NULL AND {retain}");
    // A `retain` of 0 means forever, and `through` is never below 0.
    let (mut through, mut deleted) = (std::mem::take(done), 0);
    while let Some(span) =
        database.number(format!("SELECT min({retain}) {with} > {through}")).await?
    {
        let before = D::time_literal(now.plus_micros(span.saturating_mul(-1_000)));
        let tasks = format!("{with} = {span}");
        let expired = Expired { tasks, before, since: None, failed_before: None };
        for sql in expired.statements(has_journals) {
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

/// The expired history of some tasks. A task that finished before `before` is deleted entirely. Of
/// the others, old runs are deleted except the latest, and the scan stops at the first recent row.
/// The times are SQL literals.
pub(super) struct Expired {
    /// A `FROM` and a `WHERE` clause that select rows of `tasks`.
    pub(super) tasks: String,
    pub(super) before: String,
    /// Runs and attempts that finished before this time are kept, and so is their task.
    pub(super) since: Option<String>,
    /// The failed runs of unfinished tasks expire only if they finished before this time.
    pub(super) failed_before: Option<String>,
}

/// An earlier incarnation of the id may have had another owner, who wanted its history kept.
const ITS_EXECUTIONS: &str =
    "CROSS JOIN execution_logs e WHERE e.task_id = t.id AND e.incarnation = t.incarnation";
const ITS_RUNS: &str = "CROSS JOIN runs r WHERE r.task_id = t.id AND r.incarnation = t.incarnation";

impl Expired {
    /// The statements that delete a slice of it.
    pub(super) fn statements(&self, has_journals: bool) -> Vec<String> {
        let Self { tasks, before, .. } = self;
        let childless = self.since.as_ref().map_or_else(String::new, |_| childless(""));
        let ended = format!(
            "(SELECT id, incarnation {tasks} AND finished_at < {before} \
             ORDER BY finished_at, id LIMIT {SLICE}) t"
        );
        let executions = |from: String| {
            format!(
                "DELETE FROM execution_logs WHERE id IN (SELECT e.id FROM {from}{} LIMIT {SLICE})",
                self.recent("e")
            )
        };
        let runs = |from: String| {
            format!(
                "DELETE FROM runs WHERE (task_id, incarnation, run) IN \
                 (SELECT r.task_id, r.incarnation, r.run FROM {from}{} LIMIT {SLICE})",
                self.recent("r")
            )
        };
        let journals = has_journals.then(|| self.journal_statements(&ended));
        let others = [
            executions(format!("{ended} {ITS_EXECUTIONS}")),
            runs(format!("{ended} {ITS_RUNS}")),
            format!(
                "DELETE FROM tasks WHERE id IN (SELECT id FROM {ended}) \
                 AND finished_at < {before}{childless}"
            ),
            executions(self.old_executions()),
            runs(self.old_runs()),
        ];
        journals.into_iter().flatten().chain(others).collect()
    }

    /// The statements that delete the journals of the `ended` tasks and of old runs. They come first,
    /// because they find their rows through those of the tasks and runs.
    fn journal_statements(&self, ended: &str) -> [String; 2] {
        let its_run = "(r.task_id, r.incarnation, r.run) = (j.task_id, j.incarnation, j.run)";
        // The only run of a one-off task has no row in `runs`.
        let kept = self.since.as_ref().map(|since| {
            format!(
                " AND NOT EXISTS (SELECT 1 FROM runs r WHERE {its_run} AND r.finished_at < {since})"
            )
        });
        let old_runs = format!(
            "(SELECT r.task_id, r.incarnation, r.run FROM {}{}) r",
            self.old_runs(),
            self.recent("r")
        );
        let of_task = "j.task_id = t.id AND j.incarnation = t.incarnation";
        [(ended, format!("{of_task}{}", kept.unwrap_or_default())), (&old_runs, its_run.into())]
            .map(|(owners, condition)| {
                format!(
                    "DELETE FROM dtask_journal WHERE (task_id, incarnation, run, change) IN \
                     (SELECT j.task_id, j.incarnation, j.run, j.change FROM {owners} \
                     CROSS JOIN dtask_journal j WHERE {condition} LIMIT {SLICE})"
                )
            })
    }

    /// The query that counts the finished tasks by their status, and the runs of the others under
    /// the empty status.
    pub(super) fn counts(&self) -> String {
        let Self { tasks, before, since, .. } = self;
        let earlier =
            since.as_ref().map(|since| childless(&format!(" AND c.finished_at < {since}")));
        format!(
            "SELECT status, count(*) AS count {tasks} AND finished_at < {before}{} GROUP BY status \
             UNION ALL SELECT '', count(*) FROM {}{}",
            earlier.unwrap_or_default(),
            self.old_runs(),
            self.recent("r")
        )
    }

    fn recent(&self, row: &str) -> String {
        self.since.as_ref().map_or(String::new(), |since| {
            format!(" AND ({row}.finished_at IS NULL OR {row}.finished_at >= {since})")
        })
    }

    fn unfinished(&self) -> String {
        let tasks = &self.tasks;
        format!(
            "(SELECT id, incarnation, runs_count {tasks} AND finished_at IS NULL AND runs_count > 1) t"
        )
    }

    fn old_executions(&self) -> String {
        let spared = self.failed_before.as_ref().map(|before| {
            format!(
                " AND NOT EXISTS (SELECT 1 FROM runs r WHERE r.task_id = t.id \
                 AND r.incarnation = t.incarnation AND r.run = e.run AND r.status = 'failed' \
                 AND r.finished_at >= {before})"
            )
        });
        let (unfinished, before, last) = (self.unfinished(), &self.before, i64::MAX);
        format!(
            "{unfinished} {ITS_EXECUTIONS} AND e.finished_at < {before} AND e.run < t.runs_count \
             AND e.id < coalesce((SELECT y.id FROM execution_logs y WHERE y.task_id = t.id \
             AND y.opened_at >= {before} ORDER BY y.id LIMIT 1), {last}){}",
            spared.unwrap_or_default()
        )
    }

    fn old_runs(&self) -> String {
        let spared = self.failed_before.as_ref();
        let spared =
            spared.map(|before| format!(" AND (r.status <> 'failed' OR r.finished_at < {before})"));
        let (unfinished, before) = (self.unfinished(), &self.before);
        format!(
            "{unfinished} {ITS_RUNS} AND r.finished_at < {before} \
             AND r.run < coalesce((SELECT y.run FROM runs y WHERE y.task_id = t.id \
             AND y.incarnation = t.incarnation AND y.scheduled_for >= {before} ORDER BY y.run LIMIT 1), \
             t.runs_count){}",
            spared.unwrap_or_default()
        )
    }
}

/// The condition that a task has no run and no attempt `c` for which `condition` holds.
fn childless(condition: &str) -> String {
    let none = |table| {
        format!(
            " AND NOT EXISTS (SELECT 1 FROM {table} c WHERE c.task_id = tasks.id \
             AND c.incarnation = tasks.incarnation{condition})"
        )
    };
    none("runs") + &none("execution_logs")
}
