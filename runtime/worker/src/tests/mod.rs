//! Tests the worker with real processes and real connections.

mod leftovers;
mod processes;
mod requests;
mod responses;
mod secrets;
mod sessions;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::{RunNumber, Token};
use dtask_core::time::Timestamp;

fn assignment(token: u64, kind: &str, payload: impl Into<Bytes>) -> Assignment {
    Assignment {
        token: Token(token),
        task_id: "report-7".into(),
        task_name: "Nightly report".into(),
        run: RunNumber(3),
        attempt: 2,
        kind: kind.into(),
        payload: payload.into(),
        scheduled_for: Timestamp::from_seconds(1_700_000_000),
        moved_from: None,
        run_timeout_ms: 60_000,
        step: "".into(),
        upstreams: Bytes::new(),
        timezone: "Asia/Tokyo".into(),
        saved: Bytes::new(),
        queue: "".into(),
        tags: Vec::new(),
        trace: dtask_core::spec::TraceContext::default(),
        journal: None,
        stores_error_class: true,
        follows_unknown_outcome: false,
        accepts_held_entries: false,
        at_most_once: false,
        key_run: None,
    }
}

/// The payload of an `exec` task that runs a shell script.
fn script(text: &str) -> String {
    serde_json::json!({ "argv": ["sh", "-c", text] }).to_string()
}
