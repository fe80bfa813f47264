//! Lists of what tasks have done, runs and executions: the history database's rows, overlaid with what
//! memory knows better (P8.7).

use std::collections::BTreeMap;

use dtask_core::ask::{Reply, Request};
use dtask_core::id::{RunNumber, Token};
use dtask_core::namespace;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::{AttemptView, RunView, TaskView};
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::api::{Fault, views};
use crate::calls::page::{Place, Weight, cut};
use crate::calls::{Call, Calls, No, names, odd, page};
use crate::ports::{ExecutionQuery, HistoryAway, HistoryRead, RunQuery};

/// What memory holds of one task.
pub(in crate::calls) struct Live {
    pub(in crate::calls) task: TaskView,
    pub(in crate::calls) runs: Vec<RunView>,
    attempts: Vec<AttemptView>,
}

/// From when to when executions were opened; the end is not part of it.
#[derive(Clone, Copy)]
pub(in crate::calls) struct Span {
    pub(in crate::calls) from: Option<Timestamp>,
    pub(in crate::calls) to: Option<Timestamp>,
}

impl Calls {
    /// A page of a task's runs.
    pub async fn runs(
        &self,
        mut request: v1::ListRunsRequest,
    ) -> Result<v1::ListRunsResponse, Fault> {
        names::lengthen(&mut [&mut request.task_id]);
        let limit = page::size(request.page_size)?;
        let newest_first = page::newest_first(&request.order_by, "run", false)?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        let fingerprint = page::fingerprint(&request);
        let after = match Place::read(&token, fingerprint)? {
            Some(Place::Run(incarnation, run)) => Some((incarnation, run)),
            Some(_) | None => None,
        };
        let only = self.may_look_at(&request.task_id).await?;
        let task_id: Box<str> = request.task_id.as_str().into();
        let live = self.live(&task_id, request.stale).await?;
        let query = RunQuery { task_id: task_id.clone(), newest_first, after, limit: limit + 1 };
        let (history, mut partial) = self.readable(request.stale).await?;
        let mut stored = match history {
            Some(history) => self.rows(history.runs(query).await, &mut partial),
            None => Vec::new(),
        };
        stored.retain(|row| is_meant(row.incarnation, only, live.as_ref()));
        if live.is_none() && stored.is_empty() && after.is_none() {
            // A one-shot has no row of its own in `runs`: the task tells its only run.
            let only = self.only_run(&task_id).await?;
            let runs = only.map(|run| views::run(&task_id, run)).into_iter().collect();
            return Ok(v1::ListRunsResponse { runs, next_page_token: String::new(), partial });
        }
        let beyond = |key, place| if newest_first { key < place } else { key > place };
        let mut rows: BTreeMap<(u64, RunNumber), RunView> = BTreeMap::new();
        let whole = stored.len() <= limit as usize;
        let last = stored.last().map(|row| (row.incarnation, row.view.run));
        rows.extend(stored.into_iter().map(|row| ((row.incarnation, row.view.run), row.view)));
        for (serial, run) in live.iter().flat_map(Live::only_runs) {
            let key = (serial, run.run);
            let here = whole || last.is_some_and(|last| !beyond(key, last));
            if here && after.is_none_or(|after| beyond(key, after)) {
                rows.insert(key, run);
            }
        }
        let rows = in_order(rows, newest_first);
        let (rows, next) = cut(rows, limit, |((serial, run), _)| Place::Run(*serial, *run));
        Ok(v1::ListRunsResponse {
            runs: rows.into_iter().map(|(_, run)| views::run(&task_id, run)).collect(),
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }

    /// One run of a task's newest life: three reads by key at most, however many runs it has had.
    pub async fn run(&self, task_id: &str, number: u32, stale: bool) -> Result<v1::Run, Fault> {
        let task_id = &mut task_id.to_owned();
        names::lengthen(&mut [task_id]);
        let task_id = task_id.as_str();
        self.may_look_at(task_id).await?;
        let number = RunNumber(number);
        let shown = |run| views::run(task_id, run);
        let live = self.live(task_id, stale).await?;
        let found = live.iter().flat_map(|live| &live.runs).find(|run| run.run == number);
        if let Some(run) = found {
            return Ok(shown(run.clone()));
        }
        let missing = || Fault::not_found("run of this task", &number.to_string());
        let Some(history) = self.history().await? else { return Err(missing()) };
        self.level(history, stale).await?;
        let read = async |newest_first, after| {
            let query = RunQuery { task_id: task_id.into(), newest_first, after, limit: 1 };
            let rows = history.runs(query).await.map_err(|away| self.away(&away))?;
            Ok::<_, Fault>(rows.into_iter().next())
        };
        let serial = match &live {
            Some(live) => Some(live.task.serial),
            None => read(true, None).await?.map(|newest| newest.incarnation),
        };
        let Some(serial) = serial else {
            // A one-shot has no row of its own in `runs`.
            let only = self.only_run(task_id).await?.filter(|run| run.run == number);
            return only.map(shown).ok_or_else(missing);
        };
        let before = (serial, RunNumber(number.0.saturating_sub(1)));
        let row = read(false, Some(before)).await?;
        let row = row.filter(|row| (row.incarnation, row.view.run) == (serial, number));
        row.map(|row| shown(row.view)).ok_or_else(missing)
    }

    /// A page of executions, of one task or of all.
    pub async fn executions(
        &self,
        mut request: v1::ListExecutionsRequest,
    ) -> Result<v1::ListExecutionsResponse, Fault> {
        names::lengthen(&mut [&mut request.task_id, &mut request.queue]);
        let limit = page::size(request.page_size)?;
        let newest_first = page::newest_first(&request.order_by, "id", false)?;
        let full = page::is_full(request.view, !request.task_id.is_empty())?;
        let token = std::mem::take(&mut request.page_token);
        request.page_size = None;
        let moment = |micros: &mut Option<i64>| micros.take().map(Timestamp::from_micros);
        // Not part of the fingerprint: "twelve hours ago" is another moment on each page.
        let span = Span { from: moment(&mut request.from), to: moment(&mut request.to) };
        let fingerprint = page::fingerprint(&request);
        let place = match Place::read(&token, fingerprint)? {
            Some(Place::Execution(token)) => Some(token),
            Some(_) | None => None,
        };
        let mut query = execution_query(&request, newest_first, place, limit + 1)?;
        let mut only = None;
        match &query.task_id {
            Some(id) => only = self.may_look_at(id).await?,
            None => query.queue = self.narrow_executions(query.queue.take())?,
        }
        let live = match &query.task_id {
            Some(id) => {
                self.has_run(id, request.run, request.stale).await?;
                self.live(id, request.stale).await?
            }
            None if self.history.is_none() => return Err(Fault::no_history()),
            None => None,
        };
        let (history, mut partial) = self.readable(request.stale).await?;
        let mut stored = match history {
            Some(history) => self.rows(within(history, &query, span).await, &mut partial),
            None => Vec::new(),
        };
        stored.retain(|row| is_meant(row.incarnation, only, live.as_ref()));
        if let (Some(id), None, true) = (&query.task_id, &live, stored.is_empty()) {
            self.stored(id).await?;
        }
        let rows = in_order(merge(stored, live, &query, span, limit), newest_first);
        let place = |row: &AttemptRow| Place::Execution(row.view.token);
        let (rows, mut next) = cut(rows.into_iter().map(|(_, row)| row).collect(), limit, place);
        let (mut executions, mut weight) = (Vec::with_capacity(rows.len()), Weight::default());
        let mut rows = rows.into_iter().peekable();
        while let Some(row) = rows.next() {
            let here = place(&row);
            let AttemptRow { task_id, view, .. } = row;
            // An attempt of no worker has a result while it runs: how its steps stand.
            let view = match full && (view.outcome.is_some() || view.worker.is_empty()) {
                true => self.whole_attempt(&task_id, view.token).await?.unwrap_or(view),
                false => view,
            };
            let execution = views::execution(&task_id, view);
            let heavy = weight.add(&execution);
            executions.push(execution);
            if heavy && rows.peek().is_some() {
                next = Some(here);
                break;
            }
        }
        if let Some(id) = &query.task_id {
            self.add_progress(id, &mut executions, request.stale).await;
        }
        Ok(v1::ListExecutionsResponse {
            executions,
            next_page_token: next.map_or_else(String::new, |place| place.token(fingerprint)),
            partial,
        })
    }

    /// The run of a one-shot that history alone has: its task's row, and the times of its latest
    /// attempt.
    pub(in crate::calls) async fn only_run(&self, task_id: &str) -> Result<Option<RunView>, Fault> {
        let task = self.stored(task_id).await?;
        let Some(mut run) = task.last_run else { return Ok(None) };
        run.finished_at = task.finished_at;
        if let Some(history) = self.history().await? {
            let latest = history.latest_execution(task_id, None).await;
            let latest = latest.map_err(|away| self.away(&away))?;
            let latest = latest.filter(|row| row.incarnation == task.serial);
            run.token = latest.as_ref().map(|row| row.view.token);
            run.started_at = latest.map(|row| row.view.opened_at);
        }
        Ok(Some(run))
    }

    /// The history database once it is level, and whether rows may be missing: from one that is away
    /// or behind. Without a database there is nothing to miss.
    pub(in crate::calls) async fn readable(
        &self,
        stale: bool,
    ) -> Result<(Option<&dyn HistoryRead>, bool), Fault> {
        match self.history().await {
            Ok(Some(history)) => {
                let level = self.level(history, stale).await?;
                Ok((Some(history), !level))
            }
            Ok(None) => Ok((None, false)),
            Err(_) => Ok((None, true)),
        }
    }

    /// What was read; nothing, and that it is partial, of a database that has gone away.
    pub(in crate::calls) fn rows<T>(
        &self,
        read: Result<Vec<T>, HistoryAway>,
        partial: &mut bool,
    ) -> Vec<T> {
        read.unwrap_or_else(|away| {
            self.away(&away);
            *partial = true;
            Vec::new()
        })
    }

    /// What memory holds of a task; `None` when it holds nothing.
    pub(in crate::calls) async fn live(
        &self,
        id: &str,
        stale: bool,
    ) -> Result<Option<Live>, Fault> {
        let question = Request::Attempts { id: id.into(), whole: None, stale };
        match self.put(Call::default(), question).await {
            Ok(Reply::Attempts { task, runs, attempts, .. }) => {
                Ok(Some(Live { task: *task, runs, attempts }))
            }
            Ok(Reply::NotLive { .. }) => Ok(None),
            Ok(reply) => Err(odd(&reply)),
            Err(No::Refused(fault)) => Err(fault),
            Err(No::AskLeader(_)) => Err(Fault::no_leader()),
        }
    }
}

impl Live {
    fn only_runs(&self) -> Vec<(u64, RunView)> {
        self.runs.iter().map(|run| (self.task.serial, run.clone())).collect()
    }
}

/// Until history has the row of a new task, it answers with those of an earlier one of that id.
fn is_meant(incarnation: u64, only: Option<u64>, live: Option<&Live>) -> bool {
    only.or(live.map(|live| live.task.serial)).is_none_or(|serial| serial == incarnation)
}

/// The rows of a query that were opened within a span.
pub(in crate::calls) async fn within(
    history: &dyn HistoryRead,
    query: &ExecutionQuery,
    span: Span,
) -> Result<Vec<AttemptRow>, HistoryAway> {
    let first = token_at(history, span.from).await?;
    let end = token_at(history, span.to).await?;
    let last_before = first.map(|first| Token(first.0.saturating_sub(1)));
    let after = query.after.max(last_before);
    let before = query.before.into_iter().chain(end).min();
    history.executions(ExecutionQuery { after, before, ..query.clone() }).await
}

/// The first execution that was opened at this moment or later: tokens rise with time, so halving
/// finds it in some thirty reads of one row.
async fn token_at(
    history: &dyn HistoryRead,
    at: Option<Timestamp>,
) -> Result<Option<Token>, HistoryAway> {
    let Some(at) = at else { return Ok(None) };
    let newest = ExecutionQuery { newest_first: true, limit: 1, ..ExecutionQuery::default() };
    let newest = history.executions(newest).await?;
    // Whatever stands before `low` is too early, and nothing from `high` on is.
    let (mut low, mut high) = (0, newest.first().map_or(0, |row| row.view.token.0 + 1));
    while low < high {
        let middle = low + (high - low) / 2;
        match history.opened(Token(middle)).await? {
            Some((token, opened)) if opened < at => low = token.0 + 1,
            Some(_) | None => high = middle,
        }
    }
    Ok(Some(Token(low)))
}

/// Stored rows and live attempts by token; the live one is newer.
fn merge(
    stored: Vec<AttemptRow>,
    live: Option<Live>,
    query: &ExecutionQuery,
    span: Span,
    limit: u32,
) -> BTreeMap<Token, AttemptRow> {
    let whole = stored.len() <= limit as usize;
    let last = stored.last().map(|row| row.view.token);
    let mut rows: BTreeMap<Token, AttemptRow> =
        stored.into_iter().map(|row| (row.view.token, row)).collect();
    let Some(live) = live else { return rows };
    let reached = |token| match query.newest_first {
        true => last.is_some_and(|last| token >= last),
        false => last.is_some_and(|last| token <= last),
    };
    let fits = |view: &AttemptView| {
        query.after.is_none_or(|after| view.token > after)
            && query.before.is_none_or(|before| view.token < before)
            && span.from.is_none_or(|from| view.opened_at >= from)
            && span.to.is_none_or(|to| view.opened_at < to)
            && (whole || reached(view.token))
            && query.run.is_none_or(|run| view.run == run)
            && namespace::covers(query.queue.as_slice(), &live.task.profile.queue)
            && query.worker.as_deref().is_none_or(|worker| *view.worker == *worker)
            && (query.outcomes.is_empty() || query.outcomes.contains(&view.outcome))
    };
    let serial = live.task.serial;
    for view in live.attempts {
        if fits(&view) {
            let row = AttemptRow {
                number: 0,
                task_id: live.task.id.clone(),
                incarnation: serial,
                run: view.run,
                queue: live.task.profile.queue.clone(),
                view,
            };
            rows.insert(row.view.token, row);
        } else {
            // A row that the live attempt no longer matches is out of date.
            rows.remove(&view.token);
        }
    }
    rows
}

fn in_order<K, V>(rows: BTreeMap<K, V>, newest_first: bool) -> Vec<(K, V)> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    if newest_first {
        rows.reverse();
    }
    rows
}

fn execution_query(
    request: &v1::ListExecutionsRequest,
    newest_first: bool,
    place: Option<Token>,
    limit: u32,
) -> Result<ExecutionQuery, Fault> {
    let given = |text: &str| (!text.is_empty()).then(|| text.into());
    // Each becomes a part of a statement.
    let mut asked = request.status.clone();
    asked.sort_unstable();
    asked.dedup();
    let outcomes = asked.into_iter().map(outcome);
    let (after, before) = if newest_first { (None, place) } else { (place, None) };
    Ok(ExecutionQuery {
        task_id: given(&request.task_id),
        outcomes: outcomes.collect::<Result<_, _>>()?,
        worker: given(&request.worker),
        queue: given(&request.queue),
        run: request.run.map(RunNumber),
        newest_first,
        after,
        before,
        limit,
    })
}

/// `None` is an attempt that runs.
fn outcome(number: i32) -> Result<Option<AttemptOutcome>, Fault> {
    match v1::ExecutionStatus::try_from(number) {
        Ok(v1::ExecutionStatus::Running) => Ok(None),
        Ok(v1::ExecutionStatus::Succeeded) => Ok(Some(AttemptOutcome::Succeeded)),
        Ok(v1::ExecutionStatus::Failed) => Ok(Some(AttemptOutcome::Failed)),
        Ok(v1::ExecutionStatus::TimedOut) => Ok(Some(AttemptOutcome::TimedOut)),
        Ok(v1::ExecutionStatus::Lost) => Ok(Some(AttemptOutcome::Lost)),
        Ok(v1::ExecutionStatus::Cancelled) => Ok(Some(AttemptOutcome::Cancelled)),
        Ok(v1::ExecutionStatus::Interrupted) => Ok(Some(AttemptOutcome::Interrupted)),
        Ok(v1::ExecutionStatus::Unspecified) | Err(_) => {
            let detail = format!("{number} is not a status that this node knows");
            Err(Fault::invalid("status", detail, "upgrade the node, or leave the status out"))
        }
    }
}
