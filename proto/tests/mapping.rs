//! Tests of the JSON mapping's errors and round trips.

use bytes::Bytes;
use dtask_proto::v1::TaskSpec;

#[test]
fn an_unknown_key_is_refused_by_its_name() {
    let refused = serde_json::from_str::<TaskSpec>(r#"{"type":"exec","retries":3}"#);
    let message = refused.expect_err("`retries` is no field").to_string();
    assert!(message.contains("unknown field `retries`, expected one of `id`"), "{message}");
}

#[test]
fn missing_keys_and_nulls_mean_absent() {
    let json = r#"{"type":"exec","payload":null,"at":null,"overlap":null}"#;
    let spec: TaskSpec = serde_json::from_str(json).expect("nulls are allowed");
    assert_eq!(spec, TaskSpec { r#type: "exec".into(), ..TaskSpec::default() });
}

#[test]
fn payload_that_looks_like_the_base64_wrapper_round_trips() {
    let payload = Bytes::from_static(br#"{"base64":"aGk="}"#);
    let spec = TaskSpec { payload: payload.clone(), ..TaskSpec::default() };
    let json = serde_json::to_string(&spec).expect("messages are JSON");
    let back: TaskSpec = serde_json::from_str(&json).expect("our own JSON reads back");
    assert_eq!(back.payload, payload);
}

/// Otherwise one such payload would make a whole task list unparsable.
#[test]
fn deeply_nested_json_is_sent_as_base64() {
    let nested = |levels: usize| Bytes::from("[".repeat(levels) + &"]".repeat(levels));
    for (levels, as_it_is) in [(100, true), (101, false), (200_000, false)] {
        let spec = TaskSpec { payload: nested(levels), ..TaskSpec::default() };
        let json = serde_json::to_value(&spec).expect("a reader takes it");
        assert_eq!(json["payload"].is_array(), as_it_is, "{levels} levels");
        let text = serde_json::to_string(&spec).expect("messages are JSON");
        let back: TaskSpec = serde_json::from_str(&text).expect("our own JSON reads back");
        assert_eq!(back, spec, "{levels} levels");
    }
    // Brackets inside a string do not count.
    let text = Bytes::from(format!("\"\\\"{}\"", "[".repeat(200)));
    let spec = TaskSpec { payload: text, ..TaskSpec::default() };
    let json = serde_json::to_value(&spec).expect("a reader takes it");
    assert!(json["payload"].is_string(), "{json}");
}

#[test]
fn errors_for_invalid_values_name_the_expected_form() {
    let cases = [
        (r#"{"at":"2026-01-05 09:00"}"#, "not an RFC 3339 time"),
        (r#"{"every":"5"}"#, "not a duration"),
        (r#"{"overlap":"never"}"#, "`never` is not one of allow, skip"),
        (r#"{"payload":{"base64":"?"}}"#, "not contain valid base64"),
        (r#"{"timeout":-5}"#, "expected a duration with its unit"),
        (r#"{"timeout":"-5s"}"#, "`-5s` is negative"),
        (r#"{"at":1767603600}"#, "expected a time, such as"),
        (r#"{"at":"9999-12-31T23:59:59Z"}"#, "use a year from 1 to 9998"),
    ];
    for (json, expected) in cases {
        let message = serde_json::from_str::<TaskSpec>(json).expect_err(json).to_string();
        assert!(message.contains(expected), "{json}: {message}");
    }
}
