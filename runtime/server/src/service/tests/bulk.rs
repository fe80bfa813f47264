//! Tests of bulk actions against a fake node that has the tasks in memory.

use dtask_core::api::Mutation;
use dtask_core::api::TaskFilter;
use dtask_core::spec::{Misfire, Overlap, Recurrence, RecurrenceRule, ScheduleDetails};
use dtask_core::state::view::PauseView;
use dtask_proto::v1::Act;

use super::*;

/// A task that was created before the fake cluster's current time.
fn old(id: &str, status: TaskStatus) -> TaskView {
    let at = Timestamp::from_micros(1);
    TaskView { id: id.into(), name: id.into(), created_at: at, updated_at: at, ..task(status) }
}

/// A fake node that has these tasks, and rejects a retry or cancel if `refuse` returns a reason.
/// For the read of a task, `refuse` gets `read ID`.
async fn node(
    mut inbox: Inbox,
    tasks: Vec<TaskView>,
    mut refuse: impl FnMut(&str) -> Option<Rejection>,
) {
    let walk = |filter: &TaskFilter, from: usize, limit: u32| {
        let to = tasks.len().min(from + limit as usize);
        let found = tasks[from..to].iter().filter(|task| filter.matches(&task.summary())).cloned();
        (found.collect(), (to < tasks.len()).then_some(to as u64))
    };
    let named = |id: &str| tasks.iter().rfind(|task| *task.id == *id).cloned();
    while let Some(arrival) = inbox.arrivals.recv().await {
        let HostMessage::Request { request, reply_to: ReplySender::Once(answer), .. } = arrival
        else {
            continue;
        };
        let reply = match request {
            Request::Barrier => Reply::Applied { index: 9, changes: 9 },
            Request::Cluster => Reply::Cluster(Box::new(cluster_view())),
            Request::Tasks { ids, filter, cursor, limit, .. } => {
                let (tasks, next) = match ids {
                    Some(ids) => (ids.iter().filter_map(|id| named(id)).collect(), None),
                    None => walk(&filter, cursor as usize, limit),
                };
                Reply::Tasks { tasks, deleted: Vec::new(), next }
            }
            Request::Task { id, .. } => match refuse(&format!("read {id}")) {
                Some(why) => Reply::Rejected(why),
                None => Reply::Task(Box::new(named(&id).expect("it was found"))),
            },
            Request::Mutate(Mutation::Trigger { id, .. } | Mutation::Cancel { id, .. }) => {
                match refuse(&id) {
                    Some(why) => Reply::Rejected(why),
                    None => Reply::Task(Box::new(named(&id).expect("it was found"))),
                }
            }
            other => panic!("unexpected request {other:?}"),
        };
        // The caller may have gone.
        let _gone = answer.send(reply);
    }
}

fn api(
    tasks: Vec<TaskView>,
    history: Option<Arc<dyn HistoryRead>>,
    refuse: impl FnMut(&str) -> Option<Rejection> + Send + 'static,
) -> Api {
    let (handle, inbox) = inbox();
    tokio::spawn(node(inbox, tasks, refuse));
    Arc::new(Service::new(handle, Arc::new(NodeStatus::new(NodeId(1))), history)).anonymous()
}

fn all(act: Act) -> v1::ActOnTasksRequest {
    v1::ActOnTasksRequest { act: act.into(), all: true, ..Default::default() }
}

async fn act(calls: &Api, request: v1::ActOnTasksRequest) -> v1::ActOnTasksResponse {
    calls.act_on_tasks(request).await.expect("it acts")
}

#[tokio::test]
async fn task_at_its_run_limit_does_not_delay_the_others() {
    let tasks = ["a", "b", "c"].map(|id| old(id, TaskStatus::Failed));
    let full = |id: &str| {
        let what = "it has 400 unfinished runs";
        (id == "b").then_some(Rejection::full(what, 10_000))
    };
    let done = act(&api(tasks.into(), None, full), all(Act::Retry)).await;
    assert_eq!((done.done, done.refused, &*done.next_page_token), (2, 1, ""));
    assert_eq!(done.faults[0].id, "b");
}

#[tokio::test]
async fn task_that_finishes_just_before_its_cancel_is_left_alone() {
    let tasks = ["a", "b"].map(|id| old(id, TaskStatus::Running));
    let ended = Rejection::Terminal { status: TaskStatus::Succeeded };
    let ended = move |id: &str| (id == "b").then(|| ended.clone());
    let done = act(&api(tasks.into(), None, ended), all(Act::Cancel)).await;
    assert_eq!((done.done, done.refused, done.left), (1, 0, 1));
}

