//! The SQL of the API's history queries, shared by both databases.
//!
//! Pagination uses keysets: a page starts in an index just after the previous page's last row. A
//! filter with several values becomes a UNION with one arm per value. Each arm reads its index in
//! page order and stops at the limit, which neither `IN` nor `OR` would do.

use dtask_core::api::TaskFilter;
use dtask_core::id::{RunNumber, Token};
use dtask_core::limits::TAGS_MAX;
use dtask_core::namespace;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::access_path::{AccessPath, PageOrder};
use super::keywords::{OUTCOMES, STATUSES, word};
use super::rejected::{IS_REJECTED_ROW, IS_RESTORE};
use super::spans::FilterStrategy;
use super::tables::{ATTEMPTS, RUNS, TASKS};
use super::{more, spans};
use crate::read::{COUNT_TIME_MAX, ExecutionQuery, RunQuery, SearchPosition, TaskQuery};
use crate::sql::{Sql, SqlValue, signed};

/// Reads the number of the last stored change.
pub(super) const THROUGH: &str = "SELECT through FROM dtask_cursor WHERE one = 1";

/// Reads the owning cluster and the database's epoch.
pub(super) fn claim() -> Sql {
    Sql::new("SELECT cluster_id, epoch FROM dtask_cursor WHERE one = 1")
}

/// Adds `details` to a list of columns of `execution_logs`. In SQLite it is behind the large
/// columns, but a NULL is read from the row's header.
pub(super) fn with_details(columns: String) -> String {
    columns + ", details"
}

/// The newest incarnation of a task, unless it was deleted.
pub(super) fn task(id: &str) -> Sql {
    let mut sql = Sql::new(format!("SELECT {TASKS} FROM tasks WHERE NOT deleted AND id = "));
    sql.text(id);
    sql
}

/// The newest incarnation of a task, if it was deleted.
pub(super) fn deleted_task(id: &str) -> Sql {
    let mut sql = Sql::new(format!(
        "SELECT {TASKS} FROM tasks WHERE deleted AND {} AND id = ",
        super::erase::has_data("tasks")
    ));
    sql.text(id);
    sql
}

/// Finds a gap after the row of [`task`]. Gaps for rejected rows do not count, because
/// `dtask_rejected` says which task each of them affects. Nor does that of a restore, because the
/// restored cluster continues from these rows.
pub(super) fn gap_after(id: &str) -> Sql {
    let mut sql = Sql::new(
        "SELECT gaps.first FROM tasks JOIN dtask_gaps gaps ON gaps.last > tasks.change \
         WHERE NOT deleted AND id = ",
    );
    sql.text(id);
    sql.push(format_args!(" AND NOT {IS_REJECTED_ROW} AND NOT {IS_RESTORE} LIMIT 1"));
    sql
}

pub(super) fn execution(token: Token) -> Sql {
    let columns = with_details(ATTEMPTS.common());
    let mut sql = Sql::new(format!("SELECT {columns} FROM execution_logs WHERE id = "));
    sql.bind(SqlValue::Number(signed(token.0)));
    sql
}

/// The oldest transaction that has changes later than `after`.
pub(super) fn changes(after: u64) -> Sql {
    let mut sql = Sql::new("SELECT first, last, events FROM dtask_changes WHERE last > ");
    sql.bind(SqlValue::Number(signed(after))).push(" ORDER BY last LIMIT 1");
    sql
}

/// Selects the rows of task `id`: of its newest incarnation, or of all if `tasks` lacks it.
fn of_task(sql: &mut Sql, id: &str) {
    sql.push("task_id = ").text(id);
    sql.push(" AND incarnation = coalesce((SELECT newest.incarnation FROM tasks newest");
    sql.push(" WHERE newest.id = ").text(id).push("), incarnation)");
}

