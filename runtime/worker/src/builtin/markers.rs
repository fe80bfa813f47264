//! Keeps a command or an HTTP service from taking a [`Marker`] for another task's value.
//!
//! A field `NAME` that holds one gives way to `NAME_error`. The attempt still runs, because many
//! handlers do not read these values.

use std::borrow::Cow;

use bytes::Bytes;
use dtask_client::api::markers::Marker;
use dtask_core::frame::Assignment;
use dtask_core::spec::role::Role;
use serde_json::{Map, Value};

/// The outcomes of an attempt's dependencies.
pub(super) fn upstreams(upstreams: &[u8]) -> Cow<'_, [u8]> {
    let Some(mut all) = parse_if_suspect(upstreams) else { return upstreams.into() };
    all.values_mut().filter_map(Value::as_object_mut).for_each(|it| replace(it, "output"));
    Value::Object(all).to_string().into_bytes().into()
}

/// An attempt's payload. That of a hook has the payload and result of another run.
pub(super) fn payload(Assignment { task_id, payload, .. }: &Assignment) -> Bytes {
    let is_hook = matches!(Role::of(task_id), Role::Hook);
    let Some(mut outcome) = is_hook.then(|| parse_if_suspect(payload)).flatten() else {
        return payload.clone();
    };
    replace(&mut outcome, "payload");
    replace(&mut outcome, "result");
    Value::Object(outcome).to_string().into()
}

fn parse_if_suspect(json: &[u8]) -> Option<Map<String, Value>> {
    serde_json::from_str(str::from_utf8(json).ok().filter(|text| text.contains("\"dtask-"))?).ok()
}

fn replace(object: &mut Map<String, Value>, field: &str) {
    let text = object.get(field).and_then(Value::as_str).unwrap_or_default();
    if let Some(error) = Marker::of(text.as_bytes()).map(|marker| marker.to_string()) {
        object.remove(field);
        object.insert(format!("{field}_error"), error.into());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn marker_is_not_passed_as_a_result() {
        let reference = format!("dtask-blob:sha256:{}:70000", "0".repeat(64));
        let given = json!({
            "large": {"status": "succeeded", "execution": 1, "output": reference},
            "inexact": {"status": "succeeded", "output": "dtask-inexact:a is a set\n{}"},
            "text": {"status": "succeeded", "output": json!(reference).to_string()},
        });
        let passed = upstreams(given.to_string().as_bytes()).into_owned();
        let passed: Value = serde_json::from_slice(&passed).expect("it is JSON");
        assert_eq!(passed["text"], given["text"]);
        for (name, reason) in [("large", "STORE_NOT_CONFIGURED"), ("inexact", "RESULT_INEXACT")] {
            assert_eq!(passed[name].get("output"), None);
            assert!(passed[name]["output_error"].as_str().is_some_and(|it| it.starts_with(reason)));
        }
    }

    #[test]
    fn only_a_hook_loses_the_markers_in_its_payload() {
        let given = json!({"payload": "{}", "result": "dtask-inexact:a is a set\n{}"});
        let passed = |id: &str| -> Value {
            let (task_id, payload) = (id.into(), given.to_string().into());
            let passed = super::payload(&Assignment { task_id, payload, ..Assignment::default() });
            serde_json::from_slice(&passed).expect("it is JSON")
        };
        assert_eq!(passed("a"), given);
        let hook = passed("a~on_finish.7");
        assert_eq!((hook.get("result"), &hook["payload"]), (None, &given["payload"]));
        assert!(hook["result_error"].as_str().is_some_and(|it| it.starts_with("RESULT_INEXACT")));
    }
}
