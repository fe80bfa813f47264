//! Prepares the outcomes of an attempt's dependencies for a command or an HTTP request.

use std::borrow::Cow;

use dtask_client::api::markers::Marker;
use serde_json::{Map, Value};

/// Replaces each `output` that is a [`Marker`] with an `output_error`, so that the handler cannot take
/// it for the result. The attempt still runs, because many handlers read no result.
pub(super) fn without_markers(upstreams: &[u8]) -> Cow<'_, [u8]> {
    let text = str::from_utf8(upstreams).ok().filter(|text| text.contains("\"dtask-"));
    let Some(Ok(mut all)) = text.map(serde_json::from_str::<Map<String, Value>>) else {
        return upstreams.into();
    };
    for outcome in all.values_mut().filter_map(Value::as_object_mut) {
        let output = outcome.get("output").and_then(Value::as_str).unwrap_or_default();
        if let Some(error) = Marker::of(output.as_bytes()).map(|marker| marker.to_string()) {
            outcome.remove("output");
            outcome.insert("output_error".to_owned(), error.into());
        }
    }
    Value::Object(all).to_string().into_bytes().into()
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
        let passed = without_markers(given.to_string().as_bytes()).into_owned();
        let passed: Value = serde_json::from_slice(&passed).expect("it is JSON");
        assert_eq!(passed["text"], given["text"]);
        for (name, reason) in [("large", "STORE_NOT_CONFIGURED"), ("inexact", "RESULT_INEXACT")] {
            assert_eq!(passed[name].get("output"), None);
            assert!(passed[name]["output_error"].as_str().is_some_and(|it| it.starts_with(reason)));
        }
    }
}
