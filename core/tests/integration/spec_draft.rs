//! Tests of task validation: accepted values, defaults and error messages.

use bytes::Bytes;
use dtask_core::spec::draft::{keywords, parse_keyword};
use dtask_core::spec::{
    Backoff, ConditionsDraft, Debounce, DstFold, DstGap, FieldError, HooksDraft, InvalidReason,
    Misfire, Overlap, RecurrenceRule, Schedule, TaskDraft,
};
use dtask_core::time::Timestamp;

fn draft() -> TaskDraft<'static> {
    TaskDraft { id: "nightly", kind: "exec", ..TaskDraft::default() }
}

fn only_error(draft: TaskDraft<'_>) -> FieldError {
    let mut errors = draft.check().expect_err("a fault");
    assert_eq!(errors.len(), 1, "{errors:?}");
    errors.remove(0)
}

#[test]
fn omitted_fields_take_the_documented_defaults() {
    let task = draft().check().expect("valid");
    assert_eq!((&*task.id, &*task.name, task.priority), ("nightly", "", 5));
    assert_eq!(task.schedule, Schedule::Now);
    assert_eq!((&*task.profile.kind, &*task.profile.queue), ("exec", "default"));
    assert_eq!(task.profile.run_timeout_ms, 24 * 3_600_000);
    let retry = task.profile.retry;
    assert_eq!((retry.max_retries, retry.backoff), (3, Backoff::Exponential));
    assert_eq!((retry.backoff_base_ms, retry.backoff_max_ms), (1_000, 600_000));
}

#[test]
fn a_cron_task_keeps_its_text_and_its_zone_in_canonical_spelling() {
    let task =
        TaskDraft { cron: Some(" 30 2 * * 1-5 "), timezone: Some("europe/paris"), ..draft() };
    let Schedule::Recurring(recurrence) = task.check().expect("valid").schedule else {
        panic!("it recurs");
    };
    assert_eq!(
        recurrence.rule,
        RecurrenceRule::Cron {
            expr: "30 2 * * 1-5".into(),
            zone: "Europe/Paris".into(),
            gap: DstGap::Auto,
            fold: DstFold::Auto,
        }
    );
    assert_eq!((recurrence.misfire, recurrence.overlap), (Misfire::FireOnce, Overlap::Skip));
    assert!(recurrence.has_no_age_limit());
}

#[test]
fn a_repeated_every_task_without_an_origin_is_the_same_spec() {
    let make = || TaskDraft { every_ms: Some(60_000), ..draft() }.check().expect("valid");
    assert_eq!(make(), make());
    let Schedule::Recurring(recurrence) = make().schedule else { panic!("it recurs") };
    assert_eq!(recurrence.rule, RecurrenceRule::Every { period_ms: 60_000, start: None });
}

#[test]
fn each_limit_error_names_field_and_value() {
    let long = "x".repeat(129);
    let codes: Vec<i32> = (0..65).collect();
    let cases: Vec<(TaskDraft<'_>, &str, &str)> = vec![
        (TaskDraft { id: "", ..draft() }, "id", "must not be empty"),
        (TaskDraft { id: "a b", ..draft() }, "id", "' ' at position 2 is not allowed"),
        (TaskDraft { id: "-a", ..draft() }, "id", "'-' at position 1 is not allowed"),
        (TaskDraft { id: "né", ..draft() }, "id", "'é' at position 2 is not allowed"),
        (TaskDraft { id: &long, ..draft() }, "id", "has 129 characters, but the limit is 128"),
        (TaskDraft { name: &long, ..draft() }, "name", "has 129 characters, but the limit is 128"),
        (
            TaskDraft { name: "a\nb", ..draft() },
            "name",
            "the character at position 2 is a control character",
        ),
        (TaskDraft { kind: "", ..draft() }, "type", "must not be empty"),
        (TaskDraft { queue: " q", ..draft() }, "queue", "must not begin or end with a space"),
        (TaskDraft { priority: Some(10), ..draft() }, "priority", "10 is above the maximum of 9"),
        (
            TaskDraft { max_retries: Some(10_001), ..draft() },
            "max_retries",
            "10001 is above the maximum of 10000",
        ),
        (
            TaskDraft { backoff_base_ms: Some(3_000), backoff_max_ms: Some(2_000), ..draft() },
            "backoff_base",
            "3s is longer than backoff_max (2s)",
        ),
        (TaskDraft { backoff_max_ms: Some(-1), ..draft() }, "backoff_max", "-1 ms is negative"),
        (TaskDraft { run_timeout_ms: Some(0), ..draft() }, "timeout", "0s is too short"),
        (
            TaskDraft { run_timeout_ms: Some(i64::MAX), ..draft() },
            "timeout",
            "106751991167d7h12m55s807ms is too long",
        ),
        (TaskDraft { every_ms: Some(999), ..draft() }, "every", "999ms is too short"),
        (
            TaskDraft { no_retry_exit: &codes, ..draft() },
            "no_retry_exit",
            "lists 65 exit codes, but the limit is 64",
        ),
        (
            TaskDraft { no_retry_exit: &[2, 300], ..draft() },
            "no_retry_exit",
            "300 is not a valid exit code",
        ),
        (
            TaskDraft { starts_at: Some(Timestamp::default()), ..draft() },
            "starts_at",
            "requires every or cron_expr",
        ),
        (
            TaskDraft { overlap: Some(Overlap::Allow), ..draft() },
            "overlap",
            "requires every or cron_expr",
        ),
        (TaskDraft { dst_gap: Some(DstGap::Skip), ..draft() }, "dst_gap", "requires cron_expr"),
    ];
    for (draft, field, detail) in cases {
        let error = only_error(draft);
        assert_eq!((error.field.as_str(), error.detail.as_str()), (field, detail));
        assert_eq!(error.reason, InvalidReason::FieldInvalid);
        assert!(!error.hint.is_empty());
    }
}

