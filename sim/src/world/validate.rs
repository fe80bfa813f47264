//! Runs the API's validation on the workload's specs. The state machines rely on that validation,
//! so a spec that the API refuses would make the checkers report a violation that cannot happen.

use dtask_core::spec::calendars::CalendarRuleDraft;
use dtask_core::spec::conditions::{KEEP_FOREVER, NO_DEFAULT_NOTIFY, RETAIN_FOREVER};
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{
    ConditionsDraft, Debounce, HooksDraft, NewTask, RecurrenceRule, Schedule, TaskDraft,
};

/// Panics unless the API accepts `task` and each of its steps, and leaves their fields unchanged.
pub(super) fn assert_valid(task: &NewTask) {
    assert_accepted(task);
    if *task.profile.kind != *steps::KIND {
        return;
    }
    for step in steps::read(&task.payload).expect("a workflow has a step table") {
        let (profile, payload) = (step.work.profile, step.work.payload);
        assert!(profile.key.is_empty() || profile.key != task.profile.key, "{task:?} deadlocks");
        assert_accepted(&NewTask { profile, payload, schedule: Schedule::Now, ..task.clone() });
    }
}

fn assert_accepted(task: &NewTask) {
    let (profile, conditions) = (&task.profile, task.profile.conditions());
    let millis = |ms: u64| ms as i64;
    let after: Vec<String> = conditions.after.iter().map(ToString::to_string).collect();
    let notify = conditions.notify.iter().map(|(event, url)| (event.name(), &**url));
    let retain = |ms| if ms == KEEP_FOREVER { RETAIN_FOREVER } else { millis(ms) };
    let (except, calendars): (Vec<String>, Vec<String>);
    let mut draft = TaskDraft {
        id: &task.id,
        name: &task.name,
        kind: &profile.kind,
        queue: &profile.queue,
        payload: task.payload.clone(),
        priority: Some(task.priority.into()),
        overlap: profile.debounce.map(Debounce::overlap),
        postpone_max_ms: profile.debounce.and_then(Debounce::postpone_max_ms).map(millis),
        max_retries: Some(profile.retry.max_retries.into()),
        backoff: Some(profile.retry.backoff),
        backoff_base_ms: Some(millis(profile.retry.backoff_base_ms)),
        backoff_max_ms: Some(millis(profile.retry.backoff_max_ms)),
        no_retry_exit: &profile.retry.no_retry_exit,
        run_timeout_ms: Some(millis(profile.run_timeout_ms)),
        key: &profile.key,
        owner: &profile.about.owner,
        tags: profile.about.tags.iter().map(|(name, value)| (&**name, &**value)).collect(),
        conditions: ConditionsDraft {
            unique: conditions.unique.as_deref().unwrap_or(""),
            unique_for_ms: conditions.unique_for_ms.map(millis),
            hooks: HooksDraft {
                on_finish: conditions.hooks.on_finish.as_deref().unwrap_or(""),
                on_failure: conditions.hooks.on_failure.as_deref().unwrap_or(""),
                queue: conditions.hooks.queue.as_deref().unwrap_or(""),
            },
            hook_retries: conditions.hook_retries,
            lost_retries: conditions.lost_retries,
            queue_timeout_ms: conditions.queue_timeout_ms.map(millis),
            deadline_ms: conditions.deadline_ms.map(millis),
            at_most_once: conditions.at_most_once,
            require: split_labels(&conditions.needs.require),
            prefer: split_labels(&conditions.needs.prefer),
            slots: Some(conditions.needs.slots()),
            broadcast: conditions.needs.broadcast,
            durable: conditions.needs.durable,
            after: &after,
            on_failure: (!after.is_empty()).then_some(conditions.on_failure),
            notify: notify
                .chain(conditions.no_default_notify.then_some(NO_DEFAULT_NOTIFY))
                .collect(),
            late_after_ms: conditions.late_after_ms.map(millis),
            retain_ms: conditions.retain_ms.map(retain),
        },
        ..TaskDraft::default()
    };
    match &task.schedule {
        Schedule::Now => {}
        Schedule::At(at) => draft.at = Some(*at),
        Schedule::Recurring(recurrence) => {
            let details = &recurrence.details;
            except = details.except.iter().map(ToString::to_string).collect();
            (draft.misfire, draft.overlap) = (Some(recurrence.misfire), Some(recurrence.overlap));
            draft.catch_up_ms = Some(millis(recurrence.catch_up_ms));
            (draft.starts_at, draft.ends_at) = (details.starts_at, details.ends_at);
            (draft.except, draft.max_runs) = (&except, details.max_runs);
            draft.pause_after_failures = details.pause_after_failures;
            draft.jitter_ms = Some(millis(details.jitter_ms));
            draft.from_finish = details.from_finish.then_some(true);
            if let Some(rule) = &details.calendar {
                calendars = rule.names.iter().map(ToString::to_string).collect();
                let (on_closed, business_day) = (Some(rule.on_closed), rule.business_day);
                draft.calendar = CalendarRuleDraft { names: &calendars, on_closed, business_day };
            }
            match &recurrence.rule {
                RecurrenceRule::Every { period_ms, start } => {
                    (draft.every_ms, draft.starts_at) = (Some(millis(*period_ms)), *start);
                }
                RecurrenceRule::Cron { expr, zone, gap, fold } => {
                    (draft.cron, draft.timezone) = (Some(&**expr), Some(&**zone));
                    (draft.dst_gap, draft.dst_fold) = (Some(*gap), Some(*fold));
                }
            }
        }
    }
    let checked = draft.check();
    let fields = |it: &'_ NewTask| (it.id.clone(), it.name.clone(), it.priority, it.payload.len());
    let is_same = checked.as_ref().is_ok_and(|it| {
        fields(it) == fields(task) && (&it.profile, &it.schedule) == (profile, &task.schedule)
    });
    assert!(is_same, "the API turns {task:?} into {checked:?}");
}

fn split_labels(labels: &[Box<str>]) -> Vec<(&str, &str)> {
    labels.iter().filter_map(|label| label.split_once('=')).collect()
}
