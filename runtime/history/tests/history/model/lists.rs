//! Checks the pages of lists and of the prefix search, as docs/reference/http-api.md defines them.
//!
//! Any 4 consecutive seeds try every combination of the filters for tasks and for attempts. Most
//! values come from one row, so that a combination of many filters still has a result.

use std::fmt::Debug;

use dtask_core::api::TaskFilter;
use dtask_core::id::Token;
use dtask_core::rng::Rng;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::{AttemptRow, RunRow};
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_history::read::{
    BadRunQuery, ExecutionQuery, HistoryRead as _, RunPosition, RunQuery, SearchPosition, TaskQuery,
};

use super::generator::Extra;
use super::history::{History, Task};
use super::subject::Subject;
use super::values::{Draw as _, IDS, NAMES, TAG_VALUES, hour, queue_filter, selects_queue};
use super::{assert_same, seeds};
use crate::contract::Backend;

/// The number of filters that [`task_filter`] combines.
pub(super) const TASK_FILTERS: u32 = 9;
const ATTEMPT_FILTERS: u32 = 8;

pub(crate) async fn lists_match_the_model<B: Backend>() {
    let mut subject = Subject::<B>::new().await;
    for seed in seeds(1) {
        let mut generator = subject.start(seed, Extra::None).await;
        subject.store_all(&mut generator).await;
        let history = &generator.history;
        check_tasks(&mut subject, history).await;
        check_prefixes(&mut subject, history).await;
        check_attempts(&mut subject, history).await;
        check_runs(&mut subject, history).await;
        check_bad_runs(&mut subject, history).await;
    }
}

/// A seed's quarter of the combinations of so many filters. Each has one bit for each filter.
///
/// Two parity checks select the quarter, so that it still combines any 4 filters in every way.
pub(super) fn combinations(seed: u64, filters: u32) -> impl Iterator<Item = u64> {
    let parity = |bits: u64| u64::from(bits.count_ones() % 2);
    let quarter = move |bits: u64| parity(bits & 0b1_0110_1101) + 2 * parity(bits & 0b1101_1011);
    (0..1_u64 << filters).filter(move |bits| quarter(*bits) == seed % 4)
}

/// The tasks that lists and counts can have.
pub(super) fn listed(history: &History) -> Vec<&TaskView> {
    history.current().filter(|task| !task.row.deleted).map(|task| &task.row.view).collect()
}

/// A filter with the conditions whose bits are set. The lowest bit is for the status.
pub(super) fn task_filter(rng: &mut Rng, history: &History, bits: u64) -> TaskFilter {
    let has = |bit: u32| (bits >> bit) & 1 == 1;
    // Deleted and replaced tasks are candidates too, because no filter may find them.
    let mut task = &rng.pick(&history.tasks).row.view;
    let lacks_value = |task: &TaskView| {
        has(4) && task.profile.about.owner.is_empty()
            || has(5) && task.profile.about.tags.is_empty()
    };
    while lacks_value(task) {
        task = &rng.pick(&history.tasks).row.view;
    }
    let mut statuses = vec![task.status, rng.pick(&history.tasks).row.view.status];
    statuses.dedup();
    let mut tags = task.profile.about.tags.clone();
    tags.truncate(rng.range(1, 4) as usize);
    if let Some((_, value)) = tags.last_mut().filter(|_| rng.one_in(8)) {
        *value = rng.text(&TAG_VALUES);
    }
    let other = rng.pick(&history.tasks).row.view.created_at;
    TaskFilter {
        statuses: if has(0) { statuses } else { Vec::new() },
        kind: has(1).then(|| task.profile.kind.clone()),
        queue: has(2).then(|| queue_filter(rng, &task.profile.queue)),
        name: has(3).then(|| if rng.one_in(6) { task.id.clone() } else { task.name.clone() }),
        owner: has(4).then(|| task.profile.about.owner.clone()),
        tags: if has(5) { tags } else { Vec::new() },
        created_after: has(6).then(|| rng.around(other.min(task.created_at))),
        created_before: has(7).then(|| rng.around(other.max(task.created_at))),
        one_off: has(8),
        ..TaskFilter::default()
    }
}

pub(super) fn selects_task(filter: &TaskFilter, task: &TaskView) -> bool {
    (filter.statuses.is_empty() || filter.statuses.contains(&task.status))
        && filter.kind.as_ref().is_none_or(|kind| *kind == task.profile.kind)
        && filter.queue.as_ref().is_none_or(|queue| selects_queue(queue, &task.profile.queue))
        && filter.name.as_ref().is_none_or(|name| *name == task.name)
        && filter.owner.as_ref().is_none_or(|owner| *owner == task.profile.about.owner)
        && filter.tags.iter().all(|tag| task.profile.about.tags.contains(tag))
        && filter.created_after.is_none_or(|from| task.created_at >= from)
        && filter.created_before.is_none_or(|to| task.created_at < to)
        && !(filter.one_off && task.recurrence.is_some())
}

