//! Contract cases for pagination and filters.

use super::*;

fn ids(tasks: &[TaskView]) -> Vec<&str> {
    tasks.iter().map(|task| &*task.id).collect()
}

pub(crate) async fn pages_cover_all_tasks_in_both_orders<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.writer.store(&db.task_batch(1, 57)).await.expect("stored");
    let reader = db.reader();
    for newest_first in [false, true] {
        let (mut seen, mut after) = (Vec::new(), None);
        loop {
            let query = TaskQuery { newest_first, after, limit: 10, ..TaskQuery::default() };
            let page = reader.tasks(query).await.expect("readable");
            let Some(last) = page.last() else { break };
            after = Some((last.created_at, last.id.clone()));
            seen.extend(page.into_iter().map(|task| task.id));
        }
        let mut expected: Vec<Box<str>> = (1..=57).map(|n| format!("task-{n:06}").into()).collect();
        if newest_first {
            expected.reverse();
        }
        assert_eq!(seen, expected);
    }
}

/// Covers common, rare and clustered values, alone and combined, with and without time bounds.
pub(crate) async fn filtered_pages_cover_all_matching_tasks<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 3_000);
    for (number, row) in batch.tasks.iter_mut().enumerate() {
        // Equal, close and distant timestamps, and a few before 1970.
        let micros = match number {
            0..20 => number as i64 - 10,
            20..1_500 => 1_000_000_000 + number as i64 / 100,
            1_500..2_500 => 1_000_000_000 + number as i64 * 7,
            _ => 1_000_000_000 + number as i64 * 100_000,
        };
        row.view.created_at = Timestamp::from_micros(micros);
        let profile = std::sync::Arc::make_mut(&mut row.view.profile);
        profile.kind = if number % 97 == 5 { "resize" } else { "exec" }.into();
        profile.queue = if number % 300 < 120 { "mail" } else { "default" }.into();
        if number % 11 == 3 {
            profile.about.tags = vec![("team".into(), "mail".into()), ("x".into(), "y".into())];
        }
        if number % 5 == 0 {
            row.view.status = TaskStatus::Failed;
        }
    }
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let mut rows: Vec<TaskView> = batch.tasks.into_iter().map(|row| row.view).collect();
    rows.sort_by(|one, other| (one.created_at, &one.id).cmp(&(other.created_at, &other.id)));
    let resize = TaskFilter { kind: Some("resize".into()), ..TaskFilter::default() };
    let mail = TaskFilter { queue: Some("mail".into()), ..TaskFilter::default() };
    let both = TaskFilter { queue: Some("mail".into()), ..resize.clone() };
    let team = vec![("team".into(), "mail".into())];
    let ended = vec![TaskStatus::Succeeded, TaskStatus::Failed];
    let (some, other) = (Timestamp::from_micros(3), Timestamp::from_micros(1_000_016_000));
    let filters = [
        resize.clone(),
        mail.clone(),
        both.clone(),
        TaskFilter { tags: team.clone(), ..TaskFilter::default() },
        TaskFilter { tags: team, ..mail.clone() },
        TaskFilter { created_after: Some(some), created_before: Some(other), ..mail },
        TaskFilter { statuses: vec![TaskStatus::Failed], ..both },
        TaskFilter { statuses: ended, created_before: Some(other), ..resize.clone() },
        TaskFilter { kind: Some("nothing".into()), ..resize },
    ];
    for filter in filters {
        let meets = |view: &&TaskView| {
            filter.kind.as_ref().is_none_or(|kind| *kind == view.profile.kind)
                && filter.queue.as_ref().is_none_or(|queue| *queue == view.profile.queue)
                && filter.tags.iter().all(|tag| view.profile.about.tags.contains(tag))
                && (filter.statuses.is_empty() || filter.statuses.contains(&view.status))
                && filter.created_after.is_none_or(|from| view.created_at >= from)
                && filter.created_before.is_none_or(|to| view.created_at < to)
        };
        let mut expected: Vec<&str> = rows.iter().filter(meets).map(|view| &*view.id).collect();
        for newest_first in [false, true] {
            let (mut seen, mut after) = (Vec::new(), None);
            loop {
                let filter = filter.clone();
                let page = TaskQuery { filter, newest_first, after, limit: 50 };
                let page = reader.tasks(page).await.expect("readable");
                let Some(last) = page.last() else { break };
                after = Some((last.created_at, last.id.clone()));
                seen.extend(page.into_iter().map(|task| task.id));
            }
            assert_eq!(seen.iter().map(|id| &**id).collect::<Vec<_>>(), expected, "{filter:?}");
            expected.reverse();
        }
    }
}

