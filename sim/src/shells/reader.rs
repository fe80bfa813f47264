//! Implements the history queries on the simulated database.

use std::time::Duration;

use dtask_core::api::StoredId;
use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::state::outbox::{AttemptRow, JournalRow, RunRow, TaskRow};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use dtask_history::read::{
    BadRunQuery, ExecutionQuery, HistoryRead, HistoryUnavailable, JournalQuery, QueryFuture,
    ResentId, RunPosition, RunQuery, SearchPosition, StatsQuery, StatsRow, TaskQuery, TaskSummary,
};
use futures_util::future::{BoxFuture, FutureExt as _};

use super::database::SimDatabase;
use crate::world::history::HistoryDb;

/// How often a wait for the history cursor polls it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node's read connection to the simulated database.
#[derive(Clone)]
pub struct SimReader(pub SimDatabase);

impl SimReader {
    fn read<'a, T: Send + 'a>(
        &'a self,
        pick: impl FnOnce(&HistoryDb) -> T + Send + 'a,
    ) -> QueryFuture<'a, T> {
        async move {
            self.0.round_trip().await.map_err(HistoryUnavailable)?;
            Ok(pick(&self.0.monitor().books().history))
        }
        .boxed()
    }
}

impl HistoryRead for SimReader {
    fn covers(&self, number: u64, within: Duration) -> BoxFuture<'_, bool> {
        async move {
            let until = tokio::time::Instant::now() + within;
            loop {
                let near = self.0.round_trip().await.is_ok();
                if near && self.0.monitor().books().history.through() >= number {
                    return true;
                }
                if tokio::time::Instant::now() >= until {
                    return false;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        .boxed()
    }

    fn claim(&self) -> QueryFuture<'_, Option<(ClusterId, u64)>> {
        self.read(HistoryDb::claim)
    }

    fn task<'a>(&'a self, id: &'a str) -> QueryFuture<'a, Option<TaskView>> {
        self.read(move |db| db.task(id).filter(|row| !row.deleted).map(|row| row.view.clone()))
    }

    fn stored_ids(&self, ids: Vec<ResentId>) -> QueryFuture<'_, Vec<StoredId>> {
        let stored = self.read(move |db| {
            ids.iter().map(|resent| db.stored_id(&resent.id)).collect::<Option<Vec<_>>>()
        });
        async move { stored.await?.ok_or_else(|| HistoryUnavailable("it has no cursor".into())) }
            .boxed()
    }

    fn is_before_gap<'a>(&'a self, id: &'a str) -> QueryFuture<'a, bool> {
        self.read(move |db| db.task(id).is_some_and(|row| db.gaps().any(|gap| gap.to > row.number)))
    }