/// The latest execution of a task, or of one of its runs.
pub(super) fn latest_execution(task_id: &str, run: Option<RunNumber>) -> Sql {
    let columns = with_details(ATTEMPTS.common());
    let mut sql = Sql::new(format!("SELECT {columns} FROM execution_logs WHERE "));
    of_task(&mut sql, task_id);
    if let Some(run) = run {
        sql.push(" AND run = ").bind(SqlValue::Number(run.0.into()));
    }
    sql.push(" ORDER BY id DESC LIMIT 1");
    sql
}

/// The first execution from `token` on.
pub(super) fn opened(token: Token) -> Sql {
    let mut sql = Sql::new("SELECT id, opened_at FROM execution_logs WHERE id >= ");
    sql.bind(SqlValue::Number(signed(token.0))).push(" ORDER BY id LIMIT 1");
    sql
}

/// The columns of a run, without its own payload.
pub(super) fn run_columns() -> String {
    RUNS.common() + ", moved_from"
}

pub(super) fn runs(query: RunQuery) -> Sql {
    let mut sql = Sql::new(format!("SELECT {} FROM runs WHERE ", run_columns()));
    of_task(&mut sql, &query.task_id);
    let (beyond, direction) = keyset_order(query.newest_first);
    if let Some((incarnation, run)) = query.after {
        sql.push(format_args!(" AND (incarnation, run) {beyond} ("));
        sql.bind(SqlValue::Number(signed(incarnation)));
        sql.push(", ").bind(SqlValue::Number(run.0.into())).push(")");
    }
    if let Some(from) = query.from {
        sql.push(" AND scheduled_for >= ").bind(SqlValue::Time(from));
    }
    if let Some(to) = query.to {
        sql.push(" AND scheduled_for < ").bind(SqlValue::Time(to));
    }
    let order = format_args!(" ORDER BY incarnation {direction}, run {direction} LIMIT ");
    sql.push(order).push(query.limit);
    sql
}

/// One run with its own payload.
pub(super) fn run(task_id: &str, incarnation: u64, run: RunNumber) -> Sql {
    let columns = run_columns();
    let mut sql = Sql::new(format!(
        "SELECT {columns}, payload_type, payload_queue, payload, \
         length(payload) AS payload_bytes FROM runs WHERE task_id = "
    ));
    sql.bind(SqlValue::Text(task_id.into()));
    sql.push(" AND incarnation = ").bind(SqlValue::Number(signed(incarnation)));
    sql.push(" AND run = ").bind(SqlValue::Number(run.0.into()));
    sql
}

/// The keyset comparison operator and the sort direction.
const fn keyset_order(newest_first: bool) -> (&'static str, &'static str) {
    if newest_first { ("<", "DESC") } else { (">", "ASC") }
}

/// A page of tasks whose id or name starts with `prefix`, sorted by the matching value.
pub(super) fn search_by_prefix(
    prefix: &str,
    after: Option<&SearchPosition>,
    limit: u32,
    strategy: FilterStrategy,
) -> Sql {
    // The name index has this predicate. A task without a name is found by its id.
    let arms = [("id", ""), ("name", " AND name <> id")];
    union("found, created_at, id", limit, &arms, |sql, (word, named)| {
        sql.push(format_args!("SELECT {}, {word} AS found FROM tasks", TASKS.brief()));
        sql.push(format_args!(" WHERE NOT deleted{named} AND {word} >= ")).text(prefix);
        match strategy {
            // PostgreSQL derives the end of the index range itself, in the database's encoding.
            FilterStrategy::Indexes => {
                let escaped = prefix.replace('!', "!!").replace('%', "!%").replace('_', "!_");
                sql.push(format_args!(" AND {word} LIKE ")).text(escaped + "%").push(" ESCAPE '!'")
            }
            FilterStrategy::Spans => {
                sql.push(format_args!(" AND {word} < ")).text(format!("{prefix}{}", char::MAX))
            }
        };
        if let Some(SearchPosition { text: last, created_at, id }) = after {
            // The second comparison implies the first, which lets SQLite seek in the index.
            sql.push(format_args!(" AND {word} >= ")).text(last.clone());
            sql.push(format_args!(" AND ({word}, created_at, id) > (")).text(last.clone());
            sql.push(", ").bind(SqlValue::Time(*created_at)).push(", ").text(id.clone()).push(")");
        }
        // Ids are unique, so they need no tie-breaker.
        let rest = if *word == "id" { "" } else { ", created_at, id" };
        sql.push(format_args!(" ORDER BY {word}{rest}"));
    })
}