pub(crate) async fn filtered_pages_cover_all_matching_executions<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 2_000);
    for (number, row) in batch.attempts.iter_mut().enumerate() {
        row.view.worker = if number % 301 == 7 { "w2" } else { "w1" }.into();
        row.queue = if number % 700 < 300 { "mail" } else { "default" }.into();
    }
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    for (worker, queue) in [
        (Some("w2"), None),
        (Some("w1"), None),
        (None, Some("mail")),
        (Some("w2"), Some("mail")),
        (Some("w3"), Some("mail")),
    ] {
        let meets = |row: &&AttemptRow| {
            worker.is_none_or(|worker| worker == &*row.view.worker)
                && queue.is_none_or(|queue| queue == &*row.queue)
        };
        let mut expected: Vec<Token> =
            batch.attempts.iter().filter(meets).map(|row| row.view.token).collect();
        for newest_first in [false, true] {
            let (mut seen, mut place) = (Vec::new(), None);
            loop {
                let (worker, queue) = (worker.map(Box::from), queue.map(Box::from));
                let (after, before) = if newest_first { (None, place) } else { (place, None) };
                let page = ExecutionQuery {
                    worker,
                    queue,
                    newest_first,
                    after,
                    before,
                    limit: 50,
                    ..Default::default()
                };
                let page = reader.executions(page).await.expect("readable");
                let Some(last) = page.last() else { break };
                place = Some(last.view.token);
                seen.extend(page.into_iter().map(|row| row.view.token));
            }
            assert_eq!(seen, expected, "{worker:?} {queue:?}");
            expected.reverse();
        }
    }
    let (token, _) = reader.opened(Token(7)).await.expect("readable").expect("it is there");
    assert_eq!((token, reader.opened(Token(2_001)).await), (Token(7), Ok(None)));
}

pub(crate) async fn each_filter_narrows_the_list_of_tasks<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut tasks: Vec<TaskRow> = (1..=6).map(one_shot).collect();
    tasks[1] = recurring(2);
    tasks[2].view.status = TaskStatus::Failed;
    std::sync::Arc::make_mut(&mut tasks[3].view.profile).kind = "resize".into();
    tasks[4].deleted = true;
    tasks[5].view.created_at = at(1_000);
    let batch = HistoryBatch { tasks, ..db.batch(0, 6) };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let list = |filter: TaskFilter| {
        let query = TaskQuery { filter, limit: 10, ..TaskQuery::default() };
        let page = reader.tasks(query);
        async move {
            let page = page.await.expect("readable");
            ids(&page).into_iter().map(|id| id[10..].to_owned()).collect::<String>()
        }
    };
    let all = TaskFilter::default();
    assert_eq!(list(all.clone()).await, "12346");
    let statuses = vec![TaskStatus::Failed, TaskStatus::Waiting];
    assert_eq!(list(TaskFilter { statuses, ..all.clone() }).await, "23");
    assert_eq!(list(TaskFilter { one_off: true, ..all.clone() }).await, "1346");
    assert_eq!(list(TaskFilter { kind: Some("resize".into()), ..all.clone() }).await, "4");
    assert_eq!(list(TaskFilter { queue: Some("mail".into()), ..all.clone() }).await, "246");
    let name = Some("nightly report".into());
    assert_eq!(list(TaskFilter { name, ..all.clone() }).await, "2");
    let name = Some("task-000003".into());
    assert_eq!(list(TaskFilter { name, ..all.clone() }).await, "3");
    assert_eq!(list(TaskFilter { owner: Some("billing".into()), ..all.clone() }).await, "2");
    assert_eq!(list(TaskFilter { owner: Some("bill".into()), ..all.clone() }).await, "");
    let tags = |tags: &[(&str, &str)]| {
        let tags = tags.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        list(TaskFilter { tags, ..all.clone() })
    };
    assert_eq!(tags(&[("team", "mail"), ("a \"b\"", "}")]).await, "2");
    assert_eq!(tags(&[("team", "MAIL")]).await, "");
    assert_eq!(tags(&[("b\"", "}")]).await, "", "the end of a name is none");
    assert_eq!(tags(&[("key", "customer \"7\"")]).await, "", "nor is another field");
    let created_after = Some(at(1_000));
    assert_eq!(list(TaskFilter { created_after, ..all.clone() }).await, "6");
    let created_before = Some(at(1_000));
    assert_eq!(list(TaskFilter { created_before, ..all }).await, "1234");
}

pub(crate) async fn each_filter_narrows_the_list_of_executions<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.task_batch(1, 5);
    batch.attempts[1].view.outcome = None;
    batch.attempts[2].view.outcome = Some(AttemptOutcome::TimedOut);
    batch.attempts[3].view.worker = "w2".into();
    batch.attempts[4].view.run = RunNumber(7);
    batch.attempts[4].run = RunNumber(7);
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let list = |query: ExecutionQuery| {
        let page = reader.executions(ExecutionQuery { limit: 10, ..query });
        async move {
            let page = page.await.expect("readable");
            page.iter().map(|row| row.view.token.0).collect::<Vec<_>>()
        }
    };
    let all = ExecutionQuery::default();
    assert_eq!(list(all.clone()).await, [1, 2, 3, 4, 5]);
    assert_eq!(list(ExecutionQuery { after: Some(Token(3)), ..all.clone() }).await, [4, 5]);
    let outcomes = vec![None, Some(AttemptOutcome::TimedOut)];
    assert_eq!(list(ExecutionQuery { outcomes, ..all.clone() }).await, [2, 3]);
    assert_eq!(list(ExecutionQuery { worker: Some("w2".into()), ..all.clone() }).await, [4]);
    assert_eq!(list(ExecutionQuery { queue: Some("mail".into()), ..all.clone() }).await, [2, 4]);
    assert_eq!(list(ExecutionQuery { run: Some(RunNumber(7)), ..all.clone() }).await, [5]);
    let task_id = Some("task-000004".into());
    assert_eq!(list(ExecutionQuery { task_id, ..all }).await, [4]);
}
