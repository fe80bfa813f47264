//! Tests of task validation: accepted values, defaults and error messages.

use bytes::Bytes;
use dtask_core::spec::draft::{parse_word, words};
use dtask_core::spec::{
    Backoff, Debounce, Draft, DstFold, DstGap, FieldError, InvalidReason, Misfire, Overlap, Rule,
    Schedule,
};
use dtask_core::time::Timestamp;

fn draft() -> Draft<'static> {
    Draft { id: "nightly", kind: "exec", ..Draft::default() }
}

fn only_fault(draft: Draft<'_>) -> FieldError {
    let mut faults = draft.check().expect_err("a fault");
    assert_eq!(faults.len(), 1, "{faults:?}");
    faults.remove(0)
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
    let task = Draft { cron: Some(" 30 2 * * 1-5 "), timezone: Some("europe/paris"), ..draft() };
    let Schedule::Recurring(recurrence) = task.check().expect("valid").schedule else {
        panic!("it recurs");
    };
    assert_eq!(
        recurrence.rule,
        Rule::Cron {
            expr: "30 2 * * 1-5".into(),
            zone: "Europe/Paris".into(),
            gap: DstGap::Auto,
            fold: DstFold::Auto,
        }
    );
    assert_eq!((recurrence.misfire, recurrence.overlap), (Misfire::FireOnce, Overlap::Skip));
    assert_eq!(recurrence.catch_up_ms, 24 * 3_600_000);
}

#[test]
fn a_repeated_every_task_without_an_origin_is_the_same_spec() {
    let make = || Draft { every_ms: Some(60_000), ..draft() }.check().expect("valid");
    assert_eq!(make(), make());
    let Schedule::Recurring(recurrence) = make().schedule else { panic!("it recurs") };
    assert_eq!(recurrence.rule, Rule::Every { period_ms: 60_000, start: None });
}

#[test]
fn each_limit_error_names_field_and_value() {
    let long = "x".repeat(129);
    let codes: Vec<i32> = (0..65).collect();
    let cases: Vec<(Draft<'_>, &str, &str)> = vec![
        (Draft { id: "", ..draft() }, "id", "must not be empty"),
        (Draft { id: "a b", ..draft() }, "id", "' ' at position 2 is not allowed"),
        (Draft { id: "-a", ..draft() }, "id", "'-' at position 1 is not allowed"),
        (Draft { id: "né", ..draft() }, "id", "'é' at position 2 is not allowed"),
        (Draft { id: &long, ..draft() }, "id", "has 129 characters, but the limit is 128"),
        (Draft { name: &long, ..draft() }, "name", "has 129 characters, but the limit is 128"),
        (
            Draft { name: "a\nb", ..draft() },
            "name",
            "the character at position 2 is a control character",
        ),
        (Draft { kind: "", ..draft() }, "type", "must not be empty"),
        (Draft { queue: " q", ..draft() }, "queue", "must not begin or end with a space"),
        (Draft { priority: Some(10), ..draft() }, "priority", "10 is above the maximum of 9"),
        (
            Draft { max_retries: Some(10_001), ..draft() },
            "max_retries",
            "10001 is above the maximum of 10000",
        ),
        (
            Draft { backoff_base_ms: Some(3_000), backoff_max_ms: Some(2_000), ..draft() },
            "backoff_base",
            "3s is longer than backoff_max (2s)",
        ),
        (Draft { backoff_max_ms: Some(-1), ..draft() }, "backoff_max", "-1 ms is negative"),
        (Draft { run_timeout_ms: Some(0), ..draft() }, "timeout", "0s is too short"),
        (
            Draft { run_timeout_ms: Some(i64::MAX), ..draft() },
            "timeout",
            "106751991167d7h12m55s807ms is too long",
        ),
        (Draft { every_ms: Some(999), ..draft() }, "every", "999ms is too short"),
        (
            Draft { no_retry_exit: &codes, ..draft() },
            "no_retry_exit",
            "lists 65 exit codes, but the limit is 64",
        ),
        (
            Draft { no_retry_exit: &[2, 300], ..draft() },
            "no_retry_exit",
            "300 is not a valid exit code",
        ),
        (
            Draft { starts_at: Some(Timestamp::default()), ..draft() },
            "starts_at",
            "requires every or cron_expr",
        ),
        (
            Draft { overlap: Some(Overlap::Allow), ..draft() },
            "overlap",
            "requires every or cron_expr",
        ),
        (Draft { dst_gap: Some(DstGap::Skip), ..draft() }, "dst_gap", "requires cron_expr"),
    ];
    for (draft, field, detail) in cases {
        let fault = only_fault(draft);
        assert_eq!((fault.field.as_str(), fault.detail.as_str()), (field, detail));
        assert_eq!(fault.reason, InvalidReason::FieldInvalid);
        assert!(!fault.hint.is_empty());
    }
}

