//! Tests that malformed payloads of the built-in task types are refused.

use super::check::payload_error;

#[test]
fn a_malformed_payload_is_refused_at_submit() {
    for (fields, part) in [
        ("", "missing field `url`"),
        (r#""url":"a.example/x""#, "is not a valid URL"),
        (r#""url":"file:///etc/passwd""#, "must start with http"),
        (r#""url":"http://a.example@b.example""#, "user name or password"),
        (r#""url":"http://a","method":"CONNECT""#, "method must be"),
        (r#""url":"http://a","headers":{"Host":"b"}"#, "set by the worker"),
        (r#""url":"http://a","headers":{"DTask_Task_Run":"9"}"#, "set by the worker"),
        (r#""url":"http://a","headers":{"a":"b\r\nc: d"}"#, "invalid character"),
        (r#""url":"http://a","expect_status":[20]"#, "contains 20"),
        (r#""url":"http://a","body":[],"upstreams":true"#, "a JSON object"),
        (r#""url":"http://a","bdoy":1"#, "unknown field"),
        (r#""url":"secret:../a""#, "must name a secret"),
        (r#""url":"http://a","secret_headers":{"Host":"a"}"#, "set by the worker"),
        (r#""url":"http://a","secret_headers":{"A":"a b c"}"#, "must be a secret's name"),
        (r#""url":"http://a","secret_headers":{"A":"a"},"headers":{"a":""}"#, "set in both"),
    ] {
        let wrong = payload_error("http", format!("{{{fields}}}").as_bytes()).expect(fields);
        assert!(wrong.detail.contains(part), "{fields}: {}", wrong.detail);
    }
}