/// A page size that divides so many rows into a few pages.
fn page_size(rng: &mut Rng, rows: usize) -> u32 {
    rng.range(rows as u64 / 4 + 1, rows as u64 + 3) as u32
}

fn sorted<T: Ord>(rows: impl Iterator<Item = T>, is_descending: bool) -> Vec<T> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|one, other| if is_descending { other.cmp(one) } else { one.cmp(other) });
    rows
}

/// Compares each page with the model's. `read` returns the page after a row.
async fn check_pages<T: Debug + PartialEq>(
    seed: u64,
    query: &impl Debug,
    model: &[T],
    limit: u32,
    read: impl AsyncFn(Option<&T>) -> Vec<T>,
) {
    // The last page is the first one that is not full.
    for start in (0..=model.len()).step_by(limit as usize) {
        let (earlier, rest) = model.split_at(start);
        let (page, after) = (&rest[..rest.len().min(limit as usize)], earlier.last());
        assert_same(seed, &(query, "after", after), page, &read(after).await);
    }
}

async fn check_tasks<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let Subject { reader, rng, seed, .. } = subject;
    let tasks = listed(history);
    let key = |task: &TaskView| (task.created_at, task.id.clone(), task.serial, task.status);
    for bits in combinations(*seed, TASK_FILTERS) {
        let (filter, newest_first) = (task_filter(rng, history, bits), rng.one_in(2));
        let matches = tasks.iter().copied().filter(|task| selects_task(&filter, task));
        let model = sorted(matches.map(key), newest_first);
        let limit = page_size(rng, model.len());
        let query = TaskQuery { filter, newest_first, after: None, limit };
        check_pages(*seed, &query, &model, limit, async |last| {
            let after = last.map(|(at, id, ..)| (*at, id.clone()));
            let page = reader.tasks(TaskQuery { after, ..query.clone() }).await;
            page.expect("readable").iter().map(key).collect()
        })
        .await;
    }
}

/// The database lists a task under its id and under its name. The API then drops the later one.
async fn check_prefixes<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let Subject { reader, rng, seed, .. } = subject;
    let tasks = listed(history);
    let position = |text: Box<str>, task: &TaskView| SearchPosition {
        text,
        created_at: task.created_at,
        id: task.id.clone(),
    };
    for word in IDS.into_iter().chain(NAMES).chain(["%", "_", "a~", "cluster~"]) {
        let cut = *rng.pick(&[1, 2, usize::MAX, usize::MAX]);
        let prefix = String::from_iter(word.chars().take(cut));
        let mut model = Vec::new();
        for task in &tasks {
            let texts = [&task.id, &task.name].into_iter().filter(|it| it.starts_with(&prefix));
            model.extend(texts.map(|text| position(text.clone(), task)));
        }
        model.sort();
        model.dedup();
        let limit = page_size(rng, model.len());
        check_pages(*seed, &("prefix", &prefix), &model, limit, async |last| {
            let page = reader.search(&prefix, last.cloned(), limit).await.expect("readable");
            page.into_iter().map(|(text, task)| position(text, &task)).collect()
        })
        .await;
    }
}

async fn check_attempts<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let Subject { reader, rng, seed, .. } = subject;
    let mut all = Vec::new();
    for (task, run) in history.runs() {
        all.extend(run.attempts.iter().map(|row| (task, row)));
    }
    let key = |row: &AttemptRow| (row.view.token, row.task_id.clone(), row.view.outcome);
    for bits in combinations(*seed, ATTEMPT_FILTERS) {
        let (has, (task, row)) = (|bit: u32| (bits >> bit) & 1 == 1, *rng.pick(&all));
        let other = *rng.pick(&[None, Some(AttemptOutcome::Succeeded), Some(AttemptOutcome::Lost)]);
        let mut outcomes = vec![row.view.outcome, other];
        outcomes.dedup();
        let (own, other) = (row.view.token.0, rng.pick(&all).1.view.token.0);
        let mut query = ExecutionQuery {
            task_id: has(0).then(|| row.task_id.clone()),
            outcomes: if has(1) { outcomes } else { Vec::new() },
            worker: has(2).then(|| row.view.worker.clone()),
            queue: has(3).then(|| queue_filter(rng, &row.queue)),
            kind: has(4).then(|| task.row.view.profile.kind.clone()),
            run: has(5).then_some(row.run),
            after: has(6).then(|| Token(own.min(other) - rng.below(2))),
            before: has(7).then(|| Token(own.max(other) + rng.below(2))),
            newest_first: rng.one_in(2),
            limit: 0,
        };
        let matches = all.iter().filter(|(task, row)| selects_attempt(&query, task, row));
        let model = sorted(matches.map(|(_, row)| key(row)), query.newest_first);
        query.limit = page_size(rng, model.len());
        check_pages(*seed, &query, &model, query.limit, async |last| {
            let mut query = query.clone();
            let edge = if query.newest_first { &mut query.before } else { &mut query.after };
            *edge = last.map(|(token, ..)| *token).or(*edge);
            reader.executions(query).await.expect("readable").iter().map(key).collect()
        })
        .await;
    }
    // The search filters, such as `error` and `worker`, read the latest attempt of each task.
    let ids = Vec::from_iter(history.latest.keys().cloned());
    let latest =
        |id: &str| all.iter().filter(|(_, row)| *row.task_id == *id).map(|(_, row)| key(row)).max();
    let model = sorted(ids.iter().filter_map(|id| latest(id)), false);
    let found = reader.latest_attempts(ids).await.expect("readable");
    assert_same(*seed, &"the latest attempts", &model, &sorted(found.iter().map(key), false));
}