#[test]
fn reasons_tell_a_bad_cron_a_bad_zone_and_a_large_payload_apart() {
    let fault = only_fault(Draft { cron: Some("0 25 * * *"), ..draft() });
    assert_eq!((fault.reason.as_str(), fault.field.as_str()), ("CRON_INVALID", "cron_expr"));
    assert_eq!(fault.detail, "hour (field 2): 25 is above 23");
    let fault =
        only_fault(Draft { cron: Some("@daily"), timezone: Some("Europe/Pariss"), ..draft() });
    assert_eq!((fault.reason.as_str(), fault.field.as_str()), ("TIMEZONE_UNKNOWN", "timezone"));
    assert_eq!(fault.hint, "did you mean Europe/Paris?");
    let payload = Bytes::from(vec![0; (1 << 20) + 1]);
    let fault = only_fault(Draft { payload, ..draft() });
    assert_eq!(fault.reason.as_str(), "PAYLOAD_TOO_LARGE");
    assert_eq!(fault.detail, "is 1048577 bytes, but the limit is 1048576");
}

#[test]
fn only_one_schedule_may_be_given() {
    let fault = only_fault(Draft { cron: Some("@daily"), every_ms: Some(60_000), ..draft() });
    assert_eq!(fault.detail, "only one of at, every and cron_expr can be set");
}

#[test]
fn all_errors_are_reported_at_once() {
    let faults =
        Draft { id: "", kind: "", priority: Some(99), cron: Some("x"), ..Draft::default() }
            .check()
            .expect_err("four faults");
    let fields: Vec<&str> = faults.iter().map(|fault| fault.field.as_str()).collect();
    assert_eq!(fields, ["id", "type", "priority", "cron_expr"]);
}

#[test]
fn large_backoff_base_raises_the_default_maximum() {
    let task = Draft { backoff_base_ms: Some(3_600_000), ..draft() }.check().expect("valid");
    assert_eq!(task.profile.retry.backoff_max_ms, 3_600_000);
}

#[test]
fn unknown_keyword_error_lists_the_choices() {
    assert_eq!(parse_word("misfire", "skip", &words::MISFIRE), Ok(Misfire::Skip));
    let fault = parse_word("misfire", "fire_twice", &words::MISFIRE).expect_err("no choice");
    assert_eq!(
        fault.to_string(),
        "misfire: \"fire_twice\" is not a valid value (use one of skip, fire_once, fire_all)"
    );
}

#[test]
fn out_of_range_time_is_refused() {
    for micros in [i64::MIN, i64::MAX, 253_370_764_800_000_000] {
        let moment = Some(Timestamp::from_micros(micros));
        assert_eq!(only_fault(Draft { at: moment, ..draft() }).field, "at");
        let starts = Draft { starts_at: moment, every_ms: Some(60_000), ..draft() };
        assert_eq!(only_fault(starts).field, "starts_at");
    }
    let long_ago = Some(*Timestamp::CALENDAR.start());
    assert!(Draft { at: long_ago, ..draft() }.check().is_ok(), "it runs at once");
}

#[test]
fn zone_without_a_cron_expression_is_checked_and_ignored() {
    let zone = || Draft { timezone: Some("Europe/Paris"), ..draft() };
    assert_eq!(zone().check(), Ok(draft().check().expect("valid")));
    assert!(Draft { every_ms: Some(60_000), ..zone() }.check().is_ok());
    assert_eq!(only_fault(Draft { timezone: Some("Europe/Pariss"), ..draft() }).field, "timezone");
    let moment = Some(Timestamp::from_seconds(1));
    assert!(Draft { at: moment, ..zone() }.check().is_ok());
    assert!(Draft { every_ms: Some(60_000), starts_at: moment, ..zone() }.check().is_ok());
    assert!(Draft { cron: Some("@daily"), ..zone() }.check().is_ok());
}

#[test]
fn one_off_task_accepts_only_the_two_debounce_policies() {
    let event = |overlap| Draft { key: "customer-7", overlap: Some(overlap), ..draft() };
    let latest = || event(Overlap::BufferLatest);
    let said = |draft: Draft<'_>| draft.check().expect("valid").profile.debounce;
    assert_eq!(said(event(Overlap::BufferOne)), Some(Debounce::BufferOne));
    let postpone_max_ms = Some(300_000);
    let bounded = Draft { postpone_max_ms: Some(300_000), ..latest() };
    assert_eq!(said(bounded.clone()), Some(Debounce::BufferLatest { postpone_max_ms }));
    assert_eq!(said(Draft { every_ms: Some(60_000), ..latest() }), None, "a schedule has its own");

    let refused = only_fault(event(Overlap::Skip));
    assert_eq!(refused.field, "overlap");
    assert!(refused.hint.contains("buffer_one or buffer_latest"), "{refused}");
    let refused = only_fault(Draft { key: "", ..latest() });
    assert_eq!((&*refused.field, refused.hint.contains("set `key`")), ("overlap", true));
    for draft in [
        Draft { overlap: None, ..bounded.clone() },
        Draft { overlap: Some(Overlap::BufferOne), ..bounded.clone() },
        Draft { every_ms: Some(60_000), ..bounded.clone() },
        Draft { postpone_max_ms: Some(0), ..bounded },
    ] {
        assert_eq!(only_fault(draft).field, "postpone_max");
    }
}