#[tokio::test]
async fn page_that_fails_before_its_tasks_are_changed_is_repeated() {
    let ids = (0..600).map(|n| if n == 550 { "t000~7~step".into() } else { format!("t{n:03}") });
    let tasks = ids.map(|id| old(&id, TaskStatus::Running)).collect();
    // The step is on the second page, and the first lookup of its workflow fails.
    let mut fails = true;
    let calls = api(tasks, None, move |id: &str| {
        (id == "read t000" && std::mem::take(&mut fails)).then_some(Rejection::NoLeader)
    });
    let filter = Some(v1::ListTasksRequest { one_off: true, ..Default::default() });
    let request = v1::ActOnTasksRequest { filter, ..all(Act::Cancel) };
    let first = act(&calls, request.clone()).await;
    assert_eq!((first.done, first.next_page_token.is_empty()), (500, false));
    let rest = v1::ActOnTasksRequest { page_token: first.next_page_token, ..request };
    assert_eq!(act(&calls, rest).await.done, 100);
}

#[tokio::test]
async fn outage_ends_the_request_and_each_task_is_counted_once() {
    let tasks = (0..600).map(|n| old(&format!("t{n:02}"), TaskStatus::Failed)).collect();
    let mut lost = false;
    let outage = move |id: &str| {
        let first = id == "t07" && !std::mem::replace(&mut lost, true);
        let why = if first { Rejection::OutcomeUnknown } else { Rejection::NoLeader };
        (id == "t07").then_some(why)
    };
    let calls = api(tasks, None, outage);
    let some = act(&calls, all(Act::Retry)).await;
    // The first attempt to retry it may have been applied.
    let why = some.faults[0].error.as_ref().map(|error| &*error.reason);
    assert_eq!((some.done, some.refused, why), (499, 1, Some("OUTCOME_UNKNOWN")));
    let page_token = some.next_page_token;
    let rest = act(&calls, v1::ActOnTasksRequest { page_token, ..all(Act::Retry) }).await;
    assert_eq!((rest.done, rest.refused, &*rest.next_page_token), (100, 0, ""));
}

#[tokio::test]
async fn dry_run_looks_past_tasks_that_need_no_change() {
    let pause = PauseView { since: Timestamp::from_micros(1), note: "".into() };
    let paused = TaskView { paused: Some(pause), ..old("paused", TaskStatus::Ready) };
    let mut tasks = vec![paused; 10_001];
    tasks.push(old("last", TaskStatus::Ready));
    let request = v1::ActOnTasksRequest { dry_run: true, ..all(Act::Pause) };
    let seen = act(&api(tasks, None, |_| None), request).await;
    assert_eq!((seen.count, seen.capped), (1, false));
    assert_eq!(seen.first, ["last"]);
}

#[tokio::test]
async fn bulk_retry_selects_only_failing_schedules() {
    let schedule = |id, consecutive_failures| TaskView {
        recurrence: Some(Recurrence {
            rule: RecurrenceRule::Every { period_ms: 60_000, start: None },
            misfire: Misfire::Skip,
            catch_up_ms: 60_000,
            overlap: Overlap::Skip,
            details: ScheduleDetails::default(),
        }),
        consecutive_failures,
        ..old(id, TaskStatus::Waiting)
    };
    let calls = api(vec![schedule("well", 0), schedule("fails", 2)], None, |_| None);
    let filter = Some(v1::ListTasksRequest { recurring: true, ..Default::default() });
    let request = v1::ActOnTasksRequest { filter, all: false, dry_run: true, ..all(Act::Retry) };
    assert_eq!(act(&calls, request).await.first, ["fails"]);
}

/// The task has moved to another queue, and history does not have that change yet.
#[tokio::test]
async fn task_does_not_match_its_outdated_row() {
    let before = task(TaskStatus::Running);
    let profile = Profile { queue: "billing".into(), ..(*before.profile).clone() };
    let moved = TaskView { profile: profile.into(), ..before };
    let calls = api(vec![moved], Some(Arc::new(RacingHistory::default())), |_| None);
    let of = |queue: &str| v1::ListTasksRequest { queue: queue.to_owned(), ..Default::default() };
    assert_eq!(calls.tasks(of("default")).await.expect("a page").tasks, []);
}

#[tokio::test]
async fn task_that_succeeded_after_its_selection_is_not_retried() {
    // A task with one run is retried in a batch, and one with more is retried singly.
    for runs_count in [1, 2] {
        let finished_at = Some(Timestamp::from_micros(1));
        let listed = TaskView { runs_count, finished_at, ..old("a", TaskStatus::Failed) };
        let status = TaskStatus::Succeeded;
        let later = TaskView { runs_count: runs_count + 1, status, ..listed.clone() };
        let done = act(&api(vec![listed, later], None, |_| None), all(Act::Retry)).await;
        assert_eq!((done.done, done.left), (0, 1), "{done:?}");
    }
}
