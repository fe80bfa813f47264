//! Writes a task as a YAML document. Defaults are omitted and the field order is fixed, so a file
//! changes only where its task changed.

use dtask_client::api::ApiError;
use dtask_core::spec::task::defaults;
use dtask_proto::json::duration;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;
use serde_json::{Map, Value, json};

use super::{FIELDS, diff, round_trip};
use crate::show::yaml;

/// Returns the fields that a file needs for this task. Fails if the task is invalid.
pub(crate) fn fields(task: &v1::TaskSpec) -> Result<Map<String, Value>, ApiError> {
    let view = |task| new_task(task, String::new).map(views::from_spec);
    // The defaults are the values of a minimal task with the same schedule and payload.
    let mut baseline = diff::values(&view(v1::TaskSpec {
        id: task.id.clone(),
        r#type: task.r#type.clone(),
        payload: task.payload.clone(),
        steps: task.steps.clone(),
        // The default `max_retries` depends on these two fields.
        delivery: task.delivery,
        durable: task.durable,
        cron_expr: task.cron_expr.clone(),
        // Only a schedule with calendars has a default `on_closed`.
        calendars: task.calendars.clone(),
        every: task.every,
        at: task.at,
        // The default `backoff_max` depends on this field.
        backoff_base: task.backoff_base,
        ..v1::TaskSpec::default()
    })?)?;
    baseline["backoff_base"] = duration::format(defaults::BACKOFF_BASE_MS as i64).into();
    baseline["durable"] = false.into();
    for field in ["id", "type", "payload", "cron_expr", "every", "at", "delivery"] {
        baseline[field] = Value::Null;
    }
    let task = view(task.clone())?;
    if !matches!(task.misfire(), v1::Misfire::Unspecified | v1::Misfire::FireOnce) {
        baseline["catch_up"] = duration::format(defaults::CATCH_UP_MS as i64).into();
    }
    // An id with a namespace is accepted only if the queue names that namespace too.
    if task.id.contains('/') {
        baseline["queue"] = Value::Null;
    }
    let mut actual = diff::values(&task)?;
    round_trip::keep_null_payloads(&task, &mut actual);
    baseline["steps"] = json!([]);
    baseline["calendars"] = json!([]);
    let actual = FIELDS.iter().map(|field| ((*field).to_owned(), actual[*field].take()));
    Ok(actual.filter(|(field, value)| *value != baseline[field]).collect())
}

/// Formats a task as a YAML document, without a `---` separator.
#[cfg(test)]
pub(crate) fn document(task: &v1::TaskSpec) -> Result<String, ApiError> {
    document_of(fields(task)?)
}