    fn small_tasks(&self, ids: Vec<Box<str>>, through: u64) -> QueryFuture<'_, Vec<TaskView>> {
        self.read(move |db| {
            let rows = ids.iter().filter_map(|id| db.task(id));
            let rows = rows.filter(|row| !row.deleted && db.through() >= through);
            rows.map(|row| row.view.clone()).collect()
        })
    }

    fn tasks(&self, query: TaskQuery) -> QueryFuture<'_, Vec<TaskView>> {
        self.read(move |db| {
            let key = |row: &TaskRow| (row.view.created_at, row.view.id.clone());
            let newest = |row: &&TaskRow| {
                db.task(&row.view.id).is_some_and(|it| it.view.serial == row.view.serial)
            };
            let mut rows: Vec<&TaskRow> = db
                .tasks()
                .filter(|row| !row.deleted && query.filter.matches(&row.view.summary()))
                .filter(newest)
                .filter(|row| match &query.after {
                    Some(after) if query.newest_first => key(row) < *after,
                    Some(after) => key(row) > *after,
                    None => true,
                })
                .collect();
            rows.sort_by_key(|row| key(row));
            if query.newest_first {
                rows.reverse();
            }
            rows.into_iter().take(query.limit as usize).map(|row| row.view.clone()).collect()
        })
    }

    fn search<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<SearchPosition>,
        limit: u32,
    ) -> QueryFuture<'a, Vec<(Box<str>, TaskView)>> {
        self.read(move |db| {
            let mut found: Vec<(SearchPosition, &TaskRow)> = db
                .tasks()
                .filter(|row| !row.deleted)
                .flat_map(|row| {
                    let (id, name) = (&row.view.id, &row.view.name);
                    let words = [Some(id), Some(name).filter(|name| *name != id)];
                    words.into_iter().flatten().map(move |text| {
                        let (text, created_at) = (text.clone(), row.view.created_at);
                        (SearchPosition { text, created_at, id: id.clone() }, row)
                    })
                })
                .filter(|(found, _)| found.text.starts_with(prefix))
                .filter(|(found, _)| after.as_ref().is_none_or(|after| found > after))
                .collect();
            found.sort_by(|one, other| one.0.cmp(&other.0));
            let found = found.into_iter().take(limit as usize);
            found.map(|(found, row)| (found.text, row.view.clone())).collect()
        })
    }

    fn runs(&self, query: RunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.read(move |db| {
            let beyond = |key, it| if query.newest_first { key < it } else { key > it };
            let rows = db.runs().filter(|row| row.task_id == query.task_id).filter(|row| {
                query.after.is_none_or(|it| beyond((row.incarnation, row.view.run), it))
            });
            page(rows, query.newest_first, query.limit)
        })
    }

    fn run<'a>(
        &'a self,
        task_id: &'a str,
        incarnation: u64,
        run: RunNumber,
    ) -> QueryFuture<'a, Option<RunRow>> {
        let task_id: Box<str> = task_id.into();
        self.read(move |db| db.run((&task_id, incarnation, run)).cloned())
    }

    fn latest_runs(&self, task_ids: Vec<Box<str>>, latest: u32) -> QueryFuture<'_, Vec<RunRow>> {
        self.read(move |db| {
            let of = |id: Box<str>| {
                let rows = db.runs().filter(move |row| row.task_id == id);
                page(rows, true, latest)
            };
            task_ids.into_iter().flat_map(of).collect()
        })
    }

    fn bad_runs(&self, query: BadRunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.read(move |db| {
            let place = |row: &RunRow| RunPosition {
                scheduled_for: row.view.scheduled_for,
                task_id: row.task_id.clone(),
                incarnation: row.incarnation,
                run: row.view.run,
            };
            let mut rows: Vec<&RunRow> = db
                .runs()
                .filter(|row| query.statuses.contains(&row.view.status))
                .filter(|row| query.from.is_none_or(|from| row.view.scheduled_for >= from))
                .filter(|row| query.to.is_none_or(|to| row.view.scheduled_for < to))
                .filter(|row| query.after.as_ref().is_none_or(|after| place(row) < *after))
                .collect();
            rows.sort_by_key(|row| place(row));
            page(rows.into_iter(), true, query.limit)
        })
    }

    fn labels(&self, task_ids: Vec<Box<str>>) -> QueryFuture<'_, Vec<TaskSummary>> {
        self.read(move |db| {
            let of = |id: Box<str>| db.task(&id).map(|row| TaskSummary::from(&row.view));
            task_ids.into_iter().filter_map(of).collect()
        })
    }

    fn bulk_count(&self, id: u64, act: &str) -> QueryFuture<'_, Option<u64>> {
        let act = act.to_owned();
        self.read(move |db| {
            let own = db.audit_entries().filter(|(_, entry)| {
                entry.action.name() == act
                    && entry.bulk.as_ref().is_some_and(|it| it.action.id == id)
            });
            Some(own.count() as u64).filter(|count| *count > 0)
        })
    }

    fn journal(&self, query: JournalQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        self.read(move |db| {
            let rows = db.journal().filter(|(number, it)| {
                (it.incarnation, it.run) == (query.incarnation, query.run) && *number > query.after
            });
            let rows = rows.map(|(number, change)| JournalRow { number, change: change.clone() });
            rows.take(query.limit as usize).collect()
        })
    }

    /// The simulator never requests statistics. They are tested on the real databases.
    fn stats(&self, _: StatsQuery) -> QueryFuture<'_, Vec<StatsRow>> {
        async { Err(HistoryUnavailable("it keeps no sums".to_owned())) }.boxed()
    }

    fn executions(&self, query: ExecutionQuery) -> QueryFuture<'_, Vec<AttemptRow>> {
        self.read(move |db| {
            let queue_of = |row: &AttemptRow| {
                db.incarnation(&row.task_id, row.incarnation)
                    .map(|task| task.view.profile.queue.clone())
            };
            let rows = db
                .attempts()
                .filter(|row| query.task_id.as_ref().is_none_or(|id| *id == row.task_id))
                .filter(|row| {
                    query.outcomes.is_empty() || query.outcomes.contains(&row.view.outcome)
                })
                .filter(|row| query.worker.as_ref().is_none_or(|name| *name == row.view.worker))
                .filter(|row| query.queue.is_none() || query.queue == queue_of(row))
                .filter(|row| query.run.is_none_or(|run| run == row.run))
                .filter(|row| query.after.is_none_or(|after| row.view.token > after))
                .filter(|row| query.before.is_none_or(|before| row.view.token < before));
            page(rows, query.newest_first, query.limit)
        })
    }

    fn opened(&self, from: Token) -> QueryFuture<'_, Option<(Token, Timestamp)>> {
        self.read(move |db| {
            let row = db.attempts().find(|row| row.view.token >= from)?;
            Some((row.view.token, row.view.opened_at))
        })
    }

    fn latest_execution<'a>(
        &'a self,
        task_id: &'a str,
        run: Option<RunNumber>,
    ) -> QueryFuture<'a, Option<AttemptRow>> {
        self.read(move |db| {
            let own = db.attempts().filter(|row| *row.task_id == *task_id);
            let own = own.filter(|row| run.is_none_or(|run| run == row.run));
            own.max_by_key(|row| row.view.token).cloned()
        })
    }

    fn execution(&self, token: Token) -> QueryFuture<'_, Option<AttemptRow>> {
        self.read(move |db| db.attempts().find(|row| row.view.token == token).cloned())
    }
}

/// Returns one page of `rows`, which are ordered from oldest to newest.
fn page<'db, R: Clone + 'db>(
    rows: impl Iterator<Item = &'db R>,
    newest_first: bool,
    limit: u32,
) -> Vec<R> {
    let mut rows: Vec<&R> = rows.collect();
    if newest_first {
        rows.reverse();
    }
    rows.into_iter().take(limit as usize).cloned().collect()
}