#[test]
fn bad_cron_bad_zone_and_large_payload_have_distinct_reasons() {
    let error = only_error(TaskDraft { cron: Some("0 25 * * *"), ..draft() });
    assert_eq!((error.reason.as_str(), error.field.as_str()), ("CRON_INVALID", "cron_expr"));
    assert_eq!(error.detail, "hour (field 2): 25 is above 23");
    let error =
        only_error(TaskDraft { cron: Some("@daily"), timezone: Some("Europe/Pariss"), ..draft() });
    assert_eq!((error.reason.as_str(), error.field.as_str()), ("TIMEZONE_UNKNOWN", "timezone"));
    assert_eq!(error.hint, "did you mean Europe/Paris?");
    let payload = Bytes::from(vec![0; (1 << 20) + 1]);
    let error = only_error(TaskDraft { payload, ..draft() });
    assert_eq!(error.reason.as_str(), "PAYLOAD_TOO_LARGE");
    assert_eq!(error.detail, "is 1048577 bytes, but the limit is 1048576");
}

#[test]
fn only_one_schedule_may_be_given() {
    let error = only_error(TaskDraft { cron: Some("@daily"), every_ms: Some(60_000), ..draft() });
    assert_eq!(error.detail, "only one of at, every and cron_expr can be set");
}

#[test]
fn all_errors_are_reported_at_once() {
    let errors =
        TaskDraft { id: "", kind: "", priority: Some(99), cron: Some("x"), ..TaskDraft::default() }
            .check()
            .expect_err("four faults");
    let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
    assert_eq!(fields, ["id", "type", "priority", "cron_expr"]);
}

#[test]
fn large_backoff_base_raises_the_default_maximum() {
    let task = TaskDraft { backoff_base_ms: Some(3_600_000), ..draft() }.check().expect("valid");
    assert_eq!(task.profile.retry.backoff_max_ms, 3_600_000);
}

#[test]
fn unknown_keyword_error_lists_the_choices() {
    assert_eq!(parse_keyword("misfire", "skip", &keywords::MISFIRE), Ok(Misfire::Skip));
    let error = parse_keyword("misfire", "fire_twice", &keywords::MISFIRE).expect_err("no choice");
    assert_eq!(
        error.to_string(),
        "misfire: \"fire_twice\" is not a valid value (use one of skip, fire_once, fire_all)"
    );
}

#[test]
fn out_of_range_time_is_refused() {
    for micros in [i64::MIN, i64::MAX, 253_370_764_800_000_000] {
        let moment = Some(Timestamp::from_micros(micros));
        assert_eq!(only_error(TaskDraft { at: moment, ..draft() }).field, "at");
        let starts = TaskDraft { starts_at: moment, every_ms: Some(60_000), ..draft() };
        assert_eq!(only_error(starts).field, "starts_at");
    }
    let long_ago = Some(*Timestamp::VALID_RANGE.start());
    assert!(TaskDraft { at: long_ago, ..draft() }.check().is_ok(), "it runs at once");
}