#[derive(Clone, Copy)]
enum NameMatch {
    /// The task has its own name, which is in the name index.
    ByName,
    /// The task has no name, so its id serves as one.
    ById,
}

/// A page of tasks, without their payloads.
pub(super) fn task_page(query: &TaskQuery, strategy: FilterStrategy) -> Sql {
    union(&task_order(query), query.limit, &task_arms(&query.filter), |sql, arm| {
        let (_, direction) = keyset_order(query.newest_first);
        tasks_of(sql, &TASKS.brief(), query, strategy, *arm).append(
            sql,
            direction,
            &task_order(query),
        );
    })
}

/// The number of matching tasks in each status.
pub(super) fn task_counts(filter: TaskFilter, strategy: FilterStrategy) -> Sql {
    let query = TaskQuery { filter, ..TaskQuery::default() };
    let mut sql = Sql::new("SELECT status, count(*) AS tasks FROM (");
    for (number, arm) in task_arms(&query.filter).into_iter().enumerate() {
        sql.push(if number == 0 { "" } else { " UNION ALL " });
        tasks_of(&mut sql, "status", &query, strategy, arm);
    }
    sql.push(") AS matches GROUP BY status");
    Sql { time_limit: Some(COUNT_TIME_MAX), ..sql }
}

/// The status and the kind of name that one index range has.
type TaskArm = (Option<&'static str>, Option<NameMatch>);

fn task_arms(filter: &TaskFilter) -> Vec<TaskArm> {
    let statuses: Vec<_> = filter.statuses.iter().map(|s| word(&STATUSES, s)).collect();
    let names: &[NameMatch] = match filter.name {
        Some(_) => &[NameMatch::ByName, NameMatch::ById],
        None => &[],
    };
    let arms = |status| one_or_each(names).map(move |name| (status, name));
    one_or_each(&statuses).flat_map(arms).collect()
}

/// Appends a query for the tasks of one arm, without an order.
fn tasks_of(
    sql: &mut Sql,
    columns: &str,
    query: &TaskQuery,
    strategy: FilterStrategy,
    (status, named): TaskArm,
) -> PageOrder {
    let filter = &query.filter;
    // No task has more tags, and SQLite joins at most 64 tables.
    let tags: Vec<_> = filter.tags.iter().take(TAGS_MAX).map(spans::tag).collect();
    let lists = tags.iter().map(|tag| (spans::TASK_TAGS, Some(&**tag))).chain([
        (spans::TASK_TYPES, filter.kind.as_deref()),
        (spans::TASK_QUEUES, filter.queue.as_deref().filter(is_one_queue)),
    ]);
    let owned = filter.owner.is_some() && tags.is_empty();
    let indexed = named.is_some() || owned || is_rare(status);
    let rows = AccessPath::of("tasks", "created_at", strategy, indexed, lists);
    let created_at = rows.column();
    let (beyond, _) = keyset_order(query.newest_first);
    let after = query.after.as_ref().map(|(at, _)| *at);
    let (from, to) = if query.newest_first {
        (filter.created_after, earlier(filter.created_before, after))
    } else {
        (later(filter.created_after, after), filter.created_before)
    };
    let micros = |at: Option<Timestamp>| at.map(Timestamp::as_micros);
    rows.select(sql, columns, micros(from), micros(to));
    sql.push(" AND NOT deleted");
    if let Some(status) = status {
        of_status(sql, status);
    }
    if let Some(kind) = &filter.kind {
        sql.push(" AND type = ").text(kind.clone());
    }
    if let Some(queue) = &filter.queue {
        of_queue(sql, queue);
    }
    if let Some(owner) = &filter.owner {
        sql.push(" AND owner = ").text(owner.clone());
    }
    if filter.one_off {
        sql.push(" AND every IS NULL AND cron_expr IS NULL");
    }
    for tag in &filter.tags {
        more::with_tag(sql.push(" AND "), strategy, tag);
    }
    if let (Some(name), Some(named)) = (&filter.name, named) {
        match named {
            NameMatch::ByName => sql.push(" AND name <> id AND name = ").text(name.clone()),
            NameMatch::ById => sql.push(" AND name = id AND id = ").text(name.clone()),
        };
    }
    if let Some(from) = filter.created_after {
        sql.push(format_args!(" AND {created_at} >= ")).bind(SqlValue::Time(from));
    }
    if let Some(to) = filter.created_before {
        sql.push(format_args!(" AND {created_at} < ")).bind(SqlValue::Time(to));
    }
    if let Some((at, id)) = &query.after {
        // The second comparison implies the first, which lets SQLite seek in the index.
        sql.push(format_args!(" AND {created_at} {beyond}= ")).bind(SqlValue::Time(*at));
        sql.push(format_args!(" AND ({created_at}, id) {beyond} (")).bind(SqlValue::Time(*at));
        sql.push(", ").text(id.clone()).push(")");
    }
    rows.page_order()
}

/// The number of a queue's tasks in each status. It is one statement, so no task is counted twice.
pub(super) fn status_counts(queue: &str, strategy: FilterStrategy) -> Sql {
    let lists = [(spans::TASK_QUEUES, Some(queue))];
    let mut sql = Sql { time_limit: Some(COUNT_TIME_MAX), ..Sql::new("") };
    let rows = AccessPath::of("tasks", "created_at", strategy, false, lists);
    rows.select(&mut sql, "status, count(*) AS tasks", None, None);
    sql.push(" AND NOT deleted AND queue = ").text(queue).push(" GROUP BY status");
    sql
}

/// Spans index single queues, but not namespace wildcards.
fn is_one_queue(word: &&str) -> bool {
    namespace::wildcard_prefix(word).is_none()
}

/// Filters by a queue or a namespace wildcard. Both databases compare queues bytewise, and `0` is
/// the character after `/`.
pub(super) fn of_queue(sql: &mut Sql, word: &str) {
    match namespace::wildcard_prefix(word) {
        Some(stem) => {
            let end = format!("{}0", &stem[..stem.len() - 1]);
            sql.push(" AND queue >= ").text(stem).push(" AND queue < ").text(end)
        }
        None => sql.push(" AND queue = ").text(word),
    };
}

fn task_order(query: &TaskQuery) -> String {
    let (_, direction) = keyset_order(query.newest_first);
    format!("created_at {direction}, id {direction}")
}

fn earlier(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.into_iter().chain(other).min()
}

fn later(one: Option<Timestamp>, other: Option<Timestamp>) -> Option<Timestamp> {
    one.max(other)
}

/// A page of executions, without their output.
pub(super) fn execution_page(query: &ExecutionQuery, strategy: FilterStrategy) -> Sql {
    // In SQLite, `ready_at` is behind the large columns, so reading it would slow the list.
    let columns = with_details(ATTEMPTS.common_brief());
    let outcomes: Vec<_> = query.outcomes.iter().map(|o| word(&OUTCOMES, o)).collect();
    let arms: Vec<_> = one_or_each(&outcomes).collect();
    let (_, direction) = keyset_order(query.newest_first);
    union(&format!("id {direction}"), query.limit, &arms, |sql, status| {
        executions_of(sql, &columns, query, strategy, *status);
    })
}

/// The id of the last execution of a page. There is no row unless the page is full.
pub(super) fn page_end(query: &ExecutionQuery, strategy: FilterStrategy) -> Sql {
    let mut sql = execution_page(query, strategy);
    let last = if query.newest_first { "min" } else { "max" };
    sql.text.insert_str(0, &format!("SELECT {last}(id) AS id FROM ("));
    sql.push(format_args!(") AS page HAVING count(*) = {}", query.limit));
    sql
}

fn executions_of(
    sql: &mut Sql,
    columns: &str,
    query: &ExecutionQuery,
    strategy: FilterStrategy,
    status: Option<&str>,
) {
    let (worker, queue) = (query.worker.as_deref(), query.queue.as_deref());
    let lists = [(spans::WORKERS, worker), (spans::EXECUTION_QUEUES, queue.filter(is_one_queue))];
    let indexed = query.task_id.is_some() || is_rare(status);
    let rows = AccessPath::of("execution_logs", "id", strategy, indexed, lists);
    let id = rows.column();
    let after = query.after.map_or(-1, |after| signed(after.0));
    let before = query.before.map(|before| signed(before.0));
    rows.select(sql, columns, Some(after), before);
    sql.push(format_args!(" AND {id} > ")).bind(SqlValue::Number(after));
    if let Some(before) = before {
        sql.push(format_args!(" AND {id} < ")).bind(SqlValue::Number(before));
    }
    if let Some(task) = &query.task_id {
        sql.push(" AND ");
        of_task(sql, task);
    }
    if let Some(status) = status {
        of_status(sql, status);
    }
    if let Some(worker) = &query.worker {
        sql.push(" AND worker_id = ").text(worker.clone());
    }
    if let Some(queue) = &query.queue {
        of_queue(sql, queue);
    }
    if let Some(run) = query.run {
        sql.push(" AND run = ").bind(SqlValue::Number(run.0.into()));
    }
    if let Some(kind) = &query.kind {
        // A scalar subquery is one lookup for each row. PostgreSQL may answer a join or EXISTS by
        // reading every task of the type.
        sql.push(" AND (SELECT t.type FROM tasks t WHERE t.id = execution_logs.task_id");
        sql.push(" AND t.incarnation = execution_logs.incarnation) = ").text(kind.clone());
    }
    let (_, direction) = keyset_order(query.newest_first);
    rows.page_order().append(sql, direction, &format!("id {direction}"));
}

/// The status indexes exclude `succeeded`, and are used only if the query excludes it too.
fn of_status(sql: &mut Sql, status: &str) {
    sql.push(" AND status = ").text(status);
    if is_rare(Some(status)) {
        sql.push(" AND status <> 'succeeded'");
    }
}

/// Whether the status indexes contain this status.
fn is_rare(status: Option<&str>) -> bool {
    status.is_some_and(|status| status != word(&STATUSES, &TaskStatus::Succeeded))
}

/// Yields each value, or a single `None` if the filter is empty.
fn one_or_each<T: Copy>(strategy: &[T]) -> impl Iterator<Item = Option<T>> {
    strategy.is_empty().then_some(None).into_iter().chain(strategy.iter().copied().map(Some))
}

/// Merges sorted, disjoint arms, and selects the first `limit` rows.
pub(super) fn union<A>(
    order: &str,
    limit: u32,
    arms: &[A],
    build_arm: impl Fn(&mut Sql, &A),
) -> Sql {
    let mut sql = Sql::new("");
    let page = |sql: &mut Sql, arm: &A| {
        build_arm(sql, arm);
        sql.push(format_args!(" LIMIT {limit}"));
    };
    if let [arm] = arms {
        page(&mut sql, arm);
        return sql;
    }
    for (number, arm) in arms.iter().enumerate() {
        sql.push(if number == 0 { "SELECT * FROM (" } else { " UNION ALL SELECT * FROM (" });
        page(&mut sql, arm);
        sql.push(format_args!(") AS arm{number}"));
    }
    sql.push(format_args!(" ORDER BY {order} LIMIT {limit}"));
    sql
}