/// The attempts of a replaced task are still listed, but have no task and no type.
fn selects_attempt(query: &ExecutionQuery, task: &Task, row: &AttemptRow) -> bool {
    let current = Some(&task.row.view).filter(|_| !task.is_replaced);
    query.task_id.as_ref().is_none_or(|id| current.is_some_and(|task| task.id == *id))
        && query.kind.as_ref().is_none_or(|kind| current.is_some_and(|it| it.profile.kind == *kind))
        && (query.outcomes.is_empty() || query.outcomes.contains(&row.view.outcome))
        && query.worker.as_ref().is_none_or(|worker| *worker == row.view.worker)
        && query.queue.as_ref().is_none_or(|queue| selects_queue(queue, &row.queue))
        && query.run.is_none_or(|run| run == row.run)
        && query.after.is_none_or(|after| row.view.token > after)
        && query.before.is_none_or(|before| row.view.token < before)
}

async fn check_runs<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let Subject { reader, rng, seed, .. } = subject;
    let key = |row: &RunRow| (row.incarnation, row.view.run, row.view.status);
    for task in history.current().filter(|task| task.origin.is_none()) {
        let rows = Vec::from_iter(task.runs.iter().filter(|it| it.has_row).map(|it| &it.row));
        let mut edge = || {
            let due = (!rows.is_empty()).then(|| rng.pick(&rows).view.scheduled_for);
            due.filter(|_| rng.one_in(2)).map(|due| rng.around(due))
        };
        let (from, to, newest_first) = (edge(), edge(), rng.one_in(2));
        let matches = rows.iter().copied().filter(|row| {
            let due = row.view.scheduled_for;
            from.is_none_or(|from| due >= from) && to.is_none_or(|to| due < to)
        });
        let model = sorted(matches.map(key), newest_first);
        let (task_id, limit) = (task.row.view.id.clone(), page_size(rng, model.len()));
        let query = RunQuery { task_id, newest_first, after: None, from, to, limit };
        check_pages(*seed, &query, &model, limit, async |last| {
            let after = last.map(|(incarnation, run, _)| (*incarnation, *run));
            let page = reader.runs(RunQuery { after, ..query.clone() }).await;
            page.expect("readable").iter().map(key).collect()
        })
        .await;
    }
}

/// The list of unsuccessful runs leaves out the fire times that a calendar has closed.
async fn check_bad_runs<B: Backend>(subject: &mut Subject<B>, history: &History) {
    let Subject { reader, rng, seed, .. } = subject;
    let key = |row: &RunRow| RunPosition {
        scheduled_for: row.view.scheduled_for,
        task_id: row.task_id.clone(),
        incarnation: row.incarnation,
        run: row.view.run,
    };
    for bits in 1..8_u32 {
        let statuses = [TaskStatus::Failed, TaskStatus::Cancelled, TaskStatus::Skipped];
        let chosen = statuses.into_iter().zip(0_u32..).filter(|(_, bit)| (bits >> bit) & 1 == 1);
        let statuses = Vec::from_iter(chosen.map(|(status, _)| status));
        let from = rng.one_in(2).then(|| hour(rng.range(1, 10)));
        let to = rng.one_in(2).then(|| hour(rng.range(10, 20)));
        let rows = history.runs().filter(|(_, run)| run.has_row).map(|(_, run)| &run.row);
        let matches = rows.filter(|RunRow { view, .. }| {
            statuses.contains(&view.status)
                && !view.reason.starts_with("closed by calendar")
                && from.is_none_or(|from| view.scheduled_for >= from)
                && to.is_none_or(|to| view.scheduled_for < to)
        });
        let model = sorted(matches.map(key), true);
        let limit = page_size(rng, model.len());
        let query = BadRunQuery { statuses, from, to, after: None, limit };
        check_pages(*seed, &query, &model, limit, async |last| {
            let page = reader.bad_runs(BadRunQuery { after: last.cloned(), ..query.clone() }).await;
            page.expect("readable").iter().map(key).collect()
        })
        .await;
    }
}