#[test]
fn zone_without_a_cron_expression_is_checked_and_ignored() {
    let zone = || TaskDraft { timezone: Some("Europe/Paris"), ..draft() };
    assert_eq!(zone().check(), Ok(draft().check().expect("valid")));
    assert!(TaskDraft { every_ms: Some(60_000), ..zone() }.check().is_ok());
    assert_eq!(
        only_error(TaskDraft { timezone: Some("Europe/Pariss"), ..draft() }).field,
        "timezone"
    );
    let moment = Some(Timestamp::from_seconds(1));
    assert!(TaskDraft { at: moment, ..zone() }.check().is_ok());
    assert!(TaskDraft { every_ms: Some(60_000), starts_at: moment, ..zone() }.check().is_ok());
    assert!(TaskDraft { cron: Some("@daily"), ..zone() }.check().is_ok());
}

#[test]
fn one_off_task_accepts_only_the_two_debounce_policies() {
    let event = |overlap| TaskDraft { key: "customer-7", overlap: Some(overlap), ..draft() };
    let latest = || event(Overlap::BufferLatest);
    let debounce_of = |draft: TaskDraft<'_>| draft.check().expect("valid").profile.debounce;
    assert_eq!(debounce_of(event(Overlap::BufferOne)), Some(Debounce::BufferOne));
    let postpone_max_ms = Some(300_000);
    let bounded = TaskDraft { postpone_max_ms: Some(300_000), ..latest() };
    assert_eq!(debounce_of(bounded.clone()), Some(Debounce::BufferLatest { postpone_max_ms }));
    assert_eq!(
        debounce_of(TaskDraft { every_ms: Some(60_000), ..latest() }),
        None,
        "a schedule has its own"
    );

    let refused = only_error(event(Overlap::Skip));
    assert_eq!(refused.field, "overlap");
    assert!(refused.hint.contains("buffer_one or buffer_latest"), "{refused}");
    let refused = only_error(TaskDraft { key: "", ..latest() });
    assert_eq!((&*refused.field, refused.hint.contains("set `key`")), ("overlap", true));
    for draft in [
        TaskDraft { overlap: None, ..bounded.clone() },
        TaskDraft { overlap: Some(Overlap::BufferOne), ..bounded.clone() },
        TaskDraft { every_ms: Some(60_000), ..bounded.clone() },
        TaskDraft { postpone_max_ms: Some(0), ..bounded },
    ] {
        assert_eq!(only_error(draft).field, "postpone_max");
    }
}

#[test]
fn invalid_unique_key_or_hook_names_its_field() {
    let (long, none) = ("k".repeat(1_025), ConditionsDraft::default);
    let hook = |on_finish| HooksDraft { on_finish, ..HooksDraft::default() };
    let hour = Some(3_600_000);
    for (field, conditions) in [
        ("unique", ConditionsDraft { unique: &long, ..none() }),
        ("unique", ConditionsDraft { unique: "a\0b", ..none() }),
        ("unique_for", ConditionsDraft { unique_for_ms: hour, ..none() }),
        (
            "unique_for",
            ConditionsDraft {
                unique: "k",
                unique_for_ms: Some(3_600_001),
                retain_ms: hour,
                ..none()
            },
        ),
        ("on_finish", ConditionsDraft { hooks: hook(&long), ..none() }),
        ("on_finish", ConditionsDraft { hooks: hook("exec"), ..none() }),
        ("hook_queue", ConditionsDraft { hooks: HooksDraft { queue: "q", ..hook("") }, ..none() }),
        ("hook_retries", ConditionsDraft { hook_retries: Some(1), ..none() }),
        ("lost_retries", ConditionsDraft { lost_retries: Some(10_001), ..none() }),
        ("lost_retries", ConditionsDraft { lost_retries: Some(1), at_most_once: true, ..none() }),
    ] {
        assert_eq!(only_error(TaskDraft { conditions, ..draft() }).field, field);
    }
    let conditions = ConditionsDraft { unique: "k", ..none() };
    assert_eq!(
        only_error(TaskDraft { conditions, cron: Some("@daily"), ..draft() }).field,
        "unique"
    );
}

#[test]
fn hook_queue_is_in_the_namespace_of_its_task() {
    let hooks = HooksDraft { on_failure: "alert", queue: "hooks", ..HooksDraft::default() };
    let conditions = ConditionsDraft { hooks, ..ConditionsDraft::default() };
    let task = TaskDraft { id: "shop/a", conditions, ..draft() }.check().expect("valid");
    assert_eq!(task.profile.conditions().hooks.queue.as_deref(), Some("shop/hooks"));
}