/// Formats the result of [`fields`], perhaps with `paused` added, as a YAML document.
pub(crate) fn document_of(fields: Map<String, Value>) -> Result<String, ApiError> {
    yaml::to_string(fields.into()).map_err(|error| ApiError::internal(format!("no YAML: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::round_trip::numbers_round_trip;
    use crate::files::{SourceFile, read};

    fn report() -> v1::TaskSpec {
        v1::TaskSpec {
            id: "report".into(),
            r#type: "exec".into(),
            payload: r#"{"argv":["./report","--all"]}"#.into(),
            cron_expr: "30 2 * * 1-5".into(),
            timezone: "Europe/Paris".into(),
            ..v1::TaskSpec::default()
        }
    }

    #[track_caller]
    fn parse_back(text: &str) -> v1::TaskSpec {
        let source = SourceFile { name: "a.yaml".to_owned(), text: text.to_owned() };
        let tasks = read::tasks(&[source]).unwrap_or_else(|wrong| panic!("{wrong}\n{text}"));
        tasks.into_iter().next().expect("one task")
    }

    #[test]
    fn durable_task_is_written_against_its_own_default_of_retries() {
        let written = |max_retries| {
            let task = v1::TaskSpec { durable: true, max_retries, ..report() };
            let fields = fields(&task).expect("it is valid");
            (fields["durable"].clone(), fields.get("max_retries").cloned())
        };
        assert_eq!(written(Some(10)), (true.into(), None));
        assert_eq!(written(Some(3)), (true.into(), Some(3.into())));
    }

    #[test]
    fn document_omits_defaults() {
        let spelled_out = v1::TaskSpec {
            name: "report".into(),
            priority: Some(5),
            max_retries: Some(3),
            backoff_max: Some(600_000),
            ..report()
        };
        let expected = "id: report\ncron_expr: 30 2 * * 1-5\ntimezone: Europe/Paris\ntype: exec\n\
                        payload:\n  argv:\n  - ./report\n  - --all\n";
        for task in [report(), spelled_out] {
            assert_eq!(document(&task).expect("it is legal"), expected);
        }
    }

    #[test]
    fn written_task_round_trips() {
        let full = v1::TaskSpec {
            name: "every weekday".into(),
            queue: "night".into(),
            priority: Some(0),
            dst_gap: v1::DstGap::Skip.into(),
            dst_fold: v1::DstFold::Both.into(),
            misfire: v1::Misfire::Skip.into(),
            catch_up: Some(0),
            overlap: v1::Overlap::Allow.into(),
            starts_at: Some(0),
            ends_at: Some(4_102_444_800_000_000),
            except: vec!["12-25".into(), "2027-01-04".into()],
            max_runs: Some(12),
            pause_after_failures: Some(3),
            jitter: Some(90_000),
            max_retries: Some(0),
            backoff: v1::Backoff::Fixed.into(),
            backoff_base: Some(3_600_000),
            backoff_max: Some(7_200_000),
            no_retry_exit: vec![2, -9],
            timeout: Some(1_500),
            ..report()
        };
        let none = v1::TaskSpec { cron_expr: String::new(), timezone: String::new(), ..report() };
        let every_from = v1::EveryFrom::Finish.into();
        let every = v1::TaskSpec { every: Some(90_000), starts_at: Some(1_500), ..none.clone() };
        let rest = v1::TaskSpec { every: Some(90_000), every_from, ..none.clone() };
        let all = v1::TaskSpec {
            cron_expr: "0 2 * * *; 0 14 * * 6".into(),
            misfire: v1::Misfire::FireAll.into(),
            ..none.clone()
        };
        let once = v1::TaskSpec { at: Some(1_767_603_600_000_000), ..none.clone() };
        let debounced = v1::TaskSpec {
            key: "customer-7".into(),
            overlap: v1::Overlap::BufferLatest.into(),
            postpone_max: Some(300_000),
            ..once.clone()
        };
        let slow = v1::TaskSpec { backoff_base: Some(3_600_000), ..none.clone() };
        let calendars = vec!["bank".to_owned(), "freeze".to_owned()];
        let open = v1::TaskSpec { calendars, cron_expr: "0 7 * * *".into(), ..report() };
        assert!(!document(&open).expect("it is legal").contains("on_closed"));
        let on_closed = v1::OnClosed::Previous.into();
        let close = v1::TaskSpec { on_closed, business_day: Some(-1), ..open.clone() };
        for task in [report(), open, close, full, none, every, rest, all, once, debounced, slow] {
            let text = document(&task).expect("it is legal");
            let same = |task: v1::TaskSpec| new_task(task, String::new).expect("it is legal");
            assert_eq!(same(parse_back(&text)), same(task), "{text}");
        }
    }

    #[test]
    fn any_payload_round_trips() {
        let nasty = [
            "",
            " a ",
            "a\n",
            "\n\n",
            "\t",
            "- a",
            "#x",
            "a: b",
            "null",
            "~",
            "0x10",
            "1_000",
            "yes",
            "\u{85}",
            "\u{2028}",
            "\u{feff}",
            "a\r\nb",
            "\u{0}",
            "\u{1b}[2J",
            "é",
            "🦀",
            "'\"\\",
            "@a",
            "2026-01-05",
            "<<",
            "=",
            "a\n  b\n c\n",
            "1e3",
            ".5",
            "+1",
            "012",
            "%",
            "|",
            "a #b",
        ];
        for text in nasty {
            let payload = json!({ text: [text, { "in": text }] }).to_string();
            let task = v1::TaskSpec { r#type: "x".into(), payload: payload.into(), ..report() };
            let read = parse_back(&document(&task).expect("it is legal"));
            assert_eq!(read.payload, task.payload, "{text:?}");
        }
        for (payload, exact) in [
            (r#"{"n":1.50,"e":1e3,"s":"18446744073709551616 \" 1"}"#, true),
            ("[0.1234567890123456, -0.0, 0, 100]", true),
            ("18446744073709551616", false),
            ("[0.12345678901234567890123]", false),
            ("no JSON 5", true),
        ] {
            assert_eq!(numbers_round_trip(payload.as_bytes()), exact, "{payload}");
            let task = v1::TaskSpec { r#type: "x".into(), payload: payload.into(), ..report() };
            let read = parse_back(&document(&task).expect("it is legal"));
            let (wanted, read) = (&task.payload, &read.payload);
            let value = |bytes| serde_json::from_slice::<Value>(bytes).ok();
            assert!(read == wanted || exact && value(read) == value(wanted), "{payload}");
        }
    }
}
